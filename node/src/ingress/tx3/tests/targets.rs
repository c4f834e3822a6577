//! Tests how targets register, and how their registrations end.

use causeway_client::tx3::{ConnectError, Event, LostReason, Peer, RefusalCode};
use causeway_proto::tx3::control::ALPN;
use causeway_proto::tx3::{ControlDecoder, Record};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::Instant;

use super::super::rules::Refusal;
use super::*;

#[tokio::test(start_paused = true)]
async fn a_connection_that_does_not_say_what_it_wants_is_closed_in_time_and_in_silence() {
    let open = Open::new(Tx3Section::default());
    let started = Instant::now();
    let mut slow = open.dial(1, &[7; 31]).await;
    closed_in_silence(&mut slow).await;
    assert_eq!(started.elapsed().as_secs(), 5);
    open.refused(Refused::Silent, 1).await;
    let mut stranger = open.dial(1, &[7; 32]).await;
    closed_in_silence(&mut stranger).await;
    assert_eq!(started.elapsed().as_secs(), 5, "at once");
    open.refused(Refused::Unknown, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_stock_target_hears_one_byte_and_then_only_of_callers() {
    let open = Open::new(Tx3Section::default());
    let mut control = open.target(1, &identity()).await;
    let more = timeout(Duration::from_secs(3600), control.read_u8()).await;
    assert!(more.is_err(), "{more:?}");
}

#[tokio::test(start_paused = true)]
async fn a_target_of_our_dialect_that_falls_silent_is_given_up() {
    let open = Open::new(Tx3Section::default());
    let mut control = open.control_of(1, &identity(), &[ALPN]).await.expect("TLS");
    assert_eq!(control.read_u8().await.expect("the all-clear"), ALL_CLEAR);
    let started = Instant::now();
    let mut heard = bytes::BytesMut::new();
    while control.read_buf(&mut heard).await.is_ok_and(|len| len > 0) {}
    assert!(matches!(ControlDecoder::new(Dialect::C).decode(&mut heard), Ok(Some(Record::Ping(_)))) && heard.is_empty());
    assert_eq!(started.elapsed().as_secs(), 40);
    until(|| open.relay.metrics().ended("silent") == 1).await;
}

#[tokio::test]
async fn other_tls_fails_and_leaves_nothing_behind() {
    let open = Open::new(Tx3Section::default());
    let without_certificate = |versions: &[&'static rustls::SupportedProtocolVersion]| {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions).expect("versions");
        Arc::new(config.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
    };
    for versions in [&[&TLS12][..], &[&TLS13]] {
        let socket = open.dial(1, open.digest.as_bytes()).await;
        let name = ServerName::try_from(SERVER_NAME).expect("a name");
        assert!(TlsConnector::from(without_certificate(versions)).connect(name, socket).await.is_err());
    }
    open.refused(Refused::TlsFailed, 2).await;
    until(|| open.relay.connections() == 0).await;
}

#[tokio::test]
async fn a_target_that_speaks_is_closed_with_those_who_wait_for_it() {
    let open = Open::new(Tx3Section::default());
    let target = identity();
    let mut control = open.target(1, &target).await;
    let mut caller = open.dial(2, target.digest().as_bytes()).await;
    control.read_exact(&mut [0; 32]).await.expect("a notice");
    control.write_all(b"x").await.expect("written");
    let started = Instant::now();
    closed_in_silence(&mut control).await;
    closed_in_silence(&mut caller).await;
    // The initiator is closed long before its deadline.
    assert!(started.elapsed() < Duration::from_secs(10));
    let mut late = open.dial(2, target.digest().as_bytes()).await;
    closed_in_silence(&mut late).await;
}

#[tokio::test]
async fn one_source_has_so_many_targets_and_room_again_when_one_ends() {
    let open = Open::new(Tx3Section::default());
    let mut controls = Vec::new();
    for _ in 0..4 {
        controls.push(open.target(1, &identity()).await);
    }
    let mut fifth = open.control(1, &identity()).await.expect("TLS");
    closed_in_silence(&mut fifth).await;
    open.refused(Refused::Rule(Refusal::TargetsOfSource), 1).await;
    let _elsewhere = open.target(2, &identity()).await;
    // Causeway's targets receive the reason.
    let ours = Peer::new(identity()).expect("a peer");
    match ours.bind(&open.address()).await {
        Err(ConnectError::Refused { code, .. }) => assert_eq!(code, RefusalCode::SOURCE),
        other => panic!("{other:?}"),
    }
    drop(controls.pop());
    until(|| open.relay.metrics().targets.get() == 4).await;
    let _again = open.target(1, &identity()).await;
}

#[tokio::test]
async fn one_source_that_stalls_keeps_nobody_else_from_registering() {
    let open = Open::of(Tx3Section::default(), Dialect::A, |connections| connections.unauthenticated = 8);
    let mut stalled = Vec::new();
    for _ in 0..20 {
        // A client that begins to register, but never performs the TLS handshake.
        stalled.push(open.dial(1, open.digest.as_bytes()).await);
    }
    for source in 2..6 {
        let _registered = open.target(source, &identity()).await;
    }
}

#[tokio::test]
async fn the_newest_registration_of_a_certificate_is_the_one_that_is_reached() {
    let open = Open::new(Tx3Section::default());
    let target = identity();
    let mut first = open.target(1, &target).await;
    let mut second = open.target(1, &target).await;
    closed_in_silence(&mut first).await;
    drop(first);
    until(|| open.relay.metrics().ended("replaced") == 1).await;
    let _caller = open.dial(2, target.digest().as_bytes()).await;
    second.read_exact(&mut [0; 32]).await.expect("the new one hears of callers");

    // A replaced Causeway target pauses, or two processes would displace each other forever.
    let ours = Peer::new(target.clone()).expect("a peer");
    let mut inbound = ours.bind(&open.address()).await.expect("registered");
    closed_in_silence(&mut second).await;
    assert!(matches!(inbound.recv().await, Event::Incoming(_)), "it hears of those who wait already");
    let _third = open.target(1, &target).await;
    match inbound.recv().await {
        Event::Lost { why: LostReason::Refused(RefusalCode::REPLACED), retry_in } => assert!(retry_in.as_secs() >= 30),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn each_target_is_told_in_its_own_dialect() {
    let open = Open::of(Tx3Section::default(), Dialect::B, |_| {});
    let target = identity();
    let mut control = open.target(1, &target).await;
    let caller = open.dial(3, target.digest().as_bytes()).await;
    let mut notice = bytes::BytesMut::zeroed(50);
    control.read_exact(&mut notice).await.expect("a notice");
    assert_eq!(notice[..16], [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 127, 0, 0, 3]);
    match ControlDecoder::new(Dialect::B).decode(&mut notice) {
        Ok(Some(Record::Notice(notice))) => assert_eq!(notice.origin, Some(caller.local_addr().expect("an address"))),
        other => panic!("{other:?}"),
    }
    // On the same port, whatever the dialect of stock targets.
    let ours = Peer::new(identity()).expect("a peer");
    let mut inbound = ours.bind(&open.address()).await.expect("registered");
    let caller = open.dial(4, ours.digest().as_bytes()).await;
    match inbound.recv().await {
        Event::Incoming(incoming) => assert_eq!(incoming.origin(), Some(caller.local_addr().expect("an address"))),
        other => panic!("{other:?}"),
    }
    // A target that drops its registration is removed at once.
    drop(inbound);
    until(|| open.relay.metrics().targets.get() == 1).await;
}

#[tokio::test]
async fn who_may_register_can_change() {
    let open = Open::new(Tx3Section::default());
    let (friend, other) = (identity(), identity());
    let (_stays, mut goes) = (open.target(1, &friend).await, open.target(1, &other).await);
    let only = Allow::Chosen(Admitted::These(Arc::new([friend.digest()].into())));
    let limits = ConnectionLimits::of(&Limits::default(), 2);
    open.relay.reload(limits, Tx3Section::default().live(only), AccessSettings::default());
    closed_in_silence(&mut goes).await;
    let refused = Peer::new(other).expect("a peer").bind(&open.address()).await;
    assert!(matches!(refused, Err(ConnectError::Refused { code: RefusalCode::NOT_ALLOWED, .. })), "{refused:?}");
    open.refused(Refused::NotAllowed, 1).await;
    until(|| open.relay.metrics().targets.get() == 1).await;
}

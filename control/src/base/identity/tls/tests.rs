#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use causeway_proto::key::MeshKey;
use rustls::NamedGroup;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

fn node(seed: u8, current: &MeshKey, next: Option<&MeshKey>) -> MeshTls {
    MeshTls::new(FleetTrust::new(current, next), NodeKey::from_seed(&[seed; 32]))
}

/// The ALPN protocols of release 0.1.0.
const FIRST_SPOKEN: [Alpn; 2] = [Alpn::GRPC, Alpn::LINK];

type Accepted = Result<(MeshStream, PeerIdentity, Alpn), MeshTlsError>;
type Connected = Result<(MeshStream, PeerIdentity), MeshTlsError>;

async fn shake(server: &MeshTls, client: &MeshTls, expected: Option<NodeId>, alpn: Alpn) -> (Accepted, Connected) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let accept = async { server.accept(listener.accept().await.unwrap().0, &FIRST_SPOKEN).await };
    tokio::join!(accept, client.connect(&addr, expected, alpn))
}

#[tokio::test]
async fn nodes_of_one_mesh_key_know_each_other_by_key_and_protocol() {
    let key = MeshKey::generate();
    let (a, b) = (node(1, &key, None), node(2, &key, None));
    for alpn in FIRST_SPOKEN {
        let (accepted, connected) = shake(&a, &b, Some(a.identity().node_id), alpn).await;
        let ((mut server, client_id, spoken), (mut client, server_id)) = (accepted.unwrap(), connected.unwrap());
        assert_eq!((client_id, server_id, spoken), (b.identity(), a.identity(), alpn));
        client.write_all(b"ping").await.unwrap();
        client.flush().await.unwrap();
        let mut read = [0; 4];
        server.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"ping");
    }
}

#[tokio::test]
async fn a_protocol_that_the_other_node_does_not_speak_is_told_apart_on_both_sides() {
    let key = MeshKey::generate();
    let (accepted, connected) = shake(&node(1, &key, None), &node(2, &key, None), None, Alpn("causeway-later/1")).await;
    assert!(matches!(accepted, Err(MeshTlsError::Protocol)), "{accepted:?}");
    assert!(matches!(connected, Err(MeshTlsError::Protocol)), "{connected:?}");
}

#[tokio::test]
async fn nodes_agree_on_a_post_quantum_key_exchange_and_with_earlier_releases_on_x25519() {
    let key = MeshKey::generate();
    let earlier = |seed| {
        let mut node = node(seed, &key, None);
        let mut provider = (*node.provider).clone();
        provider.kx_groups.retain(|group| group.name() == NamedGroup::X25519);
        node.provider = Arc::new(provider);
        node
    };
    let (a, b, c, d) = (node(1, &key, None), node(2, &key, None), earlier(3), earlier(4));
    for (server, client, group) in [
        (&a, &b, NamedGroup::X25519MLKEM768),
        (&a, &c, NamedGroup::X25519),
        (&c, &a, NamedGroup::X25519),
        (&c, &d, NamedGroup::X25519),
    ] {
        let (accepted, connected) = shake(server, client, None, Alpn::LINK).await;
        let (accepted, connected) = (accepted.unwrap().0, connected.unwrap().0);
        for stream in [&accepted, &connected] {
            assert_eq!(stream.get_ref().1.negotiated_key_exchange_group().unwrap().name(), group);
        }
    }
}

#[tokio::test]
async fn a_wrong_mesh_key_is_named_on_both_sides() {
    let (one, other) = (MeshKey::generate(), MeshKey::generate());
    let (a, b) = (node(1, &one, None), node(2, &other, None));
    let (accepted, connected) = shake(&a, &b, None, Alpn::GRPC).await;
    let (ours, theirs) = (FleetTrust::new(&one, None), FleetTrust::new(&other, None));
    match connected {
        Err(MeshTlsError::WrongMeshKey { theirs: Some(seen), ours: own }) => {
            assert_eq!((seen.as_str(), own.as_str()), (ours.current.fingerprint(), theirs.current.fingerprint()));
        }
        unexpected => panic!("{unexpected:?}"),
    }
    assert!(matches!(accepted, Err(MeshTlsError::WrongMeshKey { theirs: None, .. })), "{accepted:?}");
}

#[tokio::test]
async fn a_mesh_key_is_rotated_without_a_gap() {
    let (old, new) = (MeshKey::generate(), MeshKey::generate());
    // One that trusts the new key too, one that has made it its current one.
    let (a, b) = (node(1, &old, Some(&new)), node(2, &new, Some(&old)));
    for (server, client) in [(&a, &b), (&b, &a)] {
        let (accepted, connected) = shake(server, client, None, Alpn::GRPC).await;
        assert!(accepted.is_ok() && connected.is_ok());
    }
}

#[tokio::test]
async fn another_node_and_an_evicted_one_are_refused() {
    let key = MeshKey::generate();
    let (a, b) = (node(1, &key, None), node(2, &key, None));
    let (_, connected) = shake(&a, &b, Some(NodeId(7)), Alpn::GRPC).await;
    assert!(matches!(connected, Err(MeshTlsError::WrongNode { expected: NodeId(7), .. })));
    a.set_evicted(BTreeSet::from([b.identity().node_id]));
    let (accepted, _) = shake(&a, &b, None, Alpn::GRPC).await;
    assert!(matches!(accepted, Err(MeshTlsError::NotAllowed(id)) if id == b.identity().node_id));
    let (_, connected) = shake(&b, &a, None, Alpn::GRPC).await;
    assert!(matches!(connected, Err(MeshTlsError::NotAllowed(id)) if id == b.identity().node_id));
}

#[tokio::test]
async fn a_peer_that_says_nothing_or_nonsense_is_let_go() {
    let key = MeshKey::generate();
    let a = node(1, &key, None);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut nonsense = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    nonsense.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let (socket, _) = listener.accept().await.unwrap();
    assert!(matches!(a.accept(socket, &FIRST_SPOKEN).await, Err(MeshTlsError::Io(_))));
    let silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (socket, _) = listener.accept().await.unwrap();
    tokio::time::pause();
    assert!(matches!(a.accept(socket, &FIRST_SPOKEN).await, Err(MeshTlsError::Timeout)));
    drop(silent);
}

#[tokio::test]
async fn a_certificate_of_the_fleet_for_another_key_does_not_pass_as_a_node() {
    let key = MeshKey::generate();
    let ca = FleetCa::derive(&key);
    let minted = mint_for_mesh(&ca, &NodeKey::from_seed(&[3; 32]), SystemTime::now());
    assert_eq!(identity_of(&minted), Some(NodeKey::from_seed(&[3; 32]).identity()));
    assert_eq!(identity_of(ca.certificate()), None);
}

#[test]
fn a_certificate_is_reissued_after_a_day_and_when_the_clock_goes_back() {
    let (cached, at) = (Cached::new(), |hours| SystemTime::UNIX_EPOCH + Duration::from_hours(hours));
    assert_eq!([1, 25, 26, 27, 2].map(|hours| cached.get(at(hours), |now| now)), [1, 1, 26, 26, 2].map(at));
}

#[tokio::test]
async fn whoever_has_shown_only_a_mesh_key_that_went_must_leave() {
    let (old, new) = (MeshKey::generate(), MeshKey::generate());
    let (a, honest, thief) = (node(1, &old, Some(&new)), node(2, &old, Some(&new)), node(3, &old, None));
    for client in [&honest, &thief] {
        shake(&a, client, None, Alpn::LINK).await.0.unwrap();
    }
    honest.set_trust(FleetTrust::new(&new, Some(&old)));
    shake(&a, &honest, None, Alpn::GRPC).await.0.unwrap();
    a.set_trust(FleetTrust::new(&new, None));
    a.evicted(thief.identity().node_id).await;
    assert!(futures::FutureExt::now_or_never(a.evicted(honest.identity().node_id)).is_none());
    assert!(matches!(shake(&a, &thief, None, Alpn::GRPC).await.0, Err(MeshTlsError::WrongMeshKey { .. })));
}

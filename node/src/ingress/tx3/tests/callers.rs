//! Tests how initiators wait for their targets and are spliced to them.

use causeway_client::tx3::{Event, LostReason, Peer};
use tokio::time::Instant;

use super::super::rules::Refusal;
use super::*;

/// Reads the notice that an upstream target receives.
async fn notice(control: &mut TlsStream<TcpStream>) -> [u8; 32] {
    let mut token = [0; 32];
    control.read_exact(&mut token).await.expect("a notice");
    token
}

#[tokio::test]
async fn what_a_caller_has_sent_before_arrives_complete_and_a_token_is_good_once() {
    let open = Open::new(Tx3Section::default());
    let target = identity();
    let mut control = open.target(1, &target).await;
    let early: Vec<u8> = (0..100_000_u32).flat_map(u32::to_be_bytes).collect();
    let mut caller = open.dial(2, target.digest().as_bytes()).await;
    let talk = async {
        caller.write_all(&early).await.expect("written");
        caller.shutdown().await.expect("ended");
        let mut answer = String::new();
        caller.read_to_string(&mut answer).await.expect("read");
        answer
    };
    let claim = async {
        let token = notice(&mut control).await;
        let mut claimed = open.dial(1, &token).await;
        let mut received = Vec::new();
        claimed.read_to_end(&mut received).await.expect("read");
        assert!(received == early, "{} bytes", received.len());
        let mut again = open.dial(1, &token).await;
        closed_in_silence(&mut again).await;
        claimed.write_all(b"thanks").await.expect("written");
        claimed.shutdown().await.expect("ended");
    };
    let (answer, ()) = tokio::join!(talk, claim);
    assert_eq!(answer, "thanks");
    until(|| open.relay.metrics().splices.get() == 0 && open.relay.connections() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_caller_whose_target_does_not_come_is_closed_in_time() {
    let open = Open::new(Tx3Section::default());
    let target = identity();
    // It never reads its control stream.
    let mut control = open.target(1, &target).await;
    let started = Instant::now();
    let mut caller = open.dial(2, target.digest().as_bytes()).await;
    closed_in_silence(&mut caller).await;
    assert_eq!(started.elapsed().as_secs(), 20);
    let token = notice(&mut control).await;
    let mut late = open.dial(1, &token).await;
    closed_in_silence(&mut late).await;
}

#[tokio::test]
async fn callers_count_as_long_as_they_are_connected() {
    let open = Open::new(Tx3Section { connections: 3, ..Tx3Section::default() });
    let target = identity();
    let mut control = open.target(1, &target).await;
    let caller = open.dial(2, target.digest().as_bytes()).await;
    let claimed = open.dial(3, &notice(&mut control).await).await;
    until(|| open.relay.metrics().splices.get() == 1).await;
    // A target, and both ends of a stream.
    assert_eq!(open.relay.connections(), 3);
    let mut fourth = open.dial(4, target.digest().as_bytes()).await;
    closed_in_silence(&mut fourth).await;
    drop((caller, claimed));
    until(|| open.relay.connections() == 1).await;
    let _waits = open.dial(4, target.digest().as_bytes()).await;
    notice(&mut control).await;
    until(|| open.relay.connections() == 2).await;
}

#[tokio::test]
async fn one_source_that_calls_and_never_answers_keeps_no_other_away() {
    let open = Open::new(Tx3Section { waiting_per_target: 16, ..Tx3Section::default() });
    let target = Peer::new(identity()).expect("a peer");
    let mut inbound = target.bind(&open.address()).await.expect("registered");
    let mut crowd = Vec::new();
    for _ in 0..64 {
        crowd.push(open.dial(2, target.digest().as_bytes()).await);
    }
    open.refused(Refused::Rule(Refusal::WaitingOfSource), 56).await;
    let mut caller = open.dial(3, target.digest().as_bytes()).await;
    caller.write_all(b"hello").await.expect("written");
    let found = async {
        loop {
            if let Event::Incoming(incoming) = inbound.recv().await
                && incoming.origin().is_some_and(|origin| origin.ip() == Ipv4Addr::new(127, 0, 0, 3))
            {
                return;
            }
        }
    };
    timeout(DEADLINE, found).await.expect("the target hears of the other one");
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_ends_sends_targets_away_and_lets_streams_end() {
    let open = Open::new(Tx3Section { drain_seconds: 30, ..Tx3Section::default() });
    let target = identity();
    let mut control = open.target(1, &target).await;
    let ours = Peer::new(identity()).expect("a peer");
    let mut inbound = ours.bind(&open.address()).await.expect("registered");
    let mut streams = Vec::new();
    for _ in 0..2 {
        let caller = open.dial(2, target.digest().as_bytes()).await;
        streams.push((caller, open.dial(3, &notice(&mut control).await).await));
    }
    until(|| open.relay.metrics().splices.get() == 2).await;

    let started = Instant::now();
    let talk = async {
        closed_in_silence(&mut control).await;
        match inbound.recv().await {
            Event::Lost { why: LostReason::GoAway(reason), .. } => assert!(reason.contains("shutting down"), "{reason}"),
            other => panic!("{other:?}"),
        }
        assert_eq!(started.elapsed().as_secs(), 0);
        // One stream goes on and ends by itself, the other one never would.
        let (mut caller, mut claimed) = streams.pop().expect("two");
        caller.write_all(b"still here").await.expect("written");
        claimed.read_exact(&mut [0; 10]).await.expect("passed on");
        drop((caller, claimed));
        let (mut caller, _claimed) = streams.pop().expect("two");
        closed_in_silence(&mut caller).await;
        assert_eq!(started.elapsed().as_secs(), 30);
    };
    tokio::join!(open.relay.let_go(crate::server::protocol::contract::DrainPlan::default()), talk);

    // After a drain, the relay can accept targets again.
    open.relay.take_again();
    let mut control = open.target(1, &target).await;
    let mut caller = open.dial(2, target.digest().as_bytes()).await;
    let mut claimed = open.dial(3, &notice(&mut control).await).await;
    caller.write_all(b"here again").await.expect("written");
    claimed.read_exact(&mut [0; 10]).await.expect("passed on");
}

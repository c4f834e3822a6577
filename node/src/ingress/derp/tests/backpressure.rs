//! With a spent budget, a sender waits instead of losing packets, but not for long.

use causeway_proto::packet::DISCO_MAGIC;
use tokio::time::Instant;

use super::*;

/// Ten of the packets below per second, with their headers.
const THROTTLE_BYTES_PER_SECOND: u64 = 11_250;
const DATA: [u8; 1_000] = [7; 1_000];

async fn throttled_client(can_ack_pings: bool) -> (TestNode, Client) {
    let node = TestNode::start().await;
    node.server.parts.registry.networks().throttle(THROTTLE_BYTES_PER_SECOND, Instant::now().into_std());
    let info = ClientInfo { can_ack_pings, ..ClientInfo::current() };
    let client = node.login_over(Box::new(node.dial_in_memory(None)), NodePrivate::generate(), info).await.expect("logged in");
    (node, client)
}

/// Sends `packets` of data and then disco to itself, and answers pings. Returns how many arrive before the disco.
async fn delivered(client: &mut Client, packets: usize) -> usize {
    for _ in 0..packets {
        client.send_packet(client.key, DATA.to_vec()).await;
    }
    client.send_packet(client.key, [&DISCO_MAGIC[..], &[0; 100]].concat()).await;
    let mut arrived = 0;
    loop {
        match client.next().await.expect("connected") {
            Frame::Ping { data } => client.send(&Frame::Pong { data }).await,
            Frame::RecvPacket { payload, .. } if payload.len() == DATA.len() => arrived += 1,
            Frame::RecvPacket { .. } => return arrived,
            _ => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_with_a_window_loses_nothing_and_gets_the_throttled_rate() {
    let (_node, mut client) = throttled_client(true).await;
    let start = Instant::now();
    for _ in 0..25 {
        assert_eq!(delivered(&mut client, 4).await, 4);
    }
    assert!((9_500..10_500).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn disco_waits_half_a_second_behind_a_flood_and_the_sender_recovers() {
    let (_node, mut client) = throttled_client(true).await;
    let start = Instant::now();
    assert!((5..10).contains(&delivered(&mut client, 1_000).await));
    assert!(start.elapsed() < Duration::from_millis(600), "{:?}", start.elapsed());
    assert_eq!(delivered(&mut client, 3).await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_answers_no_pings_never_waits() {
    let (node, mut client) = throttled_client(false).await;
    let start = Instant::now();
    delivered(&mut client, 50).await;
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(node.totals_at_rest().await.dropped[DropReason::QueueTail as usize].packets(), 47);
}

//! A transfer from or to a client whose pongs come late loses an occasional bulk packet, and nothing else.

use std::collections::VecDeque;

use super::*;

#[derive(Clone, Copy, PartialEq)]
enum Slow {
    Sender,
    Receiver,
}

async fn proxied_node(sender_backlog_ms: u32) -> TestNode {
    let mut node = TestNode::start_as(Arc::new(Open), ClientLimits::default()).await;
    node.server.parts.registry.set_sender_backlog_ms(sender_backlog_ms);
    node.server = DerpServer::new(node.server.parts.clone(), None, None, true);
    node
}

fn wireguard_data(len: usize) -> Vec<u8> {
    [4].into_iter().chain(vec![0; len - 1]).collect()
}

/// Sends bulk and small packets every 50 ms. The `slow` client answers all pings but the first 300 ms late. Returns how many bulk
/// packets are lost.
async fn lost(slow: Slow, bulk_len: usize, sender_backlog_ms: u32) -> u64 {
    let node = proxied_node(sender_backlog_ms).await;
    let login = async |can_ack_pings| {
        let info = ClientInfo { can_ack_pings, ..ClientInfo::current() };
        node.login_over(Box::new(node.dial_in_memory(None)), NodePrivate::generate(), info).await.expect("logged in")
    };
    let (mut from, mut to, mut lost) = (login(slow == Slow::Sender).await, login(slow == Slow::Receiver).await, 0);
    let mut pings = VecDeque::new();
    for round in 0..30 {
        for len in [bulk_len; 5].into_iter().chain([100]) {
            from.send_packet(to.key, wireguard_data(len)).await;
        }
        lost += 5;
        let mut has_small = false;
        for client in [&mut from, &mut to] {
            while let Ok(Some(frame)) = timeout(Duration::from_millis(25), client.next()).await {
                match frame {
                    Frame::RecvPacket { payload, .. } if payload.len() > 100 => lost -= 1,
                    Frame::RecvPacket { .. } => has_small = true,
                    Frame::Ping { data } => pings.push_back((if round == 0 { 0 } else { round + 6 }, data)),
                    _ => {}
                }
            }
        }
        assert!(has_small);
        let client = if slow == Slow::Sender { &mut from } else { &mut to };
        while let Some((_, data)) = pings.pop_front_if(|(due, _)| *due <= round) {
            client.send(&Frame::Pong { data }).await;
        }
    }
    let totals = node.totals_at_rest().await;
    let reason = if slow == Slow::Sender { DropReason::SenderBacklog } else { DropReason::QueueHead };
    assert_eq!(totals.dropped_for(reason), lost);
    lost
}

#[tokio::test(start_paused = true)]
async fn drops_are_counted_and_follow_the_setting() {
    for slow in [Slow::Sender, Slow::Receiver] {
        assert!((1..=7).contains(&lost(slow, 1_312, 30).await));
        assert!((1..=2).contains(&lost(slow, 1_232, 30).await));
        assert_eq!([lost(slow, 1_312, 1_000).await, lost(slow, 1_312, 0).await], [0, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_idle_round_trip_is_measured_once_before_a_transfer_but_not_for_keepalives() {
    let node = proxied_node(30).await;
    let info = ClientInfo { can_ack_pings: true, ..ClientInfo::current() };
    let mut client =
        node.login_over(Box::new(node.dial_in_memory(None)), NodePrivate::generate(), info).await.expect("logged in");
    for (len, expected) in [(32, 0), (96, 1), (96, 0)] {
        client.send_packet(client.key, wireguard_data(len)).await;
        let mut pings = 0;
        while let Ok(Some(frame)) = timeout(Duration::from_secs(1), client.next()).await {
            pings += usize::from(matches!(frame, Frame::Ping { .. }));
        }
        assert_eq!(pings, expected, "{len} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_behind_a_proxy_is_paced_for_the_round_trip_of_its_pings() {
    let node = proxied_node(30).await;
    for (round_trip_ms, expected_ms) in [(0, 0..1), (50, 5..30)] {
        let info = ClientInfo { can_ack_pings: true, ..ClientInfo::current() };
        let mut client =
            node.login_over(Box::new(node.dial_in_memory(None)), NodePrivate::generate(), info).await.expect("logged in");
        client.send_packet(NodePrivate::generate().public(), wireguard_data(96)).await;
        let Some(Frame::Ping { data }) = client.next().await else { panic!("expected a ping") };
        tokio::time::advance(Duration::from_millis(round_trip_ms)).await;
        client.send(&Frame::Pong { data }).await;

        let start = tokio::time::Instant::now();
        for _ in 0..40 {
            client.send_packet(client.key, wireguard_data(96)).await;
        }
        for _ in 0..40 {
            assert!(matches!(client.next().await, Some(Frame::RecvPacket { .. })));
        }
        assert!(expected_ms.contains(&start.elapsed().as_millis()), "{:?} at {round_trip_ms} ms", start.elapsed());
    }
}

//! A sender whose pongs come late loses an occasional bulk packet, and nothing else.

use super::*;

/// Sends bulk and small packets, and answers all pings but the first 300 ms late. Returns how many bulk packets are lost.
#[expect(deprecated, reason = "also checks `books`")]
async fn lost(sender_backlog_ms: u32) -> u64 {
    let mut node = TestNode::start_as(Arc::new(Open), ClientLimits::default()).await;
    node.server.parts.registry.set_sender_backlog_ms(sender_backlog_ms);
    node.server = DerpServer::with(node.server.parts.clone(), None, None, true);
    let login = async || {
        let info = ClientInfo { can_ack_pings: true, ..ClientInfo::current() };
        node.login_over(Box::new(node.dial_in_memory(None)), NodePrivate::generate(), info).await.expect("logged in")
    };
    let (mut from, mut to, mut lost) = (login().await, login().await, 0);
    for round in 0..14 {
        for len in [1_312, 1_312, 1_312, 1_312, 1_312, 100] {
            from.send_packet(to.key, [4].into_iter().chain(vec![0; len - 1]).collect::<Vec<u8>>()).await;
        }
        lost += 5;
        while matches!(to.next().await, Some(Frame::RecvPacket { payload, .. }) if payload.len() > 100) {
            lost -= 1;
        }
        if let Ok(Some(Frame::Ping { data })) = timeout(Duration::from_millis(50), from.next()).await {
            tokio::time::advance(Duration::from_millis(if round == 0 { 50 } else { 300 })).await;
            from.send(&Frame::Pong { data }).await;
        }
    }
    assert_eq!(node.totals_at_rest().await.dropped_for_backlog.packets(), lost);
    assert_eq!(node.pump.accounting.books().imbalance(), 0, "the totals of 0.2.0 count them too");
    lost
}

#[tokio::test(start_paused = true)]
async fn drops_are_counted_and_follow_the_setting() {
    assert!((1..=7).contains(&lost(30).await));
    assert_eq!([lost(1_000).await, lost(0).await], [0, 0]);
}

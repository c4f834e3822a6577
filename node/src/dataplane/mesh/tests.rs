#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests")]
//! Nodes joined by real links: mutual TLS over loopback sockets, presence fed by hand.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use causeway_control::{Alpn, PeerChannels, Tracing};
use causeway_proto::key::{MeshKey, NodePrivate, NodePublic};
use causeway_proto::link::frame::{self, Hello, LinkDecoder, LinkFrame};
use causeway_proto::packet::{ClientPacket, Path, Payload, Route};
use causeway_proto::presence::{ClaimKey, PresenceKey, Rank};
use causeway_rpc::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::dataplane::clients::Registration;
use crate::dataplane::forward::{BurstTail, DropReason, Neighbour};
use crate::dataplane::pump::queues::Batch;
use crate::dataplane::router::decide::Arrival;
use crate::dataplane::router::explain::RoutingService;
use crate::testing::until;
use crate::testing::{EPOCH, LinkedNode as TestNode, connect};

const DEADLINE: Duration = Duration::from_secs(20);

impl TestNode {
    fn connect(&self, key: NodePublic) -> Registration {
        connect(&self.registry, key)
    }

    fn send(&self, src: NodePublic, dst: NodePublic, payload: impl Into<Bytes>) -> Result<(), DropReason> {
        let payload = Payload::new(payload.into());
        self.pump.accounting.accepted(Neighbour::Client, &payload);
        self.router.route(&Arrival::Client, ClientPacket { src, dst, payload })
    }

    async fn link_up(&self, other: NodeId) {
        until("the link is up", || self.mesh.is_up(other)).await;
    }

    /// The next packet for a client here, which counts as delivered.
    async fn next(&self, client: &Registration) -> ClientPacket {
        let mut batch = Batch::default();
        until("a packet", || {
            client.connection().outbox().pop(&mut batch, 1);
            !batch.packets.is_empty()
        })
        .await;
        assert_eq!(batch.packets.len(), 1);
        self.pump.accounting.delivered(Neighbour::Client, 1, batch.payload_bytes as u64);
        batch.packets.remove(0).packet
    }

    async fn rests_balanced(&self) {
        until("balanced books", || {
            let totals = self.pump.accounting.totals();
            totals.imbalance() == 0 && totals.queued == 0
        })
        .await;
    }
}

fn key() -> NodePublic {
    NodePrivate::generate().public()
}

fn nodes<const N: usize>() -> [TestNode; N] {
    let mesh_key = MeshKey::generate();
    let mut nodes = Vec::new();
    for seed in 1..=N {
        nodes.push(TestNode::start(u8::try_from(seed).unwrap(), &mesh_key, |_| {}));
    }
    nodes.try_into().unwrap_or_else(|_| panic!("as many as asked for"))
}

#[tokio::test]
async fn packets_cross_a_link_in_order_both_ways_and_every_book_balances() {
    let [a, b] = nodes();
    a.meet(&[(b.id, b.addr)]);
    b.meet(&[(a.id, a.addr)]);
    let (x, y) = (key(), key());
    let (at_a, at_b) = (a.connect(x), b.connect(y));
    a.hear(&b, &[a.id]);
    b.hear(&a, &[b.id]);
    a.link_up(b.id).await;
    b.link_up(a.id).await;
    for n in 0..300u32 {
        assert_eq!(a.send(x, y, n.to_be_bytes().to_vec()), Ok(()));
        let packet = b.next(&at_b).await;
        assert_eq!((packet.src, packet.dst, &packet.payload[..]), (x, y, &n.to_be_bytes()[..]));
    }
    assert_eq!(b.send(y, x, vec![7; 65_536]), Ok(()));
    assert_eq!(a.next(&at_a).await.payload.len(), 65_536);
    a.rests_balanced().await;
    b.rests_balanced().await;
    let status = &a.mesh.status()[0];
    assert_eq!((status.node, status.up, status.stripes), (b.id, true, 2));
    until("a round trip", || a.mesh.status()[0].round_trip.is_some()).await;
}

#[tokio::test]
async fn bursts_cross_a_transit_node_in_order_and_every_book_balances() {
    let [a, transit, b] = nodes();
    a.meet(&[(transit.id, transit.addr)]);
    transit.meet(&[(a.id, a.addr), (b.id, b.addr)]);
    b.meet(&[(transit.id, transit.addr)]);
    let (src, dst) = (key(), key());
    let at_b = b.connect(dst);
    a.hear(&b, &[transit.id]);
    a.hear(&transit, &[a.id, b.id]);
    a.link_up(transit.id).await;
    transit.link_up(b.id).await;
    // The long ones fill many TLS records, and are never dropped for their time in a queue.
    for (len, count) in [(1, 8), (9_001, 24)] {
        let mut buffer: BytesMut = (1..count).flat_map(|n| vec![n; len]).collect();
        let payload = Payload::new(vec![0; len].into());
        let mut tail = BurstTail::of(&payload, &[], &mut buffer);
        a.pump.accounting.accepted_many(Neighbour::Client, count.into(), len);
        assert_eq!(a.router.route_burst(&Arrival::Client, ClientPacket { src, dst, payload }, &mut tail), Ok(()));
        for n in 0..count {
            assert_eq!(b.next(&at_b).await, ClientPacket { src, dst, payload: Payload::new(vec![n; len].into()) });
        }
    }
    for node in [a, transit, b] {
        node.rests_balanced().await;
        assert_eq!(node.pump.accounting.totals().delivered.iter().sum::<u64>(), 32);
    }
}

#[tokio::test]
async fn a_stale_claim_is_told_to_the_origin_which_hides_it() {
    let [a, b] = nodes();
    a.meet(&[(b.id, b.addr)]);
    b.meet(&[(a.id, a.addr)]);
    let y = key();
    let at_b = b.connect(y);
    a.hear(&b, &[a.id]);
    drop(at_b);
    a.link_up(b.id).await;
    b.link_up(a.id).await;
    assert_eq!(a.send(key(), y, vec![1]), Ok(()), "b's release is not known here yet");
    until("the notice", || a.view.prefer(&ClaimKey::from(y), &|_| false).is_none()).await;
    assert_eq!(a.send(key(), y, vec![1]), Err(DropReason::UnknownDest));
    until("the drop", || b.pump.accounting.totals().dropped_for(DropReason::Stale) == 1).await;
    a.rests_balanced().await;
    b.rests_balanced().await;
}

#[tokio::test]
async fn a_packet_to_the_bytes_of_another_doors_key_goes_nowhere_and_a_notice_of_them_hides_nothing() {
    let [a, b] = nodes();
    a.meet(&[(b.id, b.addr)]);
    b.meet(&[(a.id, a.addr)]);
    let (x, y) = (key(), key());
    let digest = ClaimKey::certificate(*y.as_bytes());
    b.log.allow_all_spaces();
    let digest_rank = b.log.claim(digest, false, 1).unwrap();
    let client_rank = b.log.claim(x.into(), false, 1).unwrap();
    a.hear(&b, &[a.id]);
    b.link_up(a.id).await;
    assert_eq!(a.send(key(), y, vec![1]), Err(DropReason::UnknownDest));
    for (client, rank_used) in [(y, digest_rank), (x, client_rank)] {
        assert!(b.mesh.tell_stale(a.id, Stale { key: PresenceKey(*client.as_bytes()), target: b.id, rank_used }));
    }
    until("the second notice", || a.view.prefer(&x.into(), &|_| false).is_none()).await;
    assert_eq!(a.view.prefer(&digest, &|_| false).map(|claim| claim.rank), Some(digest_rank));
}

#[tokio::test]
async fn a_cut_link_is_passed_by_a_transit_node_until_it_is_back() {
    let [a, b, c] = nodes();
    // A port without a listener.
    let nowhere = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    a.meet(&[(b.id, nowhere), (c.id, c.addr)]);
    c.meet(&[(b.id, b.addr), (a.id, a.addr)]);
    let y = key();
    let at_b = b.connect(y);
    a.hear(&b, &[c.id]);
    assert_eq!(a.send(key(), y, vec![0]), Err(DropReason::LinkDown), "no transit is known");
    a.hear(&c, &[b.id, a.id]);
    a.link_up(c.id).await;
    c.link_up(b.id).await;
    assert_eq!(a.send(key(), y, vec![1]), Ok(()));
    assert_eq!(b.next(&at_b).await.payload[..], [1]);
    let passed_on = || c.pump.accounting.totals().accepted[Neighbour::Node as usize];
    assert_eq!(passed_on(), 1);
    until("an error to show", || a.mesh.status().iter().any(|link| link.node == b.id && !link.last_error.is_empty())).await;
    a.meet(&[(b.id, b.addr), (c.id, c.addr)]);
    a.link_up(b.id).await;
    assert_eq!(a.send(key(), y, vec![2]), Ok(()));
    assert_eq!((&b.next(&at_b).await.payload[..], passed_on()), (&[2][..], 1), "directly");
    for node in [&a, &b, &c] {
        node.rests_balanced().await;
    }
}

#[tokio::test]
async fn a_node_that_cannot_dial_sends_on_the_connections_that_it_accepted() {
    let [a, b] = nodes();
    let nowhere = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    a.meet(&[(b.id, nowhere)]);
    b.meet(&[(a.id, a.addr)]);
    let (x, y) = (key(), key());
    let at_b = b.connect(y);
    a.hear(&b, &[a.id]);
    a.link_up(b.id).await;
    assert_eq!(a.send(x, y, vec![1]), Ok(()));
    assert_eq!(b.next(&at_b).await.payload[..], [1]);
    until("the blocked direction", || !a.mesh.status()[0].last_error.is_empty()).await;
    assert_eq!((a.mesh.status()[0].up, a.mesh.status()[0].stripes_up), (true, 0));
    b.meet(&[(a.id, nowhere)]);
    until("down", || !a.mesh.is_up(b.id) && a.mesh.duplex.load().is_empty()).await;
    a.rests_balanced().await;
}

#[tokio::test]
async fn nothing_is_sent_to_a_dialler_that_has_not_announced_support() {
    let [a, b] = nodes();
    let nowhere = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    a.meet(&[(b.id, nowhere)]);
    let mut stream = intrude(&a, &b, Hello::new(b.id, EPOCH, 0, 1)).await;
    let (mut decoder, mut buffer) = (LinkDecoder::new(), BytesMut::new());
    frame::encode_control(&ControlFrame::Ping([1; 8]), &mut buffer);
    stream.write_all_buf(&mut buffer).await.unwrap();
    stream.flush().await.unwrap();
    loop {
        match decoder.decode(&mut buffer).unwrap() {
            Some(LinkFrame::Pong(_)) => break,
            Some(_) => {}
            None => assert!(stream.read_buf(&mut buffer).await.unwrap() > 0),
        }
    }
    until("the link is known", || !a.mesh.status().is_empty()).await;
    assert!(!a.mesh.is_up(b.id));
    frame::encode_control(&ControlFrame::Duplex, &mut buffer);
    stream.write_all_buf(&mut buffer).await.unwrap();
    stream.flush().await.unwrap();
    a.link_up(b.id).await;
}

#[tokio::test]
async fn a_way_that_cannot_be_asked_to_its_end_is_told_as_far_as_it_is_known() {
    let [a, b] = nodes();
    a.meet(&[(b.id, b.addr)]);
    b.meet(&[(a.id, a.addr)]);
    let y = key();
    let _at_b = b.connect(y);
    a.hear(&b, &[a.id]);
    a.link_up(b.id).await;
    // These nodes forward packets, but do not serve the `Routing` service.
    let routing =
        RoutingService::new(Arc::clone(&a.router), PeerChannels::new(Arc::clone(&a.tls), a.nodes.subscribe(), Tracing::OFF));
    let bytes = |key: NodePublic| Bytes::copy_from_slice(key.as_bytes());
    let question = v1::ExplainRequest { src: bytes(key()), dst: bytes(y), ..Default::default() };
    let way = routing.explain_path(a.id, question.clone()).await.unwrap();
    let [hop] = way.hops.as_slice() else { panic!("{way:?}") };
    assert_eq!((hop.node_id, hop.action.as_str(), hop.next_hop), (a.id.0, "forward", b.id.0));
    assert!(way.unanswered.is_some_and(|unanswered| unanswered.node_id == b.id.0 && !unanswered.why.is_empty()));
    let way = routing.explain_path(NodeId(7), question).await.unwrap();
    assert_eq!((way.hops.len(), way.unanswered.unwrap().node_id), (0, 7));
}

#[tokio::test]
async fn a_link_comes_back_by_itself() {
    let [a, b] = nodes();
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    a.meet(&[(b.id, proxy.local_addr().unwrap())]);
    let behind = b.addr;
    let cut = CancellationToken::new();
    let first = cut.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = proxy.accept().await {
            let first = first.clone();
            tokio::spawn(async move {
                let mut far = TcpStream::connect(behind).await.unwrap();
                let passed = tokio::io::copy_bidirectional(&mut near, &mut far);
                if first.is_cancelled() { drop(passed.await) } else { drop(first.run_until_cancelled(passed).await) }
            });
        }
    });
    a.link_up(b.id).await;
    cut.cancel();
    until("down", || a.mesh.metrics.ended_for("eof") + a.mesh.metrics.ended_for("read_error") >= 1).await;
    a.link_up(b.id).await;
}

#[tokio::test]
async fn the_open_links_of_an_evicted_node_close_and_none_is_made_again() {
    let [a, b, c] = nodes();
    a.meet(&[(b.id, b.addr), (c.id, c.addr)]);
    b.meet(&[(a.id, a.addr)]);
    a.link_up(c.id).await;
    let stripes_up = |node: &TestNode| node.mesh.status()[0].stripes_up;
    b.link_up(a.id).await;
    until("every stripe", || a.mesh.status().iter().all(|link| link.stripes_up == 2) && stripes_up(&b) == 2).await;
    let evicted_at = Instant::now();
    a.tls.set_evicted([b.id].into());
    // Two stripes that a dialled, two that b dialled.
    until("all closed", || a.mesh.metrics.ended_for("evicted") == 4 && !a.mesh.is_up(b.id)).await;
    assert!(evicted_at.elapsed() < Duration::from_secs(1));
    until("refused", || a.mesh.status().iter().any(|link| link.node == b.id && link.last_error.contains("evicted"))).await;
    until("down there too", || !b.mesh.is_up(a.id)).await;
    assert!(a.mesh.is_up(c.id));
}

/// Dials `node` with the certificate of `as_node`, and sends `hello`.
async fn intrude(node: &TestNode, as_node: &TestNode, hello: Hello) -> impl AsyncRead + AsyncWrite + Unpin {
    let socket = TcpStream::connect(node.addr).await.unwrap();
    let (mut stream, _) = as_node.tls.connect_over(socket, Some(node.id), Alpn::LINK).await.unwrap();
    let mut out = BytesMut::new();
    frame::encode_hello(&hello, &mut out);
    stream.write_all(&out).await.unwrap();
    stream.flush().await.unwrap();
    stream
}

#[tokio::test]
async fn a_hello_of_another_node_ends_the_link() {
    let [a, b] = nodes();
    let mut stream = intrude(&a, &b, Hello::new(NodeId(77), EPOCH, 0, 1)).await;
    let mut rest = Vec::new();
    // A reset also counts as a close.
    let _end = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut rest)).await.expect("closed");
    until("counted", || a.mesh.metrics.ended_for("wrong_node") == 1).await;
}

#[tokio::test]
async fn the_accepting_side_pings_when_no_pings_arrive() {
    let [a, b] = nodes();
    let mut stream = intrude(&a, &b, Hello::new(b.id, EPOCH, 0, 1)).await;
    let (mut decoder, mut buffer) = (LinkDecoder::new(), BytesMut::new());
    loop {
        match decoder.decode(&mut buffer).unwrap() {
            Some(LinkFrame::Ping(_)) => return,
            Some(_) => {}
            None => assert!(stream.read_buf(&mut buffer).await.unwrap() > 0, "closed without a ping"),
        }
    }
}

#[tokio::test]
async fn headers_that_contradict_themselves_or_their_sender_are_dropped() {
    let [a, b] = nodes();
    let y = key();
    let at_a = a.connect(y);
    let mut stream = intrude(&a, &b, Hello::new(b.id, EPOCH, 0, 1)).await;
    let path = |nodes: &[NodeId]| {
        let mut path = Path::default();
        nodes.iter().for_each(|node| path.push(*node).unwrap());
        path
    };
    let good = Route {
        origin: b.id,
        target: a.id,
        rank_used: Rank { clock_us: 1, node: a.id },
        redirects: 0,
        path: path(&[b.id]),
        from_derper: false,
        trace: None,
    };
    let bad = [
        Route { origin: NodeId(5), ..good },
        Route { path: path(&[b.id, NodeId(5)]), ..good },
        Route { origin: NodeId(5), path: path(&[NodeId(5)]), ..good },
        Route { rank_used: Rank { clock_us: 1, node: b.id }, ..good },
    ];
    let looped = Route { path: path(&[a.id, b.id]), origin: a.id, ..good };
    let mut out = BytesMut::new();
    for (n, route) in (0u8..).zip(bad.into_iter().chain([looped, good])) {
        let packet = ClientPacket { src: key(), dst: y, payload: Payload::new(Bytes::from(vec![n])) };
        frame::encode_packet(&RoutedPacket { packet, route }, &mut out);
    }
    stream.write_all(&out).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(a.next(&at_a).await.payload[..], [5], "only the good one");
    let totals = a.pump.accounting.totals();
    assert_eq!((totals.dropped_for(DropReason::BadHeader), totals.dropped_for(DropReason::Loop)), (4, 1));
    a.rests_balanced().await;

    // Its pings are answered, and an invalid frame closes the link.
    let mut ping = BytesMut::new();
    frame::encode(&LinkFrame::Ping([3; 8]), &mut ping).unwrap();
    stream.write_all(&ping).await.unwrap();
    stream.flush().await.unwrap();
    let (mut decoder, mut buffer, mut frames) = (LinkDecoder::new(), BytesMut::new(), BTreeMap::new());
    while !frames.contains_key("pong") {
        match decoder.decode(&mut buffer).unwrap() {
            Some(LinkFrame::Hello(hello)) => drop(frames.insert("hello", hello.node.0)),
            Some(LinkFrame::Pong(data)) => drop(frames.insert("pong", u64::from(data[0]))),
            Some(_) => {}
            None => assert!(stream.read_buf(&mut buffer).await.unwrap() > 0),
        }
    }
    assert_eq!((frames["hello"], frames["pong"]), (a.id.0, 3));
    stream.write_all(&[0xff; 64]).await.unwrap();
    stream.flush().await.unwrap();
    until("ended", || a.mesh.metrics.ended_for("frame_too_long") == 1).await;
}

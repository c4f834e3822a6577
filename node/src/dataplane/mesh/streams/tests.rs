#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests")]
//! Nodes with a real mesh port on loopback, and an additional protocol.

use std::io::ErrorKind;
use std::time::Duration;

use causeway_proto::key::MeshKey;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::*;
use crate::dataplane::mesh::protocols::{ProtocolError, Protocols};
use crate::testing::LinkedNode;

const CHAT: Alpn = Alpn("causeway-chat/1");
const DEADLINE: Duration = Duration::from_secs(20);

/// A node with a handler for that protocol.
struct Node {
    linked: LinkedNode,
    taken: mpsc::Receiver<(PeerStream, PeerIdentity)>,
}

impl std::ops::Deref for Node {
    type Target = LinkedNode;

    fn deref(&self) -> &LinkedNode {
        &self.linked
    }
}

impl Node {
    /// Supports the protocols of release 0.1.0, and `also`.
    fn start(seed: u8, mesh_key: &MeshKey, also: &[Alpn]) -> Self {
        let (take, taken) = mpsc::channel(8);
        let linked = LinkedNode::start(seed, mesh_key, |protocols| {
            for alpn in also {
                let take = take.clone();
                protocols.add_streams(*alpn, move |stream, peer| take.try_send((stream, peer)).unwrap()).unwrap();
            }
        });
        Self { linked, taken }
    }

    /// Opens a stream to `other`, and returns both ends.
    async fn open_to(&self, other: &mut Self) -> (PeerStream, PeerStream) {
        let here = self.streams.open(other.id, CHAT).await.unwrap();
        let (there, peer) = other.taken.recv().await.unwrap();
        assert_eq!(peer, self.tls.identity());
        (here, there)
    }

    fn metrics(&self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        self.streams.metrics().register(&mut registry);
        encode(&mut text, &registry).unwrap();
        text
    }
}

fn two_nodes() -> (Node, Node) {
    let mesh_key = MeshKey::generate();
    let (a, b) = (Node::start(1, &mesh_key, &[CHAT]), Node::start(2, &mesh_key, &[CHAT]));
    a.meet(&[(b.id, b.addr)]);
    b.meet(&[(a.id, a.addr)]);
    (a, b)
}

async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, work).await.expect("in time")
}

/// Sends `bytes` and closes this direction; returns what the other side got until then.
async fn send_all(from: &mut PeerStream, to: &mut PeerStream, bytes: &[u8]) -> Vec<u8> {
    let mut got = Vec::new();
    let send = async {
        from.write_all(bytes).await.unwrap();
        from.shutdown().await.unwrap();
    };
    soon(async { tokio::join!(send, async { to.read_to_end(&mut got).await.unwrap() }) }).await;
    got
}

#[tokio::test]
async fn a_door_exchanges_bytes_with_another_node_and_each_direction_closes_by_itself() {
    let (a, mut b) = two_nodes();
    let bytes: Vec<u8> = (0..1_000_000u32).map(|n| n as u8).collect();
    let (mut at_a, mut at_b) = a.open_to(&mut b).await;
    assert!(a.metrics().contains("causeway_mesh_streams_open{protocol=\"causeway-chat/1\"} 1\n"));
    assert_eq!(send_all(&mut at_a, &mut at_b, &bytes).await, bytes);
    assert_eq!(send_all(&mut at_b, &mut at_a, &bytes).await, bytes);
    drop((at_a, at_b));
    assert!(a.metrics().contains("causeway_mesh_streams_open{protocol=\"causeway-chat/1\"} 0\n"));
    // The accepting side may also close first.
    let (mut at_a, mut at_b) = a.open_to(&mut b).await;
    assert_eq!(send_all(&mut at_b, &mut at_a, b"bye").await, b"bye");
    assert_eq!(send_all(&mut at_a, &mut at_b, b"so long").await, b"so long");
    assert!(a.metrics().contains("causeway_mesh_streams_total{protocol=\"causeway-chat/1\",outcome=\"opened\"} 2\n"));
    assert!(b.metrics().contains("causeway_mesh_streams_total{protocol=\"causeway-chat/1\",outcome=\"accepted\"} 2\n"));
}

#[tokio::test]
async fn whoever_cannot_open_a_stream_learns_why() {
    let mesh_key = MeshKey::generate();
    let (a, old) = (Node::start(1, &mesh_key, &[CHAT]), Node::start(2, &mesh_key, &[]));
    let stranger = Node::start(3, &MeshKey::generate(), &[]);
    let nowhere = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (gone, replaced) = (NodeId(7), NodeId(8));
    a.meet(&[(old.id, old.addr), (gone, nowhere), (replaced, stranger.addr)]);
    old.meet(&[(a.id, a.addr)]);

    let error = a.streams.open(old.id, CHAT).await.unwrap_err();
    assert!(matches!(error, OpenError::NotSpoken(node, CHAT) if node == old.id), "{error:?}");
    assert!(error.to_string().contains("older release") && error.to_string().contains("causeway-chat/1"), "{error}");
    let error = a.streams.open(gone, CHAT).await.unwrap_err();
    assert!(matches!(error, OpenError::Unreachable(NodeId(7), MeshTlsError::Io(_))), "{error:?}");
    let error = a.streams.open(replaced, CHAT).await.unwrap_err();
    assert!(matches!(error, OpenError::Unreachable(NodeId(8), MeshTlsError::WrongMeshKey { .. })), "{error:?}");
    for unknown in [NodeId(9), a.id] {
        let error = a.streams.open(unknown, CHAT).await.unwrap_err();
        assert!(matches!(error, OpenError::UnknownNode(node) if node == unknown), "{error:?}");
    }
    // The protocols of both releases still work in both directions.
    for (from, to) in [(&a, &old), (&old, &a)] {
        for alpn in [Alpn::GRPC, Alpn::LINK] {
            from.tls.connect(&to.addr.to_string(), Some(to.id), alpn).await.unwrap();
        }
    }
}

#[tokio::test]
async fn eviction_ends_an_open_stream_for_whoever_reads_and_whoever_writes() {
    let (a, mut b) = two_nodes();
    let (mut at_a, at_b) = a.open_to(&mut b).await;
    let (mut read, mut write) = tokio::io::split(at_b);
    let reader = tokio::spawn(async move { read.read_u8().await.unwrap_err() });
    let writer = tokio::spawn(async move {
        loop {
            if let Err(error) = write.write_all(&[0; 65_536]).await {
                return error;
            }
        }
    });
    at_a.read_exact(&mut [0; 65_536]).await.unwrap();
    b.tls.set_evicted([a.id].into());
    for ended in [reader, writer] {
        let error = soon(ended).await.unwrap();
        assert_eq!((error.kind(), error.to_string().as_str()), (ErrorKind::ConnectionAborted, "the peer is evicted"));
    }
    drop(soon(tokio::io::copy(&mut at_a, &mut tokio::io::sink())).await);
}

#[tokio::test]
async fn streams_end_with_their_node() {
    let (a, mut b) = two_nodes();
    let (mut at_a, mut at_b) = a.open_to(&mut b).await;
    a.tasks.cancel.cancel();
    for _ in 0..2 {
        assert_eq!(soon(at_a.read_u8()).await.unwrap_err().to_string(), "this node is shutting down");
        assert_eq!(soon(at_a.shutdown()).await.unwrap_err().kind(), ErrorKind::ConnectionAborted);
    }
    assert!(matches!(a.streams.open(b.id, CHAT).await, Err(OpenError::ShuttingDown)));
    drop(at_a);
    soon(at_b.read_u8()).await.unwrap_err();
}

#[tokio::test]
async fn streams_of_one_protocol_with_one_node_are_bounded_in_both_directions() {
    let (mut a, mut b) = two_nodes();
    let full: Vec<_> = (0..STREAMS_PER_NODE_MAX).map(|_| a.streams.open.enter((CHAT, b.id), STREAMS_PER_NODE_MAX)).collect();
    assert!(matches!(a.streams.open(b.id, CHAT).await, Err(OpenError::TooMany(node)) if node == b.id));
    let mut refused = b.streams.open(a.id, CHAT).await.unwrap();
    soon(refused.read_u8()).await.unwrap_err();
    assert!(a.metrics().contains("causeway_mesh_streams_total{protocol=\"causeway-chat/1\",outcome=\"refused\"} 1\n"));
    drop(full);
    a.open_to(&mut b).await;
    b.open_to(&mut a).await;
}

#[tokio::test]
async fn a_protocol_has_one_taker_and_a_name_that_tls_can_carry() {
    let (a, _b) = two_nodes();
    let mut protocols = Protocols::new(Arc::clone(&a.streams));
    let longest: &'static str = String::leak("x".repeat(255));
    let too_long: &'static str = String::leak("x".repeat(256));
    assert_eq!(protocols.add_streams(CHAT, |_, _| {}), Ok(()));
    assert_eq!(protocols.add_streams(Alpn(longest), |_, _| {}), Ok(()));
    assert_eq!(protocols.add_connections(CHAT, |_, _| {}), Err(ProtocolError::Taken(CHAT)));
    assert_eq!(protocols.add_streams(Alpn(""), |_, _| {}), Err(ProtocolError::Length("")));
    assert_eq!(protocols.add_streams(Alpn(too_long), |_, _| {}), Err(ProtocolError::Length(too_long)));
    assert_eq!(protocols.names(), [CHAT, Alpn(longest)]);
}

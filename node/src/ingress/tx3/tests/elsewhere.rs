//! Tests initiators and targets on different nodes.

use std::sync::OnceLock;

use super::*;
use crate::ingress::tx3::fleet::HANDOVER;
use crate::testing::LinkedNode;

/// A relay on a node of a fleet.
struct Node {
    linked: LinkedNode,
    open: Open,
}

impl Node {
    fn start(seed: u8, mesh_key: &MeshKey, on_derp_port: bool) -> Self {
        let taker: Arc<OnceLock<Arc<Relay>>> = Arc::default();
        let relay = Arc::clone(&taker);
        let take = move |stream, _: causeway_control::PeerIdentity| relay.get().expect("it is open").take_call(stream);
        let linked = LinkedNode::start(seed, mesh_key, |protocols| protocols.add_streams(HANDOVER, take).expect("one taker"));
        linked.log.allow_all_spaces();
        let (claims, view, streams) = (linked.log.clone(), Arc::clone(&linked.view), Arc::clone(&linked.streams));
        let fleet = Fleet { claims, view, streams };
        let options = Tx3Section { on_derp_port, ..Tx3Section::default() };
        let open = Open::on(fleet, linked.tasks.clone(), options, Dialect::A, |_| {});
        assert!(taker.set(Arc::clone(&open.relay)).is_ok());
        Self { linked, open }
    }

    fn two() -> (Self, Self) {
        Self::two_of(false, false)
    }

    /// The arguments are `tx3.on_derp_port` of each node.
    fn two_of(a: bool, b: bool) -> (Self, Self) {
        let mesh_key = MeshKey::generate();
        let (a, b) = (Self::start(1, &mesh_key, a), Self::start(2, &mesh_key, b));
        a.linked.meet(&[(b.linked.id, b.linked.addr)]);
        b.linked.meet(&[(a.linked.id, a.linked.addr)]);
        (a, b)
    }

    fn hear(&self, other: &Self) {
        self.linked.hear(&other.linked, &[self.linked.id]);
    }
}

#[tokio::test]
async fn a_caller_reaches_a_target_at_another_node_and_is_closed_when_that_has_gone() {
    let (a, b) = Node::two();
    let target = identity();
    let mut control = b.open.target(1, &target).await;
    a.hear(&b);
    let payload: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_be_bytes).collect();
    let mut caller = a.open.dial(2, target.digest().as_bytes()).await;
    let call = async {
        caller.write_all(&payload).await.expect("written");
        caller.shutdown().await.expect("ended");
        let mut answer = Vec::new();
        caller.read_to_end(&mut answer).await.expect("read");
        answer
    };
    let serve = async {
        let mut token = [0; 32];
        control.read_exact(&mut token).await.expect("a notice");
        let mut claimed = b.open.dial(1, &token).await;
        let mut received = Vec::new();
        claimed.read_to_end(&mut received).await.expect("read");
        claimed.write_all(&received).await.expect("written");
        claimed.shutdown().await.expect("ended");
    };
    let (answer, ()) = timeout(DEADLINE, async { tokio::join!(call, serve) }).await.expect("in time");
    assert!(answer == payload, "{} bytes", answer.len());
    until(|| a.open.relay.connections() == 0 && b.open.relay.connections() == 1).await;

    // The claim is stale: `a` does not know that the registration has ended.
    drop(control);
    until(|| b.open.relay.connections() == 0).await;
    let mut caller = a.open.dial(2, target.digest().as_bytes()).await;
    closed_in_silence(&mut caller).await;
    b.open.refused(Refused::Unknown, 1).await;
    // `b` has reported that the claim is stale.
    let mut caller = a.open.dial(2, target.digest().as_bytes()).await;
    closed_in_silence(&mut caller).await;
    a.open.refused(Refused::Unknown, 2).await;
    assert_eq!(b.open.relay.metrics().refusals(Refused::Unknown), 1);
}

#[tokio::test]
async fn the_newest_registration_is_reached_at_whatever_node_it_is() {
    let (a, b) = Node::two();
    let target = identity();
    let _old = a.open.target(1, &target).await;
    b.hear(&a);
    let mut new = b.open.target(1, &target).await;
    a.hear(&b);
    for node in [&a, &b] {
        let _caller = node.open.dial(2, target.digest().as_bytes()).await;
        new.read_exact(&mut [0; 32]).await.expect("a notice");
    }
}

#[tokio::test]
async fn a_caller_whose_target_is_at_a_dead_node_is_closed() {
    let (a, b) = Node::two();
    let target = identity();
    let _control = b.open.target(1, &target).await;
    a.hear(&b);
    a.linked
        .meet(&[(b.linked.id, std::net::TcpListener::bind("127.0.0.1:0").and_then(|gone| gone.local_addr()).expect("a port"))]);
    let mut caller = a.open.dial(2, target.digest().as_bytes()).await;
    closed_in_silence(&mut caller).await;
    a.open.refused(Refused::Unreachable, 1).await;
}

/// Whether the target of `control` is notified of `initiator`, or else that is closed.
async fn is_reached(control: &mut TlsStream<TcpStream>, mut initiator: impl AsyncReadExt + Unpin) -> bool {
    let mut token = [0; 32];
    let outcome = async {
        tokio::select! {
            notice = control.read_exact(&mut token) => notice.is_ok(),
            () = closed_in_silence(&mut initiator) => false,
        }
    };
    timeout(DEADLINE, outcome).await.expect("in time")
}

#[tokio::test]
async fn a_target_on_the_listener_is_reachable_on_a_derp_port_only_if_its_node_allows_it() {
    for (case, (of_initiator, of_target)) in [(false, false), (true, false), (false, true)].into_iter().enumerate() {
        let ((a, b), target) = (Node::two_of(of_initiator, of_target), identity());
        let (mut control, digest) = (b.open.target(1, &target).await, target.digest());
        a.hear(&b);
        assert_eq!(is_reached(&mut control, a.open.dial_derp_port(digest.as_bytes()).await).await, of_target, "case {case}");
        let here = is_reached(&mut control, b.open.dial_derp_port(digest.as_bytes()).await).await;
        assert_eq!(here, of_target, "case {case}");
        // A refusal does not hide the claim from other initiators.
        assert!(is_reached(&mut control, a.open.dial(2, digest.as_bytes()).await).await, "case {case}");
    }
}

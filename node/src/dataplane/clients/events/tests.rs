#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests")]

use std::net::SocketAddr;
use std::time::Duration;

use causeway_control::presence::WatchInput;
use causeway_proto::derp::frame::{Frame, PeerGoneReason, PresentFlags};
use causeway_proto::id::{BootId, Epoch, RegionId};
use causeway_proto::packet::{ClientPacket, Payload};
use causeway_proto::presence::{ClaimKey, LogOp};

use super::super::peer_gone::TrackedPeers;
use super::super::{ClientFacts, Registration};
use super::*;
use crate::dataplane::clients::Delivery;
use crate::dataplane::forward::{PacketForwarder, PacketTaker};
use crate::dataplane::pump::queues::Batch;
use crate::testing::{LoneNode, connect};

const OWN: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const KEY: NodePublic = NodePublic::from_bytes([8; 32]);
const PEER: NodePublic = NodePublic::from_bytes([9; 32]);
const WATCHER: NodePublic = NodePublic::from_bytes([10; 32]);

struct World {
    registry: Arc<Registry>,
    view: Arc<PresenceView>,
    other_seq: u64,
}

impl World {
    fn new() -> Self {
        let LoneNode { registry, view, .. } = LoneNode::default();
        tokio::spawn(follow(Arc::clone(&registry), Arc::clone(&view), OWN, CancellationToken::new()));
        view.ingest_watch(OTHER, Epoch(1), WatchInput::Hello { boot_id: BootId([2; 16]) }, now()).unwrap();
        Self { registry, view, other_seq: 0 }
    }

    fn client(&self) -> Registration {
        connect(&self.registry, KEY)
    }

    fn other_says(&mut self, op: LogOp) {
        self.other_seq += 1;
        let delta = WatchInput::Delta { first_seq: self.other_seq, ops: vec![op] };
        self.view.ingest_watch(OTHER, Epoch(1), delta, now()).unwrap();
    }
}

fn claim(key: NodePublic, clock_us: u64, home: bool) -> LogOp {
    LogOp::Claim { key: key.into(), clock_us, home, behind_derper: false }
}

fn release(key: NodePublic, clock_us: u64, clean: bool) -> LogOp {
    LogOp::Release { key: key.into(), clock_us, clean }
}

fn frames(client: &Registration) -> Vec<Frame> {
    let mut batch = Batch::default();
    client.connection().outbox().pop(&mut batch, 1);
    batch.control
}

async fn pass(duration: Duration) {
    tokio::time::sleep(duration).await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_elsewhere_challenges_a_silent_connection() {
    let mut world = World::new();
    let client = world.client();
    pass(Duration::from_secs(5)).await;
    world.other_says(claim(KEY, 1, false));
    pass(Duration::from_millis(1)).await;
    assert!(matches!(frames(&client)[..], [Frame::Ping { .. }]));
    assert!(!client.connection().proof().is_proven());
}

/// Greater than the clock of every claim that a test's own node makes.
const NEWER_US: u64 = 1 << 60;

/// Replaces the router as the recipient of rerouted packets.
#[derive(Default)]
struct Elsewhere(parking_lot::Mutex<Vec<u8>>);

impl PacketTaker<Delivery> for Elsewhere {
    fn take(&self, delivery: Delivery) {
        self.0.lock().push(delivery.packet.payload[0]);
    }
}

/// The numbers of the packets that can be written to the client now, and whether it is pinged.
fn written(client: &Registration) -> (Vec<u8>, bool) {
    let mut batch = Batch::default();
    client.connection().outbox().pop(&mut batch, 1 << 20);
    (batch.packets.iter().map(|delivery| delivery.packet.payload[0]).collect(), !batch.control.is_empty())
}

#[tokio::test(start_paused = true)]
async fn packets_wait_until_a_client_that_is_newly_claimed_elsewhere_answers_and_go_there_if_it_does_not() {
    let mut world = World::new();
    let client = world.client();
    let elsewhere = Arc::new(Elsewhere::default());
    let forwarder = Arc::downgrade(&elsewhere);
    let registry = Arc::clone(&world.registry);
    registry.send_on(forwarder);
    let send = |number: u8| {
        let packet = ClientPacket { src: PEER, dst: KEY, payload: Payload::new(vec![number].into()) };
        registry.with_active(&KEY, |connection| connection.outbox().forward(Delivery { packet, from_derper: false }))
    };
    client.connection().heard(now());
    send(1);
    world.other_says(claim(KEY, NEWER_US, false));
    pass(Duration::from_millis(1)).await;
    send(2);
    assert_eq!(written(&client), (vec![], true), "a byte before the claim proves nothing");
    pass(Duration::from_millis(100)).await;
    client.connection().heard(now());
    assert_eq!(written(&client), (vec![1, 2], false), "it keeps both connections");
    pass(Duration::from_secs(20)).await;

    client.connection().heard(now());
    world.other_says(claim(KEY, NEWER_US + 1, false));
    pass(Duration::from_millis(1)).await;
    assert_eq!(written(&client), (vec![], true));
    send(3);
    send(4);
    pass(Duration::from_millis(1_400)).await;
    assert!(client.connection().proof().is_proven() && elsewhere.0.lock().is_empty());
    pass(Duration::from_millis(200)).await;
    assert!(!client.connection().proof().is_proven());
    assert_eq!((&elsewhere.0.lock()[..], written(&client)), (&[3, 4][..], (vec![], false)));
    assert_eq!(world.registry.metrics().left_behind(), 1);
    client.connection().heard(now());
    assert!(client.connection().proof().is_proven(), "it was only slow");
}

#[tokio::test(start_paused = true)]
async fn who_is_written_packets_and_claimed_elsewhere_too_is_asked_again_when_it_falls_silent() {
    let mut world = World::new();
    let client = world.client();
    let registry = Arc::clone(&world.registry);
    let deliver = || registry.with_active(&KEY, |connection| registry.note_delivery(connection));
    pass(Duration::from_secs(2)).await;
    deliver();
    assert!(!written(&client).1, "nobody else has the key");
    // Older than the connection, so it triggers no liveness check.
    world.other_says(claim(KEY, 1, false));
    pass(Duration::from_millis(1)).await;
    assert!(!written(&client).1);
    deliver();
    deliver();
    assert!(written(&client).1 && client.connection().proof().is_proven(), "packets go on");
    pass(Duration::from_millis(1_600)).await;
    assert!(!client.connection().proof().is_proven(), "it left without a word after the other claim");
    client.connection().heard(now());
    world.other_says(release(KEY, 1, true));
    pass(Duration::from_secs(2)).await;
    deliver();
    assert!(!written(&client).1, "nobody else has the key any more");
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_was_left_behind_at_the_same_node_gives_way_though_its_last_frames_came_late() {
    let world = World::new();
    let (left, here) = (world.client(), world.client());
    world.registry.note_frame(left.connection());
    assert!(left.connection().is_active(), "the last writer is");
    pass(Duration::from_secs(1)).await;
    world.registry.with_active(&KEY, |connection| world.registry.note_delivery(connection));
    assert!(written(&left).1 && !written(&here).1);
    pass(Duration::from_millis(1_600)).await;
    assert!(here.connection().is_active() && !left.connection().is_active());
    world.registry.note_frame(left.connection());
    assert!(left.connection().is_active(), "it is there after all");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_comes_back_to_a_node_that_holds_it_still_claims_its_key_anew() {
    let mut world = World::new();
    let (_left_behind, log) = (world.client(), Arc::clone(&world.view));
    let own = || log.claims(&KEY.into()).into_iter().find(|claim| claim.node == OWN).map(|claim| claim.rank);
    let first = own();
    let _second = world.client();
    assert_eq!(own(), first, "nobody else has it");
    world.other_says(claim(KEY, NEWER_US, true));
    let _back = world.client();
    assert!(own().is_some_and(|rank| rank.clock_us > NEWER_US), "here is the client now");
    assert_eq!(world.registry.contradictions(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn departures_linger_unless_clean_and_a_return_cancels_them() {
    let mut world = World::new();
    let client = world.client();
    let mut tracked = TrackedPeers::new(Arc::clone(world.registry.peer_gone()), Arc::clone(client.connection()));
    let gone = [Frame::PeerGone { peer: PEER, reason: PeerGoneReason::Disconnected }];
    tracked.written(PEER);
    world.other_says(claim(PEER, 1, true));
    world.other_says(release(PEER, 1, false));
    pass(Duration::from_millis(1_400)).await;
    assert!(frames(&client).is_empty(), "2 s, less a quarter");
    world.other_says(claim(PEER, 2, true));
    pass(Duration::from_secs(5)).await;
    assert!(frames(&client).is_empty(), "it came back in time");
    world.other_says(release(PEER, 2, false));
    pass(Duration::from_secs(3)).await;
    assert_eq!(frames(&client), gone);
    tracked.gone(&PEER);
    tracked.written(PEER);
    world.other_says(claim(PEER, 3, true));
    world.other_says(release(PEER, 3, true));
    pass(Duration::from_millis(1)).await;
    assert_eq!(frames(&client), gone, "a clean goodbye is told at once");
}

/// Advances time. A client that `lives` sends nothing but pongs. Returns the Health messages that it receives.
async fn health(client: &Registration, seconds: u64, lives: bool) -> Vec<String> {
    let mut health = Vec::new();
    for _ in 0..seconds {
        for frame in frames(client) {
            match frame {
                Frame::Ping { .. } if lives => client.connection().proof().heard(now()),
                Frame::Health { problem } => health.push(problem),
                _ => {}
            }
        }
        pass(Duration::from_secs(1)).await;
    }
    health
}

fn alarms(world: &World) -> (i64, u64) {
    (world.registry.metrics().clone_alarms.get(), world.registry.metrics().clone_alarms_raised.get())
}

#[tokio::test(start_paused = true)]
async fn two_proven_homes_for_thirty_seconds_raise_the_clone_alarm_and_a_side_connection_does_not() {
    let mut world = World::new();
    let client = world.client();
    world.registry.note_preferred(client.connection(), true, now());
    // Idle for longer than `PROOF_AGE_MAX`.
    assert!(health(&client, 10, true).await.is_empty());
    world.other_says(claim(KEY, 1, false));
    assert!(health(&client, 120, true).await.is_empty(), "home here, side there: as stock clients do");
    world.other_says(claim(KEY, 2, true));
    assert!(health(&client, 29, true).await.is_empty());
    let raised = health(&client, 10, true).await;
    assert!(matches!(&raised[..], [problem] if !problem.is_empty()));
    assert_eq!(alarms(&world), (1, 1));
    assert!(health(&client, 120, true).await.is_empty(), "told once");
    world.other_says(release(KEY, 2, true));
    assert_eq!(health(&client, 10, true).await, [""]);
    assert_eq!(alarms(&world), (0, 1), "healthy again");
}

#[tokio::test(start_paused = true)]
async fn what_another_door_claims_by_the_bytes_of_a_clients_key_is_no_matter_of_the_client() {
    let mut world = World::new();
    let client = world.client();
    world.registry.note_preferred(client.connection(), true, now());
    let mut tracked = TrackedPeers::new(Arc::clone(world.registry.peer_gone()), Arc::clone(client.connection()));
    tracked.written(PEER);
    let digest = |client: NodePublic| ClaimKey::certificate(*client.as_bytes());
    world.other_says(LogOp::Claim { key: digest(PEER), clock_us: 1, home: true, behind_derper: false });
    world.other_says(LogOp::Release { key: digest(PEER), clock_us: 1, clean: true });
    world.other_says(LogOp::Claim { key: digest(KEY), clock_us: 2, home: true, behind_derper: false });
    pass(Duration::from_secs(120)).await;
    assert_eq!(frames(&client), [], "no peer is gone, and nobody asks whether the client has moved");
    assert_eq!(alarms(&world), (0, 0), "it is no clone");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_moved_away_from_a_half_open_connection_is_no_clone() {
    let mut world = World::new();
    let client = world.client();
    world.registry.note_preferred(client.connection(), true, now());
    world.other_says(claim(KEY, 1, true));
    assert!(health(&client, 120, false).await.is_empty());
    assert_eq!(alarms(&world), (0, 0), "the connection here proves nothing");
    // It was only a network outage, so there are now two live connections.
    assert!(matches!(&health(&client, 45, true).await[..], [problem] if !problem.is_empty()));
    assert_eq!(health(&client, 15, false).await, [""], "and now the copy is gone");
    assert_eq!(alarms(&world), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_is_told_of_clients_at_sibling_nodes_and_of_no_others() {
    let mut world = World::new();
    world.view.set_region(OTHER, RegionId(1));
    world.other_says(claim(PEER, 1, false));
    let (here, elsewhere) = (Some(SocketAddr::from(([127, 0, 0, 1], 1))), None);
    let facts = ClientFacts { key: WATCHER, is_derper: true, ..*world.client().connection().facts() };
    let watcher = world.registry.register(facts, CancellationToken::new(), now()).unwrap();
    world.registry.watch(watcher.connection()).unwrap();
    let expect = async |wanted: &[Frame], why: &str| {
        pass(Duration::from_millis(1)).await;
        assert_eq!(frames(&watcher), wanted, "{why}");
    };
    let present = |peer, addr| Frame::PeerPresent { peer, addr, flags: PresentFlags::REGULAR };
    let gone = |peer| Frame::PeerGone { peer, reason: PeerGoneReason::Disconnected };
    let itself = Frame::PeerPresent { peer: WATCHER, addr: here, flags: PresentFlags::MESH_PEER };
    expect(&[itself, present(PEER, elsewhere)], "the flood").await;

    world.other_says(claim(KEY, 2, false));
    expect(&[present(KEY, elsewhere)], "a client of the sibling").await;
    world.other_says(claim(KEY, 3, true));
    world.other_says(release(KEY, 2, true));
    expect(&[], "a change of home is none of a watcher's business").await;
    let client = world.client();
    expect(&[present(KEY, here)], "here as well").await;
    world.other_says(release(KEY, 3, true));
    expect(&[], "still here").await;
    drop(client);
    expect(&[gone(KEY)], "the last connection").await;
    let behind_derper = LogOp::Claim { key: KEY.into(), clock_us: 4, home: false, behind_derper: true };
    world.other_says(behind_derper);
    expect(&[], "derpers announce their clients themselves").await;

    world.view.set_region(OTHER, RegionId(2));
    expect(&[gone(PEER)], "not of this region").await;
    world.view.set_region(OTHER, RegionId(1));
    expect(&[present(PEER, elsewhere)], "of this region").await;
    world.view.ingest_watch(OTHER, Epoch(1), WatchInput::Down, now()).unwrap();
    expect(&[gone(PEER)], "the sibling is lost").await;
    world.view.ingest_watch(OTHER, Epoch(1), WatchInput::Hello { boot_id: BootId([2; 16]) }, now()).unwrap();
    expect(&[present(PEER, elsewhere)], "the sibling is back").await;
}

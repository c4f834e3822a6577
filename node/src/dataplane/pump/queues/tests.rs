#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_proto::packet::{ClientPacket, Payload};
use proptest::prelude::*;

use super::budget::{BYTES_ABOVE_75_PERCENT, BYTES_ABOVE_90_PERCENT};
use super::*;

/// All packets belong to one flow.
fn packet(class: Class, tag: u8, len: usize) -> ClientPacket {
    let [src, dst] = [NodePublic::default(); 2];
    ClientPacket { src, dst, payload: Payload::of_class(vec![tag; len].into(), class) }
}

fn packet_of(flow: u8, tag: u8, len: usize) -> ClientPacket {
    ClientPacket { src: NodePublic::from_bytes([flow; 32]), ..packet(Class::Data, tag, len) }
}

fn outbox(limits: QueueLimits) -> (Outbox<u32, ClientPacket>, PumpShared) {
    let shared = PumpShared::new();
    (Outbox::new(limits, Neighbour::Client, shared.clone()), shared)
}

/// Pushes as a reader does: the packet is counted as accepted first.
fn push(outbox: &Outbox<u32, ClientPacket>, shared: &PumpShared, packet: ClientPacket) -> Verdict<ClientPacket> {
    shared.accounting.accepted(Neighbour::Client, &packet.payload);
    outbox.forward(packet)
}

fn tags(batch: &Batch<u32, ClientPacket>) -> Vec<u8> {
    batch.packets.iter().map(|packet| packet.payload[0]).collect()
}

fn pop(outbox: &Outbox<u32, ClientPacket>, max_bytes: usize) -> Batch<u32, ClientPacket> {
    let mut batch = Batch::default();
    assert!(outbox.pop(&mut batch, max_bytes));
    batch
}

#[test]
fn a_full_lane_drops_its_own_oldest_and_keeps_order() {
    let (outbox, shared) = outbox(QueueLimits { liveness: 2, data: 3, ..QueueLimits::CLIENT });
    for tag in 0..5 {
        assert_eq!(push(&outbox, &shared, packet(Class::Data, tag, 10)), Verdict::Queued);
        assert_eq!(push(&outbox, &shared, packet(Class::Liveness, 100 + tag, 10)), Verdict::Queued);
    }
    let batch = pop(&outbox, usize::MAX);
    assert_eq!(tags(&batch), [103, 104, 2, 3, 4], "liveness first, each lane in order, the oldest gone");
    let totals = shared.accounting.totals();
    assert_eq!((totals.dropped_for(DropReason::QueueHead), totals.queued), (5, 5));
    shared.accounting.delivered(Neighbour::Client, 5, 50);
    assert_eq!(shared.accounting.totals().imbalance(), 0);
    assert_eq!(shared.budget.used(), 0);
}

#[test]
fn at_the_byte_limit_the_largest_flow_of_either_queue_loses() {
    let (outbox, shared) = outbox(QueueLimits { bytes: 3 * (1_000 + Waiting::<ClientPacket>::OVERHEAD), ..QueueLimits::CLIENT });
    for tag in 0..3 {
        assert_eq!(push(&outbox, &shared, packet(Class::Data, tag, 1_000)), Verdict::Queued);
    }
    assert_eq!(push(&outbox, &shared, packet(Class::Liveness, 9, 1_000)), Verdict::Queued);
    assert_eq!(tags(&pop(&outbox, usize::MAX)), [9, 1, 2]);
    assert_eq!(push(&outbox, &shared, packet_of(1, 9, 1_000)), Verdict::Queued);
    for tag in 0..5 {
        assert_eq!(push(&outbox, &shared, packet(Class::Liveness, tag, 1_000)), Verdict::Queued);
    }
    let oversized = push(&outbox, &shared, packet_of(2, 8, 9_000));
    assert_eq!(oversized, Verdict::Dropped(DropReason::QueueTail), "what can never fit displaces nothing");
    assert_eq!(tags(&pop(&outbox, usize::MAX)), [3, 4, 9], "a flood of disco packets displaces only itself");
}

#[test]
fn quiet_senders_lose_nothing_beside_hundreds_of_busy_ones() {
    for class in [Class::Liveness, Class::Data] {
        let (outbox, shared) = outbox(QueueLimits::CLIENT);
        let from = |sender: u8, len| ClientPacket { src: NodePublic::from_bytes([sender; 32]), ..packet(class, sender, len) };
        let mut quiet = 0;
        for _ in 0..50 {
            for sender in (0..200).cycle().take(600) {
                assert_eq!(push(&outbox, &shared, from(sender, 1_300)), Verdict::Queued);
            }
            for sender in 200..210 {
                assert_eq!(push(&outbox, &shared, from(sender, 40)), Verdict::Queued);
            }
            quiet += tags(&pop(&outbox, 200 * 1_300)).iter().filter(|sender| **sender >= 200).count();
        }
        quiet += tags(&pop(&outbox, usize::MAX)).iter().filter(|sender| **sender >= 200).count();
        assert!(shared.accounting.totals().dropped_for(DropReason::QueueHead) > 10_000);
        assert_eq!(quiet, 500, "{class:?}");
    }
}

#[test]
fn a_stream_of_new_senders_does_not_starve_an_old_one() {
    let (outbox, shared) = outbox(QueueLimits::CLIENT);
    let mut served = Vec::new();
    for (sender, tag) in [(1, 1), (0, 0), (0, 0)] {
        assert_eq!(push(&outbox, &shared, packet_of(sender, tag, 1_000)), Verdict::Queued);
    }
    for sender in 2..6 {
        assert_eq!(push(&outbox, &shared, packet_of(sender, sender, 1_000)), Verdict::Queued);
        served.extend(tags(&pop(&outbox, 1)));
    }
    assert_eq!(served.iter().filter(|tag| **tag == 0).count(), 2, "{served:?}");
}

#[test]
fn departures_are_written_once_each_and_never_close_the_connection() {
    let (outbox, _) = outbox(QueueLimits::CLIENT);
    for n in (0..4_000u32).cycle().take(8_000) {
        let mut key = [0; 32];
        key[..4].copy_from_slice(&n.to_be_bytes());
        outbox.push_departure(NodePublic::from_bytes(key), |peer| u32::from_be_bytes(*peer.as_bytes().first_chunk().unwrap()));
    }
    assert_eq!(outbox.push_control(9_999), Ok(()));
    let written: Vec<u32> = (0..20).flat_map(|_| pop(&outbox, 1).control).collect();
    assert_eq!(written, Vec::from_iter([9_999].into_iter().chain(0..4_000)));
}

#[test]
fn liveness_leaves_a_quarter_of_a_batch_to_data() {
    let (outbox, shared) = outbox(QueueLimits::CLIENT);
    let cost = 1_000 + Waiting::<ClientPacket>::OVERHEAD;
    for tag in 0..20 {
        assert_eq!(push(&outbox, &shared, packet(Class::Liveness, tag, 1_000)), Verdict::Queued);
        assert_eq!(push(&outbox, &shared, packet(Class::Data, 100 + tag, 1_000)), Verdict::Queued);
    }
    assert_eq!(tags(&pop(&outbox, 8 * cost)), [0, 1, 2, 3, 4, 5, 100, 101]);
}

#[test]
fn a_batch_takes_a_small_remainder_along() {
    let (outbox, shared) = outbox(QueueLimits::CLIENT);
    let cost = 1_000 + Waiting::<ClientPacket>::OVERHEAD;
    for tag in 0..18 {
        assert_eq!(push(&outbox, &shared, packet(Class::Data, tag, 1_000)), Verdict::Queued);
    }
    assert_eq!([(); 2].map(|()| pop(&outbox, 8 * cost).packets.len()), [8, 10]);
}

#[test]
fn a_full_control_lane_closes_and_closing_accounts_for_what_waits() {
    let (outbox, shared) = outbox(QueueLimits { control: 2, ..QueueLimits::CLIENT });
    assert_eq!(push(&outbox, &shared, packet(Class::Data, 1, 10)), Verdict::Queued);
    assert_eq!((outbox.push_control(1), outbox.push_control(2)), (Ok(()), Ok(())));
    assert_eq!(outbox.push_control(3), Err(ControlRefused::Full));
    assert_eq!(outbox.push_control(4), Err(ControlRefused::Closed));
    assert!(outbox.is_closed());
    assert!(!outbox.pop(&mut Batch::default(), 1));
    let late = packet(Class::Data, 2, 10);
    assert_eq!(outbox.forward(late.clone()), Verdict::NotHere(late), "the packet comes back for the next alternative");
    let totals = shared.accounting.totals();
    assert_eq!((totals.dropped_for(DropReason::GoneDisconnected), totals.queued, totals.imbalance()), (1, 0, 0));
    assert_eq!(shared.budget.used(), 0);
}

#[test]
fn finishing_lanes_take_nothing_more_and_end_when_all_that_waits_is_taken() {
    let (outbox, shared) = outbox(QueueLimits::CLIENT);
    assert_eq!(push(&outbox, &shared, packet(Class::Data, 1, 10)), Verdict::Queued);
    assert_eq!(outbox.push_control(1), Ok(()));
    outbox.finish();
    let late = packet(Class::Data, 2, 10);
    assert_eq!(outbox.forward(late.clone()), Verdict::NotHere(late), "the packet comes back for the next alternative");
    assert_eq!(outbox.push_control(2), Ok(()), "what comes too late ends no connection");
    let batch = pop(&outbox, 100);
    assert_eq!((&batch.control[..], tags(&batch)), (&[1][..], vec![1]));
    assert!(!outbox.pop(&mut Batch::default(), 1) && !outbox.is_closed());
}

#[test]
fn one_pong_waits_at_a_time() {
    let (outbox, _) = outbox(QueueLimits::CLIENT);
    assert!(outbox.push_pong([1; 8]));
    assert!(!outbox.push_pong([2; 8]));
    assert_eq!(pop(&outbox, 1).pong, Some([1; 8]));
    assert!(outbox.push_pong([3; 8]));
}

#[test]
fn the_shared_budget_shrinks_every_client_before_it_refuses() {
    let shared = PumpShared { accounting: Arc::default(), budget: Arc::new(MemoryBudget::new(1_000_000)) };
    let full = |share: usize| {
        let outbox: Outbox<u32, ClientPacket> = Outbox::new(QueueLimits::LINK, Neighbour::Node, shared.clone());
        let len = share - Waiting::<ClientPacket>::OVERHEAD;
        assert_eq!(outbox.forward(packet(Class::Data, 1, len)), Verdict::Queued);
        outbox
    };
    let client: Outbox<u32, ClientPacket> = Outbox::new(QueueLimits::CLIENT, Neighbour::Client, shared.clone());
    let held = |outbox: &Outbox<u32, ClientPacket>| outbox.queues.lock().bytes;
    let fill = |outbox: &Outbox<u32, ClientPacket>| {
        for _ in 0..40 {
            let _verdict = outbox.forward(packet(Class::Data, 1, 10_000));
        }
    };
    let _most = full(760_000);
    fill(&client);
    assert!(held(&client) <= BYTES_ABOVE_75_PERCENT && held(&client) > 40_000, "{}", held(&client));
    let _more = full(150_000);
    fill(&client);
    assert!(held(&client) <= BYTES_ABOVE_90_PERCENT && held(&client) > 0, "{}", held(&client));
    let huge: Outbox<u32, ClientPacket> = Outbox::new(
        QueueLimits::LINK,
        Neighbour::Node,
        PumpShared { accounting: Arc::default(), budget: Arc::new(MemoryBudget::new(10)) },
    );
    assert_eq!(huge.forward(packet(Class::Data, 1, 10)), Verdict::Dropped(DropReason::QueueMemory));
}

/// A read chunk that counts its live instances.
struct Chunk(Vec<u8>, Arc<AtomicUsize>);

impl Chunk {
    fn new(live: &Arc<AtomicUsize>) -> Self {
        live.fetch_add(buffers::CHUNK_MAX, Ordering::Relaxed);
        Self(vec![0; buffers::CHUNK_MAX], Arc::clone(live))
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.1.fetch_sub(buffers::CHUNK_MAX, Ordering::Relaxed);
    }
}

/// The worst case: each small payload pins a chunk of its own, and no client reads.
#[test]
fn small_payloads_hold_no_more_memory_than_the_budget_counts() {
    let live = Arc::new(AtomicUsize::new(0));
    let max = 16 << 20;
    let shared = PumpShared { accounting: Arc::default(), budget: Arc::new(MemoryBudget::new(max)) };
    let clients: Vec<Outbox<u32, ClientPacket>> = (0..100)
        .map(|_| Outbox::new(QueueLimits { data: 32, ..QueueLimits::CLIENT }, Neighbour::Client, shared.clone()))
        .collect();
    for round in 0..40 {
        for client in &clients {
            let payload = Payload::new(Bytes::from_owner(Chunk::new(&live)).slice(100..1_300));
            assert_eq!(client.forward(ClientPacket { payload, ..packet(Class::Data, round, 0) }), Verdict::Queued);
        }
        let copied = |client: &Outbox<u32, ClientPacket>| {
            client.queues.lock().data.iter().filter(|waiting| waiting.copied).map(Waiting::cost).sum::<usize>()
        };
        let held = live.load(Ordering::Relaxed) + clients.iter().map(copied).sum::<usize>();
        assert!(held <= shared.budget.used() && shared.budget.used() <= max, "{held} held, {} counted", shared.budget.used());
    }
    assert!(live.load(Ordering::Relaxed) <= max / 2, "chunks are given up first");
    assert_eq!(clients.iter().map(|client| client.queues.lock().data.len()).sum::<usize>(), 3_200, "all lanes are full");
    drop(clients);
    assert_eq!((live.load(Ordering::Relaxed), shared.budget.used()), (0, 0));
}

#[test]
fn a_writer_that_keeps_up_gets_payloads_where_they_were_read() {
    let (outbox, _) = outbox(QueueLimits::CLIENT);
    for _ in 0..100 {
        let sent = packet(Class::Data, 1, 1_200);
        let at = sent.payload.as_ptr() as usize;
        assert_eq!(outbox.forward(sent), Verdict::Queued);
        assert_eq!(pop(&outbox, usize::MAX).packets[0].payload.as_ptr() as usize, at);
    }
    for _ in 0..2 * UNCOPIED_MAX {
        assert_eq!(outbox.forward(packet(Class::Data, 1, 1_200)), Verdict::Queued);
    }
    assert_eq!(outbox.queues.lock().uncopied, UNCOPIED_MAX);
}

#[derive(Debug, Clone)]
enum Step {
    Push(Class, usize),
    Pop(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let class = prop_oneof![Just(Class::Liveness), Just(Class::Data)];
    prop_oneof![4 => (class, 0usize..70_000).prop_map(|(class, len)| Step::Push(class, len)), 1 => (1usize..100_000).prop_map(Step::Pop)]
}

proptest! {
    #[test]
    fn bounds_order_and_books_hold_whatever_happens(steps in prop::collection::vec(step(), 1..200), ends_closed: bool) {
        let limits = QueueLimits { liveness: 5, data: 7, ..QueueLimits::CLIENT };
        let (outbox, shared) = outbox(limits);
        let mut next = 0u64;
        let mut last_seen = HashMap::new();
        for step in steps {
            match step {
                Step::Push(class, len) => {
                    next += 1;
                    let mut numbered = vec![0; len + 8];
                    numbered[..8].copy_from_slice(&next.to_be_bytes());
                    let payload = Payload::of_class(numbered.into(), class);
                    let _verdict = push(&outbox, &shared, ClientPacket { payload, ..packet_of((len % 3) as u8, 0, 0) });
                }
                Step::Pop(max_bytes) => {
                    let batch = pop(&outbox, max_bytes);
                    for packet in &batch.packets {
                        let number = u64::from_be_bytes(packet.payload[..8].try_into().unwrap());
                        let last = last_seen.insert((packet.payload.class() as usize, packet.src), number);
                        prop_assert!(last < Some(number), "order within a flow");
                    }
                    shared.accounting.delivered(Neighbour::Client, batch.packets.len() as u64, batch.payload_bytes as u64);
                }
            }
            let queues = outbox.queues.lock();
            prop_assert!(queues.liveness.len() <= limits.liveness && queues.data.len() <= limits.data && queues.bytes <= limits.bytes);
            prop_assert_eq!(queues.held, shared.budget.used());
            prop_assert!(queues.bytes <= queues.held && queues.uncopied <= limits.liveness + limits.data);
            let queued = || queues.liveness.iter().chain(queues.data.iter());
            prop_assert_eq!(queues.bytes, queued().map(Waiting::cost).sum::<usize>());
            prop_assert_eq!(queues.held, queued().map(Waiting::held).sum::<usize>());
            let waiting = (queues.liveness.len() + queues.data.len()) as i64;
            drop(queues);
            let totals = shared.accounting.totals();
            prop_assert_eq!((totals.imbalance(), totals.queued), (0, waiting));
        }
        if ends_closed {
            outbox.close();
        }
        drop(outbox);
        prop_assert_eq!(shared.budget.used(), 0);
    }
}

#[test]
fn readers_give_way_to_a_writer_whose_lane_fills_and_not_to_one_that_waits_for_its_socket() {
    let (outbox, shared) = outbox(QueueLimits::CLIENT);
    let asked = |count: usize| {
        for tag in 0..count {
            assert_eq!(push(&outbox, &shared, packet(Class::Data, tag as u8, 1_400)), Verdict::Queued);
        }
        wake::take_filling()
    };
    assert!(!asked(23) && asked(1), "three quarters full");
    assert!(!wake::take_filling(), "asked once");
    outbox.set_blocked(true);
    assert!(!asked(100), "its turn would free nothing");
    outbox.set_blocked(false);
    assert!(asked(1));
    pop(&outbox, usize::MAX);
    assert!(!asked(1));
}

#[test]
fn a_burst_is_taken_until_the_lane_fills_or_a_packet_is_refused() {
    let burst = |outbox: &Outbox<u32, ClientPacket>| {
        let mut tail = (1..40).map(|tag| packet(Class::Data, tag, 1_000));
        (outbox.forward_burst(packet(Class::Data, 0, 1_000), &mut tail), 39 - tail.len())
    };
    let (roomy, shared) = outbox(QueueLimits::CLIENT);
    assert_eq!(burst(&roomy), (Verdict::Queued, 23));
    assert!(wake::take_filling() && shared.accounting.totals().queued == 24);
    assert_eq!(tags(&pop(&roomy, usize::MAX)), Vec::from_iter(0..24));
    roomy.finish();
    assert_eq!(burst(&roomy), (Verdict::NotHere(packet(Class::Data, 0, 1_000)), 0));

    let budget = MemoryBudget::new(3 * Waiting::copied_cost(&packet(Class::Data, 0, 1_000)));
    let shared = PumpShared { accounting: Arc::default(), budget: Arc::new(budget) };
    let tight = Outbox::new(QueueLimits::LINK, Neighbour::Node, shared.clone());
    assert_eq!(burst(&tight), (Verdict::Dropped(DropReason::QueueMemory), 3));
    let totals = shared.accounting.totals();
    assert_eq!((totals.queued, totals.dropped_for(DropReason::QueueMemory)), (3, 1));
}

#[test]
fn packets_of_a_paused_connection_wait_in_order_and_can_be_taken_back() {
    let (outbox, shared) = outbox(QueueLimits::CLIENT);
    let data = |tag| packet(Class::Data, tag, 100);
    assert_eq!(push(&outbox, &shared, data(1)), Verdict::Queued);
    outbox.pause();
    for tag in 2..200 {
        assert_eq!(push(&outbox, &shared, data(tag)), Verdict::Queued);
    }
    outbox.push_control(7).unwrap();
    let batch = pop(&outbox, 100_000);
    assert!(batch.packets.is_empty() && batch.control == [7], "the question itself goes out");
    outbox.resume();
    assert_eq!(push(&outbox, &shared, data(200)), Verdict::Queued, "before the writer wakes");
    assert_eq!(tags(&pop(&outbox, 1_000_000)), (1..=200).collect::<Vec<_>>());
    shared.accounting.delivered(Neighbour::Client, 200, 20_000);

    outbox.pause();
    assert_eq!(push(&outbox, &shared, data(1)), Verdict::Queued);
    assert_eq!(push(&outbox, &shared, packet(Class::Liveness, 2, 100)), Verdict::Queued);
    let back: Vec<u8> = outbox.take_back().iter().map(|packet| packet.payload[0]).collect();
    assert_eq!((back, shared.budget.used()), (vec![2, 1], 0));
    let totals = shared.accounting.totals();
    assert_eq!((totals.queued, totals.imbalance()), (0, 2), "the receiver of a batch accounts for its packets");
    assert_eq!(push(&outbox, &shared, data(3)), Verdict::Queued);
    assert_eq!(tags(&pop(&outbox, 1_000_000)), [3], "it pauses no more");
    outbox.pause();
    assert_eq!(push(&outbox, &shared, data(4)), Verdict::Queued);
    outbox.finish();
    assert_eq!(tags(&pop(&outbox, 1_000_000)), [4], "who ends writes what waits");
}

#[test]
fn flows_take_turns_and_a_full_lane_drops_from_the_one_that_fills_it() {
    let (outbox, shared) = outbox(QueueLimits { data: 20, ..QueueLimits::CLIENT });
    for tag in 0..25 {
        assert_eq!(push(&outbox, &shared, packet_of(1, tag, 1_300)), Verdict::Queued);
    }
    for tag in 100..103 {
        assert_eq!(push(&outbox, &shared, packet_of(2, tag, 100)), Verdict::Queued);
    }
    let left = tags(&pop(&outbox, usize::MAX));
    assert_eq!(left.len(), 20);
    assert_eq!(
        left[..7],
        [8, 9, 10, 100, 101, 102, 11],
        "the bulk transfer lost its oldest, and the other flow waits for one turn only"
    );
}

/// A WireGuard packet whose fifth byte is `tag`.
fn tunnelled(tag: u8, len: usize) -> ClientPacket {
    let payload = [&[4, 0, 0, 0], &vec![tag; len - 4][..]].concat();
    ClientPacket { payload: Payload::of_class(payload.into(), Class::Data), ..packet(Class::Data, 0, 0) }
}

/// Queues 100 acknowledgements, each followed by a packet of data, and returns how many of each the writer gets at once.
fn pop_acks_and_data(outbox: &Outbox<u32, ClientPacket>, shared: &PumpShared) -> (usize, usize) {
    for packet in (0..100).flat_map(|tag| [tunnelled(tag, 96), tunnelled(tag, 1_312)]) {
        assert_eq!(push(outbox, shared, packet), Verdict::Queued);
    }
    let batch = pop(outbox, usize::MAX);
    let acks = batch.packets.iter().filter(|packet| packet.payload.len() == 96).count();
    assert_eq!(batch.paces, acks < 100);
    (acks, batch.packets.len() - acks)
}

#[tokio::test(start_paused = true)]
async fn only_the_acknowledgements_for_a_distant_client_are_held() {
    let at_once = |to, round_trip, is_enabled: bool| {
        let shared = PumpShared::new();
        let outbox = Outbox::new(QueueLimits::CLIENT, to, shared.clone());
        outbox.set_round_trip(round_trip);
        if !is_enabled {
            outbox.disable_pacing();
        }
        pop_acks_and_data(&outbox, &shared)
    };
    let far = Duration::from_millis(50);
    assert!(matches!(at_once(Neighbour::Client, far, true), (2..=8, 100)));
    assert_eq!(at_once(Neighbour::Client, pacer::RTT_MIN / 2, true), (100, 100));
    assert_eq!(at_once(Neighbour::Client, far, false), (100, 100));
    assert_eq!(at_once(Neighbour::Node, far, true), (100, 100), "the next node spreads them");
}

#[tokio::test(start_paused = true)]
async fn held_acknowledgements_are_flushed_taken_back_or_counted_as_dropped() {
    let holding = || {
        let (outbox, shared) = outbox(QueueLimits::CLIENT);
        outbox.set_round_trip(Duration::from_millis(50));
        let (acks, _) = pop_acks_and_data(&outbox, &shared);
        (outbox, shared, 100 - acks)
    };
    let (outbox, shared, held) = holding();
    assert_eq!(push(&outbox, &shared, packet(Class::Liveness, 200, 100)), Verdict::Queued);
    assert_eq!(tags(&pop(&outbox, usize::MAX)), [200], "a liveness packet passes them");
    outbox.finish();
    assert_eq!(pop(&outbox, usize::MAX).packets.len(), held);
    let (outbox, shared, held) = holding();
    assert_eq!((outbox.take_back().len(), shared.budget.used()), (held, 0));
    let (outbox, shared, held) = holding();
    outbox.close();
    assert_eq!((shared.accounting.totals().dropped_for(DropReason::GoneDisconnected), shared.budget.used()), (held as u64, 0));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_small_packets_loses_nothing_to_pacing() {
    let (outbox, shared) = outbox(QueueLimits::CLIENT);
    outbox.set_round_trip(Duration::from_millis(50));
    let (mut sent, mut received) = (Vec::new(), Vec::new());
    for ms in 0..3_025 {
        // A burst of 1,000 every 20 ms.
        for tag in (0..250).cycle().take(if ms % 20 == 0 && ms < 3_000 { 1_000 } else { 0 }) {
            assert_eq!(push(&outbox, &shared, tunnelled(tag, 96)), Verdict::Queued);
            sent.push(tag);
        }
        received.extend(pop(&outbox, usize::MAX).packets.iter().map(|packet| packet.payload[4]));
        tokio::time::advance(Duration::from_millis(1)).await;
    }
    assert!(received == sent, "{} of {} arrived", received.len(), sent.len());
}

use self::Phase::{ShortQueue, Steady, Uneven};
use super::count::FULL_LEN;
use super::*;

const REDUCED_LEN: usize = 1_264;
const TARGET: Duration = Duration::from_millis(30);
const MIN_RTT: Duration = Duration::from_millis(50);

/// A sender that ignores losses, for a minute at a base RTT of 50 ms. `sent` gives the length of its packet at a time, and `queue` the delay after
/// the drops so far. Returns the times of the drops.
fn drops_of(sent: impl Fn(u64) -> Option<usize>, network_rtt: Option<Duration>, queue: impl Fn(u64, &[u64]) -> u64) -> Vec<u64> {
    let backlog = Backlog { base: MIN_RTT, ..Backlog::new(Transfer::Upload, Instant::now()) };
    drops_from(backlog, Path { min_rtt: MIN_RTT, network_rtt }, sent, queue)
}

/// The same for any initial state.
fn drops_from(
    mut backlog: Backlog,
    path: Path,
    sent: impl Fn(u64) -> Option<usize>,
    queue: impl Fn(u64, &[u64]) -> u64,
) -> Vec<u64> {
    let start = Instant::now();
    let (mut pongs, mut drops) = (VecDeque::new(), Vec::new());
    for ms in 0..60_000 {
        let now = start + Duration::from_millis(ms);
        while let Some((payload, _)) = pongs.pop_front_if(|(_, due)| *due <= ms) {
            backlog.pong(payload, TARGET, path, now);
        }
        let Some(len) = sent(ms) else { continue };
        drops.extend(backlog.takes_drop(now).then_some(ms));
        pongs.extend(backlog.count(BulkCount::new(1, len), now).map(|payload| (payload, ms + 50 + queue(ms, &drops))));
    }
    drops
}

/// The same for a full-size packet every millisecond.
fn drops(queue: impl Fn(u64, &[u64]) -> u64) -> Vec<u64> {
    drops_of(|_| Some(FULL_LEN), None, queue)
}

#[test]
fn a_short_queue_or_a_stall_costs_no_packet() {
    assert_eq!(drops(|ms, _| ms.min(30)), [0; 0]);
    assert_eq!(drops(|ms, _| 120_u64.saturating_sub((ms + 500) % 1_000)), [0; 0]);
}

#[test]
fn a_flow_that_responds_loses_one_packet_each_time_its_queue_has_grown() {
    let drops = drops(|ms, drops| (ms - drops.iter().rfind(|at| **at + 200 < ms).unwrap_or(&0)) / 100);
    assert!(drops.len() > 15 && drops.windows(2).all(|pair| (3_000..3_500).contains(&(pair[1] - pair[0]))), "{drops:?}");
}

#[test]
fn drops_stop_if_they_do_not_help() {
    // A constant queue, and a socket that drains in steps.
    for drops in [drops(|ms, _| ms.min(200)), drops(|ms, _| ms.min(400 - ms % 170))] {
        assert!(drops.len() == 3 * 21 && drops[42] - drops[41] > 30_000, "{drops:?}");
    }
}

#[test]
fn a_call_behind_the_queue_of_another_flow_loses_little() {
    // 10,000 packets. The other flow backs off every 4 s, which looks like a response to drops.
    let lost = |size| drops_of(|ms| ms.is_multiple_of(6).then_some(size), None, |ms, _| 200 + ms % 4_000 / 20).len();
    let (reduced, full) = (lost(REDUCED_LEN), lost(FULL_LEN));
    assert!(reduced < 60 && full > 5 * reduced, "{reduced}, {full}");
}

#[test]
fn packets_of_either_size_share_the_drops() {
    let sent = |ms: u64| Some(if ms % 7 < 3 { REDUCED_LEN } else { FULL_LEN });
    let drops = drops_of(sent, None, |ms, _| ms.min(200));
    let reduced = drops.iter().filter(|ms| sent(**ms) == Some(REDUCED_LEN)).count();
    assert!((drops.len() / 4..drops.len() * 3 / 4).contains(&reduced), "{reduced} of {drops:?}");
}

/// A TCP flow that grows by one packet per RTT, and backs off like CUBIC.
#[derive(Clone, Default)]
struct Flow {
    window: f64,
    in_flight: f64,
    reduced_at: u64,
}

enum Queued {
    Packet { flow: usize, sent_at: u64 },
    Pong([u8; 8]),
}

/// The link during one millisecond.
#[derive(Clone, Copy)]
struct Link {
    packets: usize,
    size: usize,
    base_ms: u64,
    network_rtt: Option<Duration>,
}

const LINK: Link = Link { packets: 2, size: FULL_LEN, base_ms: 50, network_rtt: None };

#[derive(Debug)]
struct Outcome {
    /// The tunnel's share of the link's capacity.
    share: f64,
    median_queue_ms: u64,
    drops: Vec<u64>,
}

/// Simulates two minutes of an uplink that buffers 400 packets, for `tunnelled` flows to a peer 50 ms beyond the node, and `others`.
fn simulate(tunnelled: usize, others: usize, link: impl Fn(u64) -> Link) -> Outcome {
    let start = Instant::now();
    let mut backlog = Backlog::new(Transfer::Upload, start);
    let mut flows = vec![Flow { window: 10.0, ..Flow::default() }; tunnelled + others];
    let (mut queue, mut pings, mut acks) = (VecDeque::new(), VecDeque::new(), VecDeque::<(u64, usize, u64, bool)>::new());
    let (mut capacity, mut delays, mut drops) = (0, Vec::new(), Vec::new());
    for ms in 0..120_000 {
        let now = start + Duration::from_millis(ms);
        let link = link(ms);
        let path = Path { min_rtt: MIN_RTT, network_rtt: link.network_rtt };
        while let Some((_, flow, sent_at, is_lost)) = acks.pop_front_if(|(due, ..)| *due <= ms) {
            let flow = &mut flows[flow];
            flow.in_flight -= 1.0;
            flow.window += 1.0 / flow.window;
            if is_lost && sent_at > flow.reduced_at {
                flow.window *= 0.7;
                flow.reduced_at = ms;
            }
        }
        for (number, flow) in flows.iter_mut().enumerate() {
            for _ in 0..(flow.window - flow.in_flight) as usize {
                flow.in_flight += 1.0;
                queue.push_back(Queued::Packet { flow: number, sent_at: ms });
            }
        }
        queue.extend(pings.pop_front_if(|(due, _)| *due <= ms).map(|(_, payload)| Queued::Pong(payload)));
        capacity += link.packets;
        for _ in 0..link.packets {
            match queue.pop_front() {
                Some(Queued::Pong(payload)) => assert!(backlog.pong(payload, TARGET, path, now).is_some()),
                Some(Queued::Packet { flow, sent_at }) => {
                    let mut is_lost = queue.len() > 400;
                    if flow < tunnelled && backlog.takes_drop(now) {
                        is_lost = true;
                        drops.push(ms);
                    } else if flow < tunnelled {
                        delays.push(ms - sent_at);
                        pings
                            .extend(backlog.count(BulkCount::new(1, link.size), now).map(|payload| (ms + link.base_ms, payload)));
                    }
                    acks.push_back((ms + link.base_ms + 50, flow, sent_at, is_lost));
                }
                None => {}
            }
        }
    }
    delays.sort_unstable();
    Outcome { share: delays.len() as f64 / capacity as f64, median_queue_ms: delays[delays.len() / 2], drops }
}

#[test]
fn one_flow_or_several_fill_the_link_but_not_its_buffer() {
    for size in [FULL_LEN, REDUCED_LEN] {
        for flows in [1, 2, 4, 8] {
            let outcome = simulate(flows, 0, |_| Link { size, ..LINK });
            assert!(outcome.share > 0.9 && outcome.median_queue_ms < 50, "{flows}, {size}: {outcome:?}");
        }
    }
}

#[test]
fn a_link_that_recovers_from_a_retransmission_costs_no_packet() {
    // A stall of one RTT, and then three quarters of the rate. The flow does not fill the healthy link yet.
    let recovering = Link { network_rtt: Some(Duration::from_millis(50)), ..LINK };
    let outcome = simulate(1, 0, |ms| match ms {
        18_000..18_050 => Link { packets: 0, ..recovering },
        18_050..18_500 if ms.is_multiple_of(2) => Link { packets: 1, ..recovering },
        18_050..20_000 => recovering,
        _ => LINK,
    });
    assert!(outcome.drops[0] > 20_000, "{outcome:?}");
}

#[test]
fn a_link_that_stays_slower_gets_a_short_queue_again() {
    let outcome = simulate(1, 0, |ms| if ms < 20_000 { LINK } else { Link { packets: 1, ..LINK } });
    assert!(outcome.share > 0.8 && outcome.median_queue_ms < 50, "{outcome:?}");
}

#[test]
fn flows_outside_the_tunnel_leave_it_most_of_its_fair_share() {
    for (tunnelled, others, fair) in [(1, 1, 0.5), (1, 3, 0.25), (4, 4, 0.5)] {
        let outcome = simulate(tunnelled, others, |_| LINK);
        assert!(outcome.share > 0.6 * fair, "{tunnelled} beside {others}: {outcome:?}");
    }
}

#[test]
fn a_path_that_becomes_longer_stays_in_use() {
    let outcome = simulate(4, 0, |ms| if ms < 20_000 { LINK } else { Link { base_ms: 120, ..LINK } });
    assert!(outcome.share > 0.7, "{outcome:?}");
}

#[test]
fn many_flows_on_a_slow_link_do_not_pass_for_unresponsive() {
    let outcome =
        simulate(8, 0, |ms| if ms < 20_000 { LINK } else { Link { packets: usize::from(ms.is_multiple_of(2)), ..LINK } });
    assert!(outcome.share > 0.85 && outcome.median_queue_ms < 100, "{outcome:?}");
}

#[test]
fn a_transfer_that_loses_rate_is_spared_unless_the_queue_is_in_its_own_socket() {
    let first_drop_after_slowdown = |network_rtt_ms| {
        let slow = Link { packets: 1, network_rtt: Some(Duration::from_millis(network_rtt_ms)), ..LINK };
        let outcome = simulate(1, 0, |ms| if ms < 50_000 { LINK } else { slow });
        outcome.drops.into_iter().find_map(|at| at.checked_sub(50_000))
    };
    let first = first_drop_after_slowdown(400);
    assert!(matches!(first, Some(4_000..12_000)), "{first:?}");
    assert!(matches!(first_drop_after_slowdown(50), Some(..2_000)));
}

/// A link that is unavailable for a third of the time.
fn with_gaps(ms: u64, gap_ms: u64) -> Link {
    if (ms / gap_ms).is_multiple_of(3) { Link { packets: 0, ..LINK } } else { LINK }
}

#[test]
fn an_uneven_link_keeps_a_short_queue() {
    for (flows, gap_ms, queue_ms) in [(1, 4, 50), (1, 12, 50), (1, 40, 50), (1, 70, 100), (4, 70, 130)] {
        let outcome = simulate(flows, 0, |ms| with_gaps(ms, gap_ms));
        assert!(outcome.share > 0.9 && outcome.median_queue_ms < queue_ms, "{flows}, {gap_ms}: {outcome:?}");
    }
}

#[test]
fn an_uneven_link_that_stays_slower_gets_a_short_queue_again() {
    let outcome =
        simulate(1, 0, |ms| if ms < 40_000 || ms.is_multiple_of(4) { with_gaps(ms, 40) } else { Link { packets: 0, ..LINK } });
    let first_drop = outcome.drops.iter().find_map(|at| at.checked_sub(42_000));
    assert!(matches!(first_drop, Some(..10_000)) && outcome.share > 0.8 && outcome.median_queue_ms < 100, "{outcome:?}");
}

#[test]
fn a_slow_link_keeps_fewer_packets_queued() {
    // At 1 Mbit/s, `QUEUED_MIN` packets would take 176 ms.
    let outcome = simulate(1, 0, |ms| Link { packets: usize::from(ms.is_multiple_of(11)), ..LINK });
    assert!(outcome.share > 0.75 && outcome.median_queue_ms < 150, "{outcome:?}");
}

#[test]
fn a_transfer_is_spared_if_the_queue_was_there_before_its_first_burst() {
    // An uneven rate behind a queue of 300 ms. The first burst takes either all of that time, or little of it.
    let drops_after_burst = |burst_ms| {
        let sent = |ms| (ms < burst_ms || (ms > 350 && with_gaps(ms, 70).packets > 0)).then_some(FULL_LEN);
        drops_of(sent, None, |_, _| 300).len()
    };
    assert_eq!(drops_after_burst(20), 0);
    assert_ne!(drops_after_burst(350), 0);
}

#[derive(Clone, Copy)]
enum Phase {
    ShortQueue,
    /// A standing queue at a constant rate, in packets per second, for so many seconds.
    Steady(u64, usize),
    /// The same with a rate that varies by 30%.
    Uneven(u64, usize),
}

/// Whether a transfer fills its link at the rate of its last standing queue.
fn fills_link_after(phases: &[Phase]) -> bool {
    let (mut rate, mut packets, mut now, mut current) = (Rate::default(), 0, Instant::now(), 0);
    for phase in phases {
        let (mean, percents) = match *phase {
            ShortQueue => {
                rate.note_short_queue(now);
                continue;
            }
            Steady(mean, seconds) => (mean, [100, 100].repeat(10 * seconds)),
            Uneven(mean, seconds) => (mean, [70, 130].repeat(10 * seconds)),
        };
        current = mean;
        for percent in percents {
            packets += mean * percent / 100 / 20;
            now += Duration::from_millis(50);
            rate.update(packets, now);
            rate.note_standing_queue(now);
        }
    }
    rate.fills_link(current as f64)
}

#[test]
fn the_capacity_is_a_rate_that_is_steady_or_ends_in_a_short_queue() {
    assert!(!fills_link_after(&[Uneven(1_000, 100)]));
    assert!(fills_link_after(&[Uneven(1_000, 1), ShortQueue]));
    assert!(fills_link_after(&[Steady(1_000, 1)]));
    assert!(fills_link_after(&[Steady(2_000, 10), Steady(1_000, 10)]));
}

#[test]
fn a_transfer_that_starts_together_with_another_flow_is_probed_once_a_minute() {
    assert!(!fills_link_after(&[ShortQueue, Uneven(1_000, 2)]));
    let after_first_probe = |phases: &[Phase]| fills_link_after(&[&[ShortQueue, Uneven(1_000, 4)], phases].concat());
    assert!(after_first_probe(&[]));
    assert!(after_first_probe(&[Uneven(700, 2), Uneven(1_000, 2)]), "a dip does not end the probe");
    // The drops have cost rate, so the transfer may grow beyond the share that it had.
    assert!(!after_first_probe(&[Uneven(700, 6), Uneven(1_500, 55)]));
    assert!(after_first_probe(&[Uneven(700, 6), Uneven(1_500, 60)]));
}

#[test]
fn a_loss_of_rate_is_probed_sooner_on_an_uneven_link() {
    assert!(!fills_link_after(&[Uneven(2_000, 10), ShortQueue, Uneven(1_200, 2)]));
    assert!(fills_link_after(&[Uneven(2_000, 10), ShortQueue, Uneven(1_200, 5)]));
    assert!(!fills_link_after(&[Steady(2_000, 10), ShortQueue, Uneven(1_200, 55)]));
    assert!(fills_link_after(&[Steady(2_000, 10), ShortQueue, Uneven(1_200, 65)]));
}

/// A sender that takes turns with another flow, and waits behind it after its first burst.
fn in_turns(ms: u64) -> Option<usize> {
    (ms < 20 || (ms > 600 && with_gaps(ms, 70).packets > 0)).then_some(FULL_LEN)
}

#[test]
fn a_socket_behind_a_full_buffer_costs_one_drop_after_each_loss_on_the_link() {
    // Other traffic keeps the link's RTT at 1.2 s. Every 10 s, the socket adds as much for 1.5 s.
    let sent = |ms: u64| (ms.is_multiple_of(5) && with_gaps(ms, 70).packets > 0).then_some(FULL_LEN);
    let queue = |ms, _: &[u64]| if (5_000..6_500).contains(&(ms % 10_000)) { 2_350 } else { 1_150 };
    let drops = drops_of(sent, Some(Duration::from_millis(1_200)), queue);
    assert!(drops.iter().map(|ms| ms / 10_000).eq(0..6), "{drops:?}");
}

#[test]
fn a_queue_in_the_socket_is_shortened_on_a_shared_link_too() {
    // Other traffic keeps the link's RTT at 300 ms. Pongs that take 600 ms have waited in the socket, too.
    let first_drop = |queue_ms| drops_of(in_turns, Some(Duration::from_millis(300)), |_, _| queue_ms).first().copied();
    assert_eq!(first_drop(250), None);
    assert!(matches!(first_drop(550), Some(..2_000)));
}

#[test]
fn a_queue_at_the_first_ping_is_not_short_if_the_path_has_been_faster() {
    // The first pong takes 300 ms, and later ones up to 700 ms.
    let drops_for = |min_rtt_ms| {
        let path = Path { min_rtt: Duration::from_millis(min_rtt_ms), network_rtt: None };
        drops_from(Backlog::new(Transfer::Upload, Instant::now()), path, in_turns, |ms, _| 250 + ms.min(4_000) / 10).len()
    };
    assert_eq!(drops_for(50), 0);
    assert_ne!(drops_for(300), 0);
}

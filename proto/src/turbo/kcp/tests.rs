//! Tests of KCP: the wire format, loss recovery, flow control and migration.

#![allow(clippy::unwrap_used, reason = "tests")]

mod link;
mod stock;

use std::sync::LazyLock;

use data_encoding::HEXLOWER;
use proptest::collection::vec;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::segment::PAYLOAD_LEN_MAX;
use super::*;
use link::{CONVERSATION, End, Link, Ours, at, transmit};
use stock::{Settings, Stock};

const SMALL: Config = Config { send_window: 4, receive_window: RECEIVE_WINDOW_MIN, mtu: 100 };
const RECEIVED_MAX: usize = RECEIVE_WINDOW_MIN as usize * PAYLOAD_LEN_MAX;

/// Random bytes, made once: an unoptimised generator would take longer than the tests.
static RANDOM: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = vec![0; 3_000_000];
    StdRng::seed_from_u64(0).fill(&mut bytes[..]);
    bytes
});

fn some_bytes(seed: u64, len: usize) -> Vec<u8> {
    let start = seed as usize % 100_003;
    RANDOM[start..start + len].to_vec()
}

const fn segment(command: Command, number: u32, next: u32, payload: &[u8]) -> Segment<'_> {
    Segment { conversation: CONVERSATION, command, window: 32, timestamp: 0, number, next, payload }
}

fn packet_of(segments: &[Segment<'_>]) -> BytesMut {
    let mut packet = BytesMut::new();
    segments.iter().for_each(|segment| segment.put(&mut packet));
    packet
}

fn segments_of(mut packet: &[u8]) -> Vec<Segment<'_>> {
    let mut segments = Vec::new();
    while !packet.is_empty() {
        segments.push(Segment::take(&mut packet).unwrap());
    }
    segments
}

/// Runs until all that both ends have to send has arrived.
fn transfer(link: &mut Link, a: &mut Ours, b: &mut Ours) {
    let (to_a, to_b) = (b.outbox.clone(), a.outbox.clone());
    while a.inbox.len() < to_a.len() || b.inbox.len() < to_b.len() {
        assert!(link.step(a, b), "nothing will ever happen");
    }
    assert!(a.inbox == to_a && b.inbox == to_b, "other bytes arrived");
}

#[test]
fn a_segment_of_each_command_is_written_and_read_as_on_the_wire() {
    let written = [
        (Command::Push, &b"hi"[..], "443322115100000204030201080706050c0b0a09020000006869"),
        (Command::Ack, b"", "443322115200000204030201080706050c0b0a0900000000"),
        (Command::Ask, b"", "443322115300000204030201080706050c0b0a0900000000"),
        (Command::Tell, b"", "443322115400000204030201080706050c0b0a0900000000"),
    ];
    for (command, payload, hex) in written {
        let segment = Segment {
            conversation: 0x1122_3344,
            command,
            window: 0x0200,
            timestamp: 0x0102_0304,
            number: 0x0506_0708,
            next: 0x090a_0b0c,
            payload,
        };
        let packet = packet_of(&[segment]);
        assert_eq!(HEXLOWER.encode(&packet), hex);
        assert_eq!(segments_of(&packet), [segment]);
    }
}

#[test]
fn segments_before_a_faulty_one_count() {
    let started = |config| {
        let mut kcp = Kcp::new(CONVERSATION, config, at(0));
        assert_eq!(kcp.send(&[1; 152]), 152);
        assert_eq!(transmit(&mut kcp, 0).len(), 2);
        kcp
    };
    let good = [segment(Command::Ack, 0, 0, b""), segment(Command::Ack, 1, 0, b""), segment(Command::Push, 0, 2, b"data")];
    let good = packet_of(&good);
    let with = |end: &[u8]| [&good, end].concat();
    let push = packet_of(&[segment(Command::Push, 1, 2, b"more")]);
    let (mut command, mut conversation) = (push.clone(), push.clone());
    command[4] = 0xf1;
    conversation[0] ^= 1;
    let cases = [
        (good.to_vec(), Ok(())),
        (with(&push[..23]), Err(PacketError::Short(23))),
        (with(&push[..27]), Err(PacketError::Length(4))),
        (with(&command), Err(PacketError::Command(0xf1))),
        (with(&conversation), Err(PacketError::Conversation(CONVERSATION ^ 1))),
    ];
    for (packet, result) in cases {
        let mut kcp = started(SMALL);
        assert_eq!(kcp.input(at(1), &packet), result);
        assert_eq!((kcp.unacknowledged(), &kcp.recv()[..]), (0, &b"data"[..]), "{result:?}");
    }
}

#[test]
fn only_the_first_segment_of_a_stream_opens_a_session() {
    let opens = |segment| opens_session(&packet_of(&[segment, segment]));
    assert_eq!(opens(segment(Command::Push, 0, 0, b"x")), Some(CONVERSATION));
    assert_eq!(opens(segment(Command::Push, 1, 0, b"x")), None);
    assert_eq!(opens(segment(Command::Push, 0, 1, b"x")), None);
    for command in [Command::Ack, Command::Ask, Command::Tell] {
        assert_eq!(opens(segment(command, 0, 0, b"")), None);
    }
    assert_eq!(opens_session(b""), None);

    // Our client starts with that segment, even if the first carrier is lost before anything was sent, and
    // retransmits it.
    let mut client = Kcp::new(CONVERSATION, SMALL, at(0));
    client.carrier_changed();
    assert!(transmit(&mut client, 0).is_empty());
    assert_eq!(client.send(b"hello"), 5);
    for _ in 0..2 {
        assert_eq!(transmit(&mut client, 0).iter().map(|packet| opens_session(packet)).collect::<Vec<_>>(), [Some(CONVERSATION)]);
        client.carrier_changed();
    }
}

#[test]
fn a_packet_of_another_conversation_changes_nothing() {
    let mut kcp = Kcp::new(CONVERSATION + 1, SMALL, at(0));
    let packet = packet_of(&[segment(Command::Push, 0, 0, b"x")]);
    assert_eq!(kcp.input(at(0), &packet), Err(PacketError::Conversation(CONVERSATION)));
    assert!(kcp.recv().is_empty() && transmit(&mut kcp, 0).is_empty());
}

#[test]
fn numbers_wrap() {
    let start = |outbox| Ours::of(Kcp::starting_at(u32::MAX - 9, CONVERSATION, SMALL, at(0)), outbox);
    let (mut a, mut b) = (start(some_bytes(1, 76 * 100)), start(some_bytes(2, 76 * 100)));
    let mut link = Link::new(7, 10, 0, 1..10);
    transfer(&mut link, &mut a, &mut b);
    assert_eq!(a.kcp.receiver.next(), 90);
}

#[test]
fn a_stream_survives_loss_duplicates_and_disorder_without_sending_all_again_and_again() {
    for seed in 0..5 {
        let config = Config { send_window: 64, receive_window: RECEIVE_WINDOW_MIN, mtu: 1400 };
        let (mut a, mut b) = (Ours::new(config, some_bytes(seed, 1_000_000)), Ours::new(config, some_bytes(!seed, 100_000)));
        let mut link = Link::new(seed, 20, 10, 10..15);
        transfer(&mut link, &mut a, &mut b);
        let counters = a.kcp.counters();
        assert!(counters.repeated < counters.sent / 2, "seed {seed}: {counters:?}, {} lost", link.lost);
        assert!(link.now < 60_000, "seed {seed}: took {} ms", link.now);
    }
}

#[test]
fn what_is_not_lost_is_sent_once() {
    let (mut a, mut b) =
        (Ours::new(Config::default(), some_bytes(1, 2_000_000)), Ours::new(Config::default(), some_bytes(2, 2_000_000)));
    transfer(&mut Link::good(), &mut a, &mut b);
    for kcp in [a.kcp, b.kcp] {
        assert_eq!((kcp.counters().repeated, kcp.counters().duplicates, kcp.counters().timeouts), (0, 0, 0));
    }
}

const STALLED_LEN: usize = 2 * RECEIVED_MAX;

/// A sender with more data than fits in the window of a receiver whose application does not read.
fn stalled() -> (Link, Ours, Ours) {
    let (mut a, mut b) = (Ours::new(SMALL, some_bytes(1, STALLED_LEN)), Ours::new(SMALL, Vec::new()));
    b.reads = false;
    let mut link = Link::good();
    while link.now < 60_000 {
        assert!(link.step(&mut a, &mut b));
    }
    (link, a, b)
}

#[test]
fn a_window_that_is_closed_stops_the_sender_and_is_asked_for_in_growing_pauses() {
    let (mut link, mut a, mut b) = stalled();
    assert!((RECEIVED_MAX - PAYLOAD_LEN_MAX..=RECEIVED_MAX).contains(&b.kcp.received()));
    assert_eq!((a.kcp.unacknowledged(), a.kcp.send(b"more")), (0, 0));
    link.cut();
    let mut asked_at = Vec::new();
    while asked_at.len() < 4 {
        link.now = a.wakes_at(link.now).unwrap();
        for packet in transmit(&mut a.kcp, link.now) {
            assert_eq!(segments_of(&packet).iter().map(|segment| segment.command).collect::<Vec<_>>(), [Command::Ask]);
            asked_at.push(link.now);
        }
    }
    let pauses: Vec<_> = asked_at.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(pauses.windows(2).all(|pair| pair[1] == pair[0] * 3 / 2), "{pauses:?}");

    // The probe backoff restarts on a new carrier.
    a.kcp.carrier_changed();
    transmit(&mut a.kcp, link.now);
    assert_eq!(a.wakes_at(link.now), Some(link.now + 500));

    // The window update is lost, so only the next probe helps.
    b.reads = true;
    assert_eq!(segments_of(&b.act(link.now)[0])[0].command, Command::Tell);
    while b.inbox.len() < STALLED_LEN {
        assert!(link.step(&mut a, &mut b));
    }
    assert_eq!(b.inbox, some_bytes(1, STALLED_LEN));
}

#[test]
fn a_window_that_opens_is_told_at_once() {
    let (mut link, mut a, mut b) = stalled();
    b.reads = true;
    let opened = link.now;
    while b.inbox.len() < STALLED_LEN {
        assert!(link.step(&mut a, &mut b));
    }
    assert!(link.now - opened < STALLED_LEN as u64 / 76 * 3, "{} ms", link.now - opened);
}

#[test]
fn a_queue_that_drops_everything_blocks_nothing() {
    let (mut a, mut b) = (Ours::new(Config::default(), some_bytes(1, 900_000)), Ours::new(Config::default(), Vec::new()));
    let mut link = Link::new(0, 100, 0, 5..6);
    while link.now < 60_000 {
        assert!(link.step(&mut a, &mut b));
    }
    let counters = a.kcp.counters();
    assert_eq!(counters.repeated, counters.timeouts, "silence makes one segment go out again, not a window of them");
    assert!((10..100).contains(&counters.timeouts), "{counters:?}");
    link.loss = 0;
    while b.inbox.len() < 900_000 {
        assert!(link.step(&mut a, &mut b));
    }
    assert_eq!(b.inbox, some_bytes(1, 900_000));
}

#[test]
fn a_new_carrier_gets_at_once_what_the_old_one_lost() {
    let (mut a, mut b) = (Ours::new(SMALL, some_bytes(1, 1000)), Ours::new(SMALL, Vec::new()));
    let mut link = Link::good();
    while b.inbox.is_empty() {
        assert!(link.step(&mut a, &mut b));
    }
    link.loss = 100;
    while link.now < 300_000 {
        assert!(link.step(&mut a, &mut b));
    }
    a.act(link.now);
    assert!(transmit(&mut a.kcp, link.now).is_empty());
    a.kcp.carrier_changed();
    let packets = transmit(&mut a.kcp, link.now);
    let numbers: Vec<_> = packets.iter().flat_map(|packet| segments_of(packet)).map(|segment| segment.number).collect();
    assert_eq!(packets.len(), 4);
    assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 1), "{numbers:?}");
    // The other end has no data, but still sends a packet on a new carrier.
    b.kcp.carrier_changed();
    assert_eq!(segments_of(&transmit(&mut b.kcp, link.now)[0])[0].command, Command::Tell);
    link.loss = 0;
    a.kcp.carrier_changed();
    let returned = link.now;
    while b.inbox.len() < 1000 {
        assert!(link.step(&mut a, &mut b));
    }
    assert!(link.now - returned < 100);
}

#[test]
fn a_session_without_anything_to_say_is_idle() {
    let (mut a, mut b) = (Ours::new(SMALL, b"question".to_vec()), Ours::new(SMALL, Vec::new()));
    assert!(a.kcp.is_idle() && a.kcp.poll_timeout().is_none());
    assert_eq!(a.kcp.send(b"a "), 2);
    assert_eq!((a.kcp.unsent(), a.kcp.unacknowledged(), a.kcp.is_idle()), (2, 0, false));
    let mut link = Link::good();
    while link.step(&mut a, &mut b) {}
    assert_eq!(b.inbox, b"a question");
    assert!(a.kcp.is_idle() && b.kcp.is_idle());
}

/// Moves one end to another process.
fn hand_over(end: &mut Ours, now: u64) {
    let old = std::mem::replace(&mut end.kcp, Kcp::new(0, SMALL, at(0)));
    end.kcp = Kcp::restore(&old.save(at(now)), at(now)).unwrap();
}

#[test]
fn a_session_moves_to_another_process_and_loses_no_byte() {
    for seed in 0..20 {
        let config = Config { send_window: 32, receive_window: 128, mtu: 300 };
        let (mut a, mut b) = (Ours::new(config, some_bytes(seed, 50_000)), Ours::new(config, some_bytes(!seed, 50_000)));
        let (to_b, to_a) = (a.outbox.clone(), b.outbox.clone());
        let mut link = Link::new(seed, 10, 10, 5..20);
        let mut steps = 0;
        while a.inbox.len() < to_a.len() || b.inbox.len() < to_b.len() {
            link.step(&mut a, &mut b);
            steps += 1;
            assert!(steps < 100_000, "seed {seed} does not end");
            // The application reads only occasionally, so that every buffer has data to migrate.
            b.reads = steps % 5 == 0;
            match steps % 40 {
                20 => hand_over(&mut a, link.now),
                39 => {
                    link.cut();
                    hand_over(&mut b, link.now);
                }
                _ => {}
            }
        }
        assert!(a.inbox == to_a && b.inbox == to_b, "seed {seed}");
    }
}

#[test]
fn a_state_that_is_cut_off_or_beyond_its_limits_is_refused() {
    let mut kcp = Kcp::new(CONVERSATION, SMALL, at(0));
    assert_eq!(kcp.send(&[1; 1000]), 4 * 76);
    assert_eq!(transmit(&mut kcp, 0).len(), 4);
    let pieces =
        [segment(Command::Push, 0, 0, b"ready"), segment(Command::Push, 3, 0, b"early"), segment(Command::Ack, 2, 0, b"")];
    kcp.input(at(1), &packet_of(&pieces)).unwrap();
    let state = kcp.save(at(1));
    assert_eq!(Kcp::restore(&state, at(0)).unwrap().received(), 10);
    let is_malformed = |state: &[u8]| Kcp::restore(state, at(0)).err() == Some(StateError::Malformed);
    assert!((0..state.len()).all(|len| is_malformed(&state[..len])));
    assert!(is_malformed(&[&state[..], &[0]].concat()));
    // A send window that is too small for the saved segments or zero, and a receive window that is too small.
    for (place, segments) in [(10, 3), (10, 0), (12, 3)] {
        let mut state = state.clone();
        state[place + 1] = segments;
        assert!(is_malformed(&state), "{place}: {segments}");
    }
    assert_eq!(Kcp::restore(&[2], at(0)).err(), Some(StateError::Version(2)));
}

/// Sequence numbers and timestamps near the wrap-around points.
fn number() -> impl Strategy<Value = u32> {
    let special = prop::sample::select(vec![0, 1 << 31, u32::MAX]);
    prop_oneof![0..8_u32, any::<u32>(), (special, 0..3_u32).prop_map(|(number, more)| number.wrapping_add(more).wrapping_sub(1))]
}

fn hostile_packet() -> impl Strategy<Value = BytesMut> {
    let command = prop::sample::select(vec![Command::Push, Command::Ack, Command::Ask, Command::Tell]);
    let segment = (command, any::<u16>(), number(), number(), number(), 0..PAYLOAD_LEN_MAX);
    vec(segment, 1..5).prop_map(|segments| {
        let mut packet = BytesMut::new();
        for (command, window, timestamp, number, next, len) in segments {
            let payload = &vec![0; len];
            Segment { conversation: CONVERSATION, command, window, timestamp, number, next, payload }.put(&mut packet);
        }
        packet
    })
}

proptest! {
    #[test]
    fn no_packet_breaks_a_session_or_fills_more_than_its_window(
        start in number(), packets in vec((hostile_packet(), 0..100_000_u64), 1..30),
    ) {
        let mut kcp = Kcp::starting_at(start, CONVERSATION, SMALL, at(0));
        let mut now = 0;
        for (packet, pause) in packets {
            prop_assert!(kcp.send(&[0; 1000]) <= 4 * 76);
            transmit(&mut kcp, now);
            kcp.input(at(now), &packet).unwrap();
            prop_assert!(kcp.received() <= RECEIVED_MAX);
            prop_assert!(kcp.unsent() + kcp.unacknowledged() <= 4 * 76);
            now += pause;
        }
    }

    #[test]
    fn no_packet_is_longer_than_asked_for_or_than_peers_take(
        send_window in 0..50_u16, receive_window in 0..50_u16, mtu in any::<u16>(), seed in any::<u64>(),
    ) {
        let config = Config { send_window, receive_window, mtu };
        let (mut a, mut b) = (Ours::new(config, some_bytes(1, 10_000)), Ours::new(config, some_bytes(2, 10_000)));
        // `transmit` compares each packet with the setting.
        prop_assert!(a.kcp.config.mtu <= mtu.max(MTU_MIN) && a.kcp.config.mtu <= 1472);
        transfer(&mut Link::new(seed, 5, 0, 5..6), &mut a, &mut b);
    }
}

#[test]
fn ten_thousand_streams_to_and_from_the_original_arrive() {
    for seed in 0..10_000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let config = Config {
            send_window: rng.random_range(1..64),
            receive_window: rng.random_range(128..200),
            mtu: rng.random_range(100..=1472),
        };
        let settings = Settings {
            is_stream: rng.random(),
            is_fast: rng.random(),
            has_congestion_control: rng.random(),
            send_window: rng.random_range(1..64),
            mtu: rng.random_range(100..=1472),
        };
        let [to_ours, to_stock] = [1, 2].map(|salt| some_bytes(seed + salt, rng.random_range(0..3000)));
        let (mut ours, mut stock) = (Ours::new(config, to_stock.clone()), Stock::new(settings, to_ours.clone()));
        let mut link = Link::new(seed, rng.random_range(0..30), rng.random_range(0..20), 1..rng.random_range(2..40));
        while ours.inbox.len() < to_ours.len() || stock.inbox.len() < to_stock.len() {
            assert!(
                link.step(&mut ours, &mut stock) && link.now < 1_000_000,
                "seed {seed} ends without all bytes {:?} {settings:?} {config:?} {} {} {} {} {}",
                ours.kcp,
                ours.inbox.len(),
                to_ours.len(),
                stock.inbox.len(),
                to_stock.len(),
                link.now
            );
        }
        assert!(ours.inbox == to_ours && stock.inbox == to_stock, "seed {seed}: other bytes arrived");
    }
}

//! The loads of the table. Each blocks its thread, and returns one figure for each of its rows.
#![expect(clippy::disallowed_methods, reason = "the loads run outside the runtime")]

use std::thread::sleep;
use std::time::{Duration, Instant};

use causeway_proto::derp::encoder::send_packet_header;

use super::client::Client;
use super::relays::Relay;
use crate::process::{anonymous_bytes, resident_bytes};
use crate::statistics::percentile;

/// Short, because the speed of a shared host changes within seconds.
const DURATION: Duration = Duration::from_millis(300);
/// Packets that a pair has in flight: derper queues 32.
const WINDOW: usize = 24;
/// The time for another node to learn of a login.
const PRESENCE_DELAY: Duration = Duration::from_millis(100);
/// The time for a process to finish its pending work before it is measured.
const SETTLE_TIME: Duration = Duration::from_millis(200);

struct Pair {
    sender: Client,
    receiver: Client,
    /// A packet for the receiver.
    frame: Vec<u8>,
}

fn pairs(relay: &Relay, count: usize, payload_len: usize) -> anyhow::Result<Vec<Pair>> {
    let pair = |_| {
        let (sender, receiver) = (relay.servers[0].connect()?, relay.servers[1].connect()?);
        let frame = [&send_packet_header(&receiver.key, payload_len)[..], &vec![0x5a; payload_len]].concat();
        Ok(Pair { sender, receiver, frame })
    };
    let pairs = (0..count).map(pair).collect();
    sleep(PRESENCE_DELAY);
    pairs
}

/// CPU seconds per packet. Each of 20 pairs sends a window when its last one has arrived, encrypting `frames_at_once` at a time.
fn closed_loop(relay: &Relay, payload_len: usize, frames_at_once: usize) -> anyhow::Result<f64> {
    let mut pairs = pairs(relay, 20, payload_len)?;
    let window_len = WINDOW * pairs[0].frame.len();
    pairs.iter_mut().for_each(|pair| pair.frame = pair.frame.repeat(frames_at_once));
    let send = |pair: &mut Pair| pair.sender.send(&pair.frame, WINDOW / frames_at_once);
    let (before, end, mut rounds) = (relay.cpu_seconds()?, Instant::now() + DURATION, 1);
    pairs.iter_mut().try_for_each(send)?;
    while Instant::now() < end {
        for pair in &mut pairs {
            pair.receiver.receive(window_len)?;
            send(pair)?;
        }
        rounds += 1;
    }
    pairs.iter_mut().try_for_each(|pair| pair.receiver.receive(window_len))?;
    Ok((relay.cpu_seconds()? - before) / (rounds * pairs.len() * WINDOW) as f64)
}

pub(super) fn bulk(relay: &Relay) -> anyhow::Result<Vec<f64>> {
    Ok(vec![closed_loop(relay, 1_400, WINDOW)? / 1_400.0 * 1e9])
}

pub(super) fn record_per_frame(relay: &Relay) -> anyhow::Result<Vec<f64>> {
    Ok(vec![closed_loop(relay, 1_400, 1)? / 1_400.0 * 1e9])
}

pub(super) fn small(relay: &Relay) -> anyhow::Result<Vec<f64>> {
    Ok(vec![closed_loop(relay, 64, WINDOW)? * 1e6])
}

/// 100 pairs take turns to send one packet, evenly spaced at 100 Mbit/s.
pub(super) fn paced(relay: &Relay) -> anyhow::Result<Vec<f64>> {
    let (mut pairs, gap) = (pairs(relay, 100, 1_400)?, Duration::from_secs_f64(1_400.0 * 8.0 / 100e6));
    let (before, began, mut latencies_us) = (relay.cpu_seconds()?, Instant::now(), Vec::new());
    for number in 0..(DURATION.as_micros() / gap.as_micros()) as u32 {
        // A sleep would overshoot the gap.
        while began.elapsed() < gap * number {
            std::hint::spin_loop();
        }
        let (pair, sent) = (&mut pairs[number as usize % 100], Instant::now());
        pair.sender.send(&pair.frame, 1)?;
        pair.receiver.receive(pair.frame.len())?;
        latencies_us.push(sent.elapsed().as_secs_f64() * 1e6);
    }
    Ok(vec![(relay.cpu_seconds()? - before) / latencies_us.len() as f64 * 1e6, percentile(&mut latencies_us, 99.0)])
}

/// Measures logins. Each client disconnects after its login.
pub(super) fn logins(relay: &Relay) -> anyhow::Result<Vec<f64>> {
    const LOGINS: u32 = 200;
    let before = relay.cpu_seconds()?;
    (0..LOGINS).try_for_each(|_| relay.servers[0].connect().map(drop))?;
    sleep(SETTLE_TIME);
    Ok(vec![f64::from(LOGINS) / (relay.cpu_seconds()? - before)])
}

/// Measures the memory per client. Needs a relay that has had no clients.
pub(super) fn memory(relay: &Relay) -> anyhow::Result<Vec<f64>> {
    const CLIENTS: u32 = 5_000;
    let (pid, connect) = (relay.pids[0], |count| (0..count).map(|_| relay.servers[0].connect()).collect::<Result<Vec<_>, _>>());
    sleep(SETTLE_TIME);
    let (resident, anonymous) = (resident_bytes(pid)?, anonymous_bytes(pid)?);
    // The first clients trigger the one-off allocations, which are not counted.
    let _first = connect(100)?;
    let before = resident_bytes(pid)?;
    let _idle = connect(CLIENTS)?;
    sleep(SETTLE_TIME);
    let each = (resident_bytes(pid)? - before) as f64 / f64::from(CLIENTS);
    Ok(vec![each / 1e3, resident as f64 / 1e6, anonymous as f64 / 1e6])
}

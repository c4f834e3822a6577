//! Keeps the queue between a client and this node short, in one direction (`docs/operations/throughput.md`).
//!
//! DERP runs over TCP, so a transfer inside the tunnel sees no loss, and speeds up until it fills the buffer of a
//! socket or a modem. All the client's other packets wait behind it, including pings and pongs. The node uses those to
//! measure the queue, and drops packets as a router would. One round of drops is called a signal.

mod count;
mod rate;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub(super) use count::BulkCount;
use rate::Rate;

/// The next ping is due only after both this time and this many bulk packets.
const PING_INTERVAL: Duration = Duration::from_millis(50);
const PACKETS_PER_PING: u64 = 4;
const PINGS_IN_FLIGHT_MAX: usize = 32;

/// After this long without a pong, the measurements are discarded, because the path may have changed.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// How long a queue in the sender's socket must persist before drops begin. Such a queue grows for a while after each loss on the
/// client's network link.
const STANDING_IN_SOCKET: Duration = Duration::from_millis(500);

/// A queue up to this far above the limit still shows that no other bulk flow shares the link. On a slow link, or with a transfer
/// in the other direction, the queue rarely gets shorter than that.
const ALONE_MARGIN: Duration = Duration::from_millis(20);

/// The least time that the rest of the tunnel is assumed to need to report a loss to the sender.
const REACTION_MIN: Duration = Duration::from_millis(150);

/// A slow flow needs this many packets in the queue to stay busy after a drop.
const QUEUED_MIN: f64 = 16.0;
/// If the queue is in the link's buffer, `QUEUED_MIN` packets may cause at most this multiple of the target delay.
const TARGET_FACTOR_MAX: u32 = 3;

/// If a signal (a round of drops) does not end the delay, the next has this many times as many drops, up to `DROPS_MAX`.
///
/// The drops are spread over one RTT, so that they hit flows that take turns, while a single flow treats them as one loss.
const DROPS_GROWTH: u64 = 4;
const DROPS_MAX: u64 = 64;

/// A signal drops at most one in this many full-size packets.
const DROP_SPACING: u64 = 4;
/// A signal drops at most one in this many packets below full size.
///
/// Those may belong to a call, which keeps its rate behind another flow's queue, and so resembles a transfer that fills the link.
const DROP_SPACING_REDUCED: u64 = 32;

/// Drops are paused after this many signals without effect, because the flow ignores losses or other traffic fills the queue.
///
/// A signal has an effect if the delay ends, or if the RTT stays below `RESPONSE` times its peak until the next signal. Single
/// samples prove nothing, because a full socket drains in steps.
const ATTEMPTS: u32 = 3;
const RESPONSE: f64 = 0.9;

/// How long drops are paused once they have proved useless. The pause doubles each time, unless the last one ended long
/// ago.
const PAUSE_MIN: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_secs(300);
const PAUSE_RESET_AFTER: Duration = Duration::from_secs(30);
/// A pause ends early if the RTT grows by this factor, which shows that the drops did hold it down. That happens with many flows
/// on a slow link, where drops help but cannot reach the target.
const PAUSE_GROWTH_MAX: f64 = 1.5;

#[derive(Clone, Copy, Debug)]
struct Ping {
    payload: [u8; 8],
    sent_at: Instant,
    /// The bulk packets counted before this ping.
    packets: BulkCount,
}

/// The measurement that one pong provides.
#[derive(Clone, Copy, Debug)]
struct Sample {
    ping: Ping,
    round_trip: Duration,
    /// The bulk packets since the ping.
    in_flight: BulkCount,
    path: Path,
}

/// What the connection knows of the path to the client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    /// The shortest RTT of the path, which may date from long before the transfer.
    pub(super) min_rtt: Duration,
    /// TCP's own RTT, which excludes the time in either end's socket buffer. A proxy hides it.
    pub(super) network_rtt: Option<Duration>,
}

/// The direction, as the client sees it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Transfer {
    Upload,
    Download,
}

impl Transfer {
    /// How long a queue on the link must persist before drops begin.
    const fn standing_min(self) -> Duration {
        match self {
            // A shorter delay may be a retransmission or a Wi-Fi scan.
            Self::Upload => Duration::from_millis(100),
            // BBR holds the node's own socket back for 200 ms to measure the RTT.
            Self::Download => Duration::from_millis(250),
        }
    }
}

/// A time without drops.
#[derive(Clone, Copy, Debug)]
struct Pause {
    length: Duration,
    end: Instant,
    /// An RTT above this ends the pause early.
    round_trip_max: Duration,
}

/// The remaining drops of a signal.
#[derive(Debug)]
struct Signal {
    next: Instant,
    spacing: Duration,
    left: u64,
}

/// The state of one direction.
#[derive(Debug)]
pub(super) struct Backlog {
    transfer: Transfer,
    unanswered: VecDeque<Ping>,
    last_ping: Option<Ping>,
    /// All bulk packets so far.
    packets: BulkCount,
    /// Whether any bulk packet has been counted between a ping and its pong.
    has_measured_bulk: bool,
    rate: Rate,
    answered_at: Instant,
    /// The RTT without a queue.
    base: Duration,
    /// The first of the current run of late pings.
    first_late: Option<Ping>,
    /// Pings sent before this time cannot show the effect of the last drop, and so trigger no new signal.
    hold_until: Instant,
    /// The signals that have had no effect yet, and the highest RTT since the first.
    attempts: u32,
    peak: Duration,
    /// The highest RTT since the last signal.
    recent_peak: Duration,
    /// The latest pause, which may be over.
    pause: Option<Pause>,
    /// The number of drops in the next signal.
    drops: u64,
    signal: Option<Signal>,
}

impl Backlog {
    fn new(transfer: Transfer, now: Instant) -> Self {
        Self {
            transfer,
            unanswered: VecDeque::new(),
            last_ping: None,
            packets: BulkCount::default(),
            has_measured_bulk: false,
            rate: Rate::default(),
            answered_at: now,
            base: Duration::MAX,
            first_late: None,
            hold_until: now,
            attempts: 0,
            peak: Duration::ZERO,
            recent_peak: Duration::ZERO,
            pause: None,
            drops: 1,
            signal: None,
        }
    }

    /// The backlog in `slot`, or a new one if that is empty or out of date. A client that sends nothing needs none.
    pub(super) fn current(slot: &mut Option<Box<Self>>, transfer: Transfer, now: Instant) -> &mut Self {
        slot.take_if(|backlog| now > backlog.answered_at + FORGET_AFTER);
        slot.get_or_insert_with(|| Box::new(Self::new(transfer, now)))
    }

    /// Whether to drop a bulk packet now.
    pub(super) fn takes_drop(&mut self, now: Instant) -> bool {
        let Some(signal) = &mut self.signal else { return false };
        if now < signal.next {
            return false;
        }
        signal.next += signal.spacing;
        signal.left -= 1;
        if signal.left == 0 {
            self.signal = None;
        }
        true
    }

    /// Counts bulk packets. Returns the payload of a ping, if one is due.
    pub(super) fn count(&mut self, packets: BulkCount, now: Instant) -> Option<[u8; 8]> {
        self.packets += packets;
        // The first ping must not wait for the queue to form.
        let is_due = self
            .last_ping
            .is_none_or(|last| self.packets.all >= last.packets.all + PACKETS_PER_PING && now >= last.sent_at + PING_INTERVAL);
        if !is_due || self.unanswered.len() == PINGS_IN_FLIGHT_MAX {
            return None;
        }
        let ping = Ping { payload: rand::random(), sent_at: now, packets: self.packets };
        self.last_ping = Some(ping);
        self.unanswered.push_back(ping);
        Some(ping.payload)
    }

    /// Handles a pong: updates the estimates, and decides on drops. `target` is the queueing delay to allow. Returns the RTT if
    /// the pong answers one of this backlog's pings.
    pub(super) fn pong(&mut self, payload: [u8; 8], target: Duration, path: Path, now: Instant) -> Option<Duration> {
        let position = self.unanswered.iter().position(|ping| ping.payload == payload)?;
        let ping = self.unanswered.drain(..=position).next_back()?;
        let round_trip = now.saturating_duration_since(ping.sent_at);
        let sample = Sample { ping, round_trip, in_flight: self.packets - ping.packets, path };
        self.measure(sample, target, now);
        self.control(sample, target, now);
        Some(round_trip)
    }

    /// Updates the estimates of the link's RTT and capacity.
    fn measure(&mut self, Sample { ping, round_trip, in_flight, path }: Sample, target: Duration, now: Instant) {
        self.answered_at = now;
        self.base = self.base.min(round_trip);
        // An earlier ping cannot show the effect of the last signal.
        if ping.sent_at >= self.hold_until {
            self.recent_peak = self.recent_peak.max(round_trip);
        }
        tracing::trace!(?round_trip, ?path, base = ?self.base, ?in_flight, rate = ?self.rate, "measured a backlog");
        match self.transfer {
            // Sampling starts below the limit, so that the capacity is known by then.
            _ if round_trip <= self.base + target / 2 => self.rate.interrupt(),
            // Count the packets that are known to have crossed the link: an upload's travel with the pong, and a download's with
            // the ping.
            Transfer::Upload => self.rate.update(self.packets.all, now),
            Transfer::Download => self.rate.update(ping.packets.all, now),
        }
        // `base` includes any queue that was there at the first ping.
        let limit = round_trip_limit(path.min_rtt.min(self.base), target);
        if in_flight.all > 0 && round_trip <= limit + self.alone_margin() {
            self.rate.note_short_queue(now);
        }
        self.has_measured_bulk |= in_flight.all > 0;
    }

    /// Decides whether to drop packets.
    fn control(&mut self, Sample { ping, round_trip, in_flight, path }: Sample, target: Duration, now: Instant) {
        if self.pause.is_some_and(|pause| now < pause.end && round_trip > pause.round_trip_max) {
            self.pause = None;
            self.hold_until = ping.sent_at;
            self.drops = DROPS_MAX;
        }
        let limit = round_trip_limit(self.base, target);
        let has_few_queued = in_flight.all as f64 * (1.0 - self.base.div_duration_f64(round_trip)) < QUEUED_MIN;
        let is_in_socket = path
            .network_rtt
            .is_some_and(|network_rtt| network_rtt <= limit || round_trip > round_trip_limit(network_rtt, target));
        if round_trip <= limit || (has_few_queued && (is_in_socket || round_trip <= self.base + TARGET_FACTOR_MAX * target)) {
            self.signal = None;
            self.reset_attempts();
        } else if !is_in_socket && round_trip <= self.base + self.rate.jitter_margin() {
            // The delay is within the link's own jitter, so drops would leave the link idle.
            self.reset_attempts();
        } else if ping.sent_at >= self.hold_until {
            let first = *self.first_late.get_or_insert(ping);
            let standing_min = if is_in_socket { STANDING_IN_SOCKET } else { self.transfer.standing_min() };
            if ping.sent_at >= first.sent_at + standing_min.max(2 * self.base) {
                let rate = (self.packets - first.packets).all as f64 / (now - first.sent_at).as_secs_f64();
                self.rate.note_standing_queue(now);
                if is_in_socket || self.rate.fills_link(rate) {
                    self.signal(round_trip, in_flight, now);
                } else {
                    // The transfer does not fill the link alone, so drops would only hand the link to other traffic.
                    self.reset_attempts();
                }
            }
        }
    }

    /// How far the RTT may exceed the limit while the transfer is alone on the link.
    ///
    /// A transfer's first pong waits behind its own first burst, which is long if several flows start at once. Pings are sent
    /// only as packets pass, so the number of unanswered pings gives the length of that burst. If the queue is another flow's,
    /// the first burst is followed by silence instead, and few pings are sent.
    fn alone_margin(&self) -> Duration {
        if self.has_measured_bulk { ALONE_MARGIN } else { PING_INTERVAL.mul_f64((self.unanswered.len() + 1) as f64) }
    }

    fn pause(&mut self, now: Instant) {
        let last = self.pause.filter(|last| now < last.end + PAUSE_RESET_AFTER);
        let length = last.map_or(PAUSE_MIN, |last| PAUSE_MAX.min(2 * last.length));
        self.pause = Some(Pause { length, end: now + length, round_trip_max: self.peak.mul_f64(PAUSE_GROWTH_MAX) });
        self.hold_until = now + length;
        self.reset_attempts();
    }

    const fn reset_attempts(&mut self) {
        self.first_late = None;
        self.attempts = 0;
        self.drops = 1;
    }

    fn signal(&mut self, round_trip: Duration, in_flight: BulkCount, now: Instant) {
        self.first_late = None;
        let recent_peak = std::mem::take(&mut self.recent_peak);
        if self.attempts == 0 || recent_peak < self.peak.mul_f64(RESPONSE) {
            (self.attempts, self.peak) = (0, round_trip);
        } else {
            self.peak = self.peak.max(recent_peak);
        }
        if self.attempts == ATTEMPTS {
            self.pause(now);
            return;
        }
        // The sender slows down over one RTT, after it has learned of the loss.
        self.hold_until = now + REACTION_MIN.max(2 * self.base) + round_trip;
        // Packet sizes limit only the number of drops, not which packets are dropped. If smaller packets were spared, their
        // transfers would starve the others.
        let drops_max = in_flight.full / DROP_SPACING + (in_flight.all - in_flight.full) / DROP_SPACING_REDUCED;
        let drops = self.drops.min(drops_max).max(1);
        self.signal = Some(Signal { next: now, spacing: round_trip.div_f64(drops as f64), left: drops });
        self.attempts += 1;
        if self.attempts == ATTEMPTS {
            // The decision to pause must wait for the effect of the last of these drops.
            self.hold_until += round_trip;
        }
        self.drops = DROPS_MAX.min(DROPS_GROWTH * self.drops);
    }
}

/// The longest RTT that counts as a short queue. A longer path needs a longer queue to stay busy after a drop.
fn round_trip_limit(base: Duration, target: Duration) -> Duration {
    base + target.max(base / 2)
}

#[cfg(test)]
mod tests;

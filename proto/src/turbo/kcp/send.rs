//! The sending half of KCP: numbers segments, keeps them until they are acknowledged, and retransmits lost ones.
//!
//! Loss detection follows QUIC. The original KCP instead scans all segments for each acknowledgement, and retransmits each on its
//! own timer. Carriers preserve the order of packets, so a segment counts as lost as soon as later transmissions are
//! acknowledged. A timeout retransmits only the oldest segment, whose acknowledgement reveals which others were lost. The peer
//! cannot tell the difference.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::rtt::RoundTrip;
use super::segment::HEADER_LEN;
use super::{Config, Counters, StateError};
use crate::codec::Reader;

/// A segment counts as lost when the one sent this many transmissions later is acknowledged. Less reordering causes no
/// retransmission.
const REORDERING: u64 = 2;
/// The window assumed for a peer until it advertises one, as in the original KCP.
const REMOTE_WINDOW_INITIAL: u16 = 32;
/// The delay before the first probe of a closed window, and the maximum delay between probes.
const ASK_AFTER_MS: u64 = 500;
const ASK_AFTER_MAX_MS: u64 = 120_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Queued in `due` for transmission or retransmission.
    Due,
    InFlight,
    /// Keeps its slot, without its payload, until all earlier segments are acknowledged.
    Acknowledged,
}

struct Sent {
    payload: Bytes,
    state: State,
    /// The index of the segment's last transmission, or 0 before the first.
    transmission: u64,
    /// Whether an earlier transmission may still be acknowledged.
    is_repeated: bool,
    at_ms: u64,
}

/// The schedule of probes while the peer's window is closed.
struct WindowProbe {
    at_ms: u64,
    pause_ms: u64,
}

/// The sending half. It buffers at most one window of segments, sent or unsent.
pub(super) struct Sender {
    window: u16,
    payload_len_max: usize,
    remote_window: u16,
    unsent: BytesMut,
    /// The number of the first segment in `sent`. All earlier ones are acknowledged.
    first: u32,
    sent: VecDeque<Sent>,
    /// The numbers of the segments to send, in order. Those that are no longer [`State::Due`] are skipped.
    due: VecDeque<u32>,
    /// Segment numbers in the order of their transmissions, which are counted from 1. An entry is skipped if its
    /// segment was sent again later.
    transmissions: VecDeque<u32>,
    /// The transmission at the front of `transmissions`.
    oldest: u64,
    /// Latest transmission that is known to have arrived.
    arrived: u64,
    /// Bytes of `sent` that are not acknowledged.
    unacknowledged: usize,
    round_trip: RoundTrip,
    /// The send time of the most recently acknowledged segment, for an RTT sample.
    sample: Option<u64>,
    has_progress: bool,
    /// The retransmission deadline. Set while any segment is unacknowledged.
    timeout_at: Option<u64>,
    /// Timeouts since the last acknowledgement.
    misses: u32,
    window_probe: Option<WindowProbe>,
    is_probe_due: bool,
}

impl Sender {
    pub(super) fn new(config: &Config, first: u32) -> Self {
        Self {
            window: config.send_window,
            payload_len_max: usize::from(config.mtu) - HEADER_LEN,
            remote_window: REMOTE_WINDOW_INITIAL,
            unsent: BytesMut::new(),
            first,
            sent: VecDeque::new(),
            due: VecDeque::new(),
            transmissions: VecDeque::new(),
            oldest: 1,
            arrived: 0,
            unacknowledged: 0,
            round_trip: RoundTrip::default(),
            sample: None,
            has_progress: false,
            timeout_at: None,
            misses: 0,
            window_probe: None,
            is_probe_due: false,
        }
    }

    /// How many bytes can be queued now.
    pub(super) fn room(&self) -> usize {
        let segments = usize::from(self.window).saturating_sub(self.sent.len());
        (segments * self.payload_len_max).saturating_sub(self.unsent.len())
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> usize {
        let taken = bytes.len().min(self.room());
        self.unsent.extend_from_slice(&bytes[..taken]);
        taken
    }

    pub(super) fn unsent(&self) -> usize {
        self.unsent.len()
    }

    pub(super) const fn unacknowledged(&self) -> usize {
        self.unacknowledged
    }

    /// The index of a segment number in `sent`. Out of bounds if the segment is not there.
    const fn index(&self, number: u32) -> usize {
        number.wrapping_sub(self.first) as usize
    }

    /// Handles a selective acknowledgement. Call it before [`Self::acknowledge_before`] for the same segment, which
    /// removes that segment.
    pub(super) fn acknowledge(&mut self, number: u32, timestamp: u32) {
        let index = self.index(number);
        let Some(sent) = self.sent.get_mut(index).filter(|sent| sent.state != State::Acknowledged) else {
            return;
        };
        let is_last_transmission = sent.at_ms as u32 == timestamp;
        if is_last_transmission {
            self.sample = Some(sent.at_ms);
        }
        if is_last_transmission || !sent.is_repeated {
            self.arrived = self.arrived.max(sent.transmission);
        }
        sent.state = State::Acknowledged;
        self.unacknowledged -= std::mem::take(&mut sent.payload).len();
        self.has_progress = true;
    }

    /// Handles a cumulative acknowledgement of everything before `next`, with a window of `window` segments from there.
    /// An outdated one is ignored.
    pub(super) fn acknowledge_before(&mut self, next: u32, window: u16) {
        let count = self.index(next);
        if count > self.sent.len() {
            return;
        }
        for sent in self.sent.drain(..count).filter(|sent| sent.state != State::Acknowledged) {
            if !sent.is_repeated {
                self.arrived = self.arrived.max(sent.transmission);
            }
            self.unacknowledged -= sent.payload.len();
            self.has_progress = true;
        }
        self.first = next;
        self.remote_window = window;
    }

    /// Updates the RTT and the timer, and detects losses, after the acknowledgements of one packet.
    pub(super) fn finish_acks(&mut self, now: u64) {
        if let Some(sent_at) = self.sample.take() {
            self.round_trip.add(now.saturating_sub(sent_at));
        }
        if std::mem::take(&mut self.has_progress) {
            self.misses = 0;
            self.timeout_at = (self.unacknowledged > 0).then(|| now + self.round_trip.timeout_ms(0));
        }
        // Without new data, no further acknowledgements will come. A spurious retransmission is better than waiting for
        // the timeout.
        let reordering = if self.unsent.is_empty() { 1 } else { REORDERING };
        while self.oldest + reordering <= self.arrived && !self.transmissions.is_empty() {
            self.give_up_oldest();
        }
    }

    /// Declares the oldest transmission lost. Returns `false` if its segment has since been acknowledged or
    /// retransmitted.
    fn give_up_oldest(&mut self) -> bool {
        let Some(number) = self.transmissions.pop_front() else {
            return false;
        };
        let (index, transmission) = (self.index(number), self.oldest);
        self.oldest += 1;
        match self.sent.get_mut(index) {
            Some(sent) if sent.state == State::InFlight && sent.transmission == transmission => {
                sent.state = State::Due;
                self.due.push_back(number);
                true
            }
            _ => false,
        }
    }

    /// Queues all unacknowledged segments for immediate retransmission, in order.
    pub(super) fn send_all_again(&mut self) {
        self.oldest += self.transmissions.len() as u64;
        self.transmissions.clear();
        self.due.clear();
        for (number, sent) in (0..).map(|index| self.first.wrapping_add(index)).zip(&mut self.sent) {
            if sent.state != State::Acknowledged {
                sent.state = State::Due;
                self.due.push_back(number);
            }
        }
        self.timeout_at = None;
        self.misses = 0;
        self.window_probe = None;
    }

    /// Handles the retransmission timer and the window probe timer.
    pub(super) fn advance(&mut self, now: u64, counters: &mut Counters) {
        if self.timeout_at.is_some_and(|at| at <= now) {
            while !self.transmissions.is_empty() && !self.give_up_oldest() {}
            counters.timeouts += 1;
            self.misses = self.misses.saturating_add(1);
            self.timeout_at = Some(now + self.round_trip.timeout_ms(self.misses));
        }
        if self.remote_window > 0 || self.unsent.is_empty() {
            self.window_probe = None;
            return;
        }
        let window_probe = self.window_probe.get_or_insert(WindowProbe { at_ms: now + ASK_AFTER_MS, pause_ms: ASK_AFTER_MS });
        if window_probe.at_ms <= now {
            window_probe.pause_ms = (window_probe.pause_ms * 3 / 2).min(ASK_AFTER_MAX_MS);
            window_probe.at_ms = now + window_probe.pause_ms;
            self.is_probe_due = true;
        }
    }

    /// Returns whether a window probe is due, and clears the flag.
    pub(super) const fn take_window_probe(&mut self) -> bool {
        std::mem::replace(&mut self.is_probe_due, false)
    }

    pub(super) fn timeout_ms(&self) -> Option<u64> {
        let ask_at = self.window_probe.as_ref().map(|window_probe| window_probe.at_ms);
        self.timeout_at.into_iter().chain(ask_at).min()
    }

    /// Number and payload of the next segment to send, if it is no longer than `room`.
    pub(super) fn next(&mut self, now: u64, room: usize, counters: &mut Counters) -> Option<(u32, &[u8])> {
        let number = self.next_due().or_else(|| self.number_next())?;
        let index = self.index(number);
        let sent = self.sent.get_mut(index).filter(|sent| sent.payload.len() <= room)?;
        self.due.pop_front();
        self.transmissions.push_back(number);
        counters.sent += 1;
        sent.is_repeated |= sent.transmission > 0;
        counters.repeated += u64::from(sent.is_repeated);
        sent.transmission = self.oldest + self.transmissions.len() as u64 - 1;
        sent.state = State::InFlight;
        sent.at_ms = now;
        self.timeout_at.get_or_insert_with(|| now + self.round_trip.timeout_ms(self.misses));
        Some((number, &sent.payload))
    }

    fn next_due(&mut self) -> Option<u32> {
        while let Some(&number) = self.due.front() {
            if self.sent.get(self.index(number)).is_some_and(|sent| sent.state == State::Due) {
                return Some(number);
            }
            self.due.pop_front();
        }
        None
    }

    /// Creates the next segment from unsent bytes, if both windows allow it.
    fn number_next(&mut self) -> Option<u32> {
        if self.unsent.is_empty() || self.sent.len() >= usize::from(self.window.min(self.remote_window)) {
            return None;
        }
        let payload = self.unsent.split_to(self.unsent.len().min(self.payload_len_max)).freeze();
        let number = self.first.wrapping_add(self.sent.len() as u32);
        self.keep(payload, false);
        self.due.push_back(number);
        Some(number)
    }

    fn keep(&mut self, payload: Bytes, is_repeated: bool) {
        let state = if payload.is_empty() { State::Acknowledged } else { State::Due };
        self.unacknowledged += payload.len();
        self.sent.push_back(Sent { payload, state, transmission: 0, is_repeated, at_ms: 0 });
    }

    /// An acknowledged segment is saved with an empty payload, which no other segment has.
    pub(super) fn save(&self, out: &mut Vec<u8>) {
        self.round_trip.save(out);
        out.extend(self.remote_window.to_be_bytes());
        out.extend(self.first.to_be_bytes());
        out.extend((self.sent.len() as u16).to_be_bytes());
        for Sent { payload, .. } in &self.sent {
            out.extend((payload.len() as u16).to_be_bytes());
            out.extend_from_slice(payload);
        }
        out.extend((self.unsent.len() as u32).to_be_bytes());
        out.extend_from_slice(&self.unsent);
    }

    /// Restored segments are not retransmitted until [`Self::send_all_again`] is called.
    pub(super) fn restore(reader: &mut Reader<'_>, config: &Config) -> Result<Self, StateError> {
        let round_trip = RoundTrip::restore(reader)?;
        let remote_window = reader.u16()?;
        let mut sender = Self { round_trip, remote_window, ..Self::new(config, reader.u32()?) };
        for _ in 0..reader.u16()? {
            let len = usize::from(reader.u16()?);
            if len > sender.payload_len_max {
                return Err(StateError::Malformed);
            }
            sender.keep(Bytes::copy_from_slice(reader.bytes(len)?), true);
        }
        let unsent = reader.u32()? as usize;
        if sender.sent.len() > usize::from(sender.window) || unsent > sender.room() {
            return Err(StateError::Malformed);
        }
        sender.unsent = BytesMut::from(reader.bytes(unsent)?);
        Ok(sender)
    }
}

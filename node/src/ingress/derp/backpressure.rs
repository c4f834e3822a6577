//! While the node's egress budget is spent, slows a sender down to its share of the throttle by pausing reads, as the rate limits
//! do.
//!
//! The throttle drops what exceeds a share, and so many losses would stall TCP inside the tunnel. During a pause, packets wait in
//! the socket instead. But socket buffers can hold a minute of throttled traffic, and disco packets would wait behind it. Pongs
//! wait there too, so the node pings the client, and does not pause while a pong is overdue. The throttle then drops the oldest
//! data.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The longest that packets should wait in the socket. This is also about the time that TCP inside the tunnel needs to repair a
/// loss.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// The minimum time between pings. When a pong is overdue, the packets between it and the previous one are dropped together.
const PING_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Pause {
    pub(super) until: Instant,
    /// The payload of a ping to send first.
    pub(super) ping: Option<[u8; 8]>,
}

#[derive(Debug, Default)]
pub(super) struct Backpressure {
    /// Each ping's payload, and the deadline for its pong.
    unanswered: VecDeque<([u8; 8], Instant)>,
    pinged_at: Option<Instant>,
}

impl Backpressure {
    /// Returns the pause for a sender that has credit again after `wait`, or `None` if its packets have already waited
    /// too long.
    pub(super) fn pause(&mut self, wait: Duration, round_trip: Duration, now: Instant) -> Option<Pause> {
        let new_deadline = now + round_trip + DELAY_MAX;
        let deadline = self.unanswered.front().map_or(new_deadline, |(_, deadline)| *deadline);
        if now >= deadline {
            return None;
        }
        let ping = self.pinged_at.is_none_or(|at| now >= at + PING_INTERVAL).then(rand::random);
        if let Some(payload) = ping {
            self.pinged_at = Some(now);
            self.unanswered.push_back((payload, new_deadline));
        }
        Some(Pause { until: deadline.min(now + wait), ping })
    }

    /// Records a pong, which also answers all earlier pings.
    pub(super) fn pong(&mut self, payload: [u8; 8]) {
        if let Some(position) = self.unanswered.iter().position(|(sent, _)| *sent == payload) {
            self.unanswered.drain(..=position);
        }
    }
}

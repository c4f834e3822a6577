//! The task of a session: it owns KCP and the carriers, and moves bytes between them and the streams.
//!
//! Packets are generated only when a carrier can accept them, so none is queued for a dead connection. All output goes
//! to one carrier, normally the newest that has delivered a valid packet.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use causeway_proto::turbo::carrier::encode;
use causeway_proto::turbo::kcp::Kcp;
use tokio::time::{Sleep, sleep};

use super::carrier::Carrier;
use super::memory::Share;
use super::state::{Migration, SessionEnd, Shared};

/// Maximum concurrent carriers. Adding another closes the oldest.
const CARRIERS_MAX: usize = 4;
/// How long a carrier is still read after a newer one took over.
const RETIREMENT: Duration = Duration::from_secs(30);
/// A client abandons a carrier on which an expected acknowledgement is overdue by this long.
const STALL_MAX: Duration = Duration::from_secs(5);
/// A client abandons the session after this long on connected carriers without a valid packet.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(15);
/// How long data that was written before the session closed may take to be delivered.
const LINGER: Duration = Duration::from_secs(5);
/// A session without streams ends this long after its last carrier. The client gives up first, so that it does not try
/// to resume a session that the server has dropped.
const EMPTY_MAX_CLIENT: Duration = Duration::from_secs(5);
const EMPTY_MAX_SERVER: Duration = Duration::from_secs(10);
/// Most bytes that move from the streams to KCP at once.
const OUTGOING_LEN_MAX: usize = 64 * 1024;
/// Maximum loop iterations before yielding to other tasks.
const ROUNDS_MAX: usize = 16;

/// A future that runs a session until it ends.
///
/// A [`Tunnel`](super::Tunnel) spawns its own driver. Only code that creates a [`Session`](super::Session) directly,
/// such as a node, needs this type.
#[must_use = "a session does nothing without its driver"]
pub struct Driver {
    shared: Arc<Shared>,
    kcp: Kcp,
    /// Bytes that KCP has delivered in order, and smux has not consumed yet.
    received: BytesMut,
    /// Output of smux, on its way to KCP.
    outgoing: BytesMut,
    /// The open carriers, oldest first.
    carriers: Vec<Carrier>,
    next_carrier: u64,
    /// The carrier that is used for sending.
    current: Option<u64>,
    /// Set only on a client, since only a client opens new carriers and sessions.
    response_timers: Option<ResponseTimers>,
    memory: Option<Share>,
    closes_at: Option<Instant>,
    /// When the session ends for having neither a carrier nor a stream.
    forgets_at: Option<Instant>,
    timer: Pin<Box<Sleep>>,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver").field("kcp", &self.kcp).field("carriers", &self.carriers.len()).finish_non_exhaustive()
    }
}

/// Tracks how long a client has been waiting for the server.
#[derive(Default)]
struct ResponseTimers {
    /// The time spent waiting on earlier carriers since the last valid packet.
    silence: Duration,
    /// When the wait on the current carriers began.
    since: Option<Instant>,
    /// When to abandon the current carrier.
    stalls_at: Option<Instant>,
}

impl ResponseTimers {
    fn note_waiting(&mut self, waits: bool, now: Instant) {
        if !waits {
            self.silence += self.since.take().map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        } else if self.since.is_none() {
            self.since = Some(now);
        }
    }

    fn forgotten_at(&self) -> Option<Instant> {
        Some(self.since? + FORGOTTEN_AFTER.saturating_sub(self.silence))
    }
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, kcp: Kcp, memory: Option<Share>, is_client: bool) -> Self {
        Self {
            shared,
            kcp,
            received: BytesMut::new(),
            outgoing: BytesMut::new(),
            carriers: Vec::new(),
            next_carrier: 0,
            current: None,
            response_timers: is_client.then(ResponseTimers::default),
            memory,
            closes_at: None,
            forgets_at: None,
            timer: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// Restores the bytes that the session's previous process had received but not consumed.
    pub(super) fn with_received(mut self, received: BytesMut) -> Self {
        self.received = received;
        self
    }

    /// Returns the KCP conversation ID, which every packet of the session carries.
    #[must_use]
    pub const fn conversation(&self) -> u32 {
        self.kcp.conversation()
    }

    /// Makes all progress that is possible now. Returns `false` if the task must wait.
    fn make_progress(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let now = tokio::time::Instant::now().into_std();
        if self.is_paused(cx, now)? {
            return Ok(false);
        }
        self.take_carriers(now);
        let has_received = self.receive(cx, now);
        self.choose_carrier(now);
        let has_moved = self.exchange(now)?;
        let has_sent = self.send(cx, now);
        if has_received || has_moved || has_sent {
            return Ok(true);
        }
        self.wait(cx, now)
    }

    /// Whether the session is paused for migration. Saves its state if a pause has just been requested.
    fn is_paused(&self, cx: &Context<'_>, now: Instant) -> Result<bool, SessionEnd> {
        let mut state = self.shared.lock();
        state.set_driver(cx.waker());
        match (state.end, &state.migration) {
            (Some(end), _) => Err(end),
            (None, Migration::Here) => Ok(false),
            (None, Migration::Paused) => Ok(true),
            (None, Migration::Elsewhere(_)) => Err(SessionEnd::Moved),
            (None, Migration::Stopping(_)) => {
                let saved = state.save(self.kcp.save(now), &self.received);
                if let Migration::Stopping(waits) = mem::replace(&mut state.migration, Migration::Paused) {
                    // If the requester is gone, dropping its guard has resumed the session.
                    drop(waits.send(saved));
                }
                Ok(true)
            }
        }
    }

    fn take_carriers(&mut self, now: Instant) {
        let mut state = self.shared.lock();
        if state.is_closing {
            self.closes_at.get_or_insert(now + LINGER);
        }
        for mut carrier in state.carriers.drain(..) {
            self.next_carrier += 1;
            (carrier.id, carrier.timeouts_before) = (self.next_carrier, self.kcp.counters().timeouts);
            if self.carriers.len() == CARRIERS_MAX {
                self.carriers.remove(0);
            }
            self.carriers.push(carrier);
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let (kcp, response_timers, mut has_received) = (&mut self.kcp, &mut self.response_timers, false);
        self.carriers.retain_mut(|carrier| {
            match carrier.poll_receive(cx) {
                Poll::Pending => return carrier.retires_at.is_none_or(|at| at > now),
                Poll::Ready(Err(_)) => return false,
                Poll::Ready(Ok(())) => has_received = true,
            }
            if response_timers.is_none() && carrier.opens_other(kcp.conversation()) {
                carrier.give_back();
                return false;
            }
            while let Some(packet) = carrier.next_packet() {
                // An invalid packet, or one of another session, is treated as lost.
                if kcp.input(now, &packet).is_ok() {
                    carrier.carried.was_heard = true;
                    if let Some(response_timers) = response_timers {
                        *response_timers = ResponseTimers::default();
                    }
                }
            }
            true
        });
        has_received
    }

    /// Selects the carrier for sending. A client uses the newest, which it dialled because the others had failed. A
    /// server uses the newest that has delivered a valid packet, or the newest of all if none has or if retransmissions
    /// time out.
    fn choose_carrier(&mut self, now: Instant) {
        if let Some(response_timers) = &mut self.response_timers {
            response_timers.note_waiting(!self.carriers.is_empty() && self.kcp.unacknowledged() > 0, now);
        }
        let heard = self.carriers.iter().rfind(|carrier| carrier.carried.was_heard);
        let is_client = self.response_timers.is_some();
        let is_better = |newest: &&Carrier| is_client || heard.is_none() || self.kcp.counters().timeouts > newest.timeouts_before;
        let newest = self.carriers.last().filter(is_better);
        let chosen = newest.or(heard).map(|carrier| carrier.id);
        if chosen == self.current {
            return;
        }
        self.current = chosen;
        if let Some(chosen) = chosen {
            self.kcp.carrier_changed();
            self.shared.lock().smux.connection_changed(now);
            for carrier in &mut self.carriers {
                let retires_at = carrier.retires_at.unwrap_or(now + RETIREMENT);
                carrier.retires_at = (carrier.id < chosen).then_some(retires_at);
            }
        }
    }

    /// Moves data between KCP and smux. Returns whether any moved.
    fn exchange(&mut self, now: Instant) -> Result<bool, SessionEnd> {
        let mut has_moved = false;
        let mut state = self.shared.lock();
        loop {
            if self.received.is_empty() {
                self.received = self.kcp.recv();
            }
            let taken = state.smux.input(&self.received)?;
            self.received.advance(taken);
            has_moved |= taken > 0;
            if taken == 0 || !self.received.is_empty() {
                break;
            }
        }
        self.shared.dispatch_events(&mut state);
        // A client's response timeout starts with its first output, so none is generated without a carrier.
        if self.current.is_some() {
            state.smux.poll_output(now, self.kcp.send_room().min(OUTGOING_LEN_MAX), &mut self.outgoing);
            self.shared.dispatch_events(&mut state);
        }
        drop(state);
        if !self.outgoing.is_empty() {
            let taken = self.kcp.send(&self.outgoing);
            debug_assert_eq!(taken, self.outgoing.len(), "no more was said than there was room for");
            self.outgoing.clear();
            has_moved = true;
        }
        Ok(has_moved)
    }

    fn send(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let (kcp, current, mut has_sent) = (&mut self.kcp, self.current, false);
        self.carriers.retain_mut(|carrier| {
            if carrier.takes_more() && Some(carrier.id) == current {
                carrier.fill(|out| encode(out, |out| kcp.poll_transmit(now, out)));
            }
            match carrier.poll_send(cx) {
                Poll::Pending => true,
                Poll::Ready(Ok(wrote)) => {
                    has_sent |= wrote;
                    true
                }
                Poll::Ready(Err(_)) => {
                    // Run another round, to choose a new carrier.
                    has_sent = true;
                    false
                }
            }
        });
        has_sent
    }

    /// Handles timeouts and arms the timer for the next deadline. Returns `true` if there is already more to do.
    fn wait(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<bool, SessionEnd> {
        let mut state = self.shared.lock();
        let waits = self.kcp.received() + self.kcp.unsent() + self.kcp.unacknowledged() + self.received.len();
        let held = waits + state.smux.buffered();
        if self.memory.as_mut().is_some_and(|share| !share.set(held)) {
            return Err(SessionEnd::Memory);
        }
        let (has_streams, ends_empty) = (!state.smux.is_empty(), state.is_closing || state.is_leaving);
        let mut next = state.smux.poll_timeout().0;
        if next <= now {
            state.smux.handle_timeout(now)?;
            return Ok(true);
        }
        drop(state);
        let empty_max = if self.response_timers.is_some() { EMPTY_MAX_CLIENT } else { EMPTY_MAX_SERVER };
        let is_useless = self.carriers.is_empty() && !has_streams;
        self.forgets_at = is_useless.then(|| self.forgets_at.unwrap_or(now + empty_max));
        let ends_at = self.closes_at.into_iter().chain(self.forgets_at).min();
        if (ends_empty && !has_streams && self.kcp.is_idle()) || ends_at.is_some_and(|at| at <= now) {
            return Err(SessionEnd::Closed);
        }
        next = ends_at.map_or(next, |at| next.min(at));
        self.outgoing = BytesMut::new();
        if let Some(stalled) = self.stalled_carrier(now, &mut next)? {
            self.carriers.retain(|carrier| carrier.id != stalled);
            return Ok(true);
        }
        let retirements = self.carriers.iter().filter_map(|carrier| carrier.retires_at);
        // The retransmission timer matters only if the carrier can accept packets.
        let can_send = self.carriers.iter().any(|carrier| Some(carrier.id) == self.current && carrier.takes_more());
        let resend = self.kcp.poll_timeout().filter(|_| can_send);
        next = retirements.chain(resend).fold(next, Instant::min);
        if next <= now {
            return Ok(true);
        }
        self.timer.as_mut().reset(next.into());
        Ok(self.timer.as_mut().poll(cx).is_ready())
    }

    /// Checks a client's timeouts, and returns the carrier to abandon, if any.
    fn stalled_carrier(&mut self, now: Instant, next: &mut Instant) -> Result<Option<u64>, SessionEnd> {
        let Some(response_timers) = &mut self.response_timers else { return Ok(None) };
        if let Some(forgotten_at) = response_timers.forgotten_at() {
            if forgotten_at <= now {
                return Err(SessionEnd::Forgotten(FORGOTTEN_AFTER));
            }
            *next = forgotten_at.min(*next);
        }
        if self.current.is_none() || self.kcp.unacknowledged() == 0 {
            response_timers.stalls_at = None;
            return Ok(None);
        }
        let stalls_at = *response_timers.stalls_at.get_or_insert(now + STALL_MAX);
        *next = stalls_at.min(*next);
        if stalls_at > now {
            return Ok(None);
        }
        response_timers.stalls_at = None;
        Ok(self.current)
    }
}

impl Future for Driver {
    type Output = SessionEnd;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        for _ in 0..ROUNDS_MAX {
            match self.make_progress(cx) {
                Ok(true) => {}
                Ok(false) => return Poll::Pending,
                Err(end) => {
                    self.carriers.clear();
                    self.shared.end(end);
                    return Poll::Ready(end);
                }
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Drop for Driver {
    /// Wakes the session's waiters even if the task was cancelled.
    fn drop(&mut self) {
        self.shared.end(SessionEnd::Closed);
    }
}

//! The client side of a watch stream: dials a peer, resumes reading its log of presence changes, validates each message, applies
//! it to the presence view, and tracks the peer's liveness.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::backoff::Backoff;
use causeway_proto::id::{Epoch, NodeId};
use causeway_proto::presence::{LogOp, PACKED_OP_LEN, UnpackError};
use causeway_proto::token_bucket::{Rate, TokenBucket};
use causeway_rpc::convert;
use causeway_rpc::v1;
use causeway_rpc::v1::watch_client::WatchClient;
use causeway_rpc::v1::watch_message::Message;
use causeway_rpc::wire::peer::Report;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

use super::heartbeat::Received;
use super::{
    RefusedReason, WATCH_LATE_AFTER, WATCH_MESSAGE_SIZE_MAX, WATCH_OPS_BYTES_MAX, WATCH_SILENCE_MAX, WatchMetrics, micros,
};
use crate::base::config::WallClock;
use crate::base::level::HeardLevels;
use crate::base::peers::{ChannelError, ChannelUse, PeerChannel, PeerChannels};
use crate::base::usability::{SelfReport, UsabilityBoard};
use crate::presence::{CLAIMS_PER_OWNER_MAX, IngestError, PeerClocks, PresenceView, WatchInput, unpack_claims, unpack_log};

/// Timeout until the stream's hello arrives. Covers TCP, TLS and one round trip.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// A stream that stayed live for this long is redialled immediately when it closes.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// Delay before redialling after a protocol violation that a new stream is unlikely to fix.
const REFUSED_DELAY: Duration = Duration::from_secs(5);
/// Rate limit for a peer's operations (`threat-model.md` section 4.4). Beyond it, reading is throttled.
const OPS_RATE: Rate = Rate { per_second: 2_000, burst: 20_000 };

/// The backoff between attempts to dial a peer.
const REDIAL: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Provides followers with connections.
pub(crate) trait ChannelSource: Send + Sync + 'static {
    /// Returns a channel whose server is authenticated as `node`.
    ///
    /// # Errors
    /// [`ChannelError`] if the node cannot be dialled at all.
    fn watch_channel(&self, node: NodeId) -> Result<PeerChannel, ChannelError>;
}

impl ChannelSource for PeerChannels {
    fn watch_channel(&self, node: NodeId) -> Result<PeerChannel, ChannelError> {
        self.channel(node, ChannelUse::Watch)
    }
}

/// Follows the owner logs of peers, with one [`Follower::run`] task for each.
pub(crate) struct Follower {
    view: Arc<PresenceView>,
    usability: Arc<UsabilityBoard>,
    channels: Arc<dyn ChannelSource>,
    clock: WallClock,
    peer_clocks: Mutex<PeerClocks>,
    levels: Arc<HeardLevels>,
    on_report: Box<dyn Fn(Report, u64) + Send + Sync>,
    metrics: WatchMetrics,
}

impl std::fmt::Debug for Follower {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Follower").finish_non_exhaustive()
    }
}

/// Why a stream closed.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("cannot dial: {0}")]
    NoChannel(#[from] ChannelError),
    #[error("{}", .0.message())]
    Status(Box<tonic::Status>),
    #[error("no hello in time")]
    DialTimeout,
    #[error("the peer closed the stream")]
    Closed,
    #[error("no message for {} s", WATCH_SILENCE_MAX.as_secs())]
    Silent,
    #[error("{what}")]
    Refused { reason: RefusedReason, what: String },
}

impl From<tonic::Status> for CloseReason {
    fn from(status: tonic::Status) -> Self {
        Self::Status(Box::new(status))
    }
}

impl CloseReason {
    /// The minimum delay before redialling.
    const fn min_delay(&self) -> Duration {
        match self {
            // A new stream resumes from the view's position, and may reach a newer process.
            Self::Refused { reason: RefusedReason::Gap | RefusedReason::LowerEpoch, .. } => Duration::ZERO,
            Self::Refused { .. } => REFUSED_DELAY,
            _ => Duration::ZERO,
        }
    }
}

fn refused(reason: RefusedReason, what: impl std::fmt::Display) -> CloseReason {
    CloseReason::Refused { reason, what: what.to_string() }
}

impl From<IngestError> for CloseReason {
    fn from(error: IngestError) -> Self {
        let reason = match error {
            IngestError::LowerEpoch { .. } => RefusedReason::LowerEpoch,
            IngestError::OtherBootId { .. } => RefusedReason::OtherBootId,
            IngestError::Gap { .. } => RefusedReason::Gap,
            IngestError::TooManyClaims(_) | IngestError::TooManyOwners => RefusedReason::TooMany,
            IngestError::Evicted => RefusedReason::Evicted,
            IngestError::NoHello | IngestError::Malformed | IngestError::Own => RefusedReason::Malformed,
        };
        refused(reason, error)
    }
}

/// A stream whose hello was accepted.
struct Stream {
    messages: Streaming<v1::WatchMessage>,
    epoch: Epoch,
    /// The snapshot that is being received: its sequence number, and the claims that have arrived so far.
    snapshot: Option<(u64, Vec<LogOp>)>,
    heartbeats: Received,
    bucket: OpsBucket,
}

impl Follower {
    /// Creates a follower that dials peers through `channels`, and applies their messages to `view` and `usability`.
    #[must_use]
    pub(crate) fn new(
        view: Arc<PresenceView>,
        usability: Arc<UsabilityBoard>,
        channels: Arc<dyn ChannelSource>,
        clock: WallClock,
        metrics: WatchMetrics,
    ) -> Self {
        Self {
            view,
            usability,
            channels,
            clock,
            peer_clocks: Mutex::default(),
            levels: Arc::default(),
            on_report: Box::new(|_, _| {}),
            metrics,
        }
    }

    /// Records the feature level of each live peer in `levels`.
    #[must_use]
    pub(crate) fn with_levels(self, levels: Arc<HeardLevels>) -> Self {
        Self { levels, ..self }
    }

    /// Calls `on_report` for each heartbeat that has a health report, with that report and the peer's wall-clock time.
    pub(crate) fn with_reports(self, on_report: impl Fn(Report, u64) + Send + Sync + 'static) -> Self {
        Self { on_report: Box::new(on_report), ..self }
    }

    /// Starts with the clock offsets that are known already.
    pub(crate) fn with_clocks(self, clocks: PeerClocks) -> Self {
        *self.peer_clocks.lock() = clocks;
        self
    }

    /// Follows `peer` until `cancel` fires. `wake` skips the backoff, for example after the peer's address has changed.
    pub(crate) async fn run(self: Arc<Self>, peer: NodeId, wake: Arc<Notify>, cancel: CancellationToken) {
        let mut task = Task { follower: &self, peer, live: None, last_epoch: None, backoff: REDIAL };
        // Cancel safe: each message is applied to the view before the next await.
        cancel.run_until_cancelled(task.follow(&wake)).await;
        task.mark_down();
        self.usability.heard(peer, SelfReport::default());
        self.peer_clocks.lock().forget(peer);
    }

    fn observe_clock(&self, peer: NodeId, peer_us: u64) {
        let now_us = micros((self.clock)());
        let correction_us = {
            let mut clocks = self.peer_clocks.lock();
            clocks.observe(peer, peer_us, now_us);
            clocks.correction_us()
        };
        let was_us = self.view.clock().synchronise(now_us, correction_us);
        self.metrics.clock_correction_us.set(correction_us);
        if (was_us == 0) != (correction_us == 0) {
            tracing::warn!(
                correction_us,
                "the correction of the local clock has changed; unless it is 0, check time synchronisation (NTP)"
            );
        }
    }
}

/// The state of following one peer.
struct Task<'a> {
    follower: &'a Follower,
    peer: NodeId,
    /// The epoch that is live in the view, and when its last message arrived.
    live: Option<(Epoch, Instant)>,
    /// The epoch of the latest hello, which is kept while the stream is down.
    last_epoch: Option<Epoch>,
    backoff: Backoff,
}

impl Task<'_> {
    async fn follow(&mut self, wake: &Notify) {
        loop {
            let began = Instant::now();
            let close = self.follow_once().await;
            let was_stable = self.live.is_some_and(|(_, last_message)| last_message >= began + STABLE_AFTER);
            self.handle_close(&close);
            if was_stable {
                self.backoff.reset();
            }
            if was_stable && close.min_delay().is_zero() {
                continue;
            }
            let wait = redial_delay(&mut self.backoff, rand::random()).max(close.min_delay());
            tokio::select! {
                () = wake.notified() => self.backoff.reset(),
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Counts and logs the end of a stream.
    ///
    /// After a rejection or timeout the peer is down. After a connection error it stays live until the redial fails or 3 s have
    /// passed.
    fn handle_close(&mut self, close: &CloseReason) {
        match close {
            CloseReason::Refused { reason, .. } => {
                self.follower.metrics.refuse(*reason);
                self.mark_down();
                // An eviction needs no warning: it is the normal end of the stream of a node that is evicted while it runs.
                if !matches!(reason, RefusedReason::Evicted) {
                    tracing::warn!(peer = %self.peer, error = %close, "refused a watch stream");
                }
                return;
            }
            CloseReason::Silent => self.follower.metrics.silent.inc(),
            _ => 0,
        };
        tracing::debug!(peer = %self.peer, error = %close, "watch stream ended");
    }

    async fn follow_once(&mut self) -> CloseReason {
        let mut stream = match self.dial().await {
            Ok(stream) => stream,
            Err(close) => {
                self.follower.metrics.dials_failed.inc();
                self.mark_down();
                return close;
            }
        };
        loop {
            if let Err(close) = self.read(&mut stream).await {
                return close;
            }
        }
    }

    /// Connects and waits for the hello. Meanwhile the previous stream's liveness timers keep running.
    async fn dial(&mut self) -> Result<Stream, CloseReason> {
        self.follower.metrics.dials.inc();
        let follower = self.follower;
        let peer = self.peer;
        let dial = async move {
            let mut client = WatchClient::new(follower.channels.watch_channel(peer)?)
                .max_decoding_message_size(WATCH_MESSAGE_SIZE_MAX)
                .max_encoding_message_size(WATCH_MESSAGE_SIZE_MAX);
            let cursor = follower.view.cursor(peer);
            let request = v1::FollowRequest {
                follower_id: follower.view.own().0,
                epoch: cursor.epoch.0,
                boot_id: cursor.boot_id.0.to_vec().into(),
                next_seq: cursor.next_seq,
                clock_us: micros((follower.clock)()),
                changes_only: true,
            };
            let mut messages = client.follow(request).await?.into_inner();
            let first = messages.message().await?.ok_or(CloseReason::Closed)?;
            Ok::<_, CloseReason>((messages, first))
        };
        tokio::pin!(dial);
        let deadline = Instant::now() + DIAL_TIMEOUT;
        let mut late_at = self.live.map(|(_, last_message)| last_message + WATCH_LATE_AFTER);
        let (messages, first) = loop {
            let live_until = self.live.map(|(_, last_message)| last_message + WATCH_SILENCE_MAX);
            tokio::select! {
                dialled = &mut dial => break dialled?,
                () = tokio::time::sleep_until(late_at.unwrap_or(deadline)), if late_at.is_some() => {
                    self.mark_late();
                    late_at = None;
                }
                () = tokio::time::sleep_until(live_until.unwrap_or(deadline)), if live_until.is_some() => self.mark_down(),
                () = tokio::time::sleep_until(deadline) => return Err(CloseReason::DialTimeout),
            }
        };
        let Some(Message::Hello(hello)) = first.message else {
            return Err(refused(RefusedReason::Malformed, "the stream does not begin with a hello"));
        };
        let epoch = self.hello(&hello)?;
        Ok(Stream { messages, epoch, snapshot: None, heartbeats: Received::default(), bucket: OpsBucket::new(Instant::now()) })
    }

    fn hello(&mut self, hello: &v1::WatchHello) -> Result<Epoch, CloseReason> {
        if hello.node_id != self.peer.0 {
            let what = format!("node {} answered instead of {}", NodeId(hello.node_id), self.peer);
            return Err(refused(RefusedReason::WrongNode, what));
        }
        let boot_id = convert::boot_id("boot_id", &hello.boot_id).map_err(|error| refused(RefusedReason::Malformed, error))?;
        let epoch = Epoch(hello.epoch);
        self.follower.observe_clock(self.peer, hello.clock_us);
        self.ingest(epoch, WatchInput::Hello { boot_id })?;
        if self.last_epoch.replace(epoch) != Some(epoch) {
            self.follower.usability.restarted(self.peer);
        }
        if self.live.is_none() {
            self.follower.metrics.streams_live.inc();
            tracing::info!(peer = %self.peer, %epoch, resumed = hello.resumed, "watch stream is live");
        }
        self.live = Some((epoch, Instant::now()));
        self.follower.levels.heard(self.peer, hello.feature_level);
        Ok(epoch)
    }

    async fn read(&mut self, stream: &mut Stream) -> Result<(), CloseReason> {
        let last_message = self.live.map_or_else(Instant::now, |(_, last_message)| last_message);
        let message = match self.next(&mut stream.messages, last_message).await {
            Ok(message) => message?.ok_or(CloseReason::Closed)?,
            Err(_) => {
                self.mark_down();
                return Err(CloseReason::Silent);
            }
        };
        let ops = self.apply(stream, message)?;
        // Delaying the next read applies backpressure to the peer, which stays live meanwhile.
        if let Some(wait) = stream.bucket.take(ops, Instant::now()) {
            self.follower.metrics.throttled.inc();
            tokio::time::sleep(wait).await;
        }
        self.live = Some((stream.epoch, Instant::now()));
        Ok(())
    }

    /// Waits for the next message until the liveness timeout. Marks the stream as late if the message is overdue.
    async fn next(
        &self,
        messages: &mut Streaming<v1::WatchMessage>,
        last_message: Instant,
    ) -> Result<Result<Option<v1::WatchMessage>, tonic::Status>, tokio::time::error::Elapsed> {
        let next = messages.message();
        tokio::pin!(next);
        if let Ok(message) = tokio::time::timeout_at(last_message + WATCH_LATE_AFTER, &mut next).await {
            return Ok(message);
        }
        self.mark_late();
        tokio::time::timeout_at(last_message + WATCH_SILENCE_MAX, next).await
    }

    /// Applies one message. Returns the number of operations to charge to the peer's rate limit.
    fn apply(&self, stream: &mut Stream, message: v1::WatchMessage) -> Result<usize, CloseReason> {
        match message.message {
            Some(Message::Delta(delta)) if stream.snapshot.is_none() => {
                let ops = self.unpack(&delta.ops, unpack_log)?;
                let count = ops.len();
                self.ingest(stream.epoch, WatchInput::Delta { first_seq: delta.first_seq, ops })?;
                self.follower.metrics.operations_received.inc_by(count as u64);
                Ok(count)
            }
            Some(Message::Heartbeat(heartbeat)) => {
                let (clock_us, received) = (heartbeat.clock_us, &mut stream.heartbeats);
                received.add(self.peer, heartbeat).map_err(|error| refused(RefusedReason::Malformed, error))?;
                self.follower.observe_clock(self.peer, clock_us);
                self.ingest(stream.epoch, WatchInput::Heartbeat { hears: received.hears.clone() })?;
                self.follower.usability.heard(self.peer, received.usability.clone());
                if received.health.condition.is_some() {
                    (self.follower.on_report)(
                        Report { node_id: self.peer.0, epoch: stream.epoch.0, ..received.health.clone() },
                        clock_us,
                    );
                }
                Ok(0)
            }
            Some(Message::Snapshot(chunk)) => {
                if let ControlFlow::Break((seq, ops)) = self.add_chunk(stream, &chunk)? {
                    self.ingest(stream.epoch, WatchInput::Snapshot { seq, ops })?;
                    self.follower.metrics.snapshots_received.inc();
                }
                Ok(0)
            }
            Some(Message::Hello(_) | Message::Delta(_)) | None => Err(refused(RefusedReason::Malformed, "unexpected message")),
        }
    }

    /// Adds a chunk to the snapshot being received. Breaks with the complete snapshot after the last one.
    fn add_chunk(&self, stream: &mut Stream, chunk: &v1::WatchSnapshot) -> Result<ControlFlow<(u64, Vec<LogOp>)>, CloseReason> {
        let (seq, mut ops) = stream.snapshot.take().unwrap_or((chunk.seq, Vec::new()));
        if seq != chunk.seq {
            return Err(refused(RefusedReason::Malformed, "pieces of two snapshots"));
        }
        if ops.len() + chunk.ops.len() / PACKED_OP_LEN > CLAIMS_PER_OWNER_MAX {
            return Err(refused(RefusedReason::TooMany, format_args!("more than {CLAIMS_PER_OWNER_MAX} claims of one node")));
        }
        ops.append(&mut self.unpack(&chunk.ops, unpack_claims)?);
        if chunk.last {
            return Ok(ControlFlow::Break((seq, ops)));
        }
        if chunk.ops.is_empty() {
            return Err(refused(RefusedReason::Malformed, "an empty piece of a snapshot"));
        }
        stream.snapshot = Some((seq, ops));
        Ok(ControlFlow::Continue(()))
    }

    fn unpack(&self, packed: &[u8], unpack: fn(&[u8]) -> Result<Vec<LogOp>, UnpackError>) -> Result<Vec<LogOp>, CloseReason> {
        if packed.len() > WATCH_OPS_BYTES_MAX {
            return Err(refused(RefusedReason::TooMany, "more than 1 MiB of operations"));
        }
        let ops = unpack(packed).map_err(|error| refused(RefusedReason::Malformed, error))?;
        if self.follower.view.clock().is_implausible(&ops, micros((self.follower.clock)())) {
            return Err(refused(RefusedReason::TooFarAhead, "operations more than a year ahead of this node's clock"));
        }
        Ok(ops)
    }

    fn ingest(&self, epoch: Epoch, input: WatchInput) -> Result<(), IngestError> {
        self.follower.view.ingest_watch(self.peer, epoch, input, Instant::now().into_std())
    }

    /// Marks the stream as live but overdue.
    fn mark_late(&self) {
        if let Some((epoch, _)) = self.live {
            self.follower.view.mark_late(self.peer, epoch);
        }
    }

    /// Marks the stream as no longer live.
    fn mark_down(&mut self) {
        let Some((epoch, _)) = self.live.take() else { return };
        self.follower.levels.silent(self.peer);
        self.follower.metrics.streams_live.dec();
        tracing::info!(peer = %self.peer, "watch stream is no longer live");
        if let Err(error) = self.ingest(epoch, WatchInput::Down) {
            // Raft has already reported a newer process of the peer, which invalidated this one's claims.
            tracing::debug!(peer = %self.peer, %error, "the stream was of an old process");
        }
    }
}

/// A token bucket for operations that may go negative: a message is always accepted whole, and the delay after it repays the
/// debt.
#[derive(Debug)]
pub(crate) struct OpsBucket(TokenBucket);

impl OpsBucket {
    pub(crate) fn new(now: Instant) -> Self {
        Self(TokenBucket::new(OPS_RATE, now.into_std()))
    }

    /// Charges `ops` operations. Returns how long to wait, if at all.
    pub(crate) fn take(&mut self, ops: usize, now: Instant) -> Option<Duration> {
        Some(self.0.spend(ops as u64, now.into_std())).filter(|wait| !wait.is_zero())
    }
}

/// Returns between half and all of the next backoff delay. `jitter` is in 0..1.
fn redial_delay(backoff: &mut Backoff, jitter: f64) -> Duration {
    backoff.next_delay().mul_f64(0.5 + 0.5 * jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_from_50_ms_to_1_s_and_start_over() {
        let mut backoff = REDIAL;
        let waits: Vec<_> = (0..7).map(|_| redial_delay(&mut backoff, 1.0).as_millis()).collect();
        assert_eq!(waits, [50, 100, 200, 400, 800, 1000, 1000]);
        assert_eq!(redial_delay(&mut backoff, 0.0).as_millis(), 500);
        backoff.reset();
        assert_eq!(redial_delay(&mut backoff, 0.0).as_millis(), 25);
    }
}

//! Produces one follower's stream of this node's owner log.
//!
//! Messages are built only when the transport polls for them. A slow follower therefore needs no queue, only its position in the
//! log, and operations are batched only while the follower is busy.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::presence::{PACKED_OP_LEN, pack_log};
use causeway_rpc::v1;
use causeway_rpc::v1::watch_message::Message;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::heartbeat::State;
use super::{WATCH_HEARTBEAT_INTERVAL, WATCH_OPS_BYTES_MAX, WatchMetrics, micros};
use crate::base::config::WallClock;
use crate::base::level::LEVEL_KNOWN;
use crate::base::reports::Known;
use crate::base::ticker::Ticker;
use crate::base::usability::{SelfReport, UsabilityBoard};
use crate::presence::view::Cursor;
use crate::presence::{OwnerLog, OwnerSnapshot};

/// Maximum size of a delta's operations. Small enough not to delay a heartbeat for long on a slow path.
const DELTA_BYTES_MAX: usize = 256 << 10;
/// Maximum size of the claims in one chunk of a snapshot.
const CHUNK_BYTES_MAX: usize = WATCH_OPS_BYTES_MAX / PACKED_OP_LEN * PACKED_OP_LEN;

/// Minimum time between heartbeats that report a change, multiplied by the number of live peers.
///
/// A change at one node changes every other node's list of live peers. Without this limit, a fleet that is forming or overloaded
/// would send a number of messages that is cubic in its size.
const SPACING_PER_PEER: Duration = Duration::from_millis(15);

/// What comes next on the stream.
enum Phase {
    Hello,
    Snapshot { snapshot: OwnerSnapshot, sent: usize },
    Deltas,
}

pub(super) struct Publisher {
    log: OwnerLog,
    last_seq: watch::Receiver<u64>,
    live: watch::Receiver<Arc<[NodeId]>>,
    usability: watch::Receiver<Arc<SelfReport>>,
    health: watch::Receiver<Option<Arc<Known>>>,
    /// Whether the follower accepts heartbeats that omit what is unchanged since `last`.
    changes_only: bool,
    last: Option<State>,
    clock: WallClock,
    metrics: WatchMetrics,
    cancel: CancellationToken,
    phase: Phase,
    resumed: bool,
    next_seq: u64,
    ticker: Ticker,
    heartbeat_due: Instant,
    /// The earliest time at which a change of the live peers or of the health report may trigger a heartbeat.
    news_due: Instant,
}

impl Publisher {
    #[expect(clippy::too_many_arguments, reason = "the service passes its parts")]
    pub(super) fn new(
        log: OwnerLog,
        live: watch::Receiver<Arc<[NodeId]>>,
        board: &UsabilityBoard,
        clock: WallClock,
        ticker: Ticker,
        metrics: WatchMetrics,
        cancel: CancellationToken,
        cursor: Cursor,
        changes_only: bool,
    ) -> Self {
        let own = log.identity();
        let same_process = (cursor.epoch, cursor.boot_id) == (own.epoch, own.boot_id);
        let resumed = same_process && log.ops_from(cursor.next_seq, 0).is_ok();
        let last_seq = log.subscribe();
        let heartbeat_due = ticker.next(WATCH_HEARTBEAT_INTERVAL);
        let next_seq = cursor.next_seq;
        Self {
            log,
            last_seq,
            live,
            usability: board.subscribe(),
            health: board.health.subscribe(),
            changes_only,
            last: None,
            clock,
            metrics,
            cancel,
            phase: Phase::Hello,
            resumed,
            next_seq,
            ticker,
            heartbeat_due,
            news_due: Instant::now(),
        }
    }

    /// Waits for the next message. Returns `None` when the stream must close.
    pub(super) async fn next(&mut self) -> Option<v1::WatchMessage> {
        loop {
            if self.cancel.is_cancelled() {
                return None;
            }
            if let Some(message) = self.ready() {
                return Some(v1::WatchMessage { message: Some(message) });
            }
            // All branches are cancel safe. A closed channel means that the node is shutting down.
            let alive = tokio::select! {
                () = self.cancel.cancelled() => false,
                changed = self.last_seq.changed() => changed.is_ok(),
                changed = self.live.changed() => {
                    self.heartbeat_due = self.heartbeat_due.min(self.news_due);
                    changed.is_ok()
                }
                changed = self.health.changed(), if self.changes_only => {
                    self.heartbeat_due = self.heartbeat_due.min(self.news_due);
                    changed.is_ok()
                }
                changed = self.usability.changed() => {
                    self.heartbeat_due = Instant::now();
                    changed.is_ok()
                }
                () = tokio::time::sleep_until(self.heartbeat_due) => true,
            };
            if !alive {
                return None;
            }
        }
    }

    /// The next message, if one is ready without waiting.
    fn ready(&mut self) -> Option<Message> {
        match &mut self.phase {
            Phase::Hello => {
                let message = self.hello();
                self.phase = if self.resumed { Phase::Deltas } else { self.snapshot() };
                return Some(message);
            }
            Phase::Snapshot { snapshot, sent } => {
                let end = snapshot.packed.len().min(*sent + CHUNK_BYTES_MAX);
                let ops = snapshot.packed.slice(*sent..end);
                let (seq, last) = (snapshot.seq, end == snapshot.packed.len());
                *sent = end;
                if last {
                    self.next_seq = seq + 1;
                    self.phase = Phase::Deltas;
                    self.metrics.snapshots_sent.inc();
                }
                return Some(Message::Snapshot(v1::WatchSnapshot { seq, ops, last }));
            }
            Phase::Deltas => {}
        }
        if Instant::now() >= self.heartbeat_due {
            return Some(self.heartbeat());
        }
        let last_seq = *self.last_seq.borrow_and_update();
        match self.log.ops_from(self.next_seq, DELTA_BYTES_MAX) {
            Ok(batch) if batch.ops.is_empty() => {
                debug_assert!(self.next_seq > last_seq, "everything announced is in the log");
                None
            }
            Ok(batch) => {
                self.next_seq = batch.next_seq();
                self.metrics.operations_sent.inc_by(batch.ops.len() as u64);
                Some(Message::Delta(v1::WatchDelta { first_seq: batch.first_seq, ops: pack_log(&batch.ops) }))
            }
            Err(_) => {
                self.phase = self.snapshot();
                self.ready()
            }
        }
    }

    fn snapshot(&self) -> Phase {
        Phase::Snapshot { snapshot: self.log.snapshot(), sent: 0 }
    }

    fn hello(&self) -> Message {
        let own = self.log.identity();
        Message::Hello(v1::WatchHello {
            node_id: own.node.0,
            epoch: own.epoch.0,
            boot_id: own.boot_id.0.to_vec().into(),
            clock_us: micros((self.clock)()),
            resumed: self.resumed,
            feature_level: LEVEL_KNOWN,
        })
    }

    fn heartbeat(&mut self) -> Message {
        self.heartbeat_due = self.ticker.next(WATCH_HEARTBEAT_INTERVAL);
        let state = State {
            hears: Arc::clone(&self.live.borrow_and_update()),
            usability: Arc::clone(&self.usability.borrow_and_update()),
            health: self.health.borrow_and_update().clone().filter(|_| self.changes_only),
        };
        self.news_due = Instant::now() + SPACING_PER_PEER * state.hears.len() as u32;
        let (clock_us, seq, changes) = (micros((self.clock)()), self.log.last_seq(), state.since(self.last.as_ref()));
        self.last = self.changes_only.then_some(state);
        Message::Heartbeat(v1::WatchHeartbeat { clock_us, seq, ..changes })
    }
}

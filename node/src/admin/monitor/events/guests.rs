//! Records an event when clients start or stop using this node as a substitute for the node that they prefer.

use std::time::Duration;

use causeway_rpc::wire::monitor::Event;
use tokio::time::Instant;

use super::{EventLog, info};

/// How long a change must last to be recorded, so that clients that return quickly cause no event.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The minimum interval between two recorded starts, so that a client that comes and goes does not
/// fill the log.
const START_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Guests {
    /// Whether the node has displaced clients, according to the last event.
    has_any: bool,
    /// Since when the actual state has differed from `has_any`.
    differs_since: Option<Instant>,
    started_at: Option<Instant>,
}

impl Guests {
    /// Processes the current number of displaced clients.
    pub(super) fn look(&mut self, log: &EventLog, count: u64, now: Instant) {
        let has_any = count > 0;
        if has_any == self.has_any {
            self.differs_since = None;
            return;
        }
        let is_settled = now >= *self.differs_since.get_or_insert(now) + SETTLE_TIME;
        let is_too_soon = has_any && self.started_at.is_some_and(|at| now < at + START_INTERVAL);
        if !is_settled || is_too_soon {
            return;
        }
        self.has_any = has_any;
        self.differs_since = None;
        if has_any {
            self.started_at = Some(now);
        }
        let node = &log.node_name;
        let message = match count {
            0 => format!("no client uses node `{node}` as a substitute any more"),
            1 => format!("1 client uses node `{node}` as a substitute"),
            _ => format!("{count} clients use node `{node}` as a substitute"),
        };
        let code = if has_any { "began" } else { "ended" };
        log.record(Event { node: node.clone(), code: code.to_owned(), ..info("displacement", message) });
    }
}

//! Adds events to the fleet's event log when a `causeway link` process reports that it has changed the DERP map or restarted
//! Headscale.
//!
//! Every node has these reports, so several nodes may record the same change. To avoid duplicates, the event's ID (`origin` and
//! `sequence`) is derived from the change rather than from the recording process. Copies of the log then treat it as one event
//! when they merge, even after a partition.

use std::collections::VecDeque;
use std::time::Duration;

use causeway_proto::network::NetworkId;
use causeway_rpc::wire::monitor::Event;
use causeway_rpc::wire::tokens::MapChange;
use tokio::time::Instant;

use super::{EVENTS_MAX, EventLog, info, lacks};

/// The most such events that a node records per hour, so that a faulty `causeway link` cannot push everything else out of the
/// log.
const EVENTS_PER_HOUR_MAX: usize = 120;
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct MapChanges {
    /// The times at which this node recorded such events within the last hour.
    recorded: VecDeque<Instant>,
}

impl MapChanges {
    /// Records those of a network's `changes` that the log lacks.
    pub(super) fn look(&mut self, log: &EventLog, network: NetworkId, name: &str, changes: &[MapChange], now: Instant) {
        self.recorded.retain(|at| now < *at + HOUR);
        for event in changes.iter().map(|change| event(network, name, change)) {
            if self.recorded.len() < EVENTS_PER_HOUR_MAX && is_new(log, &event) {
                self.recorded.push_back(now);
                log.events.send_modify(|events| {
                    // Raising this number triggers an exchange of events with the peers, which may not have the report.
                    events.own_sequence += 1;
                    events.merge(vec![event]);
                });
            }
        }
    }
}

/// Whether to record `event`. A full log has dropped the events that are older than its first one, and must not add them again.
fn is_new(log: &EventLog, event: &Event) -> bool {
    let events = log.events.borrow();
    lacks(&events.cursor, event) && (events.all.len() < EVENTS_MAX || events.all[0].at_us < event.at_us)
}

fn event(network: NetworkId, name: &str, change: &MapChange) -> Event {
    let (kind, what) = if change.is_restart {
        ("headscale_restart", "Headscale was restarted")
    } else {
        ("map_change", "the DERP map was changed")
    };
    let event = info(kind, format!("network `{name}`: {what}: {}", change.text));
    Event {
        origin: format!("{:x}-{:x}-{}", network.0, change.at_us, u8::from(change.is_restart)),
        sequence: 1,
        // The clock of `causeway link` may be ahead, so do not date the event in the future.
        at_us: change.at_us.min(event.at_us),
        ..event
    }
}

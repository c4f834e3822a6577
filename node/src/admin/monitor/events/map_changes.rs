//! Turns the map changes and restarts of Headscale that links report into events.
//!
//! Every node has the links' reports, and derives the same event from a change. The change itself is the event's origin, so copies
//! of the log merge it like any event that both already have, even after a partition.

use std::collections::VecDeque;
use std::time::Duration;

use causeway_proto::network::NetworkId;
use causeway_rpc::wire::monitor::Event;
use causeway_rpc::wire::tokens::MapChange;
use tokio::time::Instant;

use super::{EVENTS_MAX, EventLog, info, lacks};

/// Keeps a faulty link from pushing everything else out of the log.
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
                    // Starts an exchange with the peers, which may not have the report.
                    events.own_sequence += 1;
                    events.merge(vec![event]);
                });
            }
        }
    }
}

/// Whether to record `event`. A full log has dropped the events before its first, and must not add them again.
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
        // The link's clock may be ahead.
        at_us: change.at_us.min(event.at_us),
        ..event
    }
}

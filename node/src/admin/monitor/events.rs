//! The fleet's event log. Each node has a full copy outside Raft, so that it also records the time without a quorum.
//!
//! Each event has an `origin`, normally the ID of the process that recorded it, and a sequence number within that origin. Nodes
//! exchange events without gaps, so a cursor with the highest number of each origin describes everything that a copy holds.

mod guests;
mod map_changes;
mod observer;
mod replication;
mod store;
mod webhook;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use causeway_rpc::wire::monitor::{Cursor, Event, EventPage, ListEventsRequest};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::base::lifecycle::clock::wall_clock_us;
use crate::base::lifecycle::job::Job;
pub(super) use observer::observe;
pub(super) use replication::replicate;
pub(crate) use webhook::{Webhook, WebhookUrl};

/// The most events that are kept. The oldest are dropped first.
const EVENTS_MAX: usize = 4_000;
/// The longest text field, in bytes.
const TEXT_LEN_MAX: usize = 512;
/// The largest message, enough for a full log with the longest texts.
pub(super) const PAGE_LEN_MAX: usize = 24 << 20;
/// An identical failure of an operator's action is not recorded again within this time, so that a retrying command logs it once.
const REPEAT_US: u64 = 60_000_000;

#[derive(Debug, Default)]
struct Events {
    /// All events, ordered by time.
    all: Vec<Event>,
    cursor: Cursor,
    /// The number of this process's last event.
    own_sequence: u64,
}

fn lacks(cursor: &Cursor, event: &Event) -> bool {
    cursor.sequences.get(&event.origin).is_none_or(|highest| event.sequence > *highest)
}

fn raise(cursor: &mut Cursor, origin: &str, sequence: u64) {
    let highest = cursor.sequences.entry(origin.to_owned()).or_default();
    *highest = sequence.max(*highest);
}

fn shortened(mut event: Event) -> Event {
    let Event { origin, kind, severity, code, node, message, operator, recorded_by, subject, state, sequence: _, at_us: _ } =
        &mut event;
    for text in [origin, kind, severity, code, node, message, operator, recorded_by, subject, state] {
        text.truncate(text.floor_char_boundary(TEXT_LEN_MAX));
    }
    event
}

impl Events {
    /// The newest events that `request` selects and `cursor` lacks, oldest first. Advances `cursor` past all events of this copy.
    fn take_newest(&self, request: &ListEventsRequest, cursor: &mut Cursor) -> Vec<Event> {
        let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let recent = self.all.iter().rev().take_while(|event| event.at_us >= request.since_us);
        let mut events: Vec<Event> = recent.filter(|event| lacks(cursor, event)).take(limit).cloned().collect();
        events.reverse();
        // Only raise the cursor, because the caller may have got it from a node that is ahead of this one.
        self.cursor.sequences.iter().for_each(|(origin, sequence)| raise(cursor, origin, *sequence));
        events
    }

    /// Returns whether any of `events` is new.
    fn merge(&mut self, events: Vec<Event>) -> bool {
        let new: Vec<Event> = events.into_iter().map(shortened).filter(|event| lacks(&self.cursor, event)).collect();
        if new.is_empty() {
            return false;
        }
        new.iter().for_each(|event| raise(&mut self.cursor, &event.origin, event.sequence));
        self.all.extend(new);
        self.all.sort_by(|a, b| (a.at_us, &a.origin, a.sequence).cmp(&(b.at_us, &b.origin, b.sequence)));
        if self.all.len() > EVENTS_MAX {
            self.all.drain(..self.all.len() - EVENTS_MAX);
            let origins: HashSet<&String> = self.all.iter().map(|event| &event.origin).collect();
            self.cursor.sequences.retain(|origin, _| origins.contains(origin));
        }
        true
    }
}

/// This node's copy of the log.
#[derive(Debug)]
pub(crate) struct EventLog {
    node_name: String,
    origin: String,
    file: PathBuf,
    pub(super) saving: Job,
    events: watch::Sender<Events>,
}

impl EventLog {
    /// Loads the stored events, and records the start of this process. Blocks.
    pub(crate) fn open(data_dir: &Path, node_name: &str) -> Self {
        let (file, origin) = (data_dir.join(store::FILE_NAME), format!("{:016x}", rand::random::<u64>()));
        let log =
            Self { node_name: node_name.to_owned(), origin, saving: Job::saving(&file), file, events: watch::Sender::default() };
        log.merge(store::load(&log.file));
        let message = format!("node `{node_name}` started, with version {}", crate::VERSION);
        log.record(Event { node: node_name.to_owned(), ..info("started", message) });
        log
    }

    /// Records what an operator asked for, and why that failed if it did. `node` is empty if it concerns the whole fleet.
    pub(crate) fn record_action(&self, operator: &str, node: &str, action: &str, details: &str, failure: Option<&str>) {
        let asked = action.replace('_', " ") + if details.is_empty() { "" } else { ": " } + details;
        let event =
            Event { code: action.to_owned(), node: node.to_owned(), operator: operator.to_owned(), ..info("action", asked) };
        let Some(failure) = failure else { return self.record(event) };
        let message = format!("{}; failed: {failure}", event.message);
        let event = shortened(Event { severity: "warning".to_owned(), message, ..event });
        let is_repeat = {
            let events = self.events.borrow();
            let mut recent = events.all.iter().rev().take_while(|earlier| earlier.at_us.saturating_add(REPEAT_US) > event.at_us);
            recent.any(|earlier| earlier.message == event.message)
        };
        if !is_repeat {
            self.record(event);
        }
    }

    fn record(&self, event: Event) {
        self.events.send_modify(|events| {
            events.own_sequence += 1;
            let (origin, recorded_by) = (self.origin.clone(), self.node_name.clone());
            events.merge(vec![Event { origin, sequence: events.own_sequence, recorded_by, ..event }]);
        });
    }

    /// Adds the events of another copy.
    pub(super) fn merge(&self, events: Vec<Event>) {
        self.events.send_if_modified(|own| own.merge(events));
    }

    /// The events that `cursor` lacks, and the cursor of this copy.
    pub(super) fn after(&self, cursor: &Cursor) -> EventPage {
        let events = self.events.borrow();
        let lacking = events.all.iter().filter(|event| lacks(cursor, event));
        EventPage { events: lacking.cloned().collect(), cursor: Some(events.cursor.clone()) }
    }

    /// Implements the `ListEvents` RPC. If no event matches, waits up to `wait` for one.
    pub(super) async fn list(&self, request: &ListEventsRequest, wait: Duration) -> EventPage {
        let (mut changes, deadline) = (self.events.subscribe(), Instant::now() + wait);
        let mut cursor = request.after.clone().unwrap_or_default();
        loop {
            let events = self.events.borrow().take_newest(request, &mut cursor);
            if !events.is_empty() || timeout_at(deadline, changes.changed()).await.is_err() {
                return EventPage { events, cursor: Some(cursor) };
            }
        }
    }
}

/// An informational event with the current time.
fn info(kind: &str, message: String) -> Event {
    Event { at_us: wall_clock_us(), kind: kind.to_owned(), severity: "info".to_owned(), message, ..Event::default() }
}

#[cfg(test)]
mod tests;

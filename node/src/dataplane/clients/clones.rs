//! Detects cloned machines: raises an alarm when a key has live home connections both here and on another node for 30 s
//! (`docs/protocols/presence.md`).
//!
//! Clients get a Health frame. Routing is unaffected.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_control::presence::{CloneAlarm, CloneAlarmChange, PresenceView};
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;

use super::registry::Registry;

/// The interval between checks of an overlap, and the time that the local connection has to answer a ping.
const RECHECK: Duration = Duration::from_secs(5);

/// Shown by the client to its user.
const PROBLEM: &str = "this machine's relay key is also in use on another machine: one of them is a clone of the other";

/// Tracks the keys that have a home connection both here and on another node.
pub(super) struct CloneWatch {
    registry: Arc<Registry>,
    view: Arc<PresenceView>,
    own: NodeId,
    alarm: CloneAlarm,
    /// When each such key's local connections were last pinged. A client may be idle for hours, so only its answer distinguishes
    /// a clone from a half-open connection.
    asked: BTreeMap<NodePublic, Instant>,
    recheck_at: Option<Instant>,
}

impl CloneWatch {
    pub(super) fn new(registry: Arc<Registry>, view: Arc<PresenceView>, own: NodeId) -> Self {
        Self { registry, view, own, alarm: CloneAlarm::default(), asked: BTreeMap::new(), recheck_at: None }
    }

    /// Starts or stops tracking `key` after a change to its claims.
    pub(super) fn look_at(&mut self, key: NodePublic, now: Instant) {
        if !(self.registry.is_home(&key) && self.is_home_elsewhere(&key)) {
            if self.asked.remove(&key).is_some() {
                self.observe(key, false, now);
            }
            return;
        }
        let Entry::Vacant(asked) = self.asked.entry(key) else { return };
        asked.insert(now);
        self.recheck_at.get_or_insert(now + RECHECK);
        self.registry.probe_home(&key);
        self.observe(key, true, now);
    }

    /// Rechecks every overlap, and raises the alarm for those that have persisted.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.recheck_at = None;
        let keys: Vec<NodePublic> = self.asked.keys().copied().collect();
        for key in keys {
            // Re-read the key's claims, because the loss or return of a whole node produces no event for each of its claims.
            self.look_at(key, now);
            let Some(asked_at) = self.asked.get_mut(&key) else { continue };
            self.recheck_at = Some(now + RECHECK);
            // A connection that was pinged between two checks has until the second one to answer.
            if now >= *asked_at + RECHECK {
                let asked_at = std::mem::replace(asked_at, now);
                self.observe(key, self.registry.is_home_heard_since(&key, asked_at), now);
                self.registry.probe_home(&key);
            }
        }
        let changes = self.alarm.handle_timeout(now);
        self.report(changes);
    }

    fn observe(&mut self, key: NodePublic, overlaps: bool, now: Instant) {
        let change = self.alarm.observe(key, overlaps, now);
        self.report(change);
    }

    /// When to call [`Self::handle_timeout`] next.
    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.recheck_at
    }

    fn is_home_elsewhere(&self, key: &NodePublic) -> bool {
        let counts = |claim: &causeway_control::presence::Candidate| {
            claim.node != self.own && claim.home && claim.is_usable() && claim.validity.is_live()
        };
        self.view.claims(&(*key).into()).iter().any(counts)
    }

    fn report(&self, changes: impl IntoIterator<Item = CloneAlarmChange>) {
        for change in changes {
            let (key, problem) = match change {
                CloneAlarmChange::Raised(key) => (key, Some(PROBLEM)),
                CloneAlarmChange::Cleared(key) => (key, None),
            };
            let (raised, machine) =
                (problem.is_some(), self.registry.with_active(&key, |active| active.meter.machine()).flatten());
            tracing::warn!(client = %key, machine = machine.as_ref().map(|machine| &*machine.name), raised, "clone alarm");
            self.registry.metrics().clone_alarm(raised);
            self.registry.notify_key(key, problem);
        }
    }
}

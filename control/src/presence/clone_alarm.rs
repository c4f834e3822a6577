//! Detects cloned client keys: two responsive connections that both claim to be a key's home for 30 s. Routing is not affected.
//!
//! Each node checks the keys that it holds. It confirms its own connection by probing it, and treats another node's home claim as
//! confirmed while the claim is valid and that node's watch stream is live.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;

/// How long two home claims must overlap before the alarm is raised.
pub(crate) const CLONE_ALARM_AFTER: Duration = Duration::from_secs(30);
/// Maximum number of keys tracked: as many as a node may claim.
pub(crate) const SUSPECTS_MAX: usize = super::CLIENTS_PER_OWNER_MAX;

/// A change in the alarm state of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloneAlarmChange {
    /// The caller should notify the client, and count and log the alarm.
    Raised(NodePublic),
    /// The overlap ended after an alarm.
    Cleared(NodePublic),
}

/// Tracks how long the home claims of each key have overlapped.
#[derive(Debug, Default)]
pub struct CloneAlarm {
    /// When the overlap began, and whether the alarm has been raised.
    suspects: BTreeMap<NodePublic, (Instant, bool)>,
}

impl CloneAlarm {
    /// Records whether `key` currently has both a confirmed home connection here and a confirmed home claim elsewhere.
    pub fn observe(&mut self, key: NodePublic, overlaps: bool, now: Instant) -> Option<CloneAlarmChange> {
        if !overlaps {
            let (_, raised) = self.suspects.remove(&key)?;
            return raised.then_some(CloneAlarmChange::Cleared(key));
        }
        if self.suspects.len() < SUSPECTS_MAX {
            self.suspects.entry(key).or_insert((now, false));
        }
        None
    }

    /// Raises the alarm for every overlap that has lasted long enough.
    pub fn handle_timeout(&mut self, now: Instant) -> Vec<CloneAlarmChange> {
        let mut changes = Vec::new();
        for (key, (since, raised)) in &mut self.suspects {
            if !*raised && now >= *since + CLONE_ALARM_AFTER {
                *raised = true;
                changes.push(CloneAlarmChange::Raised(*key));
            }
        }
        changes
    }

    /// When to call [`Self::handle_timeout`] next, and the timer's name.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let waiting = self.suspects.values().filter(|(_, raised)| !raised);
        waiting.map(|(since, _)| (*since + CLONE_ALARM_AFTER, "clone alarm")).min()
    }

    /// The number of keys whose alarm is raised.
    #[must_use]
    pub fn raised(&self) -> usize {
        self.suspects.values().filter(|(_, raised)| *raised).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const K: NodePublic = NodePublic::from_bytes([7; 32]);

    #[test]
    fn raised_once_after_30_s_without_a_break_and_cleared_once() {
        let start = Instant::now();
        let mut alarm = CloneAlarm::default();
        assert_eq!(alarm.observe(K, true, start), None);
        assert_eq!(alarm.observe(K, false, start + CLONE_ALARM_AFTER / 2), None, "no alarm, nothing to clear");
        let again = start + CLONE_ALARM_AFTER;
        assert_eq!(alarm.observe(K, true, again), None);
        assert!(alarm.handle_timeout(again + CLONE_ALARM_AFTER / 2).is_empty());
        let due = again + CLONE_ALARM_AFTER;
        assert_eq!(alarm.poll_timeout(), Some((due, "clone alarm")));
        assert_eq!(alarm.observe(K, true, due), None, "seeing it again does not start it over");
        assert_eq!(alarm.handle_timeout(due), [CloneAlarmChange::Raised(K)]);
        assert!(alarm.handle_timeout(due).is_empty());
        assert_eq!(alarm.raised(), 1);
        assert_eq!(alarm.observe(K, false, due), Some(CloneAlarmChange::Cleared(K)));
        assert_eq!((alarm.raised(), alarm.poll_timeout()), (0, None));
    }
}

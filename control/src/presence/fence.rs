//! The failure detector of the Raft leader, which receives a heartbeat from every node.
//!
//! To *fence* a silent node is to record in Raft that its claims (the client keys connected to it) are invalid. The node is not
//! stopped.
//!
//! Performs no I/O. Proposals may be lost, so they are retried.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use causeway_proto::id::{Epoch, NodeId};

use super::command::Command;
use super::table::TableOwner;

/// How often nodes send a heartbeat to the leader.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// A node is fenced after this long without a heartbeat.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(6);
/// A fenced node's claims are deleted after this long.
pub(crate) const DROP_AFTER: Duration = Duration::from_secs(600);
/// A proposal is retried if it has not taken effect after this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A node's state in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// Its highest known epoch.
    pub epoch: Epoch,
    /// Whether that epoch is fenced.
    pub fenced: bool,
    /// Whether its claims have been deleted.
    pub dropped: bool,
}

impl Member {
    /// Builds a member from its entry in the table.
    #[must_use]
    pub fn of_table(node: NodeId, owner: &TableOwner) -> Self {
        Self { node, epoch: owner.epoch, fenced: owner.is_fenced(), dropped: owner.dropped }
    }
}

#[derive(Debug)]
struct Monitored {
    member: Member,
    last_heartbeat: Instant,
    /// When the fence took effect, as far as this leader knows; `None` without a fence.
    fenced_at: Option<Instant>,
    proposed_at: Option<Instant>,
}

/// Decides which nodes to fence or unfence, and whose claims to delete. Idle unless this node is the leader.
#[derive(Debug, Default)]
pub struct FenceMonitor {
    monitored: BTreeMap<NodeId, Monitored>,
    leading: bool,
}

impl FenceMonitor {
    /// Starts monitoring, because this node has become the leader. Every member gets a full timeout.
    pub fn became_leader(&mut self, members: impl IntoIterator<Item = Member>, now: Instant) {
        self.leading = true;
        self.monitored.clear();
        for member in members {
            self.monitor(member, now);
        }
    }

    /// Stops monitoring, because this node is no longer the leader.
    pub fn lost_leadership(&mut self) {
        self.leading = false;
        self.monitored.clear();
    }

    /// Updates a member from the replicated state, after it has joined or a proposed command has taken effect.
    pub fn applied(&mut self, member: Member, now: Instant) {
        if !self.leading {
            return;
        }
        match self.monitored.get_mut(&member.node) {
            None => self.monitor(member, now),
            Some(monitored) => {
                let (was, is) = (monitored.member, member);
                if (was.fenced, was.dropped) != (is.fenced, is.dropped) {
                    monitored.proposed_at = None;
                    monitored.fenced_at = is.fenced.then(|| monitored.fenced_at.unwrap_or(now));
                }
                // A heartbeat may have shown a newer epoch than the table has.
                monitored.member = Member { epoch: was.epoch.max(is.epoch), ..is };
            }
        }
    }

    /// Stops monitoring a node that has left the fleet.
    pub fn forget(&mut self, node: NodeId) {
        self.monitored.remove(&node);
    }

    /// Records a heartbeat, unless it is from an earlier epoch. The leader must also record its own.
    pub fn heartbeat(&mut self, node: NodeId, epoch: Epoch, now: Instant) {
        if let Some(monitored) = self.monitored.get_mut(&node).filter(|monitored| monitored.member.epoch <= epoch) {
            monitored.member.epoch = epoch;
            monitored.last_heartbeat = monitored.last_heartbeat.max(now);
        }
    }

    /// The commands to propose now.
    pub fn handle_timeout(&mut self, now: Instant) -> Vec<Command> {
        let mut commands = Vec::new();
        for monitored in self.monitored.values_mut() {
            monitored.restart_drop_timer(now);
            let Some((due, command)) = monitored.next() else { continue };
            if due <= now {
                monitored.proposed_at = Some(now);
                commands.push(command);
            }
        }
        commands
    }

    /// When to call [`Self::handle_timeout`] next, and the timer's name.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let next = self.monitored.values().filter_map(|monitored| Some(monitored.next()?.0)).min();
        next.map(|due| (due, "fence"))
    }

    fn monitor(&mut self, member: Member, now: Instant) {
        let fenced_at = member.fenced.then_some(now);
        // A fenced member stays fenced until it sends a heartbeat. Any other is presumed alive.
        let last_heartbeat = if member.fenced { now.checked_sub(SILENCE_MAX).unwrap_or(now) } else { now };
        self.monitored.insert(member.node, Monitored { member, last_heartbeat, fenced_at, proposed_at: None });
    }
}

impl Monitored {
    /// If a fenced node sent a heartbeat but timed out again before it was unfenced, restarts its drop timer from that heartbeat.
    fn restart_drop_timer(&mut self, now: Instant) {
        if self.fenced_at.is_some_and(|fenced_at| self.last_heartbeat > fenced_at) && now >= self.last_heartbeat + SILENCE_MAX {
            self.fenced_at = Some(self.last_heartbeat);
        }
    }

    /// The next command for this node, and when it is due.
    fn next(&self) -> Option<(Instant, Command)> {
        let Member { node, epoch, dropped, .. } = self.member;
        let (due, command) = match self.fenced_at {
            None => (self.last_heartbeat + SILENCE_MAX, Command::Fence { node, epoch }),
            Some(fenced_at) if self.last_heartbeat > fenced_at => (self.last_heartbeat, Command::Unfence { node, epoch }),
            Some(_) if dropped => return None,
            Some(fenced_at) => (fenced_at + DROP_AFTER, Command::DropFenced { node, epoch }),
        };
        Some((self.proposed_at.map_or(due, |proposed_at| due.max(proposed_at + RETRY_AFTER)), command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const X: NodeId = NodeId(7);
    const E1: Epoch = Epoch(1);

    fn member(fenced: bool, dropped: bool) -> Member {
        Member { node: X, epoch: E1, fenced, dropped }
    }

    fn leader(fenced: bool, now: Instant) -> FenceMonitor {
        let mut monitor = FenceMonitor::default();
        monitor.became_leader([member(fenced, false)], now);
        monitor
    }

    fn after(start: Instant, seconds: u64) -> Instant {
        start + Duration::from_secs(seconds)
    }

    #[test]
    fn a_silent_node_is_fenced_after_6_s_heard_again_is_unfenced_and_dropped_after_10_min() {
        let start = Instant::now();
        let mut monitor = leader(false, start);
        monitor.heartbeat(X, E1, after(start, 2));
        assert!(monitor.handle_timeout(after(start, 7)).is_empty());
        assert_eq!(monitor.poll_timeout(), Some((after(start, 8), "fence")));
        assert_eq!(monitor.handle_timeout(after(start, 8)), [Command::Fence { node: X, epoch: E1 }]);
        monitor.applied(member(true, false), after(start, 8));
        monitor.heartbeat(X, E1, after(start, 20));
        assert_eq!(monitor.handle_timeout(after(start, 20)), [Command::Unfence { node: X, epoch: E1 }]);
        monitor.applied(member(false, false), after(start, 20));
        assert_eq!(monitor.handle_timeout(after(start, 26)), [Command::Fence { node: X, epoch: E1 }]);
        monitor.applied(member(true, false), after(start, 26));
        assert!(monitor.handle_timeout(after(start, 625)).is_empty());
        assert_eq!(monitor.handle_timeout(after(start, 626)), [Command::DropFenced { node: X, epoch: E1 }]);
        monitor.applied(member(true, true), after(start, 626));
        assert_eq!(monitor.poll_timeout(), None);
    }

    #[test]
    fn proposals_without_effect_are_repeated_but_not_in_a_loop() {
        let start = Instant::now();
        let mut monitor = leader(false, start);
        assert_eq!(monitor.handle_timeout(after(start, 6)).len(), 1);
        assert!(monitor.handle_timeout(after(start, 6)).is_empty());
        assert_eq!(monitor.handle_timeout(after(start, 7)).len(), 1);
    }

    #[test]
    fn being_told_the_same_again_does_not_speed_up_proposals() {
        let start = Instant::now();
        let mut monitor = leader(false, start);
        monitor.heartbeat(X, Epoch(2), start);
        assert_eq!(monitor.handle_timeout(after(start, 6)).len(), 1);
        monitor.applied(member(false, false), after(start, 6));
        assert!(monitor.handle_timeout(after(start, 6)).is_empty(), "the table has an older epoch, which is no news");
    }

    #[test]
    fn a_new_leader_grants_a_full_period_and_keeps_fences() {
        let start = Instant::now();
        assert!(leader(false, start).handle_timeout(start + SILENCE_MAX - Duration::from_millis(1)).is_empty());
        let mut monitor = leader(true, start);
        assert!(monitor.handle_timeout(after(start, 30)).is_empty(), "it was not heard: the fence stays");
        monitor.heartbeat(X, E1, after(start, 31));
        assert_eq!(monitor.handle_timeout(after(start, 31)), [Command::Unfence { node: X, epoch: E1 }]);
    }

    #[test]
    fn heard_for_a_moment_while_proposals_fail_does_not_drop_claims_early() {
        let start = Instant::now();
        let mut monitor = leader(true, start);
        monitor.heartbeat(X, E1, after(start, 599));
        assert_eq!(monitor.handle_timeout(after(start, 599)), [Command::Unfence { node: X, epoch: E1 }]);
        assert!(monitor.handle_timeout(after(start, 606)).is_empty());
        assert_eq!(monitor.poll_timeout(), Some((after(start, 599) + DROP_AFTER, "fence")));
    }

    #[test]
    fn heartbeats_of_an_old_process_prove_nothing_and_a_follower_fences_nobody() {
        let start = Instant::now();
        let mut monitor = leader(false, start);
        monitor.heartbeat(X, Epoch(2), after(start, 1));
        monitor.heartbeat(X, E1, after(start, 6));
        assert_eq!(monitor.handle_timeout(after(start, 7)), [Command::Fence { node: X, epoch: Epoch(2) }]);
        monitor.lost_leadership();
        monitor.heartbeat(X, E1, after(start, 8));
        monitor.applied(member(false, false), after(start, 8));
        assert_eq!(monitor.poll_timeout(), None);
    }
}

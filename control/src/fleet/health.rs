//! Determines whether each node is connected and follows the Raft log. This is the control plane's part of the
//! [evidence](super::evidence).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::Progress;

use super::{Fleet, clocks, now};
use crate::base::discovery::NodeEntry;
use crate::base::reports::{Contact, DialError, Known, have_diverged};
use crate::base::usability::SelfReport;
use crate::fleet::verdict::{Liveness, Log, Reach};
use crate::presence::clock::AHEAD_MAX_US;
use crate::raft::Group;
use crate::raft::history::{Branch, HistoryId, log_id_message};

/// A node lags if it has not applied an entry this long after it learned that the entry is committed.
const LAG_MAX: Duration = Duration::from_secs(10);

/// Why a node does not follow the log. Displays as the end of a sentence that begins with its name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RaftFault {
    #[error("is more than {} s behind the Raft log: check its disk, and that the leader can connect to it", LAG_MAX.as_secs())]
    Lag,
    #[error("{0}")]
    Other(String),
}

/// Detects this node's own Raft faults by comparing its progress with that of its peers.
#[derive(Debug, Default)]
pub(super) struct SelfCheck {
    /// The fleet and the history that the other fields refer to.
    log: (String, HistoryId),
    /// A log index that a peer has committed and this node must reach, and when this node learned of it.
    due: Option<(u64, Instant)>,
    diverged: Option<String>,
}

impl SelfCheck {
    pub(super) fn raft_fault(&mut self, fleet: &Fleet, group: &Group, own: &Progress) -> Option<RaftFault> {
        let log = (fleet.fleet_id(), fleet.consensus.history().id());
        if log != self.log {
            *self = Self { log, ..Self::default() };
        }
        let mut peers = fleet.peers_in_history();
        peers.retain(|peer| fleet.is_compatible_fleet(&peer.condition.fleet_id));
        if self.due.is_none_or(|(index, _)| own.applied_index >= index) {
            self.due = peers.iter().map(|peer| peer.progress.committed_index).max().map(|index| (index, now()));
        }
        let leader = peers.iter().find(|peer| peer.condition.leads && Some(peer.node) == group.leader);
        if let Some((leader, diverged)) = leader.and_then(|leader| Some((leader.node, have_diverged(own, &leader.progress)?))) {
            self.diverged = diverged.then(|| {
                format!(
                    "has different state from the leader, {}, at the same log index. Run `causeway node rejoin --accept-loss` on it, or evict the leader if all other nodes report this",
                    fleet.name_of(leader)
                )
            });
        }
        // Two logs that have forked cannot be compared, and the split has its own finding and remedy.
        if fleet.consensus.leader_behind().is_some() || peers.iter().any(|peer| peer.condition.ahead_of_leader) {
            (self.due, self.diverged) = (None, None);
        }
        let lags = self.due.is_some_and(|(index, since)| own.applied_index < index && now().duration_since(since) >= LAG_MAX);
        let stall = fleet.consensus.is_disk_stalled().then(|| {
            "cannot store Raft entries, because a sync of its disk does not finish. It keeps relaying: check the disk".to_owned()
        });
        fleet
            .consensus
            .outage()
            .or(stall)
            .or_else(|| self.diverged.clone())
            .map(RaftFault::Other)
            .or(lags.then_some(RaftFault::Lag))
    }
}

impl Fleet {
    /// A node's recent report, unless it comes from a process that a newer one has replaced.
    pub(crate) fn report_of(&self, node: NodeId) -> Option<Arc<Known>> {
        self.reports.of(node, now()).filter(|known| known.epoch >= self.view.cursor(node).epoch.0)
    }

    /// The reports of the other nodes that are on the same branch of the Raft log as this one.
    pub(super) fn peers_in_history(&self) -> Vec<Arc<Known>> {
        let (history, nodes) = (self.consensus.history().id(), self.directory.nodes());
        // Skip nodes that are in no fleet: their log may be left over from a fleet that was never fully formed.
        let reports =
            nodes.others().filter_map(|node| self.report_of(node.id())).filter(|known| !known.condition.fleet_id.is_empty());
        reports.filter(|known| known.condition.history.as_ref().is_some_and(|theirs| theirs.id() == history)).collect()
    }

    pub(crate) fn liveness(&self, node: NodeId) -> Liveness {
        Liveness { reach: self.reach(node), log: self.log_of(node) }
    }

    pub(crate) fn reach(&self, node: NodeId) -> Reach {
        if node == self.own.id() || self.view.hears(node) {
            Reach::Direct
        } else if !self.view.transits(node).is_empty() {
            Reach::Indirect
        } else if self.still_reports(node) {
            Reach::Undialable
        } else {
            Reach::Down
        }
    }

    /// Whether the reports of `node` show that it is running, although this node has no watch stream from it.
    pub(crate) fn still_reports(&self, node: NodeId) -> bool {
        // The last report of a node that has just died is still recent, but was made before its connections failed.
        self.report_of(node).is_some_and(|known| match self.dial_failure(node) {
            Some((_, since)) => known.made_at > since,
            // The node answers calls. If its clock is far ahead, it has no watch stream because its claims are refused.
            None => !known.condition.clock_fault.is_empty(),
        })
    }

    /// Whether `node` runs, cannot be dialled, and gets packets on the connections that it has dialled.
    pub(crate) fn has_reverse_link(&self, node: NodeId) -> bool {
        let is_up = self.reports.reverse_links.lock().contains(&node);
        is_up && (self.view.hears(node) || self.still_reports(node))
    }

    /// Whether the process that now runs as `node` has sent a report.
    pub(crate) fn has_current_report(&self, node: NodeId) -> bool {
        // Only a watch stream shows a restart at once. Without one, the predecessor's report stays recent for a few seconds.
        if self.view.hears(node) { self.report_of(node).is_some() } else { self.still_reports(node) }
    }

    /// What `node` last reported about its service: in its heartbeats or, without a watch stream, in its health report.
    pub(crate) fn service_report(&self, node: NodeId) -> Arc<SelfReport> {
        if self.reach(node) < Reach::Direct
            && let Some(findings) = self.report_of(node).and_then(|known| known.condition.findings.clone())
        {
            return Arc::new(SelfReport::from_findings(node, findings));
        }
        self.usability.of(node)
    }

    /// Whether both nodes run, and neither reports that it cannot send packets to the other.
    pub(crate) fn are_linked(&self, one: NodeId, other: NodeId) -> bool {
        [(one, other), (other, one)].into_iter().all(|(from, to)| {
            let reports_failure = |known: Arc<Known>| known.condition.failures.iter().any(|failure| failure.node_id == to.0);
            self.reach(from) > Reach::Down && !self.report_of(from).is_some_and(reports_failure)
        })
    }

    /// The address from which `node` connects, if it advertises another and cannot be dialled there.
    pub(super) fn other_address(&self, node: &NodeEntry) -> Option<IpAddr> {
        self.dial_failure(node.id())?;
        self.peers.other_address(node.id(), &node.record.mesh_addr)
    }

    /// The state of the Raft log of `node`. A release that sends no reports is assumed to follow the log.
    pub(super) fn log_of(&self, node: NodeId) -> Log {
        match (self.raft_fault(node), self.report_of(node).is_none_or(|known| known.condition.can_vote)) {
            (Some(_), false) => Log::Unusable,
            (Some(_), true) => Log::Faulty,
            (None, false) => Log::Empty,
            (None, true) => Log::Current,
        }
    }

    /// Why this node cannot connect to `node`, and since when.
    pub(crate) fn dial_failure(&self, node: NodeId) -> Option<(DialError, Instant)> {
        match self.reports.contact(node) {
            Some(Contact::Failed { error, since }) if !self.view.hears(node) => Some((error, since)),
            _ => None,
        }
    }

    /// Why this node cannot send packets directly to `node`.
    pub(super) fn link_failure(&self, node: NodeId) -> Option<String> {
        let dead_link = || {
            Some(format!("control messages pass, but the packet link is down: {}", self.reports.dead_links.lock().get(&node)?))
        };
        self.dial_failure(node).map(|(error, _)| error.to_string()).or_else(dead_link)
    }

    /// Whether this node has a report from `node`, or knows that it cannot get one.
    pub(super) fn has_been_tried(&self, node: NodeId) -> bool {
        let is_absent = self.dial_failure(node).is_some() && self.reach(node) < Reach::Indirect;
        node == self.own.id() || is_absent || self.report_of(node).is_some()
    }

    /// Another running node that reports being the leader and having a quorum.
    pub(crate) fn leader_elsewhere(&self) -> Option<NodeId> {
        self.peers_in_history()
            .iter()
            .find(|peer| peer.condition.leads && self.reach(peer.node) > Reach::Down)
            .map(|peer| peer.node)
    }

    /// Whether this node has applied every entry that a leader with a quorum reports as committed, including one of that leader's
    /// term.
    pub(crate) fn is_caught_up(&self) -> bool {
        let applied = self.consensus.machine().read(|state| state.last_applied).map(log_id_message);
        let mut reports = self.peers_in_history().into_iter().chain(self.report_of(self.own.id()));
        reports.find(|known| known.condition.leads).is_some_and(|leader| {
            let last = leader.progress.last_log;
            applied
                .zip(last)
                .is_some_and(|(applied, last)| applied.term == last.term && applied.index >= leader.progress.committed_index)
        })
    }

    /// Why `node` does not follow the log, as the end of a sentence that begins with its name.
    pub(crate) fn raft_fault(&self, node: NodeId) -> Option<String> {
        let stopped = (node == self.own.id()).then(|| self.consensus.outage()).flatten();
        let reported = || Some(self.report_of(node)?.condition.raft_fault.clone()).filter(|fault| !fault.is_empty());
        stopped.or_else(reported)
    }

    /// The members that refuse this node, or that it refuses, because of the mesh key.
    pub(crate) fn members_with_other_key(&self) -> Vec<(NodeId, DialError)> {
        let nodes = self.directory.nodes();
        let failures =
            nodes.others().filter(|node| node.admitted).filter_map(|node| Some((node.id(), self.dial_failure(node.id())?.0)));
        failures.filter(|(_, error)| matches!(error, DialError::MeshKey(_))).collect()
    }

    /// What is wrong with this node's clock, as the end of a sentence that begins with its name.
    pub(super) fn clock_fault(&self) -> Option<String> {
        let is_ahead = self.view.clock().highest_us() > self.fleet_time_us().saturating_add(AHEAD_MAX_US);
        let ahead =
            "has used a clock that was over 1 h ahead, so roaming clients are found late: restart it once its clock is right";
        clocks::fault(&self.clock_offsets()).or_else(|| (is_ahead && self.directory.nodes().len() > 1).then(|| ahead.to_owned()))
    }

    /// The clock offset of each member that answers: its clock minus this node's, in microseconds.
    fn clock_offsets(&self) -> Vec<i64> {
        let nodes = self.directory.nodes();
        let offset = |contact| if let Contact::Answered { clock_offset_us } = contact { Some(clock_offset_us) } else { None };
        nodes.others().filter(|node| node.admitted).filter_map(|node| offset(self.reports.contact(node.id())?)).collect()
    }
}

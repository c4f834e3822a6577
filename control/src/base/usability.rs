//! The faults and warnings that each node reports about itself in its heartbeats. Clients can use a node that reports no fault.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::{Code, Finding, Severity, Subject};
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::wire::peer;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::base::reports::Known;
use crate::presence::OWNERS_MAX;

/// How many faults, and how many warnings, of a peer are kept.
const FINDINGS_MAX: usize = 8;
/// Maximum length, in characters, of a text that is kept from a peer's report.
const TEXT_LEN_MAX: usize = 512;
/// How many connection strings of a peer are kept.
const DOORS_MAX: usize = 16;

/// A node's client connection strings, by protocol.
pub type Published = BTreeMap<String, String>;

/// A node's report about itself.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SelfReport {
    /// Why clients cannot use the node.
    pub(crate) faults: Vec<Finding>,
    /// How its service is degraded although it accepts connections.
    pub(crate) warnings: Vec<Finding>,
    pub(crate) doors: Published,
    /// Its maintenance lease, if the fleet's feature level is too low to store it in Raft, or if it holds one while serving.
    pub(crate) lease: Option<v1::Lease>,
    /// It has begun a graceful shutdown.
    pub(crate) is_stopping: bool,
}

impl SelfReport {
    /// The report in a heartbeat of `peer`, cut to a bounded size.
    pub(crate) fn from_heartbeat(peer: NodeId, heartbeat: v1::WatchHeartbeat) -> Self {
        let findings = |reported: &[v1::ReportedFinding], fallback: Code| -> Vec<Finding> {
            let finding = |v1::ReportedFinding { code, message, .. }: &v1::ReportedFinding| {
                let (code, message) =
                    Code::named(code).map_or_else(|| (fallback, format!("{code}: {message}")), |code| (code, message.clone()));
                code.of_node(peer, message.chars().take(TEXT_LEN_MAX).collect())
            };
            reported.iter().take(FINDINGS_MAX).map(finding).collect()
        };
        let mut warnings = findings(&heartbeat.warning_findings, Code::NodeWarning);
        for (warning, reported) in warnings.iter_mut().zip(&heartbeat.warning_findings) {
            warning.severity = if reported.is_failure { Severity::Failure } else { Severity::Warning };
        }
        let is_short = |one: &str, other: &str| one.len().max(other.len()) <= TEXT_LEN_MAX;
        let lease = heartbeat.lease.filter(|lease| is_short(&lease.why, &lease.rollout_version));
        Self {
            faults: findings(&heartbeat.fault_findings, Code::NodeNotServing),
            warnings,
            doors: heartbeat.doors.into_iter().filter(|(name, address)| is_short(name, address)).take(DOORS_MAX).collect(),
            lease: lease.map(|lease| v1::Lease { node_id: peer.0, ..lease }),
            is_stopping: heartbeat.stopping,
        }
    }

    /// The findings in a health report of `peer`, cut to a bounded size.
    pub(crate) fn from_findings(peer: NodeId, peer::OwnFindings { faults, warnings }: peer::OwnFindings) -> Self {
        Self::from_heartbeat(
            peer,
            v1::WatchHeartbeat { fault_findings: faults, warning_findings: warnings, ..Default::default() },
        )
    }

    /// This report's findings in wire format, limited to the number that peers keep.
    pub(crate) fn to_findings(&self) -> peer::OwnFindings {
        let typed = |finding: &Finding| v1::ReportedFinding {
            code: finding.code.entry().name.to_owned(),
            message: finding.message.clone(),
            is_failure: finding.severity == Severity::Failure,
        };
        peer::OwnFindings {
            faults: self.faults.iter().take(FINDINGS_MAX).map(typed).collect(),
            warnings: self.warnings.iter().take(FINDINGS_MAX).map(typed).collect(),
        }
    }

    /// A heartbeat with only this report.
    pub(crate) fn to_heartbeat(&self) -> v1::WatchHeartbeat {
        let findings = self.to_findings();
        v1::WatchHeartbeat {
            fault_findings: findings.faults,
            warning_findings: findings.warnings,
            doors: self.doors.clone(),
            lease: self.lease.clone(),
            stopping: self.is_stopping,
            ..Default::default()
        }
    }
}

/// The latest report of every node.
#[derive(Debug)]
pub struct UsabilityBoard {
    this: NodeId,
    own: watch::Sender<Arc<SelfReport>>,
    /// This node's health report. Receivers are notified only when its `condition` changes.
    pub(crate) health: watch::Sender<Option<Arc<Known>>>,
    /// Each peer's report, with its time of arrival. A report is kept while its node is unreachable, so that an outage does
    /// not look like a recovery.
    peers: Mutex<BTreeMap<NodeId, (Arc<SelfReport>, Instant)>>,
    /// Each active [`Self::hold_lease`] owns a clone, so the reference count shows whether the lease is held.
    lease_holds: Arc<()>,
}

impl UsabilityBoard {
    /// A board on which no node has a fault.
    #[must_use]
    pub fn new(this: NodeId) -> Self {
        Self {
            this,
            own: watch::Sender::default(),
            health: watch::Sender::default(),
            peers: Mutex::default(),
            lease_holds: Arc::default(),
        }
    }

    /// Replaces this node's report. Peers learn of a change at once.
    pub fn report(&self, faults: Vec<Finding>, mut warnings: Vec<Finding>, doors: Published) {
        // Sort admission warnings last. Peers keep only the first few warnings, and outages at many networks must not displace
        // this node's own findings.
        warnings.sort_by_key(|warning| (warning.code.subject() == Subject::Admission, warning.severity));
        update(&self.own, |own| SelfReport { faults, warnings, doors, ..own.clone() });
    }

    /// Reports only these faults.
    #[cfg(test)]
    pub(crate) fn set_faults(&self, messages: &[&str]) {
        let faults = messages.iter().map(|message| Code::NodeNotServing.of_node(self.this, (*message).to_owned()));
        self.report(faults.collect(), Vec::new(), Published::new());
    }

    pub(crate) fn set_lease(&self, lease: Option<v1::Lease>) {
        update(&self.own, |own| SelfReport { lease, ..own.clone() });
    }

    pub(crate) fn set_stopping(&self) {
        update(&self.own, |own| SelfReport { is_stopping: true, ..own.clone() });
    }

    /// Reports the lease for at least as long as the returned value lives.
    pub(crate) fn hold_lease(&self, lease: v1::Lease) -> Arc<()> {
        let hold = Arc::clone(&self.lease_holds);
        self.set_lease(Some(lease));
        hold
    }

    pub(crate) fn is_lease_held(&self) -> bool {
        Arc::strong_count(&self.lease_holds) > 1
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<SelfReport>> {
        self.own.subscribe()
    }

    /// Records the report of a peer.
    pub(crate) fn heard(&self, peer: NodeId, report: SelfReport) {
        let mut peers = self.peers.lock();
        if report == SelfReport::default() {
            peers.remove(&peer);
        } else if peers.len() < OWNERS_MAX || peers.contains_key(&peer) {
            peers.insert(peer, (Arc::new(report), Instant::now()));
        }
    }

    /// Clears the graceful-shutdown flag that the previous process of `peer` reported, because the new process may crash before
    /// its first heartbeat.
    pub(crate) fn restarted(&self, peer: NodeId) {
        if let Some((report, _)) = self.peers.lock().get_mut(&peer) {
            Arc::make_mut(report).is_stopping = false;
        }
    }

    /// A node's latest report.
    pub(crate) fn of(&self, node: NodeId) -> Arc<SelfReport> {
        if node == self.this {
            return Arc::clone(&self.own.borrow());
        }
        self.peers.lock().get(&node).map(|(report, _)| Arc::clone(report)).unwrap_or_default()
    }

    /// The nodes that clients cannot use.
    pub(crate) fn aside(&self) -> BTreeSet<NodeId> {
        let (own, peers) = (self.of(self.this), self.peers.lock());
        let all = peers.iter().map(|(peer, (report, _))| (*peer, report)).chain([(self.this, &own)]);
        all.filter(|(_, report)| !report.faults.is_empty()).map(|(node, _)| node).collect()
    }

    /// The leases that nodes have reported within `age_max`.
    pub(crate) fn leases(&self, age_max: Duration) -> Vec<v1::Lease> {
        let (own, peers) = (self.of(self.this), self.peers.lock());
        let recent = peers.values().filter(|(_, at)| at.elapsed() < age_max).map(|(report, _)| report);
        recent.chain([&own]).filter_map(|report| report.lease.clone()).collect()
    }
}

/// Replaces the value of `sender`, and notifies its receivers if that is a change.
fn update<T: PartialEq>(sender: &watch::Sender<Arc<T>>, next: impl FnOnce(&T) -> T) {
    sender.send_if_modified(|value| {
        let next = next(value);
        let is_change = **value != next;
        *value = Arc::new(next);
        is_change
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn fault(message: &str) -> SelfReport {
        SelfReport { faults: vec![Code::NodeMaintenance.of_node(PEER, message.to_owned())], ..SelfReport::default() }
    }

    #[test]
    fn a_node_is_unusable_until_it_reports_otherwise() {
        let this = NodeId(1);
        let board = UsabilityBoard::new(this);
        assert!(board.aside().is_empty());
        board.heard(PEER, fault("drained"));
        board.heard(NodeId(3), SelfReport { warnings: fault("slow").faults, ..SelfReport::default() });
        board.set_faults(&["no certificate"]);
        assert_eq!(board.aside(), BTreeSet::from([this, PEER]));
        assert_eq!(*board.of(PEER), fault("drained"));
        board.heard(PEER, SelfReport::default());
        board.set_faults(&[]);
        assert!(board.aside().is_empty() && *board.of(PEER) == SelfReport::default());
    }

    #[test]
    fn findings_arrive_even_with_an_unknown_code() {
        let read = |heartbeat| SelfReport::from_heartbeat(PEER, heartbeat);
        assert_eq!(read(fault("drained").to_heartbeat()), fault("drained"));
        let fault_findings =
            vec![v1::ReportedFinding { code: "new_code".to_owned(), message: "broken".to_owned(), is_failure: true }];
        let unknown = read(v1::WatchHeartbeat { fault_findings, ..Default::default() });
        assert_eq!(unknown.faults, [Code::NodeNotServing.of_node(PEER, "new_code: broken".to_owned())]);
    }

    #[test]
    fn the_report_of_a_peer_is_bounded() {
        let long = v1::ReportedFinding { message: "é".repeat(10_000), ..Default::default() };
        let heartbeat = v1::WatchHeartbeat { fault_findings: vec![long; 100], ..Default::default() };
        let kept = SelfReport::from_heartbeat(PEER, heartbeat).faults;
        assert!(kept.len() == FINDINGS_MAX && kept.iter().all(|fault| fault.message.chars().count() == TEXT_LEN_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_reports_only_its_own_lease_which_expires_with_its_silence() {
        let (board, age_max) = (UsabilityBoard::new(NodeId(1)), Duration::from_secs(600));
        let lease = Some(v1::Lease { node_id: 9, ..Default::default() });
        board.heard(PEER, SelfReport::from_heartbeat(PEER, v1::WatchHeartbeat { lease, ..Default::default() }));
        assert_eq!(board.leases(age_max), [v1::Lease { node_id: PEER.0, ..Default::default() }]);
        tokio::time::advance(age_max).await;
        assert_eq!(board.leases(age_max), []);
    }
}

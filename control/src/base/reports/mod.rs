//! Stores the health reports of all nodes, and the outcome of this node's last call to each.

mod logins;
pub(crate) mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_rpc::v1::RelayEndpoint;
use causeway_rpc::wire::peer::{Admission, Admits, Condition, Probe, Progress, Report};
use causeway_rpc::wire::tokens::{Host, RelayFacts};
use parking_lot::Mutex;

use crate::presence::OWNERS_MAX;
use logins::FailingProbers;

/// How long a report stays valid. A report takes at most four seconds to cross the longest route.
const REPORT_AGE_MAX: Duration = Duration::from_secs(6);

/// The outcome of the last exchange of reports with a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Contact {
    /// It answered. `clock_offset_us` is its wall clock minus this node's.
    Answered {
        clock_offset_us: i64,
    },
    Failed {
        error: DialError,
        since: Instant,
    },
}

/// Why a call to a node failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DialError {
    /// The mesh keys differ. Holds the fingerprint of the peer's key, or `None` if this node trusts the peer's key but the peer
    /// rejects this node's.
    #[error("wrong mesh key: {}", .0.as_ref().map_or_else(|| "it refuses our certificate".to_owned(), |theirs| format!("it uses the key {theirs}")))]
    MeshKey(Option<String>),
    #[error("it has evicted this node")]
    EvictedBy(NodeId),
    #[error("node {0} is evicted from the fleet")]
    Evicted(NodeId),
    #[error("node {found} answered instead of node {expected}")]
    WrongNode { expected: NodeId, found: NodeId },
    #[error("{}", crate::base::identity::MeshTlsError::CertificateTime)]
    Clock,
    #[error("Connection refused")]
    Refused,
    #[error("{0}")]
    Other(String),
}

/// A node's latest report.
#[derive(Debug)]
pub(crate) struct Known {
    pub(crate) node: NodeId,
    pub(crate) epoch: u64,
    pub(crate) sequence: u64,
    /// When the node made it, give or take the time in transit.
    pub(crate) made_at: Instant,
    pub(crate) condition: Condition,
    pub(crate) progress: Progress,
}

impl Known {
    pub(crate) fn to_message(&self, now: Instant) -> Report {
        Report { node_id: self.node.0, epoch: self.epoch, ..self.changes_since(None, now) }
    }

    /// The report as a delta, for a receiver that already has the node's ID, its epoch and its `last` report.
    pub(crate) fn changes_since(&self, last: Option<&Self>, now: Instant) -> Report {
        Report {
            sequence: self.sequence,
            age_ms: u32::try_from(now.saturating_duration_since(self.made_at).as_millis()).unwrap_or(u32::MAX),
            condition: last.is_none_or(|last| last.condition != self.condition).then(|| self.condition.clone()),
            progress: last.is_none_or(|last| last.progress != self.progress).then_some(self.progress),
            ..Report::default()
        }
    }

    /// Whether the report's author can dial `node`. The binary search is valid because every release sorts the list.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        self.condition.reaches.binary_search(&node.0).is_ok()
    }

    fn is_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.made_at) < REPORT_AGE_MAX
    }
}

#[derive(Debug, Default)]
pub(crate) struct Reports {
    reports: Mutex<BTreeMap<NodeId, Arc<Known>>>,
    /// The last report of each node in `contacts`, however old.
    last: Mutex<BTreeMap<NodeId, Arc<Known>>>,
    contacts: Mutex<BTreeMap<NodeId, Contact>>,
    /// For each node whose watch stream carries its reports: when the last report arrived, and that node's wall clock minus this
    /// node's.
    pub(crate) streamed: Mutex<BTreeMap<NodeId, (Instant, i64)>>,
    /// This node's latest probes, for its next report.
    pub(crate) own_probes: Mutex<Vec<Probe>>,
    pub(crate) failing_probers: Mutex<FailingProbers>,
    /// The nodes to which this node's packet link is down, each with the last error.
    pub(crate) dead_links: Mutex<BTreeMap<NodeId, String>>,
    /// The nodes that this node sends packets to only on connections that they have dialled.
    pub(crate) reverse_links: Mutex<BTreeSet<NodeId>>,
    pub(crate) admission: Mutex<Admission>,
    pub(crate) admits: Mutex<Admits>,
    pub(crate) previous_entries: Mutex<Vec<RelayEndpoint>>,
    pub(crate) has_mesh_address: Mutex<bool>,
    /// The nodes whose reports do not arrive, but that have accepted this node's login within the last few seconds, and when.
    pub(crate) isolated: Mutex<BTreeMap<NodeId, Instant>>,
    /// The names of the relays that answer the probes of `causeway link`, each with the time at which that was reported.
    pub(crate) reached_by_links: Mutex<BTreeMap<String, Instant>>,
    pub(crate) host: Mutex<Option<Host>>,
    pub(crate) relay: Mutex<RelayFacts>,
    pub(crate) admission_sequence: Mutex<u64>,
}

impl Reports {
    /// Keeps a report, unless a newer one of its node is known. Returns it if it is kept.
    pub(crate) fn record(&self, report: Report, now: Instant) -> Option<Arc<Known>> {
        let known = Arc::new(Known {
            node: NodeId(report.node_id),
            epoch: report.epoch,
            sequence: report.sequence,
            made_at: now.checked_sub(Duration::from_millis(report.age_ms.into()))?,
            condition: report.condition?,
            progress: report.progress?,
        });
        let mut reports = self.reports.lock();
        let is_news = match reports.get(&known.node) {
            Some(old) => (old.epoch, old.sequence) < (known.epoch, known.sequence),
            None => reports.len() < OWNERS_MAX,
        };
        (is_news && known.is_fresh(now)).then(|| {
            reports.insert(known.node, Arc::clone(&known));
            if self.contacts.lock().contains_key(&known.node) {
                self.last.lock().insert(known.node, Arc::clone(&known));
            }
            known
        })
    }

    /// Removes old reports. An expired report is kept for a while longer, so that a copy still in transit is not accepted as new.
    pub(crate) fn forget_old(&self, now: Instant) {
        self.reports.lock().retain(|_, old| now.saturating_duration_since(old.made_at) < 2 * REPORT_AGE_MAX);
    }

    /// The node's report, if it is recent.
    pub(crate) fn of(&self, node: NodeId, now: Instant) -> Option<Arc<Known>> {
        self.reports.lock().get(&node).filter(|known| known.is_fresh(now)).cloned()
    }

    /// All recent reports, this node's included.
    pub(crate) fn all(&self, now: Instant) -> Vec<Arc<Known>> {
        self.matching(now, |_| true)
    }

    pub(crate) fn matching(&self, now: Instant, is_wanted: impl Fn(NodeId) -> bool) -> Vec<Arc<Known>> {
        self.reports
            .lock()
            .iter()
            .filter(|(node, known)| is_wanted(**node) && known.is_fresh(now))
            .map(|(_, known)| Arc::clone(known))
            .collect()
    }

    pub(crate) fn last_failed_probes(&self, node: NodeId) -> Vec<Probe> {
        let last = self.last.lock();
        let probes = last.get(&node).into_iter().flat_map(|known| &known.condition.probes);
        probes.filter(|probe| !probe.failed.is_empty()).cloned().collect()
    }

    /// What `node` last reported about admitting clients. Like its findings, this is kept while the node is down.
    pub(crate) fn last_admits(&self, node: NodeId) -> Admits {
        self.last.lock().get(&node).map(|known| known.condition.admits()).unwrap_or_default()
    }

    pub(crate) fn last_made_at(&self, node: NodeId) -> Option<Instant> {
        let recent = self.reports.lock().get(&node).map(|known| known.made_at);
        recent.or_else(|| Some(self.last.lock().get(&node)?.made_at))
    }

    pub(crate) fn last_relay_facts(&self, node: NodeId) -> Option<RelayFacts> {
        self.last.lock().get(&node)?.condition.relay.clone()
    }

    pub(crate) fn contact(&self, node: NodeId) -> Option<Contact> {
        self.contacts.lock().get(&node).cloned()
    }

    /// Records the outcome of a call to `node`, or forgets the node if `contact` is `None`. Consecutive failures keep the time of
    /// the first one.
    pub(crate) fn set_contact(&self, node: NodeId, contact: Option<Contact>) {
        if contact.is_none() {
            self.last.lock().remove(&node);
            self.streamed.lock().remove(&node);
        }
        let mut contacts = self.contacts.lock();
        match (contacts.remove(&node), contact) {
            (Some(Contact::Failed { since, .. }), Some(Contact::Failed { error, .. })) => {
                contacts.insert(node, Contact::Failed { error, since })
            }
            (_, contact) => contact.and_then(|contact| contacts.insert(node, contact)),
        };
    }
}

/// Whether two nodes on the same branch of the Raft log had different state at the same index. `None` if their checksums cover no
/// common index.
pub(crate) fn have_diverged(one: &Progress, other: &Progress) -> Option<bool> {
    let common = one.checksum_since.max(other.checksum_since).max(1)..=one.applied_index.min(other.applied_index);
    (!common.is_empty()).then_some(one.checksum != other.checksum)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(epoch: u64, sequence: u64, age_ms: u32) -> Report {
        Report { node_id: 1, epoch, sequence, age_ms, condition: Some(Condition::default()), progress: Some(Progress::default()) }
    }

    #[test]
    fn a_report_ages_from_when_it_was_made_and_no_copy_renews_it() {
        let (reports, start, second) = (Reports::default(), Instant::now() + REPORT_AGE_MAX, Duration::from_secs(1));
        assert!(reports.record(report(2, 5, 2000), start).is_some());
        assert!(
            reports.record(report(2, 5, 0), start + 3 * second).is_none() && reports.record(report(1, 9, 0), start).is_none()
        );
        assert_eq!(
            reports.of(NodeId(1), start + 3 * second).map(|known| known.to_message(start + 3 * second).age_ms),
            Some(5000)
        );
        assert!(reports.all(start + 4 * second).is_empty() && reports.record(report(2, 5, 0), start + 5 * second).is_none());
        assert!(reports.record(report(3, 1, 0), start + 5 * second).is_some(), "the node has restarted");
    }

    #[test]
    fn checksums_are_compared_only_where_both_hold() {
        let at =
            |checksum, checksum_since, applied_index| Progress { checksum, checksum_since, applied_index, ..Progress::default() };
        assert_eq!(have_diverged(&at(7, 10, 20), &at(7, 15, 30)), Some(false));
        assert_eq!(have_diverged(&at(7, 10, 20), &at(8, 20, 30)), Some(true));
        assert_eq!(have_diverged(&at(7, 10, 20), &at(8, 21, 30)), None, "one has applied a later change");
        assert_eq!(have_diverged(&at(0, 0, 0), &at(8, 0, 30)), None, "one has applied nothing");
    }
}

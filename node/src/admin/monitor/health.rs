//! Builds the fleet's health report, as this node sees it, from the status of the nodes and the findings of the health checks.

use causeway_control::Status;
use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::NodeId;
use causeway_rpc::health::FleetState;
use causeway_rpc::v1;
use causeway_rpc::wire::monitor;

use crate::admin::invitations::Invitations;
use crate::admin::links::Links;

/// The fleet's status, with the findings behind it.
pub(crate) fn cluster_status(status: &Status, links: Option<&Links>, invitations: Option<&Invitations>) -> v1::ClusterStatus {
    let snapshot = match links {
        Some(links) => Snapshot::complete(status, links, invitations),
        None => Snapshot::take(status),
    };
    v1::ClusterStatus { health: Some(snapshot.health()), ..snapshot.cluster }
}

/// The status and its findings at one moment.
pub(super) struct Snapshot {
    pub(super) own: NodeId,
    pub(super) cluster: v1::ClusterStatus,
    /// The findings, worst first.
    pub(super) findings: Vec<Finding>,
    pub(super) map_links: Vec<monitor::MapLink>,
}

impl Snapshot {
    pub(super) fn take(status: &Status) -> Self {
        let (cluster, mut findings) = status.cluster_with_findings();
        findings.sort_by_key(|finding| finding.severity);
        Self { own: status.own(), cluster, findings, map_links: Vec::new() }
    }

    /// Takes a snapshot that also has the findings about each `causeway link` and about tunnel invitations.
    ///
    /// Those findings are only warnings, so they do not change whether a node or the fleet counts as healthy.
    pub(super) fn complete(status: &Status, links: &Links, invitations: Option<&Invitations>) -> Self {
        let mut snapshot = Self::take(status);
        for link in links.all() {
            let relays = links.relays_in_service(&snapshot.cluster, &snapshot.findings);
            snapshot.findings.extend(link.findings(&relays));
            snapshot.map_links.push(link.summary(&relays));
        }
        for link in links.orphaned() {
            let message = format!("network `{}` admits no client, but has a link. {}", link.network.name, link.steps_to_move());
            snapshot.findings.push(Code::MapLinkProblem.of_fleet(message));
        }
        snapshot.findings.extend(invitations.map(Invitations::findings).unwrap_or_default());
        snapshot.findings.sort_by_key(|finding| finding.severity);
        snapshot
    }

    /// Each node's record and summary, in order of node name.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (&v1::NodeRecord, &v1::NodeSummary)> {
        self.cluster.nodes.iter().filter_map(|summary| Some((summary.node.as_ref()?, summary)))
    }

    /// The name of `node`. Empty for `None` and for an unknown node.
    pub(super) fn name_of(&self, node: Option<NodeId>) -> &str {
        self.nodes().find(|(record, _)| Some(NodeId(record.node_id)) == node).map_or("", |(record, _)| &record.name)
    }

    pub(super) fn leader(&self) -> &str {
        self.name_of(Some(NodeId(self.cluster.leader)))
    }

    pub(super) fn health(&self) -> monitor::Health {
        let has = |severity| self.findings.iter().any(|finding| finding.severity == severity);
        let state = match self.cluster.healthy {
            true => FleetState::Healthy,
            false if has(Severity::Maintenance) && !has(Severity::Failure) => FleetState::Maintenance,
            false => FleetState::Failing,
        };
        let finding = |finding: &Finding| monitor::Finding {
            code: finding.code.entry().name.to_owned(),
            severity: finding.severity.name().to_owned(),
            node: self.name_of(finding.node).to_owned(),
            message: finding.message.clone(),
            cause: finding.code.entry().cause.to_owned(),
            remedy: finding.code.entry().remedy.to_owned(),
        };
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        monitor::Health {
            state: state.into(),
            findings: self.findings.iter().map(finding).collect(),
            view_of: self.name_of(Some(self.own)).to_owned(),
            fleet_id: self.cluster.fleet_id.clone(),
            leader: self.leader().to_owned(),
            quorum: self.cluster.quorum,
            voters: count(self.cluster.voters.len()),
            voters_may_fail: count(self.cluster.failure_tolerance()),
            feature_level: self.cluster.feature_level,
            map_links: self.map_links.clone(),
        }
    }
}

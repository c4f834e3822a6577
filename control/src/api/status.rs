//! Reports the state of the control plane to operators. Answers are built from this node's local state.

mod observations;
mod outages;
mod problems;
mod quorum;
mod relays;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::{NodeId, RegionId};
use causeway_proto::presence::KeySpace;
use causeway_rpc::v1;

use crate::base::discovery::NodeEntry;
use crate::base::level::Feature;
use crate::base::usability::Published;
use crate::fleet::Fleet;
use crate::fleet::verdict::{Evidence, Reach, Service, Verdict, against_readiness, judge};
use crate::presence::view::OwnerStatus;
use crate::raft::Group;
pub use observations::ProbeTarget;
pub(crate) use outages::log_outages;

/// Answers operators' queries about the fleet and Raft. Only `raft_status_with_leader` waits for another node.
#[derive(Debug, Clone)]
pub struct Status {
    pub(crate) fleet: Arc<Fleet>,
}

/// The Raft group, together with which of its members this node can reach.
struct Seen {
    group: Group,
    /// The leader, if this node can reach it directly. Raft itself keeps naming a dead leader until another one is elected.
    leader: Option<NodeId>,
    /// The voters that this node cannot reach, or that do not follow the log.
    unreachable: Vec<NodeId>,
    quorum: bool,
}

impl Status {
    /// The fleet's id, empty until this node is in one.
    #[must_use]
    pub fn fleet_id(&self) -> String {
        self.fleet.fleet_id()
    }

    /// The DER certificates of the fleet's operator CAs: the current one and, during a CA rotation, the previous one.
    #[must_use]
    pub fn operator_cas(&self) -> Vec<bytes::Bytes> {
        self.fleet.consensus.machine().read(|state| state.fleet.operator_cas().cloned().collect())
    }

    /// The name of the operator who signed this order, if the signature is valid for this fleet and recent.
    #[must_use]
    pub fn signer(&self, signed: &v1::SignedOrder) -> Option<String> {
        self.fleet.signer(signed)
    }

    /// Whether an operator has signed an order for exactly this drain of this node.
    #[must_use]
    pub fn is_drain_ordered(&self, drain: &v1::Drain) -> bool {
        self.fleet.is_ordered(drain)
    }

    /// Whether an operator has signed the end of this node's drain `drain_id`.
    #[must_use]
    pub fn is_undrain_ordered(&self, signed: &v1::SignedOrder, drain_id: u64) -> bool {
        self.fleet.is_undrain_ordered(signed, drain_id)
    }

    /// The fleet as this node sees it.
    #[must_use]
    pub fn cluster_status(&self) -> v1::ClusterStatus {
        self.cluster_with_findings().0
    }

    /// As [`Self::cluster_status`], with the findings behind its problems and warnings.
    #[must_use]
    pub fn cluster_with_findings(&self) -> (v1::ClusterStatus, Vec<Finding>) {
        let seen = self.group();
        let (nodes, mut findings) = self.judge_nodes(&seen);
        findings.extend(self.warnings(&seen.group));
        // Maintenance counts as a problem, not a warning, because rollouts and scripts wait for `healthy` before they take the
        // next node out of service.
        let (warnings, problems): (Vec<_>, Vec<_>) = findings.iter().partition(|finding| finding.severity == Severity::Warning);
        let [problems, warnings]: [Vec<String>; 2] =
            [problems, warnings].map(|findings| findings.into_iter().map(|finding| finding.message.clone()).collect());
        let healthy = problems.is_empty() && seen.leader.is_some() && !self.fleet_id().is_empty();
        let state = Arc::clone(&self.fleet.consensus.machine().subscribe().borrow().fleet);
        let joining = if state.join_closed { v1::JoinPolicy::Closed } else { v1::JoinPolicy::Open };
        let status = v1::ClusterStatus {
            fleet_id: self.fleet_id(),
            leader: seen.leader.map_or(0, |leader| leader.0),
            term: seen.group.term,
            voters: seen.group.voters.iter().map(|voter| voter.0).collect(),
            voter_sets: seen.group.voter_sets.iter().map(voter_set).collect(),
            voters_unreachable: seen.unreachable.iter().map(|voter| voter.0).collect(),
            quorum: seen.quorum,
            healthy,
            problems,
            nodes,
            clients: self.fleet.view.count(KeySpace::Derp).keys as u64,
            join_policy: joining.word(),
            feature_level: state.level(),
            warnings,
            joining: joining.into(),
            operator_ca_der: state.operator_ca.clone(),
            held: self.held(),
            leases: self.fleet.leases().into_values().collect(),
            signed_changes: state.signed_changes,
            former_operator_ca_der: state.former_operator_ca.clone(),
            mesh_key_rotation: self.fleet.rotation.progress(),
            // The caller fills this in from the findings.
            health: None,
        };
        (status, findings)
    }

    /// All nodes, in the order of their names.
    #[must_use]
    pub fn node_summaries(&self) -> Vec<v1::NodeSummary> {
        self.judge_nodes(&self.group()).0
    }

    /// Returns each node's summary, in order of node name, and the findings: first those of the fleet, then those of each node.
    fn judge_nodes(&self, seen: &Seen) -> (Vec<v1::NodeSummary>, Vec<Finding>) {
        let owners: BTreeMap<NodeId, OwnerStatus> =
            self.fleet.view.owners().into_iter().map(|owner| (owner.node, owner)).collect();
        let (nodes, mut findings, mut summaries) = (self.fleet.directory.nodes(), self.problems(seen), Vec::new());
        let mut all = self.fleet.evidence();
        all.sort_by(|one, other| (&one.name, one.node).cmp(&(&other.name, other.node)));
        for mut evidence in all {
            let Some(node) = nodes.get(evidence.node) else { continue };
            evidence.faults.extend(findings.extract_if(.., |finding| finding.node == Some(node.id())));
            let verdict = judge(&evidence);
            summaries.push(self.summary(node, seen, owners.get(&node.id()), evidence, &verdict));
            findings.extend(verdict.findings);
        }
        (summaries, findings)
    }

    /// The members whose current claims this node does not know.
    #[must_use]
    pub fn unseen(&self) -> Vec<v1::UnseenNode> {
        let nodes = self.fleet.directory.nodes();
        // That includes a node with only a reverse link: its claims arrive through Raft, which may not reach it.
        let unseen = nodes.others().filter(|node| node.admitted && self.fleet.reach(node.id()) < Reach::Indirect);
        unseen.map(|node| v1::UnseenNode { node_id: node.id().0, name: node.record.name.clone() }).collect()
    }

    /// Whether each node can take clients.
    #[must_use]
    pub fn availabilities(&self) -> BTreeMap<NodeId, v1::Availability> {
        self.fleet.verdicts().map(|(node, verdict)| (node, verdict.availability)).collect()
    }

    /// The nodes that several probers agree are [failing](v1::Availability::Failing), including those that were failing when they
    /// went down.
    #[must_use]
    pub fn broken_listeners(&self) -> Vec<NodeId> {
        self.fleet.verdicts().filter(|(_, verdict)| verdict.listener == Service::Broken).map(|(node, _)| node).collect()
    }

    /// Whether the fleet has several running relays, and all of them refuse clients for the reason `code`.
    #[must_use]
    pub fn is_shared_refusal(&self, code: Code) -> bool {
        let mut relays = self.fleet.evidence();
        relays.retain(|node| !node.is_stun_only && node.reach > Reach::Down);
        relays.len() > 1 && relays.iter().all(|node| node.refusals.iter().any(|refusal| refusal.code == code))
    }

    fn summary(
        &self,
        node: &NodeEntry,
        seen: &Seen,
        owner: Option<&OwnerStatus>,
        evidence: Evidence,
        verdict: &Verdict,
    ) -> v1::NodeSummary {
        let id = node.id();
        let role = match id {
            _ if seen.leader == Some(id) => v1::RaftRole::Leader,
            _ if seen.group.voters.contains(&id) => v1::RaftRole::Voter,
            _ if seen.group.members.contains(&id) => v1::RaftRole::Learner,
            _ => v1::RaftRole::None,
        };
        let known = owner.map(|owner| owner.epoch).unwrap_or_default();
        v1::NodeSummary {
            node: Some(node.record.clone()),
            raft_role: role.word(),
            epoch: self.fleet.incarnations.epoch_of(id).max(known).0,
            heard: self.fleet.reach(id) == Reach::Direct,
            fenced: node.fenced,
            claims: owner.filter(|owner| owner.validity.is_valid()).map_or(0, |owner| owner.claims[KeySpace::Derp] as u64),
            feature_level: self.fleet.level_of_node(id).unwrap_or_default(),
            role: role.into(),
            doors: self.fleet.usability.of(id).doors.clone(),
            verdict: verdict.state.into(),
            proofs: verdict.proofs.iter().copied().map(i32::from).collect(),
            unusable: verdict.service < Service::Usable,
            availability: verdict.availability.into(),
            accepting: verdict.accepting.into(),
            last_sighting: evidence.last_sighting,
        }
    }

    /// Each node's client connection strings, by node name and then by protocol. Nodes that publish none are omitted.
    #[must_use]
    pub fn doors(&self) -> BTreeMap<String, Published> {
        let nodes = self.fleet.directory.nodes();
        let doors = nodes.iter().map(|node| (node.record.name.clone(), self.fleet.usability.of(node.id()).doors.clone()));
        doors.filter(|(_, doors)| !doors.is_empty()).collect()
    }

    /// All regions, in the order of their ids.
    #[must_use]
    pub fn region_summaries(&self) -> Vec<v1::RegionSummary> {
        let mut regions: BTreeMap<RegionId, v1::RegionSummary> = BTreeMap::new();
        for summary in self.node_summaries() {
            let Some(region) = summary.node.and_then(|node| node.region) else { continue };
            let entry = regions.entry(RegionId(region.id)).or_default();
            entry.nodes += 1;
            entry.nodes_heard += u32::from(summary.heard);
            entry.claims += summary.claims;
            entry.region.get_or_insert(region);
        }
        regions.into_values().collect()
    }

    /// The state of Raft on this node.
    #[must_use]
    pub fn raft_status(&self) -> v1::RaftStatus {
        let nodes = self.fleet.directory.nodes();
        let mut status = self.fleet.consensus.status();
        for member in &mut status.members {
            if let Some(node) = nodes.get(NodeId(member.node_id)) {
                member.name.clone_from(&node.record.name);
                member.addr.clone_from(&node.record.mesh_addr);
            }
        }
        status
    }

    /// Like [`Self::raft_status`], but adds each member's replication progress, which only the leader knows. That is omitted if
    /// the leader does not answer in time.
    pub async fn raft_status_with_leader(&self) -> v1::RaftStatus {
        let mut status = self.raft_status();
        if status.leader_told || status.leader == 0 {
            return status;
        }
        let answer = self.fleet.leader_status().await;
        match answer {
            Ok(theirs) => {
                for member in &mut status.members {
                    if let Some(known) = theirs.members.iter().find(|known| known.node_id == member.node_id) {
                        (member.matched_index, member.heartbeat_ms) = (known.matched_index, known.heartbeat_ms);
                    }
                }
                (status.quorum_ack_ms, status.leader_told) = (theirs.quorum_ack_ms, true);
            }
            Err(error) => tracing::debug!(reason = error.message(), "failed to get the members' progress from the leader"),
        }
        status
    }

    /// Whether the fleet's feature level allows `feature`, which means that all current and future members support it.
    #[must_use]
    pub fn may(&self, feature: Feature) -> bool {
        self.fleet.may(feature)
    }

    /// The fingerprints of this node's mesh key and next mesh key.
    #[must_use]
    pub fn mesh_key_fingerprints(&self) -> (String, Option<String>) {
        self.fleet.rotation.keys().fingerprints()
    }

    /// This node's ID.
    #[must_use]
    pub fn own(&self) -> NodeId {
        self.fleet.own.id()
    }

    /// Whether a node votes in Raft.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.fleet.is_voter(node)
    }

    /// Why this node's control plane is not ready, in sentences; empty if it is.
    #[must_use]
    pub fn not_ready_because(&self) -> Vec<String> {
        let seen = self.group();
        let mut reasons = Vec::new();
        if self.fleet_id().is_empty() {
            reasons = self.why_in_no_fleet();
        } else {
            let nodes = self.fleet.directory.nodes();
            let own = nodes.get(nodes.own());
            if own.is_none_or(|own| !own.admitted) {
                reasons
                    .push(self.fleet.joining.problem().unwrap_or_else(|| "the fleet has not admitted this node yet".to_owned()));
            }
            if own.is_some_and(|own| own.fenced) {
                reasons.push("this node is fenced: the leader has had no heartbeat from it".to_owned());
            }
        }
        if let Some(own) = self.fleet.evidence().into_iter().find(|evidence| evidence.node == self.own()) {
            reasons.extend(against_readiness(own).into_iter().map(|found| found.message));
        }
        reasons.extend(self.quorum_problem(&seen).map(|finding| finding.message));
        reasons
    }

    fn group(&self) -> Seen {
        let group = self.fleet.consensus.group();
        let unreachable: Vec<NodeId> =
            group.voters.iter().copied().filter(|voter| !self.fleet.liveness(*voter).is_available()).collect();
        let leader = group.leader.filter(|leader| self.fleet.reach(*leader) == Reach::Direct);
        let tally = group.tally(|voter| self.fleet.reach(voter) >= Reach::Indirect && self.fleet.liveness(voter).can_vote());
        let is_acknowledged = |leader| match self.fleet.report_of(leader) {
            _ if group.leads => group.is_acknowledged(),
            known => known.is_none_or(|known| known.condition.leads),
        };
        let quorum = tally.is_majority() && leader.is_some_and(is_acknowledged);
        Seen { leader, quorum, unreachable, group }
    }

    /// The number of claimed keys of each protocol other than DERP. Protocols without any are omitted.
    fn held(&self) -> BTreeMap<String, u64> {
        let kinds = [
            (KeySpace::Certificate, "tx3 targets"),
            (KeySpace::Session, "turbo sessions"),
            (KeySpace::ConnectionId, "quicpipe registrations"),
        ];
        let counts = kinds.map(|(space, what)| (what.to_owned(), self.fleet.view.count(space).keys as u64));
        counts.into_iter().filter(|(_, count)| *count > 0).collect()
    }
}

fn voter_set(voters: &BTreeSet<NodeId>) -> v1::RaftVoterSet {
    v1::RaftVoterSet { voters: voters.iter().map(|voter| voter.0).collect() }
}

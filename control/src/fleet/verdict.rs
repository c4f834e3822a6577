//! Turns the evidence about a node into the health verdict that the status, readiness, safety checks, rollouts and the DERP map
//! use. The functions here do no I/O.
//!
//! Each finding has a [`Subject`]. A broken mesh link or admission source is reported at a node, but is not that node's fault.
//!
//! A node that may itself be cut off blames no other: its verdict is then "unknown". [`judge`] is monotonic: a further fault
//! never improves the verdict. `docs/operations/health.md` has the rules for operators.

mod moved;
mod probes;

use std::collections::BTreeSet;

use causeway_proto::checks::{Code, Finding, Severity, Subject};
use causeway_proto::id::NodeId;
use causeway_rpc::v1::{self, Accepting, Availability, Proof};

pub use moved::readdress_step;
pub(crate) use probes::Observation;

/// How this node's control messages reach another node. Ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Down,
    /// The node's reports arrive, but no route leads to it.
    Undialable,
    /// The node is reachable only through other nodes.
    Indirect,
    Direct,
}

/// What is known of a node whose reports do not arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffMesh {
    /// This node or `causeway link` has just logged in there.
    Runs,
    /// It has announced its shutdown, or its address refuses connections or leads to another node.
    Gone,
    Silent,
}

/// The state of a node's Raft log. Ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Log {
    /// Raft has stopped, or cannot make entries durable.
    Unusable,
    /// The node can vote, but its log lags or has diverged.
    Faulty,
    /// The log has no fault, but no entry yet.
    Empty,
    Current,
}

/// The part of the evidence on which elections and membership changes depend. A closed client port does not cost a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Liveness {
    pub(crate) reach: Reach,
    pub(crate) log: Log,
}

impl Liveness {
    /// Whether a quorum can rely on the node.
    pub(crate) fn is_available(self) -> bool {
        self.reach == Reach::Direct && self.log >= Log::Empty
    }

    /// Whether it could take part in an election.
    pub(crate) fn can_vote(self) -> bool {
        self.reach > Reach::Down && matches!(self.log, Log::Faulty | Log::Current)
    }
}

/// A broken mesh link: some members cannot reach a node that is running.
#[derive(Debug, Clone)]
pub(crate) struct BrokenLink {
    pub(crate) finding: Finding,
    /// The node connects from another address than it advertises.
    pub(crate) has_other_address: bool,
    /// The node's clients miss packets: its region has another relay, and the connections that it dials do not carry them.
    pub(crate) loses_packets: bool,
}

/// Everything that is known about one node.
#[derive(Debug, Clone)]
pub(crate) struct Evidence {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) reach: Reach,
    pub(crate) off_mesh: OffMesh,
    pub(crate) last_sighting: Option<v1::Sighting>,
    /// The observer reaches most members. Otherwise it may be the one that is cut off.
    pub(crate) sees_majority: bool,
    /// It holds a maintenance lease that explains an absence.
    pub(crate) is_leased: bool,
    /// It is the only node, so no other can probe it.
    pub(crate) is_alone: bool,
    pub(crate) is_stun_only: bool,
    /// Real clients are logged in.
    pub(crate) has_clients: bool,
    /// The node answers the probes of `causeway link`, and still receives traffic from real clients on other machines. This
    /// implies `has_clients`.
    pub(crate) works_for_clients: bool,
    /// Since a probe began to fail, its clients on other machines have stopped answering.
    pub(crate) has_lost_clients: bool,
    pub(crate) is_admission_verified: bool,
    /// At least one network admits new clients.
    pub(crate) has_open_network: bool,
    /// Clients may be no better off at another node: most nodes have no verified admission source, or this one has refused only
    /// strangers.
    pub(crate) is_admission_fault_tolerable: bool,
    /// No node of its region accepts new clients.
    pub(crate) is_region_closed: bool,
    /// Why the node is down or has not caught up. An ordinary restart causes such a finding too.
    pub(crate) absence: Option<Finding>,
    pub(crate) link: Option<BrokenLink>,
    /// Faults of its control plane, such as its log or its clock.
    pub(crate) faults: Vec<Finding>,
    /// Why it refuses all new clients, by its last report.
    pub(crate) refusals: Vec<Finding>,
    /// The warnings in the node's last report about its service.
    pub(crate) degradations: Vec<Finding>,
    pub(crate) probes: Vec<Observation>,
}

/// How well a node serves a new client. Ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Service {
    /// Clients still choose the node, but it fails to serve them. Either the node reports this itself, or a probe fails and a
    /// second prober or the silence of its clients confirms that.
    Broken,
    /// It is unreachable or refuses connections, so clients move on by themselves.
    Withdrawn,
    /// There is evidence of a fault, but not enough to change the DERP map.
    Doubtful,
    Usable,
}

/// The conclusion drawn from the evidence about a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) state: v1::Verdict,
    /// Whether any failure is the node's own fault, as opposed to that of a mesh link or an admission source.
    pub(crate) has_own_fault: bool,
    /// How well the node serves the clients that it admits.
    pub(crate) listener: Service,
    /// How well the node serves a new client, including admission. The network in the best state decides.
    pub(crate) service: Service,
    pub(crate) availability: Availability,
    pub(crate) accepting: Accepting,
    /// The checks that its current process passes.
    pub(crate) proofs: BTreeSet<Proof>,
    pub(crate) findings: Vec<Finding>,
}

fn is_failure(finding: &Finding) -> bool {
    finding.severity == Severity::Failure
}

/// The service that the node's admission sources allow. One working network is enough.
fn admission(evidence: &Evidence) -> Service {
    let fails = |code: Code| evidence.degradations.iter().any(|finding| finding.code == code && is_failure(finding));
    let has_outage = fails(Code::AdmissionUnavailable) || fails(Code::PolicyMissing);
    if evidence.has_open_network || !(has_outage || fails(Code::ApprovalsWithdrawn)) {
        Service::Usable
    } else if has_outage && !evidence.is_admission_fault_tolerable {
        Service::Broken
    } else {
        Service::Doubtful
    }
}

/// Whether a node with this report closes its DERP port on purpose, so that a probe would prove nothing.
pub(crate) fn is_closed(refusals: &[Finding], degradations: &[Finding]) -> bool {
    !refusals.is_empty() || degradations.iter().any(|finding| finding.code == Code::NodeFull)
}

pub(crate) fn judge(evidence: &Evidence) -> Verdict {
    let probed = probes::judge(evidence);
    let is_open = !is_closed(&evidence.refusals, &evidence.degradations);
    let is_cut_off = match evidence.reach {
        Reach::Down => true,
        // Clients dial the home region of their peers, so a region's only node serves them without the mesh.
        Reach::Undialable => !probed.is_verified || evidence.link.as_ref().is_none_or(|link| link.loses_packets),
        Reach::Indirect | Reach::Direct => false,
    };
    let has_other_address = evidence.link.as_ref().is_some_and(|link| link.has_other_address);
    let has_moved = has_other_address && probed.service < Service::Usable;

    let mut findings = connectivity(evidence, is_cut_off || has_moved, probed.is_pending && is_open);
    findings.extend(evidence.faults.iter().cloned());
    if evidence.reach > Reach::Down {
        findings.extend(self_reported(evidence));
        let explains_probes = (has_moved && !evidence.is_leased) || evidence.refusals.iter().any(is_failure);
        if !explains_probes {
            findings.extend_from_slice(&probed.findings);
        }
        moved::explain(&mut findings, &probed, has_other_address && !evidence.is_leased, evidence.is_alone);
    }

    let admission = admission(evidence);
    // A node that no other node reaches counts as at fault, even if only its mesh traffic is blocked.
    let is_own = |code: Code| code.subject() == Subject::Node || (code == Code::LinkDown && evidence.reach == Reach::Down);
    let has_own_fault = findings.iter().any(|finding| is_failure(finding) && is_own(finding.code));
    let is_unknown =
        evidence.reach == Reach::Down && !evidence.is_leased && !evidence.sees_majority && evidence.off_mesh != OffMesh::Gone;
    if let Some(absence) = findings.first_mut().filter(|_| is_unknown && evidence.off_mesh == OffMesh::Silent) {
        absence.message += ". This node cannot tell from here whether that one runs, because it reaches no majority of the fleet";
    }
    let state = if is_unknown {
        v1::Verdict::Unknown
    } else if has_own_fault || (admission < Service::Usable && evidence.reach > Reach::Down) {
        v1::Verdict::Failing
    } else if findings.iter().any(|finding| finding.severity == Severity::Maintenance) {
        v1::Verdict::Maintenance
    } else if evidence.has_clients || (probed.is_verified && is_open) {
        v1::Verdict::Verified
    } else {
        v1::Verdict::Unverified
    };

    let is_withdrawn = is_cut_off || !evidence.refusals.is_empty();
    let listener = probed.service.min(if is_withdrawn { Service::Withdrawn } else { Service::Usable });
    let mut proofs = probed.proofs;
    // Check the findings too, because a failure appears there a moment before the reported state of the admission sources
    // changes.
    let has_failing_source =
        evidence.degradations.iter().any(|found| is_failure(found) && found.code.subject() == Subject::Admission);
    if evidence.is_admission_verified && !has_failing_source {
        proofs.insert(Proof::Admission);
    }
    let availability = if evidence.reach == Reach::Down {
        Availability::Down
    } else if matches!(listener, Service::Broken | Service::Doubtful) {
        Availability::Failing
    } else if !evidence.refusals.is_empty() {
        Availability::Closed
    } else if is_cut_off {
        Availability::CutOff
    } else if admission < Service::Usable {
        Availability::NotAdmitting
    } else if evidence.is_leased {
        Availability::Maintenance
    } else if !is_open {
        Availability::Full
    } else if evidence.degradations.iter().any(|finding| finding.code == Code::EgressBudgetSpent) {
        Availability::Throttled
    } else {
        Availability::Open
    };
    let accepting = match availability {
        Availability::Down if evidence.off_mesh == OffMesh::Runs => Accepting::Yes,
        Availability::Down if is_unknown => Accepting::Unknown,
        _ if !is_open || admission < Service::Usable || availability < Availability::CutOff => Accepting::No,
        _ if evidence.has_clients || probed.is_verified => Accepting::Yes,
        Availability::CutOff => Accepting::Unknown,
        _ => Accepting::Unverified,
    };
    Verdict { state, has_own_fault, listener, service: listener.min(admission), availability, accepting, proofs, findings }
}

/// The findings that explain why the node is not fully connected or has not caught up. A broken mesh link counts as the node's
/// own fault only if `is_lost_to_clients` is set.
fn connectivity(evidence: &Evidence, is_lost_to_clients: bool, awaits_probe: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(link) = &evidence.link {
        let code = if is_lost_to_clients { Code::NodeUnreachable } else { Code::LinkDown };
        findings.push(Finding { code, ..link.finding.clone() });
    }
    if findings.is_empty() || !is_lost_to_clients {
        let unprobed =
            || Code::NodeNotSynced.of_node(evidence.node, format!("node `{}` has not been probed again yet", evidence.name));
        findings.extend(evidence.absence.clone().or_else(|| awaits_probe.then(unprobed)));
    }
    if evidence.is_leased {
        // A lease explains that a node goes away and comes back, but no other fault.
        return findings.into_iter().take(1).map(|found| Code::NodeMaintenance.of_node(evidence.node, found.message)).collect();
    }
    findings
}

/// The findings that fail a node's readiness check. The reasons for refusing clients are left to the caller, which learns of them
/// first.
///
/// Probes, peers and new clients may connect through a load balancer that sends traffic only to ready nodes. A failure that only
/// such a connection can clear would therefore be permanent, so it does not count.
pub(crate) fn against_readiness(own: Evidence) -> Vec<Finding> {
    let has_open_network = own.has_open_network;
    let mut findings = judge(&Evidence { probes: Vec::new(), absence: None, link: None, refusals: Vec::new(), ..own }).findings;
    findings.retain(|finding| match finding.code {
        Code::ApprovalsWithdrawn => false,
        Code::AdmissionUnavailable if has_open_network => false,
        // A Raft fault counts at any severity, because the node's DERP map is stale whatever the cause.
        Code::RaftFault => true,
        _ => is_failure(finding),
    });
    findings
}

/// The findings in the node's own report, with its name.
fn self_reported(
    Evidence { node, name, refusals, degradations, is_region_closed, .. }: &Evidence,
) -> impl Iterator<Item = Finding> {
    let refusal = refusals.iter().min_by_key(|refusal| refusal.severity).map(|worst| {
        let reasons: Vec<&str> = refusals.iter().map(|refusal| refusal.message.as_str()).collect();
        worst.code.of_node(*node, format!("node `{name}` takes no new clients: {}", reasons.join("; ")))
    });
    let named = move |found: &Finding| {
        let severity = if found.code == Code::NodeFull && *is_region_closed { Severity::Failure } else { found.severity };
        Finding { node: Some(*node), severity, message: format!("node `{name}`: {}", found.message), ..*found }
    };
    refusal.into_iter().chain(degradations.iter().map(named))
}

#[cfg(test)]
mod tests;

//! Turns the evidence about a node into the verdict that the status, readiness, guards, rollouts and the DERP map use. Pure.
//!
//! [`judge`] is monotonic: a further fault never improves the verdict. `docs/operations/health.md` has the rules for operators.

mod probes;

use std::collections::BTreeSet;

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::v1::{self, Proof};

pub(crate) use probes::Observation;

/// How this node's control messages get to another, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Down,
    /// Its reports arrive, but no route leads to it.
    Undialable,
    /// Through other nodes.
    Indirect,
    Direct,
}

/// A node's part in Raft, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Log {
    /// Raft has stopped, or cannot make entries durable.
    Unusable,
    /// It could vote, but lags or has diverged.
    Faulty,
    /// It has no fault, and no entry yet.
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

/// Everything that is known about one node.
#[derive(Debug, Clone)]
pub(crate) struct Evidence {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) reach: Reach,
    /// It holds a maintenance lease.
    pub(crate) is_leased: bool,
    /// It is the only node, so no other can probe it.
    pub(crate) is_alone: bool,
    pub(crate) is_stun_only: bool,
    /// Real clients are logged in.
    pub(crate) has_clients: bool,
    pub(crate) is_admission_verified: bool,
    /// Admission is not verified at most nodes, so clients may be no better off elsewhere.
    pub(crate) is_admission_fault_shared: bool,
    /// No node of its region accepts new clients.
    pub(crate) is_region_closed: bool,
    /// Why it is not connected with every member or has not caught up, which a restart causes too.
    pub(crate) absence: Option<Finding>,
    /// Faults of its control plane, such as its log or its clock.
    pub(crate) faults: Vec<Finding>,
    /// Why it refuses all new clients, by its last report.
    pub(crate) refusals: Vec<Finding>,
    /// What else it last reported about its service.
    pub(crate) degradations: Vec<Finding>,
    pub(crate) probes: Vec<Observation>,
}

/// What a node is worth to a new client, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Service {
    /// It attracts clients and fails them, by its own report or by the probes of two nodes.
    Broken,
    /// It is unreachable or refuses connections, so clients move on by themselves.
    Withdrawn,
    /// There is evidence against it, but not enough to change the DERP map.
    Doubtful,
    Usable,
}

/// What the evidence about a node amounts to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) state: v1::Verdict,
    pub(crate) service: Service,
    /// The checks that its current process passes.
    pub(crate) proofs: BTreeSet<Proof>,
    pub(crate) findings: Vec<Finding>,
}

/// Whether a node's report about its service says that admission does not work.
fn has_admission_fault(degradations: &[Finding]) -> bool {
    degradations.iter().any(|finding| {
        matches!(finding.code, Code::AdmissionUnavailable | Code::PolicyMissing) && finding.severity == Severity::Failure
    })
}

/// Whether a node with this report closes its DERP port on purpose, so that a probe would prove nothing.
pub(crate) fn is_closed(refusals: &[Finding], degradations: &[Finding]) -> bool {
    !refusals.is_empty() || degradations.iter().any(|finding| finding.code == Code::NodeFull)
}

pub(crate) fn judge(evidence: &Evidence) -> Verdict {
    let probed = probes::judge(evidence);
    let is_direct = evidence.reach == Reach::Direct;

    let awaits_probe = probed.is_pending && is_direct && !is_closed(&evidence.refusals, &evidence.degradations);
    let unprobed =
        || Code::NodeNotSynced.of_node(evidence.node, format!("node `{}` has not been probed again yet", evidence.name));
    let absence = evidence.absence.clone().or_else(|| awaits_probe.then(unprobed));
    // A lease explains that a node goes away and comes back, but no other fault.
    let planned = |absence: Finding| Code::NodeMaintenance.of_node(evidence.node, absence.message);
    let mut findings = Vec::from_iter(if evidence.is_leased { absence.map(planned) } else { absence });
    findings.extend(evidence.faults.iter().cloned());
    if evidence.reach > Reach::Down {
        // Its report arrives only over a direct connection. Without one, a failure is assumed to last.
        let reported = self_reported(evidence).filter(|finding| is_direct || finding.severity == Severity::Failure);
        findings.extend(reported.chain(probed.findings));
    }

    let has = |severity| findings.iter().any(|finding| finding.severity == severity);
    let sufficient: &[Proof] = if evidence.is_stun_only { &[Proof::StunIpv4, Proof::StunIpv6] } else { &[Proof::Relay] };
    let state = if has(Severity::Failure) {
        v1::Verdict::Failing
    } else if has(Severity::Maintenance) {
        v1::Verdict::Maintenance
    } else if evidence.has_clients || sufficient.iter().any(|proof| probed.proofs.contains(proof)) {
        v1::Verdict::Verified
    } else {
        v1::Verdict::Unverified
    };

    let admission = match has_admission_fault(&evidence.degradations) {
        false => Service::Usable,
        true if evidence.is_admission_fault_shared => Service::Doubtful,
        true => Service::Broken,
    };
    let is_withdrawn = evidence.reach < Reach::Indirect || !evidence.refusals.is_empty();
    let service = probed.service.min(admission).min(if is_withdrawn { Service::Withdrawn } else { Service::Usable });
    let proofs = probed.proofs.into_iter().chain(evidence.is_admission_verified.then_some(Proof::Admission)).collect();
    Verdict { state, service, proofs, findings }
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

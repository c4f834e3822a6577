//! Evaluates the probes of one node. A failed probe may be the prober's fault, so it counts only with corroboration.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::NodeId;
use causeway_rpc::v1::Proof;
use causeway_rpc::wire::peer::{FailedCheck, Probe};

use super::{Evidence, Service};

/// The number of probers that must agree to fail a check that never passed, or to take a node out of the DERP map.
const WITNESSES_MIN: usize = 2;

/// One prober's latest probe of a node.
#[derive(Debug, Clone)]
pub(crate) struct Observation {
    pub(crate) by: NodeId,
    pub(super) by_name: String,
    /// Whether the probe is of the node's current process. If not, only its failures count, because a restart is not assumed to
    /// fix anything.
    pub(super) is_current: bool,
    pub(super) passed: BTreeSet<Proof>,
    pub(super) failed: Vec<FailedCheck>,
    /// The prober cannot log in, but a real client has done so since, and recently.
    pub(crate) is_contradicted: bool,
}

impl Observation {
    /// Converts a probe result. `epoch` is that of the target's current process. Returns `None` if the probe has no result.
    pub(crate) fn new(by: NodeId, by_name: &str, probe: &Probe, epoch: u64) -> Option<Self> {
        let is_current = probe.epoch >= epoch.max(1);
        let (passed, failed): (BTreeSet<Proof>, _) = (probe.passed().collect(), probe.failed.clone());
        if passed.is_empty() && failed.is_empty() {
            return None;
        }
        Some(Self { by, by_name: by_name.to_owned(), is_current, passed, failed, is_contradicted: false })
    }

    /// The last failures that a prober found before it went down. They still count against its targets.
    pub(crate) fn of_lost_prober(by: NodeId, by_name: &str, failed: Vec<FailedCheck>) -> Self {
        Self { by, by_name: by_name.to_owned(), is_current: false, passed: BTreeSet::new(), failed, is_contradicted: false }
    }

    /// Discards the packet loss of a probe whose packet had to cross a broken mesh link. That loss says nothing about
    /// the target's listener.
    pub(crate) fn ignore_lost_packet(&mut self) {
        self.failed.retain(|check| Code::named(&check.code) != Some(Code::PacketLost));
    }

    /// Whether the current process passes every essential check that applies to it.
    fn is_usable(&self) -> bool {
        self.is_current && !self.passed.is_empty() && !self.failed.iter().any(|check| check.proof().is_essential())
    }
}

pub(super) struct Probed {
    pub(super) proofs: BTreeSet<Proof>,
    pub(super) findings: Vec<Finding>,
    pub(super) service: Service,
    /// Some prober has used the current process as a client would, or a client has just done what a prober could not.
    pub(super) is_verified: bool,
    /// The node used to accept probes, and nothing shows yet that its current process does.
    pub(super) is_pending: bool,
}

type Failures<'a> = Vec<(&'a Observation, &'a FailedCheck)>;

pub(super) fn judge(evidence: &Evidence) -> Probed {
    // A node's probe of itself bypasses the firewalls in front of its host, so its success counts only in a fleet of one.
    let outside = || evidence.probes.iter().filter(|seen| seen.by != evidence.node || evidence.is_alone);
    let proofs: BTreeSet<Proof> = outside().filter(|seen| seen.is_current).flat_map(|seen| &seen.passed).copied().collect();
    let used_to_pass = outside().any(|seen| !seen.is_current && seen.passed.contains(&Proof::Port));
    let is_pending = used_to_pass && !proofs.contains(&Proof::Port) && !evidence.works_for_clients;
    let is_verified = if evidence.is_stun_only {
        proofs.contains(&Proof::StunIpv4) || proofs.contains(&Proof::StunIpv6)
    } else {
        // A prober logs in even if it does not know the certificate's CA. In that case, only a real client can show that clients
        // trust it.
        let is_trusted = |seen: &Observation| seen.failed.iter().all(|check| check.proof() != Proof::TrustedCa);
        evidence.works_for_clients
            || outside()
                .any(|seen| seen.is_contradicted || (seen.is_usable() && is_trusted(seen) && seen.passed.contains(&Proof::Login)))
    };

    // Group all essential checks under `Proof::Relay`, because each of them depends on the one before it.
    let mut by_proof: BTreeMap<Proof, Failures<'_>> = BTreeMap::new();
    for (seen, check) in evidence.probes.iter().flat_map(|seen| seen.failed.iter().map(move |check| (seen, check))) {
        by_proof.entry(if check.proof().is_essential() { Proof::Relay } else { check.proof() }).or_default().push((seen, check));
    }
    let (mut findings, mut service) = (Vec::new(), Service::Usable);
    for (proof, failures) in by_proof {
        let passes_them = |seen: &Observation| failures.iter().all(|(_, check)| seen.passed.contains(&check.proof()));
        let passes_at_another = if proof.is_essential() {
            outside().any(|seen| seen.is_usable() && passes_them(seen))
        } else {
            proofs.contains(&proof)
        };
        let Some(severity) = severity(evidence, proof, &failures, passes_at_another) else { continue };
        findings.extend(finding(evidence, severity, &failures, is_verified || evidence.has_clients));
        if severity == Severity::Failure && (proof.is_essential() || proof == Proof::TrustedCa) {
            // Only essential checks count here. An untrusted CA never changes the DERP map, because clients may trust a new CA
            // that the nodes do not know.
            let probers = failures.iter().filter(|(_, check)| check.passed_before && proof.is_essential()).count();
            // The loss of the node's clients counts as a witness, because a fleet of two has no second prober.
            let witnesses = probers + usize::from(evidence.has_lost_clients);
            service = service.min(if witnesses >= WITNESSES_MIN { Service::Broken } else { Service::Doubtful });
        }
    }
    findings.sort_by_key(|finding| (finding.code, finding.severity));
    findings.dedup_by_key(|finding| finding.code);
    Probed { proofs, findings, service, is_verified, is_pending }
}

/// The prober that reports these failures, if there is only one. A node that has never reached itself does not count as
/// a second prober.
fn sole_witness<'a>(evidence: &Evidence, failures: &Failures<'a>) -> Option<&'a Observation> {
    let mut witnesses = failures.iter().filter(|(seen, check)| seen.by != evidence.node || check.passed_before);
    let (first, _) = witnesses.next()?;
    witnesses.all(|(seen, _)| seen.by == first.by).then_some(*first)
}

/// Whether a fault on the network path between the servers explains these failures.
///
/// Such a fault cannot cause a wrong answer such as an expired certificate, which connected clients would not notice. In a fleet
/// of one, the only path is that to the node's own public address, which needs NAT hairpinning.
fn is_between_servers(evidence: &Evidence, failures: &Failures<'_>) -> bool {
    let is_explained = |seen: &Observation, check: &FailedCheck| {
        let is_own = seen.by == evidence.node;
        match Code::named(&check.code) {
            Some(Code::PortRefused | Code::PortUnreachable | Code::AddressUnreachable) => !is_own || evidence.is_alone,
            Some(Code::DnsNoAddress | Code::TlsFailed | Code::PacketLost) => !is_own,
            Some(Code::StunUnanswered) => is_own && evidence.is_alone,
            _ => false,
        }
    };
    evidence.works_for_clients && failures.iter().all(|(seen, check)| !check.passed_before || is_explained(seen, check))
}

/// How much the failures of one check matter. `None` if they only show that those probers cannot verify the node.
fn severity(evidence: &Evidence, proof: Proof, failures: &Failures<'_>, passes_at_another: bool) -> Option<Severity> {
    if passes_at_another && failures.iter().all(|(seen, _)| !seen.is_current) {
        return None;
    }
    if failures.iter().any(|(_, check)| check.passed_before) {
        let is_outweighed =
            sole_witness(evidence, failures).is_some_and(|seen| seen.is_contradicted) || is_between_servers(evidence, failures);
        return Some(if passes_at_another || is_outweighed { Severity::Warning } else { Severity::Failure });
    }
    let of_peers = || failures.iter().filter(|(seen, _)| seen.by != evidence.node);
    // Behind a NAT without hairpinning, a node never reaches its own address.
    let is_only_own = of_peers().next().is_none() && proof != Proof::Unspecified;
    if passes_at_another || (is_only_own && (evidence.has_clients || !evidence.is_alone)) {
        return None;
    }
    // A check that never passed needs several probers to agree: clients may trust other CAs than the nodes do, or a firewall may
    // admit only clients.
    let has_witnesses = of_peers().filter(|(_, check)| check.passed_elsewhere).count() >= WITNESSES_MIN;
    // These errors are answers from a node of the fleet, so the probe took the same path as clients do, and one prober is enough.
    let is_self_evident =
        failures.iter().any(|(_, check)| matches!(Code::named(&check.code), Some(Code::UpgradeDropped | Code::WrongNode)));
    // The check passed before the node's address changed. The node's own probe counts only for DNS, because it may have moved
    // behind a NAT that keeps it from reaching itself.
    let broke_by_moving = failures
        .iter()
        .any(|(seen, check)| check.passed_before_move && (seen.by != evidence.node || check.proof() == Proof::Dns));
    let is_conclusive = proof.is_essential() && !evidence.has_clients && (has_witnesses || is_self_evident || broke_by_moving);
    Some(if is_conclusive { Severity::Failure } else { Severity::Warning })
}

fn finding(evidence: &Evidence, severity: Severity, failures: &Failures<'_>, is_verified: bool) -> Option<Finding> {
    let (_, check) = failures.iter().min_by_key(|(seen, check)| (!check.passed_before, seen.by == evidence.node))?;
    let code = Code::named(&check.code).unwrap_or(Code::NodeWarning);
    let probers: BTreeSet<String> = failures.iter().map(|(seen, _)| format!("node `{}`", seen.by_name)).collect();
    let never_passed = severity == Severity::Warning && !check.passed_before && check.proof() != Proof::Unspecified;
    let outcome = match (never_passed, is_verified) {
        (false, _) => "fails the probes of",
        (true, false) => "cannot be verified from",
        (true, true) => "has one check that has never passed from",
    };
    let remedy = code.entry().remedy;
    let is_path_at_fault = !never_passed && is_between_servers(evidence, failures);
    let advice = match sole_witness(evidence, failures) {
        _ if is_path_at_fault && evidence.is_alone => format!(
            "its link and its connected clients reach it, so a router or firewall may only keep it from its own address. If clients \
             have the same problem, {remedy}"
        ),
        Some(seen) if seen.is_contradicted => format!(
            "new clients do log in, so check the outgoing firewall and DNS of `{0}`, and the path from \
             there (run `causeway doctor` on `{0}`)",
            seen.by_name
        ),
        _ if never_passed => format!("if clients have the same problem, {remedy}"),
        _ if is_path_at_fault && check.proof().is_essential() => {
            "its link and its connected clients reach it, so check the network between the servers, including its MTU".to_owned()
        }
        Some(seen) if seen.by != evidence.node && check.proof() == Proof::Port && !evidence.has_lost_clients => {
            format!("{remedy}. No other node sees this, so also check the outgoing firewall of `{}`", seen.by_name)
        }
        _ => remedy.to_owned(),
    };
    let probers = Vec::from_iter(probers).join(", ");
    let family = match check.proof() {
        Proof::Ipv4 | Proof::StunIpv4 => " over IPv4",
        Proof::Ipv6 | Proof::StunIpv6 => " over IPv6",
        _ => "",
    };
    let (name, cause, detail) = (&evidence.name, code.entry().cause, &check.detail);
    let message = format!("node `{name}` {outcome} {probers}{family}: {cause} ({detail}); {advice}");
    Some(Finding { severity, ..code.of_node(evidence.node, message) })
}

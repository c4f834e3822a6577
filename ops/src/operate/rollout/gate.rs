//! Decides when a rollout may take a node out of service, and when the new process is as healthy as the old one. No I/O.

use std::collections::BTreeSet;

use causeway_proto::checks::{Code, Severity, Subject};
use causeway_rpc::v1::{self, Proof, Verdict};
use causeway_rpc::wire::monitor::Finding;
use semver::Version;

use super::order::{Next, runs};
use crate::observe::health::causes;

/// On what terms a node is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Regular,
    /// The fleet is unhealthy and might refuse a lease, so [`turn`] has checked the quorum instead.
    DespiteFaults,
    /// Like `DespiteFaults`, but the node also relays no traffic, so the other nodes need no capacity for its clients.
    Repair,
}

fn version(summary: &v1::NodeSummary) -> &str {
    summary.node.as_ref().map_or("", |record| &record.version)
}

fn summary_of<'a>(status: &'a v1::ClusterStatus, node: &Next) -> Option<&'a v1::NodeSummary> {
    status.nodes.iter().find(|summary| summary.node.as_ref().is_some_and(|record| record.node_id == node.node.0))
}

fn problems(status: &v1::ClusterStatus) -> impl Iterator<Item = &Finding> {
    status.health.iter().flat_map(|health| &health.findings).filter(|finding| finding.severity() != Severity::Warning)
}

fn is_maintenance(finding: &Finding) -> bool {
    finding.severity() == Severity::Maintenance
}

pub(super) fn unhealthy(problems: &[String]) -> String {
    format!("the fleet is unhealthy: {}", problems.join("; "))
}

/// Whether `to` is below the version of some node. Builds of one release have no order.
pub(super) fn is_rollback(status: &v1::ClusterStatus, to: &str) -> bool {
    let mut versions = status.nodes.iter().filter_map(|summary| Version::parse(version(summary)).ok());
    Version::parse(to).is_ok_and(|to| versions.any(|version| version.cmp_precedence(&to).is_gt()))
}

fn subject(finding: &Finding) -> Subject {
    finding.code().map_or(Subject::Node, Code::subject)
}

/// How many admission sources fail at `node`.
fn failing_sources<'a>(failures: impl IntoIterator<Item = &'a Finding>, node: &str) -> usize {
    failures.into_iter().filter(|finding| finding.node == node && subject(finding) == Subject::Admission).count()
}

/// Whether the failure `now` in `status` is among the `earlier` ones.
fn is_among(now: &Finding, status: &v1::ClusterStatus, earlier: &[Finding]) -> bool {
    let mut at_node = earlier.iter().filter(|old| old.node == now.node);
    match subject(now) {
        Subject::Node => at_node.any(|old| old.code == now.code),
        // Any mesh link failure matches, because the code that reports it depends on which node is the leader.
        Subject::MeshLink => at_node.any(|old| subject(old) == Subject::MeshLink),
        Subject::Admission => failing_sources(problems(status), &now.node) <= failing_sources(earlier, &now.node),
    }
}

/// The broken mesh links and admission sources that a release cannot have caused. They do not stop its rollout: each drain and
/// each lease checks whether they matter.
#[derive(Debug, Default)]
pub(super) struct Unrelated(Vec<Finding>);

impl Unrelated {
    /// Collects the current faults that the release `to` cannot have caused. An earlier run may have installed it on some nodes,
    /// and stopped because it broke something.
    pub(super) fn new(status: &v1::ClusterStatus, to: &str) -> Self {
        let records = status.nodes.iter().filter_map(|summary| summary.node.as_ref());
        let (upgraded, waiting): (Vec<_>, Vec<_>) = records.partition(|record| runs(&record.version, to));
        let most_without_it = waiting.iter().map(|record| failing_sources(problems(status), &record.name)).max();
        let is_unrelated = |finding: &&Finding| match (subject(finding), most_without_it) {
            (Subject::Node, _) => false,
            (Subject::MeshLink, _) => upgraded.is_empty(),
            (Subject::Admission, Some(most)) => failing_sources(problems(status), &finding.node) <= most,
            (Subject::Admission, None) => status.nodes.iter().all(|summary| summary.verdict() > Verdict::Failing),
        };
        Self(problems(status).filter(is_unrelated).cloned().collect())
    }

    /// Whether the fleet has problems, and all of them are among these unrelated faults.
    pub(super) fn explains(&self, status: &v1::ClusterStatus) -> bool {
        problems(status).next().is_some() && problems(status).all(|now| is_among(now, status, &self.0))
    }
}

/// Decides whether `node` may be replaced now. The error completes the sentence "the rollout cannot continue while".
pub(super) fn turn(status: &v1::ClusterStatus, node: &Next, to: &str, tolerates_faults: bool) -> Result<Turn, String> {
    if let Some(unknown) = status.nodes.iter().find(|other| other.verdict() == Verdict::Unknown).filter(|_| !node.is_away) {
        let name = unknown.node.as_ref().map_or("", |record| &record.name);
        return Err(format!("it is unknown whether {name} works, because {}", unhealthy(&status.problems)));
    }
    if status.healthy || node.is_away {
        return Ok(Turn::Regular);
    }
    let is_failing = node.verdict == Verdict::Failing;
    let worst_of_release = status.nodes.iter().filter(|other| runs(version(other), to)).map(v1::NodeSummary::verdict).min();
    // A failing node may get a release that works on the others.
    let may_cure = is_failing && worst_of_release >= Some(Verdict::Unverified);
    if !node.is_heard || !status.leases.is_empty() || problems(status).any(is_maintenance) {
        return Err(unhealthy(&status.problems));
    }
    if !tolerates_faults && !may_cure {
        return Err(format!("{} (to continue regardless, pass --even-if-unhealthy)", unhealthy(&status.problems)));
    }
    if status.quorum && status.voters_unreachable.iter().any(|voter| *voter != node.node.0) && status.needs_vote_of(node.node) {
        return Err(format!("the quorum needs {}, because {}", node.name, unhealthy(&status.problems)));
    }
    let relays = summary_of(status, node).is_some_and(|summary| summary.proofs().any(|proof| proof == Proof::Relay));
    Ok(if is_failing && !relays { Turn::Repair } else { Turn::DespiteFaults })
}

/// The state of the fleet before a node is replaced.
#[derive(Debug)]
pub(super) struct Before {
    /// The probes that the old process has passed, and that the new one must pass too.
    pub(super) proofs: BTreeSet<Proof>,
    failures: Vec<Finding>,
}

impl Before {
    pub(super) fn new(status: &v1::ClusterStatus, node: &Next) -> Self {
        let proofs = summary_of(status, node).into_iter().flat_map(v1::NodeSummary::proofs).collect();
        // Never accept `node_not_synced` of this node as an existing fault: it must come back and catch up.
        let must_end = |finding: &Finding| finding.node == node.name && finding.code() == Some(Code::NodeNotSynced);
        Self { proofs, failures: problems(status).filter(|found| !is_maintenance(found) && !must_end(found)).cloned().collect() }
    }

    /// Checks that `node` runs `to` and that nothing is worse than before. Returns notes for the operator, or an error that says
    /// what is missing.
    pub(super) fn compare(&self, status: &v1::ClusterStatus, node: &Next, to: &str) -> Result<Vec<String>, String> {
        // A node that was down could not report a fault that it shares with the others.
        let is_known = |now: &Finding| {
            is_among(now, status, &self.failures)
                || (!node.is_heard && now.node == node.name && self.failures.iter().any(|old| old.code == now.code))
        };
        // An unhealthy fleet without findings counts as worse.
        let is_no_worse = status.healthy || (problems(status).next().is_some() && problems(status).all(is_known));
        let summary =
            summary_of(status, node).filter(|summary| (summary.heard || summary.verdict() >= Verdict::Unverified) && is_no_worse);
        let summary = summary.ok_or_else(|| unhealthy(&status.problems))?;
        if !runs(version(summary), to) {
            return Err(format!(
                "the node still runs {}: check that COMMAND installs {to} and restarts causewayd",
                version(summary)
            ));
        }

        let (name, proofs) = (&node.name, summary.proofs().collect::<BTreeSet<_>>());
        let words = |proofs: &BTreeSet<Proof>| proofs.iter().map(|proof| proof.word()).collect::<Vec<_>>().join(", ");
        let unverified =
            |why: &str| format!("there is no proof that clients can use {name}, because {why}; check it with `causeway doctor`");
        let has = |code| status.health.as_ref().is_some_and(|health| causes::has(&health.findings, name, code));
        let proof = if has(Code::EgressBudgetSpent) && has(Code::NodeFull) {
            unverified("it refuses them while its egress budget is spent")
        } else if !self.proofs.is_subset(&proofs) {
            return Err(format!(
                "the new process has not passed these probes, which the old one did: {}",
                words(&(&self.proofs - &proofs))
            ));
        } else if proofs.contains(&Proof::Relay) {
            format!("{name} passes these probes: {}", words(&proofs))
        } else {
            unverified("no probe has sent a packet through it")
        };
        let fleet = if status.healthy {
            "the fleet is healthy".to_owned()
        } else {
            format!("as before, {}", unhealthy(&status.problems))
        };
        Ok(vec![proof, format!("{name} runs {to}, and {fleet}")])
    }
}

#[cfg(test)]
mod tests {
    use super::super::order::Rollout;
    use super::*;

    /// Three voters with these versions, of which those in `failing` have a closed port.
    fn fleet(versions: [&str; 3], failing: &[u64]) -> v1::ClusterStatus {
        let mut status = v1::ClusterStatus {
            voters: vec![0, 1, 2],
            leader: 2,
            quorum: true,
            healthy: failing.is_empty(),
            ..Default::default()
        };
        for (node_id, version) in (0..).zip(versions) {
            let (name, fails) = (format!("n{node_id}"), failing.contains(&node_id));
            let finding = Finding { code: "port_refused".to_owned(), node: name.clone(), ..Default::default() };
            status.health.get_or_insert_default().findings.extend(fails.then_some(finding));
            status.nodes.push(v1::NodeSummary {
                node: Some(v1::NodeRecord { node_id, name, version: version.to_owned(), ..Default::default() }),
                heard: true,
                verdict: if fails { Verdict::Failing } else { Verdict::Verified }.into(),
                proofs: if fails { Vec::new() } else { vec![Proof::Relay.into(), Proof::Ipv6.into()] },
                ..Default::default()
            });
        }
        status
    }

    fn next(status: &v1::ClusterStatus, to: &str) -> Next {
        Rollout { to: to.to_owned(), ..Rollout::default() }.order(status).remove(0)
    }

    fn decision(status: &v1::ClusterStatus, to: &str) -> Option<(u64, Turn)> {
        let node = next(status, to);
        turn(status, &node, to, is_rollback(status, to)).ok().map(|turn| (node.node.0, turn))
    }

    #[test]
    fn an_unhealthy_fleet_stops_an_upgrade_but_not_a_rollback() {
        let stopped = fleet(["1.10.0", "1.10.0", "1.9.0"], &[1]);
        assert_eq!(decision(&stopped, "1.10.0"), None);
        assert_eq!(decision(&stopped, "1.9.0"), Some((1, Turn::Repair)));
        assert_eq!(decision(&fleet(["2.0.0"; 3], &[0, 1, 2]), "1.0.0"), Some((0, Turn::Repair)));
        assert_eq!(decision(&fleet(["1.0.0+b", "1.0.0+a", "1.0.0+a"], &[0]), "1.0.0+a"), Some((0, Turn::Repair)));
        assert_eq!(decision(&fleet(["1.0.0+b", "1.0.0+a", "1.0.0+a"], &[0, 1]), "1.0.0+b"), None);

        let mut unrelated = fleet(["2.0.0", "1.0.0", "1.0.0"], &[1]);
        assert_eq!(decision(&unrelated, "1.0.0"), Some((0, Turn::DespiteFaults)));
        unrelated.voters_unreachable = vec![1];
        assert_eq!(decision(&unrelated, "1.0.0"), None, "the quorum needs it");
    }

    #[test]
    fn an_outage_of_a_source_stops_a_rollout_only_if_the_release_may_have_caused_it() {
        let outages = |versions: [&str; 3], nodes: &[&str]| {
            let mut status = v1::ClusterStatus { healthy: false, ..fleet(versions, &[]) };
            let outage = |node: &&str| Finding {
                code: "admission_unavailable".to_owned(),
                node: (*node).to_owned(),
                ..Default::default()
            };
            status.health.get_or_insert_default().findings.extend(nodes.iter().map(outage));
            status
        };
        let begun = ["2.0.0", "1.0.0", "1.0.0"];
        let start = outages(["1.0.0"; 3], &["n0", "n1", "n2"]);
        let node = next(&start, "2.0.0");
        for (nodes, continues) in [(&["n0", "n1", "n2"][..], true), (&["n0", "n0", "n1", "n2"], false)] {
            let now = outages(begun, nodes);
            assert_eq!(Before::new(&start, &node).compare(&now, &node, "2.0.0").is_ok(), continues);
            assert_eq!(Unrelated::new(&start, "2.0.0").explains(&now), continues);
            assert_eq!(Unrelated::new(&now, "2.0.0").explains(&now), continues, "when it is run again");
        }
        let closed_port = fleet(["1.0.0"; 3], &[1]);
        assert!(!Unrelated::new(&closed_port, "2.0.0").explains(&closed_port));
    }

    #[test]
    fn the_new_process_needs_every_proof_of_the_old_one_and_adds_no_failure() {
        let old = fleet(["2.0.0", "1.0.0", "1.0.0"], &[1]);
        let node = next(&old, "1.0.0");
        let compare = |new: &v1::ClusterStatus| Before::new(&old, &node).compare(new, &node, "1.0.0");
        assert!(compare(&old).is_err_and(|why| why.contains("still runs 2.0.0")));
        assert!(compare(&fleet(["1.0.0"; 3], &[1, 2])).is_err());

        let mut new = fleet(["1.0.0"; 3], &[1]);
        assert!(compare(&new).is_ok_and(|notes| notes[0] == "n0 passes these probes: relay, ipv6"));
        new.nodes[0].proofs.pop();
        assert!(compare(&new).is_err_and(|why| why.ends_with(": ipv6")));
        new.nodes[0].proofs.clear();
        let unprobed = Before::new(&new, &node).compare(&new, &node, "1.0.0");
        assert!(unprobed.is_ok_and(|notes| notes[0].starts_with("there is no proof")));
    }
}

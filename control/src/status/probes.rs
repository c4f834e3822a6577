//! Findings from the nodes' probes of each other, which travel in their health reports.

use std::collections::BTreeMap;

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::Probe;

use super::{Seen, Status};

/// A failed probe is a failure of its target once so many nodes agree that can each probe some other node.
const WITNESSES_MIN: usize = 2;

/// A probe, and who made it.
struct Observation {
    by: NodeId,
    /// Another probe of the same node has passed, so its own network and trust store are not the cause.
    is_witness: bool,
    probe: Probe,
}

impl Status {
    /// Publishes this node's latest probes of other nodes, in place of the earlier ones.
    #[doc(hidden)]
    pub fn set_probes(&self, probes: Vec<Probe>) {
        self.fleet.reports.set_own_probes(probes);
    }

    /// One finding for each node that seems to serve clients, but fails a probe.
    pub(super) fn failed_probes(&self, seen: &Seen) -> Vec<Finding> {
        let (fleet, nodes) = (&self.fleet, self.fleet.directory.nodes());
        let mut by_target: BTreeMap<NodeId, Vec<Observation>> = BTreeMap::new();
        for report in nodes.iter().filter(|node| fleet.is_running(node.id())).filter_map(|node| fleet.report_of(node.id())) {
            let is_witness = report.condition.probes.iter().any(|probe| probe.code.is_empty());
            for probe in &report.condition.probes {
                let observation = Observation { by: report.node, is_witness, probe: probe.clone() };
                by_target.entry(NodeId(probe.node_id)).or_default().push(observation);
            }
        }
        let finding = |(target, mut observations): (NodeId, Vec<Observation>)| {
            observations.iter().find(|seen| !seen.probe.code.is_empty())?;
            let is_serving =
                fleet.is_heard(target) && !seen.leased.contains(&target) && fleet.usability.of(target).faults.is_empty();
            let epoch = fleet.incarnations.epoch_of(target).0;
            observations.retain(|seen| is_serving && seen.probe.epoch >= epoch);
            let (code, severity, failed) = judge(&observations)?;
            let message = format!(
                "{} fails the probes of {}: {} ({}); {}",
                fleet.name_of(target),
                fleet.names_of(&failed.iter().map(|seen| seen.by).collect::<Vec<_>>()),
                code.entry().cause,
                failed.first()?.probe.detail,
                code.entry().remedy
            );
            Some(Finding { severity, ..code.of_node(target, message) })
        };
        by_target.into_iter().filter_map(finding).collect()
    }
}

/// What the probes of one node amount to, with those that failed in that way. `None` if all passed.
fn judge(observations: &[Observation]) -> Option<(Code, Severity, Vec<&Observation>)> {
    let code_of = |seen: &Observation| Code::named(&seen.probe.code);
    let code = observations.iter().filter_map(code_of).min_by_key(|code| (code.entry().severity, *code))?;
    let failed: Vec<&Observation> = observations.iter().filter(|seen| code_of(seen) == Some(code)).collect();
    let is_certain = failed.iter().filter(|seen| seen.is_witness).count() >= WITNESSES_MIN
        && observations.iter().all(|seen| !seen.probe.code.is_empty());
    Some((code, if is_certain { code.entry().severity } else { Severity::Warning }, failed))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(probes: &[(&str, bool)]) -> Option<(Code, Severity)> {
        let observe = |&(code, is_witness): &(&str, bool)| Observation {
            by: NodeId(1),
            is_witness,
            probe: Probe { code: code.to_owned(), ..Probe::default() },
        };
        judge(&probes.iter().map(observe).collect::<Vec<_>>()).map(|(code, severity, _)| (code, severity))
    }

    #[test]
    fn a_failure_takes_two_witnesses_and_no_probe_that_passed() {
        let (refused, passed) = (("port_refused", true), ("", true));
        assert_eq!(verdict(&[passed, passed]), None);
        assert_eq!(verdict(&[refused, refused]), Some((Code::PortRefused, Severity::Failure)));
        for doubtful in [&[refused][..], &[refused, ("port_refused", false)], &[refused, refused, passed]] {
            assert_eq!(verdict(doubtful), Some((Code::PortRefused, Severity::Warning)));
        }
        let expiring = ("certificate_expiring", true);
        assert_eq!(verdict(&[expiring, expiring]), Some((Code::CertificateExpiring, Severity::Warning)));
    }
}

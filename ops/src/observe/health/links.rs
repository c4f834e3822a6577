//! Interprets the reports of each `causeway link`, the process that delivers the DERP map to a control server.

use causeway_proto::checks::{Code, Severity};
use causeway_rpc::wire::monitor::{Finding, MapLink};

use crate::base::output::{one_line, timestamp};
use crate::observe::advice::{ORDER_UNKNOWN, SILENT_RELAY};

/// Raises the finding that a network's clients have no relay to a failure. Nodes report it only as a warning, so that rollouts
/// and drains can continue.
pub(crate) fn fail_without_relay(findings: &mut Vec<Finding>, links: &[MapLink]) {
    let entry = Code::MapWithoutRelay.entry();
    // Release 0.4.0 does not report this finding, so derive it from the reports of `causeway link`.
    if findings.iter().all(|finding| finding.code != entry.name) {
        findings.extend(links.iter().filter(|link| link.no_working_entry).map(|link| Finding {
            code: entry.name.to_owned(),
            message: format!(
                "network `{}`: its clients have no working relay of the fleet in their map; {}",
                link.network, link.next_step
            ),
            remedy: entry.remedy.to_owned(),
            ..Finding::default()
        }));
    }
    for finding in findings.iter_mut().filter(|finding| finding.code == entry.name) {
        Severity::Failure.name().clone_into(&mut finding.severity);
    }
}

/// When each `causeway link` last changed the map and restarted Headscale, one line each.
pub(crate) fn latest_changes(links: &[MapLink]) -> String {
    let mut lines = Vec::new();
    for link in links {
        let network = format!("network `{}`", link.network);
        if link.changed_at_us != 0 {
            lines.push(format!("{network}: last map change at {} UTC: {}", timestamp(link.changed_at_us), link.change));
        }
        if link.restarted_at_us != 0 {
            lines.push(format!("{network}: last restart of Headscale at {} UTC", timestamp(link.restarted_at_us)));
        }
    }
    let lines: String = lines.iter().map(|line| one_line(line) + "\n").collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

/// Names the silent relays and explains the column `FAILOVER`, one paragraph for each remark.
pub(crate) fn failover_notes(links: &[MapLink]) -> String {
    let mut notes = Vec::new();
    for link in links.iter().filter(|link| link.state == "alive" && !link.silent.is_empty()) {
        notes.push(format!(
            "network `{}`: its link on {} gets no answer from `{}`. {SILENT_RELAY}",
            link.network,
            link.address,
            link.silent.join("`, `")
        ));
    }
    for link in links.iter().filter(|link| !link.no_failover_because.is_empty() && !link.no_working_entry) {
        notes.push(format!("network `{}`: failover is not assured, because {}", link.network, link.no_failover_because));
    }
    if links.iter().any(|link| link.server == "tailscale" && (link.failover_map || link.failover)) {
        notes.push(ORDER_UNKNOWN.to_owned());
    }
    notes.iter().map(|note| format!("\nnote: {}\n", one_line(note))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_without_a_relay_is_one_failure_with_a_node_of_any_release() {
        let links =
            [MapLink { no_working_entry: true, next_step: "restart".to_owned(), ..MapLink::default() }, MapLink::default()];
        let warning = Finding { code: "map_without_relay".to_owned(), message: "restart".to_owned(), ..Finding::default() };
        for mut findings in [Vec::new(), vec![warning]] {
            fail_without_relay(&mut findings, &links);
            assert!(matches!(&findings[..], [only] if only.severity == "failure" && only.message.ends_with("restart")));
        }
    }
}

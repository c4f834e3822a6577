//! Interprets the reports of each `causeway link`, the process that delivers the DERP map to a control server.

use causeway_proto::checks::{Code, Severity};
use causeway_rpc::health::{LinkState, Server};
use causeway_rpc::wire::monitor::{Finding, MapLink};

use crate::base::output::{one_line, timestamp};
use crate::observe::advice::{ORDER_UNKNOWN, SILENT_RELAY};

/// Raises the finding that a network's clients have no relay to a failure. Nodes report it only as a warning, so that rollouts
/// and drains can continue.
pub(crate) fn fail_without_relay(findings: &mut [Finding]) {
    for finding in findings.iter_mut().filter(|finding| finding.code() == Some(Code::MapWithoutRelay)) {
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

/// Names the silent relays and explains the column `FAILOVER`, one paragraph for each remark. With one relay, there is no
/// failover to explain.
pub(crate) fn failover_notes(links: &[MapLink], relays: usize) -> String {
    let mut notes = Vec::new();
    for link in links.iter().filter(|link| link.state() == LinkState::Alive && !link.silent.is_empty()) {
        notes.push(format!(
            "network `{}`: its link on {} gets no answer from `{}`. {SILENT_RELAY}",
            link.network,
            link.address,
            link.silent.join("`, `")
        ));
    }
    for link in links.iter().filter(|link| relays != 1 && !link.no_failover_because.is_empty() && !link.no_working_entry) {
        notes.push(format!("network `{}`: failover is not assured, because {}", link.network, link.no_failover_because));
    }
    if relays != 1 && links.iter().any(|link| link.server() == Server::Tailscale && link.failover_map) {
        notes.push(ORDER_UNKNOWN.to_owned());
    }
    notes.iter().map(|note| format!("\nnote: {}\n", one_line(note))).collect()
}

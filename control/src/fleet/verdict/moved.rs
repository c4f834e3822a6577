//! Merges the findings about a node whose address has changed into one, which names the step that fixes it.

use std::net::IpAddr;

use causeway_proto::checks::{Code, Finding};

use super::probes::Probed;

/// How the operator publishes the address `new` for the node called `host_name`, as an imperative clause.
#[must_use]
pub fn readdress_step(host_name: &str, new: &str) -> String {
    let (first, host) = if host_name.parse::<IpAddr>().is_ok() {
        (String::new(), new)
    } else {
        (format!("make sure that {host_name} resolves to {new}, and "), host_name)
    };
    format!(
        "{first}run `causeway init {host} --yes` on that server (if neither `init` nor `join` set it up, correct `[advertise]` \
         in its configuration and restart it)"
    )
}

/// If a node reports that its address has changed, replaces the findings that result from that with the report.
///
/// The report takes their worst severity, so the verdict does not change. `is_named_by_link` means that the finding about the
/// node's mesh link already names both addresses.
pub(super) fn explain(findings: &mut Vec<Finding>, probed: &Probed, is_named_by_link: bool, is_alone: bool) {
    let Some(mut report) = findings.extract_if(.., |finding| finding.code == Code::AddressChanged).last() else { return };
    let follows = |finding: &mut Finding| match finding.code {
        Code::AddressOutdated | Code::AddressUnreachable | Code::StunUnanswered => true,
        Code::NodeUnreachable => !is_named_by_link,
        _ => !probed.is_verified && probed.findings.contains(finding),
    };
    let worst = findings.extract_if(.., follows).map(|finding| finding.severity).min();
    // Drop the report if the probes still pass, because a NAT in front of the node may now have the address. In a fleet of one,
    // keep it: the last probe may be older than the report.
    if is_named_by_link || (worst.is_none() && probed.is_verified && !is_alone) {
        return;
    }
    report.severity = worst.unwrap_or(report.severity);
    findings.insert(0, report);
}

//! A node whose address has changed gets one finding, with the step that fixes it.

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

/// Lets a node's report of a lost address replace the findings that follow from it. The report takes their severity, so it
/// changes no verdict. `is_named_by_link`: the finding about its mesh link has both addresses already.
pub(super) fn explain(findings: &mut Vec<Finding>, probed: &Probed, is_named_by_link: bool, is_alone: bool) {
    let Some(mut report) = findings.extract_if(.., |finding| finding.code == Code::AddressChanged).last() else { return };
    let follows = |finding: &mut Finding| match finding.code {
        Code::AddressOutdated | Code::AddressUnreachable | Code::StunUnanswered => true,
        Code::NodeUnreachable => !is_named_by_link,
        _ => !probed.is_verified && probed.findings.contains(finding),
    };
    let worst = findings.extract_if(.., follows).map(|finding| finding.severity).min();
    // A NAT in front of the node may have the address now. The only node's last probe may be older than its report.
    if is_named_by_link || (worst.is_none() && probed.is_verified && !is_alone) {
        return;
    }
    report.severity = worst.unwrap_or(report.severity);
    findings.insert(0, report);
}

//! Reduces the findings to one for each cause. Nodes report a shared cause separately, as metrics and alerts need it.

use causeway_proto::checks::{Code, Severity, Subject};
use causeway_rpc::wire::monitor::Finding;
use serde::Serialize;

use crate::base::output::one_line;

/// One cause, with the findings of all nodes that report it.
#[derive(Debug, Serialize)]
pub(crate) struct Cause {
    severity: String,
    code: String,
    /// Empty if it concerns the fleet.
    nodes: Vec<String>,
    message: String,
    remedy: String,
}

impl Cause {
    pub(crate) fn is_failure_of(&self, subject: Subject) -> bool {
        self.severity == Severity::Failure.name() && Code::named(&self.code).map_or(Subject::Node, Code::subject) == subject
    }

    pub(crate) fn text(&self) -> String {
        // These codes have several causes, and the message has the remedy for the one at hand.
        let is_specific = matches!(
            Code::named(&self.code),
            Some(
                Code::RaftFault
                    | Code::NodeUnreachable
                    | Code::LinkDown
                    | Code::AdmissionUnavailable
                    | Code::KeyListDoubtful
                    | Code::AddressesMissing
                    | Code::AddressOutdated
                    | Code::PreviousEntryServed
                    | Code::PreviousEntryLost
                    | Code::MapBehind
                    | Code::MapLinkProblem
                    | Code::MapWithoutRelay
                    | Code::UsageLost
            )
        );
        let line = format!("\n{}: {}\n", self.severity, one_line(&self.message));
        if is_specific || self.message.contains(&self.remedy) || self.message.contains("`causeway ") {
            return line;
        }
        format!("{line}  to do: {}\n", self.remedy)
    }
}

pub(crate) fn has(findings: &[Finding], node: &str, code: Code) -> bool {
    findings.iter().any(|finding| finding.node == node && finding.code() == Some(code))
}

/// Whether another finding explains this one, and has its remedy.
fn is_consequence(finding: &Finding, all: &[Finding]) -> bool {
    let is_warning = finding.severity() == Severity::Warning;
    match finding.code() {
        Some(Code::NodeFull) => is_warning && has(all, &finding.node, Code::EgressBudgetSpent),
        Some(Code::CertificateUntrusted) => is_warning && has(all, &finding.node, Code::CertificateDoubtful),
        // Both follow from `port_unreachable`, because nothing answers at that address.
        Some(Code::StunUnanswered | Code::AddressUnreachable) => all.iter().any(|other| {
            other.code() == Some(Code::PortUnreachable)
                && other.node == finding.node
                && (is_warning || other.severity == finding.severity)
        }),
        // This finding is a warning only if the node lags because a mesh link is down, which is reported separately.
        Some(Code::RaftFault) => is_warning,
        Some(Code::PolicyMissing) => {
            has(all, &finding.node, Code::NodeNotSynced) || all.iter().any(|other| other.code() == Some(Code::NoFleet))
        }
        Some(Code::NodeNotSynced) => has(all, "", Code::FleetSplit),
        Some(Code::LeaderUnreachable) => all.iter().any(|other| other.code() == Some(Code::LinkDown)),
        _ => false,
    }
}

/// What a node reports about its own service, without its name.
fn report(finding: &Finding) -> Option<&str> {
    finding.message.strip_prefix(&format!("node `{}`: ", finding.node))
}

fn have_one_cause(one: &Finding, other: &Finding) -> bool {
    if one.severity != other.severity {
        return false;
    }
    match (one.code(), other.code()) {
        // Both ends report a broken mesh link.
        (Some(Code::LinkDown), Some(Code::LinkDown)) => true,
        _ => one.code == other.code && report(one).is_some() && report(one) == report(other),
    }
}

/// Groups `findings` by cause. The input must be sorted worst first, and the result is too.
pub(crate) fn of(findings: &[Finding]) -> Vec<Cause> {
    let mut groups: Vec<Vec<&Finding>> = Vec::new();
    for finding in findings.iter().filter(|finding| !is_consequence(finding, findings)) {
        match groups.iter_mut().find(|group| have_one_cause(group[0], finding)) {
            Some(group) => group.push(finding),
            None => groups.push(vec![finding]),
        }
    }
    // List a changed address first, because it may explain the other failures. List a lost quorum after them, because it is their
    // effect.
    groups.sort_by_key(|group| {
        let code = group[0].code();
        (code != Some(Code::AddressChanged), group[0].severity() != Severity::Failure, code == Some(Code::NoQuorum))
    });
    groups.iter().map(|group| merge(group)).collect()
}

fn merge(group: &[&Finding]) -> Cause {
    let first = group[0];
    let mut nodes: Vec<String> = group.iter().map(|finding| finding.node.clone()).filter(|node| !node.is_empty()).collect();
    nodes.dedup();
    let message = match report(first) {
        Some(report) if group.len() > 1 => format!("nodes `{}`: {report}", nodes.join("`, `")),
        _ => group.iter().map(|finding| finding.message.as_str()).collect::<Vec<_>>().join(". Also, "),
    };
    Cause { severity: first.severity.clone(), code: first.code.clone(), nodes, message, remedy: first.remedy.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(code: Code, node: &str, message: &str) -> Finding {
        let entry = code.entry();
        Finding {
            code: entry.name.to_owned(),
            severity: entry.severity.name().to_owned(),
            node: node.to_owned(),
            message: message.to_owned(),
            cause: entry.cause.to_owned(),
            remedy: entry.remedy.to_owned(),
        }
    }

    #[test]
    fn a_split_explains_a_node_that_is_not_in_the_fleet() {
        let causes = of(&[finding(Code::FleetSplit, "", "split"), finding(Code::NodeNotSynced, "a", "not in the fleet yet")]);
        assert!(matches!(&causes[..], [cause] if cause.message == "split"));
    }

    #[test]
    fn each_cause_is_named_once_and_before_its_effects() {
        let causes = of(&[
            finding(Code::NoQuorum, "", "no quorum"),
            finding(Code::LeaderUnreachable, "a", "no leader"),
            finding(Code::LinkDown, "a", "b to a"),
            finding(Code::LinkDown, "b", "a to b"),
            finding(Code::AdmissionUnavailable, "a", "node `a`: network guest"),
            finding(Code::AdmissionUnavailable, "b", "node `b`: network main"),
            finding(Code::AdmissionUnavailable, "b", "node `b`: network guest"),
        ]);
        let messages: Vec<&str> = causes.iter().map(|cause| cause.message.as_str()).collect();
        assert_eq!(messages, ["b to a. Also, a to b", "no quorum", "nodes `a`, `b`: network guest", "node `b`: network main"]);
    }

    #[test]
    fn a_silent_address_is_one_cause() {
        let stun = |node| finding(Code::StunUnanswered, node, "no STUN");
        let unrouted = finding(Code::AddressUnreachable, "a", "no route");
        let causes = of(&[finding(Code::PortUnreachable, "a", "no DERP"), unrouted, stun("a"), stun("b")]);
        assert_eq!(causes.iter().map(|cause| cause.nodes.join(" ")).collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(causes[0].message, "no DERP");
    }

    #[test]
    fn a_deleted_usage_database_is_not_blamed_on_a_full_disk() {
        let text = of(&[finding(Code::UsageLost, "a", "node `a`: the usage database was damaged or deleted")])[0].text();
        assert!(!text.contains("space"), "{text}");
    }

    #[test]
    fn a_damaged_log_has_only_its_own_remedy() {
        let causes = of(&[finding(Code::RaftFault, "a", "node `a` has left Raft. Delete `raft`")]);
        assert_eq!(causes[0].text(), "\nfailure: node `a` has left Raft. Delete `raft`\n");
        assert!(!causes[0].remedy.contains("space"));
    }
}

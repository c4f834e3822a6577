//! Compatibility with older releases, which send and expect some facts only as English text instead of typed fields.

use causeway_proto::checks::{Code, Finding};
use causeway_proto::id::NodeId;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::Legacy;
use crate::wire::v1;
use crate::wire::v1::join_response::Outcome;

/// The required prefix of the warning that a mesh key rotation can be completed. Older releases match on this text.
pub const NEXT_MESH_KEY_IN_USE: &str = "every node uses the next mesh key";

/// Findings as the text fields of a heartbeat carry them.
#[must_use]
pub fn finding_texts(findings: &[Finding]) -> Vec<String> {
    findings.iter().map(|finding| finding.code.tag(&finding.message)).collect()
}

/// The inverse of [`finding_texts`]. A text without a known code gets `fallback`.
#[must_use]
pub fn findings_of_texts(node: NodeId, texts: &[String], fallback: Code) -> Vec<Finding> {
    texts.iter().map(|text| Code::untag(text, fallback)).map(|(code, message)| code.of_node(node, message.to_owned())).collect()
}

/// Extracts the network's name from a finding about an admission source. Release 0.3.0 gives it only in the message text.
#[must_use]
pub fn network_of(finding: &Finding) -> Option<&str> {
    Some(finding.message.strip_prefix("network ")?.split_once(": ")?.0)
}

/// Derives `monitor::Health::state` for a status from an older node, which lacks `health`. If all problems concern nodes that
/// hold a maintenance lease, the state is `maintenance`.
#[must_use]
pub fn state_of(status: &v1::ClusterStatus) -> &'static str {
    let records = status.nodes.iter().filter_map(|summary| summary.node.as_ref());
    let leased = records.filter(|record| status.leases.iter().any(|lease| lease.node_id == record.node_id));
    let is_planned = |problem: &String| leased.clone().any(|record| problem.starts_with(&format!("node `{}` ", record.name)));
    match status.healthy {
        true => "healthy",
        false if !status.problems.is_empty() && status.problems.iter().all(is_planned) => "maintenance",
        false => "failing",
    }
}

impl Legacy for v1::ClusterStatus {
    fn read_legacy(&mut self, _: &MetadataMap) -> Result<(), Status> {
        self.leases.iter_mut().for_each(v1::Lease::normalise_reason);
        if self.health.is_none() {
            self.voter_sets = Vec::from_iter((!self.voters.is_empty()).then(|| v1::RaftVoterSet { voters: self.voters.clone() }));
            let progress = self.warnings.iter().find(|warning| warning.contains("next mesh key")).cloned();
            self.mesh_key_rotation = progress
                .map(|progress| v1::MeshKeyRotation { next_key_in_use: progress.starts_with(NEXT_MESH_KEY_IN_USE), progress });
        }
        Ok(())
    }
}

impl Legacy for v1::JoinResponse {
    /// Turns one refusal into a retry: an older leader refuses a node while it is still forming the fleet, instead of asking it
    /// to retry.
    fn read_legacy(&mut self, _: &MetadataMap) -> Result<(), Status> {
        self.outcome.take_if(|outcome| matches!(outcome, Outcome::Refused(reason) if reason == "the fleet is not formed yet"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tonic::Response;

    use super::*;
    use crate::legacy::from_response;

    fn read<T: Legacy>(message: T) -> T {
        from_response(Response::new(message)).expect("valid").into_inner()
    }

    #[test]
    fn the_status_of_an_older_node_gets_its_typed_fields() {
        let old = |warning: &str| {
            let leases = vec![v1::Lease { why: "leaves the fleet".to_owned(), ..Default::default() }];
            read(v1::ClusterStatus { warnings: vec![warning.to_owned()], leases, voters: vec![1], ..Default::default() })
        };
        let in_use = |warning| old(warning).mesh_key_rotation.map(|rotation| rotation.next_key_in_use);
        assert_eq!(in_use("every node uses the next mesh key (ab12): replace the old key"), Some(true));
        assert_eq!(in_use("the next mesh key (ab12) is not known to `a-1` yet"), Some(false));
        assert_eq!(in_use("`a-1` is the only voter"), None);
        assert_eq!(old("").leases[0].kind(), v1::LeaseKind::Leave);
        assert_eq!(old("").voter_sets, [v1::RaftVoterSet { voters: vec![1] }]);
    }

    #[test]
    fn an_older_leader_that_is_forming_the_fleet_means_retry() {
        let outcome = |reason: &str| read(v1::JoinResponse { outcome: Some(Outcome::Refused(reason.to_owned())) }).outcome;
        assert_eq!(outcome("the fleet is not formed yet"), None);
        assert!(outcome("the name `not formed yet` is taken").is_some());
    }

    #[test]
    fn a_node_without_findings_still_shows_planned_maintenance() {
        let record = v1::NodeRecord { node_id: 7, name: "a-1".to_owned(), ..Default::default() };
        let state = |problems: &[&str]| {
            state_of(&v1::ClusterStatus {
                nodes: vec![v1::NodeSummary { node: Some(record.clone()), ..Default::default() }],
                leases: vec![v1::Lease { node_id: 7, ..Default::default() }],
                problems: problems.iter().map(ToString::to_string).collect(),
                ..Default::default()
            })
        };
        assert_eq!(state(&["node `a-1` takes no new clients"]), "maintenance");
        assert_eq!(state(&["node `a-1` takes no new clients", "node `a-10` is unreachable"]), "failing");
        assert_eq!(state(&[]), "failing");
    }
}

//! The nodes that `causeway local` or `causeway machine` has created. These commands evict no others.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::tokens::Token;
use causeway_rpc::wire::v1;
use serde::{Deserialize, Serialize};

use crate::base::failure::Failure;

const VERSION: u32 = 1;

/// Removed nodes stay listed, because an ID is never reused.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Roster(pub(crate) BTreeSet<NodeId>);

/// Where a fleet keeps its roster.
pub(crate) trait Store {
    /// `None` for a new fleet, and for one of release 0.3.0 or earlier.
    async fn load(&self) -> Result<Option<Roster>, Failure>;
    async fn save(&self, roster: &Roster) -> Result<(), Failure>;
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    nodes: Vec<String>,
}

impl Roster {
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let Stored { version, nodes } = serde_json::from_str(text).context("invalid list of nodes: delete the file")?;
        ensure!(version == VERSION, "unknown version {version}: use a newer release, or delete the file");
        let nodes = nodes.iter().map(|id| id.parse().ok().with_context(|| format!("invalid node ID {id:?}")));
        Ok(Self(nodes.collect::<anyhow::Result<_>>()?))
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::json!(Stored { version: VERSION, nodes: self.0.iter().map(NodeId::to_string).collect() }).to_string()
    }

    /// For a fleet without a roster: the members that are advertised like a `present` node, are not expected back from
    /// maintenance, and have used none of the `tokens`.
    pub(crate) fn infer(cluster: &v1::ClusterStatus, present: &BTreeSet<NodeId>, tokens: &[Token]) -> Self {
        let members = || cluster.nodes.iter().filter_map(|summary| summary.node.as_ref());
        let patterns: BTreeSet<_> = members().filter(|record| present.contains(&NodeId(record.node_id))).map(pattern).collect();
        let joined: BTreeSet<_> = tokens.iter().flat_map(|token| &token.uses).map(|used| &used.node).collect();
        let is_expected =
            |id| cluster.leases.iter().any(|lease| lease.node_id == id && lease.kind() == v1::LeaseKind::Maintenance);
        let created = members().filter(|record| {
            patterns.contains(&pattern(record)) && !joined.contains(&record.name) && !is_expected(record.node_id)
        });
        Self(created.map(|record| NodeId(record.node_id)).collect())
    }
}

/// What Terraform's machines have in common: the domain in their host name `NAME.DOMAIN`, and whether they serve port 80.
/// `None` for a node without a DNS name.
fn pattern(record: &v1::NodeRecord) -> Option<(&str, bool)> {
    let relay = record.relay.as_ref().filter(|relay| relay.host_name.parse::<IpAddr>().is_err())?;
    Some((relay.host_name.strip_prefix(&record.name).unwrap_or(&relay.host_name), relay.can_port80))
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::tokens::Use;

    use super::*;

    #[test]
    fn a_roster_is_read_back_unless_it_is_newer() {
        let roster = Roster([1, u64::MAX].map(NodeId).into());
        assert_eq!(Roster::parse(&roster.to_json()).expect("valid"), roster);
        assert!(Roster::parse(r#"{"version": 2, "nodes": []}"#).is_err());
    }

    #[test]
    fn without_a_roster_a_token_a_lease_or_another_host_name_protects_a_node() {
        let members = [
            (1, "a", "a.example"),
            (2, "b", "b.example"),
            (3, "c", "c.example"),
            (4, "d", "relay.example"),
            (5, "e", "192.0.2.1"),
            (6, "f", "f.example"),
        ];
        let members = members.map(|(node_id, name, host)| v1::NodeRecord {
            node_id,
            name: name.to_owned(),
            relay: Some(v1::RelayEndpoint { host_name: host.to_owned(), ..Default::default() }),
            ..Default::default()
        });
        let token = Token { uses: vec![Use { node: "c".to_owned(), ..Use::default() }], ..Token::default() };
        let cluster = v1::ClusterStatus {
            nodes: members.map(|record| v1::NodeSummary { node: Some(record), ..Default::default() }).into(),
            leases: vec![v1::Lease { node_id: 6, kind: v1::LeaseKind::Maintenance.into(), ..Default::default() }],
            ..Default::default()
        };
        assert_eq!(Roster::infer(&cluster, &[NodeId(1)].into(), &[token]).0, [1, 2].map(NodeId).into());
    }
}

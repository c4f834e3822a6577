//! The nodes that `causeway local` or `causeway machine` has created. These commands evict no others.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use serde::{Deserialize, Serialize};

use crate::base::failure::Failure;

const VERSION: u32 = 1;

/// The IDs of the nodes that were created. Removed nodes stay listed, which is safe because an ID is never reused.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Roster(pub(crate) BTreeSet<NodeId>);

/// Where a fleet keeps its roster.
pub(crate) trait Store {
    /// `None` for a new fleet, and for one of release 0.3.0 or earlier.
    async fn load(&self) -> Result<Option<Roster>, Failure>;
    async fn save(&self, roster: &Roster) -> Result<(), Failure>;
    fn removals(&self) -> Removals;
}

/// The data directory of the Terraform root module that runs this command.
fn terraform_data_dir() -> PathBuf {
    std::env::var_os("TF_DATA_DIR").unwrap_or_else(|| ".terraform".into()).into()
}

/// A file with the names of the nodes that were removed since the last `init`, one per line. A fleet without a roster has no other
/// record that a dead machine was its own.
pub(crate) struct Removals(pub(crate) PathBuf);

impl Removals {
    pub(crate) fn of_terraform() -> Self {
        Self(terraform_data_dir().join("causeway-removed"))
    }

    /// Records a removal. If that fails, as it does outside Terraform, `init` later asks the operator to evict the node.
    pub(crate) fn add(&self, name: &str) {
        // Append the line in a single write, because Terraform removes machines in parallel.
        let line = format!("{name}\n");
        let file = OpenOptions::new().create(true).append(true).open(&self.0);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            tracing::debug!(%error, file = %self.0.display(), "failed to record a removal");
        }
    }

    pub(super) fn names(&self) -> Vec<String> {
        crate::base::text::read(&self.0).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    pub(super) fn clear(&self) -> anyhow::Result<()> {
        crate::base::files::remove_file(&self.0)
    }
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
}

/// For a fleet without a roster: whether a member is among the `removed`, or has announced that it leaves permanently.
pub(super) fn was_removed(node: NodeId, cluster: &v1::ClusterStatus, removed: &[String]) -> bool {
    let is_leaving = cluster.leases.iter().any(|lease| lease.node_id == node.0 && lease.reason().is_permanent());
    let mut members = cluster.nodes.iter().filter_map(|summary| summary.node.as_ref());
    members.any(|record| record.node_id == node.0 && (is_leaving || removed.contains(&record.name)))
}

#[cfg(test)]
mod tests {
    use causeway_rpc::reason::Reason;

    use super::*;

    #[test]
    fn a_roster_is_read_back_unless_it_is_newer() {
        let roster = Roster([1, u64::MAX].map(NodeId).into());
        assert_eq!(Roster::parse(&roster.to_json()).expect("valid"), roster);
        assert!(Roster::parse(r#"{"version": 2, "nodes": []}"#).is_err());
    }

    #[test]
    fn without_a_roster_only_a_removal_or_a_final_lease_counts() {
        let dir = tempfile::tempdir().expect("a directory");
        let removals = Removals(dir.path().join("removed"));
        removals.add("a");
        removals.add("b");
        let members = [(1, "a"), (2, "b"), (3, "joined"), (4, "rebooting"), (5, "leaving")];
        let members = members.map(|(node_id, name)| v1::NodeRecord { node_id, name: name.to_owned(), ..Default::default() });
        let leases = [(4, Reason::Maintenance("reboot")), (5, Reason::Leave)];
        let cluster = v1::ClusterStatus {
            nodes: members.map(|record| v1::NodeSummary { node: Some(record), ..Default::default() }).into(),
            leases: leases.map(|(node_id, reason)| v1::Lease { node_id, ..reason.into() }).into(),
            ..Default::default()
        };
        let removed: Vec<u64> = (0..10).filter(|id| was_removed(NodeId(*id), &cluster, &removals.names())).collect();
        assert_eq!(removed, [1, 2, 5]);
        removals.clear().expect("removed");
        assert!(removals.names().is_empty());
    }
}

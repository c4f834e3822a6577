//! Records which checks each node has ever passed when probed from this node.
//!
//! That distinguishes an outage from a node that this one could never reach. The record is stored, so that an outage is still
//! recognised as one after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use causeway_proto::derpmap::Node;
use causeway_proto::id::NodeId;
use causeway_rpc::v1::Proof;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::steps::Outcome;
use crate::base::lifecycle::tasks::spawn_blocking;

pub(super) const FILE: &str = "probes.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Baseline {
    version: Version,
    nodes: BTreeMap<u64, Passed>,
    /// The origins of the admission URLs that have answered for an unknown key with status 200.
    pub(super) conforming_urls: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Version {
    #[default]
    #[serde(rename = "1")]
    One,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Passed {
    addresses: [String; 3],
    proofs: Vec<String>,
    /// The checks that have passed at these or any earlier addresses.
    ever: BTreeSet<String>,
    /// The epoch of the process that passed all of `proofs` in the latest probe, or 0 if it failed one.
    #[serde(default)]
    epoch: u64,
}

impl Passed {
    fn proofs(&self) -> BTreeSet<Proof> {
        self.proofs.iter().map(|word| Proof::of_word(word)).filter(|proof| *proof != Proof::Unspecified).collect()
    }
}

/// The addresses that results are tied to. A node that moves may be out of this node's reach without being broken, whereas a new
/// port or certificate must still work.
fn addresses(entry: &Node) -> [String; 3] {
    [&entry.host_name, &entry.ipv4, &entry.ipv6].map(Clone::clone)
}

impl Baseline {
    /// Loads the baseline. It is empty if the file is missing or unusable.
    pub(super) fn load(file: &Path) -> Self {
        input::read(file, input::SMALL).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).unwrap_or_else(
            |error: io::Error| {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(file = %file.display(), %error, "failed to read earlier probe results; starting without them");
                }
                Self::default()
            },
        )
    }

    /// What `node` has passed at its current addresses, and the epoch of the process that has passed its latest probe, or 0.
    pub(super) fn of(&self, node: NodeId, entry: &Node) -> (BTreeSet<Proof>, u64) {
        let passed = self.nodes.get(&node.0).filter(|passed| passed.addresses == addresses(entry));
        passed.map(|passed| (passed.proofs(), passed.epoch)).unwrap_or_default()
    }

    /// Marks each failed check of `node` with where it has passed before: at the node's current addresses, at its earlier ones,
    /// or at a third node other than `own`.
    pub(super) fn annotate(&self, own: NodeId, node: NodeId, entry: &Node, outcome: &mut Outcome) {
        for check in &mut outcome.failed {
            let mut others = self.nodes.iter().filter(|(other, _)| ![own.0, node.0].contains(other));
            check.passed_before = self.of(node, entry).0.contains(&check.proof());
            check.passed_before_move =
                !check.passed_before && self.nodes.get(&node.0).is_some_and(|passed| passed.ever.contains(&check.proof().word()));
            check.passed_elsewhere = others.any(|(_, passed)| passed.proofs().contains(&check.proof()));
        }
    }

    /// Adds what the process `epoch` of `node` has passed. If that is new, also forgets the nodes that have left, and returns true.
    pub(super) fn learn(
        &mut self,
        (node, epoch): (NodeId, u64),
        entry: &Node,
        passed: &BTreeSet<Proof>,
        is_known: impl Fn(NodeId) -> bool,
    ) -> bool {
        let (known, known_epoch) = self.of(node, entry);
        let epoch = if passed.is_superset(&known) && !passed.is_empty() { epoch } else { 0 };
        if passed.is_subset(&known) && epoch == known_epoch {
            return false;
        }
        self.nodes.retain(|node, _| is_known(NodeId(*node)));
        let proofs: Vec<String> = known.union(passed).map(|proof| proof.word()).collect();
        let ever = self.nodes.remove(&node.0).into_iter().flat_map(|before| before.ever).chain(proofs.clone()).collect();
        self.nodes.insert(node.0, Passed { addresses: addresses(entry), proofs, ever, epoch });
        true
    }

    fn store(&self, file: &Path) -> io::Result<()> {
        atomic_file::replace(file, &serde_json::to_vec(self)?, Mode::Exact(0o600))
    }
}

/// Stores each change. Probes do not wait for this, because the disk may be stalled.
pub(super) async fn keep_stored(file: PathBuf, mut changes: watch::Receiver<Baseline>) {
    while changes.changed().await.is_ok() {
        let (baseline, file) = (changes.borrow_and_update().clone(), file.clone());
        if let Ok(Err(error)) = spawn_blocking(move || baseline.store(&file)).await {
            tracing::info!(%error, "failed to store the probe results; a restart will forget the latest");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use causeway_rpc::wire::peer::FailedCheck;

    use super::*;

    #[test]
    fn proofs_outlast_a_restart_and_a_changed_port_but_not_a_move() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (file, node, proofs) = (dir.path().join(FILE), NodeId(u64::MAX), BTreeSet::from([Proof::Port, Proof::StunIpv6]));
        let mut baseline = Baseline::load(&file);
        let fewer = BTreeSet::from([Proof::Port]);
        for (epoch, passed, is_new, passing) in
            [(1, &proofs, true, 1), (1, &proofs, false, 1), (2, &proofs, true, 2), (2, &fewer, true, 0), (3, &fewer, false, 0)]
        {
            assert_eq!(baseline.learn((node, epoch), &Node::default(), passed, |_| true), is_new);
            baseline.store(&file)?;
            assert_eq!(Baseline::load(&file).of(node, &Node::default()).1, passing);
        }
        assert_eq!(Baseline::load(&file).of(node, &Node { derp_port: 8443, ..Node::default() }).0, proofs);
        let moved = Node { ipv4: "127.0.0.2".to_owned(), ..Node::default() };
        assert_eq!(Baseline::load(&file).of(node, &moved).0, BTreeSet::new());
        assert!(baseline.learn((node, 3), &moved, &BTreeSet::from([Proof::Dns]), |_| true));
        let mut outcome =
            Outcome { failed: vec![FailedCheck { proof: Proof::Port.into(), ..Default::default() }], ..Outcome::default() };
        baseline.annotate(NodeId(1), node, &moved, &mut outcome);
        assert!(outcome.failed[0].passed_before_move && !outcome.failed[0].passed_before);
        std::fs::write(&file, std::fs::read_to_string(&file)?.replace("\"1\"", "\"2\""))?;
        assert_eq!(Baseline::load(&file), Baseline::default());
        Ok(())
    }
}

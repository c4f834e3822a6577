//! The voters, members, roster and CA certificate of a local fleet.

use std::path::PathBuf;

use anyhow::Context;

use super::spec::NodeSpec;
use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::layout::FleetDir;
use crate::client::connection::{QUESTION_TIMEOUT, Target, open};
use crate::operate::formation::fleet_ca_pem;
use crate::operate::roster::{Removals, Roster, Store};

/// Maximum number of voters.
const VOTERS_MAX: usize = 5;

/// Chooses the voters: the first eligible node of each region, in order, up to an odd number of at most 5.
#[must_use]
pub(crate) fn default_voters(nodes: &[NodeSpec]) -> Vec<String> {
    let mut regions = Vec::new();
    let mut voters = Vec::new();
    for node in nodes.iter().filter(|node| node.voter_eligible) {
        if !regions.contains(&node.region.id) {
            regions.push(node.region.id);
            voters.push(node.name.clone());
        }
    }
    let odd = voters.len().min(VOTERS_MAX);
    voters.truncate(if odd.is_multiple_of(2) { odd.saturating_sub(1) } else { odd });
    voters
}

/// Fetches the fleet CA's certificate from a node and writes it where operators find it.
///
/// # Errors
/// If the node has none or the file cannot be written.
pub(crate) async fn export_fleet_ca(fleet: &FleetDir, socket: PathBuf) -> anyhow::Result<()> {
    let mut operator = open(&Target::Socket(socket), QUESTION_TIMEOUT).await?;
    let pem = fleet_ca_pem(&mut operator).await.context("failed to fetch the fleet CA certificate")?;
    write_atomically(&fleet.fleet_ca(), &pem, 0o644)
}

impl Store for FleetDir {
    async fn load(&self) -> Result<Option<Roster>, Failure> {
        let file = self.roster();
        if !file.exists() {
            return Ok(None);
        }
        let read = || Roster::parse(&crate::base::text::read(&file)?);
        Ok(Some(read().with_context(|| file.display().to_string())?))
    }

    fn removals(&self) -> Removals {
        Removals(self.removed())
    }

    async fn save(&self, roster: &Roster) -> Result<(), Failure> {
        Ok(write_atomically(&self.roster(), &roster.to_json(), 0o644)?)
    }
}

#[cfg(target_os = "linux")]
impl crate::operate::members::Members {
    /// The nodes of `fleet`, with the named ones as voters.
    ///
    /// # Errors
    /// If the fleet's files cannot be read.
    pub(crate) fn of(fleet: &FleetDir, voters: &[String]) -> anyhow::Result<Self> {
        let mut members = Self::default();
        for node in fleet.nodes()? {
            // A node that has never served has no ID yet.
            let ready = crate::install::ready::NodeReady::read(&node.ready())?.unwrap_or_default();
            let Ok(id) = ready.node_id.parse() else { continue };
            members.present.insert(id);
            if voters.iter().any(|voter| voter == node.name()) {
                members.voters.insert(id);
            }
        }
        Ok(members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, region: u64, voter_eligible: bool) -> NodeSpec {
        let text = format!(
            r#"{{"name":"{name}","region":{{"id":{region},"code":"r"}},"bind":"127.0.0.1","voter_eligible":{voter_eligible}}}"#
        );
        NodeSpec::parse(&text).expect("valid")
    }

    #[test]
    fn voters_are_odd_in_number_one_per_region_and_eligible() {
        let nodes = |regions: u64| -> Vec<NodeSpec> {
            (1..=regions).flat_map(|region| [1, 2].map(|ordinal| node(&format!("r{region}-{ordinal}"), region, true))).collect()
        };
        for (regions, voters) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (9, 5)] {
            assert_eq!(default_voters(&nodes(regions)).len(), voters, "{regions}");
        }
        assert_eq!(default_voters(&nodes(3)), ["r1-1", "r2-1", "r3-1"]);
        assert_eq!(default_voters(&[node("a-1", 1, false), node("a-2", 1, true)]), ["a-2"]);
        assert!(default_voters(&[]).is_empty());
    }
}

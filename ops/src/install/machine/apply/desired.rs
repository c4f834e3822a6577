//! The fleet as Terraform declares it: the JSON of `--fleet`. Nothing in it is secret.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Deserializer};

use super::scope::{Owner, Scope};
use crate::base::failure::Failure;
use crate::base::values::parse_duration;
use crate::install::config::{Config, key};
use crate::install::machine::spec::{Machine, NodeWanted, parse};
use crate::operate::release::Release;
use crate::publish::settings::MapSettings;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Desired {
    pub(super) name: String,
    /// See [`Owner::state`].
    pub(super) state: Option<String>,
    /// An earlier apply has formed the fleet.
    #[serde(default)]
    pub(super) expects_fleet: bool,
    /// The apply may undo a hand edit that has withdrawn access.
    #[serde(default)]
    pub(super) overwrite_revocations: bool,
    /// Where to write the JSON of `machine status` at the end.
    pub(crate) status_file: Option<PathBuf>,
    pub(super) nodes: Vec<DesiredNode>,
    pub(super) voters: Vec<String>,
    /// The mesh addresses of all nodes.
    pub(super) seeds: Vec<String>,
    /// This and each following setting is left unchanged if it is `None`.
    pub(super) release: Option<Release>,
    pub(super) mesh_key_file: Option<PathBuf>,
    pub(super) policy: Option<PathBuf>,
    #[serde(default, deserialize_with = "map_settings")]
    pub(super) derp_map: Option<MapSettings>,
    pub(super) headscale: Option<Headscale>,
    /// The time limit for forming the fleet, and for its health.
    #[serde(deserialize_with = "duration")]
    pub(super) wait: Duration,
    /// How long the fleet must stay healthy between two upgrades.
    #[serde(deserialize_with = "duration")]
    pub(super) watch: Duration,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DesiredNode {
    pub(super) machine: Machine,
    pub(super) node: NodeWanted,
    /// The public keys that may log in to a cloud machine.
    pub(super) ssh_keys: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Headscale {
    pub(super) url: String,
    pub(super) allow_http: bool,
    /// The server on which to install the link.
    pub(super) machine: Option<Machine>,
    pub(super) public_relays: Option<String>,
    /// More arguments of `causeway link`.
    pub(super) link_arguments: Vec<String>,
}

impl Desired {
    pub(crate) fn parse(json: &str) -> Result<Self, Failure> {
        let desired: Self = parse("--fleet", json)?;
        if let Some(voter) = desired.voters.iter().find(|voter| !desired.declares(voter)) {
            return Err(Failure::Usage(format!("--fleet: the voter {voter:?} is not among the nodes")));
        }
        for node in &desired.nodes {
            node.machine.check()?;
            node.node.config_toml()?;
        }
        Ok(desired)
    }

    pub(super) fn owner(&self) -> Owner {
        Owner { name: self.name.clone(), state: self.state.clone() }
    }

    pub(super) fn scope(&self) -> Scope {
        let configs: Vec<Config> = self.nodes.iter().filter_map(|node| node.node.config_toml().ok()?.parse().ok()).collect();
        let listeners = configs.iter().flat_map(|config| [key::DERP_LISTEN, key::MESH_LISTEN].map(|key| config.get(key)));
        let ports: BTreeSet<u16> = listeners.flatten().map(|address| address.port()).collect();
        let host_names = configs.iter().filter_map(|config| config.get(key::ADVERTISE_HOST_NAME));
        Scope {
            owner: self.owner(),
            machines: self.nodes.iter().map(|node| node.machine.clone()).collect(),
            seeds: self.seeds.clone(),
            ports: ports.into_iter().collect(),
            may_take_over: true,
            formed_host_names: if self.expects_fleet { host_names.collect() } else { Vec::new() },
        }
    }

    pub(super) fn declares(&self, name: &str) -> bool {
        self.nodes.iter().any(|node| node.name() == name)
    }

    pub(super) fn link_machine(&self) -> Option<&Machine> {
        self.headscale.as_ref()?.machine.as_ref()
    }

    pub(super) const fn has_policy(&self) -> bool {
        self.policy.is_some() || self.headscale.is_some()
    }
}

impl DesiredNode {
    pub(super) fn name(&self) -> &str {
        &self.machine.name
    }

    /// Whether the node runs on a cloud machine, which Terraform creates and replaces itself.
    pub(super) const fn is_in_cloud(&self) -> bool {
        self.node.enrol_at.is_some()
    }
}

/// `admission.sources` in the text of a node's configuration.
pub(super) fn admission_sources(config: &str) -> BTreeSet<String> {
    config.parse::<Config>().unwrap_or_default().list(key::ADMISSION_SOURCES).into_iter().collect()
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    parse_duration(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

fn map_settings<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<MapSettings>, D::Error> {
    let json = Option::<String>::deserialize(deserializer)?;
    json.map(|json| MapSettings::parse_json(&json).map_err(|why| serde::de::Error::custom(format!("derp_map: {why}"))))
        .transpose()
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    pub(in super::super) fn mesh_address(name: &str) -> String {
        format!("{name}.example:7443")
    }

    /// The fleet `f` with the state `s`, whose nodes have the generation 2.
    pub(in super::super) fn desired(names: &[&str]) -> Desired {
        let node = |name: &&str| {
            let ssh = json!({ "host": format!("{name}.example"), "host_key": "ssh-ed25519 AAAA", "key_file": "id" });
            let node = json!({ "generation": 2, "mesh_key_file": "k", "config": { "name": name } });
            json!({ "machine": { "name": name, "ssh": ssh }, "node": node })
        };
        let (nodes, seeds): (Vec<_>, Vec<_>) = names.iter().map(|name| (node(name), mesh_address(name))).unzip();
        let fleet =
            json!({ "name": "f", "state": "s", "nodes": nodes, "voters": [], "seeds": seeds, "wait": "1s", "watch": "1s" });
        Desired::parse(&fleet.to_string()).expect("valid")
    }
}

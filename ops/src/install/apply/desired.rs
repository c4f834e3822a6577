//! The fleet as Terraform declares it: the JSON of `--fleet`. Nothing in it is secret.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::host::{Host, Node};
use super::inventory::{Inventory, Owner};
use super::scope::{Kept, Place, Scope};
use crate::base::failure::Failure;
use crate::base::layout::FleetDir;
use crate::base::values::parse_duration;
use crate::install::config::{Config, key};
use crate::install::machine::spec::{Machine, NodeWanted, merge, parse, without_null};
use crate::operate::release::Release;
use crate::publish::settings::MapSettings;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Desired {
    pub(crate) name: String,
    /// See [`Owner::state`].
    pub(crate) state: Option<String>,
    /// The apply may undo a removal in the policy, or a hand edit that has withdrawn access.
    #[serde(default)]
    pub(super) overwrite_revocations: bool,
    /// The apply may take the fleet over from another Terraform state.
    #[serde(default)]
    pub(crate) take_over: bool,
    /// The nodes whose former servers may be forgotten if they do not answer.
    #[serde(default)]
    pub(crate) give_up: Vec<String>,
    /// Where to write the fleet's status at the end.
    pub(crate) status_file: Option<PathBuf>,
    /// The directory of a fleet on this machine.
    pub(crate) state_dir: Option<PathBuf>,
    leash: Option<PathBuf>,
    #[serde(rename = "nodes")]
    written_nodes: Vec<WrittenNode>,
    #[serde(skip)]
    pub(crate) nodes: Vec<Node>,
    pub(super) voters: Vec<String>,
    /// The mesh addresses of all nodes.
    pub(super) seeds: Vec<String>,
    /// This and each following setting is left unchanged if it is `None`.
    pub(super) release: Option<Release>,
    pub(super) mesh_key_file: Option<PathBuf>,
    pub(super) policy: Option<PathBuf>,
    #[serde(rename = "derp_map")]
    pub(super) derp_map_json: Option<String>,
    #[serde(skip)]
    pub(super) derp_map: Option<MapSettings>,
    pub(super) headscale: Option<Headscale>,
    /// The variable `cli`.
    pub(crate) cli: Option<PathBuf>,
    /// The time limit for forming the fleet, and for its health.
    #[serde(deserialize_with = "duration")]
    pub(super) wait: Duration,
    /// How long the fleet must stay healthy between two upgrades.
    #[serde(deserialize_with = "duration")]
    pub(super) watch: Duration,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenNode {
    /// `None` for a local node, whose `config` is that of `local start`.
    machine: Option<Machine>,
    node: NodeWanted,
    ssh_keys: Option<Vec<String>>,
    /// Takes the place of the fleet's release.
    release: Option<Release>,
    /// Merged into the node's configuration, in order.
    #[serde(default)]
    configs: Vec<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Headscale {
    pub(super) url: String,
    pub(super) allow_http: bool,
    /// The server on which to install the link.
    pub(super) machine: Option<Machine>,
    pub(super) public_relays: Option<String>,
    /// More arguments of `causeway link`.
    pub(super) link_arguments: Vec<String>,
}

impl Headscale {
    pub(super) fn uses_policy(&self) -> bool {
        self.link_arguments.iter().any(|argument| argument.split('=').next() == Some("--policy"))
    }
}

impl Desired {
    pub(crate) fn parse(json: &str) -> Result<Self, Failure> {
        let mut desired: Self = parse("--fleet", json)?;
        for written in std::mem::take(&mut desired.written_nodes) {
            let node = desired.node(written)?;
            desired.nodes.push(node);
        }
        if let Some(voter) = desired.voters.iter().find(|voter| !desired.declares(voter)) {
            return Err(Failure::Usage(format!("--fleet: the voter {voter:?} is not among the nodes")));
        }
        let settings = desired.derp_map_json.as_deref().map(MapSettings::parse_json).transpose();
        desired.derp_map = settings.map_err(|why| Failure::Usage(format!("derp_map: {why}")))?;
        Ok(desired)
    }

    fn node(&self, WrittenNode { machine, node: mut wanted, ssh_keys, release, configs }: WrittenNode) -> Result<Node, Failure> {
        for config in configs {
            match wanted.config.get_mut("set").and_then(Value::as_array_mut).filter(|_| machine.is_none()) {
                Some(set) => {
                    let settings = Config::from_sections(&without_null(config))?.settings();
                    set.extend(settings.into_iter().map(|(key, value)| format!("{key}={value}").into()));
                }
                None => merge(&mut wanted.config, config),
            }
        }
        let name =
            machine.as_ref().map_or(wanted.config["name"].as_str().unwrap_or_default(), |machine| &machine.name).to_owned();
        let host: Rc<dyn Host> = match (machine, &self.state_dir) {
            (Some(machine), None) => machine.check().map(|()| Rc::new(machine))?,
            #[cfg(target_os = "linux")]
            (None, Some(dir)) => {
                super::host::local::Local::host(&FleetDir::new(dir)?, &name, self.leash.as_deref(), wanted.generation)?
            }
            _ => return Err(Failure::Usage(format!("{name}: a node needs either a machine or, on Linux, a `state_dir`"))),
        };
        let node = Node { name, host, wanted, release: release.or_else(|| self.release.clone()), ssh_keys };
        node.host.render(&node, None, true)?;
        Ok(node)
    }

    pub(super) fn owner(&self) -> Owner {
        Owner { name: self.name.clone(), state: self.state.clone() }
    }

    pub(super) fn places(&self) -> Vec<Place> {
        self.nodes.iter().map(|node| (node.name.clone(), Rc::clone(&node.host))).collect()
    }

    pub(crate) fn scope(&self) -> anyhow::Result<Scope> {
        let mut undeclared: Vec<Place> = Vec::new();
        #[cfg(target_os = "linux")]
        if let Some(dir) = &self.state_dir {
            undeclared = super::host::local::Local::all(&FleetDir::new(dir)?)?;
        }
        undeclared.retain(|(name, _)| !self.declares(name));
        let seeds = self.seeds.clone();
        Ok(Scope { owner: self.owner(), declared: self.places(), undeclared, seeds, may_take_over: self.take_over })
    }

    /// The inventory once only the declared servers are left. `previous` is the newest existing copy.
    pub(super) fn inventory(&self, previous: Option<&Inventory>) -> Inventory {
        let configs = self.nodes.iter().filter_map(|node| node.host.render(node, None, true).ok());
        Inventory::new(self.owner(), configs.flat_map(|config| admission_sources(&config)).collect(), previous)
            .with_routes(self.nodes.iter().filter_map(|node| node.host.machine()), self.link_machine())
    }

    /// What a destroy needs once the fleet is as declared.
    pub(crate) fn kept(&self) -> Kept {
        Kept {
            name: self.name.clone(),
            state: self.state.clone(),
            machines: self.nodes.iter().filter_map(|node| node.host.machine()).cloned().collect(),
            seeds: self.seeds.clone(),
            link: self.link_machine().cloned(),
            state_dir: self.state_dir.clone(),
            status_file: self.status_file.clone(),
            is_confirmed: true,
            ..Kept::default()
        }
    }

    pub(super) fn declares(&self, name: &str) -> bool {
        self.nodes.iter().any(|node| node.name == name)
    }

    pub(crate) fn link_machine(&self) -> Option<&Machine> {
        self.headscale.as_ref()?.machine.as_ref()
    }

    pub(super) const fn has_policy(&self) -> bool {
        self.policy.is_some() || self.headscale.is_some()
    }
}

/// `admission.sources` in the text of a node's configuration.
pub(super) fn admission_sources(config: &str) -> BTreeSet<String> {
    config.parse::<Config>().unwrap_or_default().list(key::ADMISSION_SOURCES).into_iter().collect()
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    parse_duration(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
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

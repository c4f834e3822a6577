//! What both an apply and a destroy know of a fleet: who manages it, and its declared servers.

use std::path::PathBuf;
use std::rc::Rc;

use serde::{Deserialize, Serialize};

use super::host::Host;
use super::inventory::Owner;
use crate::base::failure::Failure;
use crate::install::machine::spec::{Machine, parse};

/// A host, and the name of the node that it should have.
pub(crate) type Place = (String, Rc<dyn Host>);

/// What Terraform's state keeps of a fleet, and the JSON of `machine destroy --fleet`. Unknown fields are ignored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Kept {
    pub(crate) name: String,
    pub(crate) state: Option<String>,
    /// Empty if it is not known.
    pub(crate) fleet_id: String,
    pub(crate) machines: Vec<Machine>,
    pub(crate) seeds: Vec<String>,
    /// Headscale's server.
    pub(crate) link: Option<Machine>,
    /// The directory of a fleet on this machine.
    pub(crate) state_dir: Option<PathBuf>,
    pub(crate) status_file: Option<PathBuf>,
    /// Whether an apply has seen that these are the fleet's servers. Otherwise they may be those of one that was refused.
    pub(crate) is_confirmed: bool,
}

impl Kept {
    pub(crate) fn parse(json: &str) -> Result<Self, Failure> {
        let kept: Self = parse("--fleet", json)?;
        kept.machines.iter().chain(&kept.link).try_for_each(Machine::check)?;
        Ok(kept)
    }
}

/// The fleet that the steps of an apply act on, with every server that they account for.
#[derive(Serialize, Deserialize)]
pub(crate) struct Covered {
    /// Empty if no node runs.
    pub(super) fleet_id: String,
    pub(super) machines: Vec<Machine>,
    pub(super) state_dir: Option<PathBuf>,
    /// Whether one of the servers has a node, so that the apply continues the fleet there.
    pub(super) has_nodes: bool,
}

impl Covered {
    /// The servers that only `kept` knows, unless the steps act on its own fleet, whose inventory is more recent.
    pub(crate) fn left_behind(&self, kept: Kept) -> Vec<Machine> {
        if !self.fleet_id.is_empty() && self.fleet_id == kept.fleet_id {
            return Vec::new();
        }
        let is_same =
            |old: &Machine, new: &Machine| new.has_address_of(old) || (self.has_nodes && new.ssh.host_key == old.ssh.host_key);
        kept.machines.into_iter().filter(|old| !old.is_in_cloud() && !self.machines.iter().any(|new| is_same(old, new))).collect()
    }

    /// Why the steps would leave the fleet of `kept` running with no record of where it is, except for the nodes in `give_up`.
    pub(crate) fn abandons(&self, kept: Kept, give_up: &[String]) -> Option<String> {
        if let Some((old, new)) = kept.state_dir.as_ref().zip(self.state_dir.as_ref())
            && old.canonicalize().is_ok_and(|old| new.canonicalize().ok() != Some(old))
        {
            return Some(format!("the fleet is in {}: set `state_dir` back, and destroy the fleet first", old.display()));
        }
        let lost = self.left_behind(kept).into_iter().filter(|old| !give_up.contains(&old.name));
        let lost: Vec<String> = lost.map(|old| format!("{} on {}", old.name, old.ssh.host)).collect();
        (!lost.is_empty()).then(|| {
            format!(
                "no declared server holds the existing fleet, which has {}. Keep one of those servers in `hosts` until the new ones have \
                 joined. If they are gone, list their nodes in the variable `give_up`",
                lost.join(", ")
            )
        })
    }
}

pub(crate) struct Scope {
    pub(super) owner: Owner,
    pub(super) declared: Vec<Place>,
    /// The local nodes that are not declared. For machines, the inventory lists those.
    pub(super) undeclared: Vec<Place>,
    /// The mesh addresses of the nodes.
    pub(super) seeds: Vec<String>,
    /// Whether the command may take over servers that another Terraform state with the same fleet name owns.
    pub(super) may_take_over: bool,
}

impl Scope {
    pub(super) fn declares(&self, name: &str) -> bool {
        self.declared.iter().any(|(declared, _)| declared == name)
    }

    /// A route of the inventory, with the private key that is declared now.
    pub(crate) fn with_key(&self, route: &Machine) -> Machine {
        let key_file: Option<PathBuf> = self.declared.iter().find_map(|(_, host)| host.machine()?.ssh.key_file.clone());
        route.with_key(key_file)
    }
}

pub(crate) fn place_of(machine: &Machine) -> Place {
    (machine.name.clone(), Rc::new(machine.clone()))
}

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

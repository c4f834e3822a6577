//! What both an apply and a destroy know of a fleet: who manages it, and its declared servers.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::install::machine::spec::{Access, Machine};

/// The Terraform configuration that manages a fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// `fleet.name`.
    pub(crate) name: String,
    /// An ID that lasts as long as the Terraform state. It distinguishes a renamed fleet from another deployment that copies its
    /// variables. Modules before 0.6.0 have none.
    pub(crate) state: Option<String>,
}

impl Owner {
    /// Whether `mark`, the owner recorded in a server's inventory, is this owner.
    pub(super) fn has_marked(&self, mark: &Self) -> bool {
        match (&self.state, &mark.state) {
            (Some(own), Some(marked)) => own == marked,
            _ => self.name == mark.name,
        }
    }

    /// Whether `mark` certainly belongs to another Terraform state.
    pub(super) fn is_other_state(&self, mark: &Self) -> bool {
        self.state.is_some() && mark.state.is_some() && self.state != mark.state
    }
}

/// What is declared about a fleet's servers.
pub(super) struct Scope {
    pub(super) owner: Owner,
    pub(super) machines: Vec<Machine>,
    /// The mesh addresses of the nodes.
    pub(super) seeds: Vec<String>,
    /// The DERP and mesh ports of the nodes.
    pub(super) ports: Vec<u16>,
    /// Whether the command may take over servers that another Terraform state with the same fleet name owns. A destroy may not.
    pub(super) may_take_over: bool,
    /// The nodes' host names, if this Terraform state is known to have formed a fleet. Empty for a new state, even one that
    /// copies the variables of another.
    pub(super) formed_host_names: Vec<String>,
}

impl Scope {
    pub(super) fn declares(&self, name: &str) -> bool {
        self.machines.iter().any(|machine| machine.name == name)
    }

    /// A route of the inventory, with the private key that is declared now.
    pub(super) fn with_key(&self, route: &Machine) -> Machine {
        let key_file: Option<PathBuf> = self.machines.iter().find_map(|machine| machine.ssh.key_file.clone());
        Machine { name: route.name.clone(), ssh: Access { key_file, ..route.ssh.clone() } }
    }
}

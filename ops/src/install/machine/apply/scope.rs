//! What both an apply and a destroy know of a fleet: who manages it, and its declared servers.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::install::machine::spec::{Access, Machine};

/// The Terraform configuration that manages a fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// `fleet.name`.
    pub(crate) name: String,
    /// An ID that lasts as long as its state. It distinguishes a renamed fleet from a copy of the variables. Modules before
    /// 0.6.0 have none.
    pub(crate) state: Option<String>,
}

impl Owner {
    /// Whether `mark`, which was found on a server, is this owner's.
    pub(super) fn has_marked(&self, mark: &Self) -> bool {
        match (&self.state, &mark.state) {
            (Some(own), Some(marked)) => own == marked,
            _ => self.name == mark.name,
        }
    }

    /// Whether `mark` is certainly that of another state.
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
    /// Their DERP and mesh ports.
    pub(super) ports: Vec<u16>,
    /// Whether it may take over servers that another state of the same name has marked. A destroy may not.
    pub(super) may_take_over: bool,
    /// Their host names, if this state is known to have formed a fleet. A copy of the variables has not.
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

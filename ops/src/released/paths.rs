//! The public modules, at their released paths.

pub use super::{command, connect};
pub use crate::base::{ca, failure, output, text};
pub use crate::install::{derper, guard};
#[cfg(target_os = "linux")]
pub use crate::sandbox::demo;

/// Fleets of `causewayd` processes on one machine, as `causeway dev`, `causeway local` and `causeway demo` run them.
pub mod fleet {
    pub use crate::base::progress;
    #[cfg(target_os = "linux")]
    pub use crate::install::host::{leash, process, supervisor};
    pub use crate::install::local::spec;
    #[cfg(target_os = "linux")]
    pub use crate::install::local::{background as local, node, prepare};
    pub use crate::install::ready;
    pub use crate::operate::{members, mesh_key, release};
    pub use crate::released::health;
    #[cfg(target_os = "linux")]
    pub use crate::sandbox::{dev, sweeper};

    /// The directory layout of a fleet that runs on this machine.
    pub mod layout {
        pub use crate::base::files::{FileLock, make_private_dir, remove_dir, remove_file, write_atomically};
        pub use crate::base::layout::{FleetDir, NodeDir, check_node_name};
    }
}

/// Machines that are reached by SSH, as `causeway machine` installs them.
pub mod machine {
    #[cfg(target_os = "linux")]
    pub use crate::install::host::service;
    #[cfg(target_os = "linux")]
    pub use crate::install::machine::here as host;
    pub use crate::install::machine::{fleet, spec, ssh, voucher};
}

/// A client of the operator API, which signs changes to the fleet if it has an operator's certificate.
pub mod operator {
    pub use crate::client::api::identity;
    pub use crate::released::operator::Operator;
}

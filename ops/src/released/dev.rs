//! The functions that start local fleets from the released arguments.

use super::cli::{DemoArgs, DevRunArgs, IntoLive};
use crate::base::progress::Progress;
use crate::install::local::spec::NodeSpec;
use crate::sandbox::demo::bring_up::DemoFleet;
use crate::sandbox::demo::mesh_proxy::NodeOverrides;
use crate::sandbox::dev::{DevFleet, node_specs};

/// The nodes that `args` ask for.
///
/// # Errors
/// If there are too many.
pub fn specs(args: &DevRunArgs) -> anyhow::Result<Vec<NodeSpec>> {
    node_specs(&args.clone().into_live())
}

impl DevFleet {
    /// Creates the fleet's files and locks its directory. Starts no node.
    ///
    /// # Errors
    /// If the directory is in use or not empty, or a file cannot be created.
    pub fn lay_out(args: &DevRunArgs, progress: Progress) -> anyhow::Result<Self> {
        Self::lay_out_nodes(&args.clone().into_live(), specs(args)?, progress)
    }
}

impl DemoFleet {
    /// Chooses how to start the fleet, and creates its files. Starts no node.
    ///
    /// # Errors
    /// If Terraform was requested and is not installed, or a file cannot be created.
    pub fn prepare(args: &DemoArgs, progress: Progress) -> anyhow::Result<Self> {
        Self::new(&args.into_live(), &NodeOverrides::new(), progress)
    }
}

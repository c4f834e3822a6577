//! The options of `causeway dev` and `causeway demo`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::base::values::{number, parse_ip_address, parse_set};

/// The fleet `causeway dev` runs.
#[derive(Debug, Clone, Args)]
pub(crate) struct DevRunArgs {
    /// Number of regions.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = number::<u32>(1..=26))]
    pub(crate) regions: u32,
    /// Number of nodes in each region.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = number::<u32>(1..=64))]
    pub(crate) nodes_per_region: u32,
    /// Directory for the fleet's state; must be empty or absent [default: a temporary directory, removed on exit].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Write the fleet's addresses and paths to this file (JSON) once it is healthy.
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// Override a configuration field on every node, such as `limits.connections=100`; repeatable.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_set)]
    pub(crate) set: Vec<String>,
    /// File with the mesh key of derpers that may mesh with this fleet on the DERP port.
    #[arg(long, value_name = "FILE")]
    pub(crate) derp_mesh_key_file: Option<PathBuf>,
    /// Comma-separated IP addresses to bind, one per node; the last is used for all remaining nodes.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', default_value = "127.0.0.1", value_parser = parse_ip_address)]
    pub(crate) bind: Vec<IpAddr>,
}

/// Options of `causeway demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Exit after the demo instead of waiting for Ctrl-C.
    #[arg(long)]
    pub(crate) once: bool,
    /// How to start the fleet.
    #[arg(long, value_enum, default_value = "auto")]
    pub(crate) by: DemoBy,
    /// The repository's `terraform` directory [default: searched for from the current directory upwards].
    #[arg(long, value_name = "DIR")]
    pub(crate) terraform_dir: Option<PathBuf>,
}

/// How the demo starts its fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DemoBy {
    /// Terraform or OpenTofu if installed, otherwise `dev`.
    Auto,
    /// Apply `terraform/fleets/local` with Terraform or OpenTofu.
    Terraform,
    /// Start the nodes directly, as `causeway dev` does.
    Dev,
}

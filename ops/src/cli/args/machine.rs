//! Commands that run nodes on this machine: `causeway dev`, `demo` and `local`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::base::values::{any_number, parse_duration, parse_wait_healthy};
use crate::install::policy::InstallPolicyArgs;
use crate::operate::leave::GoArgs;
use crate::operate::rollout::ReleaseArgs;
use crate::sandbox::options::DevRunArgs;

/// Options of `causeway dev`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevArgs {
    /// Acts on one node of a running fleet instead of starting one.
    #[command(subcommand)]
    pub(crate) action: Option<DevAction>,
    /// The fleet to run.
    #[command(flatten)]
    pub(crate) run: DevRunArgs,
}

/// Actions on one node of a running `causeway dev`.
#[derive(Debug, Subcommand)]
pub(crate) enum DevAction {
    /// Stop a node gracefully (SIGTERM).
    Stop(DevNode),
    /// Restart a stopped or killed node with the same data and ports.
    Start(DevNode),
    /// Kill a node (SIGKILL).
    Kill(DevNode),
    /// Clean up after a `causeway dev` that crashed.
    #[command(hide = true)]
    Sweep {
        /// File that is locked exclusively while the fleet should run.
        #[arg(long)]
        leash: PathBuf,
        /// Directory of the fleet.
        #[arg(long)]
        fleet: PathBuf,
        /// Directory to remove recursively.
        #[arg(long)]
        remove: Option<PathBuf>,
    },
}

/// One node of a running `causeway dev`.
#[derive(Debug, Args)]
pub(crate) struct DevNode {
    /// Node name, such as `a-1`.
    pub(crate) node: String,
    /// Directory of the fleet, as given to or printed by `causeway dev`.
    #[arg(long)]
    pub(crate) dir: PathBuf,
}

/// The state directory of `causeway local`.
#[derive(Debug, Clone, Args)]
pub(crate) struct StateDir {
    /// Directory for the fleet's state.
    #[arg(long, value_name = "DIR")]
    pub(crate) state_dir: PathBuf,
}

/// Options of `local status` and `machine status`.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct StatusArgs {
    /// Same as `-o json`.
    #[arg(long)]
    pub(crate) json: bool,
    /// Wait until the fleet is healthy, such as `healthy=120s`.
    #[arg(long, value_name = "healthy=TIME", value_parser = parse_wait_healthy)]
    pub(crate) wait: Option<Duration>,
    /// Also write the JSON to this file, atomically.
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

/// Options of a mesh key rotation.
#[derive(Debug, Clone, Args)]
pub(crate) struct MeshKeyArgs {
    /// Local file with the new key, from `causeway mesh-key new`.
    #[arg(long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Time to wait for all nodes to load the key.
    #[arg(long, value_name = "TIME", default_value = "120s", value_parser = parse_duration)]
    pub(crate) wait: Duration,
}

/// First-boot options of a local node.
#[derive(Debug, Clone, Args)]
pub(crate) struct BirthArgs {
    /// Generation number; changing it replaces the node, and deletes its identity and data [default: unchanged,
    /// initially 0].
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = any_number::<i64>)]
    pub(crate) rebirth: Option<i64>,
    /// Release for a new node, as in `local rollout` [default: the causewayd next to this program].
    #[arg(long, value_name = "JSON")]
    pub(crate) release: Option<String>,
    /// File with the mesh key for a new fleet [default: a generated key].
    #[arg(long, value_name = "FILE")]
    pub(crate) mesh_key_file: Option<PathBuf>,
}

/// Subcommands of `causeway local`. All are idempotent.
#[derive(Debug, Subcommand)]
pub(crate) enum LocalCommand {
    /// Start a node and wait until it serves.
    ///
    /// First stops any process left by an earlier attempt. Creates the fleet's mesh key and CA if they are missing.
    Start {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// The node as JSON, or `@FILE`; requires `name`, `region.id`, `region.code` and `bind`.
        #[arg(long, value_name = "JSON")]
        config: String,
        /// Stop the node when no process holds an exclusive lock on FILE.
        #[arg(long, value_name = "FILE")]
        leash: Option<PathBuf>,
        #[command(flatten)]
        birth: BirthArgs,
        /// Time to wait for the node to serve.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Change the region name and location of a running node.
    Region {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// The node as in `local start`; only `region.name`, `region.latitude` and `region.longitude` are applied.
        #[arg(long, value_name = "JSON")]
        config: String,
    },
    /// Stop a node and wait for it to exit.
    ///
    /// Also succeeds if the node is not running.
    Stop {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Node name.
        #[arg(long)]
        node: String,
        /// Also delete the node's directory and, with the last node, the fleet's files.
        #[arg(long)]
        remove: bool,
    },
    /// Drain a node, remove it from the fleet and stop it.
    ///
    /// Waits for the maintenance lease, and then until the leader confirms the removal. With CAUSEWAY_TEARDOWN=1 in the
    /// environment, or after `local teardown`, stops the node immediately.
    Leave {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Node name.
        #[arg(long)]
        node: String,
        #[command(flatten)]
        how: GoArgs,
    },
    /// Mark the fleet for destruction.
    ///
    /// Until the next `local init`, `local leave` stops nodes without waiting.
    Teardown {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
    },
    /// Upgrade the nodes one at a time, as `causeway rollout` does.
    Rollout {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        #[command(flatten)]
        how: ReleaseArgs,
    },
    /// Rotate the mesh key without disconnecting clients.
    MeshKey {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        #[command(flatten)]
        key: MeshKeyArgs,
    },
    /// List the nodes and whether they are running.
    List {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
    },
    /// Form a fleet from the started nodes and wait until it is healthy.
    ///
    /// If the fleet exists, sets its voters and evicts the nodes whose directories are gone.
    Init {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Comma-separated names of the voters [default: one node per region, an odd number in total].
        #[arg(long, value_delimiter = ',')]
        voters: Vec<String>,
        /// Operator CA certificate (PEM).
        #[arg(long, value_name = "FILE")]
        operator_ca: Option<PathBuf>,
        /// Do not wait for health, which needs the policy that is applied next.
        #[arg(long)]
        before_policy: bool,
        /// Time to wait for the fleet to form and become healthy.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Apply the fleet policy, as `causeway policy apply --yes` does.
    Policy {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        #[command(flatten)]
        policy: InstallPolicyArgs,
    },
    /// Set the DERP map settings, as `causeway derpmap apply` does.
    Derpmap {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// All settings as JSON, or `@FILE`, with the fields of `causeway derpmap settings`.
        #[arg(long, value_name = "JSON")]
        settings: String,
        /// Time to wait for a leader to accept the settings.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Show the fleet's health, addresses and paths.
    ///
    /// With --wait, exits with code 1 if the fleet is not healthy in time.
    Status {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        #[command(flatten)]
        asked: StatusArgs,
    },
    /// Stop all nodes and delete the fleet's files.
    Clean {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
    },
    /// Keep one node running; started by `local start`.
    #[command(hide = true)]
    Supervise {
        /// The state directory.
        #[command(flatten)]
        state: StateDir,
        /// Node name.
        #[arg(long)]
        node: String,
        /// See `local start`.
        #[arg(long)]
        leash: Option<PathBuf>,
    },
}

//! `causeway machine`: nodes on machines that are reached over SSH.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::machine::{MeshKeyArgs, StatusArgs};
use crate::base::values::parse_duration;
use crate::install::policy::InstallPolicyArgs;
use crate::operate::leave::GoArgs;
use crate::operate::rollout::ReleaseArgs;

/// One machine.
#[derive(Debug, Clone, Args)]
pub(crate) struct MachineArg {
    /// The machine as JSON: the node's `name`, and `ssh` with `host`, `host_key` and optionally `port`, `user` and
    /// `key_file`.
    #[arg(long, value_name = "JSON")]
    pub(crate) machine: String,
}

/// All machines of a fleet.
#[derive(Debug, Clone, Args)]
pub(crate) struct MachinesArg {
    /// All machines of the fleet as a JSON list; each has `name` and `ssh`, as in `machine install --machine`.
    #[arg(long, value_name = "JSON")]
    pub(crate) machines: String,
}

/// A whole fleet.
#[derive(Debug, Clone, Args)]
pub(crate) struct FleetArg {
    /// The fleet as JSON, as Terraform's module `operate` writes it.
    #[arg(long, value_name = "JSON", env = "CAUSEWAY_FLEET", hide_env_values = true)]
    pub(crate) fleet: String,
}

/// Subcommands of `causeway machine`.
#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    /// Make the whole fleet as declared.
    ///
    /// Reads and checks every server first. Then applies the policy, installs, adopts, starts, reconfigures, replaces and upgrades
    /// nodes, and links Headscale. Removes the nodes that are no longer declared last. If a check fails, only the policy is applied.
    Apply(FleetArg),
    /// Undo the link, and remove all nodes that `machine apply` has installed.
    ///
    /// Checks first that every server is either reachable or gone. Leaves the servers of other fleets alone. The nodes leave one at
    /// a time, unless CAUSEWAY_TEARDOWN=1 is set in the environment.
    Destroy(FleetArg),
    /// Show the steps that `machine apply` would take.
    ///
    /// Changes nothing, and exits with 0 also if there is drift.
    Diff(FleetArg),
    /// Undo the link that `machine apply` has installed, and leave Headscale running.
    Unlink {
        /// The fleet's name in Terraform.
        #[arg(long)]
        name: String,
        #[command(flatten)]
        machine: MachineArg,
        #[command(flatten)]
        machines: MachinesArg,
    },
    /// Install a node on a machine and wait until it serves.
    ///
    /// Copies the release, the mesh key and the configuration. A node that already serves is not changed. For a cloud
    /// machine, waits for it to boot and enrols it with the nonce in CAUSEWAY_NONCE.
    Install {
        #[command(flatten)]
        machine: MachineArg,
        /// The node as JSON: `generation`, `release`, `mesh_key_file`, `seeds` and `config`.
        #[arg(long, value_name = "JSON")]
        node: String,
        /// Time to wait for the machine to boot, and then for the node to serve.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Update a node's configuration without changing its release.
    ///
    /// If the change requires a restart, waits for the maintenance lease and drains the node first.
    Configure {
        #[command(flatten)]
        machine: MachineArg,
        /// The node, as in `machine install`.
        #[arg(long, value_name = "JSON")]
        node: String,
        /// Keep the admission rules and limits of a node that does not require the fleet policy yet.
        #[arg(long)]
        before_policy: bool,
        /// Time to wait for the maintenance lease, and then for the node to serve.
        #[arg(long, value_name = "TIME", default_value = "30m", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Remove a node from the fleet and uninstall it.
    ///
    /// Waits for the maintenance lease and drains the node, unless CAUSEWAY_TEARDOWN=1 is set in the environment.
    /// Skips a machine that answers neither on its SSH port nor on its node's ports, or whose name is in the comma-separated
    /// CAUSEWAY_GONE. Any other SSH failure, such as a refused login, is an error.
    Remove {
        #[command(flatten)]
        machine: MachineArg,
        #[command(flatten)]
        how: GoArgs,
    },
    /// Check that all nodes can be removed, without changing anything.
    ///
    /// Fails on an SSH error other than silence, and if the fleet still reaches the node of a machine that would be skipped.
    CheckRemoval {
        #[command(flatten)]
        machines: MachinesArg,
    },
    /// Form a fleet from the machines and wait until it is healthy.
    ///
    /// If the fleet exists, sets its voters and evicts the nodes that are not listed.
    Init {
        #[command(flatten)]
        machines: MachinesArg,
        /// Comma-separated names of the voters.
        #[arg(long, value_delimiter = ',', required = true)]
        voters: Vec<String>,
        /// Do not wait for health, which needs the policy that is applied next.
        #[arg(long)]
        before_policy: bool,
        /// Time to wait for the fleet to form and become healthy.
        #[arg(long, value_name = "TIME", default_value = "120s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Apply the fleet policy, as `causeway policy apply --yes` does.
    Policy {
        #[command(flatten)]
        machines: MachinesArg,
        #[command(flatten)]
        policy: InstallPolicyArgs,
    },
    /// Set the DERP map settings, as `causeway derpmap apply` does.
    Derpmap {
        #[command(flatten)]
        machines: MachinesArg,
        /// All settings as JSON, or `@FILE`, with the fields of `causeway derpmap settings`.
        #[arg(long, value_name = "JSON")]
        settings: String,
        /// Time to wait for a leader to accept the settings.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Upgrade the machines one at a time, as `causeway rollout` does.
    Rollout {
        #[command(flatten)]
        machines: MachinesArg,
        #[command(flatten)]
        how: ReleaseArgs,
    },
    /// Rotate the mesh key without disconnecting clients.
    MeshKey {
        #[command(flatten)]
        machines: MachinesArg,
        #[command(flatten)]
        key: MeshKeyArgs,
    },
    /// Show the fleet's health and its DERP map.
    ///
    /// With --wait, exits with code 1 if the fleet is not healthy in time.
    Status {
        #[command(flatten)]
        machines: MachinesArg,
        #[command(flatten)]
        asked: StatusArgs,
    },
    /// Steps that the other subcommands run on the machine, over SSH.
    #[command(subcommand, hide = true)]
    Here(HereCommand),
}

/// Steps that `causeway machine` runs on the remote machine.
#[derive(Debug, Subcommand)]
pub(crate) enum HereCommand {
    /// Apply the desired state (JSON, including the mesh key) from standard input.
    Settle,
    /// Print this machine's SSH host key, with proof that it belongs to this node.
    Vouch {
        /// Node name.
        name: String,
    },
    /// Restart the node with the installed release.
    Restart,
    /// Wait until the node can be stopped permanently; abort when standard input closes.
    Leave {
        /// Node name.
        name: String,
        #[command(flatten)]
        how: GoArgs,
    },
    /// Stop and uninstall the node.
    Remove,
    /// Keep the node running on a machine without systemd.
    Supervise,
    /// Join the operator socket to standard input and output, for --ssh.
    Connect,
    /// Give the user of sudo access to the operator socket, until standard input closes.
    Forward {
        /// Socket to create.
        path: PathBuf,
    },
}

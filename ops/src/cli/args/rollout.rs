//! `causeway rollout`: rolling upgrades.

use std::time::Duration;

use clap::Args;

use super::values::parse_duration;

/// Options of `causeway rollout`.
#[derive(Debug, Default, Args)]
pub(crate) struct RolloutArgs {
    /// Target version, as printed by `causewayd --version`; the part after `+` is optional [default: the version of
    /// this program].
    #[arg(long, value_name = "VERSION")]
    pub(crate) to: Option<String>,
    /// Upgrade only these nodes (comma-separated names or IDs).
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// List the nodes in upgrade order without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Time limit for each step of a node: getting the maintenance lease, draining, and the fleet becoming healthy.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m")]
    pub(crate) wait: Duration,
    /// Time that the fleet must stay healthy before the next node is upgraded.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10s")]
    pub(crate) watch: Duration,
    /// Spread each node's disconnections over this time [default: as fast as other nodes accept the clients].
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) over: Option<Duration>,
    /// Drain a node even if the others lack the capacity for all its clients.
    #[arg(long)]
    pub(crate) even_if_crowded: bool,
    /// Continue while the fleet is unhealthy, as a rollback to a lower version does. A new failure still stops the rollout.
    #[arg(long)]
    pub(crate) even_if_unhealthy: bool,
    /// Command to run for each node, with `{node}` replaced by its name. It must install the release, restart the node
    /// and be idempotent.
    #[arg(last = true, value_name = "COMMAND", required_unless_present = "dry_run")]
    pub(crate) command: Vec<String>,
}

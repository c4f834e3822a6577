//! `causeway derpmap sync`.

use std::path::PathBuf;
use std::time::Duration;

use causeway_proto::network::DEFAULT_NETWORK;
use clap::{ArgGroup, Args};

use super::parse_duration;

/// Publish the fleet's DERP map to Headscale or Tailscale.
///
/// Takes the map from a node that has a quorum: one of --from, or else any node of the last map. If there is none, the
/// published map stays as it is. With a link token in CAUSEWAY_LINK_TOKEN, it needs neither --from nor a connected node.
///
/// Each changed entry is first verified as a client would. One that answers but fails is held back, and the command exits
/// with 1. One that is unreachable or, without --tls-ca, has an unknown CA is published with a warning.
///
/// --tailscale needs TAILSCALE_API_KEY, or TAILSCALE_OAUTH_CLIENT_ID and TAILSCALE_OAUTH_CLIENT_SECRET. --names needs
/// HEADSCALE_API_KEY, and a connected node or a link token.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("destination").required(true))]
pub(crate) struct SyncArgs {
    /// Write this file, for Headscale's `derp.paths`.
    #[arg(long, value_name = "FILE", group = "destination")]
    pub(crate) headscale: Option<PathBuf>,
    /// Update the fleet's regions in the tailnet policy file.
    #[arg(long, group = "destination")]
    pub(crate) tailscale: bool,
    /// Also push the names of the machines of the Headscale server at this URL to the fleet.
    #[arg(long, value_name = "URL", conflicts_with_all = ["tailscale", "dry_run"])]
    pub(crate) names: Option<String>,
    /// The network that these machines are in.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_NETWORK, requires = "names")]
    pub(crate) network: String,
    /// CA certificate (PEM) to verify Headscale with [default: the system's roots].
    #[arg(long, value_name = "FILE", requires = "names")]
    pub(crate) names_ca: Option<PathBuf>,
    /// A node's /derpmap URL, or a map file whose nodes to ask; repeatable [default: the connected node].
    #[arg(long, value_name = "URL|FILE")]
    pub(crate) from: Vec<String>,
    /// CA certificate (PEM) to verify nodes with [default: the system's roots].
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Publish changed entries without verifying them.
    #[arg(long)]
    pub(crate) no_verify: bool,
    /// Keep running, and publish every change.
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) watch: bool,
    /// How often --watch fetches the map and the names.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration, requires = "watch")]
    pub(crate) interval: Duration,
    /// Print the change as a diff, without making it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Marks this fleet's regions in the policy file; give each fleet of a tailnet its own.
    #[arg(long, value_name = "NAME", default_value = "relay", value_parser = parse_fleet_name, conflicts_with = "headscale")]
    pub(crate) fleet: String,
}

fn parse_fleet_name(name: &str) -> Result<String, &'static str> {
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then(|| name.to_owned()).ok_or("expected ASCII letters, digits, `-`, `_` and `.`")
}

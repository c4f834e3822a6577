//! `causeway link`: keeps a control plane supplied with the fleet's DERP map.

#[cfg(target_os = "linux")]
pub(crate) mod service;

use std::path::PathBuf;

use clap::Args;

/// Keep Headscale or Tailscale supplied with the fleet's map.
///
/// Run it on the Headscale server. It publishes the map, and installs a service that runs `causeway derpmap sync --watch`.
/// Without systemd it runs in the foreground. Safe to rerun.
///
/// The service also pushes the names of Headscale's machines to the fleet, with the key in HEADSCALE_API_KEY or a new one from
/// `headscale apikeys create`. That key stays on this machine.
#[derive(Debug, Args)]
pub(crate) struct LinkArgs {
    /// A token from `causeway token link`, or `-` to read it from standard input.
    pub(crate) token: String,
    /// Update the tailnet policy file instead; needs the variables of `derpmap sync --tailscale`.
    #[arg(long)]
    pub(crate) tailscale: bool,
    /// Headscale's URL, for the names [default: server_url in /etc/headscale/config.yaml].
    #[arg(long, value_name = "URL", conflicts_with = "tailscale")]
    pub(crate) names: Option<String>,
    /// Publish only the map.
    #[arg(long, conflicts_with = "names")]
    pub(crate) no_names: bool,
    /// Replace this machine's link to another fleet, or switch between Headscale and Tailscale.
    #[arg(long)]
    pub(crate) replace: bool,
    /// Keep all files in this directory, and run in the foreground; needs no root.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Print the change of the map without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

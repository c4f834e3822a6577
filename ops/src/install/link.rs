//! `causeway link`: keeps a control server (Headscale or Tailscale) supplied with the fleet's DERP map.
//!
//! In these modules, a "link" is one such installation, not a mesh link. Its publisher fetches the map from the fleet. With
//! `--manage`, a separate manager process delivers the map to Headscale and restarts it.

#[cfg(target_os = "linux")]
mod account;
#[cfg(target_os = "linux")]
mod choices;
#[cfg(target_os = "linux")]
mod confinement;
#[cfg(target_os = "linux")]
pub(crate) mod files;
#[cfg(target_os = "linux")]
mod managed;
#[cfg(target_os = "linux")]
mod policy;
#[cfg(target_os = "linux")]
mod public_relays;
#[cfg(target_os = "linux")]
mod publisher;
#[cfg(target_os = "linux")]
pub(crate) mod repair;
#[cfg(target_os = "linux")]
pub(crate) mod service;
#[cfg(target_os = "linux")]
mod summary;
#[cfg(target_os = "linux")]
mod supervisor;
#[cfg(target_os = "linux")]
mod units;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueEnum};

/// Keep Headscale or Tailscale supplied with the fleet's map.
///
/// Run it on the Headscale server. It publishes the map, and installs a service that runs `causeway derpmap sync --watch`.
/// Without systemd it runs in the foreground. Safe to rerun: earlier choices stay.
///
/// Failover between regions needs one of two options. With --policy, it adds the fleet's regions to the policy of Headscale 0.30
/// or later; on a terminal, a new link offers that. With --manage, it edits the `derp` settings of Headscale, and restarts it
/// whenever the map changes.
///
/// In Headscale's container, put its command after `--`. The link then runs and manages Headscale itself, and edits no file.
///
/// The service also pushes the names of Headscale's machines to the fleet, with the API key or OAuth client secret in
/// HEADSCALE_API_KEY, or with one that it creates. That credential stays on this machine.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("management").multiple(true).conflicts_with("tailscale"))]
pub(crate) struct LinkArgs {
    /// A token from `causeway token link`; `-` asks for it, and @FILE reads it from a file. Other users can see an argument
    /// [default: that of this machine's link].
    pub(crate) token: Option<String>,
    /// Edit Headscale's `derp` settings, and restart it whenever the map changes.
    #[arg(long, group = "management")]
    pub(crate) manage: bool,
    /// Write the fleet's regions to the policy of the Headscale at URL; needs 0.30 and `policy.mode: database` [default: the
    /// Headscale on this machine].
    #[arg(long, value_name = "URL", group = "management")]
    #[arg(conflicts_with_all = ["manage", "unmanage", "fault_restarts", "restart_command", "check_command"])]
    pub(crate) policy: Option<Option<String>>,
    /// Undo --manage or --policy; later edits to Headscale's configuration stay.
    #[arg(long, group = "management", conflicts_with_all = ["manage", "names", "replace", "restart_command", "check_command", "headscale_config"])]
    pub(crate) unmanage: bool,
    /// What happens to Tailscale's public relays; failover needs `fallback` or `drop` [default: ask on a terminal, or else keep].
    #[arg(long, value_name = "CHOICE", requires = "management")]
    pub(crate) public_relays: Option<PublicRelays>,
    /// Whether Headscale is restarted for a relay that goes silent or fails [default: allow].
    #[arg(long, value_name = "CHOICE", requires = "management", conflicts_with = "unmanage")]
    pub(crate) fault_restarts: Option<FaultRestarts>,
    /// A shell command that restarts Headscale and returns [default, or if empty: systemctl restart headscale].
    #[arg(long, value_name = "CMD", requires = "management")]
    pub(crate) restart_command: Option<String>,
    /// A shell command that fails if Headscale would not start; for a container [default, or if empty: its own `configtest`].
    #[arg(long, value_name = "CMD", requires = "management")]
    pub(crate) check_command: Option<String>,
    /// Headscale's configuration [default: /etc/headscale/config.yaml].
    #[arg(long, value_name = "FILE", conflicts_with = "tailscale")]
    pub(crate) headscale_config: Option<PathBuf>,
    /// Headscale's metrics listener, whose debug page shows the served map [default, or if empty: its `metrics_listen_addr`].
    #[arg(long, value_name = "URL", conflicts_with = "tailscale", value_parser = parse_metrics_url)]
    pub(crate) headscale_metrics: Option<String>,
    /// List the other regions' nodes in each region; the default for a new link, unless the fleet has map settings.
    #[arg(long)]
    pub(crate) failover: bool,
    /// List only the entries of the fleet's own map.
    #[arg(long, conflicts_with = "failover")]
    pub(crate) no_failover: bool,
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
    /// Print the changes to the map and to Headscale's settings, without making them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Only copy this program into a directory, from which Headscale's container can run it.
    #[arg(long, value_name = "DIR", exclusive = true)]
    pub(crate) copy_to: Option<PathBuf>,
    /// Run Headscale's manager with these settings, as its service does.
    #[arg(long, value_name = "FILE", hide = true, conflicts_with_all = ["token", "management", "dry_run"])]
    pub(crate) run_manager: Option<PathBuf>,
    /// Headscale's command, such as `headscale serve`. It gets this command's signals, and decides its exit code.
    #[arg(last = true, value_name = "COMMAND", group = "management", requires = "token")]
    #[arg(conflicts_with_all = ["unmanage", "restart_command", "check_command", "replace", "dry_run"])]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PublicRelays {
    /// Clients use the nearest relay, yours or public.
    Keep,
    /// Clients use only your relays.
    Drop,
    /// Clients use your relays, and the public ones if none of yours answers.
    Fallback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum FaultRestarts {
    /// Its clients move within seconds, but a restart can disturb subnet routes.
    Allow,
    /// Its idle clients wait up to two minutes.
    Forbid,
}

fn parse_metrics_url(text: &str) -> Result<String, &'static str> {
    match reqwest::Url::parse(text) {
        Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(url.into()),
        _ if text.trim().is_empty() => Ok(String::new()),
        _ => Err("expected a URL such as http://127.0.0.1:9090"),
    }
}

//! `causeway tunnel` and `expose`: tunnels by invitation.

use std::path::PathBuf;
use std::time::Duration;

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::parse_relay;
use causeway_proto::tx3::Place;
use clap::{Args, Subcommand};

use super::tx3::{REPLACE_HELP, Service};
use crate::base::values::parse_duration;

/// Subcommands of `causeway tunnel`.
#[derive(Debug, Subcommand)]
pub(crate) enum FleetTunnelCommand {
    /// Accept invitations on every node.
    Enable,
    /// Close all tunnels of invited users.
    ///
    /// The invitations are kept, and work again after `causeway tunnel enable`.
    Disable,
    /// Show the invitations and the active tunnels.
    Status,
    /// Issue an invitation.
    ///
    /// Prints a secret for `causeway login`. The fleet stores only its hash, so it cannot be shown again.
    Invite {
        /// Name by which to revoke it, such as the user's.
        name: String,
        /// The network that counts and limits the user's traffic. The invitation is then named NETWORK/NAME.
        #[arg(long, value_name = "NAME", default_value = DEFAULT_NETWORK)]
        network: String,
        /// DERP ports that the user can reach, such as those of a proxy [default: up to four nodes, from different regions].
        #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = parse_derp_port)]
        relay: Vec<Place>,
        /// End the invitation and its tunnels after this time, such as 30d [default: never].
        #[arg(long, value_name = "TIME", value_parser = parse_lifetime)]
        expires: Option<Duration>,
    },
    /// Revoke an invitation and close its streams.
    Revoke {
        /// Name of the invitation.
        name: String,
    },
    /// Replace the key that the relays share.
    ///
    /// Every node knows it, so do this after evicting a compromised one. It ends all invitations and tx3 relay addresses, and
    /// first lists the invitations. The addresses of exposed services stay valid.
    RotateKey {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

/// Options of `causeway expose`.
#[derive(Debug, Args)]
pub(crate) struct ExposeServiceArgs {
    /// Service to expose, such as 22 or printer.local:631.
    #[arg(value_name = "[HOST:]PORT", value_parser = parse_service)]
    pub(crate) service: String,
    /// Key that determines the address; created with mode 0600 if missing [default: one for each service, in
    /// ~/.config/causeway/services].
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
    #[arg(long, help = REPLACE_HELP, group = "action")]
    pub(crate) replace: bool,
    /// Print an address for one guest, and exit. A running `expose` admits it at once.
    #[arg(long, value_name = "NAME", value_parser = parse_guest, group = "action")]
    pub(crate) add_guest: Option<String>,
    /// End that guest's access after this time, such as 8h [default: never].
    #[arg(long, value_name = "TIME", value_parser = parse_lifetime, requires = "add_guest")]
    pub(crate) expires: Option<Duration>,
    /// End a guest's access and connections, and exit. The guest `default` has the address that `expose` prints.
    #[arg(long, value_name = "NAME", value_parser = parse_guest, group = "action")]
    pub(crate) remove_guest: Option<String>,
    /// List the guests, and exit.
    #[arg(long, group = "action")]
    pub(crate) guests: bool,
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|time| !time.is_zero())
        .ok_or_else(|| "expected more than 0; omit it for no expiry".to_owned())
}

/// It becomes a file name, on file systems that ignore case too.
fn parse_guest(name: &str) -> Result<String, &'static str> {
    let is_valid = name.len() < 64
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._@-".contains(c));
    is_valid.then(|| name.to_ascii_lowercase()).ok_or("expected a letter or digit, and up to 62 more or `.`, `_`, `@` and `-`")
}

pub(super) fn parse_derp_port(text: &str) -> Result<Place, String> {
    parse_relay(text).ok_or_else(|| "expected HOST or HOST:PORT, such as relay.example.com".to_owned())
}

fn parse_service(text: &str) -> Result<String, String> {
    let place = if text.contains(':') { text.to_owned() } else { format!("localhost:{text}") };
    let service = place.parse::<Service>().ok().filter(|service| service.name.is_empty() && !text.contains(['/', '@', ' ']));
    service.map(|service| service.place).ok_or_else(|| "expected PORT or HOST:PORT, such as 22 or 127.0.0.1:8080".to_owned())
}

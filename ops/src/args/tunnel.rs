//! `causeway tunnel` and `expose`: tunnels by invitation.

use std::path::PathBuf;

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::parse_relay;
use causeway_proto::tx3::Place;
use clap::{Args, Subcommand};

use super::tx3::{REPLACE_HELP, Service};

/// Subcommands of `causeway tunnel`.
#[derive(Debug, Subcommand)]
pub(crate) enum FleetTunnelCommand {
    /// Accept invitations on every node.
    Enable,
    /// Close all tunnels of invited users.
    ///
    /// The invitations are kept, and work again after `causeway tunnel enable`.
    Disable,
    /// Show whether tunnels are enabled, and who is invited.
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
    },
    /// Revoke an invitation and close its streams.
    Revoke {
        /// Name of the invitation.
        name: String,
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
    #[arg(long, help = REPLACE_HELP)]
    pub(crate) replace: bool,
}

fn parse_derp_port(text: &str) -> Result<Place, String> {
    parse_relay(text).ok_or_else(|| "expected HOST or HOST:PORT, such as relay.example.com".to_owned())
}

fn parse_service(text: &str) -> Result<String, String> {
    let place = if text.contains(':') { text.to_owned() } else { format!("localhost:{text}") };
    let service = place.parse::<Service>().ok().filter(|service| service.name.is_empty());
    service.map(|service| service.place).ok_or_else(|| "expected PORT or HOST:PORT, such as 22 or 127.0.0.1:8080".to_owned())
}

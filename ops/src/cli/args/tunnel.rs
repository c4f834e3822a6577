//! `causeway tunnel` and `expose`: tunnels by invitation.

use std::time::Duration;

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::parse_relay;
use causeway_proto::tx3::Place;
use clap::Subcommand;

use crate::base::values::{parse_duration, parse_lifetime};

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
    /// Change when an invitation expires.
    ///
    /// Its tunnels stay open, and its user need not log in again. This also renews an invitation that has expired.
    Extend {
        /// Name of the invitation.
        name: String,
        /// Time from now, such as 30d, or `never`.
        #[arg(long, value_name = "TIME", value_parser = parse_new_lifetime)]
        expires: Lifetime,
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

const LIFETIME_MAX: Duration = Duration::from_hours(36_500 * 24);

/// The lifetime of an invitation. `None` means that it never expires.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lifetime(pub(crate) Option<Duration>);

fn parse_new_lifetime(text: &str) -> Result<Lifetime, &'static str> {
    if text.eq_ignore_ascii_case("never") {
        return Ok(Lifetime(None));
    }
    match parse_duration(text) {
        Ok(time) if !time.is_zero() && time <= LIFETIME_MAX => Ok(Lifetime(Some(time))),
        _ => Err("expected a time from now, such as 12h or 30d (at most 36500d), or `never`"),
    }
}

pub(super) fn parse_derp_port(text: &str) -> Result<Place, String> {
    parse_relay(text).ok_or_else(|| "expected HOST or HOST:PORT, such as relay.example.com".to_owned())
}

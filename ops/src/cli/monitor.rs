//! `causeway ui`, `top`, `events` and `client`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::values::{KeyParser, number};
use super::{ClientArg, parse_duration};

#[derive(Debug, Subcommand)]
pub(crate) enum MonitorCommand {
    /// Serve the read-only web console on this machine.
    ///
    /// Prints the console's URL and serves it on loopback until Ctrl-C. The URL contains a token that is valid for this run.
    Ui {
        /// Port to listen on [default: any free port].
        #[arg(long, value_name = "N", value_parser = number::<u16>(0..=u16::MAX))]
        port: Option<u16>,
    },
    /// Show live health, traffic, nodes and the busiest clients.
    ///
    /// Updates every two seconds until you press q or Ctrl-C. Prints one snapshot instead if the output is JSON or there is no
    /// terminal.
    Top {
        /// Print one snapshot and exit.
        #[arg(long)]
        once: bool,
    },
    /// Show the fleet's events and operator actions.
    ///
    /// Prints the oldest first. Every node keeps a bounded copy of the log, also across restarts.
    Events(EventsArgs),
    /// Inspect the connection of a DERP client.
    #[command(subcommand)]
    Client(InspectCommand),
}

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Also print new events until Ctrl-C; JSON is then one object per line.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only events that are at most this old.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) since: Option<Duration>,
    /// Show only the newest N past events; 0 shows all.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = number::<u32>(0..=1_000_000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Subcommand)]
pub(crate) enum InspectCommand {
    /// Show a client's node, latency, traffic and dropped packets.
    ///
    /// A client has one connection for each region that it uses. If it has none, shows where and when it was last seen.
    Get {
        /// A machine name, NETWORK/NAME, or a public key (`nodekey:HEX` or 64 hex digits).
        #[arg(value_name = "NAME|KEY", value_parser = KeyParser::<ClientArg>::new())]
        client: ClientArg,
    },
}

//! `causeway events` and `client`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::base::values::{ClientArg, any_number, number, parse_duration};

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Also print new events until Ctrl-C; JSON is then one object per line.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only events that are at most this old.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) since: Option<Duration>,
    /// Show only the newest N past events; 0 shows all [default: 100 in a table, else 0].
    #[arg(long, value_name = "N", value_parser = number::<u32>(0..=1_000_000))]
    pub(crate) limit: Option<u32>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum InspectCommand {
    /// Find out why a client cannot connect, or is slow.
    ///
    /// Names the cause and the next step, then shows the client's latency, traffic and dropped packets. It measures for two
    /// seconds, so run it while the client is slow.
    ///
    /// A client has one connection for each region that it uses. If it has none, shows where and when it was last seen.
    /// Also shows which nodes refuse it, and why.
    Get {
        /// A machine name or tailnet address, NETWORK/NAME, a public key (`nodekey:HEX` or 64 hex digits), or its first 6 to 31 digits.
        #[arg(value_name = "NAME|KEY")]
        client: ClientArg,
    },
    /// List the clients that were refused in the last hour, and why.
    ///
    /// Clients that keep retrying come first. A node forgets a client's refusals when it admits the client.
    Refusals {
        /// Show at most N rows; 0 shows all [default: 50 in a table, else 0].
        #[arg(long, value_name = "N", value_parser = any_number::<u32>)]
        limit: Option<u32>,
    },
}

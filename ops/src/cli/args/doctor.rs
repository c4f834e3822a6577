//! `causeway doctor`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::base::values::{number, parse_duration};

/// Find out why clients cannot use a relay.
///
/// Checks any DERP server as a client would, and needs no operator credentials: the map, DNS, ports, the certificate,
/// proxies, the clock, STUN over IPv4 and IPv6, a login and a relayed packet. Prints the first cause of failure with its
/// remedy, and then exits with 1. Uses HTTPS_PROXY, as Tailscale does.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// A server as `HOST[:PORT]`, or a DERP map: a URL, a file, or `-` for standard input [default: the connected
    /// node's map].
    #[arg(value_name = "HOST|MAP")]
    pub(crate) target: Option<String>,
    /// CA certificate (PEM) to verify the servers with [default: the system's roots].
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// The STUN port of HOST, or 0 if it has none [default: 3478].
    #[arg(long, value_name = "PORT", requires = "target", value_parser = number::<u16>(0..=u16::MAX))]
    pub(crate) stun_port: Option<u16>,
    /// Log in with the key in this file, which is created if it is missing [default: a random key].
    #[arg(long, value_name = "FILE")]
    pub(crate) node_key: Option<PathBuf>,
    /// Check that the servers refuse the login, as they should if they admit only your tailnet.
    #[arg(long, conflicts_with = "speed")]
    pub(crate) expect_refusal: bool,
    /// Also fail if no server answers STUN, or if one refuses the random key. For monitoring.
    #[arg(long)]
    pub(crate) strict: bool,
    /// Also measure the throughput of each server, for 3 s or 100 MB. A closed relay needs an operator: run this on
    /// the server, or with --ssh.
    #[arg(long)]
    pub(crate) speed: bool,
    /// Repeat the checks until they pass, for at most this long.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) wait: Option<Duration>,
}

//! The commands that set up and upgrade a fleet: `init`, `join`, `link`, `token` and `upgrade`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use causeway_proto::derpmap::{REGION_ID_MAX, is_host_name};
use causeway_proto::network::DEFAULT_NETWORK;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use crate::base::values::{OwnPort, number, parse_duration, parse_own_port, parse_set};
#[cfg(target_os = "linux")]
use crate::install::setup::{container::Container, installation::Location};
use crate::operate::backup::KeyArgs;
use crate::operate::tokens::{JOIN_TTL, JOIN_USES};

/// Start a relay on this server, as a fleet of one.
///
/// Writes the configuration, starts the service, checks the relay as a client would, and prints the commands that link it
/// and add regions. If a check fails, nothing is left installed. Safe to rerun.
///
/// On a server that has a node, it shows what the arguments would change, and applies that once you confirm it. Omitted options
/// and your own edits stay.
///
/// A new fleet needs --headscale, --tailscale or --open.
///
/// A DNS name gets a certificate from Let's Encrypt, whose terms you thereby accept. An address gets a self-signed one.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("admission"))]
#[command(group = ArgGroup::new("backup").args(["mesh_key_file", "passphrase_file"]).requires("restore"))]
pub(crate) struct InitArgs {
    /// The DNS name or IP address at which clients reach this server [default with --restore: the backup's].
    #[arg(value_parser = parse_host, required_unless_present = "restore")]
    host: Option<String>,
    /// Admit the clients of the Headscale server at this URL.
    #[arg(long, value_name = "URL", group = "admission")]
    pub(crate) headscale: Option<String>,
    /// Admit the devices of a tailnet; needs TAILSCALE_OAUTH_CLIENT_ID and TAILSCALE_OAUTH_CLIENT_SECRET with the scope
    /// devices:core:read.
    #[arg(long, group = "admission")]
    pub(crate) tailscale: bool,
    /// Admit everybody.
    #[arg(long, group = "admission")]
    pub(crate) open: bool,
    /// Accept an http URL in --headscale, although anyone on the path could then admit clients.
    #[arg(long, requires = "headscale")]
    pub(crate) allow_http: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Rebuild a lost server from this file of `causeway cluster backup`, when no node of its fleet is left.
    #[arg(long, value_name = "FILE", conflicts_with = "link_token_file")]
    pub(crate) restore: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) key: KeyArgs,
    /// The node to restore, if the backup has several.
    #[arg(long = "node", value_name = "NAME", requires = "restore")]
    pub(crate) restored_node: Option<String>,
    /// Restore although a node of the backup's fleet seems to run.
    #[arg(long, requires = "restore")]
    pub(crate) force: bool,
}

#[cfg(target_os = "linux")]
impl InitArgs {
    pub(crate) const fn has_admission(&self) -> bool {
        self.headscale.is_some() || self.tailscale || self.open
    }

    /// The HOST argument. It is empty only with `--restore`.
    pub(crate) fn host(&self) -> &str {
        self.host.as_deref().unwrap_or_default()
    }
}

/// Add this server to a fleet.
///
/// Checks the token, the clock and the ports, gets the mesh key, starts the service, and checks the relay as a client would.
/// Safe to rerun. A standalone node can join too, and keeps its name and certificate.
///
/// On a member, it shows what the arguments would change, and applies that once you confirm it. The token may then be expired.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// A token from `causeway token join`, or @FILE to read it from a file. Other users can see an argument [default: ask for
    /// it, as `-` does].
    token: Option<String>,
    /// The DNS name or IP address at which clients reach this server [default: its address, as the fleet sees it].
    #[arg(value_parser = parse_host)]
    host: Option<String>,
    /// Let a standalone node discard its own policy, tokens and invitations.
    #[arg(long)]
    pub(crate) accept_loss: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[cfg(target_os = "linux")]
impl JoinArgs {
    /// TOKEN, which is `-` if it is omitted, and HOST, which is empty then. An only argument may be either.
    pub(crate) fn token_and_host(&self) -> (&str, String) {
        let token = self.token.as_deref().unwrap_or("-");
        match (&self.host, parse_host(token)) {
            (Some(host), _) => (token, host.clone()),
            (None, Ok(host)) if host.contains('.') || host.parse::<IpAddr>().is_ok() => ("-", host),
            (None, _) => (token, String::new()),
        }
    }
}

/// How a node is set up.
#[derive(Debug, Default, Args)]
pub(crate) struct NodeArgs {
    /// The region's code; a city code such as fra or nyc brings a name and coordinates [default: the city code that starts
    /// HOST or this machine's name; for `init`, otherwise home].
    #[arg(long, value_name = "CODE", value_parser = parse_region)]
    pub(crate) region: Option<String>,
    /// The region's name, as clients show it [default: that of its city, or its code].
    #[arg(long, value_name = "TEXT", value_parser = parse_region_name)]
    pub(crate) region_name: Option<String>,
    /// The region's ID in the DERP map; 900 to 999 are for self-hosted relays [default: a free one from 901].
    #[arg(long, value_name = "ID", value_parser = number::<u64>(1..=REGION_ID_MAX))]
    pub(crate) region_id: Option<u64>,
    /// The node's name [default: the region's code and a number].
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The TCP port that clients dial [default: 443, or 8443 if that is taken].
    #[arg(long, value_name = "PORT", value_parser = number::<u16>(1..=u16::MAX))]
    pub(crate) port: Option<u16>,
    /// Publish only the name HOST, because its addresses change. A client whose DNS runs through the tailnet then cannot
    /// reconnect.
    #[arg(long)]
    pub(crate) dynamic_dns: bool,
    /// Run behind this reverse proxy, which has the certificate, and print the block for its configuration.
    #[arg(long, value_enum, group = "certificate")]
    pub(crate) proxy: Option<Proxy>,
    /// Behind a proxy, also serve clients directly on this TCP port, such as 8443, so that they fail over at once when the relay
    /// stops. Clients that may use only port 443 then prefer a relay of another region. `none` removes it.
    #[arg(long, value_name = "PORT", value_parser = parse_own_port)]
    pub(crate) own_port: Option<OwnPort>,
    /// Get the certificate from Let's Encrypt, also for an IP address, and in place of an installed node's other one.
    #[arg(long, group = "certificate")]
    pub(crate) acme: bool,
    /// Use a self-signed certificate for a DNS name too. Clients need Tailscale 1.84 or later, and no browser can use it.
    #[arg(long, group = "certificate")]
    pub(crate) self_signed: bool,
    /// Use this certificate chain (PEM), which the node reloads when it changes.
    #[arg(long, value_name = "FILE", group = "certificate", requires = "key_file")]
    pub(crate) cert_file: Option<PathBuf>,
    /// The private key (PEM) of --cert-file.
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub(crate) key_file: Option<PathBuf>,
    /// Add a field to the configuration; repeatable.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_set)]
    pub(crate) set: Vec<String>,
    /// Keep all files in this directory, and run in the foreground; needs no root.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// In a container: keep a token for `causeway link` in this file, on a volume that Headscale's container has too.
    #[arg(long, value_name = "FILE")]
    pub(crate) link_token_file: Option<PathBuf>,
    /// Time for the relay to pass its checks.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "2m")]
    pub(crate) wait: Duration,
    /// Change or replace an existing node without asking.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Print the configuration, or the difference from the installed one, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Set if this is the command of a container.
    #[cfg(target_os = "linux")]
    #[arg(skip)]
    pub(crate) container: Option<Container>,
}

#[cfg(target_os = "linux")]
impl NodeArgs {
    pub(crate) fn location(&self) -> Location<'_> {
        match (&self.dir, &self.container) {
            (Some(dir), _) => Location::Dir(dir),
            (None, Some(container)) => Location::Volume(&container.volume),
            (None, None) => Location::System,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Proxy {
    Nginx,
    Caddy,
}

/// The subcommands of `causeway token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token for `causeway join`.
    ///
    /// Its holder can get the mesh key. On a standalone node, this opens the mesh port.
    Join {
        /// How long it is valid.
        #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = JOIN_TTL)]
        ttl: Duration,
        /// How many servers can join with it.
        #[arg(long, value_name = "N", value_parser = number::<u32>(1..=32), default_value_t = JOIN_USES)]
        uses: u32,
    },
    /// Create a token for `causeway link`.
    ///
    /// It can read the DERP map and push one network's names, until it is revoked.
    Link {
        /// The network whose names it may push.
        #[arg(long, value_name = "NAME", default_value = DEFAULT_NETWORK)]
        network: String,
    },
    /// List the tokens that have not expired.
    Ls,
    /// Revoke a token.
    ///
    /// The nodes that have joined with it stay. Exits with 4 if a node does not answer, and so may still accept the token.
    Revoke {
        /// An ID from `causeway token ls`, or the token itself.
        id: String,
    },
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    let host =
        text.trim().trim_start_matches("https://").trim_matches(['[', ']', '/']).trim_end_matches('.').to_ascii_lowercase();
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => Err("expected an address that clients can dial"),
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if is_host_name(&host) => Ok(host),
        Err(_) => Err("expected a DNS name or an IP address, with any port in --port"),
    }
}

fn parse_region_name(name: &str) -> Result<String, &'static str> {
    let name = name.trim();
    if !(1..=64).contains(&name.len()) || name.contains(char::is_control) {
        return Err("expected one line of up to 64 bytes, such as Frankfurt");
    }
    Ok(name.to_owned())
}

fn parse_region(code: &str) -> Result<String, &'static str> {
    if code == "CODE" {
        return Err("replace CODE with a code for the server's location, such as nyc");
    }
    let is_valid = (1..=32).contains(&code.len()) && code.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then(|| code.to_ascii_lowercase()).ok_or("expected up to 32 ASCII letters, digits, `-`, `_` and `.`, such as fra")
}

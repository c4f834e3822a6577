//! `causeway turbo`: tunnels that survive dropped connections.

use std::net::SocketAddr;
use std::path::PathBuf;

use causeway_client::Endpoint;
use causeway_proto::turbo::dialect::{SERVICE_LEN_MAX, is_service};
use causeway_proto::turbo::smux::Version;
use clap::{Args, Subcommand};

use crate::base::values::parse_socket_address;

/// Subcommands of `causeway turbo`.
#[derive(Debug, Subcommand)]
pub(crate) enum TurboCommand {
    /// Connect to a service behind a node.
    ///
    /// Uses standard input and output, or a local port with --listen. Streams continue when the connection to the node
    /// is dropped.
    Connect(TurboConnectArgs),
    /// Print your client ID, for the nodes' `turbo.clients`.
    Id {
        /// The client's identity.
        #[command(flatten)]
        key: TurboKeyArgs,
    },
    /// List all sessions and the nodes that hold them.
    Ls,
}

/// The identity of a Turbo Tunnel client.
#[derive(Debug, Clone, Args)]
pub(crate) struct TurboKeyArgs {
    /// Your private key; created with mode 0600 if missing [default: ~/.config/causeway/turbo.key].
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
}

/// Options of `causeway turbo connect`.
#[derive(Debug, Args)]
pub(crate) struct TurboConnectArgs {
    /// Address of a node's DERP port or Turbo Tunnel listener. For a self-signed node, append / and its CertName from
    /// the DERP map.
    #[arg(value_name = "HOST:PORT", value_parser = parse_endpoint)]
    pub(crate) address: Endpoint,
    /// Name of the service, as configured on the node.
    #[arg(required_unless_present = "stock", value_parser = parse_service)]
    pub(crate) service: Option<String>,
    /// Accept and forward local TCP connections instead of using standard input and output.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = parse_socket_address)]
    pub(crate) listen: Option<SocketAddr>,
    /// No effect: connections always use WebSocket.
    #[arg(long, conflicts_with = "stock", hide = true)]
    pub(crate) websocket: bool,
    /// CA certificates (PEM) to verify the node with, instead of the system's roots [env: CAUSEWAY_TLS_CA].
    #[arg(long, value_name = "FILE", conflicts_with = "stock")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Connect to a plain kcp-go and smux server on this machine, without TLS or service names; VERSION is the smux
    /// version, 1 or 2.
    #[arg(long, value_name = "VERSION", value_parser = parse_version, conflicts_with = "service")]
    pub(crate) stock: Option<Version>,
    /// The client's identity.
    #[command(flatten)]
    pub(crate) key: TurboKeyArgs,
}

pub(crate) fn parse_endpoint(text: &str) -> Result<Endpoint, String> {
    let (address, pin) = text.rsplit_once('/').filter(|(_, pin)| pin.starts_with("sha256-raw:")).unwrap_or((text, ""));
    let endpoint = Endpoint::new(address).map_err(|error| error.to_string())?;
    Ok(if pin.is_empty() { endpoint } else { endpoint.cert_name(pin) })
}

pub(crate) fn parse_service(text: &str) -> Result<String, String> {
    if is_service(text) {
        Ok(text.to_owned())
    } else {
        Err(format!("expected a service name of 1 to {SERVICE_LEN_MAX} letters, digits, `.`, `-` or `_`, such as ssh"))
    }
}

pub(crate) fn parse_version(text: &str) -> Result<Version, String> {
    match text {
        "1" => Ok(Version::V1),
        "2" => Ok(Version::V2),
        _ => Err("expected smux version 1 or 2".to_owned()),
    }
}

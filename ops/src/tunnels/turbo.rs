//! Implements `causeway turbo connect`. Turbo Tunnel keeps byte streams alive on networks that cut TCP connections.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use causeway_client::tunnel::Channel;
use causeway_client::turbo::{Connectivity, Stream, Tunnel, TunnelError, load_or_make_key};
use causeway_client::{CancellationToken, ConfigError, ConnectError, Endpoint, Proxy, TaskTracker};
use causeway_proto::text::with_causes;
use causeway_proto::turbo::dialect::{ClientKey, SERVICE_LEN_MAX, is_service};
use causeway_proto::turbo::smux::Version;
use clap::Args;
use tokio::time::timeout;

use super::byte_stream::{self, Remote};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::values::parse_socket_address;
use crate::client::connection::Settings;

/// How long the last data may take to be delivered when closing.
const LINGER_TIME: Duration = Duration::from_secs(6);

/// The shortest outage that is reported. Shorter ones are routine on networks that cut connections.
const OUTAGE_MIN: Duration = Duration::from_secs(2);

/// The error for a stream that closes before any data arrives. Servers built on the Go kcp-go and smux libraries silently close
/// the connection of a client that they do not understand.
const CLOSED_WITHOUT_DATA: &str = "the stream closed before any data arrived";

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

/// Connects, and forwards data until both directions have closed.
///
/// # Errors
/// [`Failure::Unreachable`] if the node or the service does not answer, [`Failure::NotFound`] if this client has no such service,
/// [`Failure::Failed`] if another server answers.
pub(crate) async fn connect(args: TurboConnectArgs, settings: &Settings) -> Result<(), Failure> {
    let (tasks, cancel, listen) = (TaskTracker::new(), CancellationToken::new(), args.listen);
    let remote = ServiceTunnel::new(args, settings, &tasks, &cancel)?;
    let done = tokio::select! {
        biased;
        done = byte_stream::run(remote.clone(), listen) => done,
        never = remote.report_outages() => never,
    };
    // The session has no users left, so it closes once the node has acknowledged all data.
    tasks.close();
    drop(timeout(LINGER_TIME, tasks.wait()).await);
    done
}

/// A tunnel to one service of a node.
#[derive(Clone)]
struct ServiceTunnel {
    tunnel: Tunnel,
    node: String,
    service: String,
    timeout: Duration,
}

impl ServiceTunnel {
    fn new(
        args: TurboConnectArgs,
        settings: &Settings,
        tasks: &TaskTracker,
        cancel: &CancellationToken,
    ) -> Result<Self, Failure> {
        let node = args.address.to_string();
        let mut tunnel = Tunnel::to(args.address);
        if let Some(version) = args.stock {
            tunnel = tunnel.stock_dialect(version, false);
        } else {
            tunnel = tunnel.key(key_in(&key_file(&args.key, settings)?)?).in_websocket();
            if let Some(trust) = super::target::configured_trust(args.tls_ca.as_deref(), settings)? {
                tunnel = tunnel.trust(trust);
            }
            if let Some(proxy) = Proxy::from_environment().map_err(|error| Failure::Usage(error.to_string()))? {
                tunnel = tunnel.proxy(proxy);
            }
        }
        let service = args.service.unwrap_or_default();
        // With `--listen`, a new local connection waits for as long as the session tries to resume.
        let timeout = if args.listen.is_some() { Duration::MAX } else { settings.timeout };
        Ok(Self { tunnel: tunnel.start(tasks, cancel), node, service, timeout })
    }

    /// Reports when the node becomes unreachable, and how the outage ends. Never returns.
    async fn report_outages<T>(self) -> T {
        let outage_ends = || self.tunnel.wait_for(|now| now != Connectivity::Dialling);
        loop {
            self.tunnel.wait_for(|now| now == Connectivity::Dialling).await;
            if timeout(OUTAGE_MIN, outage_ends()).await.is_ok() {
                continue;
            }
            note(&format!("{} is unreachable, redialling{}", self.node, self.cause()));
            if outage_ends().await == Connectivity::Idle {
                note(&format!("stopped redialling {}", self.node));
                self.tunnel.wait_for(|now| now == Connectivity::Connected).await;
            }
            note(&format!("{} is reachable again", self.node));
        }
    }

    /// Why the last attempt to reach the node failed, after a colon.
    fn cause(&self) -> String {
        self.tunnel.failure().map(|failure| format!(": {}", with_causes(&*failure))).unwrap_or_default()
    }
}

impl Remote for ServiceTunnel {
    type Stream = Stream;

    fn explain(&self, error: &io::Error, was_silent: bool) -> String {
        if was_silent { format!("{CLOSED_WITHOUT_DATA}: {error}") } else { format!("{error}{}", self.cause()) }
    }

    async fn open(&self) -> Result<Channel<Stream>, Failure> {
        match timeout(self.timeout, self.tunnel.connect_checked(&self.service)).await {
            Ok(connected) => connected.map_err(failed),
            Err(_) => Err(Failure::Unreachable(format!("timed out connecting to {}{}", self.node, self.cause()))),
        }
    }
}

pub(crate) fn key_file(args: &TurboKeyArgs, settings: &Settings) -> Result<PathBuf, Failure> {
    settings.own_file(args.identity.as_deref(), "turbo.key", "key", "--identity")
}

pub(crate) fn key_in(file: &Path) -> Result<ClientKey, Failure> {
    load_or_make_key(file).map_err(|error| Failure::Failed(anyhow::Error::new(error).context("--identity")))
}

/// Converts a tunnel error to a failure with the matching exit code.
fn failed(error: TunnelError) -> Failure {
    let text = with_causes(&error);
    match error {
        TunnelError::Name(_) => Failure::Usage(text),
        TunnelError::Unknown(_) => Failure::NotFound(format!(
            "{text}: the node must list the service in turbo.services and your id in turbo.clients; `causeway turbo id` \
             prints your id"
        )),
        TunnelError::Connect(error) if matches!(*error, ConnectError::Tls { .. }) => Failure::Failed(anyhow::anyhow!(
            "{text}: for a private CA pass --tls-ca, and for a self-signed node append /sha256-raw:HEX to its address"
        )),
        TunnelError::Connect(error) if matches!(*error, ConnectError::Config(ConfigError::NoSystemRoots(_))) => {
            Failure::Usage(text)
        }
        _ => Failure::Unreachable(text),
    }
}

//! Error types, grouped by what the caller should do: fix the configuration, retry, or reconnect.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derp::decoder::DecodeError;
use causeway_proto::derp::handshake::client::HandshakeError;
use causeway_proto::derpmap::DerpMapError;
use causeway_proto::id::RegionId;

use self::tunnel::TunnelError;

pub(crate) mod tunnel;

/// The client's configuration is invalid. Retrying does not help.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// No server is set.
    #[error("no server is set: give an address, or a DERP map with or without a region")]
    NoServer,
    /// The operating system has no root certificates.
    #[error("no system root certificates found ({0}): install them, or set a CA file")]
    NoSystemRoots(String),
    /// The CA file cannot be read.
    #[error("failed to read CA file {path}: {source}")]
    CaFileRead {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The CA file is not PEM, or contains no usable root certificate.
    #[error("invalid CA file {path}: {why}; expected PEM certificates (`-----BEGIN CERTIFICATE-----`)")]
    CaFileContent {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
    /// The TLS library rejected the configuration.
    #[error("invalid TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
    /// A TLS server name is neither a DNS name nor an IP address.
    #[error("`{0}` is neither a DNS name nor an IP address")]
    ServerName(String),
    /// A pinned certificate hash is malformed.
    #[error("the pinned certificate hash of node `{node}` must be `sha256-raw:` and 64 hex digits")]
    Pin {
        /// The name of the node.
        node: String,
    },
    /// An address is malformed.
    #[error("invalid address `{0}`: expected HOST:PORT, such as derp.example.com:443 or [2001:db8::1]:443")]
    Address(String),
    /// The region is not in the DERP map.
    #[error("the DERP map has no region {0}")]
    NoRegion(RegionId),
    /// The region has only STUN nodes.
    #[error("region {0} has no relay node: all its nodes are STUN only")]
    NoRelayNode(RegionId),
    /// The DERP map has no region that can be the client's home.
    #[error("the DERP map has no region with a relay node")]
    NoRegions,
    /// A proxy URL is malformed. The error omits the URL, which may contain a password.
    #[error("{origin}: invalid proxy URL: expected http://[USER:PASSWORD@]HOST[:PORT] or https://[USER:PASSWORD@]HOST[:PORT]")]
    Proxy {
        /// The name of the environment variable, or `proxy` for a URL passed by the caller.
        origin: &'static str,
    },
    /// A key file is invalid, or cannot be read or created.
    #[error("{}: {why}", path.display())]
    KeyFile {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
    /// Watching a node's clients requires the mesh key.
    #[error("watching a node's clients needs its mesh key")]
    WatchNeedsMeshKey,
    /// [`ClientBuilder::nearest`](crate::ClientBuilder::nearest) was used for something other than a reconnecting
    /// client.
    #[error("a single connection needs an address or a region; only a reconnecting client chooses the nearest region")]
    NearestNeedsClient,
}

/// A connection attempt failed. Unless the error [is permanent](Self::is_permanent), a retry or another node may
/// succeed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The configuration is invalid. Retrying does not help.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// DNS resolution failed.
    #[error("failed to resolve {host}: {source}")]
    Resolve {
        /// The host name.
        host: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The node has both IPv4 and IPv6 disabled.
    #[error("node `{0}` has both IPv4 and IPv6 disabled")]
    NoFamily(String),
    /// The TCP connection failed.
    #[error("cannot connect to {addr}: {source}")]
    Dial {
        /// The last address that was tried.
        addr: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The TCP connection timed out.
    #[error("connection to node `{node}` timed out after {limit:?}")]
    DialTimeout {
        /// The name of the node.
        node: String,
        /// The time limit.
        limit: Duration,
    },
    /// TLS is disabled and the address is not a loopback address.
    #[error("{0} is not a loopback address: DERP without TLS is for loopback only")]
    PlainNotLoopback(SocketAddr),
    /// The TLS handshake failed.
    #[error("TLS handshake with {server_name} failed: {}", tls_cause(source))]
    Tls {
        /// The name expected in the certificate.
        server_name: String,
        /// The underlying error.
        source: io::Error,
    },
    /// An I/O error occurred before the login completed.
    #[error("connection to {addr} failed during {phase}: {source}")]
    Io {
        /// The server's address.
        addr: SocketAddr,
        /// The step that failed.
        phase: Phase,
        /// The underlying error.
        source: io::Error,
    },
    /// The server closed the connection before the login completed.
    #[error("{addr} closed the connection during {phase}{}", .phase.hint_on_close())]
    Closed {
        /// The server's address.
        addr: SocketAddr,
        /// The step that failed.
        phase: Phase,
    },
    /// The proxy did not establish the connection.
    #[error("proxy {proxy} failed to connect to {target}: {why}")]
    Proxy {
        /// `HOST:PORT` of the proxy.
        proxy: String,
        /// `HOST:PORT` of the server.
        target: String,
        /// The proxy's HTTP status, or the error of the connection to it.
        why: String,
    },
    /// The HTTP upgrade to DERP failed.
    #[error("HTTP upgrade to DERP at {addr} failed: {why}")]
    Upgrade {
        /// The server's address.
        addr: SocketAddr,
        /// The HTTP status, or what is wrong with the response.
        why: String,
    },
    /// The DERP handshake failed.
    #[error("DERP login at {addr} failed: {source}")]
    Handshake {
        /// The server's address.
        addr: SocketAddr,
        /// The underlying error.
        source: HandshakeError,
    },
    /// The Turbo Tunnel stream to the node could not be opened.
    #[error("tunnel: {0}")]
    Tunnel(#[from] TunnelError),
    /// The connection attempt as a whole timed out.
    #[error("timed out after {limit:?} during {phase}")]
    Timeout {
        /// The time limit.
        limit: Duration,
        /// The step that was in progress.
        phase: Phase,
    },
}

impl ConnectError {
    /// Returns whether the configuration is at fault, so that retrying cannot help.
    #[must_use]
    pub const fn is_permanent(&self) -> bool {
        matches!(self, Self::Config(_))
    }
}

/// A step of establishing a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// DNS resolution and the TCP connection, including any proxy.
    Dial,
    /// The TLS handshake.
    Tls,
    /// The HTTP upgrade.
    Upgrade,
    /// The DERP login.
    Login,
    /// Waiting for the first packet of a Turbo Tunnel session.
    Carrier,
}

impl Phase {
    const fn hint_on_close(self) -> &'static str {
        match self {
            // A server that rejects a client closes the connection without a response (`derp.md` section 4.1).
            Self::Login => ": the server may have rejected this client",
            Self::Carrier => ": there may be no Turbo Tunnel listener on this port",
            Self::Dial | Self::Tls | Self::Upgrade => "",
        }
    }
}

impl std::fmt::Display for Phase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Dial => "the TCP connection",
            Self::Tls => "the TLS handshake",
            Self::Upgrade => "the HTTP upgrade",
            Self::Login => "the DERP login",
            Self::Carrier => "the start of the tunnel",
        })
    }
}

/// The reason why an established connection closed. Reconnect to continue.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// The connection was closed locally, or its receiver was dropped.
    #[error("the connection was closed by this client")]
    ClosedByUs,
    /// The server closed the connection at a frame boundary.
    #[error("the server closed the connection")]
    ClosedByServer,
    /// The connection closed in the middle of a frame.
    #[error("the connection ended in the middle of a frame")]
    Truncated,
    /// Nothing was received for this long. Servers send a keepalive at least every 65 s.
    #[error("no data received from the server for {0:?}")]
    Silent(Duration),
    /// No data could be written for this long.
    #[error("the server accepted no data for {0:?}")]
    WriteStalled(Duration),
    /// Reading from the socket failed.
    #[error("read failed: {0}")]
    Read(io::Error),
    /// Writing to the socket failed.
    #[error("write failed: {0}")]
    Write(io::Error),
    /// The server sent an invalid frame.
    #[error("protocol violation by the server: {0}")]
    Protocol(#[from] DecodeError),
    /// A `ServerInfo` frame received after the login is invalid.
    #[error("invalid server info: {0}")]
    ServerInfo(#[from] HandshakeError),
}

/// A packet or request was not queued.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The packet exceeds the maximum size. It was not sent, and the connection stays open.
    #[error("packet of {len} bytes exceeds the maximum of {max} bytes")]
    TooLong {
        /// The packet's length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The send queue is full. Drop the packet, or use [`Sender::send`](crate::Sender::send) to wait for space.
    #[error("the send queue is full")]
    Full,
    /// The packet was dropped because it exceeds the rate limit that the server advertised.
    #[error("the packet exceeds the server's rate limit")]
    RateLimited,
    /// The request requires a login with the mesh key; the server would otherwise close the connection.
    #[error("this request requires a connection with a mesh key")]
    NotMeshPeer,
    /// Too many pings are outstanding.
    #[error("too many outstanding pings ({0})")]
    TooManyPings(usize),
    /// The client is not currently connected.
    #[error("not connected")]
    NotConnected,
    /// The connection is closed.
    #[error("not sent: {0}")]
    Closed(Arc<ConnectionError>),
}

/// A ping failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PingError {
    /// The ping could not be sent.
    #[error(transparent)]
    Send(#[from] SendError),
    /// No pong arrived in time. Pongs are processed only while the receiver is polled.
    #[error("no pong within {0:?}")]
    Timeout(Duration),
}

/// A DERP map could not be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MapError {
    /// The file cannot be read.
    #[error("DERP map {path}: {source}")]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The URL is malformed or has an unsupported scheme.
    #[error("invalid DERP map URL `{0}`: expected http://HOST[:PORT]/PATH or https://HOST[:PORT]/PATH")]
    Url(String),
    /// The connection to the map's server failed.
    #[error("DERP map {url}: {source}")]
    Connect {
        /// The URL of the map.
        url: String,
        /// The underlying error.
        source: Box<ConnectError>,
    },
    /// The server sent an error status or an invalid HTTP response.
    #[error("DERP map {url}: {why}")]
    Answer {
        /// The URL of the map.
        url: String,
        /// What is wrong with the response.
        why: String,
    },
    /// The content is not a valid DERP map.
    #[error("DERP map {origin}: {source}")]
    Content {
        /// The path or URL of the map.
        origin: String,
        /// The underlying error.
        source: DerpMapError,
    },
}

/// Formats a TLS error. Unwraps the error of a custom certificate verifier, which rustls would print in its debug form.
fn tls_cause(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Other(cause))) => {
            format!("invalid peer certificate: {cause}")
        }
        _ => error.to_string(),
    }
}

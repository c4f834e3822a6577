//! The errors of tx3 peers.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use causeway_proto::tx3::status::Condition;
use causeway_proto::tx3::{CertDigest, ControlError, Place, RefusalCode};

/// An [`Identity`](super::Identity) could not be generated, loaded or saved.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// Certificate generation failed.
    #[error("failed to generate a certificate: {0}")]
    Make(#[from] rcgen::Error),
    /// The private key does not match the certificate.
    #[error("the private key does not match the certificate: {0}")]
    Pair(#[source] rustls::Error),
    /// The PEM text lacks the named item.
    #[error("no {0} found")]
    Pem(&'static str),
    /// The file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file has invalid content or permissions.
    #[error("{}: {why}", path.display())]
    Content {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
}

/// The peer's certificate does not match the address: it is a different peer, or a man in the middle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("wrong peer: its certificate digest is {found}, expected {expected}")]
pub struct WrongPeer {
    /// The digest in the address.
    pub expected: CertDigest,
    /// The digest of the certificate that the peer presented.
    pub found: CertDigest,
}

/// A connection could not be established. If the address lists several hosts, this is the most specific of their errors.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The address has no certificate digest.
    #[error("the address has no certificate digest, so the peer cannot be authenticated")]
    NoDigest,
    /// The address lists no relay.
    #[error("the address lists no relay")]
    NoRelay,
    /// The listener could not be bound.
    #[error("cannot listen on {addr}: {source}")]
    Listen {
        /// The local address.
        addr: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// DNS resolution failed.
    #[error("failed to resolve {host}: {source}")]
    Resolve {
        /// The host name.
        host: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The TCP connection failed.
    #[error("cannot connect to {addr}: {source}")]
    Dial {
        /// The last address that was tried.
        addr: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The peer's certificate does not match the address.
    #[error(transparent)]
    WrongPeer(#[from] WrongPeer),
    /// The peer does not offer the requested service.
    #[error("the peer offers no service of that name")]
    NoService,
    /// The connection was closed before the handshake completed.
    #[error("{addr} closed the connection: {hint}")]
    Closed {
        /// The remote address of the TCP connection.
        addr: SocketAddr,
        /// The likely causes.
        hint: &'static str,
    },
    /// The relay rejected the registration.
    #[error("{addr} rejected the registration: {code}")]
    Refused {
        /// The relay's address.
        addr: SocketAddr,
        /// The reason that the relay gave.
        code: RefusalCode,
    },
    /// The TLS handshake failed for another reason.
    #[error("TLS handshake with {addr} failed: {source}")]
    Tls {
        /// The remote address of the TCP connection.
        addr: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// The TLS library rejected the configuration.
    #[error("invalid TLS configuration: {0}")]
    Settings(#[from] rustls::Error),
    /// The attempt timed out.
    #[error("timed out after {0:?}")]
    Timeout(Duration),
    /// The connection through a proxy, or the TLS handshake with a DERP port, failed.
    #[error(transparent)]
    Transport(#[from] crate::ConnectError),
    /// The DERP port declined the WebSocket upgrade.
    #[error(
        "{addr} serves no tunnels ({source}): its operator must run `causeway tunnel enable`, or set `tx3.on_derp_port`, \
         and any reverse proxy must pass /tx3"
    )]
    NotServed {
        /// The remote address of the TCP connection.
        addr: SocketAddr,
        /// The response.
        source: io::Error,
    },
    /// The peer is not registered at this relay, and the relay lacks the mesh links to know whether it is registered at another.
    #[doc(hidden)]
    #[error("the peer is not at the relay {relay}, which {condition}")]
    CutOff {
        /// The relay's DERP port.
        relay: Place,
        /// The condition that the relay reports.
        condition: Condition,
    },
}

impl ConnectError {
    /// How far the attempt got. Of several failed attempts, the one that got furthest explains the most.
    pub(super) const fn specificity(&self) -> u8 {
        match self {
            Self::NoRelay => 0,
            Self::Transport(_) | Self::Tls { .. } => 2,
            Self::CutOff { .. } => 3,
            Self::Closed { .. } => 4,
            Self::NotServed { .. } | Self::Refused { code: RefusalCode::UNCONFIRMED, .. } => 5,
            Self::WrongPeer(_) | Self::NoService | Self::Refused { .. } => 6,
            _ => 1,
        }
    }
}

/// The reason why a target is not registered at its relay.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LostReason {
    /// The relay closed the control stream.
    #[error("the relay closed the connection")]
    Closed,
    /// The connection to the relay failed.
    #[error("the connection to the relay failed: {0}")]
    Io(#[from] io::Error),
    /// The relay stopped responding to keepalives.
    #[error("the relay stopped responding")]
    Silent,
    /// The relay sent an invalid control message.
    #[error("invalid message from the relay: {0}")]
    Protocol(#[from] ControlError),
    /// The relay is draining or shutting down.
    #[error("the relay is disconnecting its targets: {0}")]
    GoAway(String),
    /// The relay ended the registration.
    #[error("the relay ended the registration: {0}")]
    Refused(RefusalCode),
    /// An attempt to register again failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

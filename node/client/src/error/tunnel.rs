//! The error type of Turbo Tunnel, exported as `turbo::TunnelError`. It and [`ConnectError`] can each wrap the other.

use std::io;
use std::sync::Arc;

use causeway_proto::turbo::smux::OpenError;

use super::ConnectError;

/// A stream to a service could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TunnelError {
    /// The service name is invalid.
    #[error("invalid service name `{0}`: expected 1 to 63 letters, digits, `.`, `-` or `_`")]
    Name(String),
    /// The node has no such service for this client.
    #[error("the node has no service `{0}` for this client")]
    Unknown(String),
    /// The node cannot connect to the service's backend.
    #[error("the node cannot connect to its service `{0}`")]
    Unreachable(String),
    /// The session cannot have another stream.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The connection to the node failed.
    #[error("{0}")]
    Connect(Arc<ConnectError>),
    /// The session ended before the node responded.
    #[error("no response from the node: {0}")]
    Io(#[from] io::Error),
}

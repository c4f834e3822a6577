//! A connection between its HTTP upgrade and its login.

use std::net::SocketAddr;

use bytes::BytesMut;

use crate::dataplane::limits::connections::Permit;
use crate::dataplane::transport::Transport;

/// How DERP begins on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opening {
    /// With a 101 response, which the DERP server sends in one flush with its first frame.
    Upgrade,
    /// Without an HTTP response: the client sent `Derp-Fast-Start: 1`, or the embedding program has already responded.
    FastStart,
    /// Inside a WebSocket, whose handshake has been answered.
    WebSocket,
}

/// A connection whose HTTP request asked for DERP.
///
/// After the login, the socket below `io` moves to the reactor of the packet runtime.
#[derive(Debug)]
pub(crate) struct UpgradedStream {
    /// The byte stream, with `TCP_NODELAY` set.
    pub io: Transport,
    /// Bytes read beyond the blank line that ends the request's head.
    pub buffered: BytesMut,
    /// The client's address.
    pub remote: SocketAddr,
    /// Whether an HTTP response is still to be sent.
    pub opening: Opening,
    /// Value of a non-empty `Ideal-Node` header.
    pub ideal_node: Option<String>,
    /// The connection's slot within the limits.
    pub permit: Permit,
}

//! The state that the halves of a connection share: its information, its outbox and its close reason.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use causeway_proto::derp::frame::PingData;
use causeway_proto::derp::info::ServerInfo;
use causeway_proto::key::NodePublic;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::error::{ConnectionError, SendError};
use crate::outbox::{Outbox, Refused};

/// Information about an established connection.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The node's name in the DERP map, or the address as given.
    pub node: String,
    /// The address of the server, or of the proxy if one is used.
    pub remote_addr: SocketAddr,
    /// The local address of the socket.
    pub local_addr: SocketAddr,
    /// The server's public key.
    pub server_key: NodePublic,
    /// Whether the login saved a round trip because the server's key was configured or came from the TLS handshake.
    pub fast_start: bool,
    /// The server's response to the login.
    pub server_info: ServerInfo,
}

/// Pings of ours that wait for their pong; at most [`causeway_proto::derp::ping::PINGS_OUTSTANDING_MAX`].
type Pings = HashMap<PingData, oneshot::Sender<()>>;

/// What the two sides and the writer of a connection share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) outbox: Outbox,
    pub(crate) pings: Mutex<Pings>,
    /// The number of packets dropped because they exceeded the server's rate limit.
    pub(crate) rate_limited: AtomicU64,
    pub(crate) is_mesh_peer: bool,
    /// Cancelled when the connection closes, or by the caller that opened it.
    pub(crate) over: CancellationToken,
    /// Cancelled when the writer has ended.
    pub(crate) drained: CancellationToken,
    pub(crate) info: ConnectionInfo,
}

impl Shared {
    /// Closes the connection. Returns the first reason given.
    pub(crate) fn end(&self, error: ConnectionError) -> Arc<ConnectionError> {
        let reason = self.outbox.close(Arc::new(error));
        self.over.cancel();
        self.pings.lock().unwrap_or_else(PoisonError::into_inner).clear();
        reason
    }

    pub(crate) fn refused(&self, refused: &Refused) -> SendError {
        match refused {
            Refused::Full => SendError::Full,
            Refused::OverRate => {
                self.rate_limited.fetch_add(1, Ordering::Relaxed);
                SendError::RateLimited
            }
            Refused::Closed => SendError::Closed(self.outbox.closed().unwrap_or_else(|| Arc::new(ConnectionError::ClosedByUs))),
        }
    }
}

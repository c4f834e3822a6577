//! How a peer reaches relays. Internal: public only for the CLI.

use std::fmt;
use std::sync::Arc;

use zeroize::Zeroizing;

use super::relays::Relays;
use crate::proxy::Proxy;
use crate::tls::Trust;

/// The transport that a relay's port uses for tx3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Framing {
    /// tx3 over TCP, on a dedicated port.
    #[default]
    Tcp,
    /// tx3 over WebSocket, on the DERP port.
    WebSocket,
    /// Both are tried.
    Either,
}

/// The options of a [`Peer`](super::Peer).
#[derive(Clone, Default)]
pub struct Options {
    /// The transport to use for relays.
    pub framing: Framing,
    /// The HTTP proxy to connect through.
    pub proxy: Option<Arc<Proxy>>,
    /// The trust that verifies a proxy, and a relay whose address has no digest. `None` selects the system's roots.
    pub trust: Option<Trust>,
    /// The invitation secret or token to register with.
    pub credential: Option<Zeroizing<Vec<u8>>>,
    /// Whether the application reconnects by itself, so that a relay that shuts down need not wait for its streams.
    pub is_resumable: bool,
    /// If set, these relays are dialled instead of the hosts in an address.
    pub relays: Option<Arc<Relays>>,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("framing", &self.framing).field("proxy", &self.proxy).finish_non_exhaustive()
    }
}

//! Dials a client's carriers over TCP, TLS, or a WebSocket over TLS. Each carrier starts with the
//! session's identifier.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use causeway_proto::turbo::carrier::SessionId;
use causeway_proto::turbo::dialect::{ClientKey, WEBSOCKET_PATH, put_hello};
use tokio::time::timeout;

use super::carrier::Io;
use crate::dial::Route;
use crate::endpoint::Endpoint;
use crate::error::{ConnectError, Phase};
use crate::transport;
use crate::websocket::WebSocket;

/// Timeout for opening a carrier, including DNS, TCP, TLS and WebSocket.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The server's endpoint, and how to connect to it.
#[derive(Clone, Debug)]
pub(super) struct Dialler {
    pub(super) endpoint: Endpoint,
    pub(super) route: Route,
    /// The client's key. `None` with unmodified kcp-go and smux servers, whose protocol identifies sessions but not clients.
    pub(super) key: Option<ClientKey>,
    pub(super) in_websocket: bool,
}

/// A new carrier connection, and the bytes that must precede its packets.
pub(super) struct Dialled {
    pub(super) io: Box<dyn Io>,
    pub(super) first: BytesMut,
    pub(super) remote_addr: SocketAddr,
    pub(super) local_addr: SocketAddr,
}

impl Dialler {
    pub(super) async fn dial(&self, session: &SessionId) -> Result<Dialled, ConnectError> {
        let dialled = timeout(DIAL_TIMEOUT, self.connect(session)).await;
        dialled.unwrap_or(Err(ConnectError::Timeout { limit: DIAL_TIMEOUT, phase: Phase::Dial }))
    }

    async fn connect(&self, session: &SessionId) -> Result<Dialled, ConnectError> {
        let reached = self.route.reach(&self.endpoint).await?;
        let (remote_addr, local_addr) = (reached.remote_addr, reached.local_addr);
        let (transport, _) = transport::open(reached.socket, &self.endpoint, self.route.trust.as_ref()).await?;
        let io: Box<dyn Io> = if self.in_websocket {
            let upgraded = WebSocket::connect(transport, &self.endpoint.host_header(), WEBSOCKET_PATH).await;
            let failed = |source| ConnectError::Io { addr: remote_addr, phase: Phase::Upgrade, source: explained(source) };
            Box::new(upgraded.map_err(failed)?.0)
        } else {
            Box::new(transport)
        };
        let mut first = BytesMut::new();
        match &self.key {
            Some(key) => put_hello(session, key, &mut first),
            None => first.put_slice(session.expose_bytes()),
        }
        Ok(Dialled { io, first, remote_addr, local_addr })
    }
}

fn explained(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::Unsupported {
        return error;
    }
    io::Error::new(error.kind(), format!("{error}: there is no Turbo Tunnel on this port; see `turbo.on_derp_port`"))
}

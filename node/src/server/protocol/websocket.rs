//! How a protocol is served on the DERP port: as a WebSocket at a path of its own.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use causeway_proto::derp::upgrade::RequestHead;
use causeway_proto::websocket::Handshake;
use tokio::io::AsyncWriteExt;

use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::descriptors::Descriptor;
use crate::dataplane::transport::Transport;
use crate::dataplane::transport::websocket::{WebSocketStream, switching_protocols_with};

/// A protocol that takes WebSocket connections from the DERP port.
pub(crate) trait WebSocketService: Send + Sync {
    /// Whether the protocol is currently served on the DERP port. If not, requests get status 404.
    fn is_enabled(&self) -> bool;

    /// Takes a connection, which is no longer subject to DERP's limits.
    fn take_websocket(self: Arc<Self>, upgrade: Upgrade, client: SocketAddr, descriptor: Option<Descriptor>);
}

/// A WebSocket request that has not been answered yet.
#[derive(Debug)]
pub(crate) struct Upgrade {
    /// The connection.
    pub io: Transport,
    /// What was read beyond the request.
    pub buffered: BytesMut,
    /// The request.
    pub head: Box<RequestHead>,
    /// Its WebSocket headers.
    pub handshake: Handshake,
}

impl Upgrade {
    /// Answers with status 101 and the additional header lines in `headers`.
    ///
    /// # Errors
    /// The connection has failed, or the client's first frames are invalid.
    pub(crate) async fn accept(mut self, headers: &str) -> io::Result<WebSocketStream<Transport>> {
        self.io.write_all(switching_protocols_with(&self.handshake, wall_clock(), headers).as_bytes()).await?;
        self.io.flush().await?;
        WebSocketStream::new(self.io, self.buffered).map_err(io::Error::other)
    }
}

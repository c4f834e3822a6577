//! Accepts Turbo Tunnel connections (carriers) inside WebSockets, for clients behind a proxy that terminates TLS and forwards
//! only HTTP.

use std::io;
use std::net::SocketAddr;

use bytes::BytesMut;
use causeway_proto::derp::upgrade::RequestHead;
use causeway_proto::turbo::dialect::WEBSOCKET_PATH;
use causeway_proto::websocket::Handshake;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::metrics::Refused;
use crate::dataplane::transport::Transport;
use crate::server::http::Site;
use crate::server::http::response::Response;
use crate::server::protocol::websocket::Upgrade;

/// The first bytes of an HTTP request. No session identifier starts with them.
const GET: &[u8] = b"GET ";

/// Buffer space reserved for each read.
const READ_LEN: usize = 2048;

/// Returns the carrier's byte stream, the client's address and the bytes already read. The stream is a WebSocket if the
/// client requests one, otherwise `io` itself. A trusted proxy may supply the address.
pub(super) async fn unwrap(
    mut io: Transport,
    remote: SocketAddr,
    site: &Site,
) -> Result<(Transport, SocketAddr, BytesMut), Refused> {
    let mut received = BytesMut::new();
    while received.len() < GET.len() {
        read_more(&mut io, &mut received).await.map_err(|_| Refused::Silent)?;
    }
    if !received.starts_with(GET) {
        return Ok((io, remote, received));
    }
    let head = loop {
        match RequestHead::take(&mut received) {
            Ok(Some(head)) => break head,
            Ok(None) => read_more(&mut io, &mut received).await.map_err(|_| Refused::Silent)?,
            Err(error) => return refuse(io, site, Response::error(error.status(), &error.to_string())).await,
        }
    };
    if head.path != WEBSOCKET_PATH || !head.lists("Upgrade", "websocket") {
        let why = "this Turbo Tunnel port serves only WebSocket connections at /turbo";
        return refuse(io, site, Response::error(404, why)).await;
    }
    let handshake = match Handshake::of(&head) {
        Ok(handshake) => handshake,
        Err(error) => return refuse(io, site, Response::error(error.status(), &error.to_string())).await,
    };
    let client = site.visitor(remote, &head).client;
    let stream =
        Upgrade { io, buffered: received, head: Box::new(head), handshake }.accept("").await.map_err(|_| Refused::Http)?;
    Ok((Transport::WebSocket(Box::new(stream)), client, BytesMut::new()))
}

pub(super) async fn read_more(io: &mut (impl AsyncRead + Unpin), received: &mut BytesMut) -> io::Result<()> {
    received.reserve(READ_LEN);
    if io.read_buf(received).await? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

/// Sends an HTTP error response and closes the connection.
async fn refuse<T>(mut io: Transport, site: &Site, response: Response) -> Result<T, Refused> {
    let answer = response.encode(false, Some("close"), (site.clock)());
    if io.write_all(&answer).await.is_ok() {
        // The client may be gone already.
        drop(io.shutdown().await);
    }
    Err(Refused::Http)
}

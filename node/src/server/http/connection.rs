//! Serves one HTTP/1 connection until it is upgraded, is closed or times out.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use bytes::BytesMut;
use causeway_proto::derp::upgrade::{BodyLength, HeadError, RequestHead};
use causeway_proto::websocket::Handshake;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use super::reply::Reply;
use super::response::{Response, TEXT, stream_head};
use super::routes::route;
use super::{Port, Site};
use crate::server::debug::traffic::{TRAFFIC_INTERVAL, TrafficPage};
use crate::server::listener::refusal::RefusalReason;

/// A request's head must be complete this long after its first byte or, for the first request, after the connection opened.
pub(crate) const HEAD_DEADLINE: Duration = Duration::from_secs(5);

/// The most body bytes that are read and discarded. No endpoint accepts a body.
const BODY_LEN_MAX: u64 = 64 * 1024;

/// Bytes read at once.
const READ_LEN: usize = 2048;

/// How a connection ended.
#[derive(Debug)]
pub(crate) enum Ended<Io> {
    /// The connection is closed. `None` means that it closed normally.
    Closed(Option<RefusalReason>),
    /// The connection is upgrading to DERP or a tunnel. No response has been sent yet.
    Derp {
        /// The stream.
        io: Io,
        /// Bytes read beyond the head.
        buffered: BytesMut,
        /// The request.
        head: Box<RequestHead>,
        /// The client's address.
        client: SocketAddr,
        /// The handshake, if the client requested a WebSocket.
        websocket: Option<Handshake>,
    },
}

/// A request that upgrades its connection to another protocol.
struct Upgrading {
    head: RequestHead,
    client: SocketAddr,
    websocket: Option<Handshake>,
}

/// The client must read each round of a streaming page within this time.
const ROUND_DEADLINE: Duration = Duration::from_secs(10);

/// Serves requests until `deadline` at the latest. A streaming response continues for as long as the client reads it.
pub(crate) async fn serve<Io>(io: Io, port: Port, site: &Site, remote: SocketAddr, deadline: Instant) -> Ended<Io>
where
    Io: AsyncRead + AsyncWrite + Unpin,
{
    let mut connection = Connection { io, buffered: BytesMut::new(), deadline, clock: site.clock };
    match connection.requests(port, site, remote).await {
        Ok(Some(Upgrading { head, client, websocket })) => {
            Ended::Derp { io: connection.io, buffered: connection.buffered, head: Box::new(head), client, websocket }
        }
        Ok(None) => {
            connection.close().await;
            Ended::Closed(None)
        }
        Err(reason) => Ended::Closed(Some(reason)),
    }
}

struct Connection<Io> {
    io: Io,
    buffered: BytesMut,
    deadline: Instant,
    clock: fn() -> SystemTime,
}

impl<Io: AsyncRead + AsyncWrite + Unpin> Connection<Io> {
    /// Answers requests. Returns the first upgrade request, or `None` if the connection closes normally.
    async fn requests(&mut self, port: Port, site: &Site, remote: SocketAddr) -> Result<Option<Upgrading>, RefusalReason> {
        let mut first = true;
        loop {
            let Some(head) = self.head(first).await? else { return Ok(None) };
            first = false;
            let visitor = site.visitor(remote, &head);
            let (name, response) = match route(port, site, &head, &visitor) {
                Reply::UpgradeToDerp => return Ok(Some(Upgrading { head, client: visitor.client, websocket: None })),
                Reply::UpgradeToWebSocket(handshake) => {
                    return Ok(Some(Upgrading { head, client: visitor.client, websocket: Some(handshake) }));
                }
                Reply::Traffic(page) => {
                    site.metrics.request("debug", 200);
                    return self.stream(page, head.method == "HEAD").await.map(|()| None);
                }
                Reply::Respond(name, response) => (name, response),
                Reply::Later(name, response) => (name, response.await),
            };
            // A client that waits for `100 Continue` gets the final response instead, and sends no body.
            let sends_body = !head.lists("Expect", "100-continue");
            let keep_alive = sends_body && self.skip_body(head.body).await? && head.keep_alive() && !response.closes;
            site.metrics.request(name, response.status);
            let connection = match (keep_alive, head.minor_version) {
                (false, _) => Some("close"),
                // HTTP/1.0 clients do not assume keep-alive.
                (true, 0) => Some("keep-alive"),
                (true, _) => None,
            };
            self.write(&response.encode(head.method == "HEAD", connection, (self.clock)())).await?;
            if !keep_alive {
                return Ok(None);
            }
        }
    }

    /// The next request's head; `None` if the client is done.
    async fn head(&mut self, first: bool) -> Result<Option<RequestHead>, RefusalReason> {
        if !first && self.buffered.is_empty() && !self.wait_for_more().await {
            return Ok(None);
        }
        let by = self.deadline.min(Instant::now() + HEAD_DEADLINE);
        loop {
            match RequestHead::take(&mut self.buffered) {
                Ok(Some(head)) => return Ok(Some(head)),
                Ok(None) => {}
                Err(error) => return Err(self.refuse(error).await),
            }
            match self.read(by).await {
                Ok(0) if self.buffered.is_empty() => return Ok(None),
                Ok(0) => return Err(RefusalReason::HttpCutShort),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(RefusalReason::HttpHeadTimeout),
                Err(_) => return Err(RefusalReason::HttpIo),
            }
        }
    }

    /// Waits for the first byte of another request; false if none will come.
    async fn wait_for_more(&mut self) -> bool {
        matches!(self.read(self.deadline).await, Ok(read) if read > 0)
    }

    async fn read(&mut self, by: Instant) -> io::Result<usize> {
        self.buffered.reserve(READ_LEN);
        // Limit each read, to bound memory. Bytes after the head are passed to the protocol that takes over the connection.
        let mut room = (&mut self.io).take(READ_LEN as u64);
        timeout_at(by, room.read_buf(&mut self.buffered)).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }

    /// Discards a request body. Returns false if the connection cannot be used for another request.
    async fn skip_body(&mut self, body: BodyLength) -> Result<bool, RefusalReason> {
        let BodyLength::Bytes(mut left @ 0..=BODY_LEN_MAX) = body else { return Ok(false) };
        loop {
            let here = self.buffered.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            drop(self.buffered.split_to(here));
            left -= here as u64;
            if left == 0 {
                return Ok(true);
            }
            if self.read(self.deadline).await.map_err(|_| RefusalReason::HttpBodyTimeout)? == 0 {
                return Err(RefusalReason::HttpCutShort);
            }
        }
    }

    /// Streams the traffic page until the client disconnects. The response has no `Content-Length`, and ends with the
    /// connection.
    async fn stream(&mut self, mut page: TrafficPage, head_only: bool) -> Result<(), RefusalReason> {
        self.write(&stream_head(TEXT, (self.clock)())).await?;
        if head_only {
            return Ok(());
        }
        loop {
            self.deadline = Instant::now() + ROUND_DEADLINE;
            self.write(page.round().as_bytes()).await?;
            self.buffered.clear();
            // Ignore any further input, and stop at EOF.
            match self.read(Instant::now() + TRAFFIC_INTERVAL).await {
                Ok(0) => return Ok(()),
                Err(error) if error.kind() != io::ErrorKind::TimedOut => return Err(RefusalReason::HttpIo),
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Sends the error response for an invalid head, and returns the reason for the metric.
    async fn refuse(&mut self, error: HeadError) -> RefusalReason {
        let response = Response::error(error.status(), &error.to_string());
        if self.write(&response.encode(false, Some("close"), (self.clock)())).await.is_ok() {
            self.close().await;
        }
        RefusalReason::HttpHead(error)
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), RefusalReason> {
        let write = async {
            self.io.write_all(bytes).await?;
            self.io.flush().await
        };
        timeout_at(self.deadline, write).await.map_err(|_| RefusalReason::HttpWriteTimeout)?.map_err(|_| RefusalReason::HttpIo)
    }

    /// Shuts the stream down gracefully. The client may have disconnected already.
    async fn close(&mut self) {
        drop(timeout_at(self.deadline, self.io.shutdown()).await);
    }
}

#[cfg(test)]
mod tests;

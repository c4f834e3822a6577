//! One established DERP connection, with a sender and a receiver that work independently.
//!
//! The sender side may be cloned; a writer task owns the socket's write half. The receiver decodes in the caller's task: without a task
//! that calls [`Receiver::recv`], pings are not answered and a dead connection is not noticed.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use causeway_proto::derp::encoder::to_bytes;
use causeway_proto::derp::frame::{Frame, PeerGoneReason, PingData, PresentFlags};
use causeway_proto::derp::handshake::client::ClientSession;
use causeway_proto::derp::info::ServerInfo;
use causeway_proto::key::NodePublic;
use causeway_proto::token_bucket::{Rate, TokenBucket};
use tokio::io::{AsyncReadExt, ReadHalf};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::endpoint::Endpoint;
use crate::error::{ConnectError, ConnectionError};
use crate::login::{DerpStream, LoggedIn, Login, is_hang_up, log_in};
use crate::outbox::Outbox;
use crate::sender::{Sender, stall_max, write_batches};
use crate::shared::{ConnectionInfo, Shared};

/// The time after which a connection that has received nothing is closed. Servers send a keepalive at least every 65 s.
pub const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// Buffer space reserved for each read.
const READ_LEN: usize = 32 * 1024;

/// The buffer grows before a read if it has less free space than this.
const READ_LEN_MIN: usize = 4 * 1024;

/// A message from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A packet from another client.
    ///
    /// The payload shares the read buffer, so copy it if you keep it for long.
    Packet {
        /// The sender's public key.
        src: NodePublic,
        /// The packet's contents; at most 65,536 bytes from an upstream server.
        payload: Bytes,
    },
    /// A periodic keepalive.
    KeepAlive,
    /// A peer disconnected, or was not connected when a packet was sent to it.
    PeerGone {
        /// The peer's public key.
        peer: NodePublic,
        /// Why the peer is reported as gone.
        reason: PeerGoneReason,
    },
    /// A peer is connected. Sent only after [`Sender::watch_connections`].
    PeerPresent {
        /// The peer's public key.
        peer: NodePublic,
        /// The peer's address, if the server reports it.
        addr: Option<SocketAddr>,
        /// The kind of client.
        flags: PresentFlags,
    },
    /// A ping from the server. The client has already answered it.
    Ping {
        /// The ping's payload.
        data: PingData,
    },
    /// A pong that matches no pending [`Sender::ping`].
    Pong {
        /// The pong's payload.
        data: PingData,
    },
    /// A change in the connection's health.
    Health {
        /// A description of the problem for the user, or an empty string once it is resolved.
        problem: String,
    },
    /// The server is about to restart.
    Restarting {
        /// How long to wait before reconnecting.
        reconnect_in: Duration,
        /// How long to keep retrying after that before reporting a failure.
        try_for: Duration,
    },
    /// Updated server information. The client has already applied its rate limit.
    ServerInfo(ServerInfo),
}

/// An established DERP connection.
///
/// Keep calling [`Self::recv`]: it also answers pings and detects a dead connection. The connection ends when it is
/// closed, its receiver is dropped, its cancellation token is cancelled, or the network or server fails. It does not
/// reconnect; use a [`Client`](crate::Client) for that.
#[derive(Debug)]
pub struct Connection {
    sender: Sender,
    receiver: Receiver,
}

impl Connection {
    /// Connects to `endpoint`, logs in and waits for the server's response, all before `deadline`. The writer runs on
    /// `tasks` until the connection closes. `ideal_node` names the node that the client would have preferred.
    pub(crate) async fn open(
        endpoint: &Endpoint,
        ideal_node: Option<&str>,
        login: &Login,
        deadline: Instant,
        tasks: &TaskTracker,
        cancel: &CancellationToken,
    ) -> Result<Self, ConnectError> {
        let logged_in = log_in(endpoint, ideal_node, login, deadline).await?;
        Ok(Self::start(logged_in, login, tasks, cancel.child_token()))
    }

    fn start(logged_in: LoggedIn, login: &Login, tasks: &TaskTracker, over: CancellationToken) -> Self {
        let LoggedIn { transport, buffer, session, info } = logged_in;
        let stall_max = stall_max(&transport);
        let (read, write) = tokio::io::split(transport);
        let shared = Arc::new(Shared {
            outbox: Outbox::default(),
            pings: Mutex::default(),
            rate_limited: AtomicU64::new(0),
            is_mesh_peer: login.info.mesh_key.is_some(),
            over,
            drained: CancellationToken::new(),
            info,
        });
        shared.outbox.set_limit(limit_of(&shared.info.server_info));
        let sender = Sender::new(Arc::clone(&shared));
        // These cannot fail, because the outbox is empty.
        if login.preferred {
            sender.note_preferred(true).ok();
        }
        if login.watch {
            sender.watch_connections().ok();
        }
        tasks.spawn(write_batches(Arc::clone(&shared), write, stall_max));
        let silence = Box::pin(tokio::time::sleep(READ_TIMEOUT));
        Self { sender, receiver: Receiver { shared, session, read, buffer, silence, last_read: Instant::now() } }
    }

    /// Returns information about the connection.
    #[must_use]
    pub fn info(&self) -> &ConnectionInfo {
        self.sender.info()
    }

    /// Returns the local address of the socket. In a tunnel, this is the socket that carried the login.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.info().local_addr
    }

    /// Returns the sending half.
    #[must_use]
    pub const fn sender(&self) -> &Sender {
        &self.sender
    }

    /// Receives the next event. See [`Receiver::recv`].
    ///
    /// # Errors
    ///
    /// Returns the reason why the connection closed.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: no event is lost if the future is dropped.
    pub async fn recv(&mut self) -> Result<Event, Arc<ConnectionError>> {
        self.receiver.recv().await
    }

    /// Splits the connection into halves that can be used by different tasks.
    #[must_use]
    pub fn split(self) -> (Sender, Receiver) {
        (self.sender, self.receiver)
    }
}

/// The rate limit that the server announced (`derp.md` section 4.6). A rate of 0 means no limit.
fn limit_of(info: &ServerInfo) -> Option<TokenBucket> {
    let per_second = u64::try_from(info.token_bucket_bytes_per_second).unwrap_or(0);
    let burst = u64::try_from(info.token_bucket_bytes_burst).unwrap_or(0);
    (per_second > 0).then(|| TokenBucket::new(Rate { per_second, burst }, Instant::now().into_std()))
}

/// The receiving half of a [`Connection`]. Dropping it closes the connection.
#[derive(Debug)]
pub struct Receiver {
    shared: Arc<Shared>,
    session: ClientSession,
    read: ReadHalf<DerpStream>,
    buffer: BytesMut,
    /// The read timeout. It is re-armed only when it fires, rather than at every read.
    silence: Pin<Box<Sleep>>,
    last_read: Instant,
}

impl Receiver {
    /// Returns information about the connection.
    #[must_use]
    pub fn info(&self) -> &ConnectionInfo {
        &self.shared.info
    }

    /// Receives the next event. Also answers pings and completes pending [`Sender::ping`] calls.
    ///
    /// # Errors
    ///
    /// Returns the reason why the connection closed. Later calls return the same error.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: no event is lost if the future is dropped.
    pub async fn recv(&mut self) -> Result<Event, Arc<ConnectionError>> {
        loop {
            match self.next_buffered() {
                Ok(Some(event)) => return Ok(event),
                Ok(None) => {}
                Err(error) => return Err(self.shared.end(error)),
            }
            if let Some(reason) = self.shared.outbox.closed() {
                return Err(reason);
            }
            if let Err(error) = self.read_more().await {
                return Err(self.shared.end(error));
            }
        }
    }

    /// The next event among the bytes received so far.
    fn next_buffered(&mut self) -> Result<Option<Event>, ConnectionError> {
        while let Some(frame) = self.session.decoder.decode(&mut self.buffer)? {
            if let Some(event) = self.handle(frame)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn handle(&self, frame: Frame) -> Result<Option<Event>, ConnectionError> {
        Ok(Some(match frame {
            Frame::RecvPacket { src, payload } => Event::Packet { src, payload },
            Frame::KeepAlive => Event::KeepAlive,
            Frame::PeerGone { peer, reason } => Event::PeerGone { peer, reason },
            Frame::PeerPresent { peer, addr, flags } => Event::PeerPresent { peer, addr, flags },
            Frame::Ping { data } => {
                // If the outbox is full, the server misses one pong, as with any loss.
                self.shared.outbox.push_control(&to_bytes(&Frame::Pong { data })).ok();
                Event::Ping { data }
            }
            Frame::Pong { data } => {
                let waiting = self.shared.pings.lock().unwrap_or_else(PoisonError::into_inner).remove(&data);
                match waiting.map(|waiting| waiting.send(())) {
                    Some(Ok(())) => return Ok(None),
                    Some(Err(())) | None => Event::Pong { data },
                }
            }
            Frame::Health { problem } => Event::Health { problem },
            Frame::Restarting { reconnect_in_ms, try_for_ms } => Event::Restarting {
                reconnect_in: Duration::from_millis(reconnect_in_ms.into()),
                try_for: Duration::from_millis(try_for_ms.into()),
            },
            Frame::ServerInfo { sealed } => {
                let info = self.session.open_server_info(&sealed)?;
                self.shared.outbox.set_limit(limit_of(&info));
                Event::ServerInfo(info)
            }
            // Only clients send these frames, so the decoder skips them.
            Frame::ServerKey { .. }
            | Frame::ClientInfo { .. }
            | Frame::SendPacket { .. }
            | Frame::NotePreferred { .. }
            | Frame::ForwardPacket { .. }
            | Frame::WatchConns
            | Frame::ClosePeer { .. } => return Ok(None),
        }))
    }

    async fn read_more(&mut self) -> Result<(), ConnectionError> {
        if self.buffer.capacity() - self.buffer.len() < READ_LEN_MIN {
            self.buffer.reserve(READ_LEN);
        }
        loop {
            // `read_buf`, `sleep` and `cancelled` all lose nothing when they are dropped.
            tokio::select! {
                biased;
                read = self.read.read_buf(&mut self.buffer) => return match read {
                    Ok(0) => Err(self.end_of_stream()),
                    Ok(_) => {
                        self.last_read = Instant::now();
                        Ok(())
                    }
                    Err(e) if is_hang_up(&e) => Err(self.end_of_stream()),
                    Err(e) => Err(ConnectionError::Read(e)),
                },
                () = self.shared.over.cancelled() => return Err(ConnectionError::ClosedByUs),
                () = self.silence.as_mut() => {
                    let deadline = self.last_read + READ_TIMEOUT;
                    if Instant::now() >= deadline {
                        return Err(ConnectionError::Silent(READ_TIMEOUT));
                    }
                    self.silence.as_mut().reset(deadline);
                }
            }
        }
    }

    fn end_of_stream(&self) -> ConnectionError {
        if self.session.decoder.at_boundary(&self.buffer) { ConnectionError::ClosedByServer } else { ConnectionError::Truncated }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.shared.end(ConnectionError::ClosedByUs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_zero_means_no_limit() {
        assert!(limit_of(&ServerInfo { token_bucket_bytes_burst: 5, ..ServerInfo::default() }).is_none());
    }
}

//! The sending side of a connection, and the task that writes what it queues.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use causeway_proto::derp::encoder::{PACKET_HEADER_LEN, forward_packet_header, send_packet_header, to_bytes};
use causeway_proto::derp::frame::{Frame, PingData};
use causeway_proto::derp::ping::{PINGS_OUTSTANDING_MAX, PONG_TIMEOUT};
use causeway_proto::key::NodePublic;
use causeway_proto::limits::PACKET_LEN_MAX;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::error::{ConnectionError, PingError, SendError};
use crate::login::DerpStream;
use crate::outbox::Refused;
use crate::shared::{ConnectionInfo, Shared};
use crate::turbo::GIVE_UP_AFTER;

/// The time after which a connection is closed if no data can be written to it.
pub const WRITE_STALL_MAX: Duration = Duration::from_secs(10);

/// How long a closing connection may take to write its last bytes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The sending half of a [`Connection`](crate::Connection). Clones share one queue of bounded size.
#[derive(Clone, Debug)]
pub struct Sender {
    shared: Arc<Shared>,
}

impl Sender {
    pub(crate) const fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns information about the connection.
    #[must_use]
    pub fn info(&self) -> &ConnectionInfo {
        &self.shared.info
    }

    /// Queues a packet for `dst`, waiting while the queue is full. Delivery is not guaranteed.
    ///
    /// # Errors
    ///
    /// After [`SendError::TooLong`] or [`SendError::RateLimited`], the packet is dropped and the connection stays open.
    /// After [`SendError::Closed`], reconnect.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: if the future is dropped, the packet is not queued.
    pub async fn send(&self, dst: &NodePublic, payload: &[u8]) -> Result<(), SendError> {
        loop {
            let room = self.shared.outbox.room();
            match self.try_send(dst, payload) {
                Err(SendError::Full) => room.await,
                done => return done,
            }
        }
    }

    /// Queues a packet for `dst` without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`SendError::Full`] if the queue is full, or the errors of [`Self::send`].
    pub fn try_send(&self, dst: &NodePublic, payload: &[u8]) -> Result<(), SendError> {
        check_len(payload)?;
        let header = send_packet_header(dst, payload.len());
        self.push(&header, payload, Some(PACKET_HEADER_LEN + payload.len()))
    }

    /// Queues a packet on behalf of `src`, as a mesh peer, waiting while the queue is full.
    ///
    /// The server's rate limit does not apply.
    ///
    /// # Errors
    ///
    /// Returns [`SendError::NotMeshPeer`] without a mesh key, or the errors of [`Self::send`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: if the future is dropped, the packet is not queued.
    pub async fn forward_packet(&self, src: &NodePublic, dst: &NodePublic, payload: &[u8]) -> Result<(), SendError> {
        self.need_mesh_key()?;
        check_len(payload)?;
        let header = forward_packet_header(src, dst, payload.len());
        loop {
            let room = self.shared.outbox.room();
            match self.push(&header, payload, None) {
                Err(SendError::Full) => room.await,
                done => return done,
            }
        }
    }

    fn push(&self, header: &[u8], payload: &[u8], cost: Option<usize>) -> Result<(), SendError> {
        self.shared.outbox.push_packet(header, payload, cost).map_err(|r| self.shared.refused(&r))
    }

    fn control(&self, frame: &Frame) -> Result<(), SendError> {
        self.shared.outbox.push_control(&to_bytes(frame)).map_err(|r| self.shared.refused(&r))
    }

    /// Pings the server and returns the round-trip time (RTT).
    ///
    /// Another task must be calling [`Receiver::recv`](crate::Receiver::recv), which processes the pong.
    ///
    /// # Errors
    ///
    /// Returns a [`PingError`] if the ping cannot be sent or times out. A timeout does not prove that the connection is
    /// dead, because servers answer only one ping at a time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the pong is delivered as [`Event::Pong`](crate::Event::Pong).
    pub async fn ping(&self) -> Result<Duration, PingError> {
        let data: PingData = rand::random();
        let (answered, answer) = oneshot::channel();
        {
            let mut pings = self.shared.pings.lock().unwrap_or_else(PoisonError::into_inner);
            // Remove the pings whose callers have stopped waiting.
            pings.retain(|_, waiting| !waiting.is_closed());
            if pings.len() >= PINGS_OUTSTANDING_MAX {
                return Err(SendError::TooManyPings(pings.len()).into());
            }
            pings.insert(data, answered);
        }
        let sent = Instant::now();
        self.control(&Frame::Ping { data })?;
        match timeout(PONG_TIMEOUT, answer).await {
            Ok(Ok(())) => Ok(sent.elapsed()),
            Ok(Err(_)) => Err(PingError::Send(self.shared.refused(&Refused::Closed))),
            Err(_) => Err(PingError::Timeout(PONG_TIMEOUT)),
        }
    }

    /// Returns the number of packets dropped so far with [`SendError::RateLimited`].
    #[must_use]
    pub fn rate_limited(&self) -> u64 {
        self.shared.rate_limited.load(Ordering::Relaxed)
    }

    /// Notifies the server whether this connection is the client's home.
    ///
    /// # Errors
    ///
    /// Returns [`SendError::Full`] or [`SendError::Closed`] if the request cannot be queued.
    pub fn note_preferred(&self, preferred: bool) -> Result<(), SendError> {
        self.control(&Frame::NotePreferred { preferred })
    }

    /// Subscribes to [`Event::PeerPresent`](crate::Event::PeerPresent) and [`Event::PeerGone`](crate::Event::PeerGone)
    /// for all clients of the node, including those already connected.
    ///
    /// # Errors
    ///
    /// Returns [`SendError::NotMeshPeer`] without a mesh key, and [`SendError::Full`] or [`SendError::Closed`] if the
    /// request cannot be queued.
    pub fn watch_connections(&self) -> Result<(), SendError> {
        self.need_mesh_key()?;
        self.control(&Frame::WatchConns)
    }

    /// Asks the server to close all connections of `peer`.
    ///
    /// # Errors
    ///
    /// Returns [`SendError::NotMeshPeer`] without a mesh key, and [`SendError::Full`] or [`SendError::Closed`] if the
    /// request cannot be queued.
    pub fn close_peer(&self, peer: &NodePublic) -> Result<(), SendError> {
        self.need_mesh_key()?;
        self.control(&Frame::ClosePeer { peer: *peer })
    }

    fn need_mesh_key(&self) -> Result<(), SendError> {
        if self.shared.is_mesh_peer { Ok(()) } else { Err(SendError::NotMeshPeer) }
    }

    /// Closes the connection gracefully, waiting briefly for queued packets to be written.
    pub async fn close(&self) {
        self.shared.end(ConnectionError::ClosedByUs);
        self.shared.drained.cancelled().await;
    }

    /// Waits until the connection closes, and returns the reason.
    pub async fn closed(&self) -> Arc<ConnectionError> {
        self.shared.over.cancelled().await;
        self.shared.end(ConnectionError::ClosedByUs)
    }
}

const fn check_len(payload: &[u8]) -> Result<(), SendError> {
    if payload.len() > PACKET_LEN_MAX {
        return Err(SendError::TooLong { len: payload.len(), max: PACKET_LEN_MAX });
    }
    Ok(())
}

/// How long a write may stall. A tunnel may stall while it reconnects, and reports its own failure.
pub(crate) const fn stall_max(transport: &DerpStream) -> Duration {
    match transport {
        DerpStream::Right(_) => GIVE_UP_AFTER,
        DerpStream::Left(_) => WRITE_STALL_MAX,
    }
}

/// Writes the queued frames in batches until the connection closes.
pub(crate) async fn write_batches(shared: Arc<Shared>, mut write: WriteHalf<DerpStream>, stall_max: Duration) {
    let mut batch = BytesMut::new();
    let mut cancelled = false;
    loop {
        // `take` is cancel safe.
        let taken = tokio::select! {
            biased;
            () = shared.over.cancelled(), if !cancelled => {
                cancelled = true;
                shared.end(ConnectionError::ClosedByUs);
                continue;
            }
            taken = shared.outbox.take(&mut batch) => taken,
        };
        if !taken {
            break;
        }
        let stall = if cancelled { SHUTDOWN_TIMEOUT } else { stall_max };
        if let Err(error) = write_batch(&mut write, &batch, stall).await {
            let reason = shared.end(error);
            tracing::debug!(node = %shared.info.node, %reason, "write failed; connection closed");
            break;
        }
        batch.clear();
    }
    // Send the TLS `close_notify` if possible. Nothing depends on it.
    timeout(SHUTDOWN_TIMEOUT, write.shutdown()).await.ok();
    shared.drained.cancel();
}

async fn write_batch(write: &mut WriteHalf<DerpStream>, batch: &[u8], stall: Duration) -> Result<(), ConnectionError> {
    let mut written = 0;
    while written < batch.len() {
        match timeout(stall, write.write(&batch[written..])).await {
            Ok(Ok(0)) => return Err(ConnectionError::Write(io::ErrorKind::WriteZero.into())),
            Ok(Ok(n)) => written += n,
            Ok(Err(e)) => return Err(ConnectionError::Write(e)),
            Err(_) => return Err(ConnectionError::WriteStalled(stall)),
        }
    }
    match timeout(stall, write.flush()).await {
        Ok(flushed) => flushed.map_err(ConnectionError::Write),
        Err(_) => Err(ConnectionError::WriteStalled(stall)),
    }
}

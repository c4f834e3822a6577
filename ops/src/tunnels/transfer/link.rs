//! One connection between sender and receiver, over QUIC or TCP: runs the protocol on it, and reports how that ended.

use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use causeway_client::TaskTracker;
use causeway_client::quicpipe::quinn::{Connection, ConnectionError, RecvStream, SendStream};
use causeway_client::session::{Abort, Session};
use causeway_client::tunnel::{Channel, PeerReset};
use causeway_client::tx3::Stream;
use futures::StreamExt;
use tokio::io::{AsyncRead, join};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{InspectReader, StreamReader};
use tokio_util::sync::PollSender;

use super::wire::{IncomingWriter, Queues, Stopped, Wire};
use crate::base::failure::Failure;

/// Over QUIC: the error code of a failed transfer. The reason phrase says why.
const GIVEN_UP: u32 = 1;
/// How long to wait, in addition to two round trips, for packets in flight to be acknowledged before closing a QUIC connection.
const DRAIN_TIME: Duration = Duration::from_millis(100);

const REFUSED: &str = "a file with that name already exists, or the destination cannot take this transfer";

pub(super) enum Link {
    Quic(Connection, SendStream, RecvStream),
    /// A TCP stream, with a counter of the bytes that have arrived.
    Tcp(Stream, Arc<AtomicU64>),
}

/// Why a connection did not complete the transfer.
#[derive(Debug)]
pub(super) enum Broken {
    /// The network or the relay failed. Another connection can resume the transfer.
    Lost(String),
    /// The peer gave up, for this reason.
    ByPeer(String),
    /// This end failed, and the peer was informed.
    Here(Failure),
}

impl From<ConnectionError> for Broken {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(closed) if closed.reason.is_empty() => {
                Self::ByPeer("the peer has stopped".to_owned())
            }
            ConnectionError::ApplicationClosed(closed) => Self::by_peer(&String::from_utf8_lossy(&closed.reason)),
            other => Self::Lost(format!("connection lost ({other})")),
        }
    }
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        match PeerReset::reason(&error) {
            Some(reason) => Self::by_peer(&reason),
            None => Self::Lost(format!("connection lost ({error})")),
        }
    }
}

impl Broken {
    pub(super) fn by_peer(reason: &impl std::fmt::Display) -> Self {
        Self::ByPeer(format!("the peer closed the connection: {reason}"))
    }
}

impl Link {
    pub(super) fn tcp(stream: Stream) -> Self {
        Self::Tcp(stream, Arc::default())
    }

    /// The name of the transport in JSON output.
    pub(super) const fn transport(&self) -> &'static str {
        match self {
            Self::Quic(..) => "quic",
            Self::Tcp(..) => "tcp",
        }
    }

    pub(super) fn quic(&self) -> Option<Connection> {
        if let Self::Quic(connection, ..) = self { Some(connection.clone()) } else { None }
    }

    /// Returns a counter that grows whenever the peer sends anything, including keepalives.
    pub(super) fn activity(&self) -> Box<dyn Fn() -> u64 + Send + Sync> {
        match self {
            Self::Quic(connection, ..) => {
                let connection = connection.clone();
                Box::new(move || connection.stats().udp_rx.datagrams)
            }
            Self::Tcp(_, received) => {
                let received = Arc::clone(received);
                Box::new(move || received.load(Ordering::Relaxed))
            }
        }
    }

    /// Runs `protocol` on a blocking thread until it ends, the connection does, or this end aborts the session.
    pub(super) async fn run<T: Send + 'static>(
        self,
        tasks: &TaskTracker,
        session: &Session,
        protocol: impl FnOnce(&mut Wire) -> Result<T, Stopped> + Send + 'static,
    ) -> Result<T, Broken> {
        let (mut wire, Queues { incoming, outgoing }) = Wire::new();
        // The thread returns `wire` instead of dropping it: dropping it ends the stream, which must not happen before a failure
        // has aborted the session.
        let thread = tasks.spawn_blocking(move || (protocol(&mut wire), wire));
        let mut outcome = pin!(async {
            let (outcome, _wire) = thread.await.map_err(|panic| Failure::Failed(panic.into()))?;
            if let Err(Stopped::Failed(failure)) = &outcome {
                // A usage error contains advice and local paths that are meant for this user, so the peer gets a generic reason.
                session.abort(Abort::Here(if matches!(failure, Failure::Usage(_)) {
                    REFUSED.to_owned()
                } else {
                    failure.to_string()
                }));
            }
            outcome
        });
        let input = StreamReader::new(ReceiverStream::new(outgoing).map(|chunk| io::Result::Ok(Bytes::from(chunk))));
        let mut carried = pin!(self.carry(input, IncomingWriter(PollSender::new(incoming)), session));
        let (outcome, carried) = tokio::select! {
            outcome = &mut outcome => (outcome, carried.await),
            carried = &mut carried => tokio::select! {
                biased;
                outcome = outcome => (outcome, carried),
                // The thread may be blocked on a pipe that nobody reads.
                _ = session.aborted_here() => (Err(Stopped::Disconnected), carried),
            },
        };
        match (outcome, session.failure()) {
            (Ok(done), _) => Ok(done),
            (Err(Stopped::Failed(failure)), _) => Err(Broken::Here(failure)),
            (_, Some(Abort::Here(reason))) => Err(Broken::Here(Failure::Failed(anyhow::anyhow!(reason)))),
            _ => Err(carried.err().unwrap_or_else(|| Broken::Lost("the peer ended the stream early".to_owned()))),
        }
    }

    async fn carry(self, input: impl AsyncRead + Unpin, output: IncomingWriter, session: &Session) -> Result<(), Broken> {
        match self {
            Self::Tcp(stream, received) => {
                let stream = InspectReader::new(stream, |bytes| {
                    received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                });
                Ok(Channel::Supervised(stream).forward_until(input, output, session.aborted_here()).await?)
            }
            // QUIC needs no extra framing: it has its own keepalives, acknowledges the end of a stream, and sends its close ahead
            // of queued data.
            Self::Quic(connection, mut send, mut receive) => {
                let forward = async {
                    if Channel::Plain(join(&mut receive, &mut send)).forward(input, output).await.is_err() {
                        // Wait for the connection to close, because the close carries the reason for the failure.
                        pending::<()>().await;
                    }
                    drop(send.stopped().await);
                };
                let reason = tokio::select! {
                    biased;
                    reason = session.aborted_here() => reason,
                    () = forward => return Ok(()),
                    closed = connection.closed() => return Err(closed.into()),
                };
                Self::Quic(connection, send, receive).reset(&reason).await;
                Ok(())
            }
        }
    }

    /// Closes the connection with a reason for the peer.
    pub(super) async fn reset(self, reason: &str) {
        match self {
            Self::Tcp(stream, _) => Channel::Supervised(stream).reset(reason).await,
            Self::Quic(connection, mut send, _receive) => {
                // Reset the stream and let it drain first: while the congestion window is full, QUIC does not even send the
                // close.
                send.reset(GIVEN_UP.into()).ok();
                sleep(connection.rtt() * 2 + DRAIN_TIME).await;
                connection.close(GIVEN_UP.into(), reason.as_bytes());
            }
        }
    }
}

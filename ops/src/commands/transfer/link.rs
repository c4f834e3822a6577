//! One connection between sender and receiver, over QUIC or TCP: runs the protocol on it, and reports how that ended.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use causeway_client::TaskTracker;
use causeway_client::quicpipe::quinn::{Connection, ConnectionError, RecvStream, SendStream};
use causeway_client::tunnel::{Frame, FrameReader, FrameWriter, PeerReset};
use causeway_client::tx3::Stream;
use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::time::{sleep, timeout};

use super::quic::is_version_1;
use super::wire::{Queues, Stopped, Wire};
use crate::failure::Failure;

/// Over TCP: the interval of keepalive frames, and how long the peer may be silent.
const KEEPALIVE: Duration = Duration::from_secs(2);
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long the last message may take to arrive.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Over QUIC: the error code of a failed transfer. The reason phrase says why.
const GIVEN_UP: u32 = 1;
/// Packets in flight are acknowledged within this time and two round trips.
const DRAIN_TIME: Duration = Duration::from_millis(100);

pub(super) enum Link {
    Quic(Connection, SendStream, RecvStream),
    Tcp(FrameReader<ReadHalf<Stream>>, FrameWriter<WriteHalf<Stream>>),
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
        match error.get_ref().and_then(|cause| cause.downcast_ref::<PeerReset>()) {
            Some(reason) => Self::by_peer(reason),
            None => Self::Lost(format!("connection lost ({error})")),
        }
    }
}

impl Broken {
    fn by_peer(reason: &impl std::fmt::Display) -> Self {
        Self::ByPeer(format!("the peer closed the connection: {reason}"))
    }
}

impl Link {
    pub(super) fn tcp(stream: Stream) -> Self {
        let (from, to) = split(stream);
        Self::Tcp(FrameReader::new(from), FrameWriter::new(to))
    }

    /// The name of the transport, as programs see it.
    pub(super) const fn transport(&self) -> &'static str {
        match self {
            Self::Quic(..) => "quic",
            Self::Tcp(..) => "tcp",
        }
    }

    /// Runs `protocol` on a blocking thread until it ends, the connection does, or `stop` gives a reason.
    pub(super) async fn run<T: Send + 'static>(
        mut self,
        tasks: &TaskTracker,
        stop: impl Future<Output = &'static str>,
        protocol: impl FnOnce(&mut Wire) -> Result<T, Stopped> + Send + 'static,
    ) -> Result<T, Broken> {
        let (mut wire, queues) = Wire::new(matches!(&self, Self::Quic(connection, ..) if is_version_1(connection)));
        let thread = tasks.spawn_blocking(move || protocol(&mut wire));
        let (pumped, outcome) = tokio::select! {
            ended = async { (self.pump(queues).await, thread.await) } => ended,
            reason = stop => {
                self.close(Some(reason)).await;
                return Err(Broken::Here(Failure::Failed(anyhow::anyhow!(reason))));
            }
        };
        match (outcome.unwrap_or_else(|panic| Err(Failure::Failed(panic.into()).into())), pumped) {
            (Ok(done), Ok(())) => {
                self.close(None).await;
                Ok(done)
            }
            (Ok(done), Err(_)) => Ok(done),
            (Err(Stopped::Failed(failure)), pumped) => {
                if pumped.is_ok() {
                    // A usage error holds advice and paths that are meant for this user.
                    let is_usage = matches!(failure, Failure::Usage(_));
                    self.close(Some(&if is_usage { REFUSED.to_owned() } else { failure.to_string() })).await;
                }
                Err(Broken::Here(failure))
            }
            (Err(Stopped::Disconnected), Err(broken)) => Err(broken),
            (Err(Stopped::Disconnected), Ok(())) => Err(Broken::Lost("the peer ended the stream early".to_owned())),
        }
    }

    /// Moves bytes until the protocol has ended and its output is sent. Input that it no longer takes is discarded.
    async fn pump(&mut self, Queues { incoming, mut outgoing }: Queues) -> Result<(), Broken> {
        match self {
            Self::Quic(connection, send, receive) => {
                let sending = async {
                    while let Some(chunk) = outgoing.recv().await {
                        if send.write_chunk(chunk.into()).await.is_err() {
                            return Err(connection.closed().await.into());
                        }
                    }
                    Ok(())
                };
                let receiving = async {
                    loop {
                        match receive.read_chunk(usize::MAX, true).await {
                            Ok(Some(chunk)) => drop(incoming.send(chunk.bytes).await),
                            Ok(None) => break drop(incoming),
                            Err(_) => break,
                        }
                    }
                    connection.closed().await.into()
                };
                race(sending, receiving).await
            }
            Self::Tcp(reader, writer) => {
                let sending = async {
                    while let Some(chunk) = timeout(KEEPALIVE, outgoing.recv()).await.unwrap_or(Some(Vec::new())) {
                        if writer.send(Frame::Data(&chunk)).await.is_err() {
                            // The peer's reason may still be unread.
                            std::future::pending::<()>().await;
                        }
                    }
                    Ok(())
                };
                let receiving = async {
                    loop {
                        match timeout(SILENCE_MAX, reader.next()).await.unwrap_or_else(|late| Err(late.into())) {
                            Ok(Frame::Data([])) => {}
                            Ok(Frame::Data(data)) => drop(incoming.send(Bytes::copy_from_slice(data)).await),
                            Ok(Frame::End | Frame::Ack) => return io::Error::from(io::ErrorKind::InvalidData).into(),
                            Err(error) => return error.into(),
                        }
                    }
                };
                race(sending, receiving).await
            }
        }
    }

    async fn close(self, failure: Option<&str>) {
        match (self, failure) {
            (Self::Quic(_connection, mut send, _receive), None) => {
                send.finish().ok();
                drop(timeout(CLOSE_TIMEOUT, send.stopped()).await);
            }
            (Self::Quic(connection, mut send, _receive), Some(reason)) => {
                // While the congestion window is full, QUIC does not even send the close.
                send.reset(GIVEN_UP.into()).ok();
                sleep(connection.rtt() * 2 + DRAIN_TIME).await;
                connection.close(GIVEN_UP.into(), reason.as_bytes());
            }
            (Self::Tcp(mut reader, mut writer), failure) => {
                drop(timeout(CLOSE_TIMEOUT, async { tokio::join!(writer.close(failure), reader.drain()) }).await);
            }
        }
    }
}

const REFUSED: &str = "a file with that name already exists, or the destination cannot take this transfer";

async fn race(sending: impl Future<Output = Result<(), Broken>>, receiving: impl Future<Output = Broken>) -> Result<(), Broken> {
    tokio::select! {
        sent = sending => sent,
        broken = receiving => Err(broken),
    }
}

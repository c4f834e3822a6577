//! The transport of a client's connection: TLS, plain TCP, a WebSocket, a tunnel or an external stream.
//!
//! It is an enum because code that is generic over all of them takes minutes to compile, and because it exposes the socket.

mod congestion;
mod tls;
pub(crate) mod websocket;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use causeway_client::turbo;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, split};
use tokio::net::TcpStream;
use tokio::runtime::Handle;

use crate::base::lifecycle::runtimes::move_to;
use crate::dataplane::pump::distance::NEAR;
use congestion::Distant;
pub(crate) use tls::TlsSocket;
use websocket::WebSocketStream;

/// The byte stream of a client.
#[derive(Debug)]
pub(crate) enum Transport {
    /// TLS.
    Tls(Box<TlsSocket>),
    /// Plain TCP.
    Plain(TcpStream),
    /// A WebSocket over one of the others.
    WebSocket(Box<WebSocketStream<Self>>),
    /// A stream of a Turbo Tunnel session, which outlives the individual connections that carry it.
    Tunnel(Box<turbo::Stream>),
    /// A stream of the embedding program, or an in-memory pipe in tests.
    External(ExternalStream),
}

/// Any byte stream. The mutex is never locked: it only makes [`Transport`] `Sync`.
pub(crate) struct ExternalStream(Mutex<Box<dyn Stream + Send>>);

impl std::fmt::Debug for ExternalStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExternalStream").finish_non_exhaustive()
    }
}

/// The read half of a transport.
pub(crate) type Reading = Box<dyn AsyncRead + Unpin + Send>;

/// The write half of a transport.
pub(crate) type Writing = Box<dyn AsyncWrite + Unpin + Send>;

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<Io: AsyncRead + AsyncWrite + Unpin> Stream for Io {}

impl Transport {
    pub(crate) fn external(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Self {
        Self::External(ExternalStream(Mutex::new(Box::new(stream))))
    }

    /// The underlying socket, if the node owns one.
    #[must_use]
    pub(crate) fn socket(&self) -> Option<&TcpStream> {
        match self {
            Self::Tls(io) => Some(io.socket()),
            Self::Plain(socket) => Some(socket),
            Self::WebSocket(io) => io.get_ref().socket(),
            Self::Tunnel(_) | Self::External(_) => None,
        }
    }

    /// Moves its socket to the reactor of `runtime`.
    pub(crate) fn moved_to(self, runtime: &Handle) -> io::Result<Self> {
        Ok(match self {
            Self::Tls(mut io) => {
                io.socket = move_to(runtime, io.socket)?;
                Self::Tls(io)
            }
            Self::Plain(socket) => Self::Plain(move_to(runtime, socket)?),
            Self::WebSocket(mut stream) => {
                stream.io = stream.io.moved_to(runtime)?;
                Self::WebSocket(stream)
            }
            Self::Tunnel(_) | Self::External(_) => self,
        })
    }

    /// Splits it for two tasks. The halves of a plain socket share no lock.
    #[must_use]
    pub(crate) fn into_halves(self) -> (Reading, Writing) {
        match self {
            Self::Tls(io) => shared(*io),
            Self::Plain(socket) => {
                let (reading, writing) = socket.into_split();
                (Box::new(reading), Box::new(writing))
            }
            Self::WebSocket(io) => shared(*io),
            Self::Tunnel(io) => shared(*io),
            Self::External(io) => shared(io.0.into_inner()),
        }
    }

    /// As [`Self::into_halves`], with congestion control for a client at this RTT. While a distant client is busy,
    /// `on_rtt` gets TCP's smoothed RTT.
    pub(crate) fn into_halves_at(self, round_trip: Duration, on_rtt: impl Fn(Duration) + Send + 'static) -> (Reading, Writing) {
        if round_trip < NEAR { self.into_halves() } else { shared(Distant::new(self, Box::new(on_rtt))) }
    }

    fn stream(&mut self) -> Pin<&mut dyn Stream> {
        match self {
            Self::Tls(io) => Pin::new(io),
            Self::Plain(socket) => Pin::new(socket),
            Self::WebSocket(io) => Pin::new(io),
            Self::Tunnel(io) => Pin::new(io),
            Self::External(io) => Pin::new(io.0.get_mut()),
        }
    }
}

/// Splits a stream whose two directions share state.
fn shared(io: impl Stream + Send + 'static) -> (Reading, Writing) {
    let (reading, writing) = split(io);
    (Box::new(reading), Box::new(writing))
}

impl AsyncRead for Transport {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buf)
    }
}

impl AsyncWrite for Transport {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        // The node's own transports all write several slices at once.
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}

/// Lets a tunnel's connection survive a reader that pauses for any time, and an outage of ten minutes.
///
/// A TCP user timeout would end it in both cases: it also runs while the peer's window is closed.
pub(crate) fn tolerate_outages(socket: &TcpStream) -> io::Result<()> {
    const INTERVAL: Duration = Duration::from_secs(30);
    let socket = SockRef::from(socket);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(INTERVAL).with_interval(INTERVAL).with_retries(20))?;
    socket.set_tcp_user_timeout(None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use bytes::BytesMut;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::base::lifecycle::runtimes::adopt;

    #[tokio::test]
    async fn a_moved_socket_needs_its_first_runtime_no_more() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let first = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let socket = adopt(first.handle(), listener.accept().await.unwrap().0.into_std().unwrap()).unwrap();
        // Bytes that arrived before the move must raise an event in the second reactor.
        client.write_all(&[7]).await.unwrap();
        let mut io = Transport::Plain(socket).moved_to(&Handle::current()).unwrap();
        first.shutdown_background();
        assert_eq!(io.read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_distant_socket_keeps_reporting_its_rtt() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (sender, reports) = std::sync::mpsc::sync_channel(100);
        let (_reading, mut writing) = Transport::Plain(socket).into_halves_at(NEAR, move |rtt| sender.send(rtt).unwrap());
        for byte in 0..100 {
            writing.write_u8(byte).await.unwrap();
        }
        assert_eq!(reports.try_iter().filter(|rtt| !rtt.is_zero()).count(), 3);
    }

    #[tokio::test]
    async fn it_knows_its_socket_and_its_halves_carry_both_directions() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for in_websocket in [false, true] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (socket, _) = listener.accept().await.unwrap();
            let remote = socket.peer_addr().unwrap();
            let mut io = Transport::Plain(socket);
            if in_websocket {
                io = Transport::WebSocket(Box::new(WebSocketStream::new(io, BytesMut::new()).unwrap()));
            }
            assert_eq!(io.socket().unwrap().peer_addr().unwrap(), remote);
            let (mut reading, mut writing) = io.into_halves();
            // A one-byte message masked with zeros, and its unmasked answer.
            let sent: &[u8] = if in_websocket { &[0x82, 0x81, 0, 0, 0, 0, 7] } else { &[7] };
            let answer: &[u8] = if in_websocket { &[0x82, 1, 8] } else { &[8] };
            client.write_all(sent).await.unwrap();
            assert_eq!(reading.read_u8().await.unwrap(), 7);
            writing.write_all(&[8]).await.unwrap();
            writing.flush().await.unwrap();
            let mut read = vec![0; answer.len()];
            client.read_exact(&mut read).await.unwrap();
            assert_eq!(read, answer);
            drop((reading, writing));
            assert_eq!(client.read(&mut read).await.unwrap(), 0);
        }
    }
}

//! An accepted connection, as the gRPC server reads and writes it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use causeway_control::identity::Role;
use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::access::Access;
use super::caller::Caller;

/// The other end of a connection. It is in the extensions of each request.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) caller: Caller,
    /// `None` on the Unix socket, whose users have full access.
    pub(super) access: Option<Arc<Access>>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    peer: Peer,
    /// Reads and writes fail once this has completed, which makes the server drop the connection with its calls.
    closing: Fuse<BoxFuture<'static, ()>>,
}

impl Connection {
    pub(super) fn local(stream: UnixStream) -> Self {
        let who = match stream.peer_cred() {
            Ok(peer) => format!("uid {}", peer.uid()),
            Err(error) => format!("unknown on the socket ({error})"),
        };
        let peer = Peer { caller: Caller { role: Role::Operator, local: true, who: who.into() }, access: None };
        Self { stream: Box::new(stream), peer, closing: std::future::pending().boxed().fuse() }
    }

    pub(super) fn remote(stream: TlsStream<TcpStream>, caller: Caller, access: Access) -> Self {
        let access = Arc::new(access);
        let closing = Arc::clone(&access).enforce(Arc::clone(&caller.who)).boxed().fuse();
        Self { stream: Box::new(stream), peer: Peer { caller, access: Some(access) }, closing }
    }

    /// The stream, unless the connection must be closed. Wakes the task at that time, even if the peer neither sends nor reads.
    fn open_stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut dyn Stream>> {
        if self.closing.is_terminated() || self.closing.poll_unpin(cx).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(Pin::new(&mut *self.stream))
    }
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.open_stream(cx)?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_shutdown(cx)
    }
}

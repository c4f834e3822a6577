//! A connection to another node that fails when that node is evicted, or when this node has another reason to close it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use super::{MeshStream, MeshTls, PeerIdentity};
use crate::base::platform::ByteStream;

/// An authenticated connection to a peer. Reads and writes fail once this node has terminated it.
pub struct PeerStream {
    stream: Box<dyn ByteStream>,
    peer: PeerIdentity,
    reading: Termination,
    writing: Termination,
}

/// Resolves to the reason for terminating the connection. The reader and the writer each have a copy, because they may wait
/// in different tasks and both must wake.
#[derive(Clone)]
struct Termination {
    ends: Shared<BoxFuture<'static, &'static str>>,
    because: Option<&'static str>,
}

impl PeerStream {
    /// Wraps a connection that is terminated when its peer is evicted.
    pub(crate) fn new(stream: impl ByteStream + 'static, peer: PeerIdentity, tls: Arc<MeshTls>) -> Self {
        Self::boxed(Box::new(stream), peer, async move {
            tls.evicted(peer.node_id).await;
            "the peer is evicted"
        })
    }

    /// Wraps a connection that is terminated when `over` resolves, with that reason. `over` is dropped then, or with
    /// the connection.
    pub fn until(stream: MeshStream, peer: PeerIdentity, over: impl Future<Output = &'static str> + Send + 'static) -> Self {
        Self::boxed(Box::new(stream), peer, over)
    }

    fn boxed(stream: Box<dyn ByteStream>, peer: PeerIdentity, over: impl Future<Output = &'static str> + Send + 'static) -> Self {
        let over = Termination { ends: over.boxed().shared(), because: None };
        Self { stream, peer, reading: over.clone(), writing: over }
    }

    fn poll_writable(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut Box<dyn ByteStream>>> {
        self.writing.check(cx)?;
        Ok(Pin::new(&mut self.stream))
    }
}

impl Termination {
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        // Cache the reason, because the future completes only once.
        if self.because.is_none()
            && let Poll::Ready(reason) = self.ends.poll_unpin(cx)
        {
            self.because = Some(reason);
        }
        self.because.map_or(Ok(()), |reason| Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)))
    }
}

impl std::fmt::Debug for PeerStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerStream").field("peer", &self.peer.node_id).finish_non_exhaustive()
    }
}

impl Connected for PeerStream {
    type ConnectInfo = PeerIdentity;

    fn connect_info(&self) -> PeerIdentity {
        self.peer
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.reading.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_writable(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bufs: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        self.poll_writable(cx)?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_writable(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_writable(cx)?.poll_shutdown(cx)
    }
}

//! A connection between two peers, encrypted from one to the other.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use causeway_proto::tx3::CertDigest;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use super::dial::Link;
use crate::channel::frames::cut;

/// An end-to-end encrypted byte stream between two peers.
///
/// Shutting it down closes only the sending direction; the peer can continue to send.
#[derive(Debug)]
pub struct Stream {
    tls: Box<TlsStream<Link>>,
    peer: CertDigest,
}

impl Stream {
    /// Returns `None` if the peer presented no certificate, which the handshake does not allow.
    pub(super) fn new(tls: TlsStream<Link>) -> Option<Self> {
        let peer = CertDigest::of(tls.get_ref().1.peer_certificates()?.first()?);
        Some(Self { tls: Box::new(tls), peer })
    }

    /// Returns the certificate digest of the authenticated peer.
    #[must_use]
    pub const fn peer(&self) -> CertDigest {
        self.peer
    }

    /// Returns the negotiated service name, if the initiator requested one.
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        std::str::from_utf8(self.tls.get_ref().1.alpn_protocol()?).ok()
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.tls.as_mut()).poll_read(cx, buf).map_err(cut)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(self.tls.as_mut()).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.tls.as_mut()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.tls.as_mut()).poll_shutdown(cx)
    }
}

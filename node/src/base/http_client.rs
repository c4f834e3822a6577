//! The HTTP/1.1 client for the services that a node queries, over TCP, TLS or a Unix socket.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{Request, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::{CertificateError, ClientConfig};
use rustls_pki_types::ServerName;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower::Service;

use crate::base::lifecycle::tasks::{Executor, Tasks};

/// The most idle connections in the pool, and how long each is kept.
const IDLE_CONNECTIONS_MAX: usize = 8;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit for the TCP handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// A pooled connection closes if a request stays unacknowledged for this long, as when its address family has failed. That leaves
/// time for a new connection within the deadline of a login.
const POOLED_USER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How a request reaches its server.
#[derive(Clone)]
pub(crate) enum Transport {
    /// Over TCP, to the host of the URL. An `https` URL needs the TLS configuration.
    Tcp(Option<Arc<ClientConfig>>),
    /// Over this Unix socket, to a local daemon.
    Unix(PathBuf),
}

/// An HTTP client for one service, with a connection pool.
#[derive(Clone, Debug)]
pub(crate) struct HttpClient {
    pooled: Client<Connector, Full<Bytes>>,
    /// Opens a connection for each request.
    fresh: Client<Connector, Full<Bytes>>,
}

impl HttpClient {
    pub(crate) fn new(transport: Transport, runtime: Handle, tasks: Tasks) -> Self {
        let mut builder = Client::builder(Executor::new(runtime, tasks));
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT).pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        let pooled = builder.build(Connector { transport: transport.clone(), user_timeout: Some(POOLED_USER_TIMEOUT) });
        Self { pooled, fresh: builder.pool_max_idle_per_host(0).build(Connector::new(transport)) }
    }

    /// Sends a request, without following redirects. If a pooled connection fails, the others may be dead too, so it retries once
    /// on a new one.
    pub(crate) async fn ask(&self, request: Request<Full<Bytes>>) -> Result<http::Response<Incoming>, AskError> {
        match self.pooled.request(request.clone()).await {
            Err(error) if !error.is_connect() => self.fresh.request(request).await.map_err(AskError::Request),
            answer => answer.map_err(AskError::Request),
        }
    }
}

/// A request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// Connecting failed, or no response arrived.
    #[error("{}", chain(.0))]
    Request(hyper_util::client::legacy::Error),
    /// The response was cut short.
    #[error("failed to read the response: {}", chain(.0))]
    Body(hyper::Error),
}

/// Formats an error with its causes, because the outermost one says little.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        // rustls prints a verifier's own error in its debug form.
        match error.downcast_ref::<io::Error>().and_then(|error| error.get_ref()?.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(CertificateError::Other(cause))) => {
                return format!("{text}: invalid peer certificate: {cause}");
            }
            _ => text = format!("{text}: {error}"),
        }
        source = error.source();
    }
    text
}

/// Reads a body until `enough` returns true, the body ends, or `len_max` bytes have been read.
pub(crate) async fn read_body(mut body: Incoming, len_max: usize, enough: impl Fn(&[u8]) -> bool) -> Result<BytesMut, AskError> {
    let mut read = BytesMut::new();
    while read.len() < len_max && !enough(&read) {
        let Some(frame) = body.frame().await else { break };
        if let Some(data) = frame.map_err(AskError::Body)?.data_ref() {
            read.extend_from_slice(&data[..data.len().min(len_max - read.len())]);
        }
    }
    Ok(read)
}

/// Reads a short body to its end, so that its connection can be reused. A long body is dropped, which closes the connection.
pub(crate) async fn drain(body: Incoming) {
    const DRAINED_LEN_MAX: u64 = 64 * 1024;
    if body.size_hint().upper().is_some_and(|len| len <= DRAINED_LEN_MAX) {
        // A failure only means that the next request opens a new connection.
        drop(body.collect().await);
    }
}

#[derive(Clone)]
pub(crate) struct Connector {
    transport: Transport,
    /// The `TCP_USER_TIMEOUT` to set once the handshakes are complete.
    user_timeout: Option<Duration>,
}

impl Connector {
    pub(crate) const fn new(transport: Transport) -> Self {
        Self { transport, user_timeout: None }
    }
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Stream, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let tls = match self.transport.clone() {
            Transport::Unix(path) => return Box::pin(async move { Ok(Stream::new(UnixStream::connect(path).await?)) }),
            Transport::Tcp(tls) => tls.filter(|_| uri.scheme_str() == Some("https")),
        };
        let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']').to_owned();
        let (port, user_timeout) = (uri.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 }), self.user_timeout);
        Box::pin(async move {
            let tls = tls.map(|tls| ServerName::try_from(host.clone()).map(|name| (tls, name))).transpose()?;
            let places = causeway_dial::shortcut::to(&host, port).into_iter().chain([(&*host, port)]);
            let attempts = Vec::from_iter(places.map(|place| connect(place, tls.clone(), user_timeout)));
            let raced = causeway_dial::race(attempts, causeway_dial::HEAD_START).await;
            Ok(raced.map_err(|mut errors| errors.pop().unwrap_or_else(|| io::ErrorKind::NotFound.into()))?)
        })
    }
}

async fn connect(
    (host, port): (&str, u16),
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    user_timeout: Option<Duration>,
) -> io::Result<Stream> {
    let addresses = causeway_dial::resolve(host, port).await?;
    let tcp = timeout(CONNECT_TIMEOUT, causeway_dial::connect_any(addresses)).await??;
    causeway_client::dialled::report(&tcp);
    tcp.set_nodelay(true)?;
    let Some((config, name)) = tls else {
        SockRef::from(&tcp).set_tcp_user_timeout(user_timeout)?;
        return Ok(Stream::new(tcp));
    };
    let stream = TlsConnector::from(config).connect(name, tcp).await?;
    SockRef::from(stream.get_ref().0).set_tcp_user_timeout(user_timeout)?;
    Ok(Stream::new(stream))
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection of any kind.
pub(crate) struct Stream(TokioIo<Box<dyn Io>>);

impl Stream {
    fn new(io: impl Io + 'static) -> Self {
        Self(TokioIo::new(Box::new(io)))
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: hyper::rt::ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl hyper::rt::Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

//! Support for tests: open admission, and a mock HTTP server, over TCP, TLS or a Unix socket, that answers as a test directs and
//! records the requests.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::future::ready;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use causeway_proto::key::NodePublic;
use causeway_proto::network::NetworkId;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::TaskTracker;

use super::cache::{Cached, Source};
use super::{Admission, Applicant, Decision, Denied, Policy, Verdict};

/// Admits every client that authenticates.
pub(crate) struct Open;

impl Admission for Open {
    fn network_of<'a>(&'a self, _: Applicant, _: &'a str) -> BoxFuture<'a, Result<NetworkId, Denied>> {
        Box::pin(ready(Ok(NetworkId::DEFAULT)))
    }

    fn admits_strangers(&self) -> bool {
        true
    }
}

impl Policy {
    pub(super) async fn decide(&self, applicant: Applicant) -> Decision {
        self.network_of(applicant, "").await.map_or_else(|denied| Decision::Deny(denied.denial), |_| Decision::Allow)
    }
}

impl<S: Source> Cached<S> {
    pub(super) async fn decide(&self, applicant: Applicant) -> Decision {
        match self.judge(applicant).await {
            Verdict::Approved | Verdict::Unchecked => Decision::Allow,
            Verdict::Denied(denial) => Decision::Deny(denial),
        }
    }
}

/// What the server does with a request.
#[derive(Clone, Debug)]
pub(crate) enum Behaviour {
    /// Answers with this status and body.
    Answer(u16, String),
    /// A Tailscale daemon in this state, which answers every question about a key with this status.
    Daemon(&'static str, u16),
    /// Tailscale's API, which issues a token for the secret `sesame`, and lists the devices in this JSON array.
    TailscaleApi(String),
    /// A control server that serves its key, and approves every client, or only those at this address.
    ControlServer { only_from: Option<&'static str> },
    /// Admits these keys, and denies all others.
    Members(Vec<NodePublic>),
    /// Answers with these bytes and closes.
    Raw(Vec<u8>),
    /// Never answers.
    Silence,
    /// Admits the client once notified.
    AllowWhen(Arc<Notify>),
    /// Closes the connection.
    Close,
    /// Closes a reused connection, and admits the client on a new one.
    Hangup,
}

impl Behaviour {
    pub(crate) fn allow(allow: bool) -> Self {
        Self::Answer(200, format!(r#"{{"Allow":{allow}}}"#))
    }

    /// Resolves the behaviour for one request.
    fn to(self, request: &str) -> Self {
        match self {
            Self::Daemon(state, _) if request.starts_with("GET /localapi/v0/status") => {
                Self::Answer(200, format!(r#"{{"Version":"1.90.0","BackendState":"{state}","Peer":null}}"#))
            }
            Self::Daemon(_, status) => Self::Answer(status, "no match for IP:port".to_owned()),
            Self::TailscaleApi(_)
                if request.starts_with("POST /api/v2/oauth/token") && request.ends_with("client_secret=sesame") =>
            {
                Self::Answer(200, r#"{"access_token":"t0ken","expires_in":3600}"#.to_owned())
            }
            Self::TailscaleApi(devices)
                if request.starts_with("GET /api/v2/tailnet/-/devices") && request.contains("Bearer t0ken") =>
            {
                Self::Answer(200, format!(r#"{{"devices":{devices}}}"#))
            }
            Self::TailscaleApi(_) => Self::Answer(401, r#"{"message":"invalid credentials"}"#.to_owned()),
            Self::ControlServer { .. } if request.starts_with("GET /key?v=") => {
                Self::Answer(200, format!(r#"{{"publicKey":"mkey:{}"}}"#, "0a".repeat(32)))
            }
            Self::ControlServer { only_from } => Self::allow(only_from.is_none_or(|address| request.contains(address))),
            Self::Members(keys) => Self::allow(keys.iter().any(|key| request.contains(&key.to_text()))),
            other => other,
        }
    }
}

const ALLOWED: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 14\r\n\r\n{\"Allow\":true}";

/// A running server. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Server {
    behaviour: Arc<Mutex<Behaviour>>,
    requests: watch::Sender<Vec<String>>,
    connections: watch::Sender<usize>,
    tracker: TaskTracker,
}

impl Server {
    fn new(behaviour: Behaviour) -> Self {
        let (requests, connections) = (watch::Sender::new(Vec::new()), watch::Sender::new(0));
        Self { behaviour: Arc::new(Mutex::new(behaviour)), requests, connections, tracker: TaskTracker::new() }
    }

    pub(crate) async fn tcp(behaviour: Behaviour) -> (Self, SocketAddr) {
        Self::listening(behaviour, |io| ready(Some(io))).await
    }

    pub(crate) async fn tls(behaviour: Behaviour, acceptor: TlsAcceptor) -> (Self, SocketAddr) {
        // The handshake fails if the client does not trust the certificate, and the connection is then dropped.
        Self::listening(behaviour, move |io| acceptor.accept(io).map(Result::ok)).await
    }

    /// Listens on a loopback port, and serves each connection through the stream that `open` returns for it.
    async fn listening<Io, Opened>(
        behaviour: Behaviour,
        open: impl Fn(TcpStream) -> Opened + Send + 'static,
    ) -> (Self, SocketAddr)
    where
        Io: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        Opened: Future<Output = Option<Io>> + Send + 'static,
    {
        let server = Self::new(behaviour);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let accepting = server.clone();
        server.tracker.spawn(async move {
            loop {
                let (io, _) = listener.accept().await.unwrap();
                if let Some(io) = open(io).await {
                    accepting.serve(io);
                }
            }
        });
        (server, address)
    }

    pub(crate) fn unix(behaviour: Behaviour, path: &Path) -> Self {
        let server = Self::new(behaviour);
        let listener = UnixListener::bind(path).unwrap();
        let accepting = server.clone();
        server.tracker.spawn(async move {
            loop {
                let (io, _) = listener.accept().await.unwrap();
                accepting.serve(io);
            }
        });
        server
    }

    pub(crate) fn behave(&self, behaviour: Behaviour) {
        *self.behaviour.lock() = behaviour;
    }

    /// The requests so far, with heads and bodies.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.borrow().clone()
    }

    /// The number of connections accepted so far.
    pub(crate) fn connections(&self) -> usize {
        *self.connections.borrow()
    }

    /// Waits until the server has received `count` requests.
    pub(crate) async fn asked(&self, count: usize) {
        self.requests.subscribe().wait_for(|requests| requests.len() >= count).await.unwrap();
    }

    fn serve(&self, mut io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
        let server = self.clone();
        self.connections.send_modify(|count| *count += 1);
        self.tracker.spawn(async move {
            let mut is_used = false;
            while let Some(request) = read_request(&mut io).await {
                let behaviour = server.behaviour.lock().clone().to(&request);
                server.requests.send_modify(|requests| requests.push(request));
                let written = match behaviour {
                    Behaviour::Answer(status, body) => {
                        let len = body.len();
                        let answer = format!("HTTP/1.1 {status} Whatever\r\nContent-Length: {len}\r\n\r\n{body}");
                        io.write_all(answer.as_bytes()).await
                    }
                    Behaviour::Raw(bytes) => {
                        drop(io.write_all(&bytes).await);
                        return;
                    }
                    Behaviour::AllowWhen(told) => {
                        told.notified().await;
                        io.write_all(ALLOWED).await
                    }
                    Behaviour::Silence
                    | Behaviour::Members(_)
                    | Behaviour::Daemon(..)
                    | Behaviour::TailscaleApi(_)
                    | Behaviour::ControlServer { .. } => std::future::pending().await,
                    Behaviour::Hangup if !is_used => io.write_all(ALLOWED).await,
                    Behaviour::Close | Behaviour::Hangup => return,
                };
                is_used = true;
                if written.and(io.flush().await).is_err() {
                    return;
                }
            }
        });
    }
}

async fn read_request(io: &mut (impl AsyncRead + Unpin)) -> Option<String> {
    let mut request = Vec::new();
    loop {
        if let Some(head) = request.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
            let text = String::from_utf8_lossy(&request[..head]).to_ascii_lowercase();
            let length =
                text.lines().find_map(|line| line.strip_prefix("content-length: ")).map_or(0, |len| len.parse().unwrap());
            if request.len() >= head + 4 + length {
                return Some(String::from_utf8(request).unwrap());
            }
        }
        if io.read_buf(&mut request).await.ok()? == 0 {
            return None;
        }
    }
}

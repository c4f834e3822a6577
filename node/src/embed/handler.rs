//! Serves DERP on connections that the embedding program has accepted.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use bytes::BytesMut;
use causeway_proto::derp::upgrade::{BodyLength, DERP_PATH, RequestHead, ResponseHead, switching_protocols};
use causeway_proto::key::NodePublic;
use causeway_proto::websocket::Handshake;
use futures::TryFutureExt;
use http::{HeaderMap, Request, Response, Version};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Error;
use crate::base::lifecycle::clock::wall_clock;
use crate::dataplane::transport::{Transport, websocket};
use crate::ingress::derp::frontend::Frontend;
use crate::server::http::response::Response as NodeResponse;
use crate::server::http::routes::derp_upgrade;

/// Passes DERP connections from the program's HTTP server to a node. Cheap to clone.
///
/// Admission, limits, metrics, draining and shutdown apply as on the node's own listener. The program is responsible for TLS,
/// for timeouts before the upgrade, and for setting `TCP_NODELAY`. Its runtime must keep running while it has connections here.
///
/// # Example
///
/// ```no_run
#[doc = include_str!("../../examples/embed_axum.rs")]
/// ```
#[derive(Clone, Debug)]
pub struct DerpHandler {
    /// Weak, so that a stopped node releases its data directory.
    pub(super) frontend: Weak<Frontend>,
    pub(super) server_key: NodePublic,
}

impl DerpHandler {
    /// Answers a request for `/derp` from a server built on hyper, such as axum, and serves the upgraded connection.
    ///
    /// `remote` is the client's address, which admission and the per-source limits use. DERP over WebSocket is supported. The
    /// status is 101, or 426 for a request that is not a DERP upgrade, or 503 while the node [refuses clients](Self::is_accepting).
    ///
    /// hyper sends the response even to a request with `Derp-Fast-Start: 1`. `causeway-client` skips it. Upstream clients only
    /// use fast start if the server's certificate chain contains a MetaCert, so do not add one.
    pub fn handle<B>(&self, request: Request<B>, remote: SocketAddr) -> Response<String> {
        let (mut request, _body) = request.into_parts();
        let head = head_of(request.method.as_str(), request.version, &request.headers);
        let upgraded = request.extensions.remove::<OnUpgrade>();
        self.upgrade(&head, upgraded, remote).unwrap_or_else(|refusal| {
            let headers = refusal.headers.iter().map(|(name, value)| (*name, value.as_ref()));
            response(refusal.status, headers, String::from_utf8_lossy(&refusal.body).into_owned())
        })
    }

    fn upgrade(
        &self,
        head: &RequestHead,
        upgraded: Option<OnUpgrade>,
        remote: SocketAddr,
    ) -> Result<Response<String>, NodeResponse> {
        let handshake = derp_upgrade(head)?;
        if handshake.as_ref().is_some_and(|handshake| !handshake.speaks_derp) {
            return Err(NodeResponse::error(400, "invalid WebSocket subprotocol: expected `derp`"));
        }
        let upgraded =
            upgraded.ok_or_else(|| NodeResponse::error(400, "this connection cannot be upgraded: expected HTTP/1.1"))?;
        let io = upgraded.map_ok(|stream| Transport::external(TokioIo::new(stream))).map_err(std::io::Error::other);
        self.running()
            .and_then(|frontend| frontend.adopt(io, remote, Some(head)).map_err(|_| Error::NotAccepting))
            .map_err(|error| NodeResponse::error(503, &error.to_string()))?;
        Ok(self.switching_protocols(handshake.as_ref()))
    }

    /// Serves DERP on a stream whose HTTP upgrade is complete, or that has no HTTP at all. Returns without waiting for the login.
    ///
    /// Send the [`Self::upgrade_response`] first. `stream` must begin with any bytes that the HTTP server read beyond the
    /// request's head, because a fast-start client sends its login there.
    ///
    /// # Errors
    /// [`Error::Stopped`] or [`Error::NotAccepting`]. The stream is dropped.
    pub fn accept(&self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, remote: SocketAddr) -> Result<(), Error> {
        let io = std::future::ready(Ok(Transport::external(stream)));
        self.running()?.adopt(io, remote, None).map_err(|_| Error::NotAccepting)
    }

    /// The 101 response to send before [`Self::accept`], given the headers of a request with `Upgrade: DERP`.
    ///
    /// Returns `None` for `Derp-Fast-Start: 1`: such a client expects DERP frames without an HTTP response.
    #[must_use]
    pub fn upgrade_response(&self, request_headers: &HeaderMap) -> Option<Response<()>> {
        let is_fast_start = head_of("GET", Version::HTTP_11, request_headers).fast_start();
        (!is_fast_start).then(|| self.switching_protocols(None).map(drop))
    }

    /// Whether the node takes new clients: it is running, and neither drained nor full.
    ///
    /// Upstream clients only try the next node of a region if the TCP connection fails. In a fleet, report this value to the load
    /// balancer's health check.
    #[must_use]
    pub fn is_accepting(&self) -> bool {
        self.running().is_ok_and(|frontend| frontend.room() > 0)
    }

    fn running(&self) -> Result<Arc<Frontend>, Error> {
        self.frontend.upgrade().filter(|frontend| !frontend.is_stopped()).ok_or(Error::Stopped)
    }

    /// The response that the node's own listener sends.
    fn switching_protocols(&self, websocket: Option<&Handshake>) -> Response<String> {
        let mut encoded = match websocket {
            Some(handshake) => BytesMut::from(websocket::switching_protocols(handshake, wall_clock()).as_str()),
            None => BytesMut::from(switching_protocols(&self.server_key)),
        };
        let head = ResponseHead::take(&mut encoded).ok().flatten().expect("the node's own response is complete and valid");
        response(head.status, head.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())), String::new())
    }
}

/// The parts of a request that decide on an upgrade.
fn head_of(method: &str, version: Version, headers: &HeaderMap) -> RequestHead {
    let headers = headers.iter().map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
    RequestHead {
        method: method.to_owned(),
        path: DERP_PATH.to_owned(),
        query: String::new(),
        minor_version: u8::from(version != Version::HTTP_10),
        headers: headers.collect(),
        body: BodyLength::Bytes(0),
    }
}

fn response<'a>(status: u16, headers: impl Iterator<Item = (&'a str, &'a str)>, body: String) -> Response<String> {
    let builder = headers.fold(Response::builder().status(status), |builder, (name, value)| builder.header(name, value));
    builder.body(body).expect("the node's own status codes and headers are valid")
}

//! The HTTP/3 registration endpoint. It shares the forwarding sockets, so a peer proves its address with the socket
//! that it will use for traffic.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant, SystemTime};

use bytes::{Buf, Bytes, BytesMut};
use causeway_client::quicpipe::Ids;
use causeway_client::quicpipe::socket::Inbox;
use causeway_proto::quicpipe::registration::{
    ANONYMOUS_IDS_MAX, PATH, REQUEST_LEN_MAX, Registered as RegisterResponse, Registration, RegistrationError,
};
use h3::server::{RequestResolver, RequestStream};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use quinn::{Endpoint, Incoming, TokioRuntime};
use rustls_pki_types::CertificateDer;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::fleet::Fleet;
use super::grants::{Allowed, Credentials, Denied, Grants, is_reachable};
use super::metrics::QuicpipeMetrics;
use super::peer::{IDS_AHEAD, PeerAddress};
use super::tls::{CONNECTION_TIME, Tls};
use super::verdict::Refusal;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::connections::ConnectionGate;
use crate::server::listener::gate::Gate;

/// The `Retry-After` value of a temporary refusal, in seconds.
const RETRY_SECONDS: HeaderValue = HeaderValue::from_static("5");

/// The most bytes that one connection may send. The HTTP/3 library buffers a frame of any length before it reports anything.
const RECEIVED_MAX: u64 = 128 * 1024;

/// The error code of RFC 9114 section 8.1.
const H3_EXCESSIVE_LOAD: u32 = 0x107;

/// Serves registration requests.
pub(super) struct Registrar {
    pub(super) fleet: Arc<Fleet>,
    pub(super) grants: Grants,
    pub(super) metrics: QuicpipeMetrics,
    /// The relay's UDP port.
    pub(super) port: u16,
    pub(super) node: String,
    pub(super) idle: Duration,
    pub(super) allow_private: bool,
    /// Whether the node accepts new clients.
    pub(super) accepting: Arc<Gate>,
    /// Enforces the connection limits.
    pub(super) gate: Arc<ConnectionGate>,
    /// Whether the node's certificate is usable.
    pub(super) has_certificate: Box<dyn Fn() -> bool + Send + Sync>,
    pub(super) control: Handle,
    pub(super) tasks: Tasks,
}

/// Creates the relay's own QUIC endpoint. Must be called within a runtime.
pub(super) fn endpoint(inbox: Arc<Inbox>, tls: &Tls) -> anyhow::Result<Endpoint> {
    let config = Ids::for_relay().endpoint();
    Ok(Endpoint::new_with_abstract_socket(config, Some(tls.config()?), inbox, Arc::new(TokioRuntime))?)
}

/// The address and certificate of a client that makes a request.
struct Requester {
    location: PeerAddress,
    certificate: Option<CertificateDer<'static>>,
}

impl Requester {
    fn of(connection: &quinn::Connection) -> Self {
        let location = PeerAddress { address: connection.remote_address(), ours: connection.local_ip() };
        let shown = connection.peer_identity().and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok());
        Self { location, certificate: shown.and_then(|chain| chain.into_iter().next()) }
    }
}

impl Registrar {
    /// Serves requests until the node shuts down.
    pub(super) async fn run(self: Arc<Self>, endpoint: Endpoint) {
        let cancel = &self.tasks.cancel;
        while let Some(Some(incoming)) = cancel.run_until_cancelled(endpoint.accept()).await {
            // Keep no state for a client until it has proved its address.
            if incoming.may_retry() && !incoming.remote_address_validated() {
                if let Err(error) = incoming.retry() {
                    tracing::debug!(%error, "failed to request address validation from a quicpipe client");
                }
                continue;
            }
            if !(self.has_certificate)() {
                incoming.refuse();
                continue;
            }
            let from = incoming.remote_address();
            let permit = match self.gate.admit(from.ip(), Instant::now()) {
                Ok(permit) => permit,
                Err(why) => {
                    self.metrics.refused(why);
                    incoming.refuse();
                    continue;
                }
            };
            let registrar = Arc::clone(&self);
            self.tasks.spawn_on(&self.control, async move {
                let _until_over = permit;
                if let Ok(Err(error)) = timeout(CONNECTION_TIME, registrar.serve(incoming)).await {
                    tracing::debug!(%from, %error, "quicpipe request");
                }
            });
        }
        endpoint.close(0u32.into(), b"");
    }

    async fn serve(&self, incoming: Incoming) -> anyhow::Result<()> {
        let connection = incoming.await?;
        let mut requests = pin!(self.serve_requests(connection.clone()));
        // Data is buffered only while `requests` is polled, and flow control bounds what one poll can add.
        poll_fn(|cx| {
            let polled = requests.as_mut().poll(cx);
            if polled.is_pending() && connection.stats().udp_rx.bytes > RECEIVED_MAX {
                connection.close(H3_EXCESSIVE_LOAD.into(), b"request too large");
                return Poll::Ready(Err(anyhow::anyhow!("received more than {RECEIVED_MAX} bytes")));
            }
            polled
        })
        .await
    }

    async fn serve_requests(&self, connection: quinn::Connection) -> anyhow::Result<()> {
        let requester = Requester::of(&connection);
        let mut requests = h3::server::Connection::new(h3_quinn::Connection::new(connection)).await?;
        while let Some(request) = requests.accept().await? {
            self.answer(request, &requester).await?;
        }
        Ok(())
    }

    async fn answer(&self, request: RequestResolver<h3_quinn::Connection, Bytes>, requester: &Requester) -> anyhow::Result<()> {
        let (request, mut stream) = request.resolve_request().await?;
        let body = read(&mut stream).await?;
        let answer = self.decide(&request, &body, requester, Instant::now(), wall_clock()).await;
        self.metrics.answered(answer.status().as_u16());
        let (head, body) = answer.into_parts();
        stream.send_response(Response::from_parts(head, ())).await?;
        stream.send_data(Bytes::from(body)).await?;
        Ok(stream.finish().await?)
    }

    /// Handles one registration request and returns the response. `body` is `None` if the request's body was too long.
    async fn decide(
        &self,
        request: &Request<()>,
        body: &Option<BytesMut>,
        requester: &Requester,
        now: Instant,
        date: SystemTime,
    ) -> Response<String> {
        if request.uri().path() != PATH {
            return refuse(StatusCode::NOT_FOUND, format!("not found: peers register at {PATH}"));
        }
        if !matches!(*request.method(), Method::POST | Method::DELETE) {
            return refuse(StatusCode::METHOD_NOT_ALLOWED, "method not allowed: use POST to register or DELETE to unregister");
        }
        let text = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
        let location = requester.location;
        let shown = Credentials {
            authorization: text(AUTHORIZATION),
            certificate: requester.certificate.as_deref(),
            source: location.address.ip(),
        };
        let Allowed { grant, is_anonymous } = match self.grants.check(&shown, now, date) {
            Ok(allowed) => allowed,
            Err(why @ Denied::NoToken) => return refuse(StatusCode::UNAUTHORIZED, why),
            Err(why @ Denied::TooOften) => return later(StatusCode::TOO_MANY_REQUESTS, why),
            Err(why) => return refuse(StatusCode::FORBIDDEN, why),
        };
        let asked = match body.as_ref().ok_or(RegistrationError::TooLong).and_then(|body| Registration::from_json(body)) {
            Ok(asked) => asked,
            Err(why @ RegistrationError::TooLong) => return refuse(StatusCode::PAYLOAD_TOO_LARGE, why),
            Err(why) => return refuse(StatusCode::BAD_REQUEST, why),
        };
        if request.method() == Method::DELETE {
            let id = asked.key.registration();
            let was_there = self.fleet.registrations.release(&id, &grant.subject, now);
            self.fleet.sync_claim(&id);
            return if was_there {
                Response::new("OK".to_owned())
            } else {
                refuse(StatusCode::NOT_FOUND, "no such registration for this client")
            };
        }
        if is_anonymous && asked.ids > ANONYMOUS_IDS_MAX {
            return refuse(StatusCode::FORBIDDEN, format!("`num` must be at most {ANONYMOUS_IDS_MAX} without a token"));
        }
        if !self.accepting.is_for_clients() {
            return later(StatusCode::SERVICE_UNAVAILABLE, "this node is not accepting registrations: try another node");
        }
        if !is_reachable(location, self.port, self.allow_private) {
            return refuse(StatusCode::FORBIDDEN, format!("peers at {} are not allowed", location.address));
        }
        let idle = asked.idle.map_or(self.idle, |idle| idle.clamp(IDLE_MIN, IDLE_MAX));
        let registered = match self.fleet.fetch(&asked.key, &grant.subject).await {
            Ok(()) => self.fleet.registrations.register(asked, grant, idle, location, now),
            Err(why) => Err(why),
        };
        let registered = match registered {
            Ok(registered) => registered,
            Err(why @ Refusal::Owned) => return refuse(StatusCode::CONFLICT, why),
            Err(why @ (Refusal::TooMany | Refusal::TenantFull)) => return later(StatusCode::TOO_MANY_REQUESTS, why),
            Err(why @ Refusal::Full) => return later(StatusCode::SERVICE_UNAVAILABLE, why),
        };
        self.fleet.sync_claim(&registered);
        if !text(ACCEPT).is_some_and(|accepted| accepted.contains("json")) {
            return Response::new("OK".to_owned());
        }
        let mut response = RegisterResponse::default();
        (response.ok, response.window, response.reg) = (true, IDS_AHEAD, registered.to_string());
        response.ttl = u32::try_from(idle.as_secs()).unwrap_or(u32::MAX);
        response.observed = Some(SocketAddr::new(location.address.ip().to_canonical(), location.address.port()));
        response.node.clone_from(&self.node);
        let mut answer = Response::new(response.to_json());
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        answer
    }
}

/// Bounds of the idle timeout that a peer may request.
const IDLE_MIN: Duration = Duration::from_secs(30);
const IDLE_MAX: Duration = Duration::from_secs(600);

fn refuse(status: StatusCode, why: impl ToString) -> Response<String> {
    let mut answer = Response::new(why.to_string() + "\n");
    *answer.status_mut() = status;
    answer
}

fn later(status: StatusCode, why: impl ToString) -> Response<String> {
    let mut answer = refuse(status, why);
    answer.headers_mut().insert(RETRY_AFTER, RETRY_SECONDS);
    answer
}

async fn read(stream: &mut RequestStream<h3_quinn::BidiStream<Bytes>, Bytes>) -> anyhow::Result<Option<BytesMut>> {
    let mut body = BytesMut::new();
    while let Some(mut part) = stream.recv_data().await? {
        if body.len() + part.remaining() > REQUEST_LEN_MAX {
            return Ok(None);
        }
        body.extend_from_slice(&part.copy_to_bytes(part.remaining()));
    }
    Ok(Some(body))
}

//! Why a connection is closed on arrival, or before it is upgraded.

use causeway_proto::derp::upgrade::HeadError;
use causeway_proto::enrolment::Refusal as EnrolmentRefusal;
use causeway_proto::proxy_protocol::ProxyError;

use crate::dataplane::limits::connections::Refusal;

/// The reason for a refusal. Each variant is a value of the `reason` label of `causeway_ingress_refused_connections_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum RefusalReason {
    /// A limit on connections.
    Limit(Refusal),
    /// Too many connections from proxies and load balancers whose client is not known yet.
    ProxiedTotal,
    /// Clients have used up their share of the limit on open files.
    OpenFiles,
    /// Too many handshakes at the same time.
    HandshakeQueue,
    /// The socket could not be handed to the runtime that serves it.
    Reactor,
    /// The node is shutting down.
    Shutdown,
    /// The embedding program passed a connection while the node's health keeps clients out.
    NotServing,
    /// The connection was evicted before login, to make room for newer connections.
    Evicted,
    /// The client sent nothing before the deadline.
    Silent,
    /// A load balancer's connection begins with no usable PROXY header.
    ProxyHeader(ProxyError),
    /// The PROXY header did not come in time.
    ProxyHeaderTimeout,
    /// Reading the PROXY header failed.
    ProxyHeaderIo,
    /// An untrusted peer sent a PROXY header.
    ProxyUntrusted,
    /// The TLS handshake failed.
    TlsFailed,
    /// The TLS handshake took too long.
    TlsTimeout,
    /// The HTTP request head is invalid.
    HttpHead(HeadError),
    /// The head did not come in time.
    HttpHeadTimeout,
    /// The body did not come in time.
    HttpBodyTimeout,
    /// The client read the response too slowly.
    HttpWriteTimeout,
    /// The connection closed in the middle of a request.
    HttpCutShort,
    /// Reading or writing HTTP failed.
    HttpIo,
    /// The HTTP/2 connection failed.
    Http2,
    /// The WebSocket request lacks the DERP subprotocol.
    WebsocketSubprotocol,
    /// The bytes after the WebSocket request are not a valid frame.
    WebsocketProtocol,
    /// The fleet has no operator CA, so no operator certificate can be verified.
    NoOperatorCa,
    /// The fleet's operators' CA cannot be used.
    BadOperatorCa,
    /// The node's own certificate cannot be used.
    OwnCertificate,
    /// An operator's certificate without a known role.
    NoRole,
    /// The peer has a different mesh key.
    WrongMeshKey,
    /// The peer is not the expected node.
    WrongNode,
    /// The fleet does not admit the peer node.
    NotAllowed,
    /// A node's certificate is not valid now.
    CertificateTime,
    /// An enrolment attempt was refused.
    Enrolment(EnrolmentRefusal),
    /// The peer used a protocol that the mesh port does not support.
    Protocol,
    /// A peer's handshake timed out.
    Timeout,
    /// Reading or writing failed.
    Io,
}

impl From<Refusal> for RefusalReason {
    fn from(refusal: Refusal) -> Self {
        Self::Limit(refusal)
    }
}

impl RefusalReason {
    /// The metric label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Limit(refusal) => refusal.label(),
            Self::ProxyHeader(error) => error.reason(),
            Self::HttpHead(error) => error.reason(),
            Self::Enrolment(EnrolmentRefusal::Unproven) => "enrolment_unproven",
            Self::Enrolment(EnrolmentRefusal::NotNow | EnrolmentRefusal::Other(_)) => "enrolment_not_now",
            _ => self.into_str(),
        }
    }
}

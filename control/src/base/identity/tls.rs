//! Mutual TLS 1.3 between nodes. All mesh protocols share one port and are selected by ALPN. A peer is identified by the public
//! key in its certificate.

mod verifier;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use causeway_proto::id::NodeId;
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{Acceptor, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsConnector, TlsStream};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::certificate::{Cached, MESH_SERVER_NAME, mint_for_mesh, mint_for_operator_port};
use super::sources::Sources;
use super::{FleetCa, FleetTrust, NodeKey, PeerIdentity};
use crate::base::platform::{self, ByteStream};
use crate::presence::OWNERS_MAX;
use verifier::{MemberVerifier, NamingVerifier, SeenIssuer, issuer_of};

/// Time limit for a complete TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// An established node-to-node connection.
pub type MeshStream = TlsStream<TcpStream>;

/// The ALPN name of the protocol on a node-to-node connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Alpn(pub &'static str);

impl Alpn {
    /// gRPC, which carries the watch, Raft, fleet and routing services.
    pub const GRPC: Self = Self("h2");
    /// The mesh link, which carries relayed packets.
    pub const LINK: Self = Self("causeway-link/1");

    /// The longest name that TLS can carry.
    pub const LEN_MAX: usize = 255;
}

impl std::fmt::Display for Alpn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

/// Why a node-to-node connection could not be established. The variants distinguish the cases that callers handle differently.
#[derive(Debug, thiserror::Error)]
pub enum MeshTlsError {
    /// The peer's certificate is derived from a different mesh key, or the peer rejected this node's certificate for that reason.
    #[error(
        "wrong mesh key: the peer's key has fingerprint {theirs}, ours {ours}; overwrite neither key before `causeway status` has shown which one the fleet needs",
        theirs = theirs.as_deref().unwrap_or("unknown (it refused our certificate)")
    )]
    WrongMeshKey {
        /// Fingerprint in the peer's issuer name; `None` if the peer refused us before we saw it.
        theirs: Option<String>,
        /// Fingerprint of the mesh key from which this node's certificate is derived.
        ours: String,
    },
    /// A different node of the fleet answered than the one that was dialled.
    #[error("node {found} answered instead of node {expected}")]
    WrongNode {
        /// The node that was dialled.
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// The node was evicted from the fleet.
    #[error("node {0} is evicted from the fleet")]
    NotAllowed(NodeId),
    /// One side does not support the protocol that the other requested.
    #[error("the peer does not support this protocol (ALPN)")]
    Protocol,
    /// The handshake did not finish within [`HANDSHAKE_TIMEOUT`].
    #[error("no TLS handshake within {} s", HANDSHAKE_TIMEOUT.as_secs())]
    Timeout,
    /// The peer's certificate is not valid at this time: one of the two clocks is far off.
    #[error("the peer's certificate is not valid at this time: this node's clock or the peer's is off by days")]
    CertificateTime,
    /// The transport failed, or the peer violated the TLS protocol.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// Makes and accepts node-to-node connections.
#[derive(Debug)]
pub struct MeshTls {
    key: NodeKey,
    /// The parsed form of `key`. It is cached because parsing takes a scalar multiplication.
    signer: Arc<dyn SigningKey>,
    provider: Arc<CryptoProvider>,
    in_force: ArcSwap<InForce>,
    members: watch::Sender<Members>,
    pub(crate) sources: Sources,
}

/// The verifiers and certificates that are derived from the currently trusted mesh keys.
#[derive(Debug)]
struct InForce {
    trust: FleetTrust,
    server_verifier: Arc<WebPkiServerVerifier>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    certificate: Cached<CertificateDer<'static>>,
    /// The operator port's certificates: with an Ed25519 signature, and with a P-256 one.
    operator_port: [Cached<Arc<CertifiedKey>>; 2],
    ecdsa_ca: OnceLock<CertificateDer<'static>>,
}

/// The state that decides which peers' connections may stay open.
#[derive(Debug, Default)]
struct Members {
    evicted: BTreeSet<NodeId>,
    /// For each node, the fingerprints of the currently trusted mesh keys with which it has authenticated.
    proven: BTreeMap<NodeId, BTreeSet<String>>,
    /// The nodes that had authenticated only with mesh keys that the last key change removed, and have not authenticated since.
    outdated: BTreeSet<NodeId>,
}

impl InForce {
    fn new(trust: FleetTrust, provider: &Arc<CryptoProvider>) -> Self {
        let mut roots = RootCertStore::empty();
        for ca in trust.authorities() {
            roots.add(ca.certificate().clone()).expect("a derived authority is a valid root");
        }
        let roots = Arc::new(roots);
        let server_verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider))
            .build()
            .expect("there is at least one root");
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider)).build().expect("there is at least one root");
        let (certificate, operator_port, ecdsa_ca) = (Cached::new(), [Cached::new(), Cached::new()], OnceLock::new());
        Self { trust, server_verifier, client_verifier, certificate, operator_port, ecdsa_ca }
    }

    fn certificate(&self, key: &NodeKey) -> CertificateDer<'static> {
        self.certificate.get(SystemTime::now(), |now| mint_for_mesh(&self.trust.current, key, now))
    }
}

impl MeshTls {
    /// Sets up TLS for the node that owns `key`, trusting the mesh keys in `trust`.
    ///
    /// # Panics
    /// Never: the derived authorities are valid roots.
    #[must_use]
    pub fn new(trust: FleetTrust, key: NodeKey) -> Self {
        let mut provider = super::cipher::tls_provider();
        // Prefer AES-128, as for client connections: it costs less than AES-256, and matches the strength of the nodes' Ed25519
        // keys.
        provider.cipher_suites.sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
        let provider = Arc::new(provider);
        let in_force = ArcSwap::from_pointee(InForce::new(trust, &provider));
        let signer =
            provider.key_provider.load_private_key(PrivateKeyDer::Pkcs8(key.pkcs8())).expect("a node key is an Ed25519 key");
        Self { key, signer, provider, in_force, members: watch::Sender::default(), sources: Sources::default() }
    }

    /// Replaces the trusted mesh keys. Connections stay open, except those of nodes that have not authenticated with any of the
    /// new keys.
    pub(crate) fn set_trust(&self, trust: FleetTrust) {
        let counts: BTreeSet<String> = trust.authorities().map(|ca| ca.fingerprint().to_owned()).collect();
        self.in_force.store(Arc::new(InForce::new(trust, &self.provider)));
        self.members.send_modify(|members| {
            members.proven.values_mut().for_each(|keys| keys.retain(|key| counts.contains(key)));
            members.outdated = members.proven.extract_if(.., |_, keys| keys.is_empty()).map(|(node, _)| node).collect();
        });
    }

    /// Whether `node` has authenticated with a certificate from `authority`, and that CA is still trusted here.
    pub(crate) fn has_shown(&self, node: NodeId, authority: &FleetCa) -> bool {
        self.members.borrow().proven.get(&node).is_some_and(|keys| keys.contains(authority.fingerprint()))
    }

    /// Tests whether `node` accepts a certificate from `authority`, by connecting to it with one.
    pub(crate) async fn is_taken_by(&self, node: NodeId, addr: &str, authority: &FleetCa) -> bool {
        let certificate = mint_for_mesh(authority, &self.key, SystemTime::now());
        let dialled = async {
            let socket = platform::connect(addr).await?;
            let (mut stream, _) = self.shake(socket, Some(node), Alpn::GRPC, certificate).await?;
            // In TLS 1.3, a rejection of the client certificate arrives only after the handshake. A gRPC server that accepts it
            // sends data first, so reading one byte distinguishes the two.
            Ok::<_, MeshTlsError>(stream.read_u8().await?)
        };
        matches!(within_deadline(dialled).await, Ok(Ok(_)))
    }

    /// This node, as its peers see it.
    #[must_use]
    pub const fn identity(&self) -> PeerIdentity {
        self.key.identity()
    }

    /// Fingerprint of the mesh key that this node mints its certificate from.
    pub(crate) fn fingerprint(&self) -> String {
        self.in_force.load().trust.current.fingerprint().to_owned()
    }

    /// The fleet CA's certificate, against which operators verify this node's operator port. It is not secret.
    #[must_use]
    pub fn ca_certificate(&self) -> CertificateDer<'static> {
        self.in_force.load().trust.current.certificate().clone()
    }

    /// As [`Self::ca_certificate`], for TLS libraries that refuse Ed25519.
    #[must_use]
    pub fn ecdsa_ca_certificate(&self) -> CertificateDer<'static> {
        let in_force = self.in_force.load();
        in_force.ecdsa_ca.get_or_init(|| in_force.trust.current.ecdsa().1).clone()
    }

    /// The certificate chain and key of the operator port, under the current fleet CA.
    #[must_use]
    pub fn server_certificate(&self, ecdsa_only: bool) -> Arc<CertifiedKey> {
        let in_force = self.in_force.load();
        let mint = |now| mint_for_operator_port(&in_force.trust.current, self.key.node_id(), ecdsa_only, now);
        in_force.operator_port[usize::from(ecdsa_only)].get(SystemTime::now(), mint)
    }

    /// Replaces the set of nodes that are refused although they hold the mesh key.
    pub fn set_evicted(&self, evicted: BTreeSet<NodeId>) {
        self.members.send_if_modified(|members| {
            let changed = members.evicted != evicted;
            members.evicted = evicted;
            changed
        });
    }

    /// Waits until the connections to `node` must close: it is evicted, or has authenticated only with mesh keys that are no
    /// longer trusted. Cancel safe.
    ///
    /// # Panics
    /// Never: `self` owns the sender of the watched channel.
    pub async fn evicted(&self, node: NodeId) {
        let must_leave = |members: &Members| members.evicted.contains(&node) || members.outdated.contains(&node);
        self.members.subscribe().wait_for(must_leave).await.expect("its sender is borrowed here");
    }

    /// Performs the server side of a TLS handshake on an accepted socket. `spoken` lists the protocols that this node supports.
    ///
    /// # Errors
    /// [`MeshTlsError`]; the socket is closed then.
    pub async fn accept(&self, socket: TcpStream, spoken: &[Alpn]) -> Result<(MeshStream, PeerIdentity, Alpn), MeshTlsError> {
        self.answer(Self::begin(socket).await?, spoken).await
    }

    /// Reads the TLS `ClientHello`, which names the requested protocol, from an accepted socket. Sends no reply yet.
    ///
    /// # Errors
    /// [`MeshTlsError`]; the socket is closed then.
    pub async fn begin(socket: TcpStream) -> Result<StartHandshake<TcpStream>, MeshTlsError> {
        Self::begin_on(socket).await
    }

    pub(crate) async fn begin_on<S: ByteStream>(socket: S) -> Result<StartHandshake<S>, MeshTlsError> {
        Ok(within_deadline(LazyConfigAcceptor::new(Acceptor::default(), socket)).await??)
    }

    /// Completes the server side of a handshake whose `ClientHello` has been read. Otherwise like [`Self::accept`].
    ///
    /// # Errors
    /// [`MeshTlsError`]; the socket is closed then.
    pub async fn answer(
        &self,
        begun: StartHandshake<TcpStream>,
        spoken: &[Alpn],
    ) -> Result<(MeshStream, PeerIdentity, Alpn), MeshTlsError> {
        let (stream, peer, alpn) = self.answer_on(begun, spoken).await?;
        if let Ok(source) = stream.get_ref().0.peer_addr() {
            self.sources.record(peer.node_id, source.ip());
        }
        Ok((stream, peer, alpn))
    }

    /// Calls `connect`, which must authenticate `node`, with `addr`. If `addr` is a host name and the attempt fails, also tries
    /// the IP address from which `node` last connected.
    ///
    /// # Errors
    /// The error of the attempt to connect to `addr`.
    pub async fn dial<T, F: Future<Output = Result<T, MeshTlsError>>>(
        &self,
        node: Option<NodeId>,
        addr: &str,
        connect: impl Fn(String) -> F,
    ) -> Result<T, MeshTlsError> {
        self.sources.dial(node, addr, connect).await
    }

    pub(crate) async fn answer_on<S: ByteStream>(
        &self,
        begun: StartHandshake<S>,
        spoken: &[Alpn],
    ) -> Result<(TlsStream<S>, PeerIdentity, Alpn), MeshTlsError> {
        let (issuer, evicted) = (Arc::new(OnceLock::new()), Arc::new(OnceLock::new()));
        let config = Arc::new(self.server_config(&issuer, &evicted, spoken));
        let stream = within_deadline(begun.into_stream(config)).await?.map_err(|error| match evicted.get() {
            Some(peer) => MeshTlsError::NotAllowed(*peer),
            None => self.explain(error, &issuer),
        })?;
        let peer = self.admit(stream.get_ref().1.peer_certificates())?;
        let agreed = stream.get_ref().1.alpn_protocol();
        let alpn = spoken.iter().find(|alpn| agreed == Some(alpn.0.as_bytes())).ok_or(MeshTlsError::Protocol)?;
        Ok((TlsStream::Server(stream), peer, *alpn))
    }

    /// Dials `addr` (HOST:PORT) with Nagle's algorithm off, and performs the client side of the handshake. If `expected` is set,
    /// any other node is rejected.
    ///
    /// # Errors
    /// [`MeshTlsError`].
    pub async fn connect(
        &self,
        addr: &str,
        expected: Option<NodeId>,
        alpn: Alpn,
    ) -> Result<(MeshStream, PeerIdentity), MeshTlsError> {
        let socket = within_deadline(causeway_dial::connect(addr)).await??;
        socket.set_nodelay(true)?;
        self.connect_over(socket, expected, alpn).await
    }

    /// Performs the client side of a handshake on a connected socket. If `expected` is set, any other node is rejected.
    ///
    /// # Errors
    /// [`MeshTlsError`]; the socket is closed then.
    pub async fn connect_over(
        &self,
        socket: TcpStream,
        expected: Option<NodeId>,
        alpn: Alpn,
    ) -> Result<(MeshStream, PeerIdentity), MeshTlsError> {
        let certificate = self.in_force.load().certificate(&self.key);
        self.shake(socket, expected, alpn, certificate).await
    }

    /// As [`Self::connect`], for the control plane's own connections.
    pub(crate) async fn connect_grpc(
        &self,
        addr: &str,
        expected: Option<NodeId>,
    ) -> Result<(TlsStream<Box<dyn ByteStream>>, PeerIdentity), MeshTlsError> {
        let connect = |addr: String| async move {
            let socket = within_deadline(platform::connect(&addr)).await??;
            let certificate = self.in_force.load().certificate(&self.key);
            self.shake(socket, expected, Alpn::GRPC, certificate).await
        };
        self.dial(expected, addr, connect).await
    }

    async fn shake<S: ByteStream>(
        &self,
        socket: S,
        expected: Option<NodeId>,
        alpn: Alpn,
        certificate: CertificateDer<'static>,
    ) -> Result<(TlsStream<S>, PeerIdentity), MeshTlsError> {
        let stream = self.handshake(socket, alpn, certificate).await?;
        let peer = self.admit(stream.get_ref().1.peer_certificates())?;
        match expected {
            Some(expected) if expected != peer.node_id => Err(MeshTlsError::WrongNode { expected, found: peer.node_id }),
            _ => Ok((TlsStream::Client(stream), peer)),
        }
    }

    /// Performs the client handshake. This verifies that the peer holds the mesh key, but does not check whether it is evicted.
    async fn handshake<S: ByteStream>(
        &self,
        socket: S,
        alpn: Alpn,
        certificate: CertificateDer<'static>,
    ) -> Result<tokio_rustls::client::TlsStream<S>, MeshTlsError> {
        let issuer = Arc::new(OnceLock::new());
        let connector = TlsConnector::from(Arc::new(self.client_config(&issuer, alpn, certificate)));
        let name = ServerName::try_from(MESH_SERVER_NAME).expect("the constant is a DNS name");
        let stream = within_deadline(connector.connect(name, socket)).await?.map_err(|error| self.explain(error, &issuer))?;
        if stream.get_ref().1.alpn_protocol() != Some(alpn.0.as_bytes()) {
            return Err(MeshTlsError::Protocol);
        }
        Ok(stream)
    }

    /// Connects to `addr` to learn whether the node there rejects this node's certificate, and returns its ID and reason if so.
    ///
    /// Returns `None` if the node is not the `expected` one. In TLS 1.3 the rejection arrives only after the handshake, where
    /// gRPC discards it.
    pub(crate) async fn refusal_at(&self, addr: &str, expected: Option<NodeId>) -> Option<(NodeId, MeshTlsError)> {
        let socket = within_deadline(platform::connect(addr)).await.ok()?.ok()?;
        let certificate = self.in_force.load().certificate(&self.key);
        // No data is sent, so it is safe to skip the check of whether this node has evicted the peer.
        let mut stream = self.handshake(socket, Alpn::GRPC, certificate).await.ok()?;
        let peer = identity_of(stream.get_ref().1.peer_certificates()?.first()?)?;
        if expected.is_some_and(|expected| expected != peer.node_id) {
            return None;
        }
        let error = within_deadline(stream.read_u8()).await.ok()?.err()?;
        Some((peer.node_id, self.explain(error, &SeenIssuer::default())))
    }

    fn presenting(&self, certificate: CertificateDer<'static>) -> Arc<SingleCertAndKey> {
        Arc::new(CertifiedKey::new(vec![certificate], Arc::clone(&self.signer)).into())
    }

    fn server_config(&self, issuer: &SeenIssuer, refused: &Arc<OnceLock<NodeId>>, spoken: &[Alpn]) -> ServerConfig {
        let in_force = self.in_force.load();
        let verifier = Arc::new(MemberVerifier {
            evicted: self.members.borrow().evicted.clone(),
            refused: Arc::clone(refused),
            inner: NamingVerifier { inner: Arc::clone(&in_force.client_verifier), issuer: Arc::clone(issuer) },
        });
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider has TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(self.presenting(in_force.certificate(&self.key)));
        config.alpn_protocols = spoken.iter().map(|alpn| alpn.0.into()).collect();
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config
    }

    fn client_config(&self, issuer: &SeenIssuer, alpn: Alpn, certificate: CertificateDer<'static>) -> ClientConfig {
        let inner = Arc::clone(&self.in_force.load().server_verifier);
        let verifier = Arc::new(NamingVerifier { inner, issuer: Arc::clone(issuer) });
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider has TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(self.presenting(certificate));
        config.alpn_protocols = vec![alpn.0.into()];
        config.resumption = rustls::client::Resumption::disabled();
        config
    }

    /// Turns the peer's verified certificate into an identity, refusing evicted nodes.
    fn admit(&self, certificates: Option<&[CertificateDer<'_>]>) -> Result<PeerIdentity, MeshTlsError> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "the peer's certificate is not a node certificate");
        let certificate = certificates.and_then(<[_]>::first).ok_or_else(malformed)?;
        let peer = identity_of(certificate).ok_or_else(malformed)?;
        let issuer = issuer_of(certificate).ok_or_else(malformed)?;
        let mut admitted = Err(MeshTlsError::NotAllowed(peer.node_id));
        self.members.send_if_modified(|members| {
            if members.evicted.contains(&peer.node_id) {
                return false;
            }
            // The keys may have changed since the handshake began.
            if !self.in_force.load().trust.authorities().any(|ca| ca.fingerprint() == issuer) {
                admitted = Err(MeshTlsError::WrongMeshKey { theirs: Some(issuer), ours: self.fingerprint() });
                return false;
            }
            if members.proven.len() >= OWNERS_MAX && !members.proven.contains_key(&peer.node_id) {
                return false;
            }
            admitted = Ok(peer);
            members.outdated.remove(&peer.node_id);
            members.proven.entry(peer.node_id).or_default().insert(issuer)
        });
        admitted
    }

    fn explain(&self, error: io::Error, issuer: &SeenIssuer) -> MeshTlsError {
        let ours = || self.fingerprint();
        let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
            return MeshTlsError::Io(error);
        };
        match tls {
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                MeshTlsError::WrongMeshKey { theirs: issuer.get().cloned(), ours: ours() }
            }
            rustls::Error::AlertReceived(AlertDescription::UnknownCA) => {
                MeshTlsError::WrongMeshKey { theirs: None, ours: ours() }
            }
            rustls::Error::AlertReceived(AlertDescription::CertificateRevoked) => {
                MeshTlsError::NotAllowed(self.identity().node_id)
            }
            rustls::Error::InvalidCertificate(
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. },
            )
            | rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => MeshTlsError::CertificateTime,
            rustls::Error::NoApplicationProtocol | rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol) => {
                MeshTlsError::Protocol
            }
            _ => MeshTlsError::Io(error),
        }
    }
}

async fn within_deadline<T>(work: impl Future<Output = T>) -> Result<T, MeshTlsError> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, work).await.map_err(|_| MeshTlsError::Timeout)
}

/// The identity in a node certificate, derived from its Ed25519 key. `None` unless the certificate's URI names the same node ID.
fn identity_of(certificate: &[u8]) -> Option<PeerIdentity> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let public_key: [u8; 32] = parsed.public_key().subject_public_key.data.as_ref().try_into().ok()?;
    let identity = PeerIdentity::of_public_key(public_key);
    let expected = format!("causeway://node/{}", identity.node_id);
    let names = parsed.subject_alternative_name().ok()??;
    names.value.general_names.iter().any(|name| matches!(name, GeneralName::URI(uri) if *uri == expected)).then_some(identity)
}

#[cfg(test)]
mod tests;

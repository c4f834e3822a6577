//! Somebody with a certificate, who connects to others.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::tx3::{Address, CertDigest, Place, Stack};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::dial::{addresses, dial};
use super::error::ConnectError;
use super::identity::Identity;
use super::profile::{Admitted, SERVER_NAME, TlsProfile, has_no_service, wrong_peer};
use super::stream::Stream;

/// The time limit of [`Peer::connect`], for all hosts of an address together.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

const NOT_THERE: &str = "no such target is registered, or it did not respond in time";
const NOT_SPOKEN: &str = "it does not support tx3, or accepts no connections";

/// A tx3 endpoint that can open and accept connections. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Peer {
    pub(super) profile: TlsProfile,
    pub(super) admitted: Admitted,
    /// The services that it offers by name.
    pub(super) services: Arc<[String]>,
}

impl Peer {
    /// Creates a peer with the given identity.
    ///
    /// Anyone who knows its address may connect, unless restricted with [`Self::admit`].
    ///
    /// # Errors
    ///
    /// Returns [`ConnectError::Settings`] if rustls rejects the certificate.
    pub fn new(identity: Identity) -> Result<Self, ConnectError> {
        let profile = TlsProfile::new(identity);
        profile.server(Admitted::Everybody, &[])?;
        Ok(Self { profile, admitted: Admitted::Everybody, services: Arc::default() })
    }

    /// Accepts connections only from peers with these certificate digests. Others fail the TLS handshake.
    #[must_use]
    pub fn admit(self, peers: impl IntoIterator<Item = CertDigest>) -> Self {
        let these: BTreeSet<_> = peers.into_iter().collect();
        Self { admitted: Admitted::These(Arc::new(these)), ..self }
    }

    /// Offers named services under one address. Initiators select one with ALPN, and [`Stream::service`] returns it.
    ///
    /// Initiators that request no service are also accepted.
    #[must_use]
    pub fn offer<'a>(self, services: impl IntoIterator<Item = &'a str>) -> Self {
        Self { services: services.into_iter().map(str::to_owned).collect(), ..self }
    }

    /// Returns the certificate digest that identifies this peer.
    #[must_use]
    pub const fn digest(&self) -> CertDigest {
        self.profile.identity().digest()
    }

    /// Connects to the peer at `address`, trying its hosts in order for at most [`CONNECT_TIMEOUT`].
    ///
    /// The peer's certificate is verified before any application data is sent.
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if no host leads to the peer. If the peer does not admit this one, the error appears
    /// only on the first read from the stream.
    pub async fn connect(&self, address: &Address) -> Result<Stream, ConnectError> {
        self.connect_to(address, None, CONNECT_TIMEOUT).await
    }

    /// Like [`Self::connect`], but with an optional service name and a custom time limit.
    ///
    /// # Errors
    ///
    /// Returns [`ConnectError::NoService`] if the peer does not offer the service, or the errors of [`Self::connect`].
    pub async fn connect_to(&self, address: &Address, service: Option<&str>, limit: Duration) -> Result<Stream, ConnectError> {
        let wanted = service.map(str::as_bytes);
        let config = self.profile.client(address.digest.ok_or(ConnectError::NoDigest)?, wanted.as_slice())?;
        let digest = address.digest.as_ref().map_or(&[][..], |digest| digest.as_bytes());
        let connect = async {
            let mut failed = ConnectError::NoRelay;
            for place in address.places() {
                let (opening, hint) = match place.stack {
                    Stack::Direct => (&[][..], NOT_SPOKEN),
                    Stack::Relay => (digest, NOT_THERE),
                };
                match connect_place(place, opening, &config, hint).await {
                    // Who offers none by name takes no notice.
                    Ok((tls, _)) if tls.get_ref().1.alpn_protocol() != wanted => return Err(ConnectError::NoService),
                    Ok((tls, addr)) => return Stream::new(tls.into()).ok_or(ConnectError::Closed { addr, hint }),
                    Err(error) => failed = error,
                }
            }
            Err(failed)
        };
        timeout(limit, connect).await.unwrap_or(Err(ConnectError::Timeout(limit)))
    }
}

/// TLS with whoever answers at a place, after `opening` in the clear. The addresses of its name are tried in order until TCP connects.
pub(super) async fn connect_place(
    place: &Place,
    opening: &[u8],
    config: &Arc<ClientConfig>,
    hint: &'static str,
) -> Result<(TlsStream<TcpStream>, SocketAddr), ConnectError> {
    let mut failed = ConnectError::NoRelay;
    for addr in addresses(place).await? {
        let mut socket = match dial(addr).await {
            Ok(socket) => socket,
            Err(error) => {
                failed = error;
                continue;
            }
        };
        let handshake = async {
            socket.write_all(opening).await?;
            let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
            TlsConnector::from(Arc::clone(config)).connect(name, socket).await
        };
        return match handshake.await {
            Ok(tls) => Ok((tls, addr)),
            Err(error) => Err(failed_handshake(error, addr, hint)),
        };
    }
    Err(failed)
}

pub(super) fn failed_handshake(source: io::Error, addr: SocketAddr, hint: &'static str) -> ConnectError {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match wrong_peer(&source) {
        Some(wrong) => wrong.into(),
        None if has_no_service(&source) => ConnectError::NoService,
        None if matches!(source.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => ConnectError::Closed { addr, hint },
        None => ConnectError::Tls { addr, source },
    }
}

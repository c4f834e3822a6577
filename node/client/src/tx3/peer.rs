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
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::dial::{Dialed, Hop, Keepalive, Link, first_success};
use super::error::ConnectError;
use super::identity::Identity;
use super::options::Options;
use super::profile::{Admitted, SERVER_NAME, TlsProfile, has_no_service, wrong_peer};
use super::relays::Relays;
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
    pub(super) preferred: Arc<[String]>,
    pub(super) options: Arc<Options>,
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
        Ok(Self {
            profile,
            admitted: Admitted::Everybody,
            services: Arc::default(),
            preferred: Arc::default(),
            options: Arc::default(),
        })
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

    /// Connects to the peer at `address`, trying its hosts in order for at most [`CONNECT_TIMEOUT`]. A host that does not
    /// respond delays the next one by two seconds.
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
        let stream = self.connect_offering(address, service.as_slice(), limit).await?;
        // A peer without named services ignores the name.
        if stream.service() == service { Ok(stream) } else { Err(ConnectError::NoService) }
    }

    /// Connects with several ALPN names. [`Stream::service`] returns the one that the peer chose, if any.
    #[doc(hidden)]
    pub async fn connect_offering(&self, address: &Address, names: &[&str], limit: Duration) -> Result<Stream, ConnectError> {
        let digest = address.digest.ok_or(ConnectError::NoDigest)?;
        let config = &self.profile.client(digest, &names.iter().map(|name| name.as_bytes()).collect::<Vec<_>>())?;
        let attempt = |hop: Hop| async move {
            let (opening, hint) = match hop.place.stack {
                Stack::Direct => (&[][..], NOT_SPOKEN),
                Stack::Relay => (&digest.as_bytes()[..], NOT_THERE),
            };
            let Dialed { link, addr, .. } = self.options.dial(&hop, Keepalive::DATA, false).await?;
            let tls = handshake(link, opening, config).await.map_err(|error| failed_handshake(error, addr, hint))?;
            self.options.relays.iter().for_each(|relays| relays.set_working(&hop.place));
            Stream::new(tls.into()).ok_or(ConnectError::Closed { addr, hint })
        };
        let try_all = |places: &[Place]| first_success(self.options.hops(places).into_iter().map(attempt).collect::<Vec<_>>());
        let connect = async {
            let Some(relays) = &self.options.relays else { return try_all(address.places()).await };
            // Measuring takes round trips, so the likeliest relay gets a head start.
            let mut likeliest = relays.all();
            let others = likeliest.split_off(likeliest.len().min(1));
            let try_nearest = |places| async move { try_all(&self.options.nearest(relays, places).await).await };
            first_success([try_nearest(likeliest), try_nearest(others)]).await
        };
        timeout(limit, connect).await.unwrap_or(Err(ConnectError::Timeout(limit)))
    }

    /// Sets how relays are reached.
    #[doc(hidden)]
    #[must_use]
    pub fn with_options(self, options: Options) -> Self {
        Self { options: Arc::new(options), ..self }
    }

    pub(crate) fn relays(&self) -> Option<&Relays> {
        self.options.relays.as_deref()
    }

    /// Selects the first of these ALPN names that an initiator offers. Other initiators are treated as before.
    #[doc(hidden)]
    #[must_use]
    pub fn prefer(self, names: impl IntoIterator<Item = String>) -> Self {
        Self { preferred: names.into_iter().collect(), ..self }
    }
}

/// Sends `opening` in the clear, and then performs the TLS handshake.
pub(super) async fn handshake(mut link: Link, opening: &[u8], config: &Arc<ClientConfig>) -> io::Result<TlsStream<Link>> {
    link.write_all(opening).await?;
    let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
    TlsConnector::from(Arc::clone(config)).connect(name, link).await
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

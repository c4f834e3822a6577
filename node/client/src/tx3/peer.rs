//! A tx3 peer: an identity with its settings, and its outgoing connections.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::tx3::{Address, CertDigest, Place, Stack};
use futures::future::Either;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::dial::{Dialed, Hop, Keepalive, Link, first_success};
use super::error::ConnectError;
use super::identity::Identity;
use super::options::Options;
use super::profile::{Admitted, SERVER_NAME, TlsProfile, has_no_service, wrong_peer};
use super::relays::{Relays, SEARCH_INTERVAL, SETTLE_TIME};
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
    /// The named services that the peer offers.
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
            let dialed = self.options.dial(&hop, Keepalive::DATA, false).await?;
            self.call(hop.place, dialed, digest, config).await
        };
        let try_all = |places: &[Place]| first_success(self.options.hops(places).into_iter().map(attempt).collect::<Vec<_>>());
        let connect = async {
            let Some(relays) = &self.options.relays else { return try_all(address.places()).await };
            let try_nearest = |places| async move { try_all(&self.options.nearest(relays, places).await).await };
            // Ranking the relays takes round trips, so the one that is most likely to work is tried first, without waiting for
            // that.
            let mut places = relays.all().into_iter();
            let likeliest = Hop { place: places.next().ok_or(ConnectError::NoRelay)?, is_websocket: true, pinned: None };
            let try_likeliest = async {
                let dialed = self.options.dial(&likeliest, Keepalive::DATA, false).await?;
                if dialed.condition.is_throttled {
                    drop(dialed);
                    return try_nearest(relays.all()).await;
                }
                self.call(likeliest.place.clone(), dialed, digest, config).await
            };
            first_success([Either::Left(Box::pin(try_likeliest)), Either::Right(try_nearest(places.collect()))]).await
        };
        timeout(limit, connect).await.unwrap_or(Err(ConnectError::Timeout(limit)))
    }

    /// Asks for the peer `digest` on a new connection to `place`.
    async fn call(
        &self,
        place: Place,
        dialed: Dialed,
        digest: CertDigest,
        config: &Arc<ClientConfig>,
    ) -> Result<Stream, ConnectError> {
        let Dialed { link, addr, condition, .. } = dialed;
        let (opening, hint) = match place.stack {
            Stack::Direct => (&[][..], NOT_SPOKEN),
            Stack::Relay => (&digest.as_bytes()[..], NOT_THERE),
        };
        let tls = handshake(link, opening, config).await.map_err(|error| match failed_handshake(error, addr, hint) {
            ConnectError::Closed { .. } if condition.is_cut_off || condition.lacks_links => {
                ConnectError::CutOff { relay: place.clone(), condition }
            }
            error => error,
        })?;
        if let Some(relays) = self.relays() {
            relays.set_working(&place);
            relays.report_throttle(&place, condition);
        }
        Stream::new(tls.into()).ok_or(ConnectError::Closed { addr, hint })
    }

    /// Waits until a relay without faults answers. Never returns unless the last connection went through a throttled relay.
    pub(crate) async fn until_faster_relay(&self) {
        let Some(relays) = self.relays().filter(|relays| relays.is_throttled()) else { return pending().await };
        sleep(SETTLE_TIME).await;
        loop {
            let places = self.options.nearest(relays, relays.all()).await;
            if places.first().and_then(|best| relays.probed(best)).is_some_and(|condition| condition.is_good()) {
                return;
            }
            sleep(SEARCH_INTERVAL).await;
        }
    }

    /// Sets how relays are reached.
    #[doc(hidden)]
    #[must_use]
    pub fn with_options(self, options: Options) -> Self {
        Self { options: Arc::new(options), ..self }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn relays(&self) -> Option<&Relays> {
        self.options.relays.as_deref()
    }

    /// Makes the handshake select the first of these ALPN names that an initiator offers. An initiator that offers none of them
    /// selects among the named services as usual.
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

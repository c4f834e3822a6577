//! Accepts incoming connections, directly or through a registration at a relay.

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use causeway_proto::tx3::{Address, Place, Stack, Token};
use futures::future::BoxFuture;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use tokio_util::either::Either;

use super::dial::{Dialed, Hop, Keepalive, Link, plain_link};
use super::error::{ConnectError, LostReason};
use super::peer::{Peer, failed_handshake};
use super::registered::{Former, Registered};
use super::stream::Stream;
use crate::backoff::{STABLE_AFTER, backoff};
use crate::tls::offers_alpn;

/// Timeout for accepting a connection, including the TLS handshake.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(20);

/// Pause before registering again after another process with the same certificate took over. Without it, the two would
/// displace each other constantly.
const REPLACED_PAUSE: Duration = Duration::from_secs(60);

/// Pause after a failed `accept`. The process may be out of file descriptors.
const LISTEN_PAUSE: Duration = Duration::from_millis(100);

/// How many times a target dials the relay over WebSocket to pick up a waiting initiator. A load balancer may send the connection
/// to a node that has just stopped, or that cannot forward it.
const CLAIM_ATTEMPTS: u32 = 3;

const GONE: &str = "the initiator disconnected or timed out";

/// An event of an [`Inbound`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// Another peer wants to connect.
    Incoming(Caller),
    /// The registration at the relay was lost, or an attempt to restore it failed. Open streams are not affected.
    Lost {
        /// Why the peer is not registered.
        why: LostReason,
        /// The delay before the next attempt.
        retry_in: Duration,
    },
    /// The registration was restored, with the same address.
    Regained,
}

/// A source of incoming connections, from [`Peer::bind`] or [`Peer::listen`].
///
/// A relay registration is maintained only while [`Self::recv`] is polled. It is restored automatically, with backoff,
/// after a lost connection.
#[derive(Debug)]
pub struct Inbound {
    peer: Peer,
    address: Address,
    source: Source,
}

#[derive(Debug)]
enum Source {
    Direct(TcpListener),
    Relay(Registration),
}

impl Peer {
    /// Registers at a relay, so that other peers can connect to [`Inbound::address`].
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if the first attempt fails. Later failures are reported as [`Event::Lost`].
    pub async fn bind(&self, relay: &Address) -> Result<Inbound, ConnectError> {
        let (registered, former) = Box::pin(Registered::new(self.clone(), relay.clone())).await?;
        let state = State::Registered { registered, since: Instant::now() };
        let source = Source::Relay(Registration { relay: relay.clone(), state, failures: 0, former });
        Ok(Inbound { peer: self.clone(), address: relay.with_digest(self.digest()), source })
    }

    /// Listens for direct connections on a local address. `host` is the name or IP address that other peers connect to.
    ///
    /// # Errors
    ///
    /// Returns [`ConnectError::Listen`] if binding fails, or [`ConnectError::Resolve`] if `host` is invalid.
    pub async fn listen(&self, listen: SocketAddr, host: &str) -> Result<Inbound, ConnectError> {
        let failed = |source| ConnectError::Listen { addr: listen, source };
        let listener = TcpListener::bind(listen).await.map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        let no_host = |error| ConnectError::Resolve { host: host.to_owned(), source: std::io::Error::other(error) };
        let place = Place::new(Stack::Direct, host, port).map_err(no_host)?;
        let address = Address::new(Some(self.digest()), place);
        Ok(Inbound { peer: self.clone(), address, source: Source::Direct(listener) })
    }
}

impl Inbound {
    /// Returns the address that other peers connect to. It does not change after a reconnection.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Replaces `self` with `next`.
    ///
    /// An old registration stays open if its relay is cut off from the fleet, because some published addresses may list no other
    /// relay.
    #[doc(hidden)]
    pub fn replace(&mut self, next: Self) {
        let Source::Relay(mut old) = std::mem::replace(self, next).source else { return };
        if let Source::Relay(new) = &mut self.source {
            old.former.keep_cut_off(old.state.into_registered());
            let later = std::mem::replace(&mut new.former, old.former);
            new.former.merge(later);
        }
    }

    /// Waits for the next event. This method is cancel safe.
    pub async fn recv(&mut self) -> Event {
        match &mut self.source {
            Source::Relay(registration) => registration.next(&self.peer).await,
            Source::Direct(listener) => loop {
                match listener
                    .accept()
                    .await
                    .and_then(|(socket, origin)| Keepalive::DATA.apply(&socket).map(|()| (socket, origin)))
                {
                    Ok((socket, origin)) => {
                        let origin = SocketAddr::new(origin.ip().to_canonical(), origin.port());
                        return Event::Incoming(Caller {
                            peer: self.peer.clone(),
                            origin: Some(origin),
                            way: Way::Direct(socket),
                        });
                    }
                    Err(_) => sleep(LISTEN_PAUSE).await,
                }
            },
        }
    }
}

#[derive(Debug)]
struct Registration {
    relay: Address,
    state: State,
    /// Consecutive failed attempts and short-lived registrations.
    failures: u32,
    former: Former,
}

enum State {
    Registered { registered: Box<Registered>, since: Instant },
    Waiting(Pin<Box<Sleep>>),
    Registering(BoxFuture<'static, Result<(Box<Registered>, Former), ConnectError>>),
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Registered { .. } => "registered",
            Self::Waiting(_) => "waiting",
            Self::Registering(_) => "registering",
        })
    }
}

impl State {
    fn into_registered(self) -> Option<Box<Registered>> {
        match self {
            Self::Registered { registered, .. } => Some(registered),
            Self::Waiting(_) | Self::Registering(_) => None,
        }
    }
}

impl Registration {
    async fn next(&mut self, peer: &Peer) -> Event {
        loop {
            match &mut self.state {
                State::Registered { registered, since } => {
                    let why = match registered.next(&mut self.former).await {
                        Ok((hop, notice)) => {
                            let way = Way::Relay { hop, token: notice.token };
                            return Event::Incoming(Caller { peer: peer.clone(), origin: notice.origin, way });
                        }
                        Err(why) => why,
                    };
                    if since.elapsed() >= STABLE_AFTER {
                        self.failures = 0;
                    }
                    return self.lost(why);
                }
                State::Waiting(pause) => {
                    pause.as_mut().await;
                    self.state = State::Registering(Box::pin(Registered::new(peer.clone(), self.relay.clone())));
                }
                State::Registering(attempt) => match attempt.await {
                    Ok((registered, former)) => {
                        self.former.merge(former);
                        self.state = State::Registered { registered, since: Instant::now() };
                        return Event::Regained;
                    }
                    Err(error) => return self.lost(error.into()),
                },
            }
        }
    }

    fn lost(&mut self, why: LostReason) -> Event {
        self.failures = self.failures.saturating_add(1);
        let jitter = rand::random_range(0.5..1.5);
        let retry_in = match why {
            LostReason::Refused(causeway_proto::tx3::RefusalCode::REPLACED) => REPLACED_PAUSE.mul_f64(jitter),
            _ => backoff(self.failures, jitter),
        };
        let ended = std::mem::replace(&mut self.state, State::Waiting(Box::pin(sleep(retry_in))));
        self.former.keep_cut_off(ended.into_registered());
        Event::Lost { why, retry_in }
    }
}

/// An incoming connection that has not been accepted yet.
///
/// Dropping it leaves a relayed initiator waiting until the relay's timeout.
#[derive(Debug)]
pub struct Caller {
    peer: Peer,
    origin: Option<SocketAddr>,
    way: Way,
}

#[derive(Debug)]
enum Way {
    Direct(TcpStream),
    Relay { hop: Hop, token: Token },
}

impl Caller {
    /// Returns the initiator's address, if known. Relays built on the upstream `tx3` crate do not report it.
    #[must_use]
    pub const fn origin(&self) -> Option<SocketAddr> {
        self.origin
    }

    /// Accepts the connection and performs the TLS handshake.
    ///
    /// This takes several round trips, so run it in its own task and keep polling [`Inbound::recv`].
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if the initiator disconnects, times out or is not [admitted](Peer::admit).
    pub async fn accept(self) -> Result<Stream, ConnectError> {
        timeout(ACCEPT_TIMEOUT, self.connect()).await.unwrap_or(Err(ConnectError::Timeout(ACCEPT_TIMEOUT)))
    }

    async fn connect(self) -> Result<Stream, ConnectError> {
        let (start, addr) = match self.way {
            Way::Direct(socket) => {
                read_hello(plain_link(Either::Left(socket)), self.origin.unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], 0))))
                    .await?
            }
            Way::Relay { hop, token } => {
                let mut attempts = if hop.is_websocket { CLAIM_ATTEMPTS } else { 1 };
                loop {
                    match claim(&self.peer, &hop, &token).await {
                        Err(_) if attempts > 1 => attempts -= 1,
                        claimed => break claimed?,
                    }
                }
            }
        };
        let failed = |error| failed_handshake(error, addr, GONE);
        let is_offered = |name: &&String| offers_alpn(&start.client_hello(), name.as_bytes());
        let names = self.peer.preferred.iter().find(is_offered).map_or(&*self.peer.services, std::slice::from_ref);
        let config =
            self.peer.profile.server(self.peer.admitted.clone(), &names.iter().map(String::as_bytes).collect::<Vec<_>>())?;
        let tls = start.into_stream(config).await.map_err(failed)?;
        Stream::new(tls.into()).ok_or(ConnectError::Closed { addr, hint: GONE })
    }
}

/// Connects to the initiator that waits for `token`.
async fn claim(peer: &Peer, hop: &Hop, token: &Token) -> Result<(StartHandshake<Link>, SocketAddr), ConnectError> {
    let Dialed { mut link, addr, .. } = peer.options.dial(hop, Keepalive::DATA, false).await?;
    let sent = async {
        link.write_all(token.expose_bytes()).await?;
        link.flush().await
    };
    sent.await.map_err(|error| failed_handshake(error, addr, GONE))?;
    read_hello(link, addr).await
}

async fn read_hello(link: Link, addr: SocketAddr) -> Result<(StartHandshake<Link>, SocketAddr), ConnectError> {
    let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), link).await;
    Ok((start.map_err(|error| failed_handshake(error, addr, GONE))?, addr))
}

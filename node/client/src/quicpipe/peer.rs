//! A quicpipe peer: one socket that stays registered at a relay, and the QUIC connections that run over it.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_proto::quicpipe::packet::pack_first;
use causeway_proto::quicpipe::registration::Registered;
use causeway_proto::quicpipe::{Destination, PeerKey, RegistrationId};
use quinn::{ClientConfig, Connection, ConnectionError, Incoming, RecvStream, SendStream, ServerConfig, TokioRuntime};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::builder::PeerBuilder;
use super::direct::Search;
use super::ids::Ids;
use super::keeper::Keeper;
use super::paths::Paths;
use super::register::{RegisterError, Registrar};
use super::socket::{Batch, Inbox, Port};
use super::way::{FirstId, RelaySocket};
use crate::endpoint::Endpoint;
use crate::sender::Sender;
use crate::tls::Trust;

/// Pause after a failed read from the socket.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// A connection to another peer failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The connection could not be started, for example because the name is invalid.
    #[error(transparent)]
    Setup(#[from] quinn::ConnectError),
    /// The other peer did not respond, or the TLS handshake failed.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
}

impl PeerBuilder {
    /// Registers at the first relay that accepts the peer, and renews the registration in the background.
    ///
    /// The tasks run on `tasks` until the peer is dropped or `cancel` is cancelled.
    ///
    /// # Errors
    ///
    /// Returns the [`RegisterError`] of the first relay if all relays fail.
    pub async fn register(self, tasks: &TaskTracker, cancel: &CancellationToken) -> Result<Peer, RegisterError> {
        let trust = self.trust.clone().map_or_else(Trust::system, Ok)?;
        let cancel = cancel.child_token();
        let guard = cancel.clone().drop_guard();
        let io = |source| RegisterError::Socket { relay: self.relays[0].name.clone(), source };
        let port = Arc::new(bind().and_then(Port::new).map_err(io)?);
        let [to_relay, to_peers] = [(); 2].map(|()| Arc::new(Inbox::new(Arc::clone(&port))));
        // Keep reading after cancellation, to receive the response to the request that unregisters the peer.
        let reading = CancellationToken::new();
        let until_left = reading.clone().drop_guard();
        let paths = Arc::new(Paths::default());
        tasks.spawn(read(port, Arc::clone(&to_relay), Arc::clone(&to_peers), Arc::clone(&paths), reading));

        let to_relay =
            quinn::Endpoint::new_with_abstract_socket(Ids::for_relay().endpoint(), None, to_relay, Arc::new(TokioRuntime));
        let registrar = Registrar::new(to_relay.map_err(io)?, &trust, self.token.clone(), self.certificate.clone())?;
        let ids = Ids::for_peers(self.key.clone());
        let mut keeper = Keeper { registrar, ids, setup: self, at: 0 };
        let (relay, told) = keeper.register().await?;
        let relay_socket = Arc::new(RelaySocket::new(to_peers, relay, paths));
        let socket: Arc<RelaySocket> = Arc::clone(&relay_socket);
        let endpoint = quinn::Endpoint::new_with_abstract_socket(keeper.ids.endpoint(), None, socket, Arc::new(TokioRuntime));
        let endpoint = endpoint.map_err(|source| RegisterError::Socket { relay: keeper.setup.relays[0].name.clone(), source })?;
        let (key, ids, told) = (keeper.setup.key.clone(), keeper.ids.clone(), watch::Sender::new(told));
        let peer =
            Peer { endpoint, relay_socket: Arc::clone(&relay_socket), key, ids, told: told.subscribe(), _until_dropped: guard };
        tasks.spawn(async move {
            let _until_left = until_left;
            cancel.run_until_cancelled(keeper.keep(&relay_socket, told)).await;
            keeper.leave(&relay_socket).await;
        });
        Ok(peer)
    }
}

/// Binds a dual-stack socket, or an IPv4 socket on a host without IPv6.
fn bind() -> io::Result<std::net::UdpSocket> {
    let dual = || {
        let socket = Socket::new(Domain::IPV6, Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_only_v6(false)?;
        socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into())?;
        Ok(socket.into())
    };
    dual().or_else(|_: io::Error| std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))
}

/// Reads the socket, and dispatches each datagram to the endpoint for relays, the endpoint for peers, or the path
/// searches.
async fn read(port: Arc<Port>, to_relay: Arc<Inbox>, to_peers: Arc<Inbox>, paths: Arc<Paths>, cancel: CancellationToken) {
    let mut batch = Batch::default();
    while let Some(read) = cancel.run_until_cancelled(port.receive(&mut batch)).await {
        if read.is_err() {
            sleep(ERROR_PAUSE).await;
            continue;
        }
        for run in batch.runs() {
            match run.to {
                Ok(Destination::Relay) => to_relay.put(&run),
                Ok(Destination::Peer(_)) => to_peers.put(&run),
                Err(_) => {
                    run.bytes.chunks(run.each).for_each(|datagram| paths.take(datagram, run.meta.addr));
                    true
                }
            };
        }
        tokio::task::coop::consume_budget().await;
    }
}

/// A QUIC endpoint that is registered at a relay. Its connections stop working when it is dropped.
///
/// A peer detects a lost registration only when its packets go unanswered. Enable
/// [`quinn::TransportConfig::keep_alive_interval`] on one side of each connection.
pub struct Peer {
    endpoint: quinn::Endpoint,
    relay_socket: Arc<RelaySocket>,
    key: PeerKey,
    ids: Ids,
    told: watch::Receiver<Registered>,
    _until_dropped: DropGuard,
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peer").field("registered", &*self.told.borrow()).finish_non_exhaustive()
    }
}

impl Peer {
    /// Returns a builder for a peer that registers at `relay`, the quicpipe listener of a node.
    #[must_use]
    pub fn at(relay: Endpoint) -> PeerBuilder {
        PeerBuilder::at(relay)
    }

    /// Returns the registration ID, which operators see and other peers can pass to [`PeerBuilder::only`].
    #[must_use]
    pub fn registration(&self) -> RegistrationId {
        self.key.registration()
    }

    /// Returns the relay's response to the latest registration.
    #[must_use]
    pub fn registered(&self) -> Registered {
        self.told.borrow().clone()
    }

    /// Connects to a peer whose certificate is valid for `name`.
    ///
    /// `carry` must deliver each initial datagram unchanged to the other peer's [`Self::take_first`], by any means.
    /// There are usually two, and they are retransmitted until the peer responds. All later packets go through the
    /// relay.
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if the handshake fails or the peer does not respond within the `max_idle_timeout` of
    /// `config`.
    pub async fn connect<Carried: Future<Output = ()>>(
        &self,
        mut config: ClientConfig,
        name: &str,
        mut carry: impl FnMut(Bytes) -> Carried,
    ) -> Result<Connection, ConnectError> {
        let id: FirstId = rand::random();
        config.initial_dst_cid_provider(Arc::new(move || quinn::ConnectionId::new(&id)));
        let mut call = self.relay_socket.call(id);
        let mut connecting = self.endpoint.connect_with(config, self.relay_socket.alias(), name)?;
        loop {
            tokio::select! {
                connected = &mut connecting => return Ok(connected?),
                Some(datagram) = call.first.recv() => carry(datagram).await,
            }
        }
    }

    /// Like [`Self::connect`], but sends the initial datagrams to the DERP client `to`.
    ///
    /// The other peer must pass its DERP packets to [`Self::take_first_of_derp`].
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Self::connect`].
    pub async fn connect_by_derp(
        &self,
        config: ClientConfig,
        name: &str,
        derp: &Sender,
        to: &NodePublic,
    ) -> Result<Connection, ConnectError> {
        let carry = async |datagram: Bytes| {
            // QUIC retransmits lost datagrams.
            drop(derp.send(to, &pack_first(&datagram)).await);
        };
        self.connect(config, name, carry).await
    }

    /// Enables incoming connections with the given configuration.
    pub fn serve(&self, config: ServerConfig) {
        self.endpoint.set_server_config(Some(config));
    }

    /// Processes an initial datagram that an initiator delivered out of band.
    pub fn take_first(&self, datagram: &[u8]) {
        self.relay_socket.take_first(datagram);
    }

    /// Processes a DERP packet if it contains an initial datagram. Returns `false` for any other packet.
    pub fn take_first_of_derp(&self, packet: &[u8]) -> bool {
        let first = causeway_proto::quicpipe::packet::unpack_first(packet);
        first.inspect(|datagram| self.take_first(datagram)).is_some()
    }

    /// Waits for an incoming connection. Returns `None` once the endpoint is closed.
    pub async fn accept(&self) -> Option<Incoming> {
        self.endpoint.accept().await
    }

    /// Moves `connection` to a direct path whenever one works, and back to the relay when it fails.
    ///
    /// Both peers must call this with the two ends of a bidirectional stream that carries nothing else. They exchange
    /// their socket addresses over it and probe them (UDP hole punching), so each learns the other's IP addresses.
    /// `told` is called on each change with the peer's direct address, or with `None` for the relay.
    ///
    /// Returns when the connection or the stream closes. If the future is dropped, the connection continues through the
    /// relay.
    pub async fn go_direct(
        &self,
        connection: &Connection,
        (send, receive): (SendStream, RecvStream),
        told: impl FnMut(Option<SocketAddr>),
    ) {
        let mut search = Search::new(&self.relay_socket, &self.ids, self.told.clone(), told);
        tokio::select! {
            _ = connection.closed() => {}
            _ = search.run(connection.side().is_client(), send, receive) => {}
        }
    }
}

//! Subscribes to the list of clients that are connected to a DERP server, as mesh peers and monitors do (`clients.md` section 4).

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derp::frame::{PeerGoneReason, PresentFlags};
use causeway_proto::key::NodePublic;
use futures::future::BoxFuture;
use tokio::time::{Sleep, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::backoff::RESTART_WAIT_MAX;
use crate::builder::{ClientBuilder, Server};
use crate::connection::{Connection, Event};
use crate::error::{ConfigError, ConnectError, ConnectionError};
use crate::sender::Sender;
use crate::shared::ConnectionInfo;

/// The delay before a [`Watch`] reconnects, unless a restarting server requested another delay.
pub const WATCH_RETRY: Duration = Duration::from_secs(5);

/// The maximum number of clients that a [`Watch`] tracks. Exceeding it is a [`WatchFailure::TooManyPeers`].
pub const WATCHED_PEERS_MAX: usize = 1 << 20;

/// An event of a [`Watch`].
#[derive(Debug)]
#[non_exhaustive]
pub enum WatchEvent {
    /// The watch connected. A [`WatchEvent::Present`] follows for each client of the node, including the watcher.
    Connected {
        /// Information about the connection.
        info: Box<ConnectionInfo>,
        /// The connection's sender, for example to forward packets. Valid until the next [`WatchEvent::Failed`].
        sender: Sender,
    },
    /// A client is connected.
    ///
    /// Reported for each connection of the client, so these events do not pair up with [`WatchEvent::Gone`].
    Present {
        /// The client's public key.
        peer: NodePublic,
        /// The client's address, if the server reports it.
        addr: Option<SocketAddr>,
        /// The kind of client.
        flags: PresentFlags,
    },
    /// A client's last connection closed.
    ///
    /// When the watch fails, this is also reported once for each known client, with
    /// [`PeerGoneReason::MeshConnectionBroke`].
    Gone {
        /// The client's public key.
        peer: NodePublic,
        /// Why the client is reported as gone.
        reason: PeerGoneReason,
    },
    /// The watch failed. All known clients are reported as gone, and the watch then reconnects.
    Failed {
        /// Why it failed.
        why: WatchFailure,
        /// The delay before the next attempt.
        retry_in: Duration,
    },
    /// The server has the watcher's own key, so the watcher connected to itself. The watch ends.
    SelfConnect,
    /// Any other message from the server, such as a packet, a health change or a ping.
    Received(Event),
}

/// The reason why a [`Watch`] failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WatchFailure {
    /// The connection attempt failed.
    #[error(transparent)]
    Connect(Arc<ConnectError>),
    /// The connection closed.
    #[error(transparent)]
    Connection(Arc<ConnectionError>),
    /// The server reported more than [`WATCHED_PEERS_MAX`] clients.
    #[error("the server reported more than {WATCHED_PEERS_MAX} clients")]
    TooManyPeers,
}

/// A subscription to the clients of a node, which reconnects after every failure.
///
/// Created by [`ClientBuilder::watch`]. It makes progress only while [`Self::recv`] is polled. Dropping it closes the
/// connection.
pub struct Watch {
    builder: ClientBuilder,
    tasks: TaskTracker,
    cancel: CancellationToken,
    state: State,
    present: BTreeSet<NodePublic>,
    /// The delay that a restarting server has requested.
    restart: Option<Duration>,
}

enum State {
    Connecting(BoxFuture<'static, Result<Connection, ConnectError>>),
    Connected(Box<Connection>),
    /// Reports all known clients as gone, and then waits for the retry.
    Failed(Pin<Box<Sleep>>),
    Over,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            State::Connecting(_) => "connecting",
            State::Connected(_) => "connected",
            State::Failed(_) => "failed",
            State::Over => "over",
        };
        f.debug_struct("Watch").field("state", &state).field("present", &self.present.len()).finish_non_exhaustive()
    }
}

impl ClientBuilder {
    /// Starts a [`Watch`] of the clients of a server, or of the first reachable node of a region.
    ///
    /// The connection's writer task runs on `tasks`. Cancelling `cancel` ends the watch.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::WatchNeedsMeshKey`] without a mesh key, and [`ConfigError::NoServer`] or
    /// [`ConfigError::NearestNeedsClient`] unless an endpoint or a region is set.
    pub fn watch(self, tasks: &TaskTracker, cancel: &CancellationToken) -> Result<Watch, ConfigError> {
        if self.login.info.mesh_key.is_none() {
            return Err(ConfigError::WatchNeedsMeshKey);
        }
        match &self.server {
            None => return Err(ConfigError::NoServer),
            Some(Server::Nearest { .. }) => return Err(ConfigError::NearestNeedsClient),
            Some(Server::Endpoint(_) | Server::Region { .. }) => {}
        }
        let builder = self.watch_connections(true);
        let (tasks, cancel) = (tasks.clone(), cancel.child_token());
        let state = connect(&builder, &tasks, &cancel);
        Ok(Watch { builder, tasks, cancel, state, present: BTreeSet::new(), restart: None })
    }
}

fn connect(builder: &ClientBuilder, tasks: &TaskTracker, cancel: &CancellationToken) -> State {
    let (builder, tasks, cancel) = (builder.clone(), tasks.clone(), cancel.clone());
    State::Connecting(Box::pin(async move { builder.connect(&tasks, &cancel).await }))
}

impl Watch {
    /// Receives the next event, or `None` after cancellation or [`WatchEvent::SelfConnect`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: no event is lost if the future is dropped.
    pub async fn recv(&mut self) -> Option<WatchEvent> {
        let cancel = self.cancel.clone();
        let event = cancel.run_until_cancelled(self.next()).await.flatten();
        if event.is_none() {
            self.state = State::Over;
            self.present.clear();
        }
        event
    }

    async fn next(&mut self) -> Option<WatchEvent> {
        loop {
            // Cancel safe: each pending future is stored in `self.state`.
            match &mut self.state {
                State::Connecting(connecting) => {
                    return Some(match connecting.await {
                        Ok(connection) => self.connected(connection),
                        Err(error) => self.failed(WatchFailure::Connect(Arc::new(error))),
                    });
                }
                State::Connected(connection) => match connection.recv().await {
                    Ok(event) => return Some(self.received(event)),
                    Err(reason) => return Some(self.failed(WatchFailure::Connection(reason))),
                },
                State::Failed(pause) => {
                    if let Some(peer) = self.present.pop_first() {
                        return Some(WatchEvent::Gone { peer, reason: PeerGoneReason::MeshConnectionBroke });
                    }
                    pause.await;
                    self.state = connect(&self.builder, &self.tasks, &self.cancel);
                }
                State::Over => return None,
            }
        }
    }

    fn connected(&mut self, connection: Connection) -> WatchEvent {
        self.restart = None;
        let info = Box::new(connection.info().clone());
        if info.server_key == self.builder.login.key.public() {
            tracing::info!(node = %info.node, "the watched server has this client's own key; stopping the watch");
            self.state = State::Over;
            return WatchEvent::SelfConnect;
        }
        let sender = connection.sender().clone();
        self.state = State::Connected(Box::new(connection));
        WatchEvent::Connected { info, sender }
    }

    fn received(&mut self, event: Event) -> WatchEvent {
        match event {
            Event::PeerPresent { peer, addr, flags } => {
                if self.present.len() >= WATCHED_PEERS_MAX && !self.present.contains(&peer) {
                    return self.failed(WatchFailure::TooManyPeers);
                }
                self.present.insert(peer);
                WatchEvent::Present { peer, addr, flags }
            }
            Event::PeerGone { peer, reason } => {
                self.present.remove(&peer);
                WatchEvent::Gone { peer, reason }
            }
            Event::Restarting { reconnect_in, .. } => {
                self.restart = Some(reconnect_in.min(RESTART_WAIT_MAX));
                WatchEvent::Received(event)
            }
            other => WatchEvent::Received(other),
        }
    }

    /// Ends the connection, if there is one.
    fn failed(&mut self, why: WatchFailure) -> WatchEvent {
        let retry_in = self.restart.take().unwrap_or(WATCH_RETRY);
        tracing::debug!(%why, present = self.present.len(), ?retry_in, "watch failed");
        self.state = State::Failed(Box::pin(sleep(retry_in)));
        WatchEvent::Failed { why, retry_in }
    }
}

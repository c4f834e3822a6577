//! A client that stays connected to one server, one region, or the nearest region. A driver task owns the connection.

mod driver;
mod event;
mod home;
mod retry;
mod target;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::key::NodePublic;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::driver::{Application, Current, Driver};
pub use self::event::ClientEvent;
use self::target::Target;
use crate::builder::ClientBuilder;
use crate::error::{ConfigError, PingError, SendError};
use crate::sender::Sender;

/// The most events that wait for the application. While the queue is full, the connection is not read.
const EVENTS_MAX: usize = 1024;

/// A DERP client that reconnects automatically, with backoff and jitter.
///
/// Created by [`ClientBuilder::start`]. Receive with [`Self::recv`] and send through [`Self::handle`]. Dropping the
/// client closes it.
#[derive(Debug)]
pub struct Client {
    handle: ClientHandle,
    events: mpsc::Receiver<ClientEvent>,
}

impl Client {
    /// Receives the next event, or `None` once the client is closed.
    ///
    /// Call this continuously. When 1,024 events are queued, the client stops reading from the server: pings go
    /// unanswered and the server drops packets for the client.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: no event is lost if the future is dropped.
    pub async fn recv(&mut self) -> Option<ClientEvent> {
        self.events.recv().await
    }

    /// Returns the sending handle, which can be cloned for other tasks.
    #[must_use]
    pub const fn handle(&self) -> &ClientHandle {
        &self.handle
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.handle.close();
    }
}

/// A cloneable handle that sends through a [`Client`] and controls it.
#[derive(Clone, Debug)]
pub struct ClientHandle {
    current: watch::Receiver<Option<Current>>,
    map: watch::Sender<Option<Arc<DerpMap>>>,
    cancel: CancellationToken,
}

impl ClientHandle {
    /// Returns the sender of the current connection.
    ///
    /// # Errors
    ///
    /// Returns [`SendError::NotConnected`] if there is no connection.
    pub fn sender(&self) -> Result<Sender, SendError> {
        self.current.borrow().as_ref().map(|current| current.sender.clone()).ok_or(SendError::NotConnected)
    }

    /// Waits for a connection and returns its sender, or `None` if the client is closed first.
    pub async fn connected(&self) -> Option<Sender> {
        let mut current = self.current.clone();
        let current = current.wait_for(Option::is_some).await.ok()?;
        current.as_ref().map(|current| current.sender.clone())
    }

    /// Returns the number of the current connection, starting at 1, or `None` if there is no connection.
    #[must_use]
    pub fn generation(&self) -> Option<u64> {
        self.current.borrow().as_ref().map(|current| current.generation)
    }

    /// Returns the [local address](crate::Connection::local_addr) of the current connection, or `None` if there is no connection.
    #[must_use]
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.current.borrow().as_ref().map(|current| current.sender.info().local_addr)
    }

    /// Queues a packet for `dst`, waiting while the queue is full.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Sender::send`], or [`SendError::NotConnected`]: packets are not buffered between
    /// connections.
    pub async fn send(&self, dst: &NodePublic, payload: &[u8]) -> Result<(), SendError> {
        self.sender()?.send(dst, payload).await
    }

    /// Measures the round-trip time (RTT) to the node.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Sender::ping`], or [`SendError::NotConnected`].
    pub async fn ping(&self) -> Result<Duration, PingError> {
        self.sender()?.ping().await
    }

    /// Replaces the DERP map. The current connection is kept unless its region is no longer in the map.
    pub fn update_map(&self, map: Arc<DerpMap>) {
        self.map.send_replace(Some(map));
    }

    /// Closes the client permanently.
    pub fn close(&self) {
        self.cancel.cancel();
    }
}

impl ClientBuilder {
    /// Starts a [`Client`] that connects in the background and reconnects automatically.
    ///
    /// Its tasks run on `tasks` until the client is closed or dropped, or `cancel` is cancelled.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] if no server is set or the map has no usable node.
    pub fn start(self, tasks: &TaskTracker, cancel: &CancellationToken) -> Result<Client, ConfigError> {
        let target = Target::new(self.server.ok_or(ConfigError::NoServer)?)?;
        let cancel = cancel.child_token();
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let (current, current_receiver) = watch::channel(None);
        let (map, map_receiver) = watch::channel(None);
        let application = Application { events, current, map: map_receiver };
        let driver = Driver::new(target, self.forced_home, self.login, application, tasks.clone(), cancel.clone());
        tasks.spawn(driver.run());
        Ok(Client { handle: ClientHandle { current: current_receiver, map, cancel }, events: receiver })
    }
}

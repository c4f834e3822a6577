//! The traits that every client protocol implements. The code calls such a protocol a door. `architecture.md` section 6 explains
//! how to add one.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::BoxFuture;

use super::context::NodeContext;
use crate::server::listener::tcp::BindError;

/// A protocol whose addresses are bound, but which does not serve yet. The kernel queues incoming connections meanwhile.
pub(crate) trait Door: Sized + Send + 'static {
    /// The protocol's part of the configuration.
    type Settings;

    /// The protocol's type once it is serving.
    type Open: OpenDoor<Self::Settings>;

    /// Binds its addresses. Needs a runtime.
    ///
    /// # Errors
    /// [`BindError`], naming the field of the address.
    fn bind(settings: Self::Settings) -> Result<Self, BindError>;

    /// The bound addresses, each with the listener name that operators see.
    fn listeners(&self) -> Vec<(&'static str, SocketAddr)>;

    /// Starts serving clients, using the shared parts in `node`.
    ///
    /// # Errors
    /// The protocol cannot serve, in which case the node does not start.
    fn open(self, node: &mut NodeContext) -> anyhow::Result<Self::Open>;
}

/// The pace of a drain. The default is that of a shutdown: as fast as the configuration allows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DrainPlan {
    /// Clients are disconnected evenly within this time.
    pub over: Duration,
    /// The minimum time that open streams get to finish.
    pub grace: Duration,
}

impl DrainPlan {
    /// How long open streams may continue, for a protocol whose own setting is `configured`.
    #[must_use]
    pub(crate) fn time_for_streams(self, configured: Duration) -> Duration {
        self.over.max(self.grace).max(configured)
    }
}

/// A protocol that is serving. Each method does nothing by default.
pub(crate) trait OpenDoor<Settings>: Send + Sync + 'static {
    /// Applies reloaded settings. Those that need a restart are unchanged.
    fn reload(&self, _settings: Settings) {}

    /// Disconnects the protocol's clients, with a notice if the protocol has one. New clients are already being refused. Returns
    /// the number of streams that were cut.
    fn let_go(&self, _plan: DrainPlan) -> BoxFuture<'_, usize> {
        Box::pin(std::future::ready(0))
    }

    /// Resumes serving clients, after or during a drain.
    fn take_again(&self) {}
}

/// A protocol that holds no client connections, and stops with its tasks.
impl<Settings> OpenDoor<Settings> for () {}

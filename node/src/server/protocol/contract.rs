//! What every door has in common. A door is a protocol that clients come in by; `architecture.md` section 6 says how one is added.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::BoxFuture;

use super::context::NodeContext;
use crate::server::listener::tcp::BindError;

/// A door whose addresses are bound: the kernel lets clients wait, and nobody is served yet.
pub trait Door: Sized + Send + 'static {
    /// What it needs of the configuration.
    type Settings;

    /// What it is once it serves.
    type Open: OpenDoor<Self::Settings>;

    /// Binds its addresses. Needs a runtime.
    ///
    /// # Errors
    /// [`BindError`], naming the field of the address.
    fn bind(settings: Self::Settings) -> Result<Self, BindError>;

    /// Its addresses as bound, by the names that operators see.
    fn listeners(&self) -> Vec<(&'static str, SocketAddr)>;

    /// Serves clients from now on, with what the node lends it.
    ///
    /// # Errors
    /// It cannot serve: the node does not start.
    fn open(self, node: &mut NodeContext) -> anyhow::Result<Self::Open>;
}

/// The pace of a drain. The default is that of a shutdown: as fast as the configuration allows.
#[derive(Clone, Copy, Debug, Default)]
pub struct DrainPlan {
    /// Clients are disconnected evenly within this time.
    pub over: Duration,
    /// The least time that open streams get to finish.
    pub grace: Duration,
}

impl DrainPlan {
    /// How long open streams may continue, for a protocol whose own setting is `configured`.
    #[must_use]
    pub fn time_for_streams(self, configured: Duration) -> Duration {
        self.over.max(self.grace).max(configured)
    }
}

/// A door that serves. What it does not say, it has no part in.
pub trait OpenDoor<Settings>: Send + Sync + 'static {
    /// Takes up changed settings; those that need a restart have not changed.
    fn reload(&self, _settings: Settings) {}

    /// Disconnects its clients, with a notice where the protocol has one. New ones are refused already. Returns how many streams it cut.
    fn let_go(&self, _plan: DrainPlan) -> BoxFuture<'_, usize> {
        Box::pin(std::future::ready(0))
    }

    /// Serves clients again after it has let them go, or while it does.
    fn take_again(&self) {}
}

/// A door that keeps nobody: it ends with its tasks.
impl<Settings> OpenDoor<Settings> for () {}

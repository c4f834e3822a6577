//! Client configuration: the key, the server and TLS trust.

use std::path::Path;
use std::sync::Arc;

use causeway_proto::derp::info::ClientInfo;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::key::{MeshKey, NodePrivate, NodePublic};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::connection::Connection;
use crate::dial::Route;
use crate::endpoint::Endpoint;
use crate::error::{ConfigError, ConnectError};
use crate::login::{CONNECT_TIMEOUT, LoggedIn, Login, log_in};
use crate::proxy::Proxy;
use crate::region::{connect_region, find_region};
use crate::tls::Trust;
use crate::turbo::Tunnel;

/// The app name that is sent unless the caller sets one.
///
/// A node assumes that a client without an app name is Tailscale, which chooses its connections differently.
const DEFAULT_APP_NAME: &str = "causeway-client";

/// The server that a client connects to.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Server {
    /// A single server.
    Endpoint(Endpoint),
    /// The first reachable node of a region.
    Region {
        /// The map that lists the region's nodes.
        map: Arc<DerpMap>,
        /// The region's ID.
        region: RegionId,
    },
    /// The region with the lowest measured latency. Only a reconnecting [`Client`](crate::Client) supports this.
    Nearest {
        /// The map that lists the candidate regions.
        map: Arc<DerpMap>,
    },
}

/// Configures and creates a [`Connection`], a [`Client`](crate::Client) or a [`Watch`](crate::Watch).
///
/// # Examples
///
/// An echo client:
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use causeway_client::{ClientBuilder, Endpoint, Event};
/// use causeway_proto::key::NodePrivate;
/// use tokio_util::{sync::CancellationToken, task::TaskTracker};
///
/// let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
/// let mut connection = ClientBuilder::new(NodePrivate::generate())
///     .endpoint(Endpoint::new("derp.example.com:443")?)
///     .connect(&tasks, &cancel)
///     .await?;
/// while let Event::Packet { src, payload } = connection.recv().await? {
///     connection.sender().send(&src, &payload).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    pub(crate) server: Option<Server>,
    /// A region that becomes the home whenever it is reachable, regardless of its latency.
    pub(crate) forced_home: Option<RegionId>,
    pub(crate) login: Login,
}

impl ClientBuilder {
    /// Creates a builder for a client with the given private key.
    ///
    /// By default, the client verifies servers with the system's root certificates, uses no proxy, and marks its
    /// connection as its home.
    #[must_use]
    pub fn new(key: NodePrivate) -> Self {
        let info = ClientInfo { can_ack_pings: true, app_name: DEFAULT_APP_NAME.to_owned(), ..ClientInfo::current() };
        let login = Login { key, info, route: Route::default(), tunnel: None, server_key: None, preferred: true, watch: false };
        Self { server: None, forced_home: None, login }
    }

    /// Replaces the client's private key.
    #[must_use]
    pub fn key(mut self, key: NodePrivate) -> Self {
        self.login.key = key;
        self
    }

    /// Connects to a single server.
    #[must_use]
    pub fn endpoint(mut self, endpoint: Endpoint) -> Self {
        self.server = Some(Server::Endpoint(endpoint));
        self
    }

    /// Connects to the first reachable node of `region`, in the order of the map.
    #[must_use]
    pub fn region(mut self, map: Arc<DerpMap>, region: RegionId) -> Self {
        self.server = Some(Server::Region { map, region });
        self
    }

    /// Connects to the region with the lowest latency, and moves when another region becomes significantly faster.
    #[must_use]
    pub fn nearest(mut self, map: Arc<DerpMap>) -> Self {
        self.server = Some(Server::Nearest { map });
        self
    }

    /// With [`Self::nearest`], prefers `region` whenever it is reachable, regardless of its latency.
    #[must_use]
    pub const fn forced_home(mut self, region: RegionId) -> Self {
        self.forced_home = Some(region);
        self
    }

    /// Verifies servers with `trust` instead of the system's root certificates.
    ///
    /// A [`Trust`] is cheap to clone, so share one between clients.
    #[must_use]
    pub fn trust(mut self, trust: Trust) -> Self {
        self.login.route.trust = Some(trust);
        self
    }

    /// Verifies servers with the certificates in a PEM file instead of the system's root certificates.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::CaFileRead`] or [`ConfigError::CaFileContent`] if the file is unreadable or invalid.
    pub fn ca_file(self, path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Ok(self.trust(Trust::ca_file(path)?))
    }

    /// Connects through an HTTP proxy, except to servers on its bypass list.
    ///
    /// HTTPS latency probes also use the proxy; STUN probes do not.
    #[must_use]
    pub fn proxy(mut self, proxy: Proxy) -> Self {
        self.login.route.proxy = Some(Arc::new(proxy));
        self
    }

    /// Connects through the proxy set in the environment, if any. See [`Proxy::from_environment`].
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Proxy`] if the variable is not a valid proxy URL.
    pub fn proxy_from_environment(mut self) -> Result<Self, ConfigError> {
        self.login.route.proxy = Proxy::from_environment()?.map(Arc::new);
        Ok(self)
    }

    /// Runs DERP over a Turbo Tunnel session, so that the connection survives the loss of the underlying TCP
    /// connections.
    ///
    /// The tunnel's endpoint, trust and proxy settings apply instead of this builder's.
    #[must_use]
    pub fn tunnel(mut self, tunnel: Tunnel) -> Self {
        self.server = Some(Server::Endpoint(tunnel.endpoint().clone()));
        self.login.tunnel = Some(tunnel);
        self
    }

    /// Accepts only a server with this public key, and skips the round trip that fetches the key.
    ///
    /// Each node has its own key, so use this only with a single server.
    #[must_use]
    pub const fn server_key(mut self, key: NodePublic) -> Self {
        self.login.server_key = Some(key);
        self
    }

    /// Sets whether the client advertises that it answers pings. It answers them either way. Defaults to `true`.
    #[must_use]
    pub const fn can_ack_pings(mut self, can: bool) -> Self {
        self.login.info.can_ack_pings = can;
        self
    }

    /// Sets whether the client identifies itself as a monitoring prober. Defaults to `false`.
    #[must_use]
    pub const fn prober(mut self, prober: bool) -> Self {
        self.login.info.is_prober = prober;
        self
    }

    /// Sets an application name for the server's statistics. The default is `causeway-client`.
    ///
    /// Servers accept at most 32 printable ASCII characters, so the name is truncated and other characters become `?`.
    #[must_use]
    pub fn app_name(mut self, name: &str) -> Self {
        self.login.info.app_name = causeway_proto::derp::info::to_app_name(name);
        self
    }

    /// Logs in as a mesh peer.
    ///
    /// The mesh key is sent to any server that passes certificate verification, so configure [`Self::trust`] carefully.
    #[must_use]
    pub fn mesh_key(mut self, key: MeshKey) -> Self {
        self.login.info.mesh_key = Some(key);
        self
    }

    /// Sets whether the connection is the client's home. Defaults to `true`.
    ///
    /// Use `false` for additional connections to the home regions of peers.
    #[must_use]
    pub const fn preferred(mut self, preferred: bool) -> Self {
        self.login.preferred = preferred;
        self
    }

    /// Sets whether to subscribe to the node's client list after each login. Has no effect without a mesh key.
    #[must_use]
    pub const fn watch_connections(mut self, watch: bool) -> Self {
        self.login.watch = watch;
        self
    }

    /// Connects to the endpoint and logs in, for callers that handle DERP frames themselves.
    ///
    /// Ignores [`Self::preferred`] and [`Self::watch_connections`].
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if the connection or login fails, or [`ConfigError::NoServer`] if no endpoint is set.
    pub async fn log_in(&self) -> Result<LoggedIn, ConnectError> {
        let Some(Server::Endpoint(endpoint)) = &self.server else { return Err(ConfigError::NoServer.into()) };
        log_in(endpoint, None, &self.login, Instant::now() + CONNECT_TIMEOUT).await
    }

    /// Opens a single connection, which does not reconnect.
    ///
    /// The writer task runs on `tasks` until the connection closes or `cancel` is cancelled.
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if the connection or login fails, or [`ConfigError::NearestNeedsClient`] after
    /// [`Self::nearest`].
    pub async fn connect(&self, tasks: &TaskTracker, cancel: &CancellationToken) -> Result<Connection, ConnectError> {
        match &self.server {
            None => Err(ConfigError::NoServer.into()),
            Some(Server::Endpoint(endpoint)) => {
                Connection::open(endpoint, None, &self.login, Instant::now() + CONNECT_TIMEOUT, tasks, cancel).await
            }
            Some(Server::Region { map, region }) => connect_region(find_region(map, *region)?, &self.login, tasks, cancel).await,
            Some(Server::Nearest { .. }) => Err(ConfigError::NearestNeedsClient.into()),
        }
    }
}

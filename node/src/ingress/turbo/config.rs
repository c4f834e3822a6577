//! The `[turbo]` configuration section and its validation.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::turbo::dialect::{ClientId, DERP, is_service};
use causeway_proto::units;
use serde::{Deserialize, Serialize};
use socket2::Type;

use crate::base::config::{Check, Cidr, EVERYBODY, Section, section};

/// Upper bound of the connection and session limits: the most that one process can serve.
const CONNECTIONS_MAX: u64 = 1_000_000;

/// The name of the built-in echo service, which has no `HOST:PORT`.
pub(super) const ECHO: &str = "echo";

const MIB: u64 = 1 << 20;

section! {
    /// Turbo Tunnel: byte streams that survive the loss of the TCP connections carrying them. Used by
    /// `causeway turbo connect` and for tunnelled DERP (docs/protocols/turbo.md).
    pub struct TurboSection {
        /// TCP address of a dedicated port, such as "0.0.0.0:8443". Empty: none.
        listen: String;
        /// Networks of TCP load balancers in front of `listen`, as in [proxy_protocol].
        proxy_protocol: Vec<String>;
        /// Serve Turbo Tunnel on the DERP port, as a WebSocket at /turbo.
        on_derp_port: bool = false;
        /// Services that clients may connect to, as NAME=HOST:PORT, such as "ssh=127.0.0.1:22". "echo"
        /// without an address is a built-in echo service for tests. The service `derp`, this node's DERP
        /// server, is always available, subject to [admission].
        services: Vec<String>, live: true;
        /// Clients that may use these services: their ids (from `causeway turbo id`), or "everybody".
        /// Removing a client closes its streams.
        clients: Vec<String>, live: true;
        /// "causeway": TLS with this node's certificate, and clients identified by keys. "stock": for
        /// programs built on the Go modules kcp-go and smux, without TLS or keys, so only for trusted
        /// networks; all streams go to the single configured service.
        dialect: Dialect = Dialect::Causeway;
        /// Maximum TCP connections, in total and per source (IPv4 address or IPv6 /64). `[limits]` applies
        /// to them as it does to DERP connections.
        connections: usize = 20_480, range: 1..=CONNECTIONS_MAX, live: true;
        connections_per_source: usize = 256, range: 1..=CONNECTIONS_MAX, live: true;
        /// Maximum sessions, in total and per client (per source in the "stock" dialect).
        sessions: usize = 10_000, range: 1..=CONNECTIONS_MAX, live: true;
        sessions_per_client: usize = 64, range: 1..=CONNECTIONS_MAX, live: true;
        /// Maximum streams per session.
        streams_per_session: usize = 256, range: 1..=65_536, live: true;
        /// Receive buffer per session. When it is full, the client is slowed by backpressure.
        #[serde(deserialize_with = "units::bytes")]
        session_buffer_bytes: usize = 4 << 20, range: MIB..=1024 * MIB, live: true;
        /// Maximum bytes buffered in all sessions. Above this, sessions that hold more than an equal share
        /// are closed.
        #[serde(deserialize_with = "units::bytes")]
        buffer_bytes_total: usize = 256 << 20, range: MIB..=1024 * 1024 * MIB;
        /// A session is closed when nothing has arrived from its client for this long. Detection can take
        /// up to twice as long.
        silence_seconds: u64 = 300, range: 1..=86_400, live: true;
        /// On shutdown, sessions migrate to other nodes. Their open streams keep using this node's
        /// connections to services for up to this long. The service manager's stop timeout must allow for
        /// it. `causeway node drain` gives them at least 30 seconds.
        drain_seconds: u64 = 0, range: 0..=3_600, live: true;
    }
}

/// The protocol variant around KCP and smux.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dialect {
    /// TLS, client keys and named services.
    Causeway,
    /// Plain KCP and smux, compatible with the Go modules kcp-go and smux.
    Stock,
}

/// The validated settings of the Turbo Tunnel listener.
#[derive(Debug, Clone)]
pub(crate) struct Turbo {
    /// TCP address.
    pub listen: SocketAddr,
    /// The load balancers in front of it.
    pub balancers: Vec<Cidr>,
    /// The protocol variant that the listener speaks.
    pub dialect: Dialect,
    /// Maximum bytes buffered in all sessions together.
    pub buffer_bytes_total: usize,
    /// The settings that a reload can change.
    pub live: Live,
}

/// The settings that a reload can change.
#[derive(Debug, Clone)]
pub(crate) struct Live {
    /// The `HOST:PORT` of each service, by name.
    pub(super) services: Arc<BTreeMap<String, String>>,
    /// The clients that may use the services. `None` admits all.
    pub(super) clients: Option<Arc<HashSet<ClientId>>>,
    pub(super) is_on_derp_port: bool,
    /// Maximum connections in total.
    pub connections: usize,
    /// Maximum connections from one source.
    pub connections_per_source: usize,
    pub(super) sessions: usize,
    pub(super) sessions_per_client: usize,
    pub(super) streams_per_session: usize,
    pub(super) session_buffer: usize,
    pub(super) silence: Duration,
    pub(super) drain: Duration,
}

impl Section for TurboSection {
    /// `None` if `turbo.listen` is not set.
    type Settings = Option<Turbo>;

    fn settings(&self, check: &mut Check) -> Option<Turbo> {
        let listen = check.optional_listener("turbo.listen", Type::STREAM, &self.listen);
        // Validate the section even without `turbo.listen`, because Turbo Tunnel may be served on the DERP port.
        let settings = self.served_at(listen.unwrap_or_else(|| ([0, 0, 0, 0], 0).into()), check);
        listen.map(|_| settings)
    }
}

impl TurboSection {
    /// The settings for clients that connect to `listen`: the protocol's own listener, or the DERP port.
    pub(crate) fn served_at(&self, listen: SocketAddr, check: &mut Check) -> Turbo {
        if self.on_derp_port && self.dialect == Dialect::Stock {
            check.wrong("turbo.on_derp_port", "the \"stock\" dialect has no WebSocket form: use turbo.listen");
        }
        let live = self.live(self.services(check), self.clients(check));
        let balancers = check.networks("turbo.proxy_protocol", &self.proxy_protocol);
        Turbo { listen, balancers, dialect: self.dialect, buffer_bytes_total: self.buffer_bytes_total, live }
    }

    fn services(&self, check: &mut Check) -> BTreeMap<String, String> {
        const FIELD: &str = "turbo.services";
        check.list_len(FIELD, self.services.len());
        let mut services = BTreeMap::new();
        for text in &self.services {
            match text.split_once('=') {
                Some((DERP, _)) => check.wrong(
                    FIELD,
                    format!("`{text}`: the name {DERP} is reserved for this node's DERP service: choose another name"),
                ),
                Some((name, place)) if is_service(name) => {
                    check.host_port(FIELD, place);
                    if services.insert(name.to_owned(), place.to_owned()).is_some() {
                        check.wrong(FIELD, format!("duplicate service name {name}"));
                    }
                }
                None if text == ECHO => drop(services.insert(ECHO.to_owned(), ECHO.to_owned())),
                _ => check.wrong(FIELD, format!("invalid service `{text}`: expected NAME=HOST:PORT, such as ssh=127.0.0.1:22")),
            }
        }
        if self.dialect == Dialect::Stock && self.services.len() != 1 {
            check.wrong(
                FIELD,
                format!(
                    "has {} entries: expected exactly one, because clients of the \"stock\" dialect cannot select a service",
                    self.services.len()
                ),
            );
        }
        services
    }

    fn clients(&self, check: &mut Check) -> Option<HashSet<ClientId>> {
        const FIELD: &str = "turbo.clients";
        check.list_len(FIELD, self.clients.len());
        let is_open = self.clients.iter().any(|client| client == EVERYBODY);
        if !self.services.is_empty() && self.clients.is_empty() {
            let message =
                "is empty, so no client could use turbo.services: list client ids (from `causeway turbo id`) or \"everybody\"";
            check.wrong(FIELD, message);
        } else if self.dialect == Dialect::Stock && !is_open {
            check.wrong(FIELD, "clients of the \"stock\" dialect have no keys to identify them: expected [\"everybody\"]");
        } else if !is_open {
            return Some(check.parsed(FIELD, &self.clients).into_iter().collect());
        }
        None
    }

    pub(super) fn live(&self, services: BTreeMap<String, String>, clients: Option<HashSet<ClientId>>) -> Live {
        Live {
            services: Arc::new(services),
            is_on_derp_port: self.on_derp_port,
            clients: clients.map(Arc::new),
            connections: self.connections,
            connections_per_source: self.connections_per_source,
            sessions: self.sessions,
            sessions_per_client: self.sessions_per_client,
            streams_per_session: self.streams_per_session,
            session_buffer: self.session_buffer_bytes,
            silence: Duration::from_secs(self.silence_seconds),
            drain: Duration::from_secs(self.drain_seconds),
        }
    }
}

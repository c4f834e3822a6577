//! The `[tx3]` configuration section and its validation.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{Admitted, Dialect, Identity, Place, Stack};
use causeway_proto::units;
use serde::{Deserialize, Serialize};
use socket2::Type;

use super::access::Allow;
use super::rules::Limits;
use crate::base::config::{Check, Cidr, EVERYBODY, Section, optional_path, section};

/// Upper bound of the limits on targets, initiators and streams: the most that one process can serve.
const CONNECTIONS_MAX: u64 = 1_000_000;

/// Longest time that an option may ask for, in seconds.
const SECONDS_MAX: u64 = 30 * 24 * 3600;

section! {
    /// Relay for end-to-end encrypted byte streams to services (targets) behind NAT
    /// (docs/protocols/tx3.md). `causeway tunnel enable` serves it on the DERP port to invited users,
    /// with no setting here.
    pub struct Tx3Section {
        /// TCP address for programs built on the tx3 crate, and for `causeway tx3 expose`, such as
        /// "0.0.0.0:7000". `allow` says who may register there. Empty: off.
        listen: String;
        /// Serve tx3 on the DERP port as on `listen`: targets that registered on `listen` are reachable
        /// there, and those that `allow` admits may register there without an invitation.
        on_derp_port: bool = false;
        /// Networks of TCP load balancers in front of `listen`, as in [proxy_protocol].
        proxy_protocol: Vec<String>;
        /// HOST:PORT that clients dial. Empty: advertise.host_name (or the listen address, if that is
        /// loopback) and the bound port.
        advertise: String;
        /// PEM file with a certificate and private key for this node only. Targets may use it instead of
        /// the certificate that the fleet shares. Created if missing, mode 600. Empty: tx3.pem in data_dir,
        /// if that file exists or the node has no mesh key.
        identity_file: String;
        /// Protocol variant for upstream tx3 targets: "a" (the published crate) or "b" (its Git
        /// repository). Causeway's own targets work with either.
        dialect: StockDialect = StockDialect::A;
        /// Certificate digests of the targets that may register without an invitation, or "everybody".
        /// Empty: everybody while [admission] admits every client, and otherwise nobody.
        allow: Vec<String>, live: true;
        /// Maximum connections. `[limits]` applies to them as it does to DERP connections.
        connections: usize = 20_480, range: 1..=CONNECTIONS_MAX, live: true;
        /// Maximum registered targets, in total and per source (IPv4 address or IPv6 /64). The limit per
        /// source does not apply to invited users.
        targets: usize = 320, range: 1..=CONNECTIONS_MAX, live: true;
        targets_per_source: usize = 4, range: 1..=CONNECTIONS_MAX, live: true;
        /// Maximum streams per target.
        splices_per_target: usize = 256, range: 1..=CONNECTIONS_MAX, live: true;
        /// Maximum initiators waiting for one target, and the limit per source that applies once half of
        /// those slots are in use.
        waiting_per_target: usize = 512, range: 1..=10_000, live: true;
        waiting_per_source: usize = 4, range: 1..=10_000, live: true;
        /// How long an initiator waits for the target to accept its connection.
        claim_ms: u64 = 20_000, range: 100..=600_000, live: true;
        /// Rate limits per stream and per target, counting both directions. 0: no limit.
        #[serde(deserialize_with = "units::bytes_per_second")]
        splice_bytes_per_second: u64 = 0, live: true;
        #[serde(deserialize_with = "units::bytes_per_second")]
        target_bytes_per_second: u64 = 0, live: true;
        /// Close a stream after it has been idle for this long. 0: never.
        idle_seconds: u64 = 3_600, range: 0..=SECONDS_MAX, live: true;
        /// How long open streams may continue on shutdown. The service manager's stop timeout must allow
        /// for it. `causeway node drain` gives them at least 30 seconds.
        drain_seconds: u64 = 2, range: 0..=3_600, live: true;
    }
}

/// The protocol variant of programs built on the original tx3 crate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StockDialect {
    /// The published crate.
    A,
    /// The crate's Git repository.
    B,
}

/// The validated settings of the tx3 relay.
#[derive(Debug, Clone)]
pub(crate) struct Tx3 {
    /// TCP address.
    pub listen: SocketAddr,
    /// The load balancers in front of it.
    pub balancers: Vec<Cidr>,
    /// The address that clients dial, if it differs from the node's name and the bound port.
    pub advertise: Option<Place>,
    /// The file with this node's own certificate, if the node uses one.
    pub identity_file: Option<PathBuf>,
    /// The certificate in `identity_file`, if that file exists already.
    pub identity: Option<Identity>,
    /// Whether the node shares a certificate with its fleet, which requires a mesh key.
    pub shares: bool,
    /// The protocol variant used with targets that are built on the original tx3 crate.
    pub dialect: Dialect,
    /// The settings that a reload can change.
    pub live: Live,
}

/// The settings that a reload can change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Live {
    /// The targets that may register without an invitation.
    pub(super) allow: Allow,
    /// Maximum connections in total.
    pub connections: usize,
    pub(super) limits: Limits,
    /// How long a target may take to accept a waiting initiator.
    pub(super) claim: Duration,
    /// Rate limit of one stream. 0 means no limit.
    pub(super) splice_bytes_per_second: u64,
    /// Rate limit of all streams of a target together. 0 means no limit.
    pub(super) target_bytes_per_second: u64,
    /// The idle timeout of a stream. Zero disables it.
    pub(super) idle: Duration,
    pub(super) drain: Duration,
}

impl Section for Tx3Section {
    /// `None` if `tx3.listen` is not set.
    type Settings = Option<Tx3>;

    fn settings(&self, check: &mut Check) -> Option<Tx3> {
        let listen = check.optional_listener("tx3.listen", Type::STREAM, &self.listen);
        if listen.is_none() {
            // Validate these even without `tx3.listen`: they also apply on the DERP port, and an invalid value is a mistake in
            // any case.
            drop((self.advertise(check), self.allow(check)));
        }
        listen.map(|listen| self.served_at(listen, check))
    }
}

impl Tx3 {
    /// Admits targets as with an empty `tx3.allow`, even if the listener ran open under an earlier release.
    pub(crate) fn follow_admission(&mut self) {
        self.live.allow = Allow::AsAdmission;
    }

    /// Returns a warning if anyone may register at `tx3.listen` although `[admission]` restricts DERP clients.
    pub(crate) fn warning(&self, is_admission_open: bool) -> Option<&'static str> {
        self.live.allow.warning(is_admission_open)
    }
}

impl Tx3Section {
    /// The path of the file with this node's own tx3 certificate and key. The file need not exist.
    pub(crate) fn identity_path(&self, data_dir: &Path) -> PathBuf {
        optional_path(&self.identity_file).unwrap_or_else(|| data_dir.join("tx3.pem"))
    }

    /// The settings of a relay that clients reach at `listen`: its own listener, or the DERP port.
    pub(crate) fn served_at(&self, listen: SocketAddr, check: &mut Check) -> Tx3 {
        let (advertise, allow) = (self.advertise(check), self.allow(check));
        let balancers = check.networks("tx3.proxy_protocol", &self.proxy_protocol);
        let identity_file = self.identity_path(&check.data_dir);
        // A missing file is created at startup.
        let identity = if check.files.exists(&identity_file) {
            let loaded = check.files.load(&identity_file, Identity::load);
            loaded.map_err(|why| check.wrong("tx3.identity_file", why)).ok()
        } else {
            None
        };
        let dialect = if self.dialect == StockDialect::A { Dialect::A } else { Dialect::B };
        let (shares, is_wanted) = (check.has_mesh_key, !self.identity_file.is_empty());
        let identity_file = (is_wanted || identity.is_some() || !shares).then_some(identity_file);
        Tx3 { listen, balancers, advertise, identity_file, identity, shares, dialect, live: self.live(allow) }
    }

    /// Whether the section has a listener, but does not say who may register there.
    pub(crate) const fn is_undecided(&self) -> bool {
        !self.listen.is_empty() && self.allow.is_empty()
    }

    fn allow(&self, check: &mut Check) -> Allow {
        check.list_len("tx3.allow", self.allow.len());
        match &self.allow[..] {
            [] if check.ran_open.tx3 => Allow::RanOpen,
            [] => Allow::AsAdmission,
            [only] if only == EVERYBODY => Allow::Chosen(Admitted::Everybody),
            listed => Allow::Chosen(Admitted::These(Arc::new(check.parsed("tx3.allow", listed).into_iter().collect()))),
        }
    }

    fn advertise(&self, check: &mut Check) -> Option<Place> {
        if self.advertise.is_empty() {
            return None;
        }
        let place = Place::parse(Stack::Relay, &self.advertise).ok().filter(|place| place.port() != 0);
        if place.is_none() {
            check.wrong("tx3.advertise", format!("invalid address `{}`: expected HOST:PORT", self.advertise));
        }
        place
    }

    pub(super) fn live(&self, allow: Allow) -> Live {
        Live {
            allow,
            connections: self.connections,
            limits: Limits {
                targets: self.targets,
                targets_per_source: self.targets_per_source,
                waiting_per_target: self.waiting_per_target,
                waiting_per_source: self.waiting_per_source,
                splices_per_target: self.splices_per_target,
            },
            claim: Duration::from_millis(self.claim_ms),
            splice_bytes_per_second: self.splice_bytes_per_second,
            target_bytes_per_second: self.target_bytes_per_second,
            idle: Duration::from_secs(self.idle_seconds),
            drain: Duration::from_secs(self.drain_seconds),
        }
    }
}

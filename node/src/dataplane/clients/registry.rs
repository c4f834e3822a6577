//! Maps keys to connections. The router looks up the active connection without a lock; changes lock the key's shard.
//!
//! Dropping a [`Registration`] unregisters the connection, releases the claim and updates the gauges.
//!
//! Lock order: the shard, then the owner log or the watchers. Neither calls back.

mod check;
mod departures;
mod derpers;
mod home;
mod notices;
mod overlap;
mod shutdown;
mod users;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Instant, UNIX_EPOCH};

use arc_swap::ArcSwap;
use causeway_control::WallClock;
use causeway_control::presence::{OwnerLog, PresenceView};
use causeway_proto::derp::frame::Frame;
use causeway_proto::key::NodePublic;
use causeway_proto::key_hash::KeyHash;
use causeway_proto::presence::Rank;
use causeway_proto::time::whole_us;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::behind_derpers::BehindDerpers;
use super::connection::{ClientConnection, ClientFacts, NOT_HERE_RATE, Software};
use super::departed::Departed;
use super::doctors::Doctors;
use super::limits::ClientLimits;
use super::liveness_checks::PendingChecks;
use super::metrics::ClientMetrics;
use super::pace::{KeyBucket, Pace};
use super::peer_gone::PeerGoneIndex;
use super::proven::Proof;
use super::refusals::Refusals;
use super::set::ClientSet;
use super::traffic::Traffic;
use super::watchers::{Announce, Watchers};
use crate::base::maps::shrink_if_sparse;
use crate::dataplane::forward::Neighbour;
use crate::dataplane::limits::bucket::TokenBucket;
use crate::dataplane::networks::{Client, Membership, Meter, Networks};
use crate::dataplane::pump::queues::{Outbox, PumpShared};
use notices::Notices;

/// The number of locks for changes.
const SHARDS: usize = 64;

/// Why a client cannot be registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    /// The node has reached its limit of claimed keys.
    #[error("this node has reached its limit of claimed keys")]
    OwnerLogFull,
}

#[derive(Debug)]
struct KeyState {
    connections: ClientSet<Arc<ClientConnection>>,
    /// The key's claim. `None` for an upstream derper's own key, which is not claimed.
    rank: Option<Rank>,
    home: bool,
    rate: KeyBucket,
}

/// The dependencies of a [`Registry`].
#[derive(Clone)]
pub struct RegistryParts {
    /// This node's owner log, which publishes to the fleet the keys that are connected here.
    pub owner_log: OwnerLog,
    /// The fleet's presence table.
    pub view: Arc<PresenceView>,
    /// Wall time, for the ranks of claims.
    pub clock: WallClock,
    /// Packet accounting and the queues' memory budget.
    pub pump: PumpShared,
    /// Which clients of other nodes are announced to upstream derpers.
    pub announce: Announce,
}

impl std::fmt::Debug for RegistryParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RegistryParts").field("announce", &self.announce).finish_non_exhaustive()
    }
}

/// The clients connected to this node.
#[derive(Debug)]
pub struct Registry {
    parts: RegistryParts,
    limits: ArcSwap<ClientLimits>,
    sender_backlog_ms: AtomicU32,
    pacing: AtomicBool,
    active: papaya::HashMap<NodePublic, Arc<ClientConnection>, KeyHash>,
    hasher: KeyHash,
    shards: Vec<Mutex<HashMap<NodePublic, KeyState>>>,
    next_id: AtomicU64,
    /// Cancelled if clients are waiting for the next process, so that this one must exit quickly.
    hurry: CancellationToken,
    watchers: Watchers,
    behind_derpers: BehindDerpers,
    peer_gone: Arc<PeerGoneIndex>,
    pending_checks: PendingChecks,
    departed: Departed,
    refusals: Refusals,
    doctors: Doctors,
    networks: Arc<Networks>,
    notices: Mutex<Notices>,
    /// The numbers of registered clients and derpers.
    clients: watch::Sender<usize>,
    derpers: watch::Sender<usize>,
    metrics: ClientMetrics,
}

impl Registry {
    /// An empty registry with default limits.
    #[must_use]
    pub fn new(parts: RegistryParts) -> Arc<Self> {
        Self::with_networks(parts, Arc::default(), CancellationToken::new())
    }

    /// As [`Self::new`], for the clients of `networks`.
    pub(crate) fn with_networks(parts: RegistryParts, networks: Arc<Networks>, hurry: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            limits: ArcSwap::default(),
            sender_backlog_ms: AtomicU32::new(0),
            pacing: AtomicBool::new(true),
            parts,
            active: papaya::HashMap::with_hasher(KeyHash::new()),
            hasher: KeyHash::new(),
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            next_id: AtomicU64::new(0),
            hurry,
            watchers: Watchers::default(),
            behind_derpers: BehindDerpers::default(),
            peer_gone: Arc::default(),
            pending_checks: PendingChecks::default(),
            departed: Departed::default(),
            refusals: Refusals::default(),
            doctors: Doctors::default(),
            networks,
            notices: Mutex::default(),
            clients: watch::Sender::new(0),
            derpers: watch::Sender::new(0),
            metrics: ClientMetrics::default(),
        })
    }

    /// Registers a logged-in connection and makes it the active one of its key. Claims the key if this is its first connection,
    /// or if another node has a newer claim, because the client is here now.
    ///
    /// # Errors
    /// [`RegisterError`]; the registry is unchanged.
    pub fn register(
        self: &Arc<Self>,
        facts: ClientFacts,
        cancel: CancellationToken,
        now: Instant,
    ) -> Result<Registration, RegisterError> {
        self.register_with(facts, Software::default(), self.networks.exempt(Client::Derp(facts.key)), cancel, now)
    }

    /// As [`Self::register`], for a client that reported its software and has joined a network.
    pub(crate) fn register_with(
        self: &Arc<Self>,
        facts: ClientFacts,
        software: Software,
        membership: Membership,
        cancel: CancellationToken,
        now: Instant,
    ) -> Result<Registration, RegisterError> {
        let mut shard = self.shard(&facts.key).lock();
        let newest_elsewhere = self.newest_elsewhere(&facts.key);
        let connection = Arc::new(self.connection(facts, software, Arc::clone(&membership.meter), cancel, now));
        let state = match shard.entry(facts.key) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(self.first_state(&connection)?),
        };
        if state.rank.is_some() && state.rank < newest_elsewhere {
            // Cannot hit the limit, because the key is already claimed.
            state.rank = self.parts.owner_log.claim(facts.key.into(), state.home, self.wall_us()).ok();
        }
        connection.known_us.store(self.parts.view.clock().highest_us(), Ordering::Relaxed);
        connection.proof.set_contested(newest_elsewhere.is_some());
        let evicted = state.connections.add(Arc::clone(&connection), self.limits.load().connections_per_key);
        self.activate(state);
        self.publish_home(facts.key, state);
        self.metrics.connected(&facts, state.connections.len() > 1);
        if connection.is_preferred() {
            self.metrics.home_changed(true, false);
        }
        if let Some(evicted) = &evicted {
            self.metrics.disconnected(&evicted.facts, evicted.preferred.load(Ordering::Relaxed));
        }
        self.watchers.connected(&connection);
        let pace = Pace::new(Arc::clone(&state.rate));
        drop(shard);
        if let Some(evicted) = evicted {
            self.metrics.evicted.inc();
            evicted.meter.close("replaced");
            evicted.cancel.cancel();
        }
        self.registrations(facts.is_derper).send_modify(|registrations| *registrations += 1);
        self.arrived(&facts.key);
        self.notify_new(&connection);
        Ok(Registration { registry: Arc::clone(self), connection, pace, membership, clean: false })
    }

    pub(crate) const fn networks(&self) -> &Arc<Networks> {
        &self.networks
    }

    pub(crate) const fn doctors(&self) -> &Doctors {
        &self.doctors
    }

    pub(crate) const fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Replaces the limits. Rates apply immediately, the others to new connections.
    pub(crate) fn set_limits(&self, limits: ClientLimits) {
        self.limits.store(Arc::new(limits));
    }

    /// The current per-client limits.
    #[must_use]
    pub fn limits(&self) -> ClientLimits {
        **self.limits.load()
    }

    /// Sets `limits.sender_backlog_ms`, which applies immediately.
    pub(crate) fn set_sender_backlog_ms(&self, limit: u32) {
        self.sender_backlog_ms.store(limit, Ordering::Relaxed);
    }

    pub(crate) fn sender_backlog_ms(&self) -> u32 {
        self.sender_backlog_ms.load(Ordering::Relaxed)
    }

    /// Sets `limits.pacing`, which applies to new connections.
    pub(crate) fn set_pacing(&self, pacing: bool) {
        self.pacing.store(pacing, Ordering::Relaxed);
    }

    /// Calls `use_it` with the active connection of `key`, if the key is connected here. Takes no lock.
    pub fn with_active<R>(&self, key: &NodePublic, use_it: impl FnOnce(&Arc<ClientConnection>) -> R) -> Option<R> {
        self.look_up(key, |connection| connection.map(use_it))
    }

    /// Calls `use_it` with the active connection of `key`, or with `None`. Takes no lock.
    pub(crate) fn look_up<R>(&self, key: &NodePublic, use_it: impl FnOnce(Option<&Arc<ClientConnection>>) -> R) -> R {
        use_it(self.active.pin().get(key))
    }

    /// Records a frame from `connection`, which makes it the active one of its key.
    pub(crate) fn note_frame(&self, connection: &Arc<ClientConnection>) {
        if !connection.must_note_frames() {
            return;
        }
        let mut shard = self.shard(&connection.facts.key).lock();
        if let Some(state) = shard.get_mut(&connection.facts.key)
            && state.connections.heard(connection)
        {
            self.activate(state);
        }
    }

    /// Closes every connection of `key`. Returns false if it has none.
    pub fn close_peer(&self, key: &NodePublic) -> bool {
        let shard = self.shard(key).lock();
        let Some(state) = shard.get(key) else { return false };
        state.connections.iter().for_each(|connection| connection.cancel.cancel());
        true
    }

    /// The keys connected here.
    #[must_use]
    pub fn keys(&self) -> Vec<NodePublic> {
        self.active.pin().keys().copied().collect()
    }

    fn is_here(&self, key: &NodePublic) -> bool {
        self.active.pin().contains_key(key)
    }

    /// Sends a frame to every connection of `key`.
    pub(crate) fn send_to_key(&self, key: &NodePublic, frame: &Frame) {
        let shard = self.shard(key).lock();
        let connections = shard.get(key).into_iter().flat_map(|state| state.connections.iter());
        for connection in connections {
            // A connection that refuses the frame is closed.
            let _refused = connection.send(frame.clone());
        }
    }

    /// The connections of all clients, excluding upstream derpers.
    #[must_use]
    pub fn connections(&self) -> Vec<Arc<ClientConnection>> {
        self.all(false)
    }

    /// All connections of `key`, active or not.
    pub(crate) fn connections_of(&self, key: &NodePublic) -> Vec<Arc<ClientConnection>> {
        self.shard(key).lock().get(key).map(|state| state.connections.iter().cloned().collect()).unwrap_or_default()
    }

    /// The connections of either derpers or clients.
    pub(crate) fn all(&self, derpers: bool) -> Vec<Arc<ClientConnection>> {
        let mut connections = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock();
            let all = shard.values().flat_map(|state| state.connections.iter());
            connections.extend(all.filter(|connection| connection.facts.is_derper == derpers).cloned());
        }
        connections
    }

    /// The PeerGone subscriptions.
    #[must_use]
    pub(crate) const fn peer_gone(&self) -> &Arc<PeerGoneIndex> {
        &self.peer_gone
    }

    /// The number of keys connected here.
    #[must_use]
    pub(crate) fn key_count(&self) -> usize {
        self.active.len()
    }

    /// The number of connections that are their client's home.
    #[must_use]
    pub(crate) fn home_connections(&self) -> u64 {
        u64::try_from(self.metrics.home_connections.get()).unwrap_or(0)
    }

    /// The number of watching derpers.
    #[must_use]
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// Returns the metrics.
    #[must_use]
    pub const fn metrics(&self) -> &ClientMetrics {
        &self.metrics
    }

    fn shard(&self, key: &NodePublic) -> &Mutex<HashMap<NodePublic, KeyState>> {
        &self.shards[self.hasher.hash_one(key) as usize % SHARDS]
    }

    fn connection(
        &self,
        facts: ClientFacts,
        software: Software,
        meter: Arc<Meter>,
        cancel: CancellationToken,
        now: Instant,
    ) -> ClientConnection {
        let to = if facts.is_derper { Neighbour::Derper } else { Neighbour::Client };
        let outbox = Outbox::new(self.limits.load().lanes, to, self.parts.pump.clone());
        outbox.set_round_trip(facts.round_trip);
        if !self.pacing.load(Ordering::Relaxed) {
            outbox.disable_pacing();
        }
        ClientConnection {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            facts,
            preferred: AtomicBool::new(software.logs_in_at_home),
            software,
            connected_at: now,
            connected_us: self.wall_us(),
            outbox,
            cancel,
            proof: Proof::new(now),
            shares_key: AtomicBool::new(false),
            has_newer: AtomicBool::new(false),
            is_active: AtomicBool::new(false),
            return_plan: Mutex::default(),
            known_us: AtomicU64::new(0),
            has_pending_check: AtomicBool::new(false),
            closed_because: OnceLock::new(),
            traffic: Traffic::default(),
            network: meter.network.id,
            meter,
            not_here: Mutex::new(TokenBucket::new(NOT_HERE_RATE, now)),
        }
    }

    fn first_state(&self, connection: &Arc<ClientConnection>) -> Result<KeyState, RegisterError> {
        let (facts, home) = (&connection.facts, connection.is_preferred());
        let rank = if facts.is_derper {
            None
        } else {
            // Insert before claiming, because the claim immediately attracts packets from other nodes.
            self.active.pin().insert(facts.key, Arc::clone(connection));
            let Ok(rank) = self.parts.owner_log.claim(facts.key.into(), home, self.wall_us()) else {
                self.active.pin().remove(&facts.key);
                // A watcher that just subscribed may have seen the entry.
                self.watchers.gone(facts.key);
                return Err(RegisterError::OwnerLogFull);
            };
            self.behind_derpers.connected(&facts.key);
            Some(rank)
        };
        Ok(KeyState { connections: ClientSet::default(), rank, home, rate: KeyBucket::default() })
    }

    /// Publishes the set's active connection to the router and to the connections' flags.
    fn activate(&self, state: &KeyState) {
        let shares_key = state.connections.len() > 1;
        let newest = state.connections.iter().map(|connection| connection.id).max();
        let mut active = true;
        for connection in state.connections.iter() {
            connection.shares_key.store(shares_key, Ordering::Relaxed);
            connection.has_newer.store(Some(connection.id) < newest, Ordering::Relaxed);
            connection.is_active.store(active, Ordering::Relaxed);
            if active {
                self.active.pin().insert(connection.facts.key, Arc::clone(connection));
            }
            active = false;
        }
    }

    fn registrations(&self, of_derpers: bool) -> &watch::Sender<usize> {
        if of_derpers { &self.derpers } else { &self.clients }
    }

    fn unregister(&self, connection: &Arc<ClientConnection>, clean: bool) {
        self.leave(connection, clean);
        // Close after removal, so that the router never finds a closed connection while the key has another one.
        connection.outbox.close();
        self.registrations(connection.facts.is_derper).send_modify(|registrations| *registrations -= 1);
    }

    fn leave(&self, connection: &Arc<ClientConnection>, clean: bool) {
        let key = connection.facts.key;
        if connection.facts.is_derper {
            self.watchers.forget(connection);
        }
        let mut shard = self.shard(&key).lock();
        let Some(state) = shard.get_mut(&key) else { return };
        if !state.connections.remove(connection) {
            return;
        }
        self.metrics.disconnected(&connection.facts, connection.preferred.load(Ordering::Relaxed));
        if state.connections.is_empty() {
            self.active.pin().remove(&key);
            if let Some(rank) = state.rank
                && !self.behind_derpers.left(&key, || self.claim_behind_derper(key))
                && !self.departed.left(&key)
            {
                self.parts.owner_log.release(key.into(), rank, clean);
            }
            shard.remove(&key);
            shrink_if_sparse(&mut shard);
            self.watchers.gone(key);
        } else {
            self.activate(state);
            self.publish_home(key, state);
        }
    }

    fn wall_us(&self) -> u64 {
        let since_epoch = (self.parts.clock)().duration_since(UNIX_EPOCH).unwrap_or_default();
        whole_us(since_epoch)
    }
}

/// A registered connection. Dropping it unregisters the connection.
#[derive(Debug)]
pub struct Registration {
    registry: Arc<Registry>,
    connection: Arc<ClientConnection>,
    pace: Pace,
    membership: Membership,
    clean: bool,
}

impl Registration {
    /// The connection.
    #[must_use]
    pub const fn connection(&self) -> &Arc<ClientConnection> {
        &self.connection
    }

    /// Charges bytes received from the connection. Returns when reading may resume, if a rate limit is exceeded.
    #[must_use]
    pub(crate) fn spend(&mut self, bytes: usize, now: Instant) -> Option<Instant> {
        if self.connection.facts.is_derper {
            return None;
        }
        let by_network = Some(self.membership.meter.network.rate.spend(bytes as u64, now)).filter(|pause| !pause.is_zero());
        let by_client = self.pace.spend(bytes as u64, self.registry.limits.load().rates, now);
        if let Some(until) = by_client {
            self.connection.traffic.note_pause(until);
        }
        let until = by_client.max(by_network.map(|pause| now + pause));
        if until.is_some() {
            self.registry.metrics.rate_pauses.inc();
        }
        until
    }

    /// Records a clean close, so that the client's peers get PeerGone without delay.
    pub(crate) const fn closed_cleanly(&mut self) {
        self.clean = true;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.unregister(&self.connection, self.clean);
    }
}

#[cfg(test)]
mod tests;

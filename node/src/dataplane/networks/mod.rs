//! The networks (tenants, such as tailnets) that share this node (`networks.md`).
//!
//! This covers which of them reach each other, their limits, the names of their machines, and the meters that count their
//! clients' traffic. `admission` assigns DERP clients to networks, and `usage` stores what the meters count.

mod egress;
mod meter;
mod metered;
mod metrics;
pub(crate) mod pushed;
mod roster;
mod throttle;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use causeway_proto::key::NodePublic;
use causeway_proto::network::{DEFAULT_NETWORK, NetworkId};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

use crate::base::lifecycle::clock::now;
use crate::dataplane::limits::shared_rate::SharedRate;
pub(crate) use egress::{Datagrams, Egress, frame_header_len};
pub(crate) use meter::{Client, Direction, Membership, Meter, Reading};
pub(crate) use metered::Metered;
use metrics::{NetworkCounters, NetworkMetrics};
pub(crate) use roster::{Expiry, LinkReport, Machine, Roster, SharedRoster};

/// The configuration of a network, apart from its admission sources.
#[derive(Clone, Debug)]
pub(crate) struct NetworkSettings {
    /// See [`Network::key`].
    pub(crate) key: String,
    pub(crate) name: String,
    /// The most connections on this node, or 0 for no limit.
    pub(crate) connections_max: usize,
    /// The rate limit on what the network's clients send, or 0 for no limit.
    pub(crate) bytes_per_second: u64,
    /// The networks that it exchanges DERP packets with.
    pub(crate) peers: Vec<String>,
}

impl Default for NetworkSettings {
    fn default() -> Self {
        Self {
            key: DEFAULT_NETWORK.to_owned(),
            name: DEFAULT_NETWORK.to_owned(),
            connections_max: 0,
            bytes_per_second: 0,
            peers: Vec::new(),
        }
    }
}

/// The part of a network that a reload replaces.
#[derive(Debug, Default)]
struct Current {
    name: String,
    connections_max: usize,
    peers: Vec<(NetworkId, String)>,
    /// The machine names from each of the network's admission sources.
    rosters: Vec<SharedRoster>,
}

/// One network on this node.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) id: NetworkId,
    /// Its `id` in the configuration, which a rename keeps. Stored data and metrics are keyed by it.
    pub(crate) key: String,
    /// Limits what its clients send.
    pub(crate) rate: SharedRate,
    /// The node's egress counter, which all networks share.
    pub(crate) egress: Arc<Egress>,
    pub(crate) counters: NetworkCounters,
    /// The names that an operator has pushed.
    pushed: SharedRoster,
    /// Until when `pushed` counts as the link's current list. `None` if no list has been pushed.
    pushed_valid_until: Mutex<Option<Instant>>,
    current: ArcSwap<Current>,
}

impl Network {
    fn new(key: &str, egress: &Arc<Egress>, metrics: &NetworkMetrics) -> Arc<Self> {
        Arc::new(Self {
            id: NetworkId::of(key),
            key: key.to_owned(),
            rate: SharedRate::default(),
            egress: Arc::clone(egress),
            counters: metrics.of(key),
            pushed: SharedRoster::default(),
            pushed_valid_until: Mutex::default(),
            current: ArcSwap::from_pointee(Current { name: key.to_owned(), ..Current::default() }),
        })
    }

    pub(crate) fn name(&self) -> String {
        self.current.load().name.clone()
    }

    /// Whether clients of `sender` can reach this network's.
    pub(crate) fn accepts(&self, sender: NetworkId) -> bool {
        sender == self.id || self.current.load().peers.iter().any(|(peer, _)| *peer == sender)
    }

    pub(crate) fn peers(&self) -> Vec<String> {
        self.current.load().peers.iter().map(|(_, name)| name.clone()).collect()
    }

    /// Whether its traffic is subject to a rate limit or to the egress throttle.
    pub(crate) fn is_limited(&self) -> bool {
        self.rate.is_limited() || self.egress.is_throttled()
    }

    /// The network's lists of machine names, the preferred one first.
    pub(crate) fn rosters(&self) -> Vec<Arc<Roster>> {
        std::iter::once(&self.pushed).chain(&self.current.load().rosters).map(|roster| roster.load_full()).collect()
    }

    /// The pushed list, while the link keeps confirming it.
    pub(crate) fn link_report(&self) -> Option<LinkReport> {
        let valid_until = self.pushed_valid_until.lock().filter(|until| now() < *until)?;
        Some(LinkReport { machines: self.pushed.load_full(), valid_until })
    }

    /// Whether a list has been pushed, however old it is.
    pub(crate) fn has_reported_machines(&self) -> bool {
        self.pushed_valid_until.lock().is_some()
    }

    /// Whether the last pushed list has the key, however old that list is. `None` if there is no list.
    pub(crate) fn was_reported(&self, key: &NodePublic) -> Option<bool> {
        self.pushed_valid_until.lock().map(|_| self.pushed.load().contains_key(key))
    }

    /// The machine with this key, according to this network's sources.
    pub(crate) fn machine(&self, key: &NodePublic) -> Option<Machine> {
        std::iter::once(&self.pushed).chain(&self.current.load().rosters).find_map(|roster| roster.load().get(key).cloned())
    }
}

/// The network has reached its connection limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client's network has reached its connection limit on this node")]
pub(crate) struct NetworkFull;

/// All networks of a node.
pub(crate) struct Networks {
    default: Arc<Network>,
    named: ArcSwap<HashMap<NetworkId, Arc<Network>>>,
    /// `None` if nothing records usage, so that closed meters do not pile up.
    meters: Option<Mutex<Vec<Arc<Meter>>>>,
    /// Callbacks that bring meters up to date with counters elsewhere, such as in the kernel.
    meter_updates: Mutex<Vec<Box<dyn Fn() + Send>>>,
    limit_changes: AtomicU64,
    metrics: NetworkMetrics,
}

impl std::fmt::Debug for Networks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.all().iter().map(|network| &network.key)).finish()
    }
}

impl Default for Networks {
    /// Only the default network, without usage records.
    fn default() -> Self {
        let metrics = NetworkMetrics::default();
        Self {
            default: Network::new(DEFAULT_NETWORK, &Arc::default(), &metrics),
            named: ArcSwap::default(),
            meters: None,
            meter_updates: Mutex::default(),
            limit_changes: AtomicU64::new(0),
            metrics,
        }
    }
}

impl Networks {
    /// Networks whose meters the caller will [read](Self::read_meters).
    pub(crate) fn metered() -> Self {
        Self { meters: Some(Mutex::default()), ..Self::default() }
    }

    /// Applies the configuration of all networks, each with the rosters of its sources. Those that remain keep their state.
    pub(crate) fn configure(&self, configured: &[(&NetworkSettings, Vec<SharedRoster>)], now: Instant) {
        let mut named = HashMap::new();
        for (settings, rosters) in configured {
            let network = self.by_key(&settings.key).unwrap_or_else(|| Network::new(&settings.key, self.egress(), &self.metrics));
            let is_peer = |other: &&NetworkSettings| settings.peers.contains(&other.name) || other.peers.contains(&settings.name);
            let peers = configured.iter().map(|(other, _)| *other).filter(is_peer);
            let peers = peers.map(|peer| (NetworkId::of(&peer.key), peer.name.clone())).collect();
            network.current.store(Arc::new(Current {
                name: settings.name.clone(),
                connections_max: settings.connections_max,
                peers,
                rosters: rosters.clone(),
            }));
            network.rate.set(settings.bytes_per_second, now);
            if network.id != NetworkId::DEFAULT {
                named.insert(network.id, network);
            }
        }
        self.named.store(Arc::new(named));
        self.limit_changes.fetch_add(1, Ordering::Release);
    }

    /// Throttles the node's egress to this rate. 0 lifts the throttle.
    pub(crate) fn throttle(&self, bytes_per_second: u64, now: Instant) {
        self.egress().set_throttle(bytes_per_second, now);
        self.limit_changes.fetch_add(1, Ordering::Release);
    }

    /// Increases whenever [`Network::is_limited`] may have changed.
    pub(crate) fn limit_changes(&self) -> u64 {
        self.limit_changes.load(Ordering::Acquire)
    }

    pub(crate) const fn default_network(&self) -> &Arc<Network> {
        &self.default
    }

    pub(crate) fn egress(&self) -> &Arc<Egress> {
        &self.default.egress
    }

    pub(crate) fn get(&self, id: NetworkId) -> Option<Arc<Network>> {
        if id == NetworkId::DEFAULT { Some(Arc::clone(&self.default)) } else { self.named.load().get(&id).cloned() }
    }

    pub(crate) fn by_key(&self, key: &str) -> Option<Arc<Network>> {
        self.get(NetworkId::of(key)).filter(|network| network.key == key)
    }

    /// The name of the network with this key. One that was removed is known by its key.
    pub(crate) fn name_of(&self, key: String) -> String {
        self.by_key(&key).map_or(key, |network| network.name())
    }

    /// The network of this name, or else the one that was renamed from it.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<Network>> {
        self.named.load().values().find(|network| network.current.load().name == name).cloned().or_else(|| self.by_key(name))
    }

    /// The network of a quicpipe tenant or of an invitation: the one with that key or name, or else the default network.
    pub(crate) fn of_tenant(&self, name: &str) -> Arc<Network> {
        self.by_key(name).or_else(|| self.find(name)).unwrap_or_else(|| Arc::clone(&self.default))
    }

    /// As [`Self::find`], with an error that lists the networks.
    pub(crate) fn require(&self, name: &str) -> Result<Arc<Network>, String> {
        self.find(name).ok_or_else(|| {
            let names: Vec<String> = self.all().iter().map(|network| network.name()).collect();
            format!("unknown network {name:?}: this node has {}", names.join(", "))
        })
    }

    /// All networks, ordered by name, with the default network last.
    pub(crate) fn all(&self) -> Vec<Arc<Network>> {
        let mut all: Vec<_> = self.named.load().values().cloned().collect();
        all.sort_by_cached_key(|network| network.name());
        all.push(Arc::clone(&self.default));
        all
    }

    /// The machine with this key, according to the network `preferred`, or else the default network, or else any other.
    pub(crate) fn machine(&self, key: &NodePublic, preferred: Option<NetworkId>) -> Option<Machine> {
        let in_network = |id| self.get(id)?.machine(key);
        let in_any = || self.all().iter().find_map(|network| network.machine(key));
        preferred.and_then(in_network).or_else(|| in_network(NetworkId::DEFAULT)).or_else(in_any)
    }

    /// Starts to count the traffic of `client`.
    pub(crate) fn meter(&self, network: Arc<Network>, client: Client) -> Arc<Meter> {
        let meter = Meter::new(network, client);
        if let Some(meters) = &self.meters {
            meters.lock().push(Arc::clone(&meter));
        }
        meter
    }

    /// As [`Self::meter`], for a connection that counts against the network's limit. A client that `is_connected` already may
    /// exceed it, because its old connection may be dead.
    pub(crate) fn join(&self, network: Arc<Network>, client: Client, is_connected: bool) -> Result<Membership, NetworkFull> {
        let (connections_max, counters) = (network.current.load().connections_max, &network.counters);
        let before = usize::try_from(counters.connections.inc()).unwrap_or(0);
        if !is_connected && connections_max > 0 && before >= connections_max {
            counters.connections.dec();
            counters.refused.inc();
            return Err(NetworkFull);
        }
        Ok(Membership::counted(self.meter(network, client)))
    }

    /// A membership of the default network that is neither limited nor recorded, for a meshed derper.
    pub(crate) fn exempt(&self, client: Client) -> Membership {
        Membership::uncounted(Meter::new(Arc::clone(&self.default), client))
    }

    /// Calls `record` with each meter's changes since the last call, and removes the meters that are no longer in use.
    pub(crate) fn read_meters(&self, mut record: impl FnMut(&Arc<Meter>, Reading)) {
        let Some(meters) = &self.meters else { return };
        // Take the list out of the lock, so that logins do not wait for the scan.
        let mut open = std::mem::take(&mut *meters.lock());
        open.retain_mut(|meter| {
            let is_in_use = Arc::get_mut(meter).is_none();
            if let Some(reading) = meter.read() {
                record(meter, reading);
            }
            is_in_use
        });
        let mut meters = meters.lock();
        open.append(&mut meters);
        *meters = open;
    }

    /// Attributes the further traffic of all meters according to the current rosters.
    pub(crate) fn refresh_names(&self) {
        let open = self.meters.as_ref().map(|meters| meters.lock().clone()).unwrap_or_default();
        open.iter().for_each(|meter| drop(meter.refresh_names()));
    }

    /// Whether any meter is in use.
    #[cfg(test)]
    pub(crate) fn has_connections(&self) -> bool {
        self.meters.as_ref().is_some_and(|meters| !meters.lock().is_empty())
    }

    /// Registers a function that brings meters up to date. It may block.
    pub(crate) fn on_meter_update(&self, update: impl Fn() + Send + 'static) {
        self.meter_updates.lock().push(Box::new(update));
    }

    /// Runs the functions of [`Self::on_meter_update`]. Blocks.
    pub(crate) fn update_meters(&self) {
        self.meter_updates.lock().iter().for_each(|update| update());
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        self.metrics.register(registry);
        let help = "Packets dropped because the egress budget is spent";
        registry.register("causeway_egress_throttled_packets", help, self.egress().dropped.clone());
    }
}

#[cfg(test)]
mod tests;

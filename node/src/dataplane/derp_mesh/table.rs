//! Maps keys to the upstream derpers that have them.
//!
//! If several derpers have a key, the first that announced it gets all its packets, and the next takes over when it loses the key
//! (`derp.md` section 8). Lookups take no lock. An embedding program's forwarder is treated like a link to a derper.

use std::sync::Arc;

use causeway_proto::key::NodePublic;
use causeway_proto::key_hash::KeyHash;
use causeway_proto::packet::ClientPacket;
use parking_lot::Mutex;

use super::link::DerperLink;
use super::metrics::DerpMeshMetrics;
use crate::dataplane::clients::Registry;
use crate::dataplane::forward::{PacketForwarder, Verdict};

/// A route to clients outside the fleet.
pub(crate) trait ExternalLink: PacketForwarder<ClientPacket> + std::fmt::Debug {
    /// Whether it accepts packets now.
    fn is_up(&self) -> bool;
}

impl ExternalLink for DerperLink {
    fn is_up(&self) -> bool {
        Self::is_up(self)
    }
}

/// The links that announced a key, oldest first. Never empty in the table.
type Links = Vec<Arc<dyn ExternalLink>>;

/// The node has reached its limit of keys for derpers' clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node has reached its limit of keys for derpers' clients")]
pub struct KeysFull;

/// The clients of all upstream derpers that this node has a link to.
#[derive(Debug)]
pub struct Derpers {
    registry: Arc<Registry>,
    keys_max: usize,
    by_key: papaya::HashMap<NodePublic, Links, KeyHash>,
    /// The number of keys. The lock also serialises changes.
    keys: Mutex<usize>,
    metrics: DerpMeshMetrics,
}

impl Derpers {
    /// An empty table, which claims at most `keys_max` keys through `registry`.
    #[must_use]
    pub fn new(registry: Arc<Registry>, keys_max: usize) -> Arc<Self> {
        let by_key = papaya::HashMap::with_hasher(KeyHash::new());
        Arc::new(Self { registry, keys_max, by_key, keys: Mutex::default(), metrics: DerpMeshMetrics::default() })
    }

    /// Returns the metrics.
    #[must_use]
    pub const fn metrics(&self) -> &DerpMeshMetrics {
        &self.metrics
    }

    /// Whether a derper that holds `key` can be sent packets now.
    #[must_use]
    pub(crate) fn can_reach(&self, key: &NodePublic) -> bool {
        self.link_to(key).is_some()
    }

    fn link_to(&self, key: &NodePublic) -> Option<Arc<dyn ExternalLink>> {
        self.by_key.pin().get(key)?.iter().find(|link| link.is_up()).cloned()
    }

    /// Records that the derper of `link` has `key`. Idempotent.
    ///
    /// # Errors
    /// [`KeysFull`]; the table is unchanged.
    pub fn present(&self, key: NodePublic, link: &Arc<DerperLink>) -> Result<(), KeysFull> {
        self.add(key, &(Arc::clone(link) as _), self.keys_max)
    }

    /// Adds a route to `key`, unless the table would then hold more than `keys_max` keys.
    pub(crate) fn add(&self, key: NodePublic, link: &Arc<dyn ExternalLink>, keys_max: usize) -> Result<(), KeysFull> {
        let mut keys = self.keys.lock();
        let by_key = self.by_key.pin();
        let mut links = by_key.get(&key).cloned().unwrap_or_default();
        if links.iter().any(|known| Arc::ptr_eq(known, link)) {
            return Ok(());
        }
        if links.is_empty() {
            if *keys >= keys_max {
                return Err(KeysFull);
            }
            // Insert before claiming, so that a packet that follows the claim finds the link.
            by_key.insert(key, vec![Arc::clone(link)]);
            if self.registry.derper_has(key).is_err() {
                by_key.remove(&key);
                return Err(KeysFull);
            }
            *keys += 1;
            self.metrics.keys.inc();
            return Ok(());
        }
        if links.len() == 1 {
            self.metrics.shared_keys.inc();
            self.metrics.multi_forwarders_created.inc();
        }
        links.push(Arc::clone(link));
        by_key.insert(key, links);
        Ok(())
    }

    /// Records that the derper of `link` no longer has `key`.
    pub fn gone(&self, key: &NodePublic, link: &Arc<DerperLink>) {
        self.remove(key, &(Arc::clone(link) as _));
    }

    /// Removes a route to `key`, and with the last one this node's claim.
    pub(crate) fn remove(&self, key: &NodePublic, link: &Arc<dyn ExternalLink>) {
        let mut keys = self.keys.lock();
        let by_key = self.by_key.pin();
        let Some(known) = by_key.get(key) else { return };
        let left: Links = known.iter().filter(|other| !Arc::ptr_eq(other, link)).cloned().collect();
        if left.len() == known.len() {
            self.metrics.strange_departures.inc();
            return;
        }
        match left.len() {
            0 => {
                self.registry.derper_lost(*key);
                by_key.remove(key);
                *keys -= 1;
                self.metrics.keys.dec();
                return;
            }
            1 => {
                self.metrics.shared_keys.dec();
                self.metrics.multi_forwarders_deleted.inc();
            }
            _ => {}
        }
        by_key.insert(*key, left);
    }
}

impl PacketForwarder<ClientPacket> for Derpers {
    /// Queues the packet for the derper that holds its destination.
    fn forward(&self, packet: ClientPacket) -> Verdict<ClientPacket> {
        match self.link_to(&packet.dst) {
            Some(link) => link.forward(packet),
            None => Verdict::LinkDown(packet),
        }
    }
}

//! The table of valid connection ids and their peers. Only this file adds or removes ids, so any copy of them, such as
//! the XDP map, must be updated from here.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::quicpipe::mesh::NameId;
use causeway_proto::quicpipe::{ConnectionId, RegistrationId};

use super::budget::{Budget, Tenant};
use super::ids::Ids;
use super::peer::{Grant, Peer, Registered};
use super::verdict::Refusal;
use super::ways::{FlowEntry, FlowTable, Meters};

/// Maximum number of ended registrations that are remembered.
const ENDED_MAX: usize = 100_000;
/// How long an ended registration stays reserved for its owner.
pub(super) const MEMORY: Duration = Duration::from_secs(600);

/// A node's peers, indexed by registration, connection id and source address.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) peers: HashMap<RegistrationId, Arc<Peer>>,
    pub(super) ids: Ids,
    /// An address has several registrations if a program registers more than one key on one socket.
    pub(super) sources: HashMap<SocketAddr, Vec<Arc<Registered>>>,
    /// The number of local registrations, in total and by subject.
    pub(super) here: usize,
    pub(super) subjects: HashMap<Arc<str>, usize>,
    pub(super) tenants: HashMap<NameId, Tenant>,
    /// The owners of ended registrations, and when each reservation expires.
    pub(super) ended: HashMap<RegistrationId, (Arc<str>, Instant)>,
    /// The XDP flow entries.
    pub(super) flows: FlowTable,
}

impl Table {
    pub(super) fn is_current(&self, peer: &Arc<Peer>) -> bool {
        self.peers.get(&peer.id).is_some_and(|current| Arc::ptr_eq(current, peer))
    }

    pub(super) fn insert(&mut self, peer: Arc<Peer>) {
        let (oldest, newest) = peer.window();
        for counter in oldest..=newest {
            self.ids.insert(peer.key.id(counter), Arc::clone(&peer), counter);
        }
        if let Some(here) = &peer.here {
            self.here += 1;
            *self.subjects.entry(Arc::clone(&here.grant.subject)).or_default() += 1;
            self.tenants.entry(here.grant.tenant).or_default().registrations += 1;
            self.sources.entry(here.location.address).or_default().push(Arc::clone(here));
        }
        self.peers.insert(peer.id, peer);
    }

    pub(super) fn remove(&mut self, peer: &Arc<Peer>) {
        let (oldest, newest) = peer.window();
        for counter in oldest..=newest {
            self.remove_id(&peer.key.id(counter));
        }
        if let Some(here) = &peer.here {
            self.here -= 1;
            self.flows.end_from(&here.location.address);
            if let Entry::Occupied(mut there) = self.sources.entry(here.location.address) {
                there.get_mut().retain(|other| !Arc::ptr_eq(other, here));
                if there.get().is_empty() {
                    there.remove();
                }
            }
            // The tenant is dropped later, so that registering again at once does not refill its budget.
            self.tenants.entry(here.grant.tenant).or_default().registrations -= 1;
            if let Entry::Occupied(mut count) = self.subjects.entry(Arc::clone(&here.grant.subject)) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        self.peers.remove(&peer.id);
    }

    fn remove_id(&mut self, id: &ConnectionId) {
        self.ids.remove(id);
        self.flows.end(id);
    }

    /// Returns the budget of a registering peer's tenant. The token's tenant limits apply from now on, even if they
    /// refuse this registration. XDP enforces no limits, so a tenant that becomes limited loses its flow entries.
    pub(super) fn tenant(&mut self, grant: &Grant, is_new: bool, now: Instant) -> Result<Arc<Budget>, Refusal> {
        let tenant = self.tenants.entry(grant.tenant).or_default();
        let was_limited = tenant.budget.is_limited();
        tenant.limit(&grant.tenant_limits, now);
        let (budget, has_room) = (Arc::clone(&tenant.budget), tenant.has_room());
        if budget.is_limited() && !was_limited {
            self.end_flows_of(grant.tenant);
        }
        if is_new && !has_room { Err(Refusal::TenantFull) } else { Ok(budget) }
    }

    fn end_flows_of(&mut self, tenant: NameId) {
        let is_its = |here: &Arc<Registered>| here.grant.tenant == tenant;
        let is_to = |to| self.ids.get(to).and_then(|(peer, _)| peer.here.as_ref()).is_some_and(is_its);
        let is_from = |from| self.sources.get(from).is_some_and(|there| there.iter().any(is_its));
        let ended = self.flows.all().filter(|(to, from)| is_to(to) || is_from(from));
        let ended: Vec<_> = ended.map(|(to, _)| *to).collect();
        ended.iter().for_each(|to| self.flows.end(to));
    }

    /// Builds the XDP flow entry for packets from `from` to the local address `at` with this id. Returns `None` if the
    /// sender or the receiver has a rate limit.
    pub(super) fn flow_entry(&self, from: SocketAddr, at: IpAddr, to: &ConnectionId) -> Option<(FlowEntry, Meters)> {
        let (receiver, _) = self.ids.get(to)?;
        let here = receiver.here.as_ref().filter(|here| !here.is_limited())?;
        let sender = self.sources.get(&from)?.iter().find(|sender| here.accepts_from(&sender.party()))?;
        let flow_entry = self.flows.flow_entry(from, at, here.location).filter(|_| !sender.is_limited())?;
        Some((flow_entry, [sender, here].map(|end| Arc::clone(&end.membership.meter))))
    }

    /// Marks a peer as registered at another node, so that packets still in flight are forwarded there.
    pub(super) fn leave(&mut self, peer: &Arc<Peer>, now_ms: u64) {
        self.remove(peer);
        self.insert(Arc::new(Peer::new(peer.key.clone(), peer.ids_behind, peer.window(), None, now_ms)));
    }

    /// Advances a peer's window to the id with the counter `used`: adds newer ids and removes the oldest.
    pub(super) fn advance(&mut self, peer: &Arc<Peer>, used: u32) {
        let (oldest, newest) = peer.window();
        let Some((first, last)) = peer.advanced(used).filter(|_| self.is_current(peer)) else { return };
        for counter in oldest..first.min(newest.saturating_add(1)) {
            self.remove_id(&peer.key.id(counter));
        }
        for counter in first.max(newest.saturating_add(1))..=last {
            self.ids.insert(peer.key.id(counter), Arc::clone(peer), counter);
        }
        peer.set_window((first, last));
    }

    pub(super) fn end(&mut self, peer: &Arc<Peer>, now: Instant) {
        self.remove(peer);
        if let Some(here) = peer.here.as_ref().filter(|_| self.ended.len() < ENDED_MAX) {
            self.ended.insert(peer.id, (Arc::clone(&here.grant.subject), now + MEMORY));
        }
    }
}

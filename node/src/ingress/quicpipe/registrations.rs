//! Tracks peers and decides where each packet goes. The logic is pure: the caller passes in the time.
//!
//! A peer is identified by its key, from which all its connection ids are derived. One table holds the valid ids. A
//! peer on another node enters the table when a local peer first sends to it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use causeway_proto::quicpipe::mesh::{NameId, Party, Record};
use causeway_proto::quicpipe::registration::Registration;
use causeway_proto::quicpipe::{ConnectionId, PeerKey, RegistrationId};
use causeway_proto::time::whole_ms;
use causeway_rpc::v1;
use parking_lot::{Mutex, RwLock};

use super::NAME;
use super::peer::{Grant, IDS_AHEAD, IDS_BEHIND, Peer, PeerAddress, Registered, spend};
use super::table::Table;
use super::verdict::{Lost, Refusal};
use super::ways::FlowTable;
use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::limits::buckets::Buckets;
use crate::dataplane::limits::slots::network_of;
use crate::dataplane::networks::{Client, Networks};

/// How long a new registration may stay idle before its first packet, since the other peer may not have started yet.
const FIRST_LIFE: Duration = Duration::from_secs(600);
/// How long a peer on another node stays in the table when no local peer sends to it.
const ELSEWHERE_LIFE: Duration = Duration::from_secs(600);

/// Maximum hops between nodes. The second hop lets a datagram follow a peer that has just moved.
const HOPS_MAX: u8 = 2;

/// A packet with an unknown id is sent to every other node. These rates limit such searches for one peer, and for one
/// source network.
const SEEKS: Rate = Rate { per_second: 10, burst: 10 };
const NETWORK_SEEKS: Rate = Rate { per_second: 500, burst: 500 };

/// How many XDP flow entries are read each time the table is locked.
const FLOWS_AT_ONCE: usize = 256;

/// Where a packet goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// To a peer that is registered on this node.
    Here(PeerAddress),
    /// To the node that holds this registration.
    Node(RegistrationId, Party),
    /// To all nodes, since one of them may know the id.
    Anywhere(Party),
}

/// All peers that a node knows.
#[derive(Debug)]
pub(super) struct Registrations {
    table: RwLock<Table>,
    start: Instant,
    most: usize,
    /// Search limits by source network ([`network_of`]).
    seeks: Buckets<IpAddr>,
    networks: Arc<Networks>,
    /// The value of [`Networks::limit_changes`] when all XDP flow entries were last removed.
    limit_changes: AtomicU64,
}

impl Registrations {
    pub(super) fn new(most: usize, now: Instant) -> Self {
        Self {
            table: RwLock::default(),
            start: now,
            most,
            seeks: Buckets::new(NETWORK_SEEKS),
            networks: Arc::default(),
            limit_changes: AtomicU64::new(0),
        }
    }

    /// Counts and limits traffic by these networks.
    pub(super) fn with_networks(self, networks: Arc<Networks>) -> Self {
        Self { limit_changes: AtomicU64::new(networks.limit_changes()), networks, ..self }
    }

    /// Adds what XDP has forwarded to the meters of its senders and receivers.
    pub(super) fn meter_xdp(&self) {
        let flows: Vec<ConnectionId> = self.table.read().flows.all().map(|(to, _)| *to).collect();
        for flows in flows.chunks(FLOWS_AT_ONCE) {
            let table = self.table.read();
            flows.iter().for_each(|to| table.flows.meter(to));
        }
    }

    /// Counts XDP traffic as the node's egress. XDP enforces no limits, so any change of limits removes all flow
    /// entries. The next datagram of each flow that is still unlimited adds its entry again.
    pub(super) fn account_for_xdp(&self, datagrams: u64, bytes: u64) {
        // XDP does not count IPv4 and IPv6 separately, so estimate their shares from a sample of the flows.
        let sample: Vec<_> = self.table.read().flows.all().take(FLOWS_AT_ONCE).map(|(_, from)| from.ip()).collect();
        self.networks.egress().datagrams.count(&sample, datagrams, bytes);
        let changes = self.networks.limit_changes();
        if self.limit_changes.swap(changes, Ordering::Relaxed) != changes {
            self.table.write().flows.end_all();
        }
    }

    /// Enables XDP forwarding through these flow entries.
    pub(super) fn with_flows(mut self, flows: FlowTable) -> Self {
        self.table.get_mut().flows = flows;
        self
    }

    /// The number of XDP flow entries.
    pub(super) fn flows(&self) -> usize {
        self.table.read().flows.count()
    }

    /// The number of peers that are registered here.
    pub(super) fn count(&self) -> usize {
        self.table.read().here
    }

    pub(super) fn is_here(&self, id: &RegistrationId) -> bool {
        self.table.read().peers.get(id).is_some_and(|peer| peer.here.is_some())
    }

    /// The peers that are registered here.
    pub(super) fn here(&self) -> Vec<RegistrationId> {
        self.table.read().peers.values().filter(|peer| peer.here.is_some()).map(|peer| peer.id).collect()
    }

    /// Describes a local registration for the operator API.
    pub(super) fn describe(&self, id: &RegistrationId) -> Option<v1::QuicpipePeer> {
        let here = self.table.read().peers.get(id)?.here.clone()?;
        let address = SocketAddr::new(here.location.address.ip().to_canonical(), here.location.address.port()).to_string();
        Some(v1::QuicpipePeer { address, subject: here.grant.subject.to_string() })
    }

    /// Registers a peer, or moves its registration to a new address. `idle` is the idle timeout.
    pub(super) fn register(
        &self,
        asked: Registration,
        grant: Grant,
        idle: Duration,
        location: PeerAddress,
        now: Instant,
    ) -> Result<RegistrationId, Refusal> {
        let id = asked.key.registration();
        let mut table = self.table.write();
        let table = &mut *table;
        let known = table.peers.get(&id).cloned();
        let before = known.as_ref().and_then(|peer| peer.here.as_ref());
        let owner = before.map(|before| &before.grant.subject).or_else(|| table.ended.get(&id).map(|(owner, _)| owner));
        if owner.is_some_and(|owner| *owner != grant.subject) {
            return Err(Refusal::Owned);
        }
        let tenant = table.tenant(&grant, before.is_none_or(|before| before.grant.tenant != grant.tenant), now)?;
        if before.is_none() {
            if table.here >= self.most {
                return Err(Refusal::Full);
            }
            if table.subjects.get(&grant.subject).copied().unwrap_or(0) >= grant.registrations {
                return Err(Refusal::TooMany);
            }
        }
        let (network, client) = (self.networks.of_tenant(&grant.network), Client::other(NAME, &grant.subject, &grant.subject));
        let membership = self.networks.join(network, client, before.is_some()).map_err(|_| Refusal::TenantFull)?;
        // A peer that moves keeps its window of ids.
        let (oldest, newest) = known.as_ref().map_or((1, 0), |peer| peer.window());
        let window = (oldest.max(asked.first), newest.max(asked.first.saturating_add(asked.ids - 1 + IDS_AHEAD)));
        let ends_ms = match before {
            Some(before) => self.ms(now + idle).max(before.ends_ms.load(Ordering::Relaxed)),
            None => self.ms(now + FIRST_LIFE.max(idle)),
        };
        // Registering again does not refill the peer's budget.
        let budget = before.map_or_else(Arc::default, |before| Arc::clone(&before.budget));
        budget.set(grant.rates, now);
        let (ends_ms, seeks) = (AtomicU64::new(ends_ms), Mutex::new(TokenBucket::new(SEEKS, now)));
        let here = Registered { id, grant, only: asked.peer, location, idle, ends_ms, budget, tenant, seeks, membership };
        let peer = Peer::new(asked.key, asked.ids.max(IDS_BEHIND), window, Some(Arc::new(here)), self.ms(now));
        known.iter().for_each(|known| table.remove(known));
        table.ended.remove(&id);
        table.insert(Arc::new(peer));
        Ok(id)
    }

    /// Removes a registration. Returns false unless it exists and belongs to `subject`.
    pub(super) fn release(&self, id: &RegistrationId, subject: &str, now: Instant) -> bool {
        let is_owner = |here: &Registered| &*here.grant.subject == subject;
        self.end_if(id, is_owner, now)
    }

    /// Removes a registration regardless of its owner.
    pub(super) fn end(&self, id: &RegistrationId, now: Instant) {
        self.end_if(id, |_| true, now);
    }

    fn end_if(&self, id: &RegistrationId, condition: impl Fn(&Registered) -> bool, now: Instant) -> bool {
        let mut table = self.table.write();
        let peer = table.peers.get(id).filter(|peer| peer.here.as_deref().is_some_and(condition)).cloned();
        peer.inspect(|peer| table.end(peer, now)).is_some()
    }

    /// Routes a batch of packets from the address `from` to the id `to`. `bytes` is their total size.
    pub(super) fn route(
        &self,
        from: SocketAddr,
        to: &ConnectionId,
        packets: usize,
        bytes: usize,
        now: Instant,
    ) -> Result<Route, Lost> {
        let table = self.table.read();
        let senders = table.sources.get(&from).map_or(&[][..], Vec::as_slice);
        // If several peers share this address, only the first is named to other nodes. The receiver's node decides whether that
        // peer may send.
        let first = senders.first().map(|first| &**first).ok_or(Lost::UnknownSource);
        let Some((receiver, used)) = table.ids.get(to) else {
            let first = first?;
            let may_seek = first.seeks.lock().take(1, now) && self.seeks.take(network_of(from.ip()), now);
            return if may_seek { Ok(Route::Anywhere(first.party())) } else { Err(Lost::Unsought) };
        };
        let (sender, route) = match &receiver.here {
            Some(here) => (here.sender(senders)?, Route::Here(here.location)),
            None => (Some(first?), Route::Node(receiver.id, first?.party())),
        };
        spend([sender, receiver.here.as_deref()], packets, bytes, now)?;
        senders.iter().for_each(|sender| sender.ends_ms.store(self.ms(now + sender.idle), Ordering::Relaxed));
        let advanced = self.note_used(receiver, *used, now);
        drop(table);
        self.advance(advanced);
        Ok(route)
    }

    /// Adds an XDP flow entry, if possible, so that the kernel forwards further packets for the id `to` that `from` sends to the
    /// local address `at`.
    pub(super) fn offload_to_xdp(&self, from: SocketAddr, at: IpAddr, to: &ConnectionId) {
        let is_new = {
            let table = self.table.read();
            table.flows.lacks(from, to) && table.flow_entry(from, at, to).is_some()
        };
        if is_new {
            let mut table = self.table.write();
            if let Some((flow_entry, meters)) = table.flow_entry(from, at, to) {
                table.flows.add(from, *to, flow_entry, meters);
            }
        }
    }

    /// Routes packets for `to` that came from another node. `hops` counts the hops between nodes so far.
    pub(super) fn arrive(
        &self,
        from: &Party,
        to: &ConnectionId,
        packets: usize,
        bytes: usize,
        hops: u8,
        now: Instant,
    ) -> Result<Route, Lost> {
        let table = self.table.read();
        let (receiver, used) = table.ids.get(to).ok_or(Lost::UnknownId)?;
        let route = match &receiver.here {
            _ if hops > HOPS_MAX => return Err(Lost::Hops),
            None if hops == HOPS_MAX => return Err(Lost::Hops),
            None => Route::Node(receiver.id, *from),
            Some(here) if !here.accepts_from(from) => return Err(Lost::NotAllowed),
            Some(here) => {
                spend([None, Some(here)], packets, bytes, now)?;
                Route::Here(here.location)
            }
        };
        let advanced = self.note_used(receiver, *used, now);
        drop(table);
        self.advance(advanced);
        Ok(route)
    }

    /// Records the use of an id. Returns the peer and the id's counter if the peer's window must advance.
    fn note_used(&self, peer: &Arc<Peer>, used: u32, now: Instant) -> Option<(Arc<Peer>, u32)> {
        if peer.here.is_none() {
            peer.used_ms.store(self.ms(now), Ordering::Relaxed);
        }
        peer.advanced(used).map(|_| (Arc::clone(peer), used))
    }

    fn advance(&self, advanced: Option<(Arc<Peer>, u32)>) {
        if let Some((peer, used)) = advanced {
            self.table.write().advance(&peer, used);
        }
    }

    /// Builds the reply to another node's search for this id, if its peer is registered here.
    pub(super) fn search_reply(&self, id: &ConnectionId) -> Option<Record> {
        let table = self.table.read();
        let (peer, used) = table.ids.get(id).filter(|(peer, _)| peer.here.is_some())?;
        Some(Record::Found { key: peer.key.clone(), newest: *used })
    }

    /// Records that a peer is on another node and has reached the id with the counter `newest`.
    pub(super) fn learn(&self, key: PeerKey, newest: u32, now: Instant) {
        let mut table = self.table.write();
        match table.peers.get(&key.registration()).cloned() {
            Some(peer) => table.advance(&peer, newest),
            None if table.peers.len() >= 2 * self.most => {}
            None => {
                let window = (newest.saturating_sub(IDS_BEHIND).max(1), newest.saturating_add(IDS_AHEAD));
                table.insert(Arc::new(Peer::new(key, IDS_BEHIND, window, None, self.ms(now))));
            }
        }
    }

    /// Hands a peer over to the node at which it is registering as `subject`. Refuses if another subject owns it.
    pub(super) fn give(&self, id: &RegistrationId, subject: NameId, now: Instant) -> Record {
        let mut table = self.table.write();
        let known = table.peers.get(id).cloned();
        let here = known.as_ref().and_then(|peer| peer.here.as_ref());
        let owner = here.map(|here| &here.grant.subject).or_else(|| table.ended.get(id).map(|(owner, _)| owner));
        if owner.is_some_and(|owner| NameId::of(owner) != subject) {
            return Record::Refused;
        }
        let Some(peer) = known.filter(|peer| peer.here.is_some()) else { return Record::Taken { newest: 0 } };
        table.leave(&peer, self.ms(now));
        Record::Taken { newest: peer.window().1.saturating_sub(IDS_AHEAD) }
    }

    /// Drops the local registrations of peers that have moved to another node, and returns their ids.
    pub(super) fn leave(&self, is_elsewhere: impl Fn(&RegistrationId) -> bool, now: Instant) -> Vec<RegistrationId> {
        let has_left = |peer: &&Arc<Peer>| peer.here.is_some() && is_elsewhere(&peer.id);
        let left: Vec<_> = self.table.read().peers.values().filter(has_left).cloned().collect();
        if !left.is_empty() {
            let mut table = self.table.write();
            for peer in &left {
                if table.is_current(peer) {
                    table.leave(peer, self.ms(now));
                }
            }
        }
        left.iter().map(|peer| peer.id).collect()
    }

    /// Removes idle and expired peers. Returns those that were registered here.
    pub(super) fn expire(&self, now: Instant) -> Vec<RegistrationId> {
        let now_ms = self.ms(now);
        let is_over = |peer: &Peer| match &peer.here {
            Some(here) => here.ends_ms.load(Ordering::Relaxed) <= now_ms || here.grant.until <= now,
            None => peer.used_ms.load(Ordering::Relaxed) + ELSEWHERE_LIFE.as_millis() as u64 <= now_ms,
        };
        let over: Vec<_> = {
            let table = self.table.read();
            let over = table.peers.values().filter(|peer| is_over(peer));
            over.inspect(|peer| self.refresh_from_xdp(&table, peer, now)).filter(|peer| is_over(peer)).cloned().collect()
        };
        let mut table = self.table.write();
        table.ended.retain(|_, (_, until)| *until > now);
        // A peer may have sent or registered again between the two locks.
        let over: Vec<_> = over.into_iter().filter(|peer| is_over(peer) && table.is_current(peer)).collect();
        over.iter().for_each(|peer| table.end(peer, now));
        table.tenants.retain(|_, tenant| !tenant.is_gone(now));
        over.iter().filter(|peer| peer.here.is_some()).map(|peer| peer.id).collect()
    }

    /// Extends the deadline of a peer that seems idle if XDP has forwarded its packets.
    fn refresh_from_xdp(&self, table: &Table, peer: &Peer, now: Instant) {
        let Some(here) = &peer.here else { return };
        let heard = table.flows.silence(&here.location.address).and_then(|silence| now.checked_sub(silence));
        if let Some(heard) = heard {
            here.ends_ms.fetch_max(self.ms(heard + here.idle), Ordering::Relaxed);
        }
    }

    fn ms(&self, at: Instant) -> u64 {
        whole_ms(at.saturating_duration_since(self.start))
    }
}

#[cfg(test)]
mod tests;

//! The state of one peer: its window of valid connection ids and, if it is registered here, its address and
//! permissions.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use causeway_proto::quicpipe::mesh::{NameId, Party};
use causeway_proto::quicpipe::{PeerKey, RegistrationId};
use parking_lot::Mutex;

use super::budget::{Budget, Rates, TenantLimits};
use super::verdict::Lost;
use crate::dataplane::limits::bucket::TokenBucket;
use crate::dataplane::networks::{Direction, Membership};

/// How many ids before the newest used one stay valid, for the peer's other connections. A peer that registers with
/// more ids keeps that many.
pub(super) const IDS_BEHIND: u32 = 64;
/// How many ids after the newest used one are already valid.
pub(super) const IDS_AHEAD: u32 = 32;

/// How to reach a peer: its validated address, and the local address that it sends to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PeerAddress {
    pub(super) address: SocketAddr,
    pub(super) ours: Option<IpAddr>,
}

/// The permissions that a credential gives to a registering peer.
#[derive(Clone, Debug)]
pub(super) struct Grant {
    /// The owner of the registration. No other subject may replace or release it.
    pub(super) subject: Arc<str>,
    /// Peers of the same tenant can reach each other.
    pub(super) tenant: NameId,
    /// The tenant's name. The peer's traffic is counted and limited in the network of that name or, if there is none, in the
    /// default network.
    pub(super) network: Arc<str>,
    /// Other tenants whose peers may send to this peer.
    pub(super) peers: Arc<[NameId]>,
    /// Whether any sender that knows an id may send to it, even without registering.
    pub(super) open_ingress: bool,
    pub(super) until: Instant,
    pub(super) registrations: usize,
    /// The rate limits of each registration.
    pub(super) rates: Rates,
    pub(super) tenant_limits: TenantLimits,
}

/// A registration at this node.
#[derive(Debug)]
pub(super) struct Registered {
    pub(super) id: RegistrationId,
    pub(super) grant: Grant,
    /// If set, the only peer that may send to this one.
    pub(super) only: Option<RegistrationId>,
    pub(super) location: PeerAddress,
    /// The idle timeout.
    pub(super) idle: Duration,
    /// When the registration expires unless the peer sends, in milliseconds on the table's clock.
    pub(super) ends_ms: AtomicU64,
    /// The rate limits of the peer and of its tenant. Both count sent and received traffic.
    pub(super) budget: Arc<Budget>,
    pub(super) tenant: Arc<Budget>,
    /// Limits how often this peer's datagrams may trigger a search on all other nodes.
    pub(super) seeks: Mutex<TokenBucket>,
    pub(super) membership: Membership,
}

impl Registered {
    /// The identity under which this peer appears as a sender.
    pub(super) const fn party(&self) -> Party {
        Party { registration: self.id, tenant: self.grant.tenant }
    }

    pub(super) fn accepts_from(&self, from: &Party) -> bool {
        let Grant { tenant, peers, open_ingress, .. } = &self.grant;
        let is_meant = self.only.is_none_or(|only| only == from.registration);
        is_meant && (*open_ingress || from.tenant == *tenant || peers.contains(&from.tenant))
    }

    /// Identifies the sender: the first of the registrations at the source address (`there`) that may send to this peer. Returns
    /// `None` if the source is not registered and this peer accepts any sender.
    pub(super) fn sender<'a>(&self, there: &'a [Arc<Self>]) -> Result<Option<&'a Self>, Lost> {
        match there.iter().find(|sender| self.accepts_from(&sender.party())) {
            Some(sender) => Ok(Some(sender)),
            None if !there.is_empty() => Err(Lost::NotAllowed),
            None if self.grant.open_ingress && self.only.is_none() => Ok(None),
            None => Err(Lost::UnknownSource),
        }
    }

    /// Whether any rate limit applies to this peer's traffic.
    pub(super) fn is_limited(&self) -> bool {
        self.budget.is_limited() || self.tenant.is_limited() || self.membership.meter.network.is_limited()
    }
}

/// Charges packets to the budgets of the sender, the receiver and their tenants. A shared tenant is charged once.
pub(super) fn spend(ends: [Option<&Registered>; 2], packets: usize, bytes: usize, now: Instant) -> Result<(), Lost> {
    let is_within = |budget: &Arc<Budget>| budget.take(packets, bytes, now);
    if !ends.iter().flatten().all(|end| is_within(&end.budget)) {
        return Err(Lost::Rate);
    }
    let [from, to] = ends.map(|end| end.map(|end| &end.tenant));
    let to = to.filter(|to| !from.is_some_and(|from| Arc::ptr_eq(from, to)));
    if from.into_iter().chain(to).all(is_within) { meter(ends, packets as u64, bytes as u64, now) } else { Err(Lost::TenantRate) }
}

/// Applies the rate limit of the sender's network and the node's throttle, and meters the traffic that passes both.
fn meter(ends: [Option<&Registered>; 2], packets: u64, bytes: u64, now: Instant) -> Result<(), Lost> {
    let [from, to] = ends.map(|end| end.map(|end| &end.membership.meter));
    if from.is_some_and(|from| !from.network.rate.admits(bytes, now)) {
        return Err(Lost::TenantRate);
    }
    if from.or(to).is_some_and(|end| !end.network.egress.admits_datagrams(end, packets, bytes, now)) {
        return Err(Lost::Throttled);
    }
    from.inspect(|from| from.count(Direction::Sent, bytes));
    to.inspect(|to| to.count(Direction::Received, bytes));
    Ok(())
}

/// A peer on this node or another. Its ids from `oldest` to `newest` are valid. These bounds change only under the
/// table's lock.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) id: RegistrationId,
    pub(super) key: PeerKey,
    pub(super) ids_behind: u32,
    oldest: AtomicU32,
    newest: AtomicU32,
    /// `None` if the peer is registered at another node.
    pub(super) here: Option<Arc<Registered>>,
    /// When a datagram was last sent to the peer, in milliseconds on the table's clock.
    pub(super) used_ms: AtomicU64,
}

impl Peer {
    pub(super) fn new(
        key: PeerKey,
        ids_behind: u32,
        (oldest, newest): (u32, u32),
        here: Option<Arc<Registered>>,
        used_ms: u64,
    ) -> Self {
        let (id, [oldest, newest]) = (key.registration(), [oldest, newest].map(AtomicU32::new));
        Self { id, key, ids_behind, oldest, newest, here, used_ms: AtomicU64::new(used_ms) }
    }

    /// The counters of the oldest and the newest valid id.
    pub(super) fn window(&self) -> (u32, u32) {
        (self.oldest.load(Ordering::Relaxed), self.newest.load(Ordering::Relaxed))
    }

    pub(super) fn set_window(&self, (oldest, newest): (u32, u32)) {
        self.oldest.store(oldest, Ordering::Relaxed);
        self.newest.store(newest, Ordering::Relaxed);
    }

    /// Returns the window after the id with the counter `used` has been seen, or `None` if the window does not move.
    pub(super) fn advanced(&self, used: u32) -> Option<(u32, u32)> {
        let (oldest, newest) = self.window();
        let last = used.saturating_add(IDS_AHEAD);
        (last > newest).then(|| (used.saturating_sub(self.ids_behind).max(oldest), last))
    }
}

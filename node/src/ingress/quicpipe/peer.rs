//! One peer: its ids, and if it is registered at this node, where it is and what it may do.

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

/// Ids older than the newest one used that still hold, for the other connections of a peer; more if it asked for more at first.
pub(super) const IDS_BEHIND: u32 = 64;
/// Ids newer than it that hold already.
pub(super) const IDS_AHEAD: u32 = 32;

/// How a peer is reached: at the address that was proven to be its own, from the one of ours that it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) address: SocketAddr,
    pub(super) ours: Option<IpAddr>,
}

/// What somebody who registers may do.
#[derive(Clone, Debug)]
pub(super) struct Grant {
    /// His registrations are his alone.
    pub(super) subject: Arc<str>,
    /// Peers of one tenant reach each other.
    pub(super) tenant: NameId,
    /// The tenant's name. The network of that name counts and limits its traffic, or else the default network.
    pub(super) network: Arc<str>,
    /// Other tenants whose peers may send to his.
    pub(super) peers: Arc<[NameId]>,
    /// Whoever knows an id may send to it, registered or not.
    pub(super) open_ingress: bool,
    pub(super) until: Instant,
    pub(super) registrations: usize,
    /// Of each registration.
    pub(super) rates: Rates,
    pub(super) tenant_limits: TenantLimits,
}

/// A registration at this node.
#[derive(Debug)]
pub(super) struct Registered {
    pub(super) id: RegistrationId,
    pub(super) grant: Grant,
    /// The only one who may send to it.
    pub(super) only: Option<RegistrationId>,
    pub(super) place: Place,
    /// How long it may send nothing.
    pub(super) idle: Duration,
    /// Milliseconds of the table's time at which it ends unless it sends.
    pub(super) ends_ms: AtomicU64,
    /// What it may send and be sent, and what its tenant may.
    pub(super) budget: Arc<Budget>,
    pub(super) tenant: Arc<Budget>,
    /// How often other nodes may be asked for whom it sends to.
    pub(super) seeks: Mutex<TokenBucket>,
    pub(super) membership: Membership,
}

impl Registered {
    /// As others know it.
    pub(super) const fn party(&self) -> Party {
        Party { registration: self.id, tenant: self.grant.tenant }
    }

    pub(super) fn lets_in(&self, from: &Party) -> bool {
        let Grant { tenant, peers, open_ingress, .. } = &self.grant;
        let is_meant = self.only.is_none_or(|only| only == from.registration);
        is_meant && (*open_ingress || from.tenant == *tenant || peers.contains(&from.tenant))
    }

    /// Which of those who are registered at one address sends to it; `None`: nobody is, and it lets in everybody.
    pub(super) fn sender<'a>(&self, there: &'a [Arc<Self>]) -> Result<Option<&'a Self>, Lost> {
        match there.iter().find(|sender| self.lets_in(&sender.party())) {
            Some(sender) => Ok(Some(sender)),
            None if !there.is_empty() => Err(Lost::NotAllowed),
            None if self.grant.open_ingress && self.only.is_none() => Ok(None),
            None => Err(Lost::UnknownSource),
        }
    }

    /// Whether what it sends and is sent is subject to a rate.
    pub(super) fn is_limited(&self) -> bool {
        self.budget.is_limited() || self.tenant.is_limited() || self.membership.meter.network.is_limited()
    }
}

/// Takes packets out of what both ends may send and be sent, and their tenants; a tenant pays once.
pub(super) fn spend(ends: [Option<&Registered>; 2], packets: usize, bytes: usize, now: Instant) -> Result<(), Lost> {
    let is_within = |budget: &Arc<Budget>| budget.take(packets, bytes, now);
    if !ends.iter().flatten().all(|end| is_within(&end.budget)) {
        return Err(Lost::Rate);
    }
    let [from, to] = ends.map(|end| end.map(|end| &end.tenant));
    let to = to.filter(|to| !from.is_some_and(|from| Arc::ptr_eq(from, to)));
    if from.into_iter().chain(to).all(is_within) { meter(ends, packets as u64, bytes as u64, now) } else { Err(Lost::TenantRate) }
}

/// Applies the rate of the sender's network and the node's throttle, and counts what passes both.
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

/// What is known of a peer, here or elsewhere. Its ids hold from `oldest` to `newest`; these change only with the table locked.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) id: RegistrationId,
    pub(super) key: PeerKey,
    pub(super) ids_behind: u32,
    oldest: AtomicU32,
    newest: AtomicU32,
    /// `None`: at another node.
    pub(super) here: Option<Arc<Registered>>,
    /// When it was last sent something, in milliseconds of the table's time.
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

    /// Oldest and newest id that hold.
    pub(super) fn window(&self) -> (u32, u32) {
        (self.oldest.load(Ordering::Relaxed), self.newest.load(Ordering::Relaxed))
    }

    pub(super) fn set_window(&self, (oldest, newest): (u32, u32)) {
        self.oldest.store(oldest, Ordering::Relaxed);
        self.newest.store(newest, Ordering::Relaxed);
    }

    /// The window once the peer has come to its `used`th id; `None` if it stays.
    pub(super) fn advanced(&self, used: u32) -> Option<(u32, u32)> {
        let (oldest, newest) = self.window();
        let last = used.saturating_add(IDS_AHEAD);
        (last > newest).then(|| (used.saturating_sub(self.ids_behind).max(oldest), last))
    }
}

//! Connection counts per source.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use super::rules::ConnectionLimits;
use crate::base::maps::shrink_if_sparse;
use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::limits::queue::{Pace, Queue};

/// How long a login counts as recent. A longer one has a slow or silent client, and must not hold up the queue.
pub(super) const BEGINNING: Duration = Duration::from_secs(2);

/// Allowance of a /48 as a multiple of a /64's.
const SITE_ALLOWANCE: usize = 4;

/// The most sources kept only for their rate limit. Beyond it, those with a full bucket are removed.
const IDLE_SOURCES_MAX: usize = 65_536;

/// A group of addresses that share an allowance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Source {
    Ipv4([u8; 4]),
    Ipv6Net64(u64),
    Ipv6Site48(u64),
}

/// The groups an address belongs to, with the factor of their allowance. IPv4-mapped addresses count as IPv4.
pub(super) fn sources_of(address: IpAddr) -> [Option<(Source, usize)>; 2] {
    match address.to_canonical() {
        IpAddr::V4(v4) => [Some((Source::Ipv4(v4.octets()), 1)), None],
        IpAddr::V6(v6) => {
            let high = high_half(v6);
            [Some((Source::Ipv6Net64(high), 1)), Some((Source::Ipv6Site48(high >> 16), SITE_ALLOWANCE))]
        }
    }
}

fn high_half(address: Ipv6Addr) -> u64 {
    (u128::from(address) >> 64) as u64
}

pub(super) struct SourceState {
    pub(super) bucket: TokenBucket,
    pub(super) pace: Pace,
    /// The connections that have not logged in, by ID, and so oldest first.
    pub(super) unauthenticated: BTreeMap<u64, CancellationToken>,
    pub(super) authenticated: usize,
}

impl SourceState {
    /// Whether forgetting the source would change a limit.
    fn matters(&mut self, now: Instant) -> bool {
        self.authenticated > 0 || !self.unauthenticated.is_empty() || !self.bucket.is_full(now)
    }

    /// Whether only the reserved slots are left, and this source has too many connections to get one.
    pub(super) fn crowds_out(&self, limits: &ConnectionLimits, total: usize, factor: usize) -> bool {
        limits.is_almost_full(total) && self.unauthenticated.len() + self.authenticated >= limits.few() * factor
    }
}

#[derive(Default)]
pub(super) struct Counts {
    next_id: u64,
    pub(super) total: usize,
    pub(super) unauthenticated: usize,
    /// The start times of recent logins by ID, and so oldest first.
    pub(super) beginning: BTreeMap<u64, Instant>,
    pub(super) waiting: usize,
    pub(super) queue: Queue,
    pub(super) global: Option<TokenBucket>,
    pub(super) sources: HashMap<Source, SourceState>,
}

impl Counts {
    pub(super) fn source(&mut self, source: Source, rate: Rate, factor: usize, now: Instant) -> &mut SourceState {
        let factor = factor as u64;
        let rate = Rate { per_second: rate.per_second * factor, burst: rate.burst * factor };
        let state = self.sources.entry(source).or_insert_with(|| SourceState {
            bucket: TokenBucket::new(rate, now),
            pace: Pace::new(now),
            unauthenticated: BTreeMap::new(),
            authenticated: 0,
        });
        state.bucket.set_rate(rate, now);
        state
    }

    pub(super) fn unauthenticated_of(&self, source: Source) -> usize {
        self.sources.get(&source).map_or(0, |state| state.unauthenticated.len())
    }

    /// Whether `address` has too many logins in progress to use a reserved slot.
    pub(super) fn is_busy(&self, address: IpAddr, limits: &ConnectionLimits) -> bool {
        sources_of(address)
            .into_iter()
            .flatten()
            .any(|(source, factor)| self.unauthenticated_of(source) >= limits.reserved() * factor)
    }

    /// Evicts the oldest unauthenticated connection of the source that has the most, if that is more than the newcomer's source
    /// would have.
    pub(super) fn evict_heaviest(&mut self, newcomer_weight: usize) {
        let heaviest = self
            .sources
            .iter()
            .filter(|(source, _)| !matches!(source, Source::Ipv6Site48(_)))
            .map(|(source, state)| (state.unauthenticated.len(), *source))
            .max()
            .filter(|(weight, _)| *weight > newcomer_weight + 1);
        let oldest = heaviest
            .and_then(|(_, source)| self.sources.get(&source))
            .and_then(|state| state.unauthenticated.iter().find(|(_, token)| !token.is_cancelled()));
        if let Some((_, token)) = oldest {
            token.cancel();
        }
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// The number of recent logins in progress.
    pub(super) fn beginning(&mut self, now: Instant) -> usize {
        let is_over = |since: &Instant| now.saturating_duration_since(*since) >= BEGINNING;
        while let Some(oldest) = self.beginning.first_entry().filter(|oldest| is_over(oldest.get())) {
            oldest.remove();
        }
        self.beginning.len()
    }

    pub(super) fn enter(&mut self, sources: [Option<(Source, usize)>; 2], evict: &CancellationToken, now: Instant) -> u64 {
        let id = self.new_id();
        self.beginning.insert(id, now);
        self.total += 1;
        self.unauthenticated += 1;
        for (source, _) in sources.into_iter().flatten() {
            if let Some(state) = self.sources.get_mut(&source) {
                state.unauthenticated.insert(id, evict.clone());
            }
        }
        id
    }

    pub(super) fn forget_idle(&mut self, now: Instant) {
        if self.sources.len() > IDLE_SOURCES_MAX + self.total {
            self.sources.retain(|_, state| state.matters(now));
        }
    }

    /// Forgets a source whose client has left, unless it still matters.
    pub(super) fn forget(&mut self, source: Source, now: Instant) {
        if self.sources.get_mut(&source).is_some_and(|state| !state.matters(now)) {
            self.sources.remove(&source);
            shrink_if_sparse(&mut self.sources);
        }
    }
}

//! Connection limits: per source and in total, before and after login.
//!
//! The listener gets a [`Permit`] from the [`ConnectionGate`] for each accepted socket, and login marks it authenticated.
//! Dropping it frees the slot. A source is an IPv4 address or an IPv6 /64; a whole /48 gets four times the allowance.
//!
//! Thousands of clients behind one address are usually an office, so by default a source is limited only where it would crowd out
//! others. Connections are queued (`turn`) while as many logins are in progress as can finish soon. Memory is bounded by
//! `unauthenticated` (a TLS record, an HTTP head and a login frame each, about 50 KiB), by `total`, and by `WAITING_MAX` sockets
//! with a small task each.

mod rules;
mod sources;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub(crate) use self::rules::{ConnectionLimits, Refusal};
use self::sources::{Counts, Source, sources_of};
use super::bucket::TokenBucket;
use super::queue::Position;
use crate::base::lifecycle::descriptors::Descriptor;

/// The most connections in the login queue.
const WAITING_MAX: usize = 16_384;

/// The time limit for a login.
const LOGIN_DEADLINE: Duration = Duration::from_secs(10);

/// The shorter time limit for a login while at least three quarters of the slots for unauthenticated connections are in use.
const LOGIN_DEADLINE_PRESSED: Duration = Duration::from_secs(2);

/// How a connection asks for a permit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// On arrival, without queueing.
    Direct,
    /// From the head of the login queue.
    Queued,
}

/// Enforces the connection limits of one protocol, across all of its listeners.
pub(crate) struct ConnectionGate {
    limits: ArcSwap<ConnectionLimits>,
    counts: Mutex<Counts>,
}

impl std::fmt::Debug for ConnectionGate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectionGate").field("limits", &self.limits).finish_non_exhaustive()
    }
}

impl ConnectionGate {
    /// A gate without connections.
    #[must_use]
    pub(crate) fn new(limits: ConnectionLimits) -> Arc<Self> {
        Arc::new(Self { limits: ArcSwap::from_pointee(limits), counts: Mutex::default() })
    }

    /// Replaces the limits. Existing connections stay; the rates apply from the next connection.
    pub(crate) fn set_limits(&self, limits: ConnectionLimits) {
        self.limits.store(Arc::new(limits));
    }

    /// The number of connections, and the limit.
    #[must_use]
    pub(crate) fn occupancy(&self) -> (usize, usize) {
        (self.counts.lock().total, self.limits.load().total)
    }

    /// Admits a new connection from `address` without queueing.
    ///
    /// # Errors
    /// [`Refusal`]. Per-source limits are checked first.
    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr, now: Instant) -> Result<Permit, Refusal> {
        self.decide(address, now, Attempt::Direct)
    }

    /// Reserves a position in the login queue.
    ///
    /// # Errors
    /// A refusal that is not [transient](Refusal::passes), or [`Refusal::Rate`] if the queue is full.
    pub(crate) fn wait(self: &Arc<Self>, address: IpAddr, now: Instant) -> Result<Waiting, Refusal> {
        let limits = **self.limits.load();
        let mut counts = self.counts.lock();
        counts.forget_idle(now);
        let total = counts.total;
        let mut due = now;
        for (source, factor) in sources_of(address).into_iter().flatten() {
            let state = counts.source(source, limits.per_source, factor, now);
            if !state.bucket.take(1, now) {
                return Err(Refusal::SourceRate);
            }
            if state.crowds_out(&limits, total, factor) {
                return Err(Refusal::SourceShare);
            }
            due = due.max(state.pace.next(factor, now));
        }
        if total + counts.waiting >= limits.total {
            return Err(Refusal::Total);
        }
        if counts.waiting >= WAITING_MAX {
            return Err(Refusal::Rate);
        }
        counts.waiting += 1;
        let position = Position { demoted: false, due, id: counts.new_id() };
        drop(counts);
        Ok(Waiting { gate: Arc::clone(self), address, position })
    }

    fn decide(self: &Arc<Self>, address: IpAddr, now: Instant, attempt: Attempt) -> Result<Permit, Refusal> {
        let sources = sources_of(address);
        let evict = CancellationToken::new();
        let limits = **self.limits.load();
        let mut counts = self.counts.lock();
        counts.forget_idle(now);
        let total = counts.total;
        for (source, factor) in sources.into_iter().flatten() {
            let state = counts.source(source, limits.per_source, factor, now);
            if state.unauthenticated.len() >= limits.unauthenticated_per_source * factor {
                return Err(Refusal::SourceUnauthenticated);
            }
            // A queued connection was charged on arrival.
            if attempt == Attempt::Direct && !state.bucket.take(1, now) {
                return Err(Refusal::SourceRate);
            }
            if state.crowds_out(&limits, total, factor) {
                return Err(Refusal::SourceShare);
            }
        }
        if total >= limits.total {
            return Err(Refusal::Total);
        }
        let reserved = if counts.is_busy(address, &limits) { limits.reserved() } else { 0 };
        if attempt == Attempt::Queued && counts.beginning(now) + reserved >= limits.beginning() {
            return Err(Refusal::Rate);
        }
        let newcomer_weight = sources[0].map_or(0, |(source, _)| counts.unauthenticated_of(source));
        let is_pressed = limits.is_pressed(counts.unauthenticated);
        if is_pressed && attempt == Attempt::Queued && newcomer_weight > 0 {
            return Err(Refusal::Unauthenticated);
        }
        let has_room = counts.unauthenticated < limits.unauthenticated;
        let global = counts.global.get_or_insert_with(|| TokenBucket::new(limits.global, now));
        global.set_rate(limits.global, now);
        if has_room && !global.take(1, now) {
            return Err(Refusal::Rate);
        }
        if is_pressed {
            counts.evict_heaviest(newcomer_weight);
        }
        if !has_room {
            return Err(Refusal::Unauthenticated);
        }
        let id = counts.enter(sources, &evict, now);
        drop(counts);
        let login_deadline = now + if is_pressed { LOGIN_DEADLINE_PRESSED } else { LOGIN_DEADLINE };
        Ok(Permit { gate: Arc::clone(self), id, sources, evicted: Some(evict), login_deadline, descriptor: None })
    }
}

/// A connection in the login queue.
pub(crate) struct Waiting {
    gate: Arc<ConnectionGate>,
    address: IpAddr,
    position: Position,
}

impl std::fmt::Debug for Waiting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiting").finish_non_exhaustive()
    }
}

impl Waiting {
    /// Joins the queue, and waits until it is near the head.
    pub(crate) async fn called(&self) {
        let called = self.gate.counts.lock().queue.join(self.position);
        called.notified().await;
    }

    /// Steps out of the queue, so that the connections behind it can proceed, until [`Self::called`] is called again.
    pub(crate) fn step_aside(&self) {
        self.gate.counts.lock().queue.leave(self.position);
    }

    /// Moves this connection behind those of other sources if its own source has many logins in progress. Those logins may be
    /// stalled, and must not block the queue.
    pub(crate) fn demote_if_busy(&mut self) {
        let mut counts = self.gate.counts.lock();
        if !self.position.demoted && counts.is_busy(self.address, &self.gate.limits.load()) {
            counts.queue.leave(self.position);
            self.position.demoted = true;
        }
    }

    /// Asks for a permit.
    ///
    /// # Errors
    /// As [`ConnectionGate::admit`].
    pub(crate) fn admit(&self, now: Instant) -> Result<Permit, Refusal> {
        self.gate.decide(self.address, now, Attempt::Queued)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut counts = self.gate.counts.lock();
        counts.waiting -= 1;
        counts.queue.leave(self.position);
    }
}

/// A connection's slot within the limits. Dropping it frees the slot.
pub(crate) struct Permit {
    gate: Arc<ConnectionGate>,
    id: u64,
    sources: [Option<(Source, usize)>; 2],
    /// `None` once the connection is authenticated.
    evicted: Option<CancellationToken>,
    login_deadline: Instant,
    /// The reservation for the connection's socket, if it has one.
    descriptor: Option<Descriptor>,
}

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Permit").field("id", &self.id).field("authenticated", &self.is_authenticated()).finish_non_exhaustive()
    }
}

impl Permit {
    const fn is_authenticated(&self) -> bool {
        self.evicted.is_none()
    }

    /// Keeps `descriptor` reserved for as long as the permit lives.
    pub(crate) fn holding(mut self, descriptor: Option<Descriptor>) -> Self {
        self.descriptor = descriptor;
        self
    }

    /// Releases the permit, but not the descriptor.
    pub(crate) fn into_descriptor(mut self) -> Option<Descriptor> {
        self.descriptor.take()
    }

    /// The deadline for the login: 10 s after admission, or 2 s under load.
    #[must_use]
    pub(crate) const fn login_deadline(&self) -> Instant {
        self.login_deadline
    }

    /// Cancelled if the connection is evicted to make room for others, which only happens before login.
    #[must_use]
    pub(crate) fn evicted(&self) -> CancellationToken {
        self.evicted.clone().unwrap_or_default()
    }

    /// Counts this connection as logged in.
    ///
    /// # Errors
    /// [`Refusal::SourceAuthenticated`] if its source has too many logged-in connections.
    pub(crate) fn authenticate(&mut self) -> Result<(), Refusal> {
        if self.is_authenticated() {
            return Ok(());
        }
        let limits = **self.gate.limits.load();
        let mut counts = self.gate.counts.lock();
        for (source, factor) in self.sources.into_iter().flatten() {
            let limit = match source {
                Source::Ipv4(_) => limits.authenticated_per_ipv4,
                Source::Ipv6Net64(_) | Source::Ipv6Site48(_) => limits.authenticated_per_ipv6,
            };
            if counts.sources.get(&source).is_some_and(|state| state.authenticated >= limit * factor) {
                return Err(Refusal::SourceAuthenticated);
            }
        }
        counts.unauthenticated -= 1;
        counts.beginning.remove(&self.id);
        for (source, _) in self.sources.into_iter().flatten() {
            if let Some(state) = counts.sources.get_mut(&source) {
                state.unauthenticated.remove(&self.id);
                state.authenticated += 1;
            }
        }
        drop(counts);
        self.evicted = None;
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.gate.counts.lock();
        counts.total -= 1;
        if !self.is_authenticated() {
            counts.unauthenticated -= 1;
            counts.beginning.remove(&self.id);
        }
        for (source, _) in self.sources.into_iter().flatten() {
            if let Some(state) = counts.sources.get_mut(&source) {
                if self.is_authenticated() {
                    state.authenticated -= 1;
                    counts.forget(source, Instant::now());
                } else {
                    state.unauthenticated.remove(&self.id);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::sources::BEGINNING;
    use super::*;
    use crate::dataplane::limits::bucket::Rate;
    use crate::dataplane::limits::config::Limits;

    fn small() -> ConnectionLimits {
        ConnectionLimits {
            total: 10,
            unauthenticated: 8,
            unauthenticated_per_source: 3,
            per_source: Rate { per_second: 1, burst: 5 },
            global: Rate { per_second: 1_000, burst: 1_000 },
            authenticated_per_ipv4: 2,
            authenticated_per_ipv6: 1,
        }
    }

    fn v4(last: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(192, 0, 2, last))
    }

    #[test]
    fn a_source_fills_its_own_limits_first_and_drops_give_back() {
        let gate = ConnectionGate::new(small());
        let now = Instant::now();
        let held: Vec<Permit> = (0..3).map(|_| gate.admit(v4(1), now).expect("room for three")).collect();
        assert_eq!(gate.admit(v4(1), now).expect_err("full"), Refusal::SourceUnauthenticated);
        assert!(gate.admit(v4(2), now).is_ok());
        drop(held);
        assert!(gate.admit(v4(1), now).is_ok());
        assert!(gate.admit(v4(1), now).is_ok());
        assert_eq!(gate.admit(v4(1), now).expect_err("five in no time"), Refusal::SourceRate);
        assert_eq!(gate.counts.lock().total, 0, "everything given back");
    }

    #[test]
    fn the_sources_of_clients_that_have_left_take_no_memory() {
        let gate = ConnectionGate::new(ConnectionLimits { total: 1_000, ..small() });
        let start = Instant::now().checked_sub(Duration::from_secs(30)).expect("uptime");
        let log_in = |last: u8| {
            let mut permit = gate.admit(v4(last), start + Duration::from_millis(100) * last.into()).expect("admitted");
            permit.authenticate().expect("room");
            permit
        };
        let clients: Vec<Permit> = (0..100).map(log_in).collect();
        assert_eq!(gate.counts.lock().sources.len(), 100);
        drop(clients);
        assert_eq!(gate.counts.lock().sources.capacity(), 0);
    }

    #[test]
    fn mapped_addresses_are_ipv4_and_a_site_has_four_times_a_network() {
        let gate = ConnectionGate::new(small());
        let now = Instant::now();
        let mapped = IpAddr::V6(Ipv4Addr::new(192, 0, 2, 1).to_ipv6_mapped());
        assert_eq!(sources_of(mapped), sources_of(v4(1)));
        let network = |n: u16| IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 1, n, 0, 0, 0, 1));
        let mut held = Vec::new();
        for n in 0..4 {
            let mut permit = gate.admit(network(n), now).expect("room");
            permit.authenticate().expect("one per /64, four per /48");
            held.push(permit);
        }
        let mut fifth = gate.admit(network(9), now).expect("room");
        assert_eq!(fifth.authenticate(), Err(Refusal::SourceAuthenticated));
    }

    #[test]
    fn under_pressure_deadlines_shrink_and_the_heaviest_source_makes_room() {
        let gate = ConnectionGate::new(small());
        let now = Instant::now();
        let heavy: Vec<Permit> = (0..3).map(|_| gate.admit(v4(1), now).expect("room")).collect();
        let light: Vec<Permit> = (2..5).map(|n| gate.admit(v4(n), now).expect("room")).collect();
        assert_eq!(light[0].login_deadline() - now, LOGIN_DEADLINE);
        let pressed = gate.admit(v4(9), now).expect("room");
        assert_eq!(pressed.login_deadline() - now, LOGIN_DEADLINE_PRESSED);
        assert!(heavy[0].evicted().is_cancelled(), "the oldest of the heaviest");
        assert!(!heavy[1].evicted().is_cancelled() && !light[0].evicted().is_cancelled());
    }

    #[test]
    fn other_numbers_hold_from_the_next_connection_on_and_nobody_inside_is_hurt() {
        let gate = ConnectionGate::new(small());
        let now = Instant::now();
        let mut held: Vec<Permit> = (0..3).map(|_| gate.admit(v4(1), now).expect("room for three")).collect();
        gate.set_limits(ConnectionLimits { unauthenticated_per_source: 1, authenticated_per_ipv4: 3, ..small() });
        assert_eq!(gate.admit(v4(1), now).expect_err("more than one inside"), Refusal::SourceUnauthenticated);
        held.iter_mut().for_each(|permit| permit.authenticate().expect("three may log in now"));
        gate.set_limits(ConnectionLimits { per_source: Rate { per_second: 1, burst: 1 }, ..small() });
        assert!(gate.admit(v4(1), now).is_ok());
        assert_eq!(gate.admit(v4(1), now).expect_err("the burst is one now"), Refusal::SourceRate);
    }

    #[test]
    fn the_total_holds_for_everybody() {
        let gate = ConnectionGate::new(ConnectionLimits { unauthenticated: 100, ..small() });
        let now = Instant::now();
        let held: Vec<Permit> = (0..10).map(|n| gate.admit(v4(n), now).expect("room for ten")).collect();
        assert_eq!(gate.admit(v4(99), now).expect_err("eleventh"), Refusal::Total);
        drop(held);
        assert!(gate.admit(v4(99), now).is_ok());
    }

    #[test]
    fn who_waits_gets_in_while_few_logins_are_beginning_or_those_before_are_slow() {
        let gate = ConnectionGate::new(small());
        let now = Instant::now();
        let waiting: Vec<Waiting> = (0..4).map(|n| gate.wait(v4(n), now).expect("room to wait")).collect();
        let mut first = waiting[0].admit(now).expect("room");
        let _second = waiting[1].admit(now).expect("room for two of eight");
        assert_eq!(waiting[2].admit(now).expect_err("two are beginning"), Refusal::Rate);
        first.authenticate().expect("logged in");
        let _third = waiting[2].admit(now).expect("one has done");
        assert_eq!(waiting[3].admit(now).expect_err("two are beginning"), Refusal::Rate);
        let _fourth = waiting[3].admit(now + BEGINNING).expect("silent ones keep nobody waiting");
    }

    #[test]
    fn the_last_places_are_for_sources_that_have_few() {
        let gate = ConnectionGate::new(ConnectionLimits::of(&Limits::default(), 200));
        let now = Instant::now();
        let mut office = Vec::new();
        let refusal = loop {
            match gate.admit(v4(1), now) {
                Ok(mut permit) => {
                    permit.authenticate().expect("no limit of its own");
                    office.push(permit);
                }
                Err(refusal) => break refusal,
            }
        };
        assert_eq!((refusal, office.len()), (Refusal::SourceRate, 10_000), "a restart's worth");
        gate.set_limits(ConnectionLimits { total: 11_000, ..ConnectionLimits::of(&Limits::default(), 200) });
        let later = now + Duration::from_secs(60);
        assert_eq!(gate.admit(v4(1), later).expect_err("crowds out others"), Refusal::SourceShare);
        assert!(gate.admit(v4(2), later).is_ok());
        gate.set_limits(ConnectionLimits { total: 12_000, ..ConnectionLimits::of(&Limits::default(), 200) });
        assert!(gate.admit(v4(1), later).is_ok(), "nobody is crowded out");
    }
}

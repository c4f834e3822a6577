//! Counts the traffic of one connection, registration or stream.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use causeway_proto::network::clean_name;
use parking_lot::Mutex;

use super::{Machine, Network};
use crate::base::lifecycle::clock::wall_clock_us;

/// Whose traffic a meter counts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Client {
    Derp(NodePublic),
    Other { protocol: &'static str, id: Box<str>, user: Box<str> },
}

impl Client {
    /// A client of another protocol than DERP, or several DERP keys that count as one. `id` and `user` are untrusted text.
    pub(crate) fn other(protocol: &'static str, id: &str, user: &str) -> Self {
        Self::Other { protocol, id: clean_name(id).into(), user: clean_name(user).into() }
    }

    pub(crate) const fn protocol(&self) -> &'static str {
        match self {
            Self::Derp(_) => "derp",
            Self::Other { protocol, .. } => protocol,
        }
    }
}

/// The direction of traffic, from the client's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Sent,
    Received,
}

/// A meter's changes since it was last read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    /// The bytes in each [`Direction`].
    pub(crate) bytes: [u64; 2],
    pub(crate) has_opened: bool,
    /// When the connection closed, in microseconds since the Unix epoch, and why.
    pub(crate) has_closed: Option<(u64, &'static str)>,
}

#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) network: Arc<Network>,
    pub(crate) client: Client,
    /// The machine to which `unread` is attributed. It is cached here, because the machine may leave the network's list of names
    /// before the bytes are collected.
    names: Mutex<Option<Machine>>,
    unread: [AtomicU64; 2],
    closed: OnceLock<(u64, &'static str)>,
    is_opening_read: AtomicBool,
    is_closing_read: AtomicBool,
}

impl Meter {
    pub(super) fn new(network: Arc<Network>, client: Client) -> Arc<Self> {
        let [is_opening_read, is_closing_read] = [false; 2].map(AtomicBool::new);
        let (names, unread, closed) = Default::default();
        let meter = Self { network, client, names, unread, closed, is_opening_read, is_closing_read };
        *meter.names.lock() = meter.machine();
        Arc::new(meter)
    }

    pub(crate) fn count(&self, direction: Direction, bytes: u64) {
        self.unread[direction as usize].fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes of a relayed stream, also as the node's egress. Returns how long the stream must pause.
    pub(crate) fn spend(&self, direction: Direction, bytes: u64, now: Instant) -> Duration {
        self.count(direction, bytes);
        self.network.rate.spend(bytes, now).max(self.network.egress.spend(Some(self), bytes, now))
    }

    /// Records why the client was disconnected. The first reason is kept.
    pub(crate) fn close(&self, reason: &'static str) {
        self.closed.get_or_init(|| (wall_clock_us(), reason));
    }

    /// The DERP client's names, if its network has them.
    pub(crate) fn machine(&self) -> Option<Machine> {
        match &self.client {
            Client::Derp(key) => self.network.machine(key),
            Client::Other { .. } => None,
        }
    }

    /// Returns the names for the traffic so far, and adopts the current ones for what follows.
    pub(crate) fn refresh_names(&self) -> Option<Machine> {
        let mut names = self.names.lock();
        let Some(current) = self.machine() else { return names.clone() };
        names.replace(current.clone()).filter(|before| !before.user.is_empty()).or(Some(current))
    }

    /// Takes the changes since the last call. `None` if nothing has happened.
    pub(super) fn read(&self) -> Option<Reading> {
        // Idle meters are only read, so that their cache lines stay shared.
        let take = |bytes: &AtomicU64| if bytes.load(Ordering::Relaxed) == 0 { 0 } else { bytes.swap(0, Ordering::Relaxed) };
        let is_first = |is_read: &AtomicBool| !is_read.load(Ordering::Relaxed) && !is_read.swap(true, Ordering::Relaxed);
        let reading = Reading {
            bytes: self.unread.each_ref().map(take),
            has_opened: is_first(&self.is_opening_read),
            has_closed: self.closed.get().copied().filter(|_| is_first(&self.is_closing_read)),
        };
        if reading == Reading::default() {
            return None;
        }
        self.network.counters.sent.inc_by(reading.bytes[Direction::Sent as usize]);
        self.network.counters.received.inc_by(reading.bytes[Direction::Received as usize]);
        Some(reading)
    }
}

/// A connection's slot in its network, and its meter. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct Membership {
    pub(crate) meter: Arc<Meter>,
    has_slot: bool,
}

impl Membership {
    pub(super) const fn counted(meter: Arc<Meter>) -> Self {
        Self { meter, has_slot: true }
    }

    pub(super) const fn uncounted(meter: Arc<Meter>) -> Self {
        Self { meter, has_slot: false }
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.meter.close("closed");
        if self.has_slot {
            self.meter.network.counters.connections.dec();
        }
    }
}

//! The ways that the kernel passes datagrams on by (`quicpipe.md` section 7): who sends to which id, and how that leaves. Only the table of
//! peers changes them.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aya::maps::{HashMap as KernelMap, MapData};
use causeway_proto::key_hash::KeyHash;
use causeway_proto::quicpipe::ConnectionId;
use nix::time::ClockId;

use super::peer::Place;
use crate::dataplane::networks::{Direction, Meter};

/// `struct way` of `xdp/forward.c`.
pub(super) type Way = [u8; 88];

/// The offsets of its fields `used_ns` and `bytes`.
const USED_AT: usize = 72;
const BYTES_AT: usize = 80;

/// Of a flow's sender and of its receiver.
pub(super) type Meters = [Arc<Meter>; 2];

#[derive(Debug)]
struct Flow {
    from: SocketAddr,
    meters: Meters,
    /// How many of its bytes the meters have.
    metered: AtomicU64,
}

/// The kernel's copy, by ids.
pub(super) type KernelWays = KernelMap<MapData, [u8; size_of::<ConnectionId>()], Way>;

/// A way that nothing has gone for so long makes room for others of its sender.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Each sender may keep so many without anybody looking whether he needs them.
const WAYS_MIN: usize = 8;

#[derive(Debug)]
struct Kernel {
    ways: KernelWays,
    most: usize,
    /// The relay's.
    port: u16,
}

/// All ways. Without a kernel that takes them there are none.
#[derive(Debug, Default)]
pub(super) struct Ways {
    kernel: Option<Kernel>,
    /// Who sends to an id: one at a time, or the other one's datagrams go through the node.
    senders: HashMap<ConnectionId, Flow, KeyHash>,
    ids: HashMap<SocketAddr, Vec<ConnectionId>>,
}

impl Ways {
    /// For a relay at `port`; `ways` takes `most`.
    pub(super) fn new(ways: KernelWays, most: usize, port: u16) -> Self {
        Self { kernel: Some(Kernel { ways, most, port }), ..Self::default() }
    }

    pub(super) fn count(&self) -> usize {
        self.senders.len()
    }

    /// Ids, and who sends to them.
    pub(super) fn all(&self) -> impl Iterator<Item = (&ConnectionId, &SocketAddr)> {
        self.senders.iter().map(|(to, flow)| (to, &flow.from))
    }

    /// Whether the kernel could take a way from there to this id, and has none.
    pub(super) fn lacks(&self, from: SocketAddr, to: &ConnectionId) -> bool {
        self.kernel.as_ref().is_some_and(|kernel| self.count() < kernel.most)
            && self.senders.get(to).is_none_or(|flow| flow.from != from)
    }

    /// The way of what comes from `from` to our address `at`, and leaves for `place`. None leads from IPv4 to IPv6.
    pub(super) fn way(&self, from: SocketAddr, at: IpAddr, place: Place) -> Option<Way> {
        let port = self.kernel.as_ref()?.port;
        let ends = [(from.ip(), from.port()), (at, port), (place.ours?, port), (place.address.ip(), place.address.port())];
        let ends = ends.map(|(ip, port)| (ip.to_canonical(), port));
        if !ends.iter().all(|(ip, _)| ip.is_ipv4() == at.to_canonical().is_ipv4()) {
            return None;
        }
        let mut way = Vec::with_capacity(size_of::<Way>());
        for ends in ends.chunks(2) {
            ends.iter().for_each(|(ip, _)| way.extend(octets(*ip)));
            ends.iter().for_each(|(_, port)| way.extend(port.to_be_bytes()));
        }
        way.extend(u64::try_from(now().as_nanos()).ok()?.to_ne_bytes());
        way.extend(0u64.to_ne_bytes());
        way.try_into().ok()
    }

    /// Lets the kernel take this way.
    pub(super) fn add(&mut self, from: SocketAddr, to: ConnectionId, way: Way, meters: Meters) {
        self.end(&to);
        self.make_room(from);
        let Some(kernel) = &mut self.kernel else { return };
        match kernel.ways.insert(to.as_bytes(), way, 0) {
            Ok(()) => {
                self.senders.insert(to, Flow { from, meters, metered: AtomicU64::new(0) });
                self.ids.entry(from).or_default().push(to);
            }
            Err(error) => tracing::debug!(%error, "failed to add an XDP flow entry"),
        }
    }

    /// A connection uses one id after another: the old ways go now and then, so that looking for them costs little.
    fn make_room(&mut self, from: SocketAddr) {
        let Some(ids) = self.ids.get(&from).filter(|ids| ids.len() >= WAYS_MIN && ids.len().is_power_of_two()) else { return };
        let unused = |to: &&ConnectionId| self.silence_of(to).is_none_or(|silence| silence > SILENCE_MAX);
        let unused: Vec<_> = ids.iter().filter(unused).copied().collect();
        unused.iter().for_each(|to| self.end(to));
    }

    /// Nothing goes to this id any more.
    pub(super) fn end(&mut self, to: &ConnectionId) {
        let Some(from) = self.forget(to) else { return };
        if let Some(ids) = self.ids.get_mut(&from) {
            ids.retain(|id| id != to);
            if ids.is_empty() {
                self.ids.remove(&from);
            }
        }
    }

    /// Nobody sends from there any more.
    pub(super) fn end_from(&mut self, from: &SocketAddr) {
        for to in self.ids.remove(from).unwrap_or_default() {
            self.forget(&to);
        }
    }

    pub(super) fn end_all(&mut self) {
        for to in std::mem::take(&mut self.ids).into_values().flatten() {
            self.forget(&to);
        }
    }

    /// Removes a flow after metering the rest of its bytes, and returns its sender.
    fn forget(&mut self, to: &ConnectionId) -> Option<SocketAddr> {
        self.meter(to);
        let flow = self.senders.remove(to)?;
        if let Some(Err(error)) = self.kernel.as_mut().map(|kernel| kernel.ways.remove(to.as_bytes())) {
            tracing::warn!(%error, "failed to remove an XDP flow entry");
        }
        Some(flow.from)
    }

    /// Adds what the kernel has forwarded to this id to the meters of both ends.
    pub(super) fn meter(&self, to: &ConnectionId) {
        let Some(Flow { meters: [sender, receiver], metered, .. }) = self.senders.get(to) else { return };
        let Some(total) = self.field(to, BYTES_AT) else { return };
        let new = total.saturating_sub(metered.fetch_max(total, Ordering::Relaxed));
        sender.count(Direction::Sent, new);
        receiver.count(Direction::Received, new);
    }

    /// The `u64` at `offset` in the kernel's entry.
    fn field(&self, to: &ConnectionId, offset: usize) -> Option<u64> {
        let way = self.kernel.as_ref()?.ways.get(to.as_bytes(), 0).ok()?;
        way[offset..].first_chunk().map(|bytes| u64::from_ne_bytes(*bytes))
    }

    /// For how long the kernel has passed on nothing from there; `None` if it would not.
    pub(super) fn silence(&self, from: &SocketAddr) -> Option<Duration> {
        self.ids.get(from)?.iter().filter_map(|to| self.silence_of(to)).min()
    }

    fn silence_of(&self, to: &ConnectionId) -> Option<Duration> {
        Some(now().saturating_sub(Duration::from_nanos(self.field(to, USED_AT)?)))
    }
}

#[cfg(test)]
impl Ways {
    /// As [`Self::add`], with meters that nobody reads.
    pub(super) fn add_unmetered(&mut self, from: SocketAddr, to: ConnectionId, way: Way) {
        let membership = crate::dataplane::networks::Networks::default().exempt(crate::dataplane::networks::Client::other(
            super::NAME,
            "",
            "",
        ));
        self.add(from, to, way, [Arc::clone(&membership.meter), Arc::clone(&membership.meter)]);
    }

    pub(super) fn count_in_kernel(&self) -> usize {
        self.kernel.as_ref().map_or(0, |kernel| kernel.ways.keys().count())
    }
}

/// The kernel's time.
fn now() -> Duration {
    ClockId::CLOCK_MONOTONIC.now().map_or(Duration::ZERO, Duration::from)
}

/// An IPv4 address is the one of IPv6 that stands for it.
fn octets(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

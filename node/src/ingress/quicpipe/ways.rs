//! The flow entries ("ways") by which the XDP program forwards datagrams (`quicpipe.md` section 7). An entry maps a
//! connection id to its expected sender and to the outgoing addresses. Only the peer table changes the entries.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aya::maps::{HashMap as KernelMap, MapData};
use causeway_proto::key_hash::KeyHash;
use causeway_proto::quicpipe::ConnectionId;
use nix::time::ClockId;

use super::peer::PeerAddress;
use crate::dataplane::networks::{Direction, Meter};

/// One flow entry, in the layout of `struct way` in `xdp/forward.c`.
pub(super) type FlowEntry = [u8; 88];

/// The byte offsets of the fields `used_ns` and `bytes` in a flow entry.
const USED_AT: usize = 72;
const BYTES_AT: usize = 80;

/// The meters of a flow's sender and receiver.
pub(super) type Meters = [Arc<Meter>; 2];

#[derive(Debug)]
struct Flow {
    from: SocketAddr,
    meters: Meters,
    /// How many of the flow's bytes have been added to the meters.
    metered: AtomicU64,
}

/// The eBPF map of flow entries, keyed by connection id.
pub(super) type FlowMap = KernelMap<MapData, [u8; size_of::<ConnectionId>()], FlowEntry>;

/// A flow entry that has been idle for this long may be evicted when its sender adds another.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A sender's entries are not checked for eviction until it has this many.
const EVICTION_THRESHOLD: usize = 8;

#[derive(Debug)]
struct Kernel {
    flows: FlowMap,
    most: usize,
    /// The relay's UDP port.
    port: u16,
}

/// All flow entries. Empty if the XDP program is not attached.
#[derive(Debug, Default)]
pub(super) struct FlowTable {
    kernel: Option<Kernel>,
    /// The flow to each id. An id has one flow at a time, and datagrams from other senders go through user space.
    senders: HashMap<ConnectionId, Flow, KeyHash>,
    ids: HashMap<SocketAddr, Vec<ConnectionId>>,
}

impl FlowTable {
    /// Creates the table for a relay on `port`. The map `flows` holds at most `most` entries.
    pub(super) fn new(flows: FlowMap, most: usize, port: u16) -> Self {
        Self { kernel: Some(Kernel { flows, most, port }), ..Self::default() }
    }

    pub(super) fn count(&self) -> usize {
        self.senders.len()
    }

    /// The id and the sender of each flow.
    pub(super) fn all(&self) -> impl Iterator<Item = (&ConnectionId, &SocketAddr)> {
        self.senders.iter().map(|(to, flow)| (to, &flow.from))
    }

    /// Whether the map has room, and has no entry from this address to this id.
    pub(super) fn lacks(&self, from: SocketAddr, to: &ConnectionId) -> bool {
        self.kernel.as_ref().is_some_and(|kernel| self.count() < kernel.most)
            && self.senders.get(to).is_none_or(|flow| flow.from != from)
    }

    /// Builds the entry for packets that come from `from` to the local address `at` and leave for `location`. Returns
    /// `None` if the addresses mix IPv4 and IPv6.
    pub(super) fn flow_entry(&self, from: SocketAddr, at: IpAddr, location: PeerAddress) -> Option<FlowEntry> {
        let port = self.kernel.as_ref()?.port;
        let ends =
            [(from.ip(), from.port()), (at, port), (location.ours?, port), (location.address.ip(), location.address.port())];
        let ends = ends.map(|(ip, port)| (ip.to_canonical(), port));
        if !ends.iter().all(|(ip, _)| ip.is_ipv4() == at.to_canonical().is_ipv4()) {
            return None;
        }
        let mut flow_entry = Vec::with_capacity(size_of::<FlowEntry>());
        for ends in ends.chunks(2) {
            ends.iter().for_each(|(ip, _)| flow_entry.extend(octets(*ip)));
            ends.iter().for_each(|(_, port)| flow_entry.extend(port.to_be_bytes()));
        }
        flow_entry.extend(u64::try_from(now().as_nanos()).ok()?.to_ne_bytes());
        flow_entry.extend(0u64.to_ne_bytes());
        flow_entry.try_into().ok()
    }

    /// Adds a flow entry to the map, replacing any other for this id.
    pub(super) fn add(&mut self, from: SocketAddr, to: ConnectionId, flow_entry: FlowEntry, meters: Meters) {
        self.end(&to);
        self.make_room(from);
        let Some(kernel) = &mut self.kernel else { return };
        match kernel.flows.insert(to.as_bytes(), flow_entry, 0) {
            Ok(()) => {
                self.senders.insert(to, Flow { from, meters, metered: AtomicU64::new(0) });
                self.ids.entry(from).or_default().push(to);
            }
            Err(error) => tracing::debug!(%error, "failed to add an XDP flow entry"),
        }
    }

    /// Evicts a sender's idle entries, which accumulate as its connections change ids. To keep this cheap, it runs only
    /// when their number is a power of two.
    fn make_room(&mut self, from: SocketAddr) {
        let Some(ids) = self.ids.get(&from).filter(|ids| ids.len() >= EVICTION_THRESHOLD && ids.len().is_power_of_two()) else {
            return;
        };
        let unused = |to: &&ConnectionId| self.silence_of(to).is_none_or(|silence| silence > SILENCE_MAX);
        let unused: Vec<_> = ids.iter().filter(unused).copied().collect();
        unused.iter().for_each(|to| self.end(to));
    }

    /// Removes the flow entry for this id.
    pub(super) fn end(&mut self, to: &ConnectionId) {
        let Some(from) = self.forget(to) else { return };
        if let Some(ids) = self.ids.get_mut(&from) {
            ids.retain(|id| id != to);
            if ids.is_empty() {
                self.ids.remove(&from);
            }
        }
    }

    /// Removes all flow entries of this sender.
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
        if let Some(Err(error)) = self.kernel.as_mut().map(|kernel| kernel.flows.remove(to.as_bytes())) {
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
        let flow_entry = self.kernel.as_ref()?.flows.get(to.as_bytes(), 0).ok()?;
        flow_entry[offset..].first_chunk().map(|bytes| u64::from_ne_bytes(*bytes))
    }

    /// The time since XDP last forwarded a packet from this address, or `None` if the address has no flow entry.
    pub(super) fn silence(&self, from: &SocketAddr) -> Option<Duration> {
        self.ids.get(from)?.iter().filter_map(|to| self.silence_of(to)).min()
    }

    fn silence_of(&self, to: &ConnectionId) -> Option<Duration> {
        Some(now().saturating_sub(Duration::from_nanos(self.field(to, USED_AT)?)))
    }
}

#[cfg(test)]
impl FlowTable {
    /// Like [`Self::add`], with dummy meters.
    pub(super) fn add_unmetered(&mut self, from: SocketAddr, to: ConnectionId, flow_entry: FlowEntry) {
        let membership = crate::dataplane::networks::Networks::default().exempt(crate::dataplane::networks::Client::other(
            super::NAME,
            "",
            "",
        ));
        self.add(from, to, flow_entry, [Arc::clone(&membership.meter), Arc::clone(&membership.meter)]);
    }

    pub(super) fn count_in_kernel(&self) -> usize {
        self.kernel.as_ref().map_or(0, |kernel| kernel.flows.keys().count())
    }
}

/// The time on the clock that the XDP program uses.
fn now() -> Duration {
    ClockId::CLOCK_MONOTONIC.now().map_or(Duration::ZERO, Duration::from)
}

/// Returns an address as 16 bytes, with IPv4 in its IPv4-mapped form.
fn octets(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

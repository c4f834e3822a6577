//! Decides which packets are traced. A sampled packet has one span per node on its route, all in one trace.

use causeway_proto::packet::{ClientPacket, TraceContext};

use super::decide::{Action, Arrival, Decision, Role};
use super::{Router, probes};
use crate::dataplane::forward::BurstTail;
use crate::dataplane::forward::spans::Step;

/// Decides whether a trace starts with this packet.
pub(crate) type Sampler = fn() -> bool;

/// Whether a trace starts with the first packet of a burst.
///
/// `sampler` is called once per packet until it picks one. The burst is then cut off after that packet, and its first packet is
/// traced instead, so that bursts are sampled at the same ratio as single packets.
fn samples(sampler: Sampler, tail: &mut BurstTail<'_>) -> bool {
    (0..=tail.len()).find(|_| sampler()).inspect(|picked| tail.truncate(*picked)).is_some()
}

impl Router {
    /// Records `decision` in the packet's span, if it is sampled. Returns the context for the outgoing header.
    pub(super) fn trace(
        &self,
        decision: &Decision,
        arrival: &Arrival,
        packet: &mut ClientPacket,
        tail: &mut BurstTail<'_>,
    ) -> Option<TraceContext> {
        let parent = if let Arrival::Link(route) = arrival { route.trace } else { None };
        let is_traced = parent.is_some()
            || packet.payload.span_slot().is_some()
            || (decision.role == Role::Origin && self.starts_trace(decision, tail));
        if !is_traced {
            return None;
        }
        let (next_hop, target_node) = match decision.action {
            Action::Forward { next_hop, rank_used, .. } => (Some(next_hop), Some(rank_used.node)),
            Action::Deliver | Action::ToDerper | Action::Drop { .. } => (None, None),
        };
        let step = Step { why: decision.why, next_hop, target_node, is_probe: probes::is_probe(packet) };
        self.parts.accounting.spans().record(packet, decision.role.label(), parent, step)
    }

    fn starts_trace(&self, decision: &Decision, tail: &mut BurstTail<'_>) -> bool {
        match decision.action {
            Action::Deliver | Action::Forward { .. } => samples(self.parts.sampler, tail),
            // These actions take only the first packet of a burst. The others are sampled when they are routed.
            Action::ToDerper | Action::Drop { .. } => (self.parts.sampler)(),
        }
    }

    /// Samples a client's packet that the caller is about to drop without routing it.
    pub(crate) fn trace_unrouted(&self, packet: &mut ClientPacket, why: &'static str) {
        if (self.parts.sampler)() {
            self.parts.accounting.spans().record(packet, Role::Origin.label(), None, Step::because(why));
        }
    }
}

#[cfg(test)]
mod tests;

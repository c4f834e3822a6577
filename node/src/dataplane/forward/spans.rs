//! The open spans of sampled packets. A span ends when the [accounting](super::Accounting) counts its packet as delivered or
//! dropped, so traces and metrics agree.
//!
//! A packet carries only the number of its slot here, which takes no room in a queue.

use std::num::NonZeroU16;

use causeway_proto::id::NodeId;
use causeway_proto::packet::{ClientPacket, Payload, TraceContext};
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TraceState};
use parking_lot::Mutex;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::Neighbour;
use crate::base::telemetry::traces::{SPANS_MAX, TARGET};

/// What a node has decided to do with a packet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Step {
    pub(crate) why: &'static str,
    pub(crate) next_hop: Option<NodeId>,
    pub(crate) target_node: Option<NodeId>,
    pub(crate) is_probe: bool,
}

impl Step {
    /// A step that leads to no other node.
    pub(crate) fn because(why: &'static str) -> Self {
        Self { why, ..Self::default() }
    }
}

/// How a packet left this node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Written(Neighbour),
    /// Dropped, with the metric label `reason`.
    Dropped(&'static str),
    /// No slot was free, so the span ended while the packet was still here.
    Unknown,
}

#[derive(Debug)]
struct OpenSpan {
    span: Span,
    context: TraceContext,
    /// The latest step. A packet is routed again if its connection or link closes.
    step: Step,
}

impl OpenSpan {
    fn end(self, outcome: Outcome) {
        let Self { span, step, .. } = self;
        span.set_attribute("why", step.why);
        for (name, node) in [("next_hop", step.next_hop), ("target_node", step.target_node)] {
            if let Some(node) = node {
                span.set_attribute(name, node.to_string());
            }
        }
        if step.is_probe {
            span.set_attribute("probe", true);
        }
        match outcome {
            Outcome::Written(to) => {
                span.set_attribute("outcome", if to == Neighbour::Client { "delivered" } else { "forwarded" });
                span.set_attribute("to", to.label());
            }
            Outcome::Dropped(reason) => {
                span.set_attribute("outcome", "dropped");
                span.set_attribute("reason", reason);
                span.set_status(Status::error(format!("dropped: {reason}")));
            }
            Outcome::Unknown => span.set_attribute("outcome", "unknown"),
        }
    }
}

#[derive(Debug, Default)]
struct Slots {
    /// Slot `n` is at index `n - 1`.
    spans: Vec<Option<OpenSpan>>,
    free: Vec<NonZeroU16>,
}

impl Slots {
    fn allocate(&mut self) -> Option<NonZeroU16> {
        if self.free.is_empty() && self.spans.len() < SPANS_MAX {
            self.spans.push(None);
            return NonZeroU16::new(u16::try_from(self.spans.len()).ok()?);
        }
        self.free.pop()
    }

    fn get(&mut self, slot: NonZeroU16) -> Option<&mut Option<OpenSpan>> {
        self.spans.get_mut(usize::from(slot.get()) - 1)
    }
}

/// The spans of the sampled packets that are at this node. Unsampled packets never touch it.
#[derive(Debug, Default)]
pub(crate) struct PacketSpans(Mutex<Slots>);

impl PacketSpans {
    /// Opens this node's span for `packet`, or replaces its step if it has one. Returns the context for the outgoing header.
    #[cold]
    pub(crate) fn record(
        &self,
        packet: &mut ClientPacket,
        name: &'static str,
        parent: Option<TraceContext>,
        step: Step,
    ) -> Option<TraceContext> {
        if packet.payload.span_slot().is_some() {
            return self.update(&packet.payload, step);
        }
        let span =
            tracing::info_span!(target: TARGET, parent: None, "packet", otel.name = name, src = %packet.src, dst = %packet.dst);
        if let Some(parent) = parent {
            // Fails if this node exports no traces.
            let _not_exported = span.set_parent(Context::new().with_remote_span_context(remote(parent)));
        }
        let own = span.context().span().span_context().clone();
        if !own.is_valid() {
            return parent;
        }
        let context = TraceContext { trace_id: own.trace_id().to_bytes(), span_id: own.span_id().to_bytes() };
        let (open, mut slots) = (OpenSpan { span, context, step }, self.0.lock());
        let slot = slots.allocate();
        packet.payload.set_span_slot(slot);
        match slot.and_then(|slot| slots.get(slot)) {
            Some(place) => *place = Some(open),
            None => open.end(Outcome::Unknown),
        }
        Some(context)
    }

    /// Replaces the step of a packet, if it has a span.
    pub(crate) fn update(&self, payload: &Payload, step: Step) -> Option<TraceContext> {
        let slot = payload.span_slot()?;
        let mut slots = self.0.lock();
        let open = slots.get(slot)?.as_mut()?;
        open.step = step;
        Some(open.context)
    }

    #[cold]
    pub(super) fn end(&self, slot: NonZeroU16, outcome: Outcome) {
        let mut slots = self.0.lock();
        let Some(open) = slots.get(slot).and_then(Option::take) else { return };
        slots.free.push(slot);
        drop(slots);
        open.end(outcome);
    }
}

fn remote(trace: TraceContext) -> SpanContext {
    SpanContext::new(
        TraceId::from_bytes(trace.trace_id),
        SpanId::from_bytes(trace.span_id),
        TraceFlags::SAMPLED,
        true,
        TraceState::default(),
    )
}

//! Connects a program's [`PacketForwarder`] to the router and to packet accounting.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use causeway_proto::key::NodePublic;
use causeway_proto::packet::ClientPacket;

use super::Error;
use crate::app::host::Serving;
use crate::dataplane::derp_mesh::{Derpers, ExternalLink};
use crate::dataplane::forward::accounting::Leaving;
use crate::dataplane::forward::{Accounting, DropReason, Neighbour, PacketForwarder, Verdict};

type Forwarder = dyn PacketForwarder<ClientPacket>;

/// Keeps a forwarder registered. Dropping it removes the forwarder, which is dropped as soon as calls in progress have returned.
#[must_use = "dropping the guard removes the forwarder"]
pub struct ForwarderGuard {
    key: NodePublic,
    table: Weak<Derpers>,
    link: Arc<dyn ExternalLink>,
    /// Owned here because the lock-free table frees removed entries only later.
    _forwarder: Arc<Forwarder>,
}

impl std::fmt::Debug for ForwarderGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ForwarderGuard").field("key", &self.key).finish_non_exhaustive()
    }
}

impl ForwarderGuard {
    pub(super) fn register(node: &Serving, key: NodePublic, forwarder: Arc<Forwarder>) -> Result<Self, Error> {
        let link: Arc<dyn ExternalLink> =
            Arc::new(CountingLink { forwarder: Arc::downgrade(&forwarder), accounting: Arc::clone(&node.accounting) });
        // `derp_mesh.keys_max` only guards against remote derpers, so it is not applied. The node's overall limit on claimed keys
        // still is.
        node.derpers.add(key, &link, usize::MAX).map_err(|_| Error::TooManyKeys)?;
        Ok(Self { key, table: Arc::downgrade(&node.derpers), link, _forwarder: forwarder })
    }
}

impl Drop for ForwarderGuard {
    fn drop(&mut self) {
        if let Some(table) = self.table.upgrade() {
            table.remove(&self.key, &self.link);
        }
    }
}

/// Counts each packet as delivered or dropped, which the node's own forwarders do themselves.
#[derive(Debug)]
struct CountingLink {
    forwarder: Weak<Forwarder>,
    accounting: Arc<Accounting>,
}

impl ExternalLink for CountingLink {
    fn is_up(&self) -> bool {
        self.forwarder.strong_count() > 0
    }
}

impl PacketForwarder<ClientPacket> for CountingLink {
    fn forward(&self, mut packet: ClientPacket) -> Verdict<ClientPacket> {
        let Some(forwarder) = self.forwarder.upgrade() else { return Verdict::LinkDown(packet) };
        // A packet that the program keeps must not pin a whole read buffer.
        packet.payload.detach();
        let leaving = Leaving::of(&packet.payload);
        // The span ends here, even if the program sends the packet again.
        packet.payload.set_span_slot(None);
        self.accounting.queued(1);
        // A panic would otherwise close the mesh link that the packet arrived on.
        let reason = match catch_unwind(AssertUnwindSafe(|| forwarder.forward(packet))) {
            Ok(Verdict::Queued) => {
                self.accounting.delivered_from_queue(Neighbour::Derper, leaving);
                return Verdict::Queued;
            }
            Ok(Verdict::NotHere(_)) => DropReason::UnknownDest,
            Ok(Verdict::LinkDown(_)) => DropReason::LinkDown,
            Ok(Verdict::Dropped(reason)) => reason,
            Err(_) => DropReason::WriteError,
        };
        self.accounting.dropped_from_queue(reason, leaving);
        Verdict::Dropped(reason)
    }
}

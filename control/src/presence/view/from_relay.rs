//! Applies the claims and routes of owners that this node can reach only through other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use causeway_proto::id::{Epoch, NodeId};

use super::PresenceView;
use super::input::IngestError;
use crate::presence::Command;

impl PresenceView {
    /// Applies a part of an owner log that another node has relayed. The owner does not become live.
    pub(crate) fn ingest_relayed(&self, command: &Command) -> Result<(), IngestError> {
        let (Command::Apply { node, epoch, boot_id, ops, .. } | Command::Reset { node, epoch, boot_id, ops, .. }) = command
        else {
            return Err(IngestError::Malformed);
        };
        if *node == self.own || *epoch == Epoch(0) {
            return Err(IngestError::Malformed);
        }
        self.write(|writer, pending| {
            let slot = self.enter_epoch(writer, pending, *node, *epoch, *boot_id)?;
            self.publish(writer, pending);
            match command {
                Command::Apply { first_seq, .. } => self.extend(writer, pending, slot, *first_seq, ops),
                Command::Reset { seq, .. } => self.watch_snapshot(writer, pending, slot, *seq, ops),
                _ => Ok(()),
            }
        })
    }

    /// Sets the first hops towards the nodes that no live peer reaches directly, and the nodes that get packets only on the
    /// connections that they have dialled.
    pub(crate) fn set_routes(&self, routes: &BTreeMap<NodeId, BTreeSet<NodeId>>, reversed: &BTreeSet<NodeId>) {
        self.write_and_yield(|writer, pending| {
            let mut changed = false;
            for owner in writer.owners.iter_mut().filter(|owner| !owner.retired) {
                let has_reverse_link = reversed.contains(&owner.node);
                changed |= std::mem::replace(&mut owner.has_reverse_link, has_reverse_link) != has_reverse_link;
                let first_hops = || routes.get(&owner.node).into_iter().flatten().copied();
                if !first_hops().eq(owner.first_hops.iter().copied()) {
                    (owner.first_hops, changed) = (first_hops().collect::<Arc<[NodeId]>>(), true);
                }
            }
            if changed {
                self.publish(writer, pending);
            }
        });
    }

    /// The live peers that can forward packets to `node` if the direct mesh link is down. Sorted by node id.
    #[must_use]
    pub fn transits(&self, node: NodeId) -> Vec<NodeId> {
        let near = self.heard_by(node);
        if !near.is_empty() {
            return near;
        }
        let owners = self.owners.load();
        let first_hops =
            owners.iter().filter(|owner| owner.node == node && !owner.retired).flat_map(|owner| owner.first_hops.iter());
        first_hops.copied().filter(|hop| self.hears(*hop)).collect()
    }
}

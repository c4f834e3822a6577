//! Takes in what is known, through other nodes, of an owner that this node cannot dial.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use causeway_proto::id::{Epoch, NodeId};

use super::PresenceView;
use super::input::IngestError;
use crate::presence::Command;

impl PresenceView {
    /// Takes in a part of an owner log that another node has relayed. That does not make the owner live.
    pub(crate) fn ingest_relayed(&self, command: &Command) -> Result<(), IngestError> {
        let (Command::Apply { node, epoch, boot_id, ops, .. } | Command::Reset { node, epoch, boot_id, ops, .. }) = command
        else {
            return Err(IngestError::Malformed);
        };
        if *node == self.own || *epoch == Epoch(0) {
            return Err(IngestError::Malformed);
        }
        self.write(|writer, news| {
            let slot = self.enter_epoch(writer, news, *node, *epoch, *boot_id)?;
            self.publish(writer, news);
            match command {
                Command::Apply { first_seq, .. } => self.extend(writer, news, slot, *first_seq, ops),
                Command::Reset { seq, .. } => self.watch_snapshot(writer, news, slot, *seq, ops),
                _ => Ok(()),
            }
        })
    }

    /// Sets the first hops towards the nodes that no live peer hears.
    pub(crate) fn set_routes(&self, routes: &BTreeMap<NodeId, BTreeSet<NodeId>>) {
        self.write_and_yield(|writer, news| {
            let mut changed = false;
            for owner in writer.owners.iter_mut().filter(|owner| !owner.retired) {
                let first_hops = || routes.get(&owner.node).into_iter().flatten().copied();
                if !first_hops().eq(owner.first_hops.iter().copied()) {
                    (owner.first_hops, changed) = (first_hops().collect::<Arc<[NodeId]>>(), true);
                }
            }
            if changed {
                self.publish(writer, news);
            }
        });
    }

    /// Live peers that are one step closer to `node` than this one, if its direct link is down. Ordered by node id.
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

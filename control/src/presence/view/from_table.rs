//! Applies changes of the Raft table to the view.

use std::sync::Arc;

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_proto::presence::LogOp;

use super::PresenceView;
use super::input::IngestError;
use super::writer::{PendingEvents, Writer};
use crate::presence::table::{TableEvent, TableSnapshot};

impl PresenceView {
    /// Applies the table's events, which must be in log order.
    pub fn ingest_table(&self, events: &[TableEvent]) {
        for event in events {
            self.write(|writer, pending| self.table_event(writer, pending, event)).unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to apply a committed presence change to this node's view");
            });
        }
    }

    /// Accepts watch streams again from those evicted nodes that are `wanted`.
    pub(crate) fn readmit(&self, wanted: impl Fn(NodeId) -> bool) {
        self.write_and_yield(|writer, pending| {
            for owner in writer.owners.iter_mut().filter(|owner| owner.evicted && wanted(owner.node)) {
                (owner.evicted, owner.incomplete) = (false, true);
            }
            self.publish(writer, pending);
        });
    }

    /// Applies a whole table, at startup or after a Raft snapshot is installed.
    pub fn ingest_table_snapshot(&self, snapshot: &TableSnapshot) {
        // A recovery may have undone an eviction.
        self.readmit(|node| !snapshot.table().owner(node).is_some_and(|owner| owner.evicted));
        let mut claims = snapshot.claims_by_owner();
        for (node, owner) in snapshot.table().owners() {
            let mut events = Vec::new();
            if owner.epoch > Epoch(0) && !owner.dropped {
                let (epoch, boot_id, seq) = (owner.epoch, owner.boot_id, owner.seq);
                let ops = claims.remove(&node).unwrap_or_default();
                events.push(TableEvent::Replaced { node, epoch, boot_id, seq, ops });
            }
            events.push(match owner.fenced_epoch {
                Some(epoch) => TableEvent::Fenced { node, epoch },
                None => TableEvent::Unfenced { node },
            });
            if owner.dropped {
                events.push(TableEvent::Dropped { node, epoch: owner.epoch });
            }
            if owner.evicted {
                events.push(TableEvent::Evicted { node });
            }
            self.ingest_table(&events);
        }
    }

    fn table_event(&self, writer: &mut Writer, pending: &mut PendingEvents, event: &TableEvent) -> Result<(), IngestError> {
        let (TableEvent::Advanced { node, .. }
        | TableEvent::Replaced { node, .. }
        | TableEvent::Fenced { node, .. }
        | TableEvent::Unfenced { node }
        | TableEvent::Dropped { node, .. }
        | TableEvent::Evicted { node }) = event;
        if *node == self.own {
            if let TableEvent::Advanced { epoch, .. } | TableEvent::Replaced { epoch, .. } = event {
                self.own_epoch_seen(*epoch);
            }
            return Ok(());
        }
        let slot = writer.slot(*node)?;
        if writer.owners[slot].evicted {
            return Ok(());
        }
        match event {
            TableEvent::Advanced { epoch, boot_id, first_seq, ops, .. } => {
                let owner = &writer.owners[slot];
                if (*epoch, *boot_id) == (owner.epoch, owner.boot_id) && !owner.incomplete {
                    self.extend(writer, pending, slot, *first_seq, ops)?;
                }
            }
            TableEvent::Replaced { epoch, boot_id, seq, ops, .. } => {
                self.table_replaced(writer, pending, slot, (*epoch, *boot_id), *seq, ops);
            }
            TableEvent::Fenced { epoch, .. } => {
                writer.owners[slot].fenced_epoch = Some(*epoch);
                self.publish(writer, pending);
            }
            TableEvent::Unfenced { .. } => {
                writer.owners[slot].fenced_epoch = None;
                self.publish(writer, pending);
            }
            TableEvent::Dropped { epoch, .. } => {
                let owner = &writer.owners[slot];
                if owner.epoch == *epoch && !writer.validity(self.own, owner).is_valid() {
                    let slot = self.clear(writer, pending, slot);
                    writer.owners[slot].incomplete = true;
                    self.publish(writer, pending);
                }
            }
            TableEvent::Evicted { .. } => {
                let slot = self.clear(writer, pending, slot);
                let owner = &mut writer.owners[slot];
                (owner.evicted, owner.live, owner.hears) = (true, false, Arc::default());
                self.publish(writer, pending);
            }
        }
        Ok(())
    }

    fn table_replaced(
        &self,
        writer: &mut Writer,
        pending: &mut PendingEvents,
        mut slot: usize,
        (epoch, boot_id): (Epoch, BootId),
        seq: u64,
        ops: &[LogOp],
    ) {
        let owner = &writer.owners[slot];
        // If two processes share an epoch (a copied data directory), keep the one whose watch stream is live here.
        let other_process = epoch == owner.epoch && boot_id != owner.boot_id && !owner.live;
        if epoch > owner.epoch || other_process {
            slot = self.open_epoch(writer, pending, slot, epoch, boot_id);
            self.publish(writer, pending);
        }
        let owner = &writer.owners[slot];
        if (epoch, boot_id) == (owner.epoch, owner.boot_id) && (owner.incomplete || seq > owner.seq()) {
            self.replace(writer, pending, slot, seq, ops);
        }
    }
}

//! The view's write path: serialises writers, publishes owner state to readers and sends events.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use causeway_proto::id::{Epoch, NodeId, RegionId};
use causeway_proto::presence::LogOp;
use parking_lot::MutexGuard;

use super::PresenceView;
use super::entry::{OwnerEntry, any_valid};
use super::event::PresenceEvent;
use super::input::IngestError;
use super::owner::Owner;
use super::writer::{PendingEvents, Writer};
use crate::presence::log_identity::LogIdentity;

/// Maximum number of events in a batch. Bounds the memory that a slow subscriber retains.
const BATCH_EVENTS_MAX: usize = 1024;

impl PresenceView {
    /// Sets a node's region.
    pub fn set_region(&self, node: NodeId, region: RegionId) {
        self.write(|writer, pending| {
            let slot = writer.slot(node)?;
            let owner = &mut writer.owners[slot];
            if owner.region != Some(region) {
                owner.region_changed |= [owner.region, Some(region)].contains(&Some(self.region));
                owner.region = Some(region);
                self.publish(writer, pending);
                pending.events.push(PresenceEvent::RegionLearnt { node });
            }
            Ok(())
        })
        .unwrap_or_else(|error| tracing::warn!(%node, %error, "failed to record the region of a node"));
    }

    /// Starts the epoch of the local log.
    pub(in crate::presence) fn open_own(&self, identity: LogIdentity) {
        self.write(|writer, pending| {
            let slot = writer.slot(identity.node)?;
            self.open_epoch(writer, pending, slot, identity.epoch, identity.boot_id);
            self.publish(writer, pending);
            Ok(())
        })
        .expect("the own node is the first owner");
    }

    /// The last sequence number of the local log that has been applied.
    pub(in crate::presence) fn own_seq(&self) -> u64 {
        self.owners.load()[0].seq.load(Ordering::Relaxed)
    }

    /// Applies operations of the local log. There must be no gap after [`Self::own_seq`]. Safe to call concurrently, because
    /// known sequence numbers are skipped.
    pub(in crate::presence) fn extend_own(&self, first_seq: u64, ops: &[LogOp]) {
        self.write(|writer, pending| self.extend(writer, pending, 0, first_seq, ops))
            .expect("the own log is contiguous and within its limits");
    }

    /// Applies a snapshot of the local log as of `seq`.
    pub(in crate::presence) fn replace_own(&self, seq: u64, claims: &[LogOp]) {
        self.write(|writer, pending| self.watch_snapshot(writer, pending, 0, seq, claims))
            .expect("the own log is within its limits");
    }

    /// Records an epoch of this node that was seen elsewhere. Sets [`Self::superseded`] if it is higher than this process's.
    pub(crate) fn own_epoch_seen(&self, epoch: Epoch) {
        let own = self.owners.load()[0].epoch;
        if own > Epoch(0) && epoch > own {
            self.superseded.send_if_modified(|seen| {
                let changed = Some(epoch) > *seen;
                *seen = (*seen).max(Some(epoch));
                changed
            });
        }
    }

    pub(super) fn write<T>(
        &self,
        write: impl FnOnce(&mut Writer, &mut PendingEvents) -> Result<T, IngestError>,
    ) -> Result<T, IngestError> {
        self.write_locked(&mut self.writer.lock(), write)
    }

    /// As [`Self::write`], but hands the lock to a waiting writer, so that a caller in a loop does not starve it.
    pub(super) fn write_and_yield(&self, write: impl FnOnce(&mut Writer, &mut PendingEvents)) {
        let mut writer = self.writer.lock();
        self.write_locked(&mut writer, |writer, pending| {
            write(writer, pending);
            Ok(())
        })
        .expect("it refuses nothing");
        MutexGuard::unlock_fair(writer);
    }

    fn write_locked<T>(
        &self,
        writer: &mut Writer,
        write: impl FnOnce(&mut Writer, &mut PendingEvents) -> Result<T, IngestError>,
    ) -> Result<T, IngestError> {
        let mut pending = PendingEvents::default();
        let result = write(writer, &mut pending);
        let owners = self.owners.load();
        for (key, clean) in pending.lost {
            if self.claims[key.space()].pin().get(key.bytes()).is_none_or(|claims| !any_valid(&owners, claims.as_slice())) {
                pending.events.push(PresenceEvent::LastClaimGone { key, clean });
            }
        }
        // Sent under the lock, so that subscribers see changes in order.
        for batch in pending.events.chunks(BATCH_EVENTS_MAX) {
            if self.events.send(batch.into()).is_err() {
                break;
            }
        }
        result
    }

    /// Publishes the current owner state to readers, and emits an event for each owner whose validity has changed.
    pub(super) fn publish(&self, writer: &mut Writer, pending: &mut PendingEvents) {
        let entry = |owner: &Owner| OwnerEntry {
            node: owner.node,
            region: owner.region,
            epoch: owner.epoch,
            validity: writer.validity(self.own, owner),
            hears: Arc::clone(&owner.hears),
            first_hops: Arc::clone(&owner.first_hops),
            seq: Arc::clone(&owner.seq),
            retired: owner.retired,
        };
        let entries: Vec<OwnerEntry> = writer.owners.iter().map(entry).collect();
        self.publish_live(&entries);
        let mut sweep_needed = false;
        for (owner, entry) in writer.owners.iter_mut().zip(&entries) {
            let (node, valid) = (owner.node, entry.validity.is_valid());
            let holds_any = owner.claims().sum() > 0;
            sweep_needed |= owner.region_changed && holds_any;
            if !owner.retired {
                match (owner.published_valid.replace(valid), valid) {
                    (Some(true), false) => pending.events.push(PresenceEvent::OwnerLost { node }),
                    (Some(false), true) => pending.events.push(PresenceEvent::OwnerBack { node }),
                    _ => continue,
                }
                owner.validity_changes += 1;
            }
            sweep_needed |= holds_any;
        }
        let entries = Arc::new(entries);
        let before = self.owners.swap(Arc::clone(&entries));
        writer.subscribers.send_owner_changes(&before, &entries);
        if sweep_needed {
            self.sweep_needed.notify_one();
        }
    }

    fn publish_live(&self, owners: &[OwnerEntry]) {
        let mut live: Vec<NodeId> = owners.iter().filter(|owner| owner.validity.is_heard()).map(|owner| owner.node).collect();
        live.sort_unstable();
        self.live.send_if_modified(|last| {
            let changed = **last != *live;
            if changed {
                *last = live.into();
            }
            changed
        });
    }
}

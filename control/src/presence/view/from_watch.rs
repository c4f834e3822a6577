//! Applies the messages of watch streams to the view.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Instant;

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_proto::presence::LogOp;

use super::PresenceView;
use super::input::{IngestError, WatchInput};
use super::writer::{PendingEvents, Writer};
use crate::presence::limits::{OWNERS_MAX, check_claims_max};
use crate::presence::log_identity::LogIdentity;
use crate::presence::spaces::PerSpace;
use crate::presence::table::is_claims_in_key_order;

/// Maximum number of reachable nodes in a heartbeat.
pub(super) const HEARS_MAX: usize = OWNERS_MAX;

impl PresenceView {
    /// Applies `input`, received at `now` on the watch stream of `node` in `epoch`.
    ///
    /// # Errors
    /// [`IngestError`]: the stream must be closed.
    pub fn ingest_watch(&self, node: NodeId, epoch: Epoch, input: WatchInput, now: Instant) -> Result<(), IngestError> {
        if node == self.own {
            return Err(IngestError::Own);
        }
        self.write(|writer, pending| {
            if let WatchInput::Hello { boot_id } = input {
                return self.hello(writer, pending, LogIdentity { node, epoch, boot_id }, now);
            }
            let slot = writer.slots.get(&node).copied().ok_or(IngestError::NoHello)?;
            let owner = &mut writer.owners[slot];
            if owner.evicted {
                return Err(IngestError::Evicted);
            }
            if epoch < owner.epoch {
                return Err(IngestError::LowerEpoch { highest: owner.epoch });
            }
            if epoch > owner.epoch || !owner.live {
                return Err(IngestError::NoHello);
            }
            if std::mem::take(&mut owner.late) {
                self.publish(writer, pending);
            }
            let owner = &mut writer.owners[slot];
            match input {
                WatchInput::Hello { .. } => {}
                WatchInput::Snapshot { seq, ops } => self.watch_snapshot(writer, pending, slot, seq, &ops)?,
                WatchInput::Delta { first_seq, ops } => self.extend(writer, pending, slot, first_seq, &ops)?,
                WatchInput::Heartbeat { hears } => self.heartbeat(writer, pending, slot, hears)?,
                WatchInput::Down => {
                    (owner.live, owner.hears) = (false, Arc::default());
                    self.publish(writer, pending);
                    return Ok(());
                }
            }
            writer.owners[slot].last_heard = Some(now);
            Ok(())
        })
    }

    /// Marks the heartbeat of `node` in `epoch` as overdue, until the next message on its watch stream.
    ///
    /// Its claims stay valid but are preferred last: if the node has stalled, its clients are reconnecting elsewhere.
    pub fn mark_late(&self, node: NodeId, epoch: Epoch) {
        let late = self.write(|writer, pending| {
            let slot = writer.slots.get(&node).copied().ok_or(IngestError::NoHello)?;
            let owner = &mut writer.owners[slot];
            if owner.epoch == epoch && owner.live && !std::mem::replace(&mut owner.late, true) {
                self.publish(writer, pending);
            }
            Ok(())
        });
        // An unknown node has no claims to demote.
        late.ok();
    }

    fn hello(
        &self,
        writer: &mut Writer,
        pending: &mut PendingEvents,
        hello: LogIdentity,
        now: Instant,
    ) -> Result<(), IngestError> {
        if hello.epoch == Epoch(0) {
            return Err(IngestError::Malformed);
        }
        let slot = self.enter_epoch(writer, pending, hello.node, hello.epoch, hello.boot_id)?;
        let owner = &mut writer.owners[slot];
        (owner.live, owner.was_live, owner.late, owner.last_heard) = (true, true, false, Some(now));
        self.publish(writer, pending);
        Ok(())
    }

    /// Returns the slot for this process of `node`. A higher epoch replaces the previous process.
    pub(super) fn enter_epoch(
        &self,
        writer: &mut Writer,
        pending: &mut PendingEvents,
        node: NodeId,
        epoch: Epoch,
        boot_id: BootId,
    ) -> Result<usize, IngestError> {
        let slot = writer.slot(node)?;
        let owner = &writer.owners[slot];
        match epoch.cmp(&owner.epoch) {
            _ if owner.evicted => Err(IngestError::Evicted),
            Ordering::Less => Err(IngestError::LowerEpoch { highest: owner.epoch }),
            Ordering::Equal if boot_id != owner.boot_id => Err(IngestError::OtherBootId { epoch }),
            Ordering::Equal => Ok(slot),
            Ordering::Greater => Ok(self.open_epoch(writer, pending, slot, epoch, boot_id)),
        }
    }

    pub(super) fn watch_snapshot(
        &self,
        writer: &mut Writer,
        pending: &mut PendingEvents,
        slot: usize,
        seq: u64,
        ops: &[LogOp],
    ) -> Result<(), IngestError> {
        if !is_claims_in_key_order(ops) || seq < ops.len() as u64 {
            return Err(IngestError::Malformed);
        }
        check_claims_max(&PerSpace::default(), ops, |_| None)?;
        let owner = &writer.owners[slot];
        if owner.incomplete || seq > owner.seq() {
            self.replace(writer, pending, slot, seq, ops);
        }
        Ok(())
    }

    fn heartbeat(
        &self,
        writer: &mut Writer,
        pending: &mut PendingEvents,
        slot: usize,
        mut hears: Vec<NodeId>,
    ) -> Result<(), IngestError> {
        if hears.len() > HEARS_MAX {
            return Err(IngestError::Malformed);
        }
        hears.sort_unstable();
        hears.dedup();
        if *writer.owners[slot].hears != *hears {
            writer.owners[slot].hears = hears.into();
            self.publish(writer, pending);
        }
        Ok(())
    }
}

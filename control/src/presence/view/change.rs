//! Applies an owner's operations to the view, whichever path delivered them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use causeway_proto::id::{BootId, Epoch};
use causeway_proto::presence::{ClaimKey, KeySpace, LogOp, Rank};

use super::PresenceView;
use super::claims::{Claim, Claims};
use super::event::PresenceEvent;
use super::feed::{Change, ChangedClaim};
use super::input::IngestError;
use super::writer::{PendingEvents, Writer};
use crate::presence::limits::check_claims_max;

impl PresenceView {
    /// Starts a new epoch with an empty log. Returns the owner's slot, which may have changed. The caller must publish it.
    pub(super) fn open_epoch(
        &self,
        writer: &mut Writer,
        pending: &mut PendingEvents,
        slot: usize,
        epoch: Epoch,
        boot_id: BootId,
    ) -> usize {
        let slot = self.clear(writer, pending, slot);
        let owner = &mut writer.owners[slot];
        (owner.epoch, owner.boot_id, owner.incomplete) = (epoch, boot_id, false);
        (owner.live, owner.was_live, owner.late, owner.hears) = (false, false, false, Arc::default());
        slot
    }

    /// Applies consecutive operations, skipping those that are already known.
    pub(super) fn extend(
        &self,
        writer: &mut Writer,
        pending: &mut PendingEvents,
        slot: usize,
        first_seq: u64,
        ops: &[LogOp],
    ) -> Result<(), IngestError> {
        let owner = &writer.owners[slot];
        let known = owner.seq();
        if first_seq == 0 || first_seq.checked_add(ops.len() as u64).is_none() {
            return Err(IngestError::Malformed);
        }
        if owner.incomplete || first_seq > known + 1 {
            return Err(IngestError::Gap { expected_seq: known + 1 });
        }
        let new = usize::try_from(known + 1 - first_seq).ok().and_then(|skip| ops.get(skip..)).unwrap_or_default();
        let held = |key: &ClaimKey| {
            let claims = self.claims[key.space()].pin();
            let claim = claims.get(key.bytes())?.as_slice().iter().find(|claim| usize::from(claim.owner) == slot)?;
            Some(claim.clock_us)
        };
        check_claims_max(&owner.claims(), new, held)?;
        for op in new {
            self.apply_op(writer, pending, slot, op);
        }
        writer.owners[slot].seq.store(known + new.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Replaces all of an owner's claims with `ops`, which must be claims sorted by key.
    pub(super) fn replace(&self, writer: &mut Writer, pending: &mut PendingEvents, slot: usize, seq: u64, ops: &[LogOp]) {
        for op in ops {
            self.apply_op(writer, pending, slot, op);
        }
        if writer.owners[slot].claims().sum() > ops.len() {
            self.remove_where(writer, pending, slot, |key| ops.binary_search_by_key(&key, LogOp::key).is_err());
        }
        let owner = &mut writer.owners[slot];
        owner.incomplete = false;
        owner.seq.store(seq, Ordering::Relaxed);
    }

    /// Invalidates all of an owner's claims by retiring its slot, and leaves their removal to the sweep. If no slot is free,
    /// removes them now. Returns the owner's slot, which the caller must publish.
    pub(super) fn clear(&self, writer: &mut Writer, pending: &mut PendingEvents, slot: usize) -> usize {
        let slot = match writer.owners[slot].claims().sum() {
            0 => slot,
            _ => writer.retire(slot).unwrap_or_else(|| {
                self.remove_where(writer, pending, slot, |_| true);
                slot
            }),
        };
        writer.owners[slot].seq.store(0, Ordering::Relaxed);
        slot
    }

    /// Removes the matching claims of a slot. Scans all keys while other writers wait.
    fn remove_where(&self, writer: &mut Writer, pending: &mut PendingEvents, slot: usize, matches: impl Fn(&ClaimKey) -> bool) {
        let mut releases = Vec::new();
        for space in KeySpace::ALL {
            let of_owner = |(bytes, claims): (&[u8; 32], &Claims)| {
                let claim = claims.as_slice().iter().find(|claim| usize::from(claim.owner) == slot)?;
                Some(LogOp::Release { key: ClaimKey::new(*space, *bytes), clock_us: claim.clock_us, clean: false })
            };
            let all = writer.owners[slot].counts[*space].claims;
            releases.extend(self.claims[*space].pin().iter().filter_map(of_owner).take(all).filter(|op| matches(op.key())));
        }
        // Sorted, so that the events do not depend on the map's iteration order.
        releases.sort_unstable_by_key(|op| *op.key());
        for release in &releases {
            self.apply_op(writer, pending, slot, release);
        }
    }

    /// A claim replaces the owner's older claim on the key. A release removes only the claim with exactly its rank.
    fn apply_op(&self, writer: &mut Writer, pending: &mut PendingEvents, slot: usize, op: &LogOp) {
        self.clock.observe(op.clock_us());
        let owner = &mut writer.owners[slot];
        if matches!(op, LogOp::Release { .. }) {
            self.return_routes.forget(op.key(), owner.node);
        }
        let is_valid = self.owners.load().get(slot).is_some_and(|entry| entry.validity.is_valid());
        let key = *op.key();
        let mut claims =
            self.claims[key.space()].pin().get(key.bytes()).map_or_else(Vec::new, |claims| claims.as_slice().to_vec());
        let held = claims.iter().position(|claim| usize::from(claim.owner) == slot);
        let rank = Rank { clock_us: op.clock_us(), node: owner.node };
        let change = match (*op, held) {
            (LogOp::Claim { clock_us, home, behind_derper, .. }, held) => {
                let claim = Claim { clock_us, owner: u16::try_from(slot).expect("at most OWNERS_MAX"), home, behind_derper };
                match held {
                    Some(index) if claims[index].clock_us >= clock_us => return,
                    Some(index) => owner.count_removed(key.space(), &std::mem::replace(&mut claims[index], claim)),
                    None => claims.push(claim),
                }
                owner.count_added(key.space(), &claim);
                if is_valid {
                    pending.events.push(PresenceEvent::Claimed { key, rank, home, behind_derper });
                }
                Change::Claimed(ChangedClaim { key, rank, home, behind_derper })
            }
            (LogOp::Release { clock_us, clean, .. }, Some(index)) if claims[index].clock_us == clock_us => {
                let claim = claims.swap_remove(index);
                owner.count_removed(key.space(), &claim);
                if is_valid {
                    pending.events.push(PresenceEvent::Released { key, rank, clean });
                }
                if is_valid || owner.validity_changes != owner.swept_changes {
                    pending.lost.insert(key, clean && is_valid);
                }
                Change::Released(ChangedClaim { key, rank, home: false, behind_derper: claim.behind_derper })
            }
            (LogOp::Release { .. }, _) => return,
        };
        self.put(writer, &key, claims);
        // Sent last, so that a reader who looks up the key finds the change.
        if is_valid {
            writer.subscribers.send(change);
        }
    }
}

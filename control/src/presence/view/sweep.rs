//! The sweep: emits per-key events for owners whose validity has changed, recounts their keys and removes the claims of retired
//! slots.
//!
//! Finding an owner's keys takes a scan of all keys, which is slow. The scan runs without the write lock, and the keys are then
//! processed in slices, so that other writers wait for one slice at most.

use causeway_proto::presence::{ClaimKey, KeySpace, Rank};

use super::PresenceView;
use super::claims::{Claim, Claims};
use super::entry::{OwnerEntry, any_valid, is_valid};
use super::event::PresenceEvent;
use super::owner::Owner;
use super::writer::{PendingEvents, Writer};

/// Keys processed per acquisition of the write lock. Takes well under a millisecond in a release build.
pub(super) const SLICE_KEYS_MAX: usize = 256;

/// What a sweep must do with the claims of one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SlotWork {
    /// Emit events for keys that have gained or lost their valid claims.
    notify: bool,
    /// Remove the claims.
    remove: bool,
    /// Recount the keys.
    recount: bool,
    /// The owner's number of validity changes when the sweep began.
    validity_changes: u64,
}

impl SlotWork {
    const NONE: Self = Self { notify: false, remove: false, recount: false, validity_changes: 0 };

    const fn is_any(self) -> bool {
        self.notify || self.remove || self.recount
    }
}

impl PresenceView {
    /// Waits until [`Self::sweep`] has work to do.
    pub(crate) async fn sweep_needed(&self) {
        self.sweep_needed.notified().await;
    }

    /// Notifies subscribers of the keys that lost their last valid claim, or regained one, because an owner's validity changed.
    /// Also removes the claims of superseded processes.
    ///
    /// This is slow with many claims, so call it on a thread that may block. Concurrent changes emit their own events, so an
    /// event may be repeated.
    pub fn sweep(&self) {
        let _guard = self.sweeping.lock();
        let work = pending_work(&mut self.writer.lock());
        if work.iter().all(|job| !job.is_any()) {
            return;
        }
        let concerned = |claims: &Claims| claims.as_slice().iter().any(|claim| work_for(&work, claim).is_any());
        let mut keys = Vec::new();
        for space in KeySpace::ALL {
            let all = self.claims[*space].pin();
            keys.extend(all.iter().filter(|(_, claims)| concerned(claims)).map(|(bytes, _)| ClaimKey::new(*space, *bytes)));
        }
        // Sorted, so that the events do not depend on the map's iteration order.
        keys.sort_unstable();
        for (owner, job) in self.writer.lock().owners.iter_mut().zip(&work) {
            // Releases up to this point have emitted their own events.
            owner.swept_changes = job.validity_changes.max(owner.swept_changes);
        }
        for slice in keys.chunks(SLICE_KEYS_MAX) {
            self.write_and_yield(|writer, pending| {
                let owners = self.owners.load();
                slice.iter().for_each(|key| self.sweep_key(writer, pending, &owners, &work, *key));
            });
        }
        let mut writer = self.writer.lock();
        for (slot, _) in work.iter().enumerate().filter(|(_, job)| job.remove) {
            if writer.owners[slot].claims().sum() == 0 {
                writer.free.push_back(slot);
            }
        }
    }

    fn sweep_key(
        &self,
        writer: &mut Writer,
        pending: &mut PendingEvents,
        owners: &[OwnerEntry],
        work: &[SlotWork],
        key: ClaimKey,
    ) {
        let map = self.claims[key.space()].pin();
        let Some(held) = map.get(key.bytes()) else {
            pending.lost.insert(key, false);
            return;
        };
        let claims = held.as_slice();
        if !any_valid(owners, claims) {
            if claims.iter().any(|claim| work_for(work, claim).notify) {
                pending.lost.insert(key, false);
            }
        } else if claims.iter().filter(|claim| is_valid(owners, claim)).all(|claim| work_for(work, claim).notify) {
            let mut back: Vec<&Claim> = claims.iter().filter(|claim| is_valid(owners, claim)).collect();
            back.sort_unstable_by_key(|claim| claim.owner);
            pending.events.extend(back.into_iter().map(|claim| PresenceEvent::Claimed {
                key,
                rank: Rank { clock_us: claim.clock_us, node: owners[usize::from(claim.owner)].node },
                home: claim.home,
                behind_derper: claim.behind_derper,
            }));
        }
        let (removed, kept): (Vec<Claim>, Vec<Claim>) = claims.iter().partition(|claim| work_for(work, claim).remove);
        if removed.is_empty() && held.status() == self.status(claims) {
            return;
        }
        removed.iter().for_each(|claim| writer.owners[usize::from(claim.owner)].count_removed(key.space(), claim));
        self.put(writer, &key, kept);
    }
}

/// The pending work of each slot.
fn pending_work(writer: &mut Writer) -> Vec<SlotWork> {
    let take = |owner: &mut Owner| {
        let notify = owner.validity_changes != owner.swept_changes;
        let any = owner.claims().sum() > 0;
        let recount = std::mem::take(&mut owner.region_changed) && any;
        SlotWork { notify: notify && any, remove: owner.retired && any, recount, validity_changes: owner.validity_changes }
    };
    writer.owners.iter_mut().map(take).collect()
}

/// The work for the slot of `claim`. A slot that was added after the sweep began has none.
fn work_for(work: &[SlotWork], claim: &Claim) -> SlotWork {
    work.get(usize::from(claim.owner)).copied().unwrap_or(SlotWork::NONE)
}

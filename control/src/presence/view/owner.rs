//! The state of one owner, kept under the view's write lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use causeway_proto::id::{BootId, Epoch, NodeId, RegionId};
use causeway_proto::presence::KeySpace;

use super::claims::Claim;
use crate::presence::spaces::PerSpace;

/// The number of an owner's claims in one key space.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClaimCounts {
    pub(super) claims: usize,
    /// How many of them have the home flag.
    pub(super) home: usize,
}

/// The writer's state of an owner.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) node: NodeId,
    pub(super) region: Option<RegionId>,
    pub(super) epoch: Epoch,
    pub(super) boot_id: BootId,
    pub(super) seq: Arc<AtomicU64>,
    /// Its claims were deleted, for example after a long fence. Further operations need a snapshot first.
    pub(super) incomplete: bool,
    pub(super) evicted: bool,
    pub(super) fenced_epoch: Option<Epoch>,
    pub(super) live: bool,
    pub(super) was_live: bool,
    /// The stream is live, but a heartbeat is overdue.
    pub(super) late: bool,
    pub(super) hears: Arc<[NodeId]>,
    /// The neighbours at which routes to this owner begin, if it is three or more hops away.
    pub(super) first_hops: Arc<[NodeId]>,
    /// It cannot be dialled, but gets packets on the connections that it has dialled.
    pub(super) has_reverse_link: bool,
    pub(super) last_heard: Option<Instant>,
    pub(super) counts: PerSpace<ClaimCounts>,
    /// It has entered or left the observer's region, so its keys must be recounted.
    pub(super) region_changed: bool,
    /// The slot holds only obsolete claims, which readers ignore and the sweep removes. The node has a new slot.
    pub(super) retired: bool,
    /// The validity that was last published, or `None` before the first time.
    pub(super) published_valid: Option<bool>,
    /// The number of times that the owner's validity has changed. `swept_changes` is that number at the time when a sweep last
    /// collected its keys.
    pub(super) validity_changes: u64,
    pub(super) swept_changes: u64,
}

impl Owner {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            region: None,
            epoch: Epoch(0),
            boot_id: BootId::default(),
            seq: Arc::default(),
            incomplete: false,
            evicted: false,
            fenced_epoch: None,
            live: false,
            was_live: false,
            late: false,
            hears: Arc::default(),
            first_hops: Arc::default(),
            has_reverse_link: false,
            last_heard: None,
            counts: PerSpace::default(),
            region_changed: false,
            retired: false,
            published_valid: None,
            validity_changes: 0,
            swept_changes: 0,
        }
    }

    /// Adds a claim to the counts.
    pub(super) fn count_added(&mut self, space: KeySpace, claim: &Claim) {
        self.counts[space].claims += 1;
        self.counts[space].home += usize::from(claim.home);
    }

    /// Removes a claim from the counts.
    pub(super) fn count_removed(&mut self, space: KeySpace, claim: &Claim) {
        self.counts[space].claims -= 1;
        self.counts[space].home -= usize::from(claim.home);
    }

    /// The number of its claims in each key space.
    pub(super) fn claims(&self) -> PerSpace<usize> {
        PerSpace::from_fn(|space| self.counts[space].claims)
    }

    pub(super) fn seq(&self) -> u64 {
        self.seq.load(Ordering::Relaxed)
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.fenced_epoch.is_some_and(|fenced| self.epoch <= fenced)
    }
}

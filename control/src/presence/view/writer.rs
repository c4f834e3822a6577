//! The state behind the view's write lock, and the events that one write collects.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use causeway_proto::id::NodeId;
use causeway_proto::presence::ClaimKey;

use super::claims::KeyCounts;
use super::event::PresenceEvent;
use super::feed::Subscribers;
use super::input::IngestError;
use super::owner::Owner;
use crate::presence::limits::OWNERS_MAX;
use crate::presence::prefer::Validity;
use crate::presence::spaces::PerSpace;

/// Maximum number of slots, including retired ones that await the sweep. When none is left, claims are removed immediately.
const SLOTS_MAX: usize = 2 * OWNERS_MAX;

#[derive(Debug, Default)]
pub(super) struct Writer {
    pub(super) owners: Vec<Owner>,
    pub(super) slots: BTreeMap<NodeId, usize>,
    /// Retired slots that have been swept. The oldest is reused first, so that a slot is reused long after any reader saw a claim
    /// of its previous owner.
    pub(super) free: VecDeque<usize>,
    pub(super) keys: PerSpace<KeyCounts>,
    pub(super) subscribers: Subscribers,
}

impl Writer {
    /// Returns the node's slot, and allocates one if the node is new.
    pub(super) fn slot(&mut self, node: NodeId) -> Result<usize, IngestError> {
        if let Some(slot) = self.slots.get(&node) {
            return Ok(*slot);
        }
        if self.slots.len() >= OWNERS_MAX {
            return Err(IngestError::TooManyOwners);
        }
        self.take_slot(Owner::new(node)).ok_or(IngestError::TooManyOwners)
    }

    /// Allocates a slot for `owner`. Returns `None` if none is left.
    fn take_slot(&mut self, owner: Owner) -> Option<usize> {
        let node = owner.node;
        let slot = match self.free.pop_front() {
            Some(slot) => {
                self.owners[slot] = owner;
                slot
            }
            None if self.owners.len() < SLOTS_MAX => {
                self.owners.push(owner);
                self.owners.len() - 1
            }
            None => return None,
        };
        self.slots.insert(node, slot);
        Some(slot)
    }

    /// Moves a node to an empty slot, and leaves its claims in the retired one. Returns `None` if no slot is left.
    pub(super) fn retire(&mut self, slot: usize) -> Option<usize> {
        let old = &self.owners[slot];
        let successor = Owner {
            seq: Arc::default(),
            counts: PerSpace::default(),
            region_changed: false,
            swept_changes: old.validity_changes,
            hears: Arc::clone(&old.hears),
            first_hops: Arc::clone(&old.first_hops),
            ..*old
        };
        let taken = self.take_slot(successor)?;
        let old = &mut self.owners[slot];
        old.validity_changes += u64::from(old.published_valid == Some(true));
        (old.retired, old.live, old.hears) = (true, false, Arc::default());
        Some(taken)
    }

    pub(super) fn validity(&self, own: NodeId, owner: &Owner) -> Validity {
        if owner.retired {
            return Validity::Lost;
        }
        if owner.node == own {
            return Validity::Own;
        }
        if owner.evicted {
            return Validity::Evicted;
        }
        if owner.live {
            return if owner.late { Validity::Late } else { Validity::Live };
        }
        let vouches =
            |peer: &&Owner| peer.live && (peer.hears.binary_search(&owner.node).is_ok() || owner.first_hops.contains(&peer.node));
        if let Some(peer) = self.owners.iter().filter(vouches).map(|peer| peer.node).min() {
            return Validity::Vouched(peer);
        }
        match (owner.was_live && !owner.has_reverse_link, owner.is_fenced()) {
            (_, true) => Validity::Fenced,
            (true, false) => Validity::Lost,
            (false, false) => Validity::Unfenced,
        }
    }
}

/// The events of one write, until they are sent to subscribers.
#[derive(Debug, Default)]
pub(super) struct PendingEvents {
    pub(super) events: Vec<PresenceEvent>,
    /// Keys that lost a valid claim, each with whether the client closed the connection.
    pub(super) lost: BTreeMap<ClaimKey, bool>,
}

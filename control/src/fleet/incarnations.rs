//! Tracks the newest process of each node, and stops this process if another one has taken over its identity.

use std::collections::BTreeMap;

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_rpc::convert;
use causeway_rpc::v1;
use parking_lot::Mutex;
use tonic::Status;

use super::fatal::FatalSignal;
use crate::fleet::error::Fatal;
use crate::presence::OWNERS_MAX;
use crate::raft::Consensus;

/// One process of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Incarnation {
    pub(crate) epoch: Epoch,
    pub(crate) boot_id: BootId,
}

impl Incarnation {
    /// Validates the epoch and boot id of a message.
    pub(crate) fn from_message(epoch: u64, boot_id: &[u8]) -> Result<Self, Status> {
        if epoch == 0 {
            return Err(Status::invalid_argument("field epoch: starts with 1"));
        }
        Ok(Self { epoch: Epoch(epoch), boot_id: convert::boot_id("boot_id", boot_id)? })
    }

    pub(super) fn to_message(self) -> v1::EpochSeen {
        let boot_id = if self.epoch == Epoch(0) { bytes::Bytes::new() } else { self.boot_id.0.to_vec().into() };
        v1::EpochSeen { epoch: self.epoch.0, boot_id }
    }
}

/// The newest known process of each node, from Raft and from direct calls.
#[derive(Debug)]
pub(crate) struct Incarnations {
    own_id: NodeId,
    own: Incarnation,
    consensus: Consensus,
    fatal: FatalSignal,
    /// Each node's highest epoch, with the process that presented it first.
    newest: Mutex<BTreeMap<NodeId, Incarnation>>,
}

impl Incarnations {
    pub(super) fn new(own_id: NodeId, own: Incarnation, consensus: Consensus, fatal: FatalSignal) -> Self {
        Self { own_id, own, consensus, fatal, newest: Mutex::default() }
    }

    /// Records a process of `node`. Returns the newest one that was known before.
    pub(super) fn observe(&self, node: NodeId, process: Incarnation) -> Incarnation {
        let applied = self.consensus.machine().read(|state| {
            state.table.owner(node).map(|owner| Incarnation { epoch: owner.epoch, boot_id: owner.boot_id }).unwrap_or_default()
        });
        let mut newest = self.newest.lock();
        if newest.len() >= OWNERS_MAX && !newest.contains_key(&node) {
            return applied;
        }
        let known = newest.entry(node).or_default();
        if applied.epoch > known.epoch {
            *known = applied;
        }
        let before = *known;
        if process.epoch > known.epoch {
            *known = process;
        }
        before
    }

    /// Records a process of `node`. Returns whether it is the newest one known.
    pub(crate) fn is_newest(&self, node: NodeId, process: Incarnation) -> bool {
        let before = self.observe(node, process);
        process.epoch > before.epoch || process == before
    }

    /// The highest known epoch of `node`, or 0.
    pub(crate) fn epoch_of(&self, node: NodeId) -> Epoch {
        if node == self.own_id {
            return self.own.epoch;
        }
        let applied = self.consensus.machine().read(|state| state.table.owner(node).map(|owner| owner.epoch)).unwrap_or_default();
        self.newest.lock().get(&node).map_or(applied, |newest| newest.epoch.max(applied))
    }

    /// Stops the process if `from` has `seen` a process that supersedes it, which means that the data directory was copied.
    ///
    /// Only this node's own Raft and an elected leader that is a voter are trusted: no other peer may stop a process. A node that is
    /// `cut_off` trusts any voter. It is cut off if its leader does not answer as one, perhaps because the copy replaced it in Raft.
    pub(super) fn stop_if_superseded(&self, from: NodeId, seen: Option<&v1::EpochSeen>, cut_off: bool) {
        let Some(theirs) = self.superseding(seen) else { return };
        let group = self.consensus.group();
        let may_lead = group.voters.contains(&from) && (cut_off || group.leader == Some(from));
        if from != self.own_id && !may_lead {
            tracing::debug!(%from, epoch = %theirs, "ignoring a report of another process with this identity, because it is not from the leader");
            return;
        }
        self.fatal.raise(Fatal::OwnEpochSuperseded { ours: self.own.epoch, theirs });
    }

    /// The epoch of `seen`, if that is another process of this node with the same epoch or a higher one.
    pub(super) fn superseding(&self, seen: Option<&v1::EpochSeen>) -> Option<Epoch> {
        let seen = seen.filter(|seen| seen.epoch >= self.own.epoch.0)?;
        let other = seen.epoch > self.own.epoch.0 || seen.boot_id.as_ref() != self.own.boot_id.0.as_slice();
        other.then_some(Epoch(seen.epoch))
    }
}

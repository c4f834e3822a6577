//! The presence state that Raft has applied: a deterministic function of the commands in log order. Snapshots and consistent
//! reads see only this state.
//!
//! Records are packed, sharded by key prefix and sorted. Equal tables therefore have equal bytes, an insertion moves a few
//! kilobytes at most, and a snapshot clones only one `Arc` per shard.

mod outcome;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_proto::presence::{ClaimKey, ClaimKind, LogOp, Rank};

use super::command::Command;
use super::limits::{OWNERS_MAX, check_claims_max};
use super::log_identity::LogIdentity;
use super::spaces::PerSpace;

pub use outcome::{Applied, Outcome, Refusal, TableEvent};
pub(crate) use snapshot::BLOCK_SIZE_MAX;
pub use snapshot::TableSnapshot;

/// The number of leading key bits that select a shard. A shard holds about 12 KB at 10^6 claims, and 120 KB at 10^7.
const SHARD_BITS: u32 = 12;
const SHARDS: usize = 1 << SHARD_BITS;

/// One claim, without padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Record {
    key: [u8; 32],
    node: [u8; 8],
    clock_us: [u8; 8],
    tag: u8,
}

const _: () = assert!(size_of::<Record>() == 49 && align_of::<Record>() == 1);

const TAG_HOME: u8 = 0x40;

/// The order of records in the table.
type SortKey = (ClaimKey, NodeId);

impl Record {
    fn new(key: &ClaimKey, node: NodeId, clock_us: u64, home: bool, behind_derper: bool) -> Self {
        let tag = ClaimKind::of(key.space(), behind_derper) as u8 | if home { TAG_HOME } else { 0 };
        Self { key: *key.bytes(), node: node.0.to_be_bytes(), clock_us: clock_us.to_be_bytes(), tag }
    }

    fn sort_key(&self) -> SortKey {
        (self.key(), self.owner())
    }

    fn key(&self) -> ClaimKey {
        ClaimKey::new(self.kind().space(), self.key)
    }

    fn kind(&self) -> ClaimKind {
        kind_of(self.tag).expect("only checked tags are stored")
    }

    const fn is_home(&self) -> bool {
        self.tag & TAG_HOME != 0
    }

    const fn owner(&self) -> NodeId {
        NodeId(u64::from_be_bytes(self.node))
    }

    const fn clock_us(&self) -> u64 {
        u64::from_be_bytes(self.clock_us)
    }
}

/// An owner's entry in the table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TableOwner {
    /// The highest epoch applied, or 0.
    pub epoch: Epoch,
    /// The process of that epoch.
    pub boot_id: BootId,
    /// The last sequence number applied.
    pub seq: u64,
    /// This epoch and all earlier ones are fenced.
    pub fenced_epoch: Option<Epoch>,
    /// Whether its claims were deleted after a long fence. Within the epoch, only a reset restores them.
    pub dropped: bool,
    /// Whether it has left the fleet permanently.
    pub evicted: bool,
    /// The number of its claims in each key space.
    pub claims: PerSpace<usize>,
}

impl TableOwner {
    /// Whether its current epoch is fenced.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.fenced_epoch.is_some_and(|fenced| self.epoch <= fenced)
    }
}

/// A claim in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableClaim {
    /// When and by which node the claim was made.
    pub rank: Rank,
    /// The owner's epoch.
    pub epoch: Epoch,
    /// Whether the client has marked this connection as its home.
    pub home: bool,
    /// Whether the client is connected to an upstream derper that the node watches.
    pub behind_derper: bool,
    /// Whether the owner's epoch is fenced.
    pub fenced: bool,
}

/// Presence as Raft applied it.
#[derive(Debug, Clone)]
pub struct Table {
    owners: BTreeMap<NodeId, TableOwner>,
    shards: Vec<Arc<Vec<Record>>>,
}

impl Default for Table {
    fn default() -> Self {
        Self { owners: BTreeMap::new(), shards: vec![Arc::default(); SHARDS] }
    }
}

fn shard_of(key: &[u8; 32]) -> usize {
    usize::from(u16::from_be_bytes([key[0], key[1]]) >> (16 - SHARD_BITS))
}

impl Table {
    /// Applies one command. Deterministic; reads no clock.
    pub fn apply(&mut self, command: &Command) -> Applied {
        let mut events = Vec::new();
        let outcome = self.try_apply(command, &mut events).unwrap_or_else(Outcome::Refused);
        Applied { outcome, events }
    }

    fn try_apply(&mut self, command: &Command, events: &mut Vec<TableEvent>) -> Result<Outcome, Refusal> {
        match command {
            Command::Apply { node, epoch, boot_id, first_seq, ops } => {
                self.advance(&LogIdentity { node: *node, epoch: *epoch, boot_id: *boot_id }, *first_seq, ops, events)
            }
            Command::Reset { node, epoch, boot_id, seq, ops } => {
                self.reset(&LogIdentity { node: *node, epoch: *epoch, boot_id: *boot_id }, *seq, ops, events)
            }
            Command::Fence { node, epoch } => self.fence(*node, *epoch, events),
            Command::Unfence { node, epoch } => self.unfence(*node, *epoch, events),
            Command::DropFenced { node, epoch } => self.drop_fenced(*node, *epoch, events),
            Command::Evict { node } => self.evict(*node, events),
        }
    }

    /// Checks that the entry of `node` may be written, and returns it if it exists.
    fn writable(&self, node: NodeId) -> Result<Option<&TableOwner>, Refusal> {
        match self.owners.get(&node) {
            Some(owner) if owner.evicted => Err(Refusal::Evicted),
            None if self.owners.len() >= OWNERS_MAX => Err(Refusal::TooManyOwners),
            owner => Ok(owner),
        }
    }

    /// Whether `log` starts a new epoch. Rejects earlier epochs, and a second process in the current one.
    fn opens_epoch(&self, log: &LogIdentity) -> Result<bool, Refusal> {
        if log.epoch == Epoch(0) {
            return Err(Refusal::Malformed);
        }
        let Some(owner) = self.writable(log.node)? else { return Ok(true) };
        if log.epoch < owner.epoch {
            return Err(Refusal::LowerEpoch { highest: owner.epoch });
        }
        if log.epoch == owner.epoch && log.boot_id != owner.boot_id {
            return Err(Refusal::OtherBootId { epoch: owner.epoch });
        }
        Ok(log.epoch > owner.epoch)
    }

    fn advance(
        &mut self,
        log: &LogIdentity,
        first_seq: u64,
        ops: &[LogOp],
        events: &mut Vec<TableEvent>,
    ) -> Result<Outcome, Refusal> {
        let opens = self.opens_epoch(log)?;
        let known = if opens { 0 } else { self.owners[&log.node].seq };
        if first_seq == 0 || first_seq.checked_add(ops.len() as u64).is_none() {
            return Err(Refusal::Malformed);
        }
        if first_seq > known + 1 {
            return Err(Refusal::Gap { expected_seq: known + 1 });
        }
        if !opens && self.owners[&log.node].dropped {
            return Err(Refusal::NeedsReset { at_least_seq: known });
        }
        let skip = usize::try_from(known + 1 - first_seq).unwrap_or(usize::MAX);
        let new = ops.get(skip..).unwrap_or_default();
        if new.is_empty() && !opens {
            return Ok(Outcome::Unchanged { seq: known });
        }
        let held = if opens { PerSpace::default() } else { self.owners[&log.node].claims };
        let clock_of = |key: &ClaimKey| self.find(key, log.node).filter(|_| !opens).map(Record::clock_us);
        check_claims_max(&held, new, clock_of)?;
        if opens {
            self.open_epoch(log, 0);
            events.push(TableEvent::Replaced { node: log.node, epoch: log.epoch, boot_id: log.boot_id, seq: 0, ops: Vec::new() });
        }
        for op in new {
            self.apply_op(log.node, op);
        }
        let seq = known + new.len() as u64;
        self.owner_mut(log.node).seq = seq;
        if !new.is_empty() {
            let (node, epoch, boot_id) = (log.node, log.epoch, log.boot_id);
            events.push(TableEvent::Advanced { node, epoch, boot_id, first_seq: known + 1, ops: new.to_vec() });
        }
        Ok(Outcome::Applied { seq })
    }

    fn reset(&mut self, log: &LogIdentity, seq: u64, ops: &[LogOp], events: &mut Vec<TableEvent>) -> Result<Outcome, Refusal> {
        let opens = self.opens_epoch(log)?;
        if !is_claims_in_key_order(ops) || seq < ops.len() as u64 {
            return Err(Refusal::Malformed);
        }
        check_claims_max(&PerSpace::default(), ops, |_| None)?;
        if !opens {
            let owner = &self.owners[&log.node];
            if seq < owner.seq {
                return Err(Refusal::NeedsReset { at_least_seq: owner.seq });
            }
            if seq == owner.seq && !owner.dropped {
                return Ok(Outcome::Unchanged { seq });
            }
        }
        self.open_epoch(log, seq);
        for op in ops {
            self.apply_op(log.node, op);
        }
        let (node, epoch, boot_id) = (log.node, log.epoch, log.boot_id);
        events.push(TableEvent::Replaced { node, epoch, boot_id, seq, ops: ops.to_vec() });
        Ok(Outcome::Applied { seq })
    }

    fn fence(&mut self, node: NodeId, epoch: Epoch, events: &mut Vec<TableEvent>) -> Result<Outcome, Refusal> {
        let owner = self.writable(node)?;
        let seq = owner.map_or(0, |owner| owner.seq);
        if owner.is_some_and(|owner| epoch < owner.epoch || owner.fenced_epoch >= Some(epoch)) {
            return Ok(Outcome::Unchanged { seq });
        }
        self.owner_mut(node).fenced_epoch = Some(epoch);
        events.push(TableEvent::Fenced { node, epoch });
        Ok(Outcome::Applied { seq })
    }

    fn unfence(&mut self, node: NodeId, epoch: Epoch, events: &mut Vec<TableEvent>) -> Result<Outcome, Refusal> {
        let seq = self.writable(node)?.map_or(0, |owner| owner.seq);
        match self.owners.get_mut(&node) {
            Some(owner) if owner.fenced_epoch.is_some_and(|fenced| fenced <= epoch) => owner.fenced_epoch = None,
            _ => return Ok(Outcome::Unchanged { seq }),
        }
        events.push(TableEvent::Unfenced { node });
        Ok(Outcome::Applied { seq })
    }

    fn drop_fenced(&mut self, node: NodeId, epoch: Epoch, events: &mut Vec<TableEvent>) -> Result<Outcome, Refusal> {
        let Some(owner) = self.writable(node)? else { return Ok(Outcome::Unchanged { seq: 0 }) };
        let (seq, owner_epoch) = (owner.seq, owner.epoch);
        if owner_epoch > epoch || !owner.is_fenced() || owner.dropped {
            return Ok(Outcome::Unchanged { seq });
        }
        self.remove_claims(node);
        self.owner_mut(node).dropped = true;
        events.push(TableEvent::Dropped { node, epoch: owner_epoch });
        Ok(Outcome::Applied { seq })
    }

    fn evict(&mut self, node: NodeId, events: &mut Vec<TableEvent>) -> Result<Outcome, Refusal> {
        if self.owners.get(&node).is_some_and(|owner| owner.evicted) {
            return Ok(Outcome::Unchanged { seq: 0 });
        }
        self.writable(node)?;
        self.remove_claims(node);
        self.owners.insert(node, TableOwner { evicted: true, ..TableOwner::default() });
        events.push(TableEvent::Evicted { node });
        Ok(Outcome::Applied { seq: 0 })
    }

    /// Deletes an owner's claims and sets its position. A fence on earlier epochs stays recorded, but does not cover this one.
    fn open_epoch(&mut self, log: &LogIdentity, seq: u64) {
        self.remove_claims(log.node);
        let owner = self.owner_mut(log.node);
        (owner.epoch, owner.boot_id, owner.seq, owner.dropped) = (log.epoch, log.boot_id, seq, false);
    }

    fn owner_mut(&mut self, node: NodeId) -> &mut TableOwner {
        self.owners.entry(node).or_default()
    }

    fn find(&self, key: &ClaimKey, node: NodeId) -> Option<&Record> {
        let shard = &self.shards[shard_of(key.bytes())];
        shard.binary_search_by_key(&(*key, node), Record::sort_key).ok().map(|index| &shard[index])
    }

    /// A claim replaces the owner's older claim on the key. A release removes only the claim with exactly its rank.
    fn apply_op(&mut self, node: NodeId, op: &LogOp) {
        let key = op.key();
        let shard = &mut self.shards[shard_of(key.bytes())];
        let found = shard.binary_search_by_key(&(*key, node), Record::sort_key);
        match (*op, found) {
            (LogOp::Claim { clock_us, home, behind_derper, .. }, found) => {
                let record = Record::new(key, node, clock_us, home, behind_derper);
                match found {
                    Ok(index) if shard[index].clock_us() < clock_us => Arc::make_mut(shard)[index] = record,
                    Ok(_) => {}
                    Err(index) => {
                        Arc::make_mut(shard).insert(index, record);
                        self.owner_mut(node).claims[key.space()] += 1;
                    }
                }
            }
            (LogOp::Release { clock_us, .. }, Ok(index)) if shard[index].clock_us() == clock_us => {
                let records = Arc::make_mut(shard);
                records.remove(index);
                if records.len() <= records.capacity() / 4 {
                    records.shrink_to(2 * records.len());
                }
                self.owner_mut(node).claims[key.space()] -= 1;
            }
            (LogOp::Release { .. }, _) => {}
        }
    }

    fn remove_claims(&mut self, node: NodeId) {
        let Some(owner) = self.owners.get_mut(&node) else { return };
        if std::mem::take(&mut owner.claims).sum() == 0 {
            return;
        }
        let node = node.0.to_be_bytes();
        for shard in &mut self.shards {
            if shard.iter().any(|record| record.node == node) {
                Arc::make_mut(shard).retain(|record| record.node != node);
            }
        }
    }

    /// All claims on a key, highest rank first.
    #[must_use]
    pub fn claims(&self, key: &ClaimKey) -> Vec<TableClaim> {
        let shard = &self.shards[shard_of(key.bytes())];
        let start = shard.partition_point(|record| record.key() < *key);
        let mut claims: Vec<_> =
            shard[start..].iter().take_while(|record| record.key() == *key).map(|record| self.claim(record)).collect();
        claims.sort_unstable_by_key(|claim| std::cmp::Reverse(claim.rank));
        claims
    }

    fn claim(&self, record: &Record) -> TableClaim {
        let node = record.owner();
        let owner = &self.owners[&node];
        TableClaim {
            rank: Rank { clock_us: record.clock_us(), node },
            epoch: owner.epoch,
            home: record.is_home(),
            behind_derper: record.kind() == ClaimKind::Derper,
            fenced: owner.is_fenced(),
        }
    }

    /// The owners, by node id.
    pub fn owners(&self) -> impl Iterator<Item = (NodeId, &TableOwner)> {
        self.owners.iter().map(|(node, owner)| (*node, owner))
    }

    /// The entry of one owner.
    #[must_use]
    pub fn owner(&self, node: NodeId) -> Option<&TableOwner> {
        self.owners.get(&node)
    }

    /// The total number of claims.
    #[must_use]
    pub fn len(&self) -> usize {
        self.owners.values().map(|owner| owner.claims.sum()).sum()
    }

    /// Whether there is no claim.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// An immutable copy that shares all shards. Takes microseconds.
    #[must_use]
    pub fn snapshot(&self) -> TableSnapshot {
        TableSnapshot { table: self.clone() }
    }
}

fn kind_of(tag: u8) -> Option<ClaimKind> {
    ClaimKind::from_bits(tag & !TAG_HOME)
}

/// Whether `ops` are claims with strictly ascending keys.
pub(crate) fn is_claims_in_key_order(ops: &[LogOp]) -> bool {
    ops.iter().all(|op| matches!(op, LogOp::Claim { .. })) && ops.is_sorted_by(|a, b| a.key() < b.key())
}

#[cfg(test)]
mod tests;

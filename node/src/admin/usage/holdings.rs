//! Maintains the node's holdings: the metadata of its own ledger (its usage records), and its copies of other nodes' ledgers.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use causeway_rpc::report::day_of;
use causeway_rpc::wire::networks::{DailyBytes, Holdings, Ledger, LedgerChunk, Member, UsageRow};

use super::budget::DAYS_KEPT;
use super::ledgers::{Catalogue, day_of_us, note_member};
use super::store::{Store, StoreError};
use super::{Usage, first_day_kept};
use crate::base::lifecycle::clock::{wall_clock, wall_clock_us};

/// The most copies of other nodes' ledgers, which keeps [`Holdings`] within one gRPC message.
const COPIES_MAX: usize = 2_000;

/// The node that writes the ledger.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owner {
    pub(crate) node_id: u64,
    pub(crate) name: String,
    pub(crate) region_id: u64,
}

/// Whether the node has stopped relaying, and when it was drained for a successor. Each write copies these to its [`Ledger`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Standing {
    pub(super) closed: bool,
    pub(super) vacated_us: u64,
}

impl Usage {
    /// The ledgers on this node's disk. `own` is absent until the database has been opened.
    pub(crate) fn holdings(&self) -> Holdings {
        self.holdings.lock().clone()
    }

    /// Reads the holdings from a database that has just been opened.
    pub(super) fn load_holdings(&self, store: &Store) -> Result<(), StoreError> {
        let (mut holdings, Owner { node_id, name, region_id }) = (store.holdings()?, self.owner.clone());
        let (created_us, follows_loss) = (store.egress()?.since_us, store.follows_loss()?);
        let own =
            holdings.own.get_or_insert_with(|| Ledger { id: rand::random(), created_us, follows_loss, ..Ledger::default() });
        own.node_ids.retain(|id| *id != node_id);
        own.node_ids.push(node_id);
        (own.node, own.region_id, holdings.node_id) = (name, region_id, node_id);
        self.budget.inherit(own, wall_clock());
        *self.holdings.lock() = holdings;
        Ok(())
    }

    /// The holdings as they are after a write at `now_us`.
    pub(super) fn next_holdings(&self, store: &Store, unsaved: &super::Batch, now_us: u64) -> Result<Holdings, StoreError> {
        let (mut holdings, Standing { closed, vacated_us }) = (self.holdings(), *self.standing.lock());
        let mut days = store.egress()?.days;
        unsaved.egress.iter().for_each(|(day, bytes)| *days.entry(*day).or_default() += bytes);
        let own = holdings.own.get_or_insert_default();
        (own.version, own.written_us, own.closed, own.vacated_us) = (now_us.max(own.version + 1), now_us, closed, vacated_us);
        own.egress.insert(own.id, DailyBytes { days: days.into_iter().rev().take(DAYS_KEPT as usize).collect() });
        Ok(holdings)
    }

    /// Whether the node that wrote `ledger` is still in the fleet.
    pub(crate) fn is_of_member(&self, ledger: &Ledger) -> bool {
        ledger.node_ids.last().is_some_and(|id| self.members.lock().contains(id))
    }

    /// Records the fleet's members, of which `running` are up, and takes over the egress of this node's predecessors. Blocks.
    pub(super) fn learn(&self, all: &[Holdings], running: Vec<(u64, String)>) {
        let (_database, catalogue, today) = (self.database.lock(), Catalogue::new(all), day_of(wall_clock()));
        let Holdings { own: Some(own), members, .. } = &mut *self.holdings.lock() else { return };
        // When a database first learns of other members, assume that they have been running since it was created.
        let first_day = if members.len() <= 1 { day_of_us(own.created_us) } else { today };
        for (id, name) in running {
            note_member(members, id, &Member { name, first_day, last_day: today });
        }
        catalogue.members.iter().for_each(|(id, member)| note_member(members, *id, member));
        members.retain(|_, member| member.last_day >= self.first_day_kept.load(Ordering::Relaxed));
        for (id, egress) in catalogue.predecessors(own, |ledger| self.is_of_member(ledger)).iter().flat_map(|old| &old.egress) {
            for (day, bytes) in &egress.days {
                let known = own.egress.entry(*id).or_default().days.entry(*day).or_default();
                *known = (*known).max(*bytes);
            }
        }
        let recorded = own.egress.values().flat_map(|egress| egress.days.keys().copied()).collect();
        let first_day = first_day_kept(&recorded, DAYS_KEPT - 1, today);
        own.egress.retain(|_, egress| egress.days.keys().any(|day| *day >= first_day));
        self.budget.inherit(own, wall_clock());
    }

    /// Stores part of another node's ledger. Blocks.
    pub(crate) fn import(&self, chunk: &LedgerChunk) -> Result<(), String> {
        let mut database = self.database.lock();
        let (store, mut holdings) = (self.open(&mut database).map_err(|error| self.describe(&error))?, self.holdings());
        if holdings.copies.len() >= COPIES_MAX && !holdings.copies.contains_key(&chunk.id) {
            return Err(format!("it already holds {COPIES_MAX} ledgers"));
        }
        let held = holdings.copies.entry(chunk.id).or_insert_with(|| Ledger { id: chunk.id, ..Ledger::default() });
        if chunk.since_us > held.written_us {
            return Err("field since_us: this node's copy is older".to_owned());
        }
        if let Some(complete) = chunk.complete.as_ref().filter(|complete| complete.version > held.version) {
            *held = Ledger { id: chunk.id, ..complete.clone() };
        }
        // Keeps an unfinished copy from being pruned.
        if held.version == 0 {
            held.created_us = wall_clock_us();
        }
        store.copy(chunk.id).import(chunk, &holdings).map_err(|error| self.describe(&error))?;
        *self.holdings.lock() = holdings;
        Ok(())
    }

    /// Visits the traffic of each client in the copies of these ledgers. Blocks.
    pub(crate) fn visit_copies(
        &self,
        ids: &[u64],
        days: &RangeInclusive<u32>,
        mut visit: impl FnMut(UsageRow),
    ) -> Result<(), String> {
        let (store, holdings) = (self.store()?, self.holdings());
        ids.iter().try_for_each(|id| {
            let ledger = holdings.copies.get(id).ok_or_else(|| format!("field copies: it has no ledger {id:016x}"))?;
            let visit = &mut |row| visit(UsageRow { node: ledger.node.clone(), ..row });
            store.copy(*id).visit_rows(days.clone(), visit).map_err(|error| self.describe(&error))
        })
    }

    /// The usage records of this node and of the nodes that have left the fleet, each with the node's name.
    pub(super) fn histories(&self, store: &Arc<Store>) -> Vec<(String, Arc<Store>)> {
        let left = self.holdings().copies.into_values().filter(|ledger| ledger.version > 0 && !self.is_of_member(ledger));
        let left = left.map(|ledger| (ledger.node, Arc::new(store.copy(ledger.id))));
        left.chain([(self.owner.name.clone(), Arc::clone(store))]).collect()
    }

    pub(super) fn prune_copies(&self, store: &Store, first_day: u32) -> Result<(), StoreError> {
        let _database = self.database.lock();
        for (id, ledger) in self.holdings().copies {
            if day_of_us(ledger.written_us.max(ledger.created_us)) >= first_day {
                store.copy(id).prune(first_day)?;
            } else {
                self.holdings.lock().copies.remove(&id);
                store.copy(id).delete(&self.holdings())?;
            }
        }
        Ok(())
    }
}

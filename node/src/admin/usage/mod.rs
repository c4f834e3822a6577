//! Records what the meters of [`Networks`] count, and enforces the node's egress budget (`usage.md`).
//!
//! Counts go from the meters into a [`Batch`] in memory, and from there into the node's own [`Store`]. What one store has
//! counted is a *ledger*, of which [`Handover`] keeps copies on other nodes.

mod batch;
mod budget;
mod handover;
mod holdings;
pub(crate) mod ledgers;
pub(crate) mod report;
mod sockets;
mod store;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod synthetic;
mod wire;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use causeway_proto::key::NodePublic;
use causeway_rpc::report::day_of;
use causeway_rpc::wire::networks::{self, Holdings, UsageRow};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at};
use tokio_util::sync::CancellationToken;

use crate::base::lifecycle::clock::{wall_clock, wall_clock_us};
use crate::base::lifecycle::tasks::spawn_blocking;
use crate::dataplane::clients::Registry;
use crate::dataplane::limits::config::Limits;
use crate::dataplane::networks::{Networks, Roster};
use batch::Batch;
pub(crate) use batch::LastSeen;
pub(crate) use budget::Budget;
pub(crate) use handover::Handover;
pub(crate) use holdings::Owner;
use holdings::Standing;
use store::{Names, Store, StoreError};
pub(crate) use wire::Wire;

/// How often the budget is checked, and so how far the node can overshoot it.
const BUDGET_INTERVAL: Duration = Duration::from_secs(1);

/// The sockets are measured between flushes if the new payload, multiplied by this factor, would spend the budget.
const OVERHEAD_FACTOR: u64 = 8;

/// The meters are read once per this many checks, which updates the metrics.
const CHECKS_PER_READING: u32 = 5;

/// How often the batch is written. A crash loses at most this much.
const FLUSH_INTERVAL: Duration = Duration::from_secs(30);

/// Old records are deleted once per this many flushes.
const FLUSHES_PER_PRUNING: u32 = 120;

/// The database, while it can be used.
#[derive(Debug, Default)]
struct Database {
    store: Option<Arc<Store>>,
    /// Whether this process has opened it before.
    was_opened: bool,
    /// The rosters that were last applied to its records.
    named_by: Rosters,
}

/// The rosters of all networks at one moment, each with its network's key.
#[derive(Debug, Default)]
struct Rosters(Vec<(String, Arc<Roster>)>);

impl Rosters {
    /// The current rosters, if they differ from these.
    fn changed(&self, networks: &Networks) -> Option<Self> {
        let all = networks.all();
        let now = all.iter().flat_map(|network| network.rosters().into_iter().map(|roster| (network.key.clone(), roster)));
        let now = Vec::from_iter(now);
        let is_same = now.len() == self.0.len() && now.iter().zip(&self.0).all(|(a, b)| a.0 == b.0 && Arc::ptr_eq(&a.1, &b.1));
        (!is_same).then_some(Self(now))
    }
}

#[derive(Debug)]
pub(crate) struct Usage {
    file: PathBuf,
    networks: Arc<Networks>,
    owner: Owner,
    wire: Wire,
    pub(crate) budget: Budget,
    retention_days: AtomicU32,
    /// The first day that the last pruning has kept.
    first_day_kept: AtomicU32,
    /// Locked after `database`, and never across I/O.
    batch: Mutex<Batch>,
    database: Mutex<Database>,
    /// The rosters from which the meters have their names.
    metered_by: Mutex<Rosters>,
    /// Changed only while `database` is locked, and never locked across I/O.
    holdings: Mutex<Holdings>,
    standing: Mutex<Standing>,
    /// The IDs of the fleet's current nodes.
    members: Mutex<BTreeSet<u64>>,
    copy_wanted: Notify,
    /// Why the last flush failed.
    failure: Mutex<Option<String>>,
}

impl Usage {
    pub(crate) fn new(data_dir: &Path, limits: &Limits, clients: Arc<Registry>, owner: Owner, wire: Wire) -> Arc<Self> {
        Arc::new(Self {
            file: data_dir.join(store::FILE),
            networks: Arc::clone(clients.networks()),
            owner,
            wire,
            budget: Budget::new(limits, clients, wall_clock()),
            retention_days: AtomicU32::new(limits.usage_retention_days),
            first_day_kept: AtomicU32::new(0),
            batch: Mutex::default(),
            database: Mutex::default(),
            metered_by: Mutex::default(),
            holdings: Mutex::default(),
            standing: Mutex::default(),
            members: Mutex::default(),
            copy_wanted: Notify::new(),
            failure: Mutex::default(),
        })
    }

    pub(crate) fn reload(&self, limits: &Limits) {
        self.retention_days.store(limits.usage_retention_days, Ordering::Relaxed);
        self.budget.reload(limits, wall_clock());
    }

    /// The warnings for operators.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let failure = self.failure.lock().clone();
        let failure = failure.map(|why| {
            format!("usage is not being saved, and a restart would lose it: {why}. Check the disk and its free space")
        });
        let damaged = store::damaged_copy(&self.file);
        let reset = damaged.exists().then(|| {
            let file = damaged.display();
            format!(
                "the usage database was damaged or deleted, so reports and the budget lack what no other node has a copy of: delete {file} to confirm"
            )
        });
        let unmeasured = self.wire.failure().filter(|_| self.budget.status(wall_clock()).limit_bytes > 0).map(|why| {
            format!(
                "failed to read the socket counters ({why}), so the egress budget lacks TCP overhead: allow netlink and /proc"
            )
        });
        failure.into_iter().chain(reset).chain(unmeasured).collect()
    }

    /// Reads the meters, checks the budget and writes the database until cancelled, and then once more.
    pub(crate) async fn run(self: Arc<Self>, cancel: CancellationToken) {
        let checks = async {
            let mut ticks = interval_at(Instant::now() + BUDGET_INTERVAL, BUDGET_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for check in (1..=CHECKS_PER_READING).cycle() {
                ticks.tick().await;
                self.count_egress(wall_clock());
                let budget = self.budget.status(wall_clock());
                if (1..self.wire.unmeasured().saturating_mul(OVERHEAD_FACTOR))
                    .contains(&budget.limit_bytes.saturating_sub(budget.used_bytes))
                {
                    self.in_background(|usage| usage.measure_egress(wall_clock())).await;
                }
                self.follow_rosters();
                if check == CHECKS_PER_READING {
                    self.read_meters(wall_clock());
                }
            }
        };
        let flushes = async {
            let mut ticks = interval(FLUSH_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for flush in (1..=FLUSHES_PER_PRUNING).cycle() {
                ticks.tick().await;
                self.in_background(move |usage| {
                    let store = usage.flush(wall_clock());
                    if let (Ok(store), FLUSHES_PER_PRUNING) = (store, flush) {
                        usage.prune(&store, wall_clock());
                    }
                })
                .await;
            }
        };
        cancel.run_until_cancelled(futures::future::join3(checks, flushes, self.wire.follow())).await;
        self.in_background(|usage| {
            drop(usage.flush(wall_clock()));
            let store = usage.database.lock().store.take();
            if let Some(Err(error)) = store.map(|store| store.close_connections(store::STOPPED)) {
                tracing::warn!(%error, "failed to close the usage database");
            }
        })
        .await;
    }

    async fn in_background(self: &Arc<Self>, work: impl FnOnce(&Self) + Send + 'static) {
        let usage = Arc::clone(self);
        // A panic is reported where it happens.
        drop(spawn_blocking(move || work(&usage)).await);
    }

    /// Brings the budget up to date.
    fn count_egress(&self, now: SystemTime) {
        self.budget.count(self.wire.total(), now);
    }

    /// As [`Self::count_egress`], with the current counters of the kernel. Blocks.
    fn measure_egress(&self, now: SystemTime) {
        self.networks.update_meters();
        self.wire.measure();
        self.count_egress(now);
    }

    /// After a change of the rosters, records the traffic so far under the old names.
    pub(crate) fn follow_rosters(&self) {
        let mut metered_by = self.metered_by.lock();
        if let Some(rosters) = metered_by.changed(&self.networks) {
            *metered_by = rosters;
            self.read_meters(wall_clock());
            // A concurrent reading takes the meters out of their list, so exclude it.
            let _batch = self.batch.lock();
            self.networks.refresh_names();
        }
    }

    /// Asks for the copies on other nodes to be updated.
    pub(crate) fn copy_soon(&self) {
        self.copy_wanted.notify_one();
    }

    fn describe(&self, error: &StoreError) -> String {
        format!("{}: {error}", self.file.display())
    }

    /// Returns the store, and opens it if necessary. Blocks.
    fn store(&self) -> Result<Arc<Store>, String> {
        self.open(&mut self.database.lock()).map_err(|error| self.describe(&error))
    }

    fn read_meters(&self, now: SystemTime) {
        let (mut batch, today) = (self.batch.lock(), day_of(now));
        self.networks.read_meters(|meter, reading| batch.add(today, meter, reading));
    }

    /// Writes all that has been counted, and returns the store. After a failure the counts stay in memory. Blocks.
    fn flush(&self, now: SystemTime) -> Result<Arc<Store>, String> {
        let mut database = self.database.lock();
        self.measure_egress(now);
        self.follow_rosters();
        self.read_meters(now);
        let mut batch = std::mem::take(&mut *self.batch.lock());
        batch.add_egress(self.budget.take_unsaved());
        let flushed = self.write(&mut database, &batch).map_err(|error| self.describe(&error));
        if flushed.is_err() {
            // redb must be opened again after an I/O error.
            database.store = None;
            self.batch.lock().put_back(batch);
        }
        *self.failure.lock() = flushed.as_ref().err().cloned();
        flushed
    }

    fn write(&self, database: &mut Database, batch: &Batch) -> Result<Arc<Store>, StoreError> {
        let store = self.open(database)?;
        let now_us = wall_clock_us();
        let holdings = self.next_holdings(&store, batch, now_us)?;
        if let Some(rosters) = database.named_by.changed(&self.networks) {
            let names = Names::new(self.networks.all());
            store.rename(&names, now_us)?;
            holdings.copies.keys().try_for_each(|id| store.copy(*id).rename(&names, now_us))?;
            database.named_by = rosters;
        }
        store.write(batch, &holdings, now_us)?;
        *self.holdings.lock() = holdings;
        Ok(store)
    }

    fn open(&self, database: &mut Database) -> Result<Arc<Store>, StoreError> {
        if let Some(store) = &database.store {
            return Ok(Arc::clone(store));
        }
        let store = Store::open(&self.file, wall_clock_us())?;
        self.load_holdings(&store)?;
        if !database.was_opened {
            store.close_connections(store::CRASHED)?;
            self.budget.restore(store.egress()?, wall_clock());
            database.was_opened = true;
        }
        Ok(Arc::clone(database.store.insert(Arc::new(store))))
    }

    fn prune(&self, store: &Store, now: SystemTime) {
        let prune = || {
            let mut days = store.days()?;
            days.extend(store.egress()?.days.keys());
            for id in self.holdings().copies.keys() {
                days.append(&mut store.copy(*id).days()?);
            }
            let first_day = first_day_kept(&days, self.retention_days.load(Ordering::Relaxed), day_of(now));
            self.first_day_kept.store(first_day, Ordering::Relaxed);
            store.prune(first_day)?;
            self.prune_copies(store, first_day)
        };
        if let Err(error) = prune() {
            tracing::warn!(%error, "failed to delete old usage records; retrying in an hour");
        }
    }

    /// Visits the traffic of each client on these days, up to this moment. Blocks.
    pub(crate) fn visit_rows(&self, days: RangeInclusive<u32>, mut visit: impl FnMut(UsageRow)) -> Result<(), String> {
        let visit = &mut |row| visit(UsageRow { node: self.owner.name.clone(), ..row });
        self.flush(wall_clock())?.visit_rows(days, visit).map_err(|error| self.describe(&error))?;
        // Usage that a report has shown should survive the loss of this node.
        self.copy_soon();
        Ok(())
    }

    /// Where, when and why `key` last disconnected, from this node or from one that has left. Blocks.
    pub(crate) fn last_seen(&self, key: &NodePublic) -> Option<(String, LastSeen)> {
        // Held so that no batch is between memory and the database.
        let database = self.database.lock();
        self.read_meters(wall_clock());
        let unsaved = self.batch.lock().last_seen(key).map(|seen| (self.owner.name.clone(), seen));
        let histories = database.store.iter().flat_map(|store| self.histories(store));
        let saved = histories.filter_map(|(node, store)| Some((node, store.last_seen(key).ok()??)));
        saved.chain(unsaved).max_by_key(|(_, seen)| seen.at_us)
    }

    /// As [`Self::last_seen`], for each client whose last name `matches`. Blocks.
    pub(crate) fn named(&self, matches: impl Fn(&str) -> bool) -> Vec<(String, LastSeen)> {
        let mut found = Vec::new();
        for (node, store) in self.flush(wall_clock()).iter().flat_map(|store| self.histories(store)) {
            found.extend(store.named(&matches).unwrap_or_default().into_iter().map(|seen| (node.clone(), seen)));
        }
        found
    }

    /// Measures the egress, and returns the state of the budget. Blocks.
    pub(crate) fn budget_now(&self, now: SystemTime) -> networks::Budget {
        self.measure_egress(now);
        self.copy_soon();
        self.budget.status(now)
    }
}

/// The first day of a history that covers `today` and the `count` days before it, and also that many of the `recorded` days.
///
/// The recorded days bound what a wrong clock can delete: however far it jumps ahead, it adds only one of them.
fn first_day_kept(recorded: &BTreeSet<u32>, count: u32, today: u32) -> u32 {
    recorded.iter().nth_back(count as usize).map_or(0, |day| today.saturating_sub(count).min(*day))
}

#[cfg(test)]
mod tests;

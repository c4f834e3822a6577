//! Records what the meters of [`Networks`] count, and enforces the node's egress budget (`usage.md`).
//!
//! Counts go from the meters into a [`Batch`] in memory, and from there into the node's own [`Store`].

mod batch;
mod budget;
pub(crate) mod report;
mod store;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod synthetic;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use causeway_proto::key::NodePublic;
use causeway_rpc::report::day_of;
use causeway_rpc::wire::networks::{self, UsageRow};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at};
use tokio_util::sync::CancellationToken;

use crate::base::lifecycle::clock::{wall_clock, wall_clock_us};
use crate::dataplane::clients::Registry;
use crate::dataplane::forward::Accounting;
use crate::dataplane::limits::config::Limits;
use crate::dataplane::networks::{Networks, Roster};
use batch::Batch;
pub(crate) use batch::LastSeen;
pub(crate) use budget::Budget;
use store::{Store, StoreError};

/// How often the budget is checked, and so how far the node can overshoot it.
const BUDGET_INTERVAL: Duration = Duration::from_secs(1);

/// The meters are read at every so many checks, which updates the metrics.
const CHECKS_PER_READING: u32 = 5;

/// How often the batch is written. A crash loses at most this much.
const FLUSH_INTERVAL: Duration = Duration::from_secs(30);

/// Old records are deleted at every so many flushes, and so never before a clock that was wrong at boot has been set.
const FLUSHES_PER_PRUNING: u32 = 120;

/// The database, while it can be used.
#[derive(Debug, Default)]
struct Database {
    store: Option<Arc<Store>>,
    /// Whether this process has opened it before.
    was_opened: bool,
    /// The rosters by which its records were last named.
    named_by: Vec<Arc<Roster>>,
}

#[derive(Debug)]
pub(crate) struct Usage {
    file: PathBuf,
    networks: Arc<Networks>,
    accounting: Arc<Accounting>,
    pub(crate) budget: Budget,
    retention_days: AtomicU32,
    /// Locked after `database`, and never across I/O.
    batch: Mutex<Batch>,
    database: Mutex<Database>,
    /// Why the last flush failed.
    failure: Mutex<Option<String>>,
}

impl Usage {
    pub(crate) fn new(data_dir: &Path, limits: &Limits, clients: Arc<Registry>, accounting: Arc<Accounting>) -> Arc<Self> {
        Arc::new(Self {
            file: data_dir.join(store::FILE),
            networks: Arc::clone(clients.networks()),
            accounting,
            budget: Budget::new(limits, clients, wall_clock()),
            retention_days: AtomicU32::new(limits.usage_retention_days),
            batch: Mutex::default(),
            database: Mutex::default(),
            failure: Mutex::default(),
        })
    }

    pub(crate) fn reload(&self, limits: &Limits) {
        self.retention_days.store(limits.usage_retention_days, Ordering::Relaxed);
        self.budget.reload(limits, wall_clock());
    }

    /// What operators should know.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let failure = self.failure.lock().clone();
        let failure = failure.map(|why| format!("usage is not being saved, and a restart would lose it: {why}"));
        let damaged = store::damaged_copy(&self.file);
        let reset = damaged.exists().then(|| {
            let file = damaged.display();
            format!(
                "the usage database was damaged, so usage and the egress budget restarted from zero: delete {file} to confirm"
            )
        });
        failure.into_iter().chain(reset).collect()
    }

    /// Reads the meters, checks the budget and writes the database until cancelled, and then once more.
    pub(crate) async fn run(self: Arc<Self>, cancel: CancellationToken) {
        let checks = async {
            let mut ticks = interval_at(Instant::now() + BUDGET_INTERVAL, BUDGET_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for check in (1..=CHECKS_PER_READING).cycle() {
                ticks.tick().await;
                self.count_egress(wall_clock());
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
        cancel.run_until_cancelled(futures::future::join(checks, flushes)).await;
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
        drop(tokio::task::spawn_blocking(move || work(&usage)).await);
    }

    /// Brings the budget up to date.
    fn count_egress(&self, now: SystemTime) {
        let derp: u64 = self.accounting.totals().delivered_bytes.iter().sum();
        let egress = self.networks.egress();
        self.budget.count(derp.saturating_sub(egress.probe_bytes()) + egress.bytes(), now);
    }

    fn read_meters(&self, now: SystemTime) {
        let (mut batch, today) = (self.batch.lock(), day_of(now));
        self.networks.read_meters(|meter, reading| batch.add(today, meter, reading));
    }

    /// Writes all that has been counted, and returns the store. After a failure the counts stay in memory. Blocks.
    fn flush(&self, now: SystemTime) -> Result<Arc<Store>, String> {
        let mut database = self.database.lock();
        self.networks.update_meters();
        self.count_egress(now);
        self.read_meters(now);
        let mut batch = std::mem::take(&mut *self.batch.lock());
        batch.add_egress(self.budget.take_unsaved());
        let flushed = self.write(&mut database, &batch).map_err(|error| format!("{}: {error}", self.file.display()));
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
        let rosters: Vec<_> = self.networks.all().iter().flat_map(|network| network.rosters()).collect();
        let is_same = |(a, b): (&Arc<Roster>, &Arc<Roster>)| Arc::ptr_eq(a, b);
        if rosters.len() != database.named_by.len() || !rosters.iter().zip(&database.named_by).all(is_same) {
            store.rename(&self.networks)?;
            database.named_by = rosters;
        }
        if !batch.is_empty() || self.networks.has_connections() {
            store.write(batch, wall_clock_us())?;
        }
        Ok(store)
    }

    fn open(&self, database: &mut Database) -> Result<Arc<Store>, StoreError> {
        if let Some(store) = &database.store {
            return Ok(Arc::clone(store));
        }
        let store = Store::open(&self.file, wall_clock_us())?;
        if !database.was_opened {
            store.close_connections(store::CRASHED)?;
            self.budget.restore(store.egress()?, wall_clock());
            database.was_opened = true;
        }
        Ok(Arc::clone(database.store.insert(Arc::new(store))))
    }

    fn prune(&self, store: &Store, now: SystemTime) {
        let first_day = day_of(now).saturating_sub(self.retention_days.load(Ordering::Relaxed));
        if let Err(error) = store.prune(first_day) {
            tracing::warn!(%error, "failed to delete old usage records; retrying in an hour");
        }
    }

    /// The traffic of each client on these days, up to this moment. Blocks.
    pub(crate) fn rows(&self, days: RangeInclusive<u32>) -> Result<Vec<UsageRow>, String> {
        self.flush(wall_clock())?.rows(days).map_err(|error| format!("{}: {error}", self.file.display()))
    }

    /// When and why `key` last disconnected from this node, if that is known. Blocks.
    pub(crate) fn last_seen(&self, key: &NodePublic) -> Option<LastSeen> {
        // Held so that no batch is between memory and the database.
        let database = self.database.lock();
        self.read_meters(wall_clock());
        let unsaved = self.batch.lock().last_seen(key);
        unsaved.or_else(|| database.store.as_ref()?.last_seen(key).ok()?)
    }

    pub(crate) fn budget_now(&self, now: SystemTime) -> networks::Budget {
        self.count_egress(now);
        self.budget.status(now)
    }
}

#[cfg(test)]
mod tests;

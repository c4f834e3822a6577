//! Writes a usage history without waiting for it, for tests and benchmarks.

use std::path::Path;
use std::sync::Arc;

use causeway_proto::key::NodePublic;
use causeway_rpc::report::day_of;

use super::batch::Batch;
use super::store::{FILE, Store};
use crate::base::lifecycle::clock::{wall_clock, wall_clock_us};
use crate::dataplane::networks::{Client, Networks, Reading};

/// Records that each of `keys` sent and received `bytes` in the default network, on each of the last `days` days.
///
/// # Errors
/// The database in `data_dir` cannot be written, for example because a node is using it.
pub fn write_usage(data_dir: &Path, keys: &[NodePublic], days: u32, bytes: u64) -> anyhow::Result<()> {
    let (store, networks, today) =
        (Store::open(&data_dir.join(FILE), wall_clock_us())?, Networks::default(), day_of(wall_clock()));
    let meters: Vec<_> =
        keys.iter().map(|key| networks.meter(Arc::clone(networks.default_network()), Client::Derp(*key))).collect();
    for day in today + 1 - days..=today {
        let mut batch = Batch::default();
        meters.iter().for_each(|meter| batch.add(day, meter, Reading { bytes: [bytes; 2], ..Reading::default() }));
        store.write(&batch, &store.holdings()?, wall_clock_us())?;
    }
    Ok(())
}

//! Samples this node's traffic, and keeps the recent samples of the whole fleet.

mod history;
mod sharing;

use std::time::Duration;

use causeway_rpc::wire::monitor::TrafficSample;
use tokio::time::{Instant, sleep};

pub(super) use self::history::History;
use self::history::{PERIOD_US, nearest_period};
use super::Monitor;
use crate::base::lifecycle::clock::wall_clock_us;
use crate::dataplane::forward::accounting::Neighbour;

impl Monitor {
    pub(super) async fn sample_traffic(&self) {
        let (mut before, mut since) = (self.totals(), Instant::now());
        loop {
            let at_us = nearest_period(wall_clock_us()) + PERIOD_US;
            sleep(Duration::from_micros(at_us.saturating_sub(wall_clock_us()))).await;
            let (totals, now) = (self.totals(), Instant::now());
            let [in_bytes_per_second, out_bytes_per_second, mesh_bytes_per_second, packets_per_second, drops_per_second] =
                std::array::from_fn(|index| totals[index].saturating_sub(before[index]) as f64 / (now - since).as_secs_f64());
            self.traffic.push(TrafficSample {
                at_us,
                clients: self.registry.key_count() as u64,
                in_bytes_per_second,
                out_bytes_per_second,
                mesh_bytes_per_second,
                packets_per_second,
                drops_per_second,
            });
            self.baselines.expire();
            (before, since) = (totals, now);
        }
    }

    /// The counters from which a sample's rates are computed, in the order of its fields. Probe traffic is excluded.
    fn totals(&self) -> [u64; 5] {
        let (totals, probe_bytes) = (self.accounting.totals(), self.registry.networks().egress().probe_bytes());
        [
            totals.accepted_bytes[Neighbour::Client as usize].saturating_sub(probe_bytes),
            totals.delivered_bytes[Neighbour::Client as usize],
            totals.delivered_bytes[Neighbour::Node as usize].saturating_sub(probe_bytes),
            totals.delivered[Neighbour::Client as usize].saturating_sub(self.router.probe_packets()),
            totals.drops().map(|(_, dropped)| dropped.packets()).sum(),
        ]
    }
}

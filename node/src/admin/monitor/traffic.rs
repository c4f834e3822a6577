//! This node's recent traffic, and the sum over several nodes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use causeway_rpc::wire::monitor::{Fleet, TrafficSample};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Monitor;
use crate::base::lifecycle::clock::wall_clock_us;
use crate::dataplane::forward::accounting::Neighbour;

/// All nodes take their samples at multiples of this on the wall clock, so that they can be added.
const PERIOD_US: u64 = 2_000_000;
/// Five minutes.
const SAMPLES_MAX: usize = 150;
/// After this long, every node has taken a sample that was due.
const SETTLED_US: u64 = 500_000;

#[derive(Debug, Default)]
pub(super) struct History(Mutex<VecDeque<TrafficSample>>);

impl History {
    pub(super) fn latest(&self) -> TrafficSample {
        self.0.lock().back().copied().unwrap_or_default()
    }

    pub(super) fn all(&self) -> Vec<TrafficSample> {
        self.0.lock().iter().copied().collect()
    }

    fn push(&self, sample: TrafficSample) {
        let mut samples = self.0.lock();
        // The clock may have been set back.
        samples.retain(|earlier| earlier.at_us < sample.at_us);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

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

    /// The counters behind the rates of a sample, in their order, without probes.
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

const fn nearest_period(time_us: u64) -> u64 {
    time_us.saturating_add(PERIOD_US / 2) / PERIOD_US * PERIOD_US
}

/// Adds the histories that nodes sent when asked at `now_us`. A node's wrong clock is corrected by the time in its answer.
pub(super) fn sum<'a>(answers: impl Iterator<Item = &'a Fleet>, now_us: u64) -> Vec<TrafficSample> {
    let mut sums = BTreeMap::<u64, TrafficSample>::new();
    let recent = now_us.saturating_sub(PERIOD_US * SAMPLES_MAX as u64)..now_us.saturating_sub(SETTLED_US);
    for answer in answers {
        for sample in &answer.history {
            let at_us = nearest_period(sample.at_us.saturating_add(now_us).saturating_sub(answer.at_us));
            if recent.contains(&at_us) {
                let sum = sums.entry(at_us).or_insert(TrafficSample { at_us, ..TrafficSample::default() });
                sum.clients = sum.clients.saturating_add(sample.clients);
                sum.in_bytes_per_second += sample.in_bytes_per_second;
                sum.out_bytes_per_second += sample.out_bytes_per_second;
                sum.mesh_bytes_per_second += sample.mesh_bytes_per_second;
                sum.packets_per_second += sample.packets_per_second;
                sum.drops_per_second += sample.drops_per_second;
            }
        }
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn answer(at_us: u64, seconds: &[u64]) -> Fleet {
        let sample = |second: &u64| TrafficSample { at_us: second * SECOND, clients: 1, ..TrafficSample::default() };
        Fleet { at_us, history: seconds.iter().map(sample).collect(), ..Fleet::default() }
    }

    #[test]
    fn histories_add_up_despite_a_wrong_clock_and_a_sample_that_is_not_taken_yet() {
        let now = 1_004 * SECOND + 1_000;
        let answers = [answer(now, &[1_000, 1_002, 1_004]), answer(now + 3_600 * SECOND, &[4_600, 4_602])];
        let sums: Vec<_> = sum(answers.iter(), now).iter().map(|sum| (sum.at_us / SECOND, sum.clients)).collect();
        assert_eq!(sums, [(1_000, 2), (1_002, 2)]);
    }

    #[test]
    fn the_history_is_bounded() {
        let history = History::default();
        (0..400).for_each(|at_us| history.push(TrafficSample { at_us, ..TrafficSample::default() }));
        assert_eq!((history.all().len(), history.latest().at_us), (SAMPLES_MAX, 399));
    }
}

//! The last five minutes of every node's traffic, including nodes that have since died, restarted or left.

use std::collections::BTreeMap;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::monitor::TrafficSample;
use parking_lot::Mutex;
use tokio::sync::watch;

/// All nodes take their samples at multiples of this period on the wall clock, so that they can be added.
pub(super) const PERIOD_US: u64 = 2_000_000;
/// The most samples per node, which cover five minutes.
const SAMPLES_MAX: u64 = 150;
/// Samples younger than this are left out of the fleet's sum, because some nodes may not have taken theirs yet.
const SETTLED_US: u64 = 500_000;
/// The most nodes whose samples are kept. This leaves room for replacing every node of the largest fleet within the five minutes.
const NODES_MAX: usize = 512;

#[derive(Debug)]
pub(in crate::admin::monitor) struct History {
    own: NodeId,
    /// The samples by node, and then by their time on this node's clock.
    samples: Mutex<BTreeMap<NodeId, BTreeMap<u64, TrafficSample>>>,
    latest: watch::Sender<Latest>,
}

/// What this process has sampled.
#[derive(Debug, Default)]
pub(super) struct Latest {
    sample: TrafficSample,
    /// How many samples had clients or traffic. An idle node sends nothing to its peers.
    pub(super) busy_samples: u64,
}

impl History {
    pub(in crate::admin::monitor) fn new(own: NodeId) -> Self {
        Self { own, samples: Mutex::default(), latest: watch::Sender::default() }
    }

    /// This node's latest sample.
    pub(in crate::admin::monitor) fn latest(&self) -> TrafficSample {
        self.latest.borrow().sample
    }

    /// The samples of `node`, oldest first.
    pub(super) fn of(&self, node: NodeId) -> Vec<TrafficSample> {
        self.samples.lock().get(&node).into_iter().flat_map(BTreeMap::values).copied().collect()
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.samples.lock().keys().copied().collect()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Latest> {
        self.latest.subscribe()
    }

    /// Adds a sample that this node has just taken, and removes those that have expired.
    pub(super) fn push(&self, sample: TrafficSample) {
        {
            let mut samples = self.samples.lock();
            samples.entry(self.own).or_default().insert(sample.at_us, sample);
            for (node, of_node) in samples.iter_mut() {
                // Also drop samples from the future, because the clock may have been set back. A peer may be one sample ahead.
                let newest = if *node == self.own { sample.at_us } else { sample.at_us.saturating_add(PERIOD_US) };
                of_node.retain(|at_us, _| (oldest(sample.at_us)..=newest).contains(at_us));
            }
            samples.retain(|_, of_node| !of_node.is_empty());
        }
        let is_busy = sample != TrafficSample { at_us: sample.at_us, ..TrafficSample::default() };
        self.latest.send_modify(|latest| *latest = Latest { sample, busy_samples: latest.busy_samples + u64::from(is_busy) });
    }

    /// Adds samples of `node` that a peer has sent, without replacing known ones.
    ///
    /// Their times are shifted from the peer's clock, which read `their_now_us`, to this node's, which read `now_us`.
    pub(super) fn merge(&self, node: NodeId, received: &[TrafficSample], their_now_us: u64, now_us: u64) {
        let mut samples = self.samples.lock();
        if samples.len() >= NODES_MAX && !samples.contains_key(&node) {
            return;
        }
        for sample in received {
            let at_us = nearest_period(sample.at_us.saturating_add(now_us).saturating_sub(their_now_us));
            if (oldest(now_us)..=nearest_period(now_us)).contains(&at_us) {
                samples.entry(node).or_default().entry(at_us).or_insert(TrafficSample { at_us, ..*sample });
            }
        }
    }

    /// The traffic of the whole fleet, oldest first.
    pub(in crate::admin::monitor) fn sum(&self, now_us: u64) -> Vec<TrafficSample> {
        let mut sums = BTreeMap::<u64, TrafficSample>::new();
        let recent = oldest(now_us)..now_us.saturating_sub(SETTLED_US);
        for sample in self.samples.lock().values().flat_map(BTreeMap::values).filter(|sample| recent.contains(&sample.at_us)) {
            let sum = sums.entry(sample.at_us).or_insert(TrafficSample { at_us: sample.at_us, ..TrafficSample::default() });
            sum.clients = sum.clients.saturating_add(sample.clients);
            sum.in_bytes_per_second += sample.in_bytes_per_second;
            sum.out_bytes_per_second += sample.out_bytes_per_second;
            sum.mesh_bytes_per_second += sample.mesh_bytes_per_second;
            sum.packets_per_second += sample.packets_per_second;
            sum.drops_per_second += sample.drops_per_second;
        }
        sums.into_values().collect()
    }
}

pub(super) const fn nearest_period(time_us: u64) -> u64 {
    time_us.saturating_add(PERIOD_US / 2) / PERIOD_US * PERIOD_US
}

/// The time of the oldest sample that is kept at `now_us`.
const fn oldest(now_us: u64) -> u64 {
    nearest_period(now_us).saturating_sub(PERIOD_US * (SAMPLES_MAX - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const OWN: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn sample(second: u64, clients: u64) -> TrafficSample {
        TrafficSample { at_us: second * SECOND, clients, ..TrafficSample::default() }
    }

    fn clients_at(history: &History, now_us: u64) -> Vec<(u64, u64)> {
        history.sum(now_us).iter().map(|sum| (sum.at_us / SECOND, sum.clients)).collect()
    }

    #[test]
    fn histories_add_up_despite_a_wrong_clock_and_a_sample_that_is_not_taken_yet() {
        let (history, now) = (History::new(OWN), 1_004 * SECOND + 1_000);
        for second in [1_000, 1_002, 1_004] {
            history.push(sample(second, 1));
        }
        history.merge(PEER, &[sample(4_600, 1), sample(4_602, 1)], now + 3_600 * SECOND, now);
        assert_eq!(clients_at(&history, now), [(1_000, 2), (1_002, 2)]);
    }

    #[test]
    fn a_sample_counts_once_however_often_it_arrives() {
        let (history, now) = (History::new(OWN), 1_005 * SECOND);
        history.merge(PEER, &[sample(1_000, 3), sample(1_002, 3)], now, now);
        history.merge(PEER, &[sample(1_002, 0), sample(1_004, 1)], now, now);
        assert_eq!(clients_at(&history, now), [(1_000, 3), (1_002, 3), (1_004, 1)]);
    }

    #[test]
    fn the_history_is_bounded() {
        let history = History::new(OWN);
        let endless: Vec<_> = (0..1_000).map(|index| sample(index * 2, 1)).collect();
        for node in 2..1_000 {
            history.merge(NodeId(node), &endless, 1_000 * SECOND, 1_000 * SECOND);
        }
        assert_eq!((history.nodes().len(), history.of(PEER).len() as u64), (NODES_MAX, SAMPLES_MAX));
        for index in 650..900 {
            history.push(sample(index * 2, 1));
        }
        assert_eq!(history.nodes(), [OWN]);
        assert_eq!((history.of(OWN).len() as u64, history.latest().at_us), (SAMPLES_MAX, 1_798 * SECOND));
    }

    #[test]
    fn a_clock_that_is_set_back_leaves_no_samples_in_the_future() {
        let history = History::new(OWN);
        history.push(sample(1_000, 1));
        history.merge(PEER, &[sample(1_000, 1)], 1_000 * SECOND, 1_000 * SECOND);
        history.push(sample(900, 5));
        assert_eq!(clients_at(&history, 1_001 * SECOND), [(900, 5)]);
    }

    #[test]
    fn only_a_sample_with_clients_or_traffic_is_announced() {
        let history = History::new(OWN);
        let latest = history.subscribe();
        history.push(sample(1_000, 0));
        assert_eq!(latest.borrow().busy_samples, 0);
        history.push(sample(1_002, 1));
        assert_eq!(latest.borrow().busy_samples, 1);
    }
}

//! Probes each target when it is due, and publishes the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::ProbeTarget;
use causeway_proto::id::NodeId;
use causeway_rpc::wire::{monitor, peer};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::record::Record;
use super::steps::Outcome;
use super::{Prober, targets};
use crate::base::lifecycle::clock::wall_clock_us;

/// How often the targets are compared with the fleet.
const PLAN_INTERVAL: Duration = Duration::from_millis(500);

/// Each interval is shortened by up to this fraction, so that nodes do not probe in lockstep.
const JITTER: f64 = 0.2;

pub(super) struct Schedule {
    prober: Arc<Prober>,
    interval: Duration,
    /// The current targets, and former ones that are down.
    slots: BTreeMap<NodeId, Slot>,
}

struct Slot {
    target: ProbeTarget,
    record: Record,
    /// `None` while a probe runs.
    due: Option<Instant>,
}

impl Schedule {
    /// Creates the schedule, and publishes which nodes have restarted or failed since their last probe, so that the fleet does
    /// not count as healthy before they have been probed.
    pub(super) fn new(prober: Arc<Prober>, interval: Duration) -> Self {
        let mut schedule = Self { prober, interval, slots: BTreeMap::new() };
        schedule.plan();
        schedule.publish();
        schedule
    }

    pub(super) async fn run(mut self) {
        let (mut running, mut finished) = (FuturesUnordered::new(), None);
        loop {
            let all = self.plan();
            if let Some((target, outcome)) = finished {
                self.record(&all, &target, outcome);
            }
            self.publish();
            for slot in self.slots.values_mut().filter(|slot| slot.target.is_open) {
                if slot.due.take_if(|due| *due <= Instant::now()).is_some() {
                    let (prober, target) = (Arc::clone(&self.prober), slot.target.clone());
                    running.push(async move {
                        let outcome = prober.probe(&target).await;
                        (target, outcome)
                    });
                }
            }
            finished = tokio::select! {
                Some(finished) = running.next() => Some(finished),
                () = self.prober.status.tick(PLAN_INTERVAL) => None,
            };
        }
    }

    /// Updates the slots, and returns all nodes. A target that has restarted, reopened or changed its entry is due at once.
    fn plan(&mut self) -> Vec<ProbeTarget> {
        let all = self.prober.status.probe_targets();
        let (chosen, mut before) = (targets::choose(&all, self.prober.status.own()), std::mem::take(&mut self.slots));
        for target in &all {
            let is_chosen = chosen.contains(&target.node);
            let record = match before.remove(&target.node).filter(|_| is_chosen || !target.is_running) {
                Some(slot) if slot.target == *target => {
                    self.slots.insert(target.node, slot);
                    continue;
                }
                Some(Slot { record, target: old, .. }) => {
                    Record { epoch: if old.entry == target.entry { record.epoch } else { 0 }, is_unconfirmed: false, ..record }
                }
                None if is_chosen => {
                    let (passed, epoch) = self.prober.baseline.borrow().of(target.node, &target.entry);
                    Record::expecting(passed, epoch)
                }
                None => continue,
            };
            self.slots.insert(target.node, Slot { target: target.clone(), record, due: Some(Instant::now()) });
        }
        all
    }

    /// Records an outcome, but discards it if the target has stopped, closed or changed meanwhile.
    fn record(&mut self, all: &[ProbeTarget], target: &ProbeTarget, outcome: Outcome) {
        let Some(slot) = self.slots.get_mut(&target.node).filter(|slot| slot.target == *target) else { return };
        let is_known = |node| all.iter().any(|known| known.node == node);
        self.prober
            .baseline
            .send_if_modified(|baseline| baseline.learn((target.node, target.epoch), &target.entry, &outcome.passed, is_known));
        let regular = self.interval.mul_f64(1.0 - JITTER * rand::random::<f64>());
        let early = slot.record.update(outcome, target.epoch, wall_clock_us());
        slot.due = Some(Instant::now() + early.unwrap_or(regular));
    }

    fn publish(&self) {
        let (mut for_status, mut for_console) = (Vec::new(), Vec::new());
        for (node, Slot { target, record: Record { reported, epoch, at_us, .. }, .. }) in &self.slots {
            let peer::FailedCheck { code, detail, .. } = reported.failed.first().cloned().unwrap_or_default();
            // A node's probe of itself is shown only if it probes no other node, as in the health verdict.
            if *epoch == target.epoch
                && *at_us > 0
                && target.is_running
                && target.is_open
                && (*node != self.prober.status.own() || self.slots.len() == 1)
            {
                let rtt_us = reported.rtt.map_or(0, |rtt| rtt.as_micros().try_into().unwrap_or(u32::MAX));
                for_console.push(monitor::Probe { node_id: node.to_string(), at_us: *at_us, code, detail, rtt_us });
            }
            let (passed, failed) = (reported.passed.iter().copied().map(i32::from).collect(), reported.failed.clone());
            // Report a target that is down with epoch 0, but keep its record: if the same process returns, it was only cut off,
            // and the outcome holds again.
            let epoch = if target.is_running { *epoch } else { 0 };
            for_status.push(peer::Probe { node_id: node.0, epoch, passed, failed });
        }
        self.prober.status.set_probes(for_status);
        *self.prober.latest.lock() = for_console;
    }
}

//! Checks other nodes as a client would, and publishes the results for `cluster status` and the console (`prober.md`).

pub(crate) mod config;
mod metrics;
mod record;
mod releases;
mod steps;
mod targets;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::{ClientBuilder, NodePrivate};
use causeway_control::{Handles, Status};
use causeway_proto::derpmap::DerpMap;
use causeway_rpc::wire::{monitor, peer};
use futures::FutureExt;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::base::lifecycle::clock::wall_clock_us;
use crate::ingress::derp::prober_keys::ProberKeys;
use crate::server::protocol::context::NodeContext;
use config::ProberSettings;
use metrics::ProbeMetrics;
use record::Record;
use releases::Releases;
use steps::Steps;
use targets::{Process, Target};

/// Up to this share is added to each interval, so that nodes do not probe in step.
const JITTER: f64 = 0.2;

/// This node's latest probes of other nodes. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Probes(Arc<Mutex<Vec<monitor::Probe>>>);

impl Probes {
    pub(crate) fn latest(&self) -> Vec<monitor::Probe> {
        self.0.lock().clone()
    }
}

/// Registers the keys by which the DERP listener recognises probers, and starts probing unless that is off.
pub(crate) fn start(settings: Option<&ProberSettings>, control: &Handles, node: &NodeContext) -> Probes {
    let keys = ProberKeys { mesh_keys: control.mesh_keys.clone(), tls: Arc::clone(&control.mesh_tls) };
    let (probes, metrics) = (Probes::default(), ProbeMetrics::default());
    node.handles.register(keys.clone());
    node.exporter.add(|registry| metrics.register(registry));
    let Some(settings) = settings else { return probes };

    let mut client = ClientBuilder::new(NodePrivate::generate()).preferred(false).prober(true);
    if let Some(trust) = &settings.trust {
        client = client.trust(trust.clone());
    }
    let prober = Prober {
        status: control.status.clone(),
        map: control.derp_map.clone(),
        releases: Releases::new(control.status.own(), control.peers.clone()),
        steps: Steps { client, keys, router: Arc::clone(&node.router) },
        records: BTreeMap::new(),
        probes: probes.clone(),
        metrics,
    };
    let run = node.tasks.cancel.clone().run_until_cancelled_owned(prober.run(settings.interval));
    node.tasks.spawn_on(&node.control, run.map(drop));
    probes
}

struct Prober {
    status: Status,
    map: watch::Receiver<Option<Arc<DerpMap>>>,
    releases: Releases,
    steps: Steps,
    /// Of the current targets.
    records: BTreeMap<Process, Record>,
    probes: Probes,
    metrics: ProbeMetrics,
}

impl Prober {
    async fn run(mut self, interval: Duration) {
        let after_interval = || Instant::now() + interval.mul_f64(1.0 + JITTER * rand::random::<f64>());
        let mut next_round = after_interval();
        loop {
            let recheck = self.records.values().filter_map(Record::pause).min().map(|pause| Instant::now() + pause);
            let recheck = recheck.filter(|at| *at < next_round);
            sleep_until(recheck.unwrap_or(next_round)).await;
            self.probe(recheck.is_none()).await;
            self.publish();
            if recheck.is_none() {
                next_round = after_interval();
            }
        }
    }

    /// Probes all targets in a full round, and otherwise those that are new or need a recheck.
    async fn probe(&mut self, is_full_round: bool) {
        let map = self.map.borrow().clone();
        let mut targets = map.map(|map| targets::choose(&self.status, &map)).unwrap_or_default();
        self.records.retain(|process, _| targets.iter().any(|target| target.process == *process));
        self.releases.update(targets.iter().flat_map(|target| target.servers.iter().copied()).collect()).await;
        targets.retain(|target| is_full_round || self.records.get(&target.process).is_none_or(|record| record.pause().is_some()));

        let may_log_in = |target: &Target| target.servers.iter().all(|server| self.releases.recognises_probers(server));
        let outcomes = join_all(targets.iter().map(|target| self.steps.run(&target.entry, may_log_in(target)))).await;
        for (target, outcome) in targets.iter().zip(outcomes) {
            tracing::debug!(entry = target.entry.name, ?outcome, "probed a node");
            self.metrics.count(&outcome);
            self.records.entry(target.process).or_default().update(outcome, wall_clock_us());
        }
    }

    fn publish(&self) {
        let reports = self.records.iter().filter_map(|(&Process { node, epoch }, record)| {
            let (outcome, at_us) = record.reported.clone()?;
            let (code, detail) = (outcome.code.map_or("", |code| code.entry().name).to_owned(), outcome.detail);
            let rtt_us = outcome.rtt.map_or(0, |rtt| rtt.as_micros().try_into().unwrap_or(u32::MAX));
            let for_status = peer::Probe { node_id: node.0, epoch, code: code.clone(), detail: detail.clone() };
            Some((for_status, monitor::Probe { node_id: node.to_string(), at_us, code, detail, rtt_us }))
        });
        let (for_status, for_console) = reports.unzip();
        self.status.set_probes(for_status);
        *self.probes.0.lock() = for_console;
    }
}

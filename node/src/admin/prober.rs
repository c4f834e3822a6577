//! Checks this node and others as a client would. The results help to decide whether each node is healthy (`health.md`).

mod addresses;
mod baseline;
pub(crate) mod config;
mod isolated;
mod metrics;
mod own_ports;
mod record;
mod schedule;
mod steps;
mod targets;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::{ClientBuilder, NodePrivate};
use causeway_control::ProbeTarget;
use causeway_control::{Handles, Status};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::Node;
use causeway_proto::id::NodeId;
use causeway_rpc::v1::{NodeSummary, Proof, Verdict};
use causeway_rpc::wire::monitor;
use causeway_rpc::wire::peer::FailedCheck;
use futures::FutureExt;
use futures::future::join4;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::ingress::derp::prober_keys::ProberKeys;
use crate::server::protocol::context::NodeContext;
use baseline::Baseline;
use config::ProberSettings;
use metrics::ProbeMetrics;
use schedule::Schedule;
pub(crate) use steps::Dialled;
use steps::{Outcome, Steps};

/// The time limit of a probe for which an operator waits.
const ON_DEMAND_TIMEOUT: Duration = Duration::from_secs(8);
/// The time limit of a single login attempt, which is shorter because the node is probably dead.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The prober, unless it is off. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Probes(Option<Arc<Prober>>);

impl Probes {
    pub(crate) fn latest(&self) -> Vec<monitor::Probe> {
        self.0.as_ref().map(|prober| prober.latest.lock().clone()).unwrap_or_default()
    }

    /// Probes `other` at once, before it takes over the clients of `own`. Returns whether it fails a check that matters: one that
    /// it used to pass, or one that `own` passes.
    pub(crate) async fn fails_now(&self, other: &NodeSummary, own: &NodeSummary) -> bool {
        let (Some(prober), Some(record)) = (&self.0, &other.node) else { return false };
        let all = prober.status.probe_targets();
        let Some(target) = all.iter().find(|target| target.node.0 == record.node_id && target.is_open) else { return false };
        if prober.status.is_contradicted_at(target.node) {
            return false;
        }
        let own_has = |wanted| own.proofs().any(|proof| proof == wanted);
        let needs_proof = other.verdict() != Verdict::Verified && own_has(Proof::Tls);
        if !needs_proof && !prober.baseline.borrow().of(target.node, &target.entry).0.contains(&Proof::Tls) {
            return false;
        }
        let matters = |check: &FailedCheck| match check.proof() {
            partial @ (Proof::Ipv4 | Proof::Ipv6 | Proof::TrustedCa) => check.passed_before && own_has(partial),
            proof => proof.is_essential() && (check.passed_before || (needs_proof && own_has(proof))),
        };
        let outcome = timeout(ON_DEMAND_TIMEOUT, prober.probe(target)).await.ok();
        outcome.is_none_or(|outcome| outcome.failed.iter().any(matters))
    }

    /// Whether `node` accepts a login although this node has no connection with it. False if another node might be answering.
    pub(crate) async fn serves_in_isolation(&self, node: NodeId) -> bool {
        let Some(prober) = &self.0 else { return false };
        prober.serves_in_isolation(&prober.status.probe_targets(), node).await
    }

    /// Connects to `entry` and logs in, as a client would. `None` if the prober is off.
    pub(crate) async fn dial(&self, entry: &Node) -> Option<Dialled> {
        Some(self.0.as_ref()?.dial(entry).await)
    }

    /// Calls `update` on the stored origins of the admission URLs that answer for unknown keys with status 200. `update` returns
    /// whether it has changed them.
    pub(crate) fn update_conforming_urls(&self, update: impl FnOnce(&mut BTreeSet<String>) -> bool) {
        if let Some(prober) = &self.0 {
            prober.baseline.send_if_modified(|baseline| update(&mut baseline.conforming_urls));
        }
    }
}

/// Registers the keys by which the DERP listener recognises probers, and starts probing unless that is off.
pub(crate) fn start(settings: Option<&ProberSettings>, data_dir: &Path, control: &Handles, node: &NodeContext) -> Probes {
    let keys = ProberKeys { mesh_keys: control.mesh_keys.clone(), tls: Arc::clone(&control.mesh_tls) };
    let metrics = ProbeMetrics::default();
    node.handles.register(keys.clone());
    node.exporter.add(|registry| metrics.register(registry));
    let Some(settings) = settings else { return Probes(None) };

    let mut client = ClientBuilder::new(NodePrivate::generate()).preferred(false).prober(true);
    if let Some(trust) = &settings.trust {
        client = client.trust(trust.clone());
    }
    let file = data_dir.join(baseline::FILE);
    let (baseline, changes) = watch::channel(Baseline::load(&file));
    let steps = Steps { client, keys, router: Arc::clone(&node.router) };
    let prober = Arc::new(Prober { status: control.status.clone(), steps, baseline, latest: Mutex::default(), metrics });
    if settings.checks_addresses {
        addresses::start(Arc::clone(&prober), settings.interval, node);
    }
    let run = join4(
        Schedule::new(Arc::clone(&prober), settings.interval).run(),
        own_ports::keep_dialling(Arc::clone(&prober)),
        isolated::watch(Arc::clone(&prober)),
        baseline::keep_stored(file, changes),
    );
    node.tasks.spawn_on(&node.control, node.tasks.cancel.clone().run_until_cancelled_owned(run).map(drop));
    Probes(Some(prober))
}

#[derive(Debug)]
struct Prober {
    status: Status,
    steps: Steps,
    baseline: watch::Sender<Baseline>,
    /// The latest results, for the console.
    latest: Mutex<Vec<monitor::Probe>>,
    metrics: ProbeMetrics,
}

impl Prober {
    async fn serves_in_isolation(&self, all: &[ProbeTarget], node: NodeId) -> bool {
        let Some(target) = all.iter().find(|target| target.node == node && !target.is_connected) else { return false };
        targets::is_unambiguous(all, target) && self.dial(&target.entry).await == Dialled::LoggedIn
    }

    async fn dial(&self, entry: &Node) -> Dialled {
        timeout(LOGIN_TIMEOUT, self.steps.dial(entry)).await.unwrap_or(Dialled::Failed)
    }

    async fn probe(&self, target: &ProbeTarget) -> Outcome {
        let all = self.status.probe_targets();
        let expected = targets::is_unambiguous(&all, target).then_some(target.node);
        let mut outcome = self.steps.run(&target.entry, expected).await;
        if !target.is_linked {
            // Ignore a lost packet while the mesh link is down, because the packet has to cross it. Otherwise the loss would
            // still count against the target just after the mesh link is repaired.
            outcome.failed.retain(|check| Code::named(&check.code) != Some(Code::PacketLost));
        }
        if target.node == self.status.own() {
            outcome.fail_unrouted(&self.baseline.borrow().of(target.node, &target.entry).0);
        }
        self.baseline.borrow().annotate(self.status.own(), target.node, &target.entry, &mut outcome);
        tracing::debug!(entry = target.entry.name, ?outcome, "probed a node");
        self.metrics.count(&outcome);
        outcome
    }
}

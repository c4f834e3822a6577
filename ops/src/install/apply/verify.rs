//! Waits until the nodes are what was declared, and reports what `causeway status` would warn of.

use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::checks::Code;
use causeway_rpc::v1;
use tokio::time::Instant;

use super::plan::{Plan, Task};
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::install::config::key;
use crate::observe::health::links::failover_notes;
use crate::observe::health::{Summary, causes};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait silently before printing what is still missing.
const QUIET_WAIT: Duration = Duration::from_secs(10);
/// How long to wait until the nodes have been probed. This allows for two probes whose checks time out.
const PROBE_WAIT: Duration = Duration::from_secs(25);

/// Calls `missing` until it returns nothing. Each of its sentences names one thing that is not as declared yet.
async fn wait_for(goal: &str, wait: Duration, mut missing: impl AsyncFnMut() -> Vec<String>) -> Result<(), Failure> {
    let began = Instant::now();
    poll(POLL_INTERVAL, async || {
        let missing = missing().await;
        if missing.is_empty() {
            return Ok(Polled::Done(()));
        }
        let missing = missing.join("\n  ");
        let late = anyhow!("waited {} s for {goal}:\n  {missing}", wait.as_secs());
        let notice = format!("waiting up to {} s for {goal}:\n  {missing}", wait.as_secs());
        Ok(Polled::pending_for(began, wait, Err(late.into())).noting((began.elapsed() >= QUIET_WAIT).then_some(notice)))
    })
    .await
}

pub(super) async fn wait_healthy(nodes: &[Asked], wait: Duration) -> Result<Summary, Failure> {
    let mut health = Summary::default();
    let missing = async || {
        health = Summary::of_all(nodes).await;
        health.problems.clone()
    };
    wait_for("a healthy fleet", wait, missing).await?;
    Ok(health)
}

/// Waits until each of `nodes` accepts clients, and reaches the others. Unlike health, this ignores the nodes that are to be removed.
pub(super) async fn wait_serving(nodes: &[Asked], wait: Duration) -> Result<(), Failure> {
    let missing = async || {
        let mut missing = Vec::new();
        for node in nodes {
            let status = async { Ok::<_, Failure>(node.open(DEFAULT_TIMEOUT).await?.node_status().await?) };
            let status = match status.await {
                Ok(status) => status,
                Err(failure) => return vec![format!("{}: {failure}", node.name)],
            };
            missing.extend(status.not_ready_because.iter().map(|why| format!("{}: {why}", node.name)));
            let is_linked =
                |other: &&Asked| status.peers.iter().any(|peer| peer.name == other.name && peer.watch_live && peer.link_up);
            let unlinked = nodes.iter().filter(|other| other.name != node.name && !is_linked(other));
            missing.extend(unlinked.map(|other| format!("{} does not reach {}: check the mesh port", node.name, other.name)));
        }
        missing
    };
    wait_for("the declared nodes to serve, before any is removed", wait, missing).await
}

/// The host name for which a node orders a certificate. `None` if it orders none.
fn acme_name(task: &Task<'_>) -> Option<String> {
    let config = task.final_config();
    config.contains(key::TLS_ACME.name).then(|| config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default())
}

/// A warning if `acme` is declared, but does not apply to this node.
pub(super) fn unused_acme(task: &Task<'_>) -> Option<String> {
    let remedy = "To apply `acme` to it, increment its `generation`";
    (task.desired.wanted.config["tls"]["acme"].is_object() && acme_name(task).is_none())
        .then(|| format!("{} was adopted, so it keeps its certificate and orders none. {remedy}", task.name()))
}

/// A sentence for each node that lacks its certificate from ACME. Health does not show this, because a running node serves its
/// previous certificate until then.
pub(super) fn missing_certificates(plan: &Plan<'_>, fleet: &v1::ClusterStatus) -> Vec<String> {
    let missing = |task: &Task<'_>| {
        let (name, host_name) = (task.name(), acme_name(task)?);
        let records = fleet.nodes.iter().filter_map(|summary| summary.node.as_ref());
        let mut entries = records.filter(|record| record.name == name).filter_map(|record| record.relay.as_ref());
        if entries.any(|entry| entry.host_name.eq_ignore_ascii_case(&host_name) && !entry.cert_name.starts_with("sha256-raw:")) {
            return None;
        }
        let mut findings = fleet.health.iter().flat_map(|health| &health.findings);
        let finding = findings.find(|found| found.node == name && found.code == Code::EntryPostponed.entry().name);
        Some(
            finding
                .map_or_else(|| format!("{name} has no certificate for {host_name} yet"), |finding| one_line(&finding.message)),
        )
    };
    plan.tasks.iter().filter_map(missing).collect()
}

pub(super) async fn wait_certificates(plan: &Plan<'_>, operator: &mut Operator, wait: Duration) -> Result<(), Failure> {
    let missing = async || match operator.cluster_status().await {
        Ok(fleet) => missing_certificates(plan, &fleet),
        Err(status) => vec![Failure::from(status).to_string()],
    };
    wait_for("certificates from ACME", wait, missing).await
}

/// Waits briefly until every node has been probed. Health does not show this: a fleet counts as healthy before the first probe,
/// and a failed check is reported only after a second attempt.
pub(super) async fn wait_probed(plan: &Plan<'_>, operator: &mut Operator) -> Result<(), Failure> {
    let is_probed = |task: &&Task<'_>| task.desired.wanted.config["prober"]["enabled"] != false;
    let names: Vec<&str> = plan.tasks.iter().filter(is_probed).map(Task::name).collect();
    let deadline = Instant::now() + PROBE_WAIT;
    let unprobed = poll::<_, Failure>(POLL_INTERVAL, async || {
        let mut waiting = operator.cluster_status().await?.nodes;
        waiting.retain(|node| node.verdict() >= v1::Verdict::Unverified && !node.proofs().any(|proof| proof == v1::Proof::Dns));
        let waiting: Vec<String> = waiting.into_iter().filter_map(|node| node.node).map(|record| record.name).collect();
        let name = waiting.into_iter().find(|name| names.contains(&name.as_str()));
        Ok(if name.is_none() { Polled::Done(None) } else { Polled::pending_until(deadline, Ok(name)) })
    });
    if let Some(name) = unprobed.await? {
        note(&format!("warning: {name} has not been probed yet: check it with `causeway status`"));
    }
    Ok(())
}

/// The warnings and notes of `causeway status`, one paragraph each.
pub(super) fn warnings(health: &Summary) -> String {
    let findings: String = causes::of(&health.findings).iter().map(causes::Cause::text).collect();
    (findings + &failover_notes(&health.map_links, health.cluster.nodes.len())).trim().to_owned()
}

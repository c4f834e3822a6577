//! Waits until the nodes are what was declared, and reports what `causeway status` would warn of.

use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::checks::Code;
use causeway_rpc::v1;
use tokio::time::Instant;

use super::desired::Desired;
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

/// Waits until each node that uses ACME has its certificate. Health does not show this, because a running node serves its
/// previous certificate until then.
pub(super) async fn wait_certificates(plan: &Plan<'_>, operator: &Operator, desired: &Desired) -> Result<(), Failure> {
    let mut host_names = Vec::new();
    for task in &plan.tasks {
        let config = task.final_config();
        if config.contains(key::TLS_ACME.name) {
            host_names.push((task.name(), config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default()));
        } else if task.desired.wanted.config["tls"]["acme"].is_object() {
            note(&format!(
                "warning: {} was adopted, so it keeps its certificate and orders none. To apply `acme` to it, increment its `generation`",
                task.name()
            ));
        }
    }
    let missing = async || {
        let health = match Summary::of_node(&mut operator.clone()).await {
            Ok(health) => health,
            Err(status) => return vec![Failure::from(status).to_string()],
        };
        let has_certificate = |name: &str, host_name: &str| {
            let mut entries = health.members().filter(|record| record.name == name).filter_map(|record| record.relay.as_ref());
            entries.any(|entry| entry.host_name.eq_ignore_ascii_case(host_name) && !entry.cert_name.starts_with("sha256-raw:"))
        };
        let waiting = host_names.iter().filter(|(name, host_name)| !has_certificate(name, host_name));
        let describe = |(name, host_name): &(&str, String)| {
            let finding =
                health.findings.iter().find(|found| found.node == *name && found.code == Code::EntryPostponed.entry().name);
            finding.map_or_else(|| format!("{name} has none for {host_name} yet"), |finding| one_line(&finding.message))
        };
        waiting.map(describe).collect()
    };
    if host_names.is_empty() { Ok(()) } else { wait_for("certificates from ACME", desired.wait, missing).await }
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
    (findings + &failover_notes(&health.map_links)).trim().to_owned()
}

//! Checks a node that was just set up, using the fleet's health report and a connection to the node's entry in the DERP map.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_client::probe::{self, Check};
use causeway_proto::checks::{Code, Severity};
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_rpc::v1::{GetDerpMapRequest, Proof, RelayEndpoint, Verdict};
use serde::Serialize;
use tokio::time::Instant;

use super::progress::Step;
use super::{embedded_relay, proxy};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::observe::doctor::{self, Doctor, Target, explain, is_unreachable};

const ADMISSION_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Failed checks are not reported during this initial period, because those of a normal start clear within it.
const QUIET_TIME: Duration = Duration::from_secs(4);

#[derive(Serialize)]
pub(crate) struct Relay {
    node: String,
    region: String,
    region_id: u64,
    host: String,
    port: u32,
    /// A probe has sent a packet through its published entry.
    pub(super) verified: bool,
}

impl fmt::Display for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, region, region_id, host, port, verified } = self;
        write!(f, "{node} runs at {host}, port {port}, in region {region_id} ({region}). ")?;
        if *verified {
            f.write_str("A test packet has passed through it.")
        } else {
            f.write_str("It is NOT verified: this machine cannot reach that address, as is usual behind a NAT. Check it from ")?;
            f.write_str("another machine with `causeway doctor --ssh THIS-SERVER`.")
        }
    }
}

/// Waits until the connected node follows a leader, in a fleet whose ID `is_wanted`.
pub(super) async fn await_fleet(operator: &mut Operator, is_wanted: impl Fn(&str) -> bool) -> Result<(), Failure> {
    let deadline = Instant::now() + ADMISSION_TIMEOUT;
    poll(POLL_INTERVAL, async || {
        let status = operator.cluster_status().await?;
        if !status.fleet_id.is_empty() && is_wanted(&status.fleet_id) && status.leader != 0 {
            return Ok(Polled::Done(()));
        }
        if status.fleet_id.is_empty() {
            status.check_releases()?;
        }
        let late = anyhow!("the node is not in a working fleet: {}", status.problems.join("; "));
        Ok(Polled::pending_until(deadline, Err(late.into())))
    })
    .await
}

/// What the command has done to the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Run {
    /// The node was installed with a policy that must refuse unknown keys.
    NewAndClosed,
    NewOrChanged,
    /// The node is unchanged, so a fault of its proxy is only a warning while the relay works.
    Unchanged,
}

/// Waits until the connected node works for clients.
pub(super) async fn verify(operator: &mut Operator, run: Run, wait: Duration) -> Result<Relay, Failure> {
    verify_with(operator, run, wait, &[], None).await
}

/// Like [`verify`], but does not print the `expected` warnings, and records in `step` what it is waiting for.
pub(super) async fn verify_with(
    operator: &mut Operator,
    run: Run,
    wait: Duration,
    expected: &[Code],
    step: Option<&Step>,
) -> Result<Relay, Failure> {
    let expects_refusal = run == Run::NewAndClosed;
    let doctor = Doctor { client: doctor::client(None)?, key: None, expects_refusal, is_strict: false, speed: None };
    let started = Instant::now();
    poll(RETRY_PAUSE, async || {
        let why = match attempt(operator, &doctor, run, expected).await? {
            Ok(relay) => return Ok(Polled::Done(relay)),
            Err(why) => why,
        };
        let is_reported = (QUIET_TIME..wait).contains(&started.elapsed());
        if is_reported && let Some(step) = step {
            step.set(&why);
        }
        let late = anyhow!("the relay does not pass its checks: {why}");
        Ok(Polled::pending_for(started, wait, Err(late.into())).noting(is_reported.then(|| format!("waiting: {why}"))))
    })
    .await
}

/// Runs the checks once. The inner error says what the node is still waiting for.
async fn attempt(
    operator: &mut Operator,
    doctor: &Doctor,
    run: Run,
    expected: &[Code],
) -> Result<Result<Relay, String>, Failure> {
    let entry = operator.node_status().await?.node.and_then(|node| node.relay).unwrap_or_default();
    let proxy = proxy::find_proxy(&doctor.client, &entry).await;
    let faults = match &proxy {
        Some(endpoint) => proxy::faults_at(&doctor.client, endpoint).await,
        None => None,
    };
    let fatal = faults.as_ref().filter(|faults| faults.are_fatal).map(|faults| faults.text.clone());
    if let Some(fatal) = fatal.clone().filter(|_| run != Run::Unchanged) {
        return Ok(Err(fatal));
    }
    let outcome = examine(operator, doctor, expected).await?;
    let embedded = embedded_relay::conflict(&doctor.client, &entry);
    Ok(match outcome {
        Ok(relay) => {
            for warning in faults.map(|faults| faults.text).into_iter().chain(embedded.await) {
                note(&format!("warning: {warning}"));
            }
            Ok(relay)
        }
        // The checks may have reached the embedded relay, and would blame the node.
        Err(why) if proxy.is_none() => Err(embedded.await.map_or(why, |conflict| {
            format!("the reverse proxy does not pass /derp to this node. {}. {conflict}", proxy::REMEDY)
        })),
        Err(why) => Err(fatal.unwrap_or(why)),
    })
}

/// Runs the checks of [`attempt`] that do not concern a reverse proxy.
async fn examine(operator: &mut Operator, doctor: &Doctor, expected: &[Code]) -> Result<Result<Relay, String>, Failure> {
    let (fleet, health) = operator.cluster_health().await?;
    let findings = || health.findings.iter().filter(|finding| finding.node == health.view_of);
    let mut nodes =
        fleet.nodes.iter().filter(|summary| summary.heard).filter_map(|summary| Some((summary.node.clone()?, summary)));
    let (own, summary) = nodes.find(|(node, _)| node.name == health.view_of).context("the node does not list itself")?;
    if let Some(finding) =
        findings().find(|finding| finding.severity() != Severity::Warning || finding.code() == Some(Code::EntryPostponed))
    {
        return Ok(Err(finding.message.clone()));
    }
    let map = operator
        .get_derp_map(GetDerpMapRequest {})
        .await
        .ok()
        .and_then(|map| DerpMap::from_json(map.get_ref().json.as_bytes()).ok());
    // Behind a load balancer, a node has no entry of its own.
    let entry = map.unwrap_or_default().regions.into_values().flat_map(|region| region.nodes).find(|node| node.name == own.name);
    // Wait until the map has the new entry. After a change the node keeps serving its old entry, which would pass the test too.
    if let (Some(entry), Some(relay)) = (&entry, operator.node_status().await?.node.and_then(|node| node.relay))
        && !is_entry_of(entry, &relay)
    {
        return Ok(Err("the fleet's map still has the node's former address".to_owned()));
    }
    let mut is_behind_nat = false;
    if let Some(entry) = entry
        && let Some(check) = doctor.examine(&Target::Entry(entry.clone())).await.into_iter().find(Check::has_failed)
    {
        is_behind_nat = is_unreachable(&check) && check.code != Some(Code::DnsNoAddress) && !is_this_machine(&entry).await;
        if !is_behind_nat {
            return Ok(Err(explain(&check)));
        }
    }
    // Accept a relay proof as well as the verdict: the nodes may not trust a private CA that this command has just accepted.
    let verified = summary.verdict() == Verdict::Verified || summary.proofs().any(|proof| proof == Proof::Relay);
    if !(verified || is_behind_nat && fleet.nodes.len() == 1) {
        return Ok(Err(findings().next().map_or("no probe has passed yet", |finding| &finding.message).to_owned()));
    }
    let (region, relay) = (own.region.unwrap_or_default(), own.relay.unwrap_or_default());
    if !verified && let Some(fault) = proxy::missing_block(&doctor.client, &relay).await {
        return Ok(Err(fault));
    }
    for finding in findings().filter(|finding| expected.iter().all(|code| code.entry().name != finding.code)) {
        note(&format!("warning: {}", finding.message));
    }
    Ok(Ok(Relay {
        node: own.name,
        region: region.name,
        region_id: region.id,
        host: relay.host_name,
        port: relay.derp_port,
        verified,
    }))
}

fn is_entry_of(entry: &Node, relay: &RelayEndpoint) -> bool {
    entry.host_name == relay.host_name
        && entry.ipv4 == relay.ipv4
        && entry.ipv6 == relay.ipv6
        && entry.cert_name == relay.cert_name
        && u32::try_from(entry.derp_port) == Ok(relay.derp_port)
}

async fn is_this_machine(entry: &Node) -> bool {
    probe::resolve(entry).await.1.into_iter().any(probe::is_own_address)
}

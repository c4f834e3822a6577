//! Forms a fleet through a node's operator socket, and waits until every node reports that it is healthy.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use causeway_rpc::v1;
use serde::Serialize;
use tokio::time::Instant;

use crate::base::ca;
use crate::base::failure::Failure;
use crate::base::poll::{Polled, poll_send};
use crate::client::api::Operator;
use crate::client::connection::{Asked, QUESTION_TIMEOUT, Target, open};
use crate::observe::health::Summary;

/// Interval between queries of the nodes.
pub(crate) const ASK_INTERVAL: Duration = Duration::from_millis(50);

/// How to form a fleet.
#[derive(Debug, Clone)]
pub(crate) struct Init {
    /// Names of the voters.
    pub voters: Vec<String>,
    /// The number of nodes to wait for before forming the fleet.
    pub nodes: usize,
    /// The operator CA's certificate as DER, or empty if there is none yet.
    pub operator_ca_der: Vec<u8>,
    /// How long it may take.
    pub wait: Duration,
}

/// Forms the fleet, open to new nodes. An existing fleet keeps its join policy.
///
/// # Errors
/// If the node refuses, or does not answer.
pub(crate) async fn init(socket: PathBuf, init: Init) -> anyhow::Result<v1::InitClusterResponse> {
    let mut operator = open(&Target::Socket(socket), init.wait + QUESTION_TIMEOUT).await?;
    let request = v1::InitClusterRequest {
        voters: init.voters,
        operator_ca_der: init.operator_ca_der.into(),
        expected_nodes: u32::try_from(init.nodes)?,
        wait_ms: u64::try_from(init.wait.as_millis())?,
        ..Default::default()
    };
    let response = operator
        .init_cluster(request)
        .await
        .map_err(|status| anyhow::anyhow!("failed to form the fleet: {}", Failure::from(status)))?;
    Ok(response.into_inner())
}

/// Polls the nodes until the fleet is healthy.
///
/// # Errors
/// If the fleet is not healthy within `wait`. The error lists the remaining problems.
pub(crate) async fn wait_healthy(nodes: &[Asked], wait: Duration) -> anyhow::Result<v1::ClusterStatus> {
    let summary = Summary::poll(wait, ASK_INTERVAL, || async { Ok(Summary::of_all(nodes).await) }).await?;
    if !summary.is_healthy() || nodes.is_empty() {
        bail!("the fleet is not healthy after {} s:\n  {}", wait.as_secs(), summary.problems.join("\n  "));
    }
    Ok(summary.cluster)
}

/// The effect of new DERP map settings.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct MapEdited {
    /// The IDs of the regions whose entries have changed.
    pub regions: Vec<u64>,
}

/// Sets the fleet's DERP map settings, through any node that forwards them to the leader.
///
/// # Errors
/// If the settings are refused, or no node accepted them within `wait`.
pub(crate) async fn set_derp_map(nodes: &[Asked], settings: v1::DerpMapSettings, wait: Duration) -> anyhow::Result<MapEdited> {
    let deadline = Instant::now() + wait;
    poll_send(ASK_INTERVAL, || async {
        let mut problems = Vec::new();
        for node in nodes {
            match set_derp_map_at(node, settings.clone()).await {
                Ok(edited) => return Ok(Polled::Done(edited)),
                Err(refused @ Failure::Usage(_)) => return Err(refused.into()),
                Err(refused) if refused.is_unauthorised() => return Err(refused.into()),
                Err(other) => problems.push(format!("{}: {other}", node.name)),
            }
        }
        let late = anyhow!("no node accepted the DERP map settings within {} s:\n  {}", wait.as_secs(), problems.join("\n  "));
        Ok(Polled::pending_until(deadline, Err(late)))
    })
    .await
}

async fn set_derp_map_at(node: &Asked, settings: v1::DerpMapSettings) -> Result<MapEdited, Failure> {
    // Allow extra time, because a change that is forwarded to the leader takes five round trips.
    let mut operator = node.open(QUESTION_TIMEOUT * 4).await?;
    let request = v1::SetDerpMapSettingsRequest { settings: Some(settings), ..Default::default() };
    let made = operator.set_derp_map_settings(request).await?.into_inner();
    Ok(MapEdited { regions: [made.edited_regions, made.added_regions, made.retired_regions].concat() })
}

/// Fetches the fleet CA's certificate from a node, as PEM.
///
/// # Errors
/// If the node has none: it is standalone.
pub(crate) async fn fleet_ca_pem(operator: &mut Operator) -> anyhow::Result<String> {
    let status = operator.node_status().await.map_err(Failure::from)?;
    if status.fleet_ca_der.is_empty() {
        bail!("the node has no fleet CA: it runs standalone, without a mesh key");
    }
    Ok([status.fleet_ca_der, status.ecdsa_ca_der]
        .iter()
        .filter(|der| !der.is_empty())
        .map(|der| ca::certificate_pem(der))
        .collect())
}

//! Forms a fleet through a node's operator socket, and waits until every node reports that it is healthy.

use std::path::PathBuf;
use std::time::Duration;

use causeway_rpc::v1;

use super::operator::Operator;
pub use crate::client::connection::Asked;
pub use crate::install::local::membership::{default_voters, export_fleet_ca};
use crate::observe::health::Summary;
use crate::operate::formation;
pub use crate::operate::formation::{Init, MapEdited};

/// What the nodes of a fleet report together.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// What keeps the fleet from being healthy, one sentence each.
    pub problems: Vec<String>,
    /// The fleet as the first node that answered sees it.
    pub cluster: Option<v1::ClusterStatus>,
}

/// Forms the fleet, open to new nodes. An existing fleet keeps its join policy.
///
/// # Errors
/// The node refuses or does not answer.
pub async fn init(socket: PathBuf, init: Init) -> anyhow::Result<v1::InitClusterResponse> {
    formation::init(socket, init).await.map(Into::into)
}

/// Asks every node once whether it is ready, sees a leader and all `nodes`, and has a watch stream and a link to each.
pub async fn ask(nodes: &[Asked]) -> Report {
    let Summary { problems, cluster, view_of, .. } = Summary::of_all(nodes).await;
    Report { problems, cluster: view_of.map(|_| cluster.into()) }
}

/// Polls the nodes until none reports a problem.
///
/// # Errors
/// Lists the problems that remain after `wait`.
pub async fn wait_healthy(nodes: &[Asked], wait: Duration) -> anyhow::Result<v1::ClusterStatus> {
    formation::wait_healthy(nodes, wait).await.map(Into::into)
}

/// Replaces the DERP map settings, through any node that forwards them to the leader.
///
/// # Errors
/// The settings are refused, or no node accepted them within `wait`.
pub async fn set_derp_map(nodes: &[Asked], settings: v1::DerpMapSettings, wait: Duration) -> anyhow::Result<MapEdited> {
    formation::set_derp_map(nodes, settings.into(), wait).await
}

/// Fetches the fleet CA's certificate as PEM.
///
/// # Errors
/// The node has none, because it runs standalone.
pub async fn fleet_ca_pem(operator: &mut Operator) -> anyhow::Result<String> {
    formation::fleet_ca_pem(&mut operator.live()).await
}

//! Waits for conditions in a fleet.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use causeway_proto::key::NodePublic;
use causeway_rpc::v1::{CountPresenceRequest, GetClusterStatusRequest, GetNodeStatusRequest, NodeSummary};

use super::{Cluster, DEADLINE};
use crate::metrics::Accounting;

/// How often a condition is polled.
pub(super) const POLL: Duration = Duration::from_millis(20);
/// The longest pause between two polls.
const POLL_MAX: Duration = Duration::from_millis(200);

/// Polls `condition` until it returns a value.
///
/// # Errors
/// The deadline passed, or the condition returned an error.
pub async fn wait_for<T>(
    what: &str,
    deadline: Duration,
    mut condition: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    // A poll can cost a process or a connection, so long waits back off. Short deadlines are time bounds, and keep their resolution.
    let (start, pause_max) = (Instant::now(), (deadline / 150).clamp(POLL, POLL_MAX));
    let wait = async {
        loop {
            if let Some(value) = condition().await? {
                return Ok(value);
            }
            tokio::time::sleep((start.elapsed() / 4).clamp(POLL, pause_max)).await;
        }
    };
    match tokio::time::timeout(deadline, wait).await {
        Ok(result) => result,
        Err(_) => bail!("waited {deadline:?} for {what}"),
    }
}

impl Cluster {
    /// Waits until every node of `observers` prefers the claim of node `holder` on `key`.
    ///
    /// # Errors
    /// The deadline passed.
    pub async fn wait_held(&self, observers: &[&str], key: NodePublic, holder: &str, deadline: Duration) -> anyhow::Result<()> {
        for observer in observers {
            wait_for(&format!("{observer} to prefer {holder} for {key}"), deadline, async || {
                let entry = self.presence(observer, key).await?;
                let preferred = entry.and_then(|entry| entry.claims.into_iter().find(|claim| claim.preferred));
                Ok(preferred.filter(|claim| claim.valid && claim.node_name == holder).map(drop))
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until `node` holds `key` itself, or knows its claim and has a link to the node that does.
    ///
    /// # Errors
    /// The deadline passed.
    pub async fn wait_route(&self, node: &str, key: NodePublic) -> anyhow::Result<()> {
        wait_for(&format!("a route from {node} to {key}"), DEADLINE, async || {
            let claims = self.presence(node, key).await?.unwrap_or_default().claims;
            let peers = self.operator(node).await?.get_node_status(GetNodeStatusRequest {}).await?.into_inner().peers;
            let reaches = |holder: &str| holder == node || peers.iter().any(|peer| peer.name == holder && peer.link_up);
            Ok(claims.iter().any(|claim| claim.valid && claim.preferred && reaches(&claim.node_name)).then_some(()))
        })
        .await
    }

    /// Waits until `node` lists exactly `members`, in the order of their names.
    ///
    /// # Errors
    /// The deadline passed.
    pub async fn wait_members(&self, node: &str, members: &[&str]) -> anyhow::Result<()> {
        wait_for(&format!("{node} to list {members:?}"), DEADLINE, async || {
            let status = self.operator(node).await?.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner();
            Ok(status.nodes.iter().filter_map(|summary| Some(&summary.node.as_ref()?.name)).eq(members).then_some(()))
        })
        .await
    }

    /// Waits until `observer` lists a member called `name` that meets `condition`.
    ///
    /// # Errors
    /// The deadline passed.
    pub async fn wait_member(&self, observer: &str, name: &str, condition: impl Fn(&NodeSummary) -> bool) -> anyhow::Result<()> {
        let mut listed = Vec::new();
        let waited = wait_for(&format!("a change of {name}"), DEADLINE, async || {
            listed = self.operator(observer).await?.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner().nodes;
            listed.retain(|member| member.node.as_ref().is_some_and(|node| node.name == name));
            Ok(listed.iter().any(&condition).then_some(()))
        })
        .await;
        waited.with_context(|| format!("{observer} lists {listed:?}"))
    }

    /// Waits until every node knows the same claims, so that every logged-in client is reachable from every node.
    ///
    /// # Errors
    /// They do not agree in time.
    pub async fn wait_agreed(&self) -> anyhow::Result<()> {
        wait_for("all nodes to know the same claims", DEADLINE, async || {
            let mut counts = Vec::new();
            for node in self.nodes() {
                counts.push(self.operator(&node.name).await?.count_presence(CountPresenceRequest::default()).await?.into_inner());
            }
            Ok(counts.windows(2).all(|pair| pair[0] == pair[1]).then_some(()))
        })
        .await
    }

    /// Waits until `node` reports the whole fleet as healthy.
    ///
    /// # Errors
    /// The deadline passed. The error lists the last problems that the node reported.
    pub async fn wait_healthy(&self, node: &str, deadline: Duration) -> anyhow::Result<()> {
        let mut problems = Vec::new();
        let waited = wait_for("a healthy fleet", deadline, async || {
            let Ok(mut operator) = self.operator(node).await else { return Ok(None) };
            let Ok(status) = operator.get_cluster_status(GetClusterStatusRequest {}).await else { return Ok(None) };
            let status = status.into_inner();
            problems = status.problems;
            Ok(status.healthy.then_some(()))
        })
        .await;
        waited.with_context(|| format!("{node} says: {problems:?}"))
    }

    /// Waits until the packets of `nodes` are all accounted for.
    ///
    /// # Errors
    /// The deadline passed.
    pub async fn wait_balanced(&self, nodes: &[&str]) -> anyhow::Result<Vec<Accounting>> {
        let mut balanced = Vec::new();
        for node in nodes {
            let mut last = None;
            let waited = wait_for("packets to be accounted for", DEADLINE, async || {
                let accounting = self.metrics(node).await?.accounting();
                last = Some(accounting);
                Ok((accounting.balances() && accounting.queued == 0.0).then_some(accounting))
            })
            .await;
            balanced.push(waited.with_context(|| format!("{node}: {}", last.map_or("no scrape".to_owned(), |a| a.to_string())))?);
        }
        Ok(balanced)
    }
}

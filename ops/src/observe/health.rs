//! The health of a fleet, as every `status` command reports it and the installers wait for it.

pub(crate) mod causes;
pub(crate) mod links;
pub(crate) mod relays;

use std::time::Duration;

use anyhow::anyhow;
pub(crate) use causeway_rpc::health::FleetState as State;
use causeway_rpc::v1;
use causeway_rpc::wire::monitor::{Finding, MapLink};
use tokio::time::Instant;

use crate::base::failure::Failure;
use crate::base::poll::{Polled, poll_send};
use crate::client::api::Operator;
use crate::client::connection::{Asked, QUESTION_TIMEOUT};

#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) state: State,
    /// What keeps the fleet from being healthy, one sentence each.
    pub(crate) problems: Vec<String>,
    /// The node that supplied `findings` and `cluster`. `None` if no node answered.
    pub(crate) view_of: Option<String>,
    /// Problems and warnings with their codes, worst first.
    pub(crate) findings: Vec<Finding>,
    pub(crate) map_links: Vec<MapLink>,
    pub(crate) cluster: v1::ClusterStatus,
}

impl Summary {
    /// The fleet as the connected node sees it.
    pub(crate) async fn of_node(operator: &mut Operator) -> Result<Self, tonic::Status> {
        let (cluster, health) = operator.cluster_health().await?;
        Ok(Self {
            state: health.state(),
            problems: cluster.problems.clone(),
            view_of: Some(health.view_of),
            findings: health.findings,
            map_links: health.map_links,
            cluster,
        })
    }

    /// The fleet as all `nodes` see it. Each must also be ready, and be linked to all others; maintenance counts as a failure.
    pub(crate) async fn of_all(nodes: &[Asked]) -> Self {
        let answers = futures::future::join_all(nodes.iter().map(|node| ask(node, nodes.len()))).await;
        let mut first = None;
        let mut problems = Vec::new();
        for (node, answer) in nodes.iter().zip(answers) {
            match answer {
                Ok(summary) => {
                    problems.extend(summary.problems.iter().map(|problem| format!("{}: {problem}", node.name)));
                    first.get_or_insert(summary);
                }
                Err(error) => problems.push(format!("{}: {error:#}", node.name)),
            }
        }
        let state = if problems.is_empty() { State::Healthy } else { State::Failing };
        Self { state, problems, ..first.unwrap_or_default() }
    }

    /// Calls `look` until the fleet is healthy or `wait` is over, and returns the last summary.
    pub(crate) async fn poll<F>(wait: Duration, interval: Duration, look: impl Fn() -> F) -> Result<Self, Failure>
    where
        F: Future<Output = Result<Self, Failure>>,
    {
        let deadline = Instant::now() + wait;
        poll_send(interval, || async {
            let summary = look().await?;
            Ok(if summary.is_healthy() { Polled::Done(summary) } else { Polled::pending_until(deadline, Ok(summary)) })
        })
        .await
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.state == State::Healthy
    }

    pub(crate) fn require_healthy(&self) -> Result<(), Failure> {
        if self.is_healthy() { Ok(()) } else { Err(anyhow!("the fleet is not healthy: {}", self.problems.join("; ")).into()) }
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &v1::NodeRecord> {
        self.cluster.nodes.iter().filter_map(|summary| summary.node.as_ref())
    }

    /// The leader's name. Empty while none is known.
    pub(crate) fn leader(&self) -> &str {
        self.members().find(|record| record.node_id == self.cluster.leader).map_or("", |record| &record.name)
    }
}

async fn ask(node: &Asked, expected: usize) -> anyhow::Result<Summary> {
    let message = |status: tonic::Status| anyhow!("{}", status.message());
    let mut operator = node.open(QUESTION_TIMEOUT).await?;
    let summary = Summary::of_node(&mut operator).await.map_err(message)?;
    let status = operator.node_status().await.map_err(message)?;
    Ok(Summary { problems: problems(&summary.cluster, &status, expected), ..summary })
}

fn problems(cluster: &v1::ClusterStatus, status: &v1::NodeStatus, expected: usize) -> Vec<String> {
    let mut problems = cluster.problems.clone();
    problems.extend(status.not_ready_because.iter().cloned());
    let joined = cluster.nodes.len().min(status.peers.len() + 1);
    if joined < expected {
        problems.push(format!("{joined} of {expected} nodes have joined"));
    }
    for peer in &status.peers {
        if !peer.watch_live || !peer.link_up {
            let missing = if peer.watch_live { "packet link" } else { "watch stream" };
            problems.push(format!("no {missing} to {} yet", peer.name));
        }
    }
    if problems.is_empty() && !(cluster.healthy && status.ready) {
        problems.push("not healthy, but no reason was reported".to_owned());
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_missing_is_said() {
        let peer =
            |name: &str, watch_live, link_up| v1::PeerStatus { name: name.to_owned(), watch_live, link_up, ..Default::default() };
        let cluster =
            v1::ClusterStatus { leader: 1, healthy: true, nodes: vec![v1::NodeSummary::default(); 3], ..Default::default() };
        let status =
            v1::NodeStatus { ready: true, peers: vec![peer("b", true, true), peer("c", true, true)], ..Default::default() };
        assert!(problems(&cluster, &status, 3).is_empty());
        assert!(problems(&v1::ClusterStatus { healthy: false, ..cluster.clone() }, &status, 3)[0].contains("not healthy"));
        assert!(problems(&cluster, &status, 4).iter().any(|problem| problem.contains("3 of 4")));
        let cut = v1::NodeStatus { peers: vec![peer("b", false, true), peer("c", true, false)], ..status };
        assert_eq!(problems(&cluster, &cut, 3), ["no watch stream to b yet", "no packet link to c yet"]);
    }
}

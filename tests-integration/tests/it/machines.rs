//! Machines that are replaced one after the other by empty ones, and then most voters lost at once, while clients talk.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;

use crate::traffic::{Restart, Traffic};

/// Clients of the first three never lose their node.
const TALKERS: [&str; 4] = ["a-2", "b-2", "c-2", "c-1"];
/// On a busy machine anything may take this long.
const DEADLINE: Duration = Duration::from_secs(60);

/// Rebuilds the machine of a voter, as an operator does who knows only the other voter `by`.
async fn replace(cluster: &Cluster, node: &str, by: &str) -> anyhow::Result<()> {
    let old = cluster.causeway_json(by, &["node", "get", node]).await?["node_id"].as_str().context("an id")?.to_owned();
    cluster.kill(node).await?;
    std::fs::remove_dir_all(cluster.node_dir(node).join("data"))?;
    cluster.start_node(node).await?;
    wait_for("its vote", DEADLINE, async || {
        let nodes = cluster.causeway_json(by, &["node", "ls"]).await?;
        let votes = |listed: &&serde_json::Value| {
            listed["name"] == node
                && listed["node_id"] != old.as_str()
                && ["voter", "leader"].map(Some).contains(&listed["raft_role"].as_str())
        };
        Ok(nodes.as_array().into_iter().flatten().find(votes).map(drop))
    })
    .await?;
    cluster.causeway_json(by, &["node", "evict", &old]).await?;
    cluster.wait_healthy(by, DEADLINE).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_voter_is_replaced_and_then_most_are_lost_at_once_while_clients_talk() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 2, &[]).await?;
    // One of each region, which is the first by name.
    let status = cluster.causeway_json("a-1", &["cluster", "status"]).await?;
    let voters: BTreeSet<_> = status["voters"].as_array().into_iter().flatten().filter_map(serde_json::Value::as_str).collect();
    ensure!(voters == BTreeSet::from(["a-1", "b-1", "c-1"]), "{voters:?}");
    let traffic = Traffic::start(&cluster, &TALKERS).await?;
    let from = Instant::now();
    for (node, by) in [("a-1", "b-1"), ("b-1", "c-1"), ("c-1", "a-1")] {
        replace(&cluster, node, by).await.with_context(|| format!("replace {node}"))?;
    }

    for lost in ["a-1", "b-1"] {
        cluster.kill(lost).await?;
    }
    // Only the node with the longest log accepts.
    wait_for("a recovery", DEADLINE, async || {
        for node in TALKERS.into_iter().rev() {
            if cluster.causeway(node, &["raft", "recover", "--accept-loss"]).await?.status.success() {
                return Ok(Some(()));
            }
        }
        Ok(None)
    })
    .await?;
    // Scripts written for earlier releases restart the node next.
    cluster.stop("c-1").await?;
    cluster.start_node("c-1").await?;
    for observer in TALKERS {
        cluster.wait_healthy(observer, DEADLINE).await?;
    }
    traffic.wait_held(&cluster, &TALKERS).await?;
    traffic.finish(&[Restart { node: "c-1".to_owned(), from, until: Instant::now() }]).await?;
    cluster.finish(&TALKERS, &Expected::default().line("evicted from the fleet").line("recovering the fleet")).await
}

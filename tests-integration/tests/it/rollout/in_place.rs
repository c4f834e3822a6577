//! Nodes whose clients have nowhere else to go serve until they restart.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_rpc::v1::GetClusterStatusRequest;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::traffic::Traffic;

/// The lease of a node that serves normally ends after 5 s.
const SLOW_COMMAND: Duration = Duration::from_secs(8);

/// Starts a rollout to `node` that must not drain it, and returns once its COMMAND runs.
async fn begin(cluster: &Cluster, node: &str) -> anyhow::Result<Child> {
    let mut rollout = Command::new(cluster.programs().causeway());
    rollout.args(["--socket", &cluster.node(node).listeners.operator_socket]);
    rollout.args(["rollout", "--to", "9.9", "--only", node, "--wait", "30s", "--", "sh", "-c", "echo running on {node}; cat"]);
    let mut rollout = rollout.stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut stderr = BufReader::new(rollout.stderr.take().context("stderr")?);
    let mut said = String::new();
    while !said.contains("running on") {
        ensure!(stderr.read_line(&mut said).await? > 0, "{said}");
    }
    ensure!(said.contains("serves until it restarts"), "{said}");
    Ok(rollout)
}

async fn has_lease(cluster: &Cluster) -> anyhow::Result<bool> {
    let status = cluster.operator("a-1").await?.get_cluster_status(GetClusterStatusRequest {}).await?;
    Ok(!status.get_ref().leases.is_empty())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_relays_while_the_command_runs() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let early = Traffic::start(&cluster, &["a-1"]).await?;
    let mut rollout = begin(&cluster, "a-1").await?;
    early.wait_held(&cluster, &["a-1"]).await?;
    Traffic::start(&cluster, &["a-1"]).await.context("a new client")?;
    ensure!(has_lease(&cluster).await?);
    rollout.kill().await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_behind_its_own_proxy_is_not_drained() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[r#"http.trusted_proxies=["192.0.2.0/24"]"#]).await?;
    let _traffic = Traffic::start(&cluster, &["a-1", "a-2"]).await?;
    begin(&cluster, "a-2").await?.kill().await?;
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_serving_node_holds_its_lease_for_as_long_as_the_rollout_lives() -> anyhow::Result<()> {
    let nodes = ["a-1", "b-1", "c-1"];
    let cluster = Cluster::start(3, 1, &["raft.profile=wan"]).await?;
    let traffic = Traffic::start(&cluster, &nodes).await?;
    let mut rollout = begin(&cluster, "b-1").await?;
    let began = Instant::now();
    wait_for("a slow COMMAND", DEADLINE, async || {
        let drain = cluster.causeway("a-1", &["node", "drain", "c-1"]).await?;
        ensure!(String::from_utf8_lossy(&drain.stderr).contains("`b-1` is in maintenance (rollout of 9.9)"), "{drain:?}");
        Ok((began.elapsed() > SLOW_COMMAND).then_some(()))
    })
    .await?;
    rollout.kill().await?;
    wait_for("the end of the lease", DEADLINE, async || Ok((!has_lease(&cluster).await?).then_some(()))).await?;
    traffic.finish(&[]).await?;
    cluster.finish(&nodes, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_without_asking_the_fleet_rejoins_it() -> anyhow::Result<()> {
    let nodes = ["a-1", "b-1"];
    let cluster = Cluster::start(2, 1, &[]).await?;
    let traffic = Traffic::start(&cluster, &nodes).await?;
    for node in nodes {
        let marker = cluster.node_dir(node).join("data/restart");
        cluster.stop(node).await?;
        ensure!(marker.exists());
        cluster.start_node(node).await?;
        ensure!(!marker.exists());
        traffic.wait_held(&cluster, &nodes).await?;
        cluster.wait_healthy(node, DEADLINE).await?;
    }
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

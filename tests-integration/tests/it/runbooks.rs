//! Operator commands that meet each other, an interrupted predecessor, or a fleet in trouble.

use std::process::{Output, Stdio};

use anyhow::{Context as _, ensure};
use causeway_rpc::v1::{DrainStage, GetClusterStatusRequest, GetDrainRequest};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::logs::Expected;
use tokio::io::{AsyncBufReadExt as _, BufReader};

/// `a-1` stays the only voter, and the fleet grants leases.
async fn two_nodes() -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(1, 2, &["raft.settle_seconds=600"]).await?;
    cluster.causeway_json("a-1", &["cluster", "raise-level"]).await?;
    Ok(cluster)
}

fn fleet_dir(cluster: &Cluster) -> String {
    cluster.dir().join("fleet").display().to_string()
}

fn failed(done: &Output, code: i32, fragments: &[&str]) -> anyhow::Result<()> {
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.code() == Some(code), "{}, not {code}: {said}", done.status);
    ensure!(fragments.iter().all(|fragment| said.contains(fragment)), "not all of {fragments:?} are in: {said}");
    Ok(())
}

async fn stage(cluster: &Cluster, node: &str) -> anyhow::Result<DrainStage> {
    Ok(cluster.operator(node).await?.get_drain(GetDrainRequest::default()).await?.into_inner().stage())
}

/// Waits until the leader has fenced `a-2`.
async fn wait_fenced(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.wait_member("a-1", "a-2", |member| member.fenced && !member.heard).await?;
    let node = cluster.causeway_json("a-1", &["node", "get", "a-2"]).await?;
    ensure!(node["fenced"] == true && node["heard"] == false, "{node}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_drain_or_leave_names_its_cause_and_changes_nothing() -> anyhow::Result<()> {
    let (cluster, leave) = (two_nodes().await?, ["node", "leave", "a-2"]);
    failed(&cluster.causeway("a-2", &["node", "leave", "a-1"]).await?, 4, &["nothing was changed", "run the command at a-1"])?;
    ensure!(stage(&cluster, "a-2").await? == DrainStage::Serving);
    failed(&cluster.causeway("a-1", &["node", "leave", "a-22"]).await?, 3, &["a-22"])?;

    // A closed fleet would keep a successor out, but can be applied again as it is.
    let state_dir = fleet_dir(&cluster);
    cluster.causeway_json("a-1", &["cluster", "access", "--join", "closed"]).await?;
    let replace = ["local", "leave", "--successor", "--state-dir", &state_dir, "--node", "a-1"];
    failed(&cluster.causeway("a-1", &replace).await?, 1, &["join policy is `closed`", "--join open"])?;
    ensure!(stage(&cluster, "a-1").await? == DrainStage::Serving);
    cluster.causeway_json("a-1", &["local", "init", "--state-dir", &state_dir, "--voters", "a-1"]).await?;
    ensure!(cluster.causeway_json("a-1", &["cluster", "status"]).await?["join_policy"] == "closed");

    let client = TestClient::connect(&cluster, "a-1").await?;

    cluster.causeway_json("a-1", &["node", "drain", "a-2", "--why", "a new disk", "--wait", "60s"]).await?;
    let second = cluster.causeway("a-2", &["node", "drain", "a-2", "--why", "a new kernel"]).await?;
    failed(&second, 1, &["a-2 is already in maintenance (a new disk), started by ", "uid"])?;
    let no_capacity = cluster.causeway("a-1", &["node", "drain", "a-1"]).await?;
    failed(&no_capacity, 1, &["`a-2` is in maintenance (a new disk)"])?;
    failed(&cluster.causeway("a-1", &["node", "leave", "a-1"]).await?, 1, &["`a-2` is in maintenance (a new disk)"])?;
    ensure!(cluster.causeway_json("a-1", &["cluster", "status"]).await?["voters"] == serde_json::json!(["a-1"]));
    drop(client);

    ensure!(cluster.causeway_json("a-1", &leave).await?["how"] == "now");
    ensure!(cluster.causeway_json("a-1", &leave).await?["how"] == "already");

    // The eviction of the last node is refused before its drain.
    failed(&cluster.causeway("a-1", &["node", "leave", "a-1"]).await?, 1, &["the only voter", "stop its service"])?;
    ensure!(stage(&cluster, "a-1").await? == DrainStage::Serving);
    cluster.finish(&["a-1"], &Expected::default().line("evicted")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_runs_alone_and_can_be_abandoned_or_rolled_back() -> anyhow::Result<()> {
    let cluster = two_nodes().await?;
    let (causeway, state_dir) = (cluster.programs().causeway().display().to_string(), fleet_dir(&cluster));
    let version =
        cluster.causeway_json("a-1", &["node", "get", "a-2"]).await?["version"].as_str().context("a version")?.to_owned();
    let rollout = async |node: &str, to: &str, wait: &str, action: &str| {
        let options = ["rollout", "--only", "a-2", "--to", to, "--wait", wait, "--watch", "1ms", "--"];
        cluster.causeway(node, &[&options[..], &[&causeway, "dev", action, "{node}", "--dir", &state_dir]].concat()).await
    };

    // The first rollout stays in its COMMAND until its standard input closes.
    let mut first = tokio::process::Command::new(&causeway);
    first.args(["--socket", &cluster.node("a-1").listeners.operator_socket]);
    first.args(["rollout", "--to", "9.9", "--", "sh", "-c", "echo running on {node}; cat"]);
    let mut first = first.stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(first.stderr.take().context("stderr")?).lines();
    while lines.next_line().await?.context("the rollout ended early")? != "running on a-2" {}
    failed(&rollout("a-2", "9.9", "60s", "kill").await?, 1, &["another rollout (to 9.9, started by "])?;
    ensure!(stage(&cluster, "a-2").await? == DrainStage::Drained);

    // Terraform is interrupted, and the next apply initialises the fleet before it resumes the rollout.
    first.kill().await?;
    cluster.causeway_json("a-1", &["local", "init", "--state-dir", &state_dir, "--voters", "a-1"]).await?;
    ensure!(stage(&cluster, "a-2").await? == DrainStage::Serving);

    // The new release does not start, so the node's last reported version is the one to roll back to.
    failed(&rollout("a-1", "9.9", "1s", "stop").await?, 1, &["the rollout stopped at a-2"])?;
    wait_fenced(&cluster).await?;
    failed(&cluster.causeway("a-1", &["node", "undrain", "a-2"]).await?, 4, &["node `a-2` is unreachable"])?;
    for result in ["now runs", "already runs"] {
        let done = rollout("a-1", &version, "60s", "start").await?;
        ensure!(done.stdout == format!("a-2 {result} {version}\n").as_bytes(), "{done:?}");
    }

    // The machine is rebuilt, and its old id is not evicted.
    cluster.stop("a-2").await?;
    wait_fenced(&cluster).await?;
    std::fs::remove_dir_all(cluster.node_dir("a-2").join("data"))?;
    cluster.start_node("a-2").await?;
    cluster.wait_members("a-1", &["a-1", "a-2", "a-2"]).await?;
    let ambiguous = cluster.causeway("a-1", &["rollout", "--to", "9.9", "--", "false", "{node}"]).await?;
    failed(&ambiguous, 2, &["2 nodes have the name", &format!("causeway node evict {}", cluster.node("a-2").node_id)])?;
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_a_change_counts_the_voters_and_a_backup_is_incomplete() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    cluster.causeway_json("a-1", &["cluster", "raise-level"]).await?;
    let status = cluster.operator("a-1").await?.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner();
    let mut records = status.nodes.into_iter().filter_map(|summary| summary.node);
    let leader = records.find(|record| record.node_id == status.leader).context("a leader")?.name;
    for node in cluster.nodes().iter().filter(|node| node.name != leader) {
        cluster.kill(&node.name).await?;
    }
    let file = cluster.dir().join("fleet.toml").display().to_string();
    let (change, backup) =
        (["cluster", "access", "--join", "closed", "--timeout=8s"], ["cluster", "backup", &file, "--without-key"]);
    let (change, backup) = tokio::try_join!(cluster.causeway(&leader, &change), cluster.causeway(&leader, &backup))?;
    failed(&change, 4, &["3 voters are available"])?;
    failed(&backup, 4, &["the backup may lack recent changes"])?;
    ensure!(std::fs::read_to_string(&file)?.contains("# Warning: no quorum confirmed"));
    cluster.finish(&[&leader], &Expected::default()).await
}

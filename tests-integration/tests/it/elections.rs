//! Commands that change the fleet while it has no leader. None of them is repeated by the test.

mod outages;

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};

const NODES: [&str; 3] = ["a-1", "b-1", "c-1"];

/// A fleet of three voters, and their names with the leader's first.
async fn start() -> anyhow::Result<(Cluster, [&'static str; 3])> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let status = cluster.causeway_json("a-1", &["cluster", "status"]).await?;
    let mut nodes = NODES;
    nodes.sort_by_key(|node| status["leader"] != *node);
    Ok((cluster, nodes))
}

/// Makes a change through each service of the operator API, all at once.
async fn change_everything(cluster: &Cluster, node: &str) -> anyhow::Result<()> {
    let (map, policy) = (cluster.dir().join("map.toml"), cluster.dir().join("policy.toml"));
    std::fs::write(&map, "grace_seconds = 777\n")?;
    std::fs::write(&policy, "[limits]\nconnections_per_key = 9\n")?;
    let commands: [&[&str]; 5] = [
        &["derpmap", "apply", map.to_str().context("UTF-8")?],
        &["policy", "apply", "--yes", policy.to_str().context("UTF-8")?],
        &["token", "link"],
        &["tunnel", "enable"],
        &["cluster", "access", "--join", "closed"],
    ];
    for output in futures::future::try_join_all(commands.map(|command| cluster.causeway(node, command))).await? {
        // The lost leader cannot confirm the policy.
        let is_unconfirmed = output.status.code() == Some(4) && String::from_utf8_lossy(&output.stderr).contains("is committed");
        ensure!(output.status.success() || is_unconfirmed, "{output:?}");
    }
    Ok(())
}

/// Checks that each node has the changes of [`change_everything`], once.
async fn finish(cluster: Cluster, expected: &Expected) -> anyhow::Result<()> {
    for node in NODES {
        cluster.wait_healthy(node, DEADLINE).await?;
        wait_for("the changes", DEADLINE, async || {
            let has_settings = cluster.causeway_json(node, &["derpmap", "settings"]).await?["grace_seconds"] == 777;
            let has_policy = cluster.causeway_json(node, &["policy", "get"]).await?["revision"] == 1;
            let tokens = cluster.causeway_json(node, &["token", "ls"]).await?;
            Ok((has_settings && has_policy && tokens.as_array().context("a list")?.len() == 1).then_some(()))
        })
        .await?;
    }
    cluster.finish(&NODES, expected).await
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_outlast_a_killed_leader_and_wait_for_a_quorum_until_the_timeout() -> anyhow::Result<()> {
    let (cluster, [leader, asked, third]) = start().await?;
    cluster.kill(leader).await?;
    change_everything(&cluster, asked).await?;

    cluster.kill(third).await?;
    // The first answer may have to wait until the node notices its loss.
    let mut command = tokio::process::Command::new(cluster.programs().causeway());
    command.args(["--socket", &cluster.node(asked).listeners.operator_socket, "--timeout=1m", "tunnel", "disable"]);
    let mut waiting = command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut notes = BufReader::new(waiting.stderr.take().context("piped")?).lines();
    while !notes.next_line().await?.context("the command did not wait")?.contains("for up to 1m: the fleet has no quorum") {}

    let given_up = cluster.causeway(asked, &["--timeout=3s", "token", "link"]).await?;
    let said = String::from_utf8_lossy(&given_up.stderr);
    ensure!(given_up.status.code() == Some(4) && said.contains("causeway raft recover"), "{given_up:?}");

    cluster.start_node(third).await?;
    // The former leader is still down, so it cannot confirm the change.
    while !notes.next_line().await?.context("the change was not stored")?.contains("the change is stored") {}
    ensure!(waiting.wait().await?.code() == Some(4));
    cluster.start_node(leader).await?;
    finish(cluster, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_outlast_a_silent_leader() -> anyhow::Result<()> {
    let (cluster, [leader, asked, _]) = start().await?;
    let pid = Pid::from_raw(cluster.node(leader).pid.try_into()?).context("a process")?;
    // Its connections stay open, as after a power cut.
    kill_process(pid, Signal::STOP)?;
    let changed = change_everything(&cluster, asked).await;
    kill_process(pid, Signal::CONT)?;
    changed?;
    finish(cluster, &Expected::default().after_freeze()).await
}

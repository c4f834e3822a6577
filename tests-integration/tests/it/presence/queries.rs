//! What scripts learn from `causeway presence`: a watch that is right or ends, and queries that agree.

use std::collections::BTreeSet;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use causeway_client::SendError;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::process;

/// Keys, each with the name of a node that holds it.
type Claims = BTreeSet<(String, String)>;

fn claims_of(clients: &[&TestClient]) -> Claims {
    clients.iter().map(|client| (client.key().to_text(), client.node().to_owned())).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// A script that mirrors `presence watch`.
struct Watch {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    claims: Claims,
    /// The kinds of change that it has read.
    seen: Vec<String>,
}

impl Watch {
    /// Returns when the snapshot has been read.
    async fn start(cluster: &Cluster, node: &str, arguments: &[&str]) -> anyhow::Result<Self> {
        let mut command = Command::new(cluster.programs().causeway());
        command.arg("--socket").arg(&cluster.node(node).listeners.operator_socket).args(["presence", "watch", "-o", "jsonl"]);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let lines = BufReader::new(child.stdout.take().context("piped")?).lines();
        let mut watch = Self { child, lines, claims: Claims::new(), seen: Vec::new() };
        while watch.count("synced") == 0 {
            ensure!(watch.read().await?, "the watch ended before `synced`");
        }
        Ok(watch)
    }

    fn count(&self, kind: &str) -> usize {
        self.seen.iter().filter(|seen| *seen == kind).count()
    }

    /// Applies one change. Returns `false` at the end of the output.
    async fn read(&mut self) -> anyhow::Result<bool> {
        let line = timeout(DEADLINE, self.lines.next_line()).await;
        let Some(line) = line.with_context(|| format!("the watch is silent, and holds {:?}", self.claims))?? else {
            return Ok(false);
        };
        let change: Value = serde_json::from_str(&line)?;
        let (kind, claim) = (text(&change["change"]), (text(&change["key"]), text(&change["node"])));
        match kind.as_str() {
            "present" | "claimed" => {
                self.claims.insert(claim);
            }
            "released" => {
                self.claims.remove(&claim);
            }
            "owner_lost" => self.claims.retain(|(_, node)| *node != claim.1),
            _ => {}
        }
        self.seen.push(kind);
        Ok(true)
    }

    async fn wait_holds(&mut self, clients: &[&TestClient]) -> anyhow::Result<()> {
        while self.claims != claims_of(clients) {
            ensure!(self.read().await?, "the watch ended");
        }
        Ok(())
    }

    /// Reads the remaining changes, and checks that the command fails with `why` and the advice to start again.
    async fn expect_end(&mut self, why: &str) -> anyhow::Result<()> {
        while self.read().await? {}
        let mut errors = BufReader::new(self.child.stderr.take().context("piped")?).lines();
        let (error, status) = (errors.next_line().await?.unwrap_or_default(), self.child.wait().await?);
        ensure!(status.code() == Some(4) && error.contains(why) && error.contains("start the watch again"), "{status}: {error}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_fails_when_its_node_freezes_stops_or_crashes() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let client = TestClient::connect(&cluster, "a-1").await?;

    let mut watch = Watch::start(&cluster, "b-1", &[]).await?;
    kill_process(process(&cluster, "b-1")?, Signal::STOP)?;
    let ended = watch.expect_end("stopped responding").await;
    kill_process(process(&cluster, "b-1")?, Signal::CONT)?;
    ended?;

    cluster.wait_healthy("b-1", DEADLINE).await?;
    cluster.wait_held(&["b-1"], client.key(), "a-1", DEADLINE).await?;
    let mut watch = Watch::start(&cluster, "b-1", &[]).await?;
    cluster.stop("b-1").await?;
    watch.expect_end("the node is stopping").await?;
    ensure!(watch.claims == claims_of(&[&client]), "a healthy peer was reported as lost: {:?}", watch.seen);

    cluster.start_node("b-1").await?;
    let mut watch = Watch::start(&cluster, "b-1", &["--changes-only"]).await?;
    cluster.kill("b-1").await?;
    watch.expect_end("the connection was lost").await?;
    drop(client);
    cluster.finish(&["a-1"], &Expected::default().after_freeze()).await
}

/// Checks that every query at `a-1` shows exactly the clients in `connected`, and that JSON keeps the claims of the `lost` ones.
async fn check_queries(cluster: &Cluster, connected: &[&TestClient], lost: &[&TestClient]) -> anyhow::Result<()> {
    let listed = cluster.causeway_json("a-1", &["presence", "ls"]).await?;
    for (clients, is_valid) in [(connected, true), (lost, false)] {
        let mut found = Claims::new();
        for entry in items(&listed) {
            let claims = items(&entry["claims"]).filter(|claim| claim["valid"] == is_valid);
            found.extend(claims.map(|claim| (text(&entry["key"]), text(&claim["node"]))));
        }
        ensure!(found == claims_of(clients), "{listed}");
    }

    for client in connected.iter().chain(lost) {
        let output = cluster.causeway("a-1", &["presence", "get", "-o", "json", &client.key().to_text()]).await?;
        let entry: Value = serde_json::from_slice(&output.stdout)?;
        let is_connected = connected.iter().any(|other| other.key() == client.key());
        ensure!(output.status.code() == Some(if is_connected { 0 } else { 4 }), "{}: {entry}", output.status);
        ensure!(items(&entry["claims"]).any(|claim| claim["node"] == client.node()), "{entry}");
    }

    let keys_at = |prefix: &str| -> BTreeSet<String> {
        claims_of(connected).into_iter().filter(|(_, node)| node.starts_with(prefix)).map(|(key, _)| key).collect()
    };
    let limit = keys_at("").len().to_string();
    for (filter, prefix) in [(["--limit", &limit], ""), (["--node", "b-1"], "b-1"), (["--region", "b"], "b")] {
        let table = String::from_utf8(cluster.causeway("a-1", &[&["presence", "ls"], &filter[..]].concat()).await?.stdout)?;
        let keys: BTreeSet<String> =
            table.split_whitespace().filter(|word| word.starts_with("nodekey:")).map(Into::into).collect();
        ensure!(keys == keys_at(prefix) && table.contains("b-1") != keys_at("b-1").is_empty(), "{filter:?}: {table}");
    }

    for command in ["region", "node"] {
        let rows = cluster.causeway_json("a-1", &[command, "ls"]).await?;
        ensure!(items(&rows).filter_map(|row| row["claims"].as_u64()).sum::<u64>() == connected.len() as u64, "{rows}");
    }
    wait_for("the count to agree", DEADLINE, async || {
        let count = cluster.causeway_json("a-1", &["presence", "count"]).await?;
        Ok((count["claims"] == connected.len() && count["keys"] == keys_at("").len()).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_and_queries_agree_while_a_node_freezes_returns_and_restarts() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let near = TestClient::connect(&cluster, "a-1").await?;
    let shared = TestClient::connect_as(&cluster, "b-1", near.private()).await?;
    let (far, other) = (TestClient::connect(&cluster, "b-1").await?, TestClient::connect(&cluster, "b-1").await?);
    let all = [&near, &shared, &far, &other];
    let mut watch = Watch::start(&cluster, "a-1", &[]).await?;
    watch.wait_holds(&all).await?;
    check_queries(&cluster, &all, &[]).await?;

    kill_process(process(&cluster, "b-1")?, Signal::STOP)?;
    let while_frozen = async {
        watch.wait_holds(&[&near]).await?;
        check_queries(&cluster, &[&near], &[&shared, &far, &other]).await?;
        Watch::start(&cluster, "a-1", &[&near.key().to_text()]).await
    };
    let of_one_key = while_frozen.await;
    kill_process(process(&cluster, "b-1")?, Signal::CONT)?;
    let mut of_one_key = of_one_key?;
    ensure!(of_one_key.claims == claims_of(&[&near]), "{:?}", of_one_key.claims);
    watch.wait_holds(&all).await?;
    of_one_key.wait_holds(&[&near, &shared]).await?;

    cluster.kill("b-1").await?;
    cluster.start_node("b-1").await?;
    let new = TestClient::connect(&cluster, "b-1").await?;
    watch.wait_holds(&[&near, &new]).await?;
    of_one_key.wait_holds(&[&near]).await?;
    check_queries(&cluster, &[&near, &new], &[]).await?;
    drop((near, shared, far, other, new));
    cluster.finish(&["a-1"], &Expected::default().after_freeze()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_fails_when_its_reader_falls_too_far_behind() -> anyhow::Result<()> {
    /// More than the node's backlog and the buffers on the way hold together.
    const CHANGES: usize = 130_000;

    let cluster = Cluster::start(1, 1, &[]).await?;
    let mut client = TestClient::connect(&cluster, "a-1").await?;
    let mut watch = Watch::start(&cluster, "a-1", &[]).await?;
    // Each change of home is a new claim.
    let mut changes = 0_usize;
    while changes < CHANGES {
        match client.sender().note_preferred(changes.is_multiple_of(2)) {
            Err(SendError::Full) => tokio::task::yield_now().await,
            sent => changes += sent.map(|()| 1)?,
        }
    }
    client.send(client.key(), b"after the last change").await?;
    client.expect(client.key(), b"after the last change").await?;
    watch.expect_end("too far behind").await?;
    ensure!(watch.count("synced") == 1, "the watch sent a second snapshot");
    ensure!(Watch::start(&cluster, "a-1", &[]).await?.claims == claims_of(&[&client]));
    drop(client);
    cluster.finish(&["a-1"], &Expected::default()).await
}

//! A fleet of an earlier release that is upgraded node by node while clients talk and an operator works: `make upgrade-test`.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs::{Programs, RELEASED_DIR_VARIABLE};
use serde_json::Value;
use tempfile::TempDir;

use crate::operator::remote::{Credentials, WITH_PORT};
use crate::rollout;
use crate::traffic::{Restart, Traffic};

/// What a fleet may take to be whole again after one of its nodes is back.
const HEALED: Duration = Duration::from_secs(60);
/// What an operator's command may take while the leader changes.
const DONE: Duration = Duration::from_secs(30);

/// The nodes that stay; `c-2` dies on the way and is evicted.
const NODES: [&str; 5] = ["a-1", "a-2", "b-1", "b-2", "c-1"];
const DEAD: &str = "c-2";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    LeaderFirst,
    LeaderLast,
}

/// A fleet whose nodes run one of two releases each.
struct Fleet {
    cluster: Cluster,
    traffic: Traffic,
    old: Programs,
    new: Programs,
    restarts: Vec<Restart>,
    /// Counts the changes of the map's settings.
    edition: u32,
    _stand_in: TempDir,
}

impl Fleet {
    async fn start(old: Programs) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let stand_in = dir.path().join("causewayd");
        // The second argument is the node's configuration; the test writes beside it which program the node is to run.
        let released = old.causewayd();
        let script =
            format!("#!/bin/sh\nexec \"$(cat \"${{2%/*}}/release\" 2>/dev/null || echo '{}')\" \"$@\"\n", released.display());
        std::fs::write(&stand_in, script)?;
        std::fs::set_permissions(&stand_in, std::fs::Permissions::from_mode(0o755))?;
        let arguments = ["--regions", "3", "--nodes-per-region", "2"].map(str::to_owned);
        let cluster = Cluster::start_by(old.clone(), Some(&stand_in), &arguments).await?;
        let traffic = Traffic::start(&cluster, &NODES).await?;
        Ok(Self { cluster, traffic, old, new: Programs::get()?, restarts: Vec::new(), edition: 0, _stand_in: dir })
    }

    /// Admits only the clients that are talking, by a policy of the earlier release.
    async fn close(&self) -> anyhow::Result<()> {
        let (keys, file) =
            (NODES.map(|node| self.traffic.key(node).to_text()).join("\n"), self.cluster.dir().join("policy.toml"));
        std::fs::write(self.cluster.dir().join("keys"), keys)?;
        std::fs::write(&file, "[admission]\nsources = ['allow_file']\nallow_file = 'keys'\n")?;
        self.json(&self.old, NODES[0], &["policy", "apply", file.to_str().context("path")?]).await.map(drop)
    }

    async fn status(&self, node: &str) -> anyhow::Result<Value> {
        self.json(&self.new, node, &["cluster", "status"]).await
    }

    async fn leader(&self) -> anyhow::Result<String> {
        wait_for("a leader", DONE, async || {
            let leader = self.status(NODES[0]).await?["leader"].as_str().unwrap_or_default().to_owned();
            Ok(Some(leader).filter(|leader| !leader.is_empty()))
        })
        .await
    }

    async fn json(&self, by: &Programs, node: &str, arguments: &[&str]) -> anyhow::Result<Value> {
        let output = self.cluster.causeway_of(by, node, &[&["-o", "json"], arguments].concat()).await?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{} {arguments:?} at {node}: {said}", by.causeway().display());
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Restarts a node with the program of `release` while an operator changes a setting, and waits until the fleet is whole.
    async fn restart(&mut self, node: &str, release: &Programs) -> anyhow::Result<()> {
        println!("{node} becomes {}", version(release)?);
        let from = Instant::now();
        let (cluster, edition) = (&self.cluster, self.edition + 1);
        let restart = async {
            cluster.stop(node).await?;
            std::fs::write(cluster.node_dir(node).join("release"), release.causewayd().display().to_string())?;
            cluster.start_node(node).await
        };
        let (restarted, changed) = tokio::join!(restart, self.change_settings(node, edition));
        restarted?;
        changed?;
        self.edition = edition;
        self.traffic.wait_held(&self.cluster, &NODES).await?;
        // Whoever finds the client there again has no reason to lose its packets.
        self.restarts.push(Restart { node: node.to_owned(), from, until: Instant::now() });
        for observer in NODES {
            self.cluster.wait_healthy(observer, HEALED).await?;
        }
        self.check(node).await
    }

    /// Makes another DERP map, by each release in turn and through any voter but the one that restarts.
    async fn change_settings(&self, restarting: &str, edition: u32) -> anyhow::Result<()> {
        let file = self.cluster.dir().join("map.toml");
        let settings = format!("grace_seconds = {}\n[regions.902]\nscore = 0.{edition}5\n", 600 + edition);
        std::fs::write(&file, settings)?;
        let by = if edition.is_multiple_of(2) { &self.old } else { &self.new };
        let voters: Vec<_> = ["a-1", "b-1", "c-1"].into_iter().filter(|voter| *voter != restarting).collect();
        let through = voters[edition as usize / 2 % voters.len()];
        let file = file.to_str().context("path")?;
        // A CLI or a node before 0.5.0 does not retry during an election.
        let mut said = None;
        let applied = wait_for("the settings to be taken", DONE, async || {
            let applied = self.json(by, through, &["derpmap", "apply", file]).await;
            Ok(applied.map_err(|error| said = Some(error)).ok())
        });
        applied.await.with_context(|| format!("{said:?}"))?;
        Ok(())
    }

    /// What an operator sees, with the tool of either release, at `node` and at another one.
    async fn check(&self, node: &str) -> anyhow::Result<()> {
        for observer in NODES {
            wait_for(&format!("{observer} to have the settings"), DONE, async || {
                let settings = self.json(&self.new, observer, &["derpmap", "settings"]).await?;
                let score = format!("0.{}5", self.edition).parse::<f64>()?;
                let is_new = settings["grace_seconds"] == 600 + self.edition && settings["regions"]["902"]["score"] == score;
                Ok(is_new.then_some(()))
            })
            .await?;
        }
        let other = NODES.into_iter().find(|other| *other != node).context("another node")?;
        let key = self.traffic.key(node).to_text();
        for (by, asked) in [(&self.old, node), (&self.new, node), (&self.old, other), (&self.new, other)] {
            let nodes = self.json(by, asked, &["node", "ls"]).await?;
            let listed = nodes.as_array().into_iter().flatten().find(|listed| listed["name"] == node).context("listed")?;
            ensure!(listed["version"] == self.version_of(node)?, "{asked} lists {listed}");
            for consistent in [&[][..], &["--consistent"]] {
                let entry = self.json(by, asked, &[&["presence", "get", &key], consistent].concat()).await?;
                ensure!(entry["claims"][0]["node"] == node && entry["claims"][1].is_null(), "{asked} says {entry}");
            }
            let count = self.json(by, asked, &["presence", "count"]).await?;
            ensure!(count["keys"] == NODES.len(), "{asked} counts {count}");
            let trace = self.json(by, asked, &["trace", &key, &self.traffic.key(other).to_text()]).await?;
            ensure!(trace["delivered"] == true, "{asked} says {trace}");
        }
        Ok(())
    }

    /// The version of the program that `node` runs.
    fn version_of(&self, node: &str) -> anyhow::Result<String> {
        let release = std::fs::read_to_string(self.cluster.node_dir(node).join("release")).unwrap_or_default();
        version(if release == self.new.causewayd().display().to_string() { &self.new } else { &self.old })
    }

    /// A node dies for good, and is evicted by the tool of `by` through a node of the other release.
    async fn lose_one(&self, by: &Programs, through: &str) -> anyhow::Result<()> {
        self.cluster.kill(DEAD).await?;
        wait_for("the dead node to be missed", HEALED, async || {
            let nodes = self.json(&self.new, through, &["node", "ls"]).await?;
            Ok(nodes.as_array().into_iter().flatten().any(|node| node["name"] == DEAD && node["heard"] == false).then_some(()))
        })
        .await?;
        self.json(by, through, &["node", "evict", DEAD]).await?;
        for observer in NODES {
            wait_for(&format!("{observer} to forget {DEAD}"), DONE, async || {
                let nodes = self.json(&self.old, observer, &["node", "ls"]).await?;
                Ok((nodes.as_array().context("a list")?.len() == NODES.len()).then_some(()))
            })
            .await?;
        }
        Ok(())
    }
}

fn version(release: &Programs) -> anyhow::Result<String> {
    let output = Command::new(release.causewayd()).arg("--version").output()?;
    Ok(String::from_utf8(output.stdout)?.trim().strip_prefix("causewayd ").context("a version")?.to_owned())
}

fn released() -> anyhow::Result<Programs> {
    Programs::released().with_context(|| format!("{RELEASED_DIR_VARIABLE} is not set: run `make upgrade-test`"))
}

async fn upgrade(order: Order, is_open: bool) -> anyhow::Result<()> {
    let old = released()?;
    let mut fleet = Fleet::start(old.clone()).await?;
    if !is_open {
        fleet.close().await?;
    }
    let new = fleet.new.clone();
    let mut left = NODES.to_vec();
    let mut went_back = false;
    while !left.is_empty() {
        let leader = fleet.leader().await?;
        let is_next = |node: &&str| (*node == leader) == (order == Order::LeaderFirst);
        let node = left.iter().copied().find(is_next).unwrap_or(left[0]);
        fleet.restart(node, &new).await?;
        if left.len() == NODES.len() {
            let old_voter = ["a-1", "b-1", "c-1"].into_iter().find(|voter| *voter != node).context("an old voter")?;
            fleet.lose_one(&new, old_voter).await?;
        }
        if left.len() == 3 && !went_back {
            // The operator has second thoughts, and then goes on.
            fleet.restart(node, &old).await?;
            went_back = true;
        } else {
            left.retain(|left| *left != node);
        }
    }
    let Fleet { cluster, traffic, restarts, .. } = fleet;
    for node in NODES {
        ensure!(TestClient::connect(&cluster, node).await.is_ok() == is_open, "{node} treats strangers differently now");
    }
    traffic.finish(&restarts).await?;
    cluster.finish(&NODES, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds earlier releases: make upgrade-test"]
async fn an_open_fleet_is_upgraded_node_by_node_with_the_leader_first() -> anyhow::Result<()> {
    upgrade(Order::LeaderFirst, true).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds earlier releases: make upgrade-test"]
async fn a_closed_fleet_is_upgraded_node_by_node_with_the_leader_last() -> anyhow::Result<()> {
    upgrade(Order::LeaderLast, false).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds earlier releases: make upgrade-test"]
async fn a_fleet_is_upgraded_by_one_command() -> anyhow::Result<()> {
    let old = released()?;
    rollout::roll_out(old, &Programs::get()?.causewayd()).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds earlier releases: make upgrade-test"]
async fn either_cli_evicts_a_running_node_of_the_other_release() -> anyhow::Result<()> {
    let (old, new) = (released()?, Programs::get()?);
    for (nodes, cli) in [(&old, &new), (&new, &old)] {
        let cluster = Cluster::start_by(nodes.clone(), None, &["--regions=1", "--nodes-per-region=2"].map(str::to_owned)).await?;
        let output = cluster.causeway_of(cli, "a-1", &["node", "evict", "a-2"]).await?;
        ensure!(output.status.success(), "{}: {output:?}", version(cli)?);
        cluster.wait_members("a-1", &["a-1"]).await?;
        cluster.finish(&["a-1"], &Expected::default().line("evicted from the fleet")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds earlier releases: make upgrade-test"]
async fn the_earlier_cli_accepts_the_certificate_of_the_operator_port() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[WITH_PORT]).await?;
    let mut list = Credentials::trusted(&cluster).await?.command(&released()?.causeway(), &cluster, "a-1", &["node", "ls"]);
    let output = list.output().await?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("a-1"), "{output:?}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

//! Another release on all nodes of a fleet, by one command that fails and is killed on the way, while clients talk.

mod in_place;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_rpc::v1;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs::{Programs, other_build};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

use crate::traffic::{Restart, Traffic};

const NODES: [&str; 4] = ["a-1", "a-2", "b-1", "b-2"];
/// The node that the operator asks, which gets the release as well.
const ASKED: &str = "a-1";
/// A client may need so long to be back after its node is.
const BACK: Duration = Duration::from_secs(6);

/// What the operator sees of a rollout, line by line, and how it ends.
struct Rollout<'a> {
    cluster: &'a Cluster,
    new: &'a Path,
    to: String,
    /// When each node was begun, and when it was back.
    away: BTreeMap<String, (Instant, Option<Instant>)>,
}

/// How the operator's program ended, and all that it said.
struct Ended {
    code: Option<i32>,
    said: String,
    result: Value,
}

impl Rollout<'_> {
    /// Runs `causeway rollout` with a shell's `command` for each node. Kills both once they are at work on `kill_at`.
    async fn run(&mut self, command: &str, kill_at: Option<usize>) -> anyhow::Result<Ended> {
        let mut rollout = tokio::process::Command::new(Programs::get()?.causeway());
        rollout.arg("--socket").arg(&self.cluster.node(ASKED).listeners.operator_socket);
        rollout.args(["-o", "json", "rollout", "--to", &self.to, "--watch", "1s", "--over", "1s", "--", "sh", "-c", command]);
        rollout.env("FLEET", self.cluster.dir().join("fleet")).env("CAUSEWAY", Programs::get()?.causeway());
        rollout.env("CAUSEWAYD", self.new).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let mut running = rollout.spawn()?;
        let mut lines = BufReader::new(running.stderr.take().context("stderr")?).lines();
        let mut said = String::new();
        while let Some(line) = lines.next_line().await? {
            self.note(line.trim_start_matches("causeway: "));
            println!("{line}");
            said += &format!("{line}\n");
            if kill_at.is_some_and(|at| self.away.len() == at && line.contains("clients")) {
                let group = running.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("a process")?;
                kill_process_group(group, Signal::KILL)?;
                break;
            }
        }
        let mut result = Vec::new();
        running.stdout.take().context("stdout")?.read_to_end(&mut result).await?;
        let code = running.wait().await?.code();
        Ok(Ended { code, said, result: serde_json::from_slice(&result).unwrap_or_default() })
    }

    fn note(&mut self, line: &str) {
        if let Some(node) = line.strip_suffix(&format!(" runs {}, and the fleet is healthy", self.to)) {
            self.away.entry(node.to_owned()).and_modify(|(_, back)| *back = Some(Instant::now()));
        } else if let Some((node, _)) = line.split_once(": installing ").filter(|(node, _)| NODES.contains(node)) {
            self.away.entry(node.to_owned()).or_insert((Instant::now(), None));
        }
    }

    /// While whom packets may be lost.
    fn restarts(&self) -> anyhow::Result<Vec<Restart>> {
        let restart = |(node, (from, back)): (&String, &(Instant, Option<Instant>))| {
            let until = back.with_context(|| format!("{node} never came back"))? + BACK;
            Ok(Restart { node: node.clone(), from: *from, until })
        };
        self.away.iter().map(restart).collect()
    }
}

/// Rolls the program `new` out on a fleet of `old` ones.
pub(crate) async fn roll_out(old: Programs, new: &Path) -> anyhow::Result<()> {
    let said = String::from_utf8(Command::new(new).arg("--version").output()?.stdout)?;
    let to = said.trim().strip_prefix("causewayd ").context("a version")?.to_owned();
    let arguments = ["--regions", "2", "--nodes-per-region", "2", "--set", "raft.profile=wan"].map(str::to_owned);
    let cluster = Cluster::start_by(old, None, &arguments).await?;
    let traffic = Traffic::start(&cluster, &NODES).await?;
    let mut rollout = Rollout { cluster: &cluster, new, to: to.clone(), away: BTreeMap::new() };

    // The first node ends, and what was to install the release fails there.
    let stop = r#""$CAUSEWAY" dev stop {node} --dir "$FLEET""#;
    let failed = rollout.run(&format!("{stop} && exit 7"), None).await?;
    let first = rollout.away.keys().next().context("a first node")?.clone();
    ensure!(failed.code == Some(1) && failed.said.contains(&format!("stopped at {first}")), "{}", failed.said);
    ensure!(failed.said.contains("exit status: 7") && rollout.away.len() == 1, "{}", failed.said);

    // It goes on there, and is killed while the next one's clients go.
    let install = format!(r#"{stop} && "$CAUSEWAY" dev start {{node}} --dir "$FLEET""#);
    let killed = rollout.run(&install, Some(2)).await?;
    ensure!(killed.said.starts_with(&format!("causeway: {first}: installing ")) && rollout.away.len() == 2, "{}", killed.said);

    // Whoever repeats it later finds a fleet that is not whole, and goes on all the same. Older releases cannot be drained.
    let second = rollout.away.keys().find(|node| **node != first).context("a second node")?;
    let drain = v1::Drain { why: format!("rollout of {to}"), without_lease: true, ..Default::default() };
    let request = v1::DrainNodeRequest { node: second.clone(), drain: Some(drain) };
    if cluster.operator(ASKED).await?.drain_node(request).await.is_ok() {
        let is_told = async || {
            let status = cluster.causeway(ASKED, &["-o", "json", "cluster", "status"]).await?;
            let status: Value = serde_json::from_slice(&status.stdout)?;
            Ok((status["healthy"] == false).then_some(()))
        };
        wait_for("a fleet that is not whole", BACK, is_told).await?;
    }

    let done = rollout.run(&install, None).await?;
    ensure!(done.code == Some(0) && done.result["to"] == to, "{}", done.said);
    let again = rollout.run("false {node}", None).await?;
    ensure!(again.code == Some(0) && again.result["replaced"] == Value::Array(Vec::new()), "{}", again.said);
    for node in NODES {
        let listed = cluster.causeway_json(ASKED, &["node", "get", node]).await?;
        ensure!(listed["version"] == to, "{listed}");
    }
    traffic.wait_held(&cluster, &NODES).await?;
    traffic.finish(&rollout.restarts()?).await?;
    cluster.finish(&NODES, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_comes_to_all_nodes_by_one_command_that_fails_and_is_killed_on_the_way() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let new = dir.path().join("causewayd");
    let programs = Programs::get()?;
    other_build(&programs.causewayd(), &new)?;
    roll_out(programs, &new).await
}

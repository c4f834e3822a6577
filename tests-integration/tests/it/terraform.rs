//! `terraform apply` of `terraform/fleets/local`, for real: apply, an empty second plan, packets, destroy without a trace.

mod accidents;
mod converge;
mod day_two;
mod module;
mod readme;
mod reconcile;
pub(crate) mod root;
pub(crate) mod ssh;
mod upgrade;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::{ClientBuilder, Event, Trust, load_map};
use causeway_ops::internals::FleetDir;
use causeway_ops::internals::Identity;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::ports;
use causeway_tests_integration::programs::Programs;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::day_two::Target;
use self::root::Root;
use crate::example_policy::{ExamplePolicy, SECRET};

/// Ends a test that hangs. nextest allows longer.
const LIMIT: Duration = Duration::from_secs(900);

/// The local root, and its nodes.
struct Workspace {
    root: Root,
    programs: Programs,
}

impl Workspace {
    /// `None` where neither Terraform nor OpenTofu is installed.
    fn new() -> anyhow::Result<Option<Self>> {
        let Some(root) = Root::new("local")? else { return Ok(None) };
        let mut workspace = Self { root, programs: Programs::get()? };
        // A demo on the same machine must not share addresses.
        let network = ports::spare_network()?;
        let state_dir = workspace.state_dir().display().to_string();
        workspace.root.variables.extend([("TF_VAR_network".to_owned(), network), ("TF_VAR_state_dir".to_owned(), state_dir)]);
        Ok(Some(workspace))
    }

    fn state_dir(&self) -> PathBuf {
        self.root.dir().join("fleet")
    }

    /// The nodes of the status file.
    fn nodes(&self) -> anyhow::Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&std::fs::read_to_string(self.state_dir().join("status.json"))?)?;
        status["nodes"].as_array().cloned().context("nodes")
    }

    /// Node name to process id, of the nodes that run.
    fn running(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let output = Command::new(self.programs.causeway())
            .args(["-o", "json", "local", "list", "--state-dir"])
            .arg(self.state_dir())
            .output()?;
        let nodes: Vec<Value> = serde_json::from_slice(&output.stdout).context("local list")?;
        let running = nodes.iter().filter(|node| node["running"] == true);
        Ok(running.filter_map(|node| Some((node["name"].as_str()?.to_owned(), node["pid"].as_u64()?))).collect())
    }
}

impl Target for Workspace {
    fn root(&mut self) -> &mut Root {
        &mut self.root
    }

    fn trust(&self) -> anyhow::Result<Trust> {
        Ok(Trust::ca_file(self.state_dir().join("ca.pem"))?)
    }

    fn provide(&mut self, _node: &'static str) -> anyhow::Result<()> {
        Ok(())
    }

    fn installed(&self) -> anyhow::Result<Vec<String>> {
        Ok(FleetDir::new(&self.state_dir())?.nodes()?.iter().map(|node| node.name().to_owned()).collect())
    }

    fn ask(&self, node: &str, question: &str) -> anyhow::Result<Value> {
        let mut command = Command::new(self.programs.causeway());
        command.arg("--socket").arg(self.state_dir().join(node).join("operator.sock")).args(["-o", "json"]);
        let output = command.args(question.split(' ')).output()?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("{node}: {question}: {output:?}"))
    }

    fn mesh_keys(&self, _node: &str) -> anyhow::Result<String> {
        self.shell(&format!("cat {}/mesh.key*", self.state_dir().display()))
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        for node in FleetDir::new(&self.state_dir())?.nodes()? {
            for process in [node.supervisor(), node.process()].iter().filter_map(|file| Identity::read(file)) {
                // A node may have followed its supervisor already.
                kill_process(Pid::from_raw(process.pid.cast_signed()).context("a process")?, Signal::KILL).ok();
            }
        }
        Ok(())
    }

    fn is_clean(&self) -> anyhow::Result<()> {
        ensure!(!self.state_dir().exists(), "files are left in {}", self.state_dir().display());
        Ok(())
    }
}

impl Deref for Workspace {
    type Target = Root;

    fn deref(&self) -> &Root {
        &self.root
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // Also where Terraform itself is broken.
        let clean = Command::new(self.programs.causeway()).args(["local", "clean", "--state-dir"]).arg(self.state_dir()).output();
        drop(clean);
    }
}

pub(crate) async fn packet_across(map: &DerpMap, trust: &Trust, from: RegionId, to: RegionId) -> anyhow::Result<()> {
    packet_between(&[NodePrivate::generate(), NodePrivate::generate()], map, trust, from, to).await
}

async fn packet_between(
    [sender_key, receiver_key]: &[NodePrivate; 2],
    map: &DerpMap,
    trust: &Trust,
    from: RegionId,
    to: RegionId,
) -> anyhow::Result<()> {
    let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
    let map = std::sync::Arc::new(map.clone());
    let connect = async |key: &NodePrivate, region| {
        let builder = ClientBuilder::new(key.clone()).region(map.clone(), region).trust(trust.clone());
        builder.connect(&tasks, &cancel).await
    };
    let sender = connect(sender_key, from).await?;
    let receiver = connect(receiver_key, to).await?;
    let (sender, _sender_events) = sender.split();
    let (_sender, mut receiver) = receiver.split();
    // The sender's node may not know the receiver's claim yet, and the map gives no access to ask it.
    let (src, payload) = wait_for("a packet", DEADLINE, async || {
        sender.send(&receiver_key.public(), b"across").await?;
        match tokio::time::timeout(Duration::from_millis(200), receiver.recv()).await.ok().transpose()? {
            Some(Event::Packet { src, payload }) => Ok(Some((src, payload))),
            _ => Ok(None),
        }
    })
    .await?;
    ensure!(src == sender_key.public() && payload[..] == b"across"[..], "wrong packet");
    cancel.cancel();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_fleet_is_applied_unchanged_by_a_second_plan_and_destroyed_without_a_trace() -> anyhow::Result<()> {
    let Some(mut workspace) = Workspace::new()? else { return Ok(()) };
    let policy = ExamplePolicy::write(&workspace.path(), [])?;
    workspace.root.set("policy", &"policy.toml".into());
    let mut printed = workspace.apply(&[])?;
    let pids = workspace.running()?;
    ensure!(pids.len() == 6, "six nodes run: {pids:?}");
    workspace.plan_is_empty(&[])?;

    let outputs = workspace.outputs()?;
    let text = |name: &str| outputs.get(name).and_then(Value::as_str).with_context(|| format!("output {name}"));
    let trust = Trust::ca_file(text("ca_file")?)?;
    let served = load_map(text("derpmap_url")?, Some(&trust)).await?;
    let planned = DerpMap::from_json(text("derp_map_json")?.as_bytes())?;
    assert_eq!(served.regions, planned.regions, "the map the fleet serves is the map that was planned");
    packet_between(&policy.acme, &served, &trust, RegionId(901), RegionId(903)).await?;
    policy.is_enforced(&served, &trust).await?;
    policy.revoke_home()?;
    printed += &workspace.succeed(&["plan", "-out=plan"])?;
    printed += &workspace.shell("terraform show -json plan")?;
    printed += &workspace.succeed(&["apply", "plan"])?;
    policy.is_enforced(&served, &trust).await?;
    ensure!(workspace.running()? == pids, "a plan or a key list restarted a node");
    assert_eq!(workspace.files_holding("admission is open")?, [""; 0].map(PathBuf::from));
    let sockets = outputs["operator_sockets"].as_object().context("operator_sockets")?;
    for (node, socket) in sockets {
        let socket = socket.as_str().context("path")?;
        let status = Command::new(workspace.programs.causeway()).args(["--socket", socket, "cluster", "status"]).output()?;
        ensure!(status.status.success(), "{node}: {}", String::from_utf8_lossy(&status.stderr));
    }

    // A setting and a further listener change every process and no identity.
    let ids =
        |nodes: &[Value]| -> Vec<Value> { nodes.iter().map(|node| serde_json::json!([node["name"], node["node_id"]])).collect() };
    let before = ids(&workspace.nodes()?);
    let fleet = "fleet={name=\"local\",domain=\"causeway.test\",listeners={operator={port=7444}}}";
    let config = r#"config={admission={networks=[{name="own",verify_url="http://127.0.0.1:1/",connections=5}]}}"#;
    let set = ["-var", "set=[\"log.format=\\\"json\\\"\"]", "-var", fleet, "-var", config];
    printed += &workspace.apply(&set)?;
    workspace.plan_is_empty(&set)?;
    let nodes = workspace.nodes()?;
    assert_eq!(ids(&nodes), before, "nodes keep their identity");
    let table = workspace.outputs()?["listeners"].clone();
    assert_eq!(table["operator"], serde_json::json!({"port": 17444, "protocol": "tcp"}));
    for (name, listener) in table.as_object().context("listeners")? {
        for node in &nodes {
            let address = node["listeners"][name].as_str().with_context(|| format!("{name} of {node}"))?;
            ensure!(address.ends_with(&format!(":{}", listener["port"])), "{name} is to be at {listener}: {node}");
        }
    }
    let restarted = workspace.running()?;
    ensure!(
        restarted.len() == 6 && restarted.iter().all(|(name, pid)| pids[name] != *pid),
        "every process is new: {restarted:?}"
    );

    // The mesh key is in its file and nowhere else: not in the state, not in an output, not in a log.
    let mesh_key_file = workspace.state_dir().join("mesh.key");
    let mesh_key = std::fs::read_to_string(&mesh_key_file)?.trim().to_owned();
    ensure!(mesh_key.len() == 64);
    assert_eq!(workspace.files_holding(&mesh_key)?, [mesh_key_file]);
    ensure!(!printed.contains(&mesh_key), "Terraform printed the mesh key");
    assert_eq!(workspace.files_holding(SECRET)?, [policy.file.with_file_name("home.secret")]);
    ensure!(!printed.contains(SECRET), "Terraform printed the OAuth secret");

    // As people type it: local nodes need not be told that all of them go.
    let destroyed = workspace.succeed(&["destroy", "-auto-approve"])?;
    ensure!(!destroyed.contains(" is waiting: "), "{destroyed}");
    for pid in restarted.values() {
        // Ended, but perhaps not yet collected by its parent.
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        ensure!(!stat.contains("(causewayd)") || stat.contains(") Z "), "process {pid} still runs");
    }
    workspace.is_clean()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apply_that_was_killed_is_repaired_by_the_next_and_a_region_more_or_less_touches_no_other() -> anyhow::Result<()> {
    let Some(workspace) = Workspace::new()? else { return Ok(()) };
    let titled = |code: &str, id: u32, voters: u32, title: &str| {
        format!("{code}={{derp_region_id={id},title=\"{title}\",nodes=1,voters={voters}}}")
    };
    let region = |code: &str, id: u32, voters: u32| titled(code, id, voters, code);
    let two = format!("regions={{{},{}}}", region("fra", 901, 1), region("nyc", 902, 0));
    let three = format!("regions={{{},{},{}}}", region("fra", 901, 1), region("nyc", 902, 1), region("sin", 903, 1));
    // The region that goes has a third of the voters.
    let left = format!("regions={{{},{}}}", titled("fra", 901, 1, "Frankfurt"), region("sin", 903, 0));

    // Killed in the middle: as soon as the first node's files are there.
    let mut apply = workspace
        .command(&["apply", "-auto-approve", "-input=false", "-no-color", "-var", &two])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let first = workspace.state_dir().join("fra-1/node.json");
    wait_for("the first node to start", DEADLINE, async || Ok(first.exists().then_some(()))).await?;
    apply.kill()?;
    apply.wait()?;

    // Nothing tells the lost state from that of another checkout.
    workspace.apply(&["-var", &two, "-var=take_over=true"])?;
    workspace.plan_is_empty(&["-var", &two])?;
    let before = workspace.running()?;
    ensure!(before.len() == 2, "both nodes run: {before:?}");
    workspace.apply(&["-var", &three])?;
    let mut after = workspace.running()?;
    let sin = after.remove("sin-1").context("the new region runs")?;
    assert_eq!(after, before, "the others were not touched");

    workspace.apply(&["-var", &left])?;
    workspace.plan_is_empty(&["-var", &left])?;
    let stayed = [("fra-1".to_owned(), before["fra-1"]), ("sin-1".to_owned(), sin)];
    assert_eq!(workspace.running()?, stayed.into(), "nor by a region less, and a title that changed");
    let status = workspace.ask("fra-1", "cluster status")?;
    ensure!(status["healthy"] == true && status["voters"] == serde_json::json!(["fra-1"]), "{status}");
    wait_for("the new title in the map", DEADLINE, async || {
        let map = workspace.ask("fra-1", "derpmap")?;
        Ok((map["Regions"]["901"]["RegionName"] == "Frankfurt").then_some(()))
    })
    .await?;
    workspace.destroy(&["-var", &left])?;
    workspace.is_clean()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_map_is_made_as_the_variable_says() -> anyhow::Result<()> {
    let Some(workspace) = Workspace::new()? else { return Ok(()) };
    let regions =
        "regions={fra={derp_region_id=901,title=\"fra\",nodes=1,voters=1},nyc={derp_region_id=902,title=\"nyc\",nodes=1}}";
    let with = |settings: &str| [String::from("-var"), regions.to_owned(), String::from("-var"), format!("derp_map={settings}")];
    let cross_listed = with("{mode=\"cross-listed\",grace_seconds=60,regions={fra={score=0.8}}}");
    let cross_listed = cross_listed.each_ref().map(String::as_str);
    workspace.apply(&cross_listed)?;
    workspace.plan_is_empty(&cross_listed)?;
    let outputs = workspace.outputs()?;
    let text = |name: &str| outputs.get(name).and_then(Value::as_str).with_context(|| format!("output {name}"));
    ensure!(text("derp_map_json").is_err(), "only the fleet knows the map");
    let (url, trust) = (text("derpmap_url")?.to_owned(), Trust::ca_file(text("ca_file")?)?);
    let wait_names = async |wanted: &[&str]| {
        wait_for("the map", DEADLINE, async || {
            let map = load_map(&url, Some(&trust)).await?;
            let names: Vec<String> = map.regions[&RegionId(901)].nodes.iter().map(|node| node.name.clone()).collect();
            Ok((names == wanted).then_some(map))
        })
        .await
    };
    let map = wait_names(&["fra-1", "nyc-1@901"]).await?;
    let scores = map.home_params.and_then(|params| params.region_score).context("scores")?;
    assert_eq!(scores.into_iter().collect::<Vec<_>>(), [(RegionId(901), 0.8)]);
    let pids = workspace.running()?;
    let moved = workspace.apply(&["-var=state_dir=elsewhere"]).err().context("the fleet was forgotten")?.to_string();
    ensure!(moved.contains("the fleet is in"), "{moved}");

    let plain = with("{}");
    let plain = plain.each_ref().map(String::as_str);
    workspace.apply(&plain)?;
    workspace.plan_is_empty(&plain)?;
    wait_names(&["fra-1"]).await?;
    assert_eq!(workspace.running()?, pids, "no node is touched");

    // What the fleet refuses, Terraform tells; the settings in force stay.
    let refused = with("{regions={nyc={mode=\"balanced\"}}}");
    let said = workspace.apply(&refused.each_ref().map(String::as_str)).err().context("the apply has succeeded")?.to_string();
    ensure!(said.replace('\n', " ").contains("regions.902.balancer: is missing"), "{said}");
    workspace.apply(&plain)?;
    wait_names(&["fra-1"]).await?;
    workspace.destroy(&["-var", regions])?;
    workspace.is_clean()
}

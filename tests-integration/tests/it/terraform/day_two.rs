//! What an operator does with a fleet after its first day, each by `terraform apply`: the same on this machine and on machines that SSH reaches.
//!
//! These take minutes: `make fleet-test` runs them.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_client::Trust;
use causeway_proto::id::RegionId;
use causeway_tests_integration::cluster::wait_for;
use causeway_tests_integration::programs::{Programs, other_build};
use causeway_tests_integration::ssh::Site;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::Workspace;
use super::root::Root;
use super::ssh::{Fleet, new_mesh_key, region, release};
use crate::traffic::{PACE, Traffic};

/// On a busy machine anything may take this long.
const DEADLINE: Duration = Duration::from_secs(60);

/// Where the nodes of a root run.
pub(super) trait Target {
    fn root(&mut self) -> &mut Root;
    /// What clients need beside the map.
    fn trust(&self) -> anyhow::Result<Trust>;
    /// Makes a place for one more node.
    fn provide(&mut self, node: &'static str) -> anyhow::Result<()>;
    /// The nodes of which anything is there.
    fn installed(&self) -> anyhow::Result<Vec<String>>;
    /// What `causeway` says at a node.
    fn ask(&self, node: &str, question: &str) -> anyhow::Result<Value>;
    /// The present and the next mesh key in a node's files.
    fn mesh_keys(&self, node: &str) -> anyhow::Result<String>;
    /// Ends all nodes at once and for good.
    fn kill(&mut self) -> anyhow::Result<()>;
    /// Whether nothing is left of the fleet.
    fn is_clean(&self) -> anyhow::Result<()>;
}

/// Applies what has changed, while clients talk.
async fn apply(fleet: &mut dyn Target, what: &str) -> anyhow::Result<()> {
    let begun = Instant::now();
    let traffic = start_traffic(fleet).await.with_context(|| format!("before {what}"))?;
    fleet.root().apply(&[]).with_context(|| what.to_owned())?;
    fleet.root().plan_is_empty(&[])?;
    // Nobody's node went without another one being there: nothing may be lost.
    traffic.finish(&[]).await.with_context(|| what.to_owned())?;
    println!("{what}: {} s", begun.elapsed().as_secs());
    Ok(())
}

/// Applies it after Ctrl-C, once soon after the provider has logged a step with each of `commands`.
async fn apply_after_interruptions(fleet: &mut dyn Target, commands: &[&str]) -> anyhow::Result<()> {
    for command in commands {
        let apply = fleet.root().command(&["apply", "-auto-approve", "-input=false", "-no-color"]);
        let mut apply = tokio::process::Command::from(apply);
        let mut apply = apply.env("TF_LOG_PROVIDER", "debug").stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let mut running = Pid::from_raw(apply.id().context("a process")?.cast_signed());
        let mut lines = BufReader::new(apply.stderr.take().context("piped")?).lines();
        while let Some(line) = lines.next_line().await? {
            let is_due = line.split_once(" causeway:").is_some_and(|(_, step)| step.contains(&format!(" {command}")));
            if let Some(terraform) = running.take_if(|_| is_due) {
                let delay = Duration::from_millis(rand::random_range(0..400));
                println!("Ctrl-C {delay:?} after {command}");
                // Not to wait for anything: any moment will do.
                tokio::time::sleep(delay).await;
                kill_process(terraform, Signal::INT)?;
            }
        }
        apply.wait().await?;
        ensure!(running.is_none(), "the apply did not get as far as {command}: {:?}", fleet.root().apply(&[]));
    }
    fleet.root().apply(&[])?;
    fleet.root().plan_is_empty(&[])
}

/// Clients of both nodes of the first two regions, who all talk to each other.
async fn start_traffic(fleet: &mut dyn Target) -> anyhow::Result<Traffic> {
    let traffic = Traffic::roaming(&fleet.root().derp_map()?, &[901, 902].map(RegionId), &fleet.trust()?)?;
    for node in fleet.installed()? {
        let knows = async || Ok((fleet.ask(&node, "presence count")?["keys"] == traffic.clients()).then_some(()));
        wait_for("all nodes to know all clients", DEADLINE, knows).await?;
    }
    traffic.talk(PACE);
    Ok(traffic)
}

/// Process and id of each node.
fn running(fleet: &dyn Target) -> anyhow::Result<BTreeMap<String, (Value, Value)>> {
    let own = |node: String| fleet.ask(&node, "node get").map(|own| (node, (own["pid"].clone(), own["node_id"].clone())));
    fleet.installed()?.into_iter().map(own).collect()
}

/// The fleet is healthy, has so many nodes, and these vote. Returns which fleet it is.
fn is_whole(fleet: &dyn Target, nodes: usize, voters: &[&str]) -> anyhow::Result<Value> {
    let status = fleet.ask("fra-1", "cluster status")?;
    let voting: BTreeSet<&str> = status["voters"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    ensure!(status["healthy"] == true && voting.iter().eq(voters) && status["fleet_id"].is_string(), "{status}");
    ensure!(status["nodes"].as_array().map(Vec::len) == Some(nodes) && fleet.installed()?.len() == nodes, "{status}");
    Ok(status["fleet_id"].clone())
}

/// Asks for another build, and returns its version.
fn want_next_release(root: &mut Root) -> anyhow::Result<Value> {
    let new = root.dir().join("causewayd-next");
    other_build(&Programs::get()?.causewayd(), &new)?;
    let next = release(root.dir(), &new)?;
    root.set("release", &next);
    root.set("watch", &json!("1s"));
    Ok(next["version"].clone())
}

fn all_run(fleet: &dyn Target, version: &Value) -> anyhow::Result<()> {
    let nodes = fleet.ask("fra-1", "node ls")?;
    ensure!(nodes.as_array().is_some_and(|nodes| nodes.iter().all(|node| node["version"] == *version)), "not {version}: {nodes}");
    Ok(())
}

/// Asks for another mesh key, and returns it.
fn want_next_mesh_key(root: &mut Root) -> anyhow::Result<String> {
    let file = root.dir().join("other.key");
    root.set("mesh_key_file", &json!(file));
    new_mesh_key(&file)
}

fn all_have(fleet: &dyn Target, mesh_key: &str) -> anyhow::Result<()> {
    for node in fleet.installed()? {
        ensure!(fleet.mesh_keys(&node)?.trim() == mesh_key, "{node} is to have the new key alone");
    }
    Ok(())
}

/// Regions with so many nodes each, and the generations of some nodes.
fn regions(nodes: &[(&str, u32)], generations: &[(&str, u32)]) -> Value {
    let region = |(place, (code, nodes)): (usize, &(&str, u32))| {
        let mut region = region(901 + place as u32, *nodes, u32::from(place < 3));
        let births = generations.iter().filter(|(node, _)| node.starts_with(code));
        let births: BTreeMap<_, _> = births.map(|(node, generation)| (*node, json!({ "generation": generation }))).collect();
        region["births"] = json!(births);
        ((*code).to_owned(), region)
    };
    nodes.iter().enumerate().map(region).collect::<serde_json::Map<_, _>>().into()
}

const VOTERS: [&str; 3] = ["fra-1", "nyc-1", "sin-1"];

/// `anew` are made so in one apply.
async fn changes(fleet: &mut dyn Target, anew: &[&str]) -> anyhow::Result<()> {
    let three = [("fra", 2), ("nyc", 2), ("sin", 1)];
    fleet.root().set("regions", &regions(&three, &[]));
    fleet.root().apply(&[])?;
    let id = is_whole(fleet, 5, &VOTERS)?;

    let version = want_next_release(fleet.root())?;
    apply(fleet, "another release").await?;
    all_run(fleet, &version)?;

    let before = running(fleet)?;
    let four = [("fra", 2), ("nyc", 2), ("sin", 1), ("ams", 1)];
    fleet.provide("ams-1")?;
    fleet.root().set("regions", &regions(&four, &[]));
    apply(fleet, "a region more").await?;
    let mut after = running(fleet)?;
    ensure!(after.remove("ams-1").is_some() && after == before, "a new region touches no other: {before:?} {after:?}");

    let mut births: Vec<_> = anew.iter().map(|node| (*node, 2)).collect();
    fleet.root().set("regions", &regions(&four, &births));
    apply(fleet, "machines made anew").await?;
    let after = running(fleet)?;
    for (node, was) in &before {
        let is = &after[node];
        ensure!(if anew.contains(&&**node) { is.1 != was.1 } else { is == was }, "{node} was {was:?}, and is {is:?}");
    }
    is_whole(fleet, 6, &VOTERS)?;
    all_run(fleet, &version)?;

    let mesh_key = want_next_mesh_key(fleet.root())?;
    apply(fleet, "another mesh key").await?;
    all_have(fleet, &mesh_key)?;
    ensure!(running(fleet)? == after, "no node restarts for it");

    fleet.root().set("regions", &regions(&three, &births));
    apply(fleet, "a region less").await?;
    is_whole(fleet, 5, &VOTERS)?;
    births.retain(|(node, _)| *node != "fra-2");
    fleet.root().set("regions", &regions(&[("fra", 1), ("nyc", 2), ("sin", 1)], &births));
    apply(fleet, "a node retired").await?;
    ensure!(is_whole(fleet, 4, &VOTERS)? == id, "it is another fleet");
    fleet.root().destroy(&[])?;
    fleet.is_clean()
}

async fn accidents(fleet: &mut dyn Target) -> anyhow::Result<()> {
    let three = [("fra", 1), ("nyc", 1), ("sin", 1)];
    fleet.root().set("regions", &regions(&three, &[]));
    // The step that chooses the voters says "form a new fleet" only if the interrupted apply has started no node.
    apply_after_interruptions(fleet, &["install", "the voters"]).await?;
    let (id, before) = (is_whole(fleet, 3, &VOTERS)?, running(fleet)?);

    let (version, mesh_key) = (want_next_release(fleet.root())?, want_next_mesh_key(fleet.root())?);
    apply_after_interruptions(fleet, &["rotate", "upgrade"]).await?;
    all_run(fleet, &version)?;
    all_have(fleet, &mesh_key)?;

    let mut two = json!({ "fra": region(901, 1, 1), "nyc": region(902, 1, 0) });
    fleet.root().set("regions", &two);
    apply_after_interruptions(fleet, &["drain and"]).await?;
    is_whole(fleet, 2, &["fra-1"])?;

    // The only voter.
    two["fra"]["births"] = json!({ "fra-1": { "generation": 2 } });
    fleet.root().set("regions", &two);
    apply_after_interruptions(fleet, &["drain and", "install"]).await?;
    ensure!(is_whole(fleet, 2, &["fra-1"])? == id, "it is another fleet");
    ensure!(running(fleet)?["fra-1"].1 != before["fra-1"].1, "it is the same node");

    // Nobody says so to Terraform.
    fleet.kill()?;
    let begun = Instant::now();
    fleet.root().variables.insert("CAUSEWAY_GONE".to_owned(), "fra-1,nyc-1".to_owned());
    fleet.root().destroy(&[])?;
    ensure!(begun.elapsed() < 2 * DEADLINE, "a dead fleet took {:?} to go", begun.elapsed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make fleet-test"]
async fn fleet_test_of_day_two_on_this_machine() -> anyhow::Result<()> {
    let Some(mut fleet) = Workspace::new()? else { return Ok(()) };
    changes(&mut fleet, &["fra-1", "fra-2", "nyc-1", "nyc-2", "sin-1"]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make fleet-test"]
async fn fleet_test_of_day_two_on_ssh_machines() -> anyhow::Result<()> {
    Site::run(Duration::from_mins(20), async |site| {
        let Some(mut fleet) = Fleet::new(site, &["fra-1", "fra-2", "nyc-1", "nyc-2", "sin-1"])? else { return Ok(()) };
        // One of each region: a new machine has a new certificate, which the clients' map does not know.
        changes(&mut fleet, &["fra-2", "nyc-1"]).await
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make fleet-test"]
async fn fleet_test_of_interrupted_applies_and_a_dead_fleet_on_this_machine() -> anyhow::Result<()> {
    let Some(mut fleet) = Workspace::new()? else { return Ok(()) };
    accidents(&mut fleet).await?;
    fleet.is_clean()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make fleet-test"]
async fn fleet_test_of_interrupted_applies_and_a_dead_fleet_on_ssh_machines() -> anyhow::Result<()> {
    Site::run(Duration::from_mins(20), async |site| {
        let Some(mut fleet) = Fleet::new(site, &VOTERS)? else { return Ok(()) };
        accidents(&mut fleet).await
    })
}

//! Machines that fail their node: a disk that is full or read-only.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_proto::key::NodePrivate;
use causeway_test_support::skip;
use causeway_tests_integration::client::{TestClient, exchange_all};
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::files::write_program;
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::lone::LoneNode;
use causeway_tests_integration::programs::Programs;

use crate::startup_errors::{another_by, field, refused};

/// A node notices that its disk is full at the next entry of the log, and says so within a heartbeat or two.
const NOTICED: Duration = Duration::from_secs(20);

/// Whether this process may mount, in a mount namespace of its own.
fn may_mount() -> bool {
    let tried = Command::new("unshare").args(["--mount", "mount", "-t", "tmpfs", "tmpfs", "/mnt"]).stderr(Stdio::null()).status();
    tried.is_ok_and(|status| status.success())
}

/// A program that becomes `causewayd`; the data directory of node `c-1` is a disk of 1 MiB that only it sees.
fn with_a_small_disk(dir: &Path) -> anyhow::Result<PathBuf> {
    let program = dir.join("causewayd-on-a-small-disk");
    let causewayd = Programs::get()?.causewayd();
    let script = format!(
        "#!/bin/sh\nset -eu\ncase \"$2\" in\n*/c-1/node.toml)\n  data=\"${{2%/node.toml}}/data\"\n  mkdir -p \"$data\"\n  \
         exec unshare --mount sh -c 'mount -t tmpfs -o size=1m,mode=700 tmpfs \"$1\"; shift; exec \"$@\"' sh \"$data\" '{0}' \"$@\" ;;\n\
         *) exec '{0}' \"$@\" ;;\nesac\n",
        causewayd.display()
    );
    write_program(&program, &script)?;
    Ok(program)
}

/// Writes until the disk has no room; returns how much that took.
fn fill(file: &mut File) -> usize {
    let mut written = 0;
    for size in [64 << 10, 4 << 10, 64, 1] {
        let block = vec![0; size];
        while file.write_all(&block).is_ok() {
            written += size;
        }
    }
    written
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_full_disk_relays_on_without_raft_and_says_so() -> anyhow::Result<()> {
    if !may_mount() {
        skip("no right to mount");
        return Ok(());
    }
    let scripts = tempfile::tempdir()?;
    let arguments = ["--regions", "3", "--nodes-per-region", "1"].map(str::to_owned);
    let cluster = Cluster::start_as(Some(&with_a_small_disk(scripts.path())?), &arguments).await?;
    let mut clients = Vec::new();
    for node in ["a-1", "b-1", "c-1"] {
        clients.push(TestClient::connect(&cluster, node).await?);
    }
    exchange_all(&cluster, &mut clients, "with room on the disk").await?;

    let (pid, _) = cluster.node_process("c-1")?;
    let data = cluster.node("c-1").data_dir.strip_prefix("/")?.to_owned();
    let filler = Path::new("/proc").join(pid.to_string()).join("root").join(data).join("filler");
    let mut filler = OpenOptions::new().write(true).create_new(true).open(&filler).context("the node's own disk")?;
    ensure!(fill(&mut filler) > 0, "the disk was full before");
    // Every login is an entry of the log; the last page of its file may hold some more of them.
    let why = wait_for("c-1 to leave Raft", NOTICED, async || {
        TestClient::connect(&cluster, "a-1").await?.close().await;
        let status = cluster.causeway_json("c-1", &["raft", "status"]).await?;
        Ok(status["stopped_because"].as_str().filter(|why| !why.is_empty()).map(str::to_owned))
    })
    .await?;
    ensure!(why.contains("No space left on device"), "the status does not say that the disk is full: {why}");
    let status = cluster.causeway_json("c-1", &["cluster", "status"]).await?;
    ensure!(status["problems"].to_string().contains("left Raft"), "the status does not say what is lost: {status}");
    ensure!(cluster.metrics("c-1").await?.sum("causeway_raft_stopped", &[]) == Some(1.0), "the metric says so");

    for node in ["a-1", "b-1"] {
        wait_for("the others to report it", NOTICED, async || {
            let problems = cluster.causeway_json(node, &["cluster", "status"]).await?["problems"].to_string();
            Ok(problems.contains("node `c-1` has left Raft").then_some(()))
        })
        .await?;
    }
    let drain = cluster.causeway("b-1", &["node", "drain", "b-1"]).await?;
    ensure!(String::from_utf8_lossy(&drain.stderr).contains("at most one voter"), "a second voter may go: {drain:?}");
    let change = cluster.causeway("c-1", &["token", "join", "--timeout=4s"]).await?;
    ensure!(String::from_utf8_lossy(&change.stderr).contains("No space left"), "the cause is hidden: {change:?}");

    // It relays on, and takes new clients.
    clients.push(TestClient::connect(&cluster, "c-1").await?);
    exchange_all(&cluster, &mut clients, "with a full disk").await?;

    // A new node cannot store its identity on the full disk, and names the directory; nobody else is touched.
    drop(clients.pop());
    let enter = format!("--target={pid}");
    let mut command = tokio::process::Command::new("nsenter");
    command.args([&enter, "--mount"]).arg(cluster.programs().causewayd());
    let fresh = cluster.node("c-1").data_dir.join("fresh");
    let another = another_by(&cluster, command, "c-1", &["name=\"d-1\"".to_owned(), field("data_dir", &fresh)])?;
    refused(another, &["fresh", "space"]).await?;

    filler.set_len(0)?;
    cluster.wait_healthy("c-1", NOTICED).await?;
    drop((clients, filler));
    // The log's library reports the full disk, the half-written record that it leaves, and that its writer has gone.
    let expected = Expected::default()
        .line("FlushWorker failed: No space left on device")
        .line("Raft has stopped on this node")
        .line("failed to save the event log")
        .line("job_failing: it keeps failing to save")
        .line("usage is not being saved")
        .line("UnexpectedEof")
        .line("ChunkedWal shutdown failed: Failed to send");
    cluster.finish(&["a-1", "b-1"], &expected).await
}

/// Set in the copy of a test that has a mount namespace of its own.
const IN_NAMESPACE: &str = "CAUSEWAY_TEST_MOUNTS";

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_node_restarts_on_a_full_or_read_only_disk() -> anyhow::Result<()> {
    if let Some(dir) = std::env::var_os(IN_NAMESPACE) {
        return restart_on_faulty_disks(Path::new(&dir)).await;
    }
    if !may_mount() {
        skip("no right to mount");
        return Ok(());
    }
    let (dir, mut copy) = (tempfile::tempdir()?, Command::new("unshare"));
    copy.arg("--mount").arg(std::env::current_exe()?).env(IN_NAMESPACE, dir.path());
    let output = copy.args(["--exact", "machine_faults::a_standalone_node_restarts_on_a_full_or_read_only_disk"]).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(text.contains("1 passed"), "{text}{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

async fn restart_on_faulty_disks(dir: &Path) -> anyhow::Result<()> {
    let (data, config) = (dir.join("data"), dir.join("causewayd.toml"));
    let mount = |options: &str| {
        ensure!(Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&data).status()?.success());
        Ok(())
    };
    let healthy = async |node: &LoneNode| {
        let status = async || Ok(node.said(&["cluster", "status", "--wait", "healthy=5s"]).await.ok());
        wait_for("a healthy node", NOTICED, status).await
    };
    std::fs::create_dir(&data)?;
    mount("size=8m,mode=700")?;
    let settings = "name = 'a-1'\nstandalone = true\nregion = { id = 901, code = 'a' }\nadvertise.host_name = '127.0.0.1'\n\
        tls.self_signed = true\nderp.listen = '127.0.0.1:0'\nstun.listen = ''\nmesh.listen = ''\nmetrics.listen = ''\n\
        admission.open = true";
    std::fs::write(&config, format!("{}\n{settings}", field("data_dir", &data)))?;
    let mut node = LoneNode::start(&config, &[], dir).await?;
    healthy(&node).await?;

    for (is_full, cause) in [(true, "No space left on device"), (false, "Read-only file system")] {
        let epoch = node.ready.epoch;
        node.stop().await?;
        if is_full {
            fill(&mut File::create(data.join("filler"))?);
        } else {
            mount("remount,ro")?;
        }
        let check = Command::new(Programs::get()?.causewayd()).arg("--config").arg(&config).arg("--check").output()?;
        ensure!(check.status.success() && format!("{check:?}").contains(cause), "{check:?}");
        drop(LoneNode::start(&config, &[], dir).await?);
        node = LoneNode::start(&config, &[], dir).await?;
        node.connect(&NodePrivate::generate()).await?;
        node.logged(&["starting without Raft", cause], 1).await?;
        if is_full {
            ensure!(node.ready.epoch == epoch + 2, "an epoch was used twice");
            std::fs::remove_file(data.join("filler"))?;
        } else {
            mount("remount,rw")?;
        }
        healthy(&node).await?;
    }
    node.stop().await
}

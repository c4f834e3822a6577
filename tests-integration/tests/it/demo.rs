//! `make demo`: the whole tour, by Terraform where it is installed and without.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use causeway_test_support::skip;
use causeway_tests_integration::cluster::{PROBES, wait_for};
use causeway_tests_integration::metrics::http_get;
use causeway_tests_integration::programs::{Programs, repository};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

const DEADLINE: Duration = Duration::from_secs(60);

/// Starts the demo with its files in `temporary`, so that what it leaves is seen.
fn start(arguments: &[&str], temporary: &Path) -> anyhow::Result<Child> {
    start_in(repository(), &Programs::get()?.causeway(), arguments, temporary)
}

fn start_in(dir: &Path, causeway: &Path, arguments: &[&str], temporary: &Path) -> anyhow::Result<Child> {
    let mut demo = Command::new(causeway);
    demo.envs(PROBES);
    demo.arg("demo").args(arguments).env("TMPDIR", temporary).current_dir(dir);
    Ok(demo.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?)
}

/// Reads until the demo waits or exits, checks the tour, and returns its text.
async fn tour(demo: &mut Child) -> anyhow::Result<String> {
    let (mut stdout, mut shown) = (BufReader::new(demo.stdout.as_mut().context("stdout")?), String::new());
    while !shown.contains("Press Ctrl-C") && stdout.read_line(&mut shown).await? > 0 {}
    ensure!(shown.matches("20 of 20").count() == 6, "every ordered pair of regions: {shown}");
    ensure!(shown.contains("200 of 200 packets arrived"), "the others carry on: {shown}");
    ensure!(shown.contains("Killing node") && shown.contains("problem: "), "the loss is reported: {shown}");
    ensure!(shown.contains("healthy again"), "the node returns: {shown}");
    check_detour(&shown).with_context(|| shown.clone())?;
    Ok(shown)
}

/// The packets of the cut link pass a third node, which counts them, and the link returns.
fn check_detour(shown: &str) -> anyhow::Result<()> {
    let between = |start: &str, end: &str| Some(shown.split_once(start)?.1.split_once(end)?.0);
    let (origin, target) = between("mesh link between ", ",").and_then(|ends| ends.split_once(" and ")).context("no cut")?;
    let path: Vec<&str> = between("Sending on ", ": 50 of 50 packets arrived").context("no packets")?.split(" -> ").collect();
    let [first, transit, last] = path[..] else { bail!("the path is {path:?}") };
    ensure!((first, last) == (origin, target) && transit != origin && transit != target, "the path is {path:?}");
    // The trace may come before the watch stream is lost, and then names no route for the claim.
    ensure!(between("reachable through ", ",").is_none_or(|named| named == transit), "the trace names another transit node");
    let counted: u64 = between(&format!("{transit} counted "), " packets in transit").context("no counter")?.parse()?;
    ensure!(counted >= 50, "{transit} counted {counted}");
    ensure!(shown.contains(&format!("restored, and the path is {origin} -> {target} again")), "the link stays cut");
    Ok(())
}

/// Runs each command that the demo has printed in a new shell in `dir`, which has no `PATH` and none of the demo's environment.
async fn paste_commands(shown: &str, dir: &Path) -> anyhow::Result<()> {
    let lines = shown.lines().map(|line| line.trim_start().trim_start_matches("$ "));
    let mut printed = String::new();
    for line in lines.filter(|line| line.contains(" --socket ") || line.starts_with("export ")) {
        let script = if line.starts_with("export ") { format!("{line}\ncauseway node ls") } else { line.to_owned() };
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &script]).env_clear().env("PATH", "/nonexistent").env("HOME", "/nonexistent").current_dir(dir);
        // The fleet's health may change for a moment on a busy machine.
        let mut latest = None;
        let succeeded = wait_for(line, DEADLINE, async || {
            let output = latest.insert(shell.output().await?);
            Ok(output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned()))
        });
        printed += &succeeded.await.with_context(|| format!("{latest:?}"))?;
    }
    ensure!(printed.contains("from ada-laptop") && printed.contains("\ndelivered: fra-"), "a trace is suggested: {printed}");
    Ok(())
}

async fn interrupt(demo: Child, temporary: &Path) -> anyhow::Result<()> {
    kill_process(demo.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)).context("the demo has exited")?, Signal::INT)?;
    leaves_nothing(demo, temporary).await
}

async fn leaves_nothing(mut demo: Child, temporary: &Path) -> anyhow::Result<()> {
    let status = demo.wait().await?;
    let left: Vec<_> = std::fs::read_dir(temporary)?.collect();
    ensure!(status.success() && left.is_empty(), "{status}; files left: {left:?}");
    Ok(())
}

#[tokio::test]
async fn the_demo_shows_everything_and_leaves_nothing() -> anyhow::Result<()> {
    let temporary = tempfile::Builder::new().prefix("cwdemo").tempdir()?;
    let mut demo = start(&["--by", "dev"], temporary.path())?;
    let shown = tour(&mut demo).await?;
    let after = |label: &str| shown.split_once(label).and_then(|(_, rest)| rest.lines().next()).context(shown.clone());

    let (page, _token) = after("Console   ")?.split_once('#').context("a token")?;
    ensure!(http_get(page).await?.contains("<html"), "the console is served");
    let mut top = Command::new(Programs::get()?.causeway());
    top.args(["top", "-o", "json", "--socket", after("CAUSEWAY_SOCKET=")?]);
    let snapshot = wait_for("traffic", DEADLINE, async || {
        let snapshot: Value = serde_json::from_slice(&top.output().await?.stdout)?;
        Ok((snapshot["busiest"]["clients"][0]["received_bytes"].as_u64() > Some(1000)).then_some(snapshot))
    });
    let snapshot = snapshot.await?;
    ensure!(snapshot["busiest"]["clients"][0]["name"] != "" && snapshot["nodes"][0]["region"]["latitude"] == 50.1, "{snapshot}");

    paste_commands(&shown, repository()).await?;
    interrupt(demo, temporary.path()).await
}

#[tokio::test]
async fn the_suggested_commands_work_with_spaces_and_a_target_directory_elsewhere() -> anyhow::Result<()> {
    let built = Programs::get()?.causeway().parent().context("no directory")?.to_owned();
    let programs = tempfile::Builder::new().prefix("it's built $here").tempdir_in(&built)?;
    for name in ["causeway", "causewayd"] {
        std::fs::hard_link(built.join(name), programs.path().join(name))?;
    }
    let (clone, temporary) = (tempfile::tempdir()?, tempfile::Builder::new().prefix("cw demo").tempdir()?);
    let mut demo = start_in(clone.path(), &programs.path().join("causeway"), &["--by", "dev"], temporary.path())?;
    paste_commands(&tour(&mut demo).await?, clone.path()).await?;
    interrupt(demo, temporary.path()).await
}

#[tokio::test]
async fn the_demo_by_terraform_shows_the_same() -> anyhow::Result<()> {
    if ["terraform", "tofu"].into_iter().all(|program| std::process::Command::new(program).arg("version").output().is_err()) {
        skip("neither terraform nor tofu is installed");
        return Ok(());
    }
    let temporary = tempfile::Builder::new().prefix("cwdemo").tempdir()?;
    let mut demo = start(&["--once", "--by", "terraform"], temporary.path())?;
    tour(&mut demo).await?;
    leaves_nothing(demo, temporary.path()).await
}

//! `make demo`: the whole tour, by Terraform where it is installed and without.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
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
    let mut demo = Command::new(Programs::get()?.causeway());
    demo.envs(PROBES);
    demo.arg("demo").args(arguments).env("TMPDIR", temporary).current_dir(repository());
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
    Ok(shown)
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

    kill_process(demo.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)).context("the demo has exited")?, Signal::INT)?;
    leaves_nothing(demo, temporary.path()).await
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

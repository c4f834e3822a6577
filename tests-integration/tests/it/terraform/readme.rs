//! Runs the README's own lines: `terraform apply`, a client that chooses its region, and `causeway presence get`.

use std::os::unix::fs::symlink;

use anyhow::{Context as _, ensure};
use causeway_test_support::document;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::programs;
use causeway_tests_integration::talking::Talking;

use super::Workspace;
use super::day_two::Target as _;
use crate::three_servers::outline;

/// A command of the README, and the output that it shows.
struct Example {
    command: String,
    shown: Vec<String>,
}

impl Example {
    fn containing(words: &str) -> anyhow::Result<Self> {
        let readme = document("README.md");
        let mut lines = readme.lines();
        let line = lines.find(|line| line.starts_with("$ ") && line.contains(words));
        let line = line.with_context(|| format!("the README has no command with `{words}`"))?;
        let shown = lines.take_while(|line| !line.starts_with(['$', '`'])).map(str::to_owned).collect();
        Ok(Self { command: line.trim_start_matches("$ ").to_owned(), shown })
    }

    fn shows(&self, line: &str) -> bool {
        self.shown.iter().any(|shown| outline(shown) == outline(line))
    }

    /// Runs the command, whose output must include the line that the README shows.
    fn run(&self, workspace: &Workspace) -> anyhow::Result<()> {
        let output = workspace.shell(&self.command)?;
        ensure!(output.lines().any(|line| self.shows(line)), "the README shows {:?} instead of:\n{output}", self.shown);
        Ok(())
    }
}

/// Skips the client's output up to a line that starts with `prefix`, and returns the text from there to the first comma.
fn value_after(client: &mut Talking, prefix: &str) -> anyhow::Result<String> {
    loop {
        if let Some(rest) = client.line("")?.strip_prefix(prefix) {
            return Ok(rest.split(',').next().unwrap_or(rest).to_owned());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fleet_is_applied_a_client_chooses_a_region_and_presence_finds_it() -> anyhow::Result<()> {
    let Some(workspace) = Workspace::new()? else { return Ok(()) };
    // The README's relative paths.
    let examples = workspace.dir().join("target/debug/examples");
    std::fs::create_dir_all(&examples)?;
    symlink(programs::example("echo")?, examples.join("echo"))?;
    symlink(workspace.state_dir(), workspace.path().join(".fleet"))?;

    Example::containing("terraform apply")?.run(&workspace)?;

    let echo = Example::containing("examples/echo")?;
    let mut client = Talking::start(workspace.shell_command(&format!("exec {}", echo.command))?, "echo as ")?;
    let key = client.said().trim_start_matches("echo as ").to_owned();
    let home = value_after(&mut client, "home region ")?;
    let node = value_after(&mut client, "connected: node ")?;
    let connected = client.said();
    ensure!(connected.contains(&format!("region {home},")), "the client chose region {home}, but {connected}");
    ensure!(echo.shows(connected), "the README shows {:?} instead of: {connected}", echo.shown);

    let presence = Example::containing("causeway presence get")?;
    let command = presence.command.replace("KEY", &key);
    // The command fails until the claim has reached the node that it asks.
    let table = wait_for("the client's claim", DEADLINE, async || Ok(workspace.shell(&command).ok())).await?;
    ensure!(table.lines().any(|line| line.starts_with(&node)), "{node} is missing from:\n{table}");
    ensure!(table.lines().any(|line| presence.shows(line)), "the README shows other columns than:\n{table}");
    drop(client);

    Example::containing("terraform destroy")?.run(&workspace)?;
    workspace.is_clean()
}

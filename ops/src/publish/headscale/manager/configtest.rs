//! Asks Headscale's program whether it would start, and which release it is.

use std::ffi::OsString;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::log::tail;
use super::process::Process;
use crate::base::files::scratch_dir;
use crate::publish::headscale::output::{fatal_error, is_unknown_command};

/// Headscale waits up to 30 s for its OIDC issuer.
const TIMEOUT: Duration = Duration::from_secs(40);

/// The subcommands that check a configuration. Headscale 0.30 has only the second.
const CHECKS: [&str; 2] = ["configtest", "check all"];

pub(super) enum Error {
    /// This release of Headscale has no such check.
    Missing(&'static str),
    /// Nothing is known about Headscale's next start.
    CannotRun(anyhow::Error),
    /// Headscale must not be restarted.
    Failed(anyhow::Error),
}

/// Runs Headscale's own check as the server's user, with its arguments and variables.
pub(super) async fn run(process: &Process) -> Result<(), Error> {
    for check in CHECKS {
        let (status, printed) = run_subcommand(process, check, process.arguments_for(check)).await?;
        if !lacks_command(status, &printed) {
            return verdict(&format!("`headscale {check}`"), status, &printed).map_err(Error::Failed);
        }
    }
    Err(Error::Missing("it has neither that command nor `check all`"))
}

/// Runs the operator's replacement for [`run`].
pub(super) async fn run_command(text: &str) -> Result<(), Error> {
    let run = async {
        let output = tempfile::tempfile()?;
        let child = spawn(Command::new("/bin/sh").args(["-c", text]), &output).context("failed to run /bin/sh")?;
        anyhow::Ok((wait(child).await.context("--check-command")?, tail(&output, 0)))
    };
    let (status, printed) = run.await.map_err(Error::Failed)?;
    if lacks_command(status, &printed) {
        return Err(Error::Missing("it lacks the command that --check-command runs; Headscale 0.30 has `check all`"));
    }
    verdict("--check-command", status, &printed).map_err(Error::Failed)
}

fn lacks_command(status: ExitStatus, printed: &str) -> bool {
    !status.success() && is_unknown_command(printed)
}

/// What `headscale version` prints.
pub(super) async fn version(process: &Process) -> Option<String> {
    // `headscale version` rejects the server's --config.
    run_subcommand(process, "version", vec!["version".into()]).await.ok().map(|(_, printed)| printed)
}

async fn run_subcommand(process: &Process, subcommand: &str, arguments: Vec<OsString>) -> Result<(ExitStatus, String), Error> {
    if !process.is_server() {
        return Err(Error::CannotRun(anyhow!("it was not started with `headscale serve`")));
    }
    let program = process.program().map_err(Error::CannotRun)?;
    let output = tempfile::tempfile_in(scratch_dir()).map_err(|error| Error::CannotRun(error.into()))?;
    let their_output = output.try_clone().map_err(|error| Error::CannotRun(error.into()))?;
    let start = move |process: &Process| {
        let path = program.path.display();
        // Another release would migrate the database under the running server.
        let mut command = process
            .command(&program, &arguments)
            .with_context(|| format!("its program {path} was replaced after it started: restart it yourself"))?;
        command.env("HEADSCALE_DISABLE_CHECK_UPDATES", "true").env("NO_COLOR", "1");
        spawn(&mut command, &their_output).with_context(|| format!("its user cannot run {path}"))
    };
    let child = process.enter(start).await.map_err(Error::CannotRun)?.map_err(Error::Failed)?;
    let status = wait(child).await.with_context(|| format!("`headscale {subcommand}`")).map_err(Error::Failed)?;
    Ok((status, tail(&output, 0)))
}

fn spawn(command: &mut Command, output: &std::fs::File) -> std::io::Result<Child> {
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
    // Use a separate process group, because Ctrl-C would make the check fail.
    command.process_group(0).kill_on_drop(true).spawn()
}

async fn wait(mut child: Child) -> anyhow::Result<ExitStatus> {
    let ended = timeout(TIMEOUT, child.wait()).await.map_err(|_| anyhow!("no result within {} s", TIMEOUT.as_secs()))?;
    Ok(ended?)
}

fn verdict(name: &str, status: ExitStatus, printed: &str) -> anyhow::Result<()> {
    if status.success() {
        return Ok(());
    }
    let last_line = || printed.lines().rfind(|line| !line.trim().is_empty()).map(str::to_owned);
    bail!("fix what {name} reports: {}", fatal_error(printed).or_else(last_line).unwrap_or_else(|| status.to_string()))
}

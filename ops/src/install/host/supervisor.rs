//! The supervisor's main loop: keeps a node running until a signal arrives or the lock on its `--leash` file is released.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use causeway_proto::backoff::Backoff;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::leash;
use super::process::{Identity, POLL_INTERVAL, STOP_GRACE};

/// First pause before a crashed node is started again; doubles up to [`RESTART_PAUSE_MAX`].
const RESTART_PAUSE: Duration = Duration::from_millis(200);
/// Longest pause before a crashed node is started again.
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(10);
/// The backoff is reset after a node has run for this long.
const STEADY_RUN: Duration = Duration::from_secs(60);
/// How long a supervisor may take to stop: the node's grace period, plus a margin.
pub(crate) const SUPERVISOR_GRACE: Duration = Duration::from_secs(15);

/// The node and files of one supervisor.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Post<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The file that the supervisor locks while it runs. The lock ensures one supervisor per node, and the node exits when it is
    /// released.
    pub lock: &'a Path,
    /// The file to which the supervisor writes its process identity.
    pub identity: &'a Path,
    /// The supervisor exits when no process holds a lock on this file.
    pub leash: Option<&'a Path>,
}

/// Restarts a node whenever it exits. A node that exits before it has ever served is not restarted: its configuration is wrong,
/// which the command that started the supervisor reports.
///
/// # Errors
/// If another supervisor runs this node, or the node exited before it ever served.
pub(crate) async fn supervise(
    post: Post<'_>,
    mut start: impl FnMut() -> anyhow::Result<Identity>,
    has_served: impl Fn(&Identity) -> bool,
) -> anyhow::Result<()> {
    // Start a new session, out of reach of the terminal and of Terraform's process group. This fails only for a group
    // leader, as when the command is typed into a shell.
    let _result = rustix::process::setsid();
    let name = post.node;
    let _held = leash::hold(post.lock).with_context(|| format!("node {name} already has a supervisor"))?;
    Identity::own()?.write(post.identity)?;
    // These tasks wait for signals for the life of the process, so they are never joined.
    let ending = ending(post.leash, &TaskTracker::new())?;
    let mut backoff = Backoff::new(RESTART_PAUSE, RESTART_PAUSE_MAX);
    let mut served = false;
    loop {
        let started = tokio::time::Instant::now();
        let process = start()?;
        // Check while the node runs, because it removes its ready file when it exits gracefully.
        let watching = async {
            while !served {
                served = has_served(&process);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = watching => {}
            () = ending.cancelled() => {
                process.stop(STOP_GRACE).await?;
                return Ok(());
            }
            () = process.ended() => {}
        }
        served |= has_served(&process);
        if !served {
            anyhow::bail!("node {name} exited before it was ready and will not be restarted");
        }
        if started.elapsed() > STEADY_RUN {
            backoff.reset();
        }
        let pause = backoff.next_delay();
        eprint_line(&format!("supervisor: node {name} (pid {}) exited; restarting in {} ms", process.pid, pause.as_millis()));
        if ending.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            return Ok(());
        }
    }
}

fn eprint_line(text: &str) {
    use std::io::Write;
    drop(writeln!(std::io::stderr().lock(), "{text}"));
}

/// Returns a token that is cancelled on SIGTERM or SIGINT, or when the lock on the file `leash` is released.
fn ending(leash: Option<&Path>, tasks: &TaskTracker) -> anyhow::Result<CancellationToken> {
    let ending = match leash {
        Some(leash) => leash::watch(leash)?,
        None => CancellationToken::new(),
    };
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut stream = signal(kind).context("failed to install signal handlers")?;
        let ending = ending.clone();
        tasks.spawn(async move {
            stream.recv().await;
            ending.cancel();
        });
    }
    Ok(ending)
}

//! A supervisor's own work: keeps a node running until it is asked to end, or its own leash is free.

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
/// A node that ran this long has not crashed at once: the pause begins anew.
const STEADY_RUN: Duration = Duration::from_secs(60);
/// A supervisor needs its node's time to stop, and a little for itself.
pub const SUPERVISOR_GRACE: Duration = Duration::from_secs(15);

/// What a supervisor is known by.
#[derive(Debug, Clone, Copy)]
pub struct Post<'a> {
    /// The node's name.
    pub node: &'a str,
    /// Held as long as it runs: one supervisor a node, and the node's leash.
    pub lock: &'a Path,
    /// Says which process it is.
    pub identity: &'a Path,
    /// Ends it when nobody holds this.
    pub leash: Option<&'a Path>,
}

/// Starts a node again whenever it ends. One that ends before it ever served is not started again: its configuration is wrong, and whoever
/// started the supervisor reports it.
///
/// # Errors
/// If another supervisor has this node, or the node ended before it ever served.
pub async fn supervise(
    post: Post<'_>,
    mut start: impl FnMut() -> anyhow::Result<Identity>,
    has_served: impl Fn(&Identity) -> bool,
) -> anyhow::Result<()> {
    // A session of its own: neither the terminal nor Terraform's process group reaches it. Refused only to a group leader,
    // which this process is when typed into a shell.
    let _result = rustix::process::setsid();
    let name = post.node;
    let _held = leash::hold(post.lock).with_context(|| format!("node {name} already has a supervisor"))?;
    Identity::own()?.write(post.identity)?;
    // The tasks wait for signals as long as the process lives: there is nothing to join them with.
    let ending = ending(post.leash, &TaskTracker::new())?;
    let mut backoff = Backoff::new(RESTART_PAUSE, RESTART_PAUSE_MAX);
    let mut served = false;
    loop {
        let started = tokio::time::Instant::now();
        let process = start()?;
        // While it runs: a node that ends in good order takes its ready file with it.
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

/// Cancelled by SIGTERM, SIGINT, or the leash.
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

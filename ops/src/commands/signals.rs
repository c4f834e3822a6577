//! The signals that ask a command to stop: Ctrl-C, termination, and the loss of its terminal or parent.

use std::io;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Why the process is asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Interrupt,
    /// ssh also sends this to its proxy command when it exits.
    Hangup,
}

/// Installs the handlers. The future completes on the first signal.
#[cfg(unix)]
pub(super) fn stop_requested() -> io::Result<impl Future<Output = Stop> + Send> {
    use tokio::signal::unix::{SignalKind, signal};

    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => Stop::Interrupt,
            _ = terminate.recv() => Stop::Interrupt,
            _ = hangup.recv() => Stop::Hangup,
        }
    })
}

/// Installs the handlers. The future completes on the first signal.
#[cfg(windows)]
pub(super) fn stop_requested() -> io::Result<impl Future<Output = Stop> + Send> {
    use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close};

    let (mut interrupt, mut terminate, mut hangup) = (ctrl_c()?, ctrl_break()?, ctrl_close()?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => Stop::Interrupt,
            _ = terminate.recv() => Stop::Interrupt,
            _ = hangup.recv() => Stop::Hangup,
        }
    })
}

/// A token that the first signal cancels. Its task lives as long as the process.
pub(super) fn interrupted() -> anyhow::Result<CancellationToken> {
    let (token, stop) = (CancellationToken::new(), stop_requested()?);
    let cancel = token.clone();
    TaskTracker::new().spawn(async move {
        stop.await;
        cancel.cancel();
    });
    Ok(token)
}

//! The signals that ask a command to stop: Ctrl-C, termination, and the loss of its terminal or parent.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use causeway_secret_file::input;
use futures::future::{BoxFuture, FutureExt, Shared};
use signal_hook::consts::{SIGINT, SIGTERM};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::failure::Failure;

/// This signal number is the same on every Unix.
const SIGHUP: i32 = 1;

/// Why the process is asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Interrupt,
    /// ssh also sends this to its proxy command when it exits.
    Hangup,
}

/// Installs the handlers. The future completes on the first signal.
#[cfg(unix)]
pub(crate) fn stop_requested() -> io::Result<impl Future<Output = Stop> + Send> {
    use tokio::signal::unix::{SignalKind, signal};

    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut hangup = handles_hangup().then(|| signal(SignalKind::hangup())).transpose()?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => Stop::Interrupt,
            _ = terminate.recv() => Stop::Interrupt,
            Some(()) = async { hangup.as_mut()?.recv().await } => Stop::Hangup,
        }
    })
}

/// Installs the handlers. The future completes on the first signal.
#[cfg(windows)]
pub(crate) fn stop_requested() -> io::Result<impl Future<Output = Stop> + Send> {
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
pub(crate) fn interrupted() -> anyhow::Result<CancellationToken> {
    Ok(cancelled_by(stop_requested()?))
}

/// Returns a token that SIGINT or SIGTERM cancels. Unlike [`interrupted`], it leaves SIGHUP alone, so that the process can
/// forward that signal to a service.
#[cfg(target_os = "linux")]
pub(crate) fn terminated() -> anyhow::Result<CancellationToken> {
    use futures::StreamExt;
    use rustix::process::Signal;

    Ok(cancelled_by(receive(&[Signal::INT, Signal::TERM])?.into_future()))
}

/// Installs handlers for `signals`, and yields each one that arrives.
#[cfg(target_os = "linux")]
pub(crate) fn receive(
    signals: &[rustix::process::Signal],
) -> anyhow::Result<futures::stream::BoxStream<'static, rustix::process::Signal>> {
    let mut streams = Vec::new();
    for &signal in signals {
        let mut handler = tokio::signal::unix::signal(signal.as_raw().into())?;
        streams.push(futures::stream::poll_fn(move |context| handler.poll_recv(context).map(|_| Some(signal))));
    }
    Ok(Box::pin(futures::stream::select_all(streams)))
}

fn cancelled_by(stop: impl Future + Send + 'static) -> CancellationToken {
    let token = CancellationToken::new();
    let cancel = token.clone();
    TaskTracker::new().spawn(async move {
        stop.await;
        cancel.cancel();
    });
    token
}

/// Whether to install a SIGHUP handler, which would override `nohup` if that is in effect. Only Linux reports whether the signal
/// is ignored, so other systems get no handler.
fn handles_hangup() -> bool {
    is_in_set("SigIgn:", SIGHUP) == Some(false)
}

/// Whether `signal` is in one of the sets that Linux lists for this process.
fn is_in_set(field: &str, signal: i32) -> Option<bool> {
    let status = input::read_string("/proc/self/status").ok()?;
    let set = u128::from_str_radix(status.lines().find_map(|line| line.strip_prefix(field))?.trim(), 16).ok()?;
    Some(set & (1 << (signal - 1)) != 0)
}

/// Tracks stop signals for a command whose exit code must show whether all data has arrived.
#[derive(Clone)]
pub(crate) struct Signals {
    /// Set in the handler itself, before the runtime learns of the signal.
    is_raised: Arc<AtomicBool>,
    first: Shared<BoxFuture<'static, Stop>>,
}

impl Signals {
    pub(crate) fn install() -> anyhow::Result<Self> {
        let (first, is_raised) = (stop_requested()?.boxed().shared(), Arc::default());
        for signal in Self::handled() {
            signal_hook::flag::register(signal, Arc::clone(&is_raised))?;
        }
        Ok(Self { is_raised, first })
    }

    /// The signals that set `is_raised`. There are none on Windows, where a second handler would hide Ctrl-C from Tokio's
    /// handler.
    fn handled() -> impl Iterator<Item = i32> {
        [SIGINT, SIGTERM].into_iter().chain(handles_hangup().then_some(SIGHUP)).filter(|_| cfg!(unix))
    }

    pub(crate) async fn stopped(&self) -> Stop {
        self.first.clone().await
    }

    /// Whether a signal was sent, even if no thread has run its handler yet.
    pub(crate) fn is_pending(&self) -> bool {
        Self::handled().any(|signal| is_in_set("ShdPnd:", signal) == Some(true))
            || self.is_raised.load(Ordering::SeqCst)
            || self.first.clone().now_or_never().is_some()
    }

    /// Decides the result of `connect`, `send` and `receive`. They succeed only if the end of the data was `confirmed`
    /// and no signal is pending.
    pub(crate) fn conclude<T>(&self, confirmed: Result<T, Failure>) -> Result<T, Failure> {
        match confirmed {
            Ok(_) if self.is_pending() => Err(Failure::Failed(anyhow::anyhow!("interrupted, although all data had arrived"))),
            confirmed => confirmed.map_err(Failure::even_if_output_is_closed),
        }
    }
}

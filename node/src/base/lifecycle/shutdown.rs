//! The signals that stop the process or reload its configuration.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long tasks get to finish at shutdown before they are aborted. Clients and derpers have had up to 2 s to
/// disconnect before that, which makes 8 s in total.
pub(crate) const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(6);

/// Handlers for SIGTERM, SIGINT and SIGHUP, active from their creation.
#[derive(Debug)]
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

/// What a signal asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// Stop. Holds the signal's name.
    End(&'static str),
    /// Reload the configuration.
    Reload,
}

impl Signals {
    /// Installs the handlers. Needs a runtime.
    ///
    /// # Errors
    /// The handlers cannot be installed.
    pub(crate) fn catch() -> io::Result<Self> {
        let [terminate, interrupt, hangup] = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()].map(signal);
        Ok(Self { terminate: terminate?, interrupt: interrupt?, hangup: hangup? })
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// Safe: no signal is lost.
    pub(crate) async fn next(&mut self) -> Wanted {
        tokio::select! {
            _ = self.terminate.recv() => Wanted::End("SIGTERM"),
            _ = self.interrupt.recv() => Wanted::End("SIGINT"),
            _ = self.hangup.recv() => Wanted::Reload,
        }
    }
}

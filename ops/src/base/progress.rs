//! Progress of long work, as lines on standard error.

use std::io::{self, Write};
use std::time::Instant;

/// Prints progress lines, each with the seconds elapsed since the start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    command: &'static str,
    started: Instant,
}

impl Progress {
    /// Starts the clock. Every line is prefixed with `command`.
    #[must_use]
    pub(crate) fn start(command: &'static str) -> Self {
        Self { command, started: Instant::now() }
    }

    /// Prints a line, and ignores write errors.
    pub(crate) fn say(&self, text: &str) {
        let seconds = self.started.elapsed().as_secs_f32();
        drop(writeln!(io::stderr().lock(), "{}: {seconds:6.2} s  {text}", self.command));
    }
}

//! Helper programs that are controlled line by line, through standard input and output.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// A program that reports its progress line by line, and exits when its input closes.
#[derive(Debug)]
pub struct Talking {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    said: String,
}

impl Talking {
    /// Starts the program, and waits for a line that begins with `first`.
    ///
    /// # Errors
    /// It does not start, or as [`Self::line`].
    pub fn start(mut command: Command, first: &str) -> anyhow::Result<Self> {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().with_context(|| format!("run {command:?}"))?;
        let (input, output) = (child.stdin.take().context("piped")?, child.stdout.take().context("piped")?);
        let mut talking = Self { child, input, output: BufReader::new(output), said: String::new() };
        talking.line(first)?;
        Ok(talking)
    }

    /// The last line that it printed.
    #[must_use]
    pub fn said(&self) -> &str {
        &self.said
    }

    /// Its process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGINT and waits for it to exit.
    ///
    /// # Errors
    /// It does not exit with code 0.
    pub fn interrupt(mut self) -> anyhow::Result<()> {
        kill_process(Pid::from_child(&self.child), Signal::INT)?;
        let status = self.child.wait()?;
        ensure!(status.success(), "after SIGINT: {status}");
        Ok(())
    }

    /// Writes a line to its standard input.
    ///
    /// # Errors
    /// It has exited.
    pub fn tell(&mut self, line: &str) -> anyhow::Result<()> {
        Ok(writeln!(self.input, "{line}")?)
    }

    /// Waits for its next line.
    ///
    /// # Errors
    /// It exits, or the line does not start with `begins`.
    pub fn line(&mut self, begins: &str) -> anyhow::Result<&str> {
        self.said.clear();
        if self.output.read_line(&mut self.said)? == 0 {
            bail!("a program on the way ended: {}", self.child.wait()?);
        }
        self.said.truncate(self.said.trim_end().len());
        ensure!(self.said.starts_with(begins), "`{}` in place of `{begins}`", self.said);
        Ok(&self.said)
    }
}

impl Drop for Talking {
    fn drop(&mut self) {
        // It may have exited already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

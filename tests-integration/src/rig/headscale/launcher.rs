//! Starts and stops Headscale with a shell script, which is also the restart command of `causeway link --manage`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use causeway_test_support::fixture;

use crate::cluster::DEADLINE;
use crate::files::write_program;
use crate::programs::output_of;

/// Stops the Headscale that was started in the current directory, if it runs, and waits for its exit.
pub const STOP: &str = "flock -n running true || kill $(cat pid); flock running true";

/// A script that runs `prepare`, stops Headscale, runs `hook`, and starts `serve` in the background.
///
/// Headscale inherits a lock on the file `running`, and holds it until it exits.
pub(super) fn restart_script(prepare: &str, hook: &str, serve: &str) -> String {
    format!("#!/bin/sh\n{prepare}\n{STOP}\n{hook}\nexec 9>running; flock 9; {serve} & echo $! >pid; exec 9>&-\n")
}

/// A Headscale that keeps all its files in one directory. Dropping it kills the server.
///
/// | file | contents |
/// | --- | --- |
/// | `restart` | restarts Headscale; its last line waits for the health check. It needs the directory on the `PATH` |
/// | `hook` | shell code that `restart` sources before each start, at first empty |
/// | `starts` | one byte for each start |
/// | `config.yaml`, `headscale`, `headscale.log`, `pid` | the configuration, the program, its output and its process ID |
#[derive(Debug)]
pub struct Launcher {
    dir: PathBuf,
}

impl Launcher {
    /// Writes the files into `dir`, and starts nothing. `config` must listen on `port`. `restart` begins with the shell code `prepare`.
    ///
    /// # Errors
    /// Headscale is not built, or a file cannot be written.
    pub fn install(dir: &Path, config: &str, port: u16, prepare: &str) -> anyhow::Result<Self> {
        let program = std::path::absolute(fixture("headscale").context("Headscale is not built")?)?;
        std::os::unix::fs::symlink(program, dir.join("headscale"))?;
        fs::write(dir.join("config.yaml"), config)?;
        fs::write(dir.join("hook"), "")?;
        let restart = restart_script(prepare, "echo >>starts; . ./hook", "headscale -c config.yaml serve >>headscale.log 2>&1");
        let wait =
            format!("until curl -sf 127.0.0.1:{port}/health >/dev/null; do flock -n running true && exit 1; sleep 0.1; done");
        write_program(&dir.join("restart"), &(restart + &wait))?;
        Ok(Self { dir: dir.to_owned() })
    }

    /// Runs `restart`.
    ///
    /// # Errors
    /// Headscale exits or does not answer in time. The error quotes its log.
    pub async fn start(&self) -> anyhow::Result<()> {
        let mut restart = tokio::process::Command::from(self.shell("./restart"));
        let status = tokio::time::timeout(DEADLINE, restart.kill_on_drop(true).status()).await;
        let log = fs::read_to_string(self.dir.join("headscale.log")).unwrap_or_default();
        ensure!(matches!(status, Ok(Ok(status)) if status.success()), "Headscale did not start: {status:?}\n{log}");
        Ok(())
    }

    /// Runs Headscale's command line with `arguments`, and returns its output.
    ///
    /// # Errors
    /// The command fails.
    pub fn run(&self, arguments: &str) -> anyhow::Result<String> {
        output_of(&mut self.shell(&format!("headscale -c config.yaml {arguments}")))
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&self.dir).stdin(Stdio::null());
        command.env_clear().env("PATH", format!("{}:/usr/bin:/usr/sbin:/bin", self.dir.display()));
        command
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        drop(self.shell(&STOP.replace("kill", "kill -KILL")).status());
    }
}

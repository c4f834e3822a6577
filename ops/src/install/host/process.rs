//! Identifies, signals and stops processes. PIDs are reused, so a process is identified by its PID, its start time and the
//! boot ID.
//!
//! Signals and waits use a pidfd that is opened before the identity is checked, so the checked process is the one that is
//! signalled. Without pidfd support, the PID is used right after the check.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use causeway_secret_file::input;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::base::files::write_atomically;

/// How often another process, or a file that it writes, is checked.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a process may take to exit after SIGTERM before it is killed.
pub(crate) const STOP_GRACE: Duration = Duration::from_secs(10);
/// How long the kernel may take to end a killed process.
const KILL_GRACE: Duration = Duration::from_secs(5);

/// Identifies one process. Once that process has exited, no other process matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The process ID.
    pub pid: u32,
    /// When it started, in clock ticks since the machine's boot (`/proc/PID/stat`, field 22).
    pub start_time: u64,
    /// The kernel's boot ID.
    pub boot_id: String,
}

/// What `/proc/PID/stat` says of a process.
struct Stat {
    state: char,
    start_time: u64,
}

fn stat(pid: u32) -> Option<Stat> {
    let text = input::read_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name in parentheses may hold anything, parentheses too: fields are counted after the last one.
    let fields: Vec<&str> = text[text.rfind(')')? + 1..].split_ascii_whitespace().collect();
    // Field 3 of the line is the first here, field 22 the twentieth.
    Some(Stat { state: fields.first()?.chars().next()?, start_time: fields.get(19)?.parse().ok()? })
}

fn boot_id() -> io::Result<String> {
    input::read_string("/proc/sys/kernel/random/boot_id").map(|text| text.trim().to_owned())
}

impl Identity {
    /// The identity of the process that currently has `pid`.
    ///
    /// # Errors
    /// If there is none.
    pub fn of(pid: u32) -> anyhow::Result<Self> {
        let stat = stat(pid).with_context(|| format!("process {pid} has already exited"))?;
        Ok(Self { pid, start_time: stat.start_time, boot_id: boot_id().context("failed to read the machine's boot id")? })
    }

    /// This process.
    ///
    /// # Errors
    /// If `/proc` cannot be read.
    pub fn own() -> anyhow::Result<Self> {
        Self::of(std::process::id())
    }

    /// Reads an identity file. `None` if it is missing or invalid, for example after a crash during the write.
    #[must_use]
    pub fn read(path: &Path) -> Option<Self> {
        serde_json::from_str(&input::read_string(path).ok()?).ok()
    }

    /// Writes an identity file.
    ///
    /// # Errors
    /// If the file cannot be written. The error names it.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        write_atomically(path, &serde_json::to_string(self)?, 0o600)
    }

    /// Whether this exact process is running. A zombie counts as dead.
    #[must_use]
    pub(crate) fn is_alive(&self) -> bool {
        self.state().is_some_and(|state| !matches!(state, 'Z' | 'X'))
    }

    /// The state of the process's main thread. That thread can be a zombie while other threads are still exiting, and still hold
    /// the process's sockets and locks.
    fn state(&self) -> Option<char> {
        let stat = stat(self.pid).filter(|stat| stat.start_time == self.start_time)?;
        boot_id().is_ok_and(|boot| boot == self.boot_id).then_some(stat.state)
    }

    /// Opens a pidfd for the process. Linux before 5.3 has no pidfds, and some containers block the system call.
    fn open(&self) -> Option<OwnedFd> {
        pidfd_open(self.raw_pid()?, PidfdFlags::empty()).ok()
    }

    fn raw_pid(&self) -> Option<Pid> {
        Pid::from_raw(i32::try_from(self.pid).ok()?)
    }

    /// Sends a signal. Returns whether the process still existed.
    #[must_use]
    pub fn signal(&self, signal: Signal) -> bool {
        self.signal_by(self.open(), signal)
    }

    fn signal_by(&self, descriptor: Option<OwnedFd>, signal: Signal) -> bool {
        let by_descriptor = || descriptor.is_some_and(|descriptor| pidfd_send_signal(descriptor, signal).is_ok());
        let by_pid = || self.is_alive() && self.raw_pid().is_some_and(|pid| kill_process(pid, signal).is_ok());
        self.is_alive() && (by_descriptor() || by_pid())
    }

    /// Waits until the process has exited.
    ///
    /// # Cancel safety
    /// Safe: nothing is consumed.
    pub async fn ended(&self) {
        self.ended_by(self.open()).await;
    }

    async fn ended_by(&self, descriptor: Option<OwnedFd>) {
        // A pidfd becomes readable when its process exits, even if that is not a child of this one.
        #[expect(deprecated, reason = "its successor is unsafe for types that may swap their descriptor; an OwnedFd cannot")]
        let descriptor = descriptor.and_then(|descriptor| AsyncFd::with_interest(descriptor, Interest::READABLE).ok());
        match descriptor.filter(|_| self.state().is_some()) {
            Some(descriptor) => drop(descriptor.readable().await),
            None => {
                while self.is_alive() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Sends SIGTERM, and kills the process if it has not exited after `grace`.
    ///
    /// # Errors
    /// If it is still there after being killed, which only the kernel can cause.
    pub async fn stop(&self, grace: Duration) -> anyhow::Result<Stopped> {
        if !self.signal(Signal::TERM) {
            return Ok(Stopped::WasGone);
        }
        if tokio::time::timeout(grace, self.ended()).await.is_ok() {
            return Ok(Stopped::Orderly);
        }
        self.kill().await?;
        Ok(Stopped::Killed)
    }

    /// Sends SIGKILL and waits for the process to exit. Returns whether it was running.
    ///
    /// # Errors
    /// If it is still there afterwards, which only the kernel can cause.
    pub async fn kill(&self) -> anyhow::Result<bool> {
        let was_there = self.signal(Signal::KILL);
        tokio::time::timeout(KILL_GRACE, self.ended())
            .await
            .with_context(|| format!("process {} is still running after SIGKILL", self.pid))?;
        Ok(was_there)
    }
}

/// The outcome of stopping a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stopped {
    /// It was not running.
    WasGone,
    /// It exited gracefully.
    Orderly,
    /// It took too long and was killed.
    Killed,
}

/// Builds a command that is detached from the caller's terminal: it has no input, and appends its output to `log`.
///
/// # Errors
/// If the log cannot be opened.
pub(crate) fn detached(program: &Path, log: &Path) -> anyhow::Result<Command> {
    let open = || -> io::Result<(File, File)> {
        let out = OpenOptions::new().append(true).create(true).mode(0o600).open(log)?;
        let err = out.try_clone()?;
        Ok((out, err))
    };
    let (out, err) = open().with_context(|| format!("failed to open {} for writing", log.display()))?;
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).stdout(out).stderr(err);
    Ok(command)
}

/// Starts a command in the background, and writes its identity to `record`.
///
/// # Errors
/// If the program cannot be started, or the file not written.
pub(crate) fn launch(mut command: Command, record: &Path) -> anyhow::Result<Identity> {
    let program = command.get_program().to_owned();
    // Use a separate process group, so that Ctrl-C reaches only this program, which then stops the nodes gracefully.
    command.process_group(0);
    // Tokio reaps the child when it exits, even though it is not awaited here.
    let child = tokio::process::Command::from(command).spawn().with_context(|| format!("failed to run {}", program.display()))?;
    let pid = child.id().context("the node exited before its pid was known")?;
    let identity = Identity::of(pid)?;
    identity.write(record)?;
    Ok(identity)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use std::fs;

    use super::*;

    fn sleeper() -> std::process::Child {
        Command::new("sleep").arg("1000").stdin(Stdio::null()).spawn().expect("sleep")
    }

    #[tokio::test]
    async fn a_process_is_known_by_its_start_time_and_a_zombie_is_dead() {
        let mut child = sleeper();
        let identity = Identity::of(child.id()).expect("alive");
        assert!(identity.is_alive());
        let reused = Identity { start_time: identity.start_time + 1, ..identity.clone() };
        assert!(!reused.is_alive() && !reused.signal(Signal::TERM), "another process with that number is not touched");
        let before_reboot = Identity { boot_id: "other".to_owned(), ..identity.clone() };
        assert!(!before_reboot.is_alive());

        // The child has not been reaped yet, so it stays a zombie.
        assert_eq!(identity.stop(STOP_GRACE).await.expect("stopped"), Stopped::Orderly);
        assert!(!identity.is_alive());
        assert_eq!(identity.stop(STOP_GRACE).await.expect("gone"), Stopped::WasGone);
        child.wait().expect("reaped");
        identity.ended().await;
    }

    #[tokio::test]
    async fn a_process_that_ignores_sigterm_is_killed() {
        let dir = tempfile::tempdir().expect("dir");
        let log = dir.path().join("log");
        let mut command = detached(Path::new("sh"), &log).expect("command");
        // Only the shell is signalled. Its short-lived children exit by themselves.
        let mut child = command.args(["-c", "trap '' TERM; echo armed; while :; do sleep 0.05; done"]).spawn().expect("sh");
        let identity = Identity::of(child.id()).expect("alive");
        while fs::read_to_string(&log).expect("log") != "armed\n" {
            tokio::task::yield_now().await;
        }
        assert_eq!(identity.stop(Duration::from_millis(100)).await.expect("stopped"), Stopped::Killed);
        child.wait().expect("reaped");
    }

    #[test]
    fn identity_files_round_trip_and_a_torn_one_is_none() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("process.json");
        assert_eq!(Identity::read(&path), None);
        let own = Identity::own().expect("alive");
        own.write(&path).expect("written");
        assert_eq!(Identity::read(&path), Some(own));
        fs::write(&path, "{\"pid\":1").expect("torn");
        assert_eq!(Identity::read(&path), None);
    }

    #[test]
    fn a_command_name_with_parentheses_does_not_confuse() {
        let dir = tempfile::tempdir().expect("dir");
        let odd = dir.path().join("a) Z 1 (b");
        fs::copy("/bin/sleep", &odd).expect("copy");
        let mut child = Command::new(&odd).arg("1000").spawn().expect("sleep");
        let identity = Identity::of(child.id()).expect("alive");
        // The copy execs after the fork: its start time is that of the fork, and its state is a running one.
        assert!(identity.is_alive());
        child.kill().expect("killed");
        child.wait().expect("reaped");
    }

    #[tokio::test]
    async fn a_process_is_stopped_without_a_pid_descriptor() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().expect("started");
        let process = Identity::of(child.id()).expect("running");
        assert!(futures::FutureExt::now_or_never(process.ended_by(None)).is_none());
        assert!(process.signal_by(None, Signal::KILL));
        process.ended_by(None).await;
        assert!(!process.signal_by(None, Signal::KILL));
        child.wait().expect("ended");
    }
}

//! Runs this machine's node as a service: under systemd or, where there is none (as in a container), under a built-in
//! supervisor.

use std::path::Path;
use std::process::{Output, Stdio};

use anyhow::{Context, ensure};
use causeway_secret_file::atomic_file;
use tokio::process::Command;

use super::detached::Detached;
use super::process::{POLL_INTERVAL, launch};
use crate::base::files::{make_private_dir, remove_dir, remove_file, write_atomically};
use crate::install::paths::{CONFIG, DATA, PROGRAM};

const NAME: &str = "causeway";
const UNIT: &str = include_str!("../../../systemd/causeway.service");
/// The files that a package installs besides its unit, with their paths for an installation without a package.
const SYSTEM_FILES: [(&str, &str); 4] = [
    ("/etc/systemd/system/causeway-ownership.service", include_str!("../../../systemd/causeway-ownership.service")),
    (OWN_ACCOUNT, include_str!("../../../systemd/causeway.sysusers")),
    ("/etc/modules-load.d/causeway.conf", include_str!("../../../systemd/causeway.modules")),
    ("/etc/sysctl.d/50-causeway.conf", include_str!("../../../systemd/causeway.sysctl")),
];
const TUNE: &str = include_str!("../../../systemd/tune");
const WRITABLE_PATHS: &str = include_str!("../../../systemd/writable-paths");
/// The drop-in that lists additional paths that the service may write.
const WRITABLE_PATHS_DROP_IN: &str = "/etc/systemd/system/causeway.service.d/writable-paths.conf";
/// Where a package has its unit.
const PACKAGED_UNIT: &str = "/usr/lib/systemd/system/causeway.service";
const OWN_UNIT: &str = "/etc/systemd/system/causeway.service";
const OWN_ACCOUNT: &str = "/etc/sysusers.d/causeway.conf";

/// The directory for the built-in supervisor's state files.
const RUN: &str = "/run/causeway";
const LOG: &str = "/var/log/causeway.log";
/// The number of log lines that an error shows.
const LOG_LINES: &str = "12";

/// The service manager that starts and restarts the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    /// The unit `causeway.service`.
    Systemd,
    /// `causeway machine here supervise`, which does not survive a reboot.
    Supervisor,
}

async fn run(program: &str, arguments: &[&str]) -> anyhow::Result<Output> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output().await;
    output.with_context(|| format!("failed to run {program}"))
}

pub(crate) async fn succeed(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let output = run(program, arguments).await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {}", arguments.join(" "), said.trim());
    Ok(())
}

/// The node's files on a machine without systemd.
fn detached() -> Detached {
    let run = Path::new(RUN);
    Detached {
        name: NAME.to_owned(),
        config: CONFIG.into(),
        data_dir: DATA.into(),
        log: LOG.into(),
        ready_file: run.join("ready.json"),
        process_file: run.join("node.json"),
        supervisor_file: run.join("supervisor.json"),
        lock: run.join("lock"),
    }
}

impl Service {
    /// The service manager of this machine.
    #[must_use]
    pub(crate) fn here() -> Self {
        if Path::new("/run/systemd/system").is_dir() { Self::Systemd } else { Self::Supervisor }
    }

    /// Whether the node runs, or is about to.
    pub(crate) async fn runs(self) -> bool {
        match self {
            Self::Systemd => {
                let state = run("systemctl", &["show", "--property=ActiveState", "--value", NAME]).await;
                state.is_ok_and(|state| !matches!(state.stdout.trim_ascii(), b"inactive" | b"failed"))
            }
            Self::Supervisor => detached().supervisor().is_some(),
        }
    }

    /// Starts the node, or restarts it if it is running.
    ///
    /// # Errors
    /// If the service cannot be installed or started.
    pub(crate) async fn restart(self) -> anyhow::Result<()> {
        if self == Self::Systemd {
            if !Path::new(PACKAGED_UNIT).exists() {
                write_atomically(Path::new(OWN_UNIT), UNIT, 0o644)?;
                for (path, text) in SYSTEM_FILES.map(|(path, text)| (Path::new(path), text)) {
                    std::fs::create_dir_all(atomic_file::parent(path))?;
                    write_atomically(path, text, 0o644)?;
                }
                succeed("sh", &["-c", TUNE]).await?;
                succeed("systemd-sysusers", &[OWN_ACCOUNT]).await?;
                succeed("systemctl", &["daemon-reload"]).await?;
            }
            succeed("sh", &["-c", WRITABLE_PATHS]).await?;
            succeed("systemctl", &["enable", "--quiet", NAME]).await?;
            return succeed("systemctl", &["restart", NAME]).await;
        }
        let node = detached();
        node.stop().await?;
        make_private_dir(Path::new(RUN))?;
        let arguments = ["machine", "here", "supervise"].map(Into::into);
        let started = node.spawn_supervisor(Path::new("/usr/bin/causeway"), &arguments)?;
        while node.supervisor().as_ref() != Some(&started) && started.is_alive() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Stops the node gracefully, if it is running.
    ///
    /// # Errors
    /// If the node cannot be stopped.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        match self {
            Self::Systemd if self.runs().await => succeed("systemctl", &["stop", NAME]).await,
            Self::Systemd => Ok(()),
            Self::Supervisor => detached().stop().await,
        }
    }

    /// The last lines of the node's log.
    pub(crate) async fn last_words(self) -> String {
        let said = match self {
            Self::Systemd => run("journalctl", &["-u", NAME, "-n", LOG_LINES, "--no-pager", "-o", "cat"]).await,
            Self::Supervisor => run("tail", &["-n", LOG_LINES, LOG]).await,
        };
        said.map_or_else(|error| format!("{error:#}"), |said| String::from_utf8_lossy(&said.stdout).into_owned())
    }

    /// Removes the files that [`Self::restart`] created. The node must have stopped.
    ///
    /// # Errors
    /// If a file cannot be removed. The error names it.
    pub(crate) async fn remove(self) -> anyhow::Result<()> {
        if self == Self::Systemd && Path::new(OWN_UNIT).exists() {
            succeed("systemctl", &["disable", "--quiet", NAME]).await?;
            remove_file(Path::new(OWN_UNIT))?;
            remove_file(Path::new(WRITABLE_PATHS_DROP_IN))?;
            SYSTEM_FILES.iter().try_for_each(|(path, _)| remove_file(Path::new(path)))?;
            succeed("systemctl", &["daemon-reload"]).await?;
            succeed("userdel", &[NAME]).await?;
        }
        remove_file(Path::new(LOG))?;
        remove_dir(Path::new(RUN))
    }
}

/// Keeps the node running. [`Service::restart`] starts this in the background on a machine without systemd.
///
/// # Errors
/// See [`super::supervisor::supervise`].
pub(crate) async fn supervise() -> anyhow::Result<()> {
    let node = detached();
    node.supervise(None, || launch(node.prepare_start(Path::new(PROGRAM), &node.lock)?, &node.process_file)).await
}

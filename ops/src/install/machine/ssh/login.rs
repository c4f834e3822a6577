//! One login per server, which all sessions of a command share through OpenSSH's connection multiplexing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use causeway_secret_file::input;
use futures::future::join_all;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::pinned::Pinned;
use super::{NO_CLIENT, OPTIONS, RECONNECT_PAUSE, output, private_dir, ssh_command};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::machine::spec::Access;

/// A script that runs ssh until standard input closes, and then removes the directory `$0`.
///
/// ssh therefore exits even if this program is killed. It ignores Ctrl-C, after which a command may still have to clean up on the
/// server.
const UNTIL_INPUT_CLOSES: &str = r#"trap '' INT; exec 3<&0
(trap '' HUP TERM; cat <&3; kill $$; rm -rf "$0") >/dev/null 2>&1 &
exec ssh "$@" </dev/null 3<&-"#;
/// The file names of an ssh control master's socket and standard error.
const SOCKET: &str = "mux";
const LOG: &str = "log";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a login may take before ssh's messages are shown. A slow login may be waiting for the user: Tailscale SSH prints a
/// URL to visit.
const QUIET_TIME: Duration = Duration::from_secs(2);
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(1);

tokio::task_local! {
    static LOGINS: RefCell<BTreeMap<String, Arc<Login>>>;
}

/// Runs `command` with one login per destination, and logs out afterwards.
pub(crate) async fn sharing_logins<T>(command: impl Future<Output = T>) -> T {
    let run = async {
        let result = command.await;
        join_all(LOGINS.with(RefCell::take).values().map(|login| login.close())).await;
        result
    };
    LOGINS.scope(RefCell::default(), run).await
}

#[derive(Debug)]
pub(super) struct Login {
    pub(super) destination: String,
    /// The options that pin the host key and the user. `None` leaves everything to the user's SSH configuration.
    pinned: Option<Pinned>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
enum State {
    /// This program holds no connection, although the user's own ssh control master may.
    #[default]
    Closed,
    Open(Box<Master>),
    Failed {
        at: Instant,
        messages: String,
    },
}

impl Login {
    /// Returns the shared login for `destination`, without connecting yet.
    pub(super) fn to(destination: &str) -> Arc<Self> {
        Self { destination: destination.to_owned(), pinned: None, state: Mutex::default() }.shared_as(destination.to_owned())
    }

    /// A login that accepts only `host_key`. Without one it accepts any server, and is not shared.
    pub(super) fn pinned(access: &Access, host_key: Option<&str>) -> anyhow::Result<Arc<Self>> {
        let Access { host, port, user, key_file, .. } = access;
        let login = Self { destination: host.clone(), pinned: Some(Pinned::new(access, host_key)?), state: Mutex::default() };
        Ok(match host_key {
            Some(host_key) => login.shared_as(format!("{user}@{host} {port} {key_file:?} {}", host_key.trim())),
            None => Arc::new(login),
        })
    }

    fn shared_as(self, key: String) -> Arc<Self> {
        let new = Arc::new(self);
        LOGINS.try_with(|logins| Arc::clone(logins.borrow_mut().entry(key).or_insert(Arc::clone(&new)))).unwrap_or(new)
    }

    fn options(&self) -> &[OsString] {
        self.pinned.as_ref().map_or(&[], |pinned| &pinned.options)
    }

    /// `ssh` with the options for a connection of its own. The destination and the remote command come last.
    pub(super) fn command(&self) -> Command {
        let mut command = ssh_command();
        command.args(self.options());
        command
    }

    /// The error of a connection to the server `name`, of which ssh has printed `messages`.
    pub(super) fn failure(&self, name: &str, messages: &str) -> Failure {
        // A session whose shared connection breaks prints nothing but the remote command's progress.
        let messages = messages.lines().filter(|line| !line.starts_with("causeway: ")).collect::<Vec<_>>().join("\n");
        let messages = if messages.is_empty() { "the connection was lost" } else { &messages };
        Failure::Unreachable(match self.pinned {
            Some(_) => format!("{name}: SSH connection to {} failed: {}", self.destination, Pinned::without_banner(messages)),
            None => format!("{name}: SSH connection failed: {messages}"),
        })
    }

    /// `ssh` with the options for one more session with the server `name`. Logs in first, unless the connection is up.
    pub(super) async fn session(&self, name: &str) -> Result<Command, Failure> {
        let mut command = self.command();
        command.args(["-o", "ControlMaster=no", "-o", "ClearAllForwardings=yes"]);
        if let Some(socket) = self.connect(name).await? {
            command.arg("-S").arg(socket);
        }
        Ok(command)
    }

    /// Returns the control socket, or `None` for the one in the user's configuration.
    async fn connect(&self, name: &str) -> Result<Option<PathBuf>, Failure> {
        let mut state = self.state.lock().await;
        if let State::Open(master) = &mut *state
            && master.is_up()
        {
            return Ok(Some(master.socket()));
        }
        if let State::Failed { at, messages } = &*state
            && at.elapsed() < RECONNECT_PAUSE
        {
            return Err(self.failure(name, messages));
        }
        *state = State::Closed;
        // With a pinned host key, do not reuse the user's own control master, which has not verified that key.
        let may_use_own_master = self.pinned.is_none();
        if may_use_own_master && self.query(&["-O", "check"]).await?.status.success() {
            return Ok(None);
        }
        let is_persistent = may_use_own_master && self.is_persistent().await?;
        let mut master = Master::start(self, is_persistent).context(NO_CLIENT)?;
        if let Err(messages) = master.await_login(name).await {
            let failure = self.failure(name, &messages);
            *state = State::Failed { at: Instant::now(), messages };
            return Err(failure);
        }
        if is_persistent {
            return Ok(None);
        }
        let socket = master.socket();
        *state = State::Open(Box::new(master));
        Ok(Some(socket))
    }

    /// Whether the user has configured ssh to keep a connection for later commands.
    async fn is_persistent(&self) -> anyhow::Result<bool> {
        let config = self.query(&["-G"]).await?.stdout;
        let config = String::from_utf8_lossy(&config);
        let has = |setting: &str| config.lines().any(|line| line.starts_with(setting));
        Ok(has("controlmaster auto") && has("controlpath ") && !has("controlpersist no"))
    }

    async fn query(&self, arguments: &[&str]) -> anyhow::Result<std::process::Output> {
        ssh_command().args(arguments).args(["--", &self.destination]).stdin(Stdio::null()).output().await.context(NO_CLIENT)
    }

    async fn close(&self) {
        let log_out = async {
            let state = std::mem::take(&mut *self.state.lock().await);
            if let State::Open(mut master) = state {
                // `wait` closes the master's standard input, which makes it exit.
                drop(master.ssh.wait().await);
            }
        };
        drop(timeout(LOGOUT_TIMEOUT, log_out).await);
    }
}

/// The ssh control master: the process that logs in and holds the shared connection. It exits when this is dropped.
#[derive(Debug)]
struct Master {
    ssh: Child,
    dir: TempDir,
}

impl Master {
    /// Starts ssh. With `is_persistent`, it hands the connection to a background process of ssh, and exits.
    fn start(login: &Login, is_persistent: bool) -> anyhow::Result<Self> {
        let destination = login.destination.as_str();
        let dir = private_dir(&std::env::temp_dir())?;
        let mut command = Command::new("sh");
        command.args(["-c", UNTIL_INPUT_CLOSES]).arg(dir.path()).args(OPTIONS).args(["-o", "ClearAllForwardings=yes"]);
        command.args(login.options());
        if is_persistent {
            command.args(["--", destination, "true"]);
        } else {
            command.args(["-N", "-o", "ControlMaster=yes", "-o", "ControlPersist=no", "-S"]).arg(dir.path().join(SOCKET));
            command.args(["--", destination]);
        }
        let ssh = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(File::create(dir.path().join(LOG))?).spawn()?;
        Ok(Self { ssh, dir })
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join(SOCKET)
    }

    fn is_up(&mut self) -> bool {
        matches!(self.ssh.try_wait(), Ok(None)) && self.socket().exists()
    }

    /// Waits for the login, without a time limit, because the user may have to type a password. The error is what ssh
    /// has printed.
    async fn await_login(&mut self, destination: &str) -> Result<(), String> {
        let started = Instant::now();
        let mut shown = String::new();
        // ssh creates the socket after authentication.
        while !self.socket().exists() {
            if let Some(status) = self.ssh.try_wait().map_err(|error| error.to_string())? {
                return if status.success() { Ok(()) } else { Err(self.messages()) };
            }
            if started.elapsed() >= QUIET_TIME {
                let messages = self.messages();
                for line in messages.strip_prefix(&shown).unwrap_or_default().trim().lines() {
                    note(&format!("{destination}: {line}"));
                }
                shown = messages;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn messages(&self) -> String {
        output::errors(&input::read(self.dir.path().join(LOG), input::SMALL).unwrap_or_default())
    }
}

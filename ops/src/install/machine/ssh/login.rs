//! One login per server, which all sessions of a command share through OpenSSH's connection multiplexing.

use std::cell::RefCell;
use std::collections::BTreeMap;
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

use super::{NO_CLIENT, OPTIONS, RECONNECT_PAUSE, output, private_dir, ssh_command};
use crate::base::failure::Failure;
use crate::base::output::note;

/// Runs ssh until standard input closes, so it also ends if this program is killed, and then removes the directory `$0`.
/// It outlasts Ctrl-C, after which a command may still have to clean up on the server.
const UNTIL_INPUT_CLOSES: &str = r#"trap '' INT; exec 3<&0
(trap '' HUP TERM; cat <&3; kill $$; rm -rf "$0") >/dev/null 2>&1 &
exec ssh "$@" </dev/null 3<&-"#;
/// The files of a master: its control socket and its standard error.
const SOCKET: &str = "mux";
const LOG: &str = "log";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A slower login may be waiting for the user, so its messages are shown: Tailscale SSH prints a URL to visit.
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
    state: Mutex<State>,
}

#[derive(Debug, Default)]
enum State {
    /// This program holds no connection. The user's own master may.
    #[default]
    Closed,
    Open(Box<Master>),
    Failed {
        at: Instant,
        why: String,
    },
}

impl Login {
    /// Makes no connection yet.
    pub(super) fn to(destination: &str) -> Arc<Self> {
        let new = Arc::new(Self { destination: destination.to_owned(), state: Mutex::default() });
        let shared =
            LOGINS.try_with(|logins| Arc::clone(logins.borrow_mut().entry(destination.to_owned()).or_insert(Arc::clone(&new))));
        shared.unwrap_or(new)
    }

    /// `ssh` with the options for one more session. Logs in first, unless the connection is up.
    pub(super) async fn session(&self) -> Result<Command, Failure> {
        let mut command = ssh_command();
        command.args(["-o", "ControlMaster=no", "-o", "ClearAllForwardings=yes"]);
        if let Some(socket) = self.connect().await? {
            command.arg("-S").arg(socket);
        }
        Ok(command)
    }

    /// Returns the control socket, or `None` for the one in the user's configuration.
    async fn connect(&self) -> Result<Option<PathBuf>, Failure> {
        let mut state = self.state.lock().await;
        if let State::Open(master) = &mut *state
            && master.is_up()
        {
            return Ok(Some(master.socket()));
        }
        if let State::Failed { at, why } = &*state
            && at.elapsed() < RECONNECT_PAUSE
        {
            return Err(Failure::Unreachable(why.clone()));
        }
        *state = State::Closed;
        if self.query(&["-O", "check"]).await?.status.success() {
            return Ok(None);
        }
        let is_persistent = self.is_persistent().await?;
        let mut master = Master::start(&self.destination, is_persistent).context(NO_CLIENT)?;
        if let Err(messages) = master.await_login(&self.destination).await {
            let why = format!("{}: SSH connection failed: {messages}", self.destination);
            *state = State::Failed { at: Instant::now(), why: why.clone() };
            return Err(Failure::Unreachable(why));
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
                // Waiting closes its input.
                drop(master.ssh.wait().await);
            }
        };
        drop(timeout(LOGOUT_TIMEOUT, log_out).await);
    }
}

/// The process that logs in. It ends on drop.
#[derive(Debug)]
struct Master {
    ssh: Child,
    dir: TempDir,
}

impl Master {
    /// With `is_persistent`, it hands the connection to a background process of ssh, and exits.
    fn start(destination: &str, is_persistent: bool) -> anyhow::Result<Self> {
        let dir = private_dir(&std::env::temp_dir())?;
        let mut command = Command::new("sh");
        command.args(["-c", UNTIL_INPUT_CLOSES]).arg(dir.path()).args(OPTIONS).args(["-o", "ClearAllForwardings=yes"]);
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

    /// Has no time limit, because the user may have to type a password. The error is what ssh has printed.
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

//! Carries each connection to the operator API over the standard input and output of a remote command, so that the SSH server
//! need not allow socket forwarding.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::Context;
use causeway_proto::text::abridged;
use futures::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite, copy, split};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::login::Login;
use super::output::{self, MARKER};
use super::{NO_CLIENT, NO_PROGRAM, NO_WAY};
use crate::base::failure::Failure;
use crate::base::files::remove_file;
use crate::client::connection::DEFAULT_SOCKET;

const SCRIPT: &str = include_str!("bridge.sh");
/// The remote command's exit code if nothing listens. It prints the socket and the cause.
const NO_NODE: u8 = 4;
/// The remote command's exit code if the user may not open the socket.
const NO_PERMISSION: u8 = 77;
const CONNECTIONS_MAX: usize = 32;

pub(super) struct Bridge {
    login: Arc<Login>,
    /// The server, for messages.
    name: String,
    /// The command line for the remote shell.
    line: String,
}

/// A bridge that serves until it is dropped.
pub(super) struct Open {
    pub(super) task: AbortOnDropHandle<()>,
    /// Set if the node did not listen when the bridge was opened. Later clients may still reach it.
    pub(super) no_node: Option<Failure>,
}

enum Attempt {
    Connected(Box<Session>),
    NoNode(Failure),
    /// The server has no program that could be its end of the bridge.
    NoProgram,
}

impl Bridge {
    /// Connects the clients of `local` to the node. `None` if the server has no program for that.
    pub(super) async fn open(
        login: Arc<Login>,
        name: &str,
        local: &Path,
        remote: Option<&Path>,
    ) -> Result<Option<Open>, Failure> {
        let script: Vec<&str> = SCRIPT.lines().map(str::trim).filter(|line| !line.starts_with('#')).collect();
        let remote = remote.map(Path::to_string_lossy).unwrap_or_default();
        let line = output::marked(&["sh", "-c", &script.join(" "), "sh", MARKER, DEFAULT_SOCKET, &remote])?;
        let bridge = Self { login, name: name.to_owned(), line };
        remove_file(local)?;
        let clients = listen(local).with_context(|| format!("--ssh: failed to listen at {}", local.display()))?;
        // Open the first session now, to report any failure to the caller. It then serves the first client.
        let (mut first, no_node) = match bridge.connect().await? {
            Attempt::Connected(session) => (Some(*session), None),
            Attempt::NoNode(failure) => (None, Some(failure)),
            Attempt::NoProgram => return Ok(None),
        };
        let serve =
            async move { clients.for_each_concurrent(CONNECTIONS_MAX, |client| bridge.serve(client, first.take())).await };
        Ok(Some(Open { task: AbortOnDropHandle::new(TaskTracker::new().spawn(serve)), no_node }))
    }

    /// Copies data between one client and the node. After a failure, the client just sees its connection close.
    async fn serve(&self, client: io::Result<impl AsyncRead + AsyncWrite>, mut session: Option<Session>) {
        let Ok(client) = client else { return };
        if !session.as_mut().is_some_and(Session::is_open) {
            let Ok(Attempt::Connected(new)) = self.connect().await else { return };
            session = Some(*new);
        }
        let Some(mut session) = session else { return };
        let (mut requests, mut responses) = split(client);
        tokio::select! {
            _ = copy(&mut requests, &mut session.stdin) => {}
            _ = copy(&mut session.stdout, &mut responses) => {}
        }
    }

    async fn connect(&self) -> Result<Attempt, Failure> {
        let Self { login, name, line } = self;
        let mut command = login.session(name).await?;
        // Run ssh in its own process group, so that Ctrl-C does not cut off a command that is cleaning up. It cannot prompt
        // there, hence `BatchMode`.
        #[cfg(unix)]
        command.process_group(0).args(["-o", "BatchMode=yes"]);
        let mut ssh = command.args(["--", &login.destination, line]).stdin(Stdio::piped()).spawn().context(NO_CLIENT)?;
        let stdin = ssh.stdin.take().context("ssh has no input")?;
        let mut stdout = ssh.stdout.take().context("ssh has no output")?;
        let started = output::skip_greeting(&mut stdout).await;
        // The second marker says that the socket is connected.
        if started.is_ok() && output::skip_greeting(&mut stdout).await.is_ok() {
            return Ok(Attempt::Connected(Box::new(Session { ssh, stdin, stdout })));
        }
        drop((stdin, stdout));
        let ended = ssh.wait_with_output().await.context("ssh")?;
        let errors = abridged(output::errors(&ended.stderr).trim_start_matches("causeway: "));
        let why = match (ended.status.code(), started) {
            (Some(NO_WAY), _) => return Err(login.failure(name, &errors)),
            (_, Err(greeting)) => output::not_started(name, &greeting, &ended.stderr),
            (Some(NO_PROGRAM), _) => return Ok(Attempt::NoProgram),
            (Some(code), _) if code == i32::from(NO_NODE) => {
                let socket = errors.lines().last().unwrap_or_default().trim_start_matches("causeway: ");
                let why = format!("{name}: no node answers at {socket}: check `systemctl status causeway` there");
                return Ok(Attempt::NoNode(Failure::Unreachable(why)));
            }
            (Some(code), _) if code == i32::from(NO_PERMISSION) => {
                return Err(anyhow::anyhow!(
                    "{name}: {errors}: the user needs passwordless sudo, or access to the operator socket"
                )
                .into());
            }
            _ => format!("{name}: {errors}"),
        };
        Err(Failure::Unreachable(why))
    }
}

/// One connection to the node. It ends on drop.
struct Session {
    ssh: Child,
    stdin: ChildStdin,
    stdout: ChildStdout,
}

impl Session {
    fn is_open(&mut self) -> bool {
        matches!(self.ssh.try_wait(), Ok(None))
    }
}

#[cfg(unix)]
fn listen(socket: &Path) -> io::Result<tokio_stream::wrappers::UnixListenerStream> {
    tokio::net::UnixListener::bind(socket).map(tokio_stream::wrappers::UnixListenerStream::new)
}

#[cfg(not(unix))]
fn listen(_: &Path) -> io::Result<futures::stream::Empty<io::Result<tokio::net::TcpStream>>> {
    Err(io::Error::other("this needs Linux, macOS or WSL"))
}

/// The server's end of the bridge: connects `socket` to standard input and output until either closes. Other releases rely on the
/// marker that it prints and on its exit codes.
#[cfg(target_os = "linux")]
pub(crate) async fn connect_stdio(socket: &Path) -> anyhow::Result<()> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let mut node = tokio::net::UnixStream::connect(socket).await.map_err(|error| match error.kind() {
        // On this exit code, `bridge.sh` tries again with sudo.
        io::ErrorKind::PermissionDenied => Failure::Other { code: NO_PERMISSION, text: String::new() },
        _ => Failure::Other { code: NO_NODE, text: format!("{} ({error})", socket.display()) },
    })?;
    let (responses, mut requests) = node.split();
    let marker = format!("{MARKER}\n");
    let mut responses = marker.as_bytes().chain(responses);
    let mut stdout = tokio::io::stdout();
    let mut stdin = crate::base::stdio::standard_input()?;
    let send = async {
        while let Some(chunk) = stdin.recv().await {
            requests.write_all(&chunk?).await?;
        }
        Ok(())
    };
    tokio::select! {
        sent = send => sent,
        received = copy(&mut responses, &mut stdout) => Ok(received.map(drop)?),
    }
}

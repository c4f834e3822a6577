//! Reaches a machine through the `ssh` program, which has the operator's agent, keys and jump hosts.

mod bridge;
mod login;
mod output;
mod pinned;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_proto::enrolment::Nonce;
use causeway_secret_file::input;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio_util::task::AbortOnDropHandle;

use self::bridge::Bridge;
#[cfg(target_os = "linux")]
pub(crate) use self::bridge::connect_stdio;
use self::login::Login;
pub(crate) use self::login::sharing_logins;
use super::spec::{HostKey, Machine, Settled, Wanted};
use super::voucher::Voucher;
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, remove_file, write_atomically};
use crate::client::connection::{DEFAULT_SOCKET, Settings, Target};
use crate::client::person::{self, record_forwarding};
use crate::operate::mesh_key;
use crate::operate::release::Release;

/// The exit code of every failure of `ssh` itself, from a timeout to a refused login.
const NO_WAY: i32 = 255;
/// The exit code of a shell that cannot find a program.
const NO_PROGRAM: i32 = 127;
const NO_CLIENT: &str = "failed to run ssh: check that the OpenSSH client is installed";
/// Options for every `ssh` call. They override what the user has configured for interactive sessions.
const OPTIONS: [&str; 7] = ["-T", "-o", "RemoteCommand=none", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=15"];

/// A script that runs its arguments as root.
///
/// The inner shell preserves the exit code of a missing program, which sudo would turn into 1. After exit code 1, a second sudo
/// call tests whether sudo itself has failed. If so, the script exits with [`NO_SUDO`].
const AS_ROOT: &str = concat!(
    r#"[ "$(id -u)" = 0 ] && exec "$@"; root() { sudo -n sh -c 'exec "$@"' sh "$@"; }; "#,
    r#"root "$@"; code=$?; [ $code -ne 1 ] || root true 2>/dev/null || code=125; exit $code"#
);
const NO_SUDO: i32 = 125;
/// The pause before another connection attempt. It avoids triggering `ufw limit ssh`, which rejects the sixth connection in 30 s.
const RECONNECT_PAUSE: Duration = Duration::from_secs(7);
const FIRST_BOOT: &str = include_str!("first-boot.sh");

/// The maximum length of the temporary directory's path. A socket's path is limited to 104 bytes, which must also hold a
/// subdirectory, the socket's name and ssh's temporary suffix.
const TEMP_DIR_LEN_MAX: usize = 60;

/// A directory for the socket and the host key. It is in `/tmp` if `preferred` is too long, or if ssh would split or expand it.
fn private_dir(preferred: &Path) -> anyhow::Result<TempDir> {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+".contains(c);
    let suits = |path: &str| path.starts_with('/') && path.len() <= TEMP_DIR_LEN_MAX && path.chars().all(is_plain);
    let parent = if cfg!(windows) || preferred.to_str().is_some_and(suits) { preferred } else { Path::new("/tmp") };
    let mut builder = tempfile::Builder::new();
    builder.prefix("causeway");
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    let create = |parent| builder.tempdir_in(parent);
    create(parent).or_else(|_| create(preferred)).context("failed to create a temporary directory: check TMPDIR")
}

fn ssh_command() -> Command {
    let mut command = Command::new("ssh");
    command.args(OPTIONS).kill_on_drop(true).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// The standard input of a remote command.
enum Input<'a> {
    /// No data. The input closes when this program exits, for any reason.
    Nothing,
    Text(&'a str),
    File(File),
}

/// An SSH connection to one machine.
#[derive(Debug)]
pub(crate) struct Ssh<'a> {
    /// `None` for a destination that the user has typed.
    machine: Option<&'a Machine>,
    /// The machine's name in messages.
    name: &'a str,
    /// The destination for `ssh`.
    host: &'a str,
    dir: TempDir,
    login: Arc<Login>,
}

impl<'a> Ssh<'a> {
    /// Prepares a connection to `machine`.
    ///
    /// # Errors
    /// If the machine's description is invalid. For a machine that proves its own host key, also as [`Self::to_newborn`].
    pub(crate) async fn to(machine: &'a Machine) -> Result<Self, Failure> {
        Self::open(machine, None).await
    }

    /// As [`Self::to`], for a new machine that may still be waiting for the mesh key.
    ///
    /// # Errors
    /// [`Failure::Unreachable`] while the machine does not answer or is still booting. [`Failure::Failed`] if another host
    /// answers.
    pub(crate) async fn to_newborn(machine: &'a Machine, nonce: &Nonce) -> Result<Self, Failure> {
        Self::open(machine, Some(nonce)).await
    }

    async fn open(machine: &'a Machine, nonce: Option<&Nonce>) -> Result<Self, Failure> {
        machine.check()?;
        let (kept_in, mesh_key_file) = match &machine.ssh.host_key {
            HostKey::Given(key) => return Ok(Self::with_key(machine, Some(key))?),
            HostKey::Vouched { kept_in, mesh_key_file } => (kept_in, mesh_key_file),
        };
        let (name, host, kept) = (&machine.name, &machine.ssh.host, kept_in.join(format!("{}.pub", machine.name)));
        if let Ok(key) = input::read_string(&kept) {
            let known = Self::with_key(machine, Some(&key))?;
            if known.run(&["true"], Input::Nothing).await.is_ok() {
                return Ok(known);
            }
        }
        let mesh_key = mesh_key::read(mesh_key_file).context("mesh_key_file")?;
        let said = Self::with_key(machine, None)?.causeway(&["machine", "here", "vouch", name]).await;
        let said = said.map_err(|failure| Failure::Unreachable(failure.to_string()))?.ok_or_else(|| {
            Failure::Unreachable(format!("{name}: no release is installed on {host}; see /var/log/cloud-init-output.log there"))
        })?;
        let secrets = nonce.map(Nonce::expose_bytes).into_iter().chain([mesh_key.expose_bytes()]);
        let key =
            serde_json::from_str(&said).ok().and_then(|voucher: Voucher| voucher.proven(name, secrets)).with_context(|| {
                format!(
                    "{name}: the server at {host} knows neither this machine's nonce nor the mesh key in {}, so no secret was \
                 sent to it. If that key is new, apply once with the old one first, or save the machine's public SSH key as {}",
                    mesh_key_file.display(),
                    kept.display()
                )
            })?;
        make_private_dir(kept_in)?;
        write_atomically(&kept, &format!("{key}\n"), 0o644)?;
        Ok(Self::with_key(machine, Some(&key))?)
    }

    /// Without `key` the server is not authenticated, so the connection must carry no secrets and its output must not
    /// be trusted.
    fn with_key(machine: &'a Machine, key: Option<&str>) -> anyhow::Result<Self> {
        let dir = private_dir(&std::env::temp_dir())?;
        let login = Login::pinned(&machine.ssh, key)?;
        Ok(Self { machine: Some(machine), name: &machine.name, host: &machine.ssh.host, dir, login })
    }

    /// Connects as `ssh DESTINATION` would. Within [`sharing_logins`], all connections to one destination share a login.
    pub(crate) fn as_user(destination: &'a str) -> anyhow::Result<Self> {
        let dir = private_dir(&std::env::temp_dir())?;
        Ok(Self { machine: None, name: destination, host: destination, dir, login: Login::to(destination) })
    }

    fn is_root(&self) -> bool {
        self.machine.map_or_else(|| self.host.starts_with("root@"), |machine| machine.ssh.user == "root")
    }

    /// Whether the user's configuration reaches `machine` through jump hosts, and the last of them accepts a login.
    pub(in crate::install) async fn has_working_jump_host(machine: &'a Machine) -> bool {
        let logs_in = async {
            let ssh = Self::with_key(machine, None).ok()?;
            let config = ssh.login.command().args(["-G", "--", ssh.host]).stdin(Stdio::null()).output().await.ok()?.stdout;
            let config = String::from_utf8_lossy(&config);
            let hops = config.lines().find_map(|line| line.strip_prefix("proxyjump "))?;
            let mut command = ssh_command();
            let last = hops.rsplit_once(',').map_or(hops, |(earlier, last)| {
                command.args(["-J", earlier]);
                last
            });
            command.args(["-o", "BatchMode=yes", "--", &format!("ssh://{}", last.trim_start_matches("ssh://")), "true"]);
            command.stdin(Stdio::null()).output().await.ok()?.status.code()
        };
        logs_in.await.is_some_and(|code| code != NO_WAY)
    }

    /// The command line that runs `arguments` as root, for the remote shell.
    fn as_root(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let wrapper: &[&str] = if self.is_root() { &[] } else { &["sh", "-c", AS_ROOT, "sh"] };
        output::marked(&[wrapper, arguments].concat())
    }

    /// Whether the user that logs in is not root.
    async fn needs_sudo(&self) -> Result<bool, Failure> {
        Ok(!self.is_root()
            && self.run(&["sh", "-c", "echo $SUDO_UID"], Input::Nothing).await?.is_some_and(|uid| !uid.trim().is_empty()))
    }

    /// Completes the first boot of a cloud machine: installs `release`, or else reruns the installation of its first-boot data.
    ///
    /// The host key is not verified yet, so this sends nothing but the release, and its result is not trusted.
    pub(crate) async fn complete_first_boot(machine: &'a Machine, release: Option<&Release>) -> Result<(), Failure> {
        machine.check()?;
        let ssh = Self::with_key(machine, None)?;
        let step = async |step: &str| ssh.run(&["sh", "-c", FIRST_BOOT, "sh", step, &machine.name], Input::Nothing).await;
        if step("wait").await?.is_some_and(|state| state.trim() == "complete") {
            return Ok(());
        }
        match release {
            Some(release) => {
                ssh.install(release).await?;
                step("activate").await.map(drop)
            }
            None => step("install").await.map(drop),
        }
    }

    /// Runs a command on the machine, and returns its output. `None` if the program does not exist.
    async fn run(&self, arguments: &[&str], input: Input<'_>) -> Result<Option<String>, Failure> {
        let mut command = self.login.session(self.name).await?;
        command.args(["--", self.host, &self.as_root(arguments)?]);
        let (stdin, text) = match input {
            Input::Nothing => (Stdio::piped(), None),
            Input::Text(text) => (Stdio::piped(), Some(text)),
            Input::File(file) => (file.into(), None),
        };
        let mut running = command.stdin(stdin).spawn().context(NO_CLIENT)?;
        let mut open = running.stdin.take();
        let write = text.and_then(|text| Some((open.take()?, text)));
        let writing = async {
            if let Some((mut pipe, text)) = write {
                // A command that exits before it has read its input reports the reason itself.
                drop(pipe.write_all(text.as_bytes()).await);
            }
        };
        let errors = output::read_errors(self.name, running.stderr.take().context("ssh")?);
        let (ended, stderr, ()) = tokio::join!(running.wait_with_output(), errors, writing);
        let ended = ended.context("ssh")?;
        let name = self.name;
        let said = output::errors(&stderr);
        let printed = output::after_marker(&ended.stdout);
        match ended.status.code() {
            Some(code) if code != NO_WAY && printed.is_none() => {
                Err(anyhow!(output::not_started(name, &ended.stdout, &stderr)).into())
            }
            Some(0) => Ok(printed),
            Some(NO_PROGRAM) => Ok(None),
            Some(NO_WAY) => Err(self.login.failure(name, &said)),
            Some(NO_SUDO) => Err(Failure::Failed(anyhow!("{name}: {said}: the user needs passwordless sudo"))),
            _ => Err(Failure::Failed(anyhow!("{name}: {}", said.trim_start_matches("causeway: ")))),
        }
    }

    /// Runs `causeway` on the machine. `None` if it is not installed.
    ///
    /// # Errors
    /// [`Failure::Unreachable`] if the machine does not answer, otherwise the command's error.
    pub(crate) async fn causeway(&self, arguments: &[&str]) -> Result<Option<String>, Failure> {
        self.causeway_reading(arguments, Input::Nothing).await
    }

    async fn causeway_reading(&self, arguments: &[&str], input: Input<'_>) -> Result<Option<String>, Failure> {
        self.run(&[&["env", &person::assignment(&self.destination()), "/usr/bin/causeway"], arguments].concat(), input).await
    }

    /// Applies the desired state to the machine.
    ///
    /// # Errors
    /// As [`Self::causeway`].
    pub(crate) async fn settle(&self, wanted: &Wanted) -> Result<Settled, Failure> {
        let text = serde_json::to_string(wanted).context("failed to encode the machine specification")?;
        let done = self.causeway_reading(&["machine", "here", "settle"], Input::Text(&text)).await?;
        let gone = || anyhow!("{}: /usr/bin/causeway no longer exists", self.name);
        Ok(serde_json::from_str(&done.ok_or_else(gone)?).with_context(|| format!("{}: invalid response", self.name))?)
    }

    /// The node's configuration file.
    pub(crate) async fn config(&self) -> Result<String, Failure> {
        let text = self.run(&["cat", crate::install::paths::CONFIG], Input::Nothing).await?;
        Ok(text.with_context(|| format!("{}: cat is not installed", self.name))?)
    }

    /// The text of a remote file, or an empty string if it does not exist.
    pub(in crate::install) async fn read(&self, path: &str) -> Result<String, Failure> {
        let text = self.run(&["sh", "-c", r#"[ ! -e "$1" ] || cat "$1""#, "sh", path], Input::Nothing).await?;
        Ok(text.with_context(|| format!("{}: cat is not installed", self.name))?)
    }

    /// Replaces a remote file atomically. The length check guards against a connection that breaks.
    pub(in crate::install) async fn write(&self, path: &str, text: &str) -> Result<(), Failure> {
        let script = r#"umask 077 && mkdir -p "${1%/*}" && rm -f "$1.new" && set -C &&
            cat >"$1.new" && [ "$(wc -c <"$1.new")" -eq "$2" ] && mv "$1.new" "$1""#;
        let done = self.run(&["sh", "-c", script, "sh", path, &text.len().to_string()], Input::Text(text)).await?;
        Ok(done.map(drop).with_context(|| format!("{}: cat or mv is not installed", self.name))?)
    }

    /// The release that is installed on the machine, or an empty string if there is none.
    ///
    /// # Errors
    /// As [`Self::causeway`].
    pub(crate) async fn installed(&self) -> Result<String, Failure> {
        let said = self.run(&["/usr/bin/causewayd", "--version"], Input::Nothing).await?.unwrap_or_default();
        Ok(said.trim().trim_start_matches("causewayd ").to_owned())
    }

    /// Installs a release's programs. Running processes keep using the previous ones.
    ///
    /// # Errors
    /// As [`Self::causeway`], and if the file is not a release or does not match its digest.
    pub(crate) async fn install(&self, release: &Release) -> Result<(), Failure> {
        self.install_into(release, "/usr/bin", None).await
    }

    /// Runs a shell script as root, and returns its output.
    pub(crate) async fn script(&self, script: &str, arguments: &[&str]) -> Result<String, Failure> {
        self.run_script(script, arguments, Input::Nothing).await
    }

    /// As [`Self::script`], with `text` on standard input, where other users cannot see it.
    pub(in crate::install) async fn script_reading(
        &self,
        script: &str,
        arguments: &[&str],
        text: &str,
    ) -> Result<String, Failure> {
        self.run_script(script, arguments, Input::Text(text)).await
    }

    async fn run_script(&self, script: &str, arguments: &[&str], input: Input<'_>) -> Result<String, Failure> {
        let output = self.run(&[&["sh", "-ec", script, "sh"], arguments].concat(), input).await?;
        Ok(output.with_context(|| format!("{}: Causeway is not installed", self.name))?)
    }

    /// Installs a release's programs into `folder`. With `keep_as`, the release's file stays in `folder` under that name.
    pub(crate) async fn install_into(&self, release: &Release, folder: &str, keep_as: Option<&str>) -> Result<(), Failure> {
        let (command, file) = release.installation(folder)?;
        let keep_as = format!("CAUSEWAY_KEEP_AS={}", keep_as.unwrap_or_default());
        let command = [vec!["env", &keep_as], command].concat();
        let done = self.run(&command, file.map_or(Input::Nothing, Input::File)).await?;
        let lacks = || Failure::Failed(anyhow!("{}: tar, sha256sum or (for a URL) curl is not installed", self.name));
        done.map(drop).ok_or_else(lacks)
    }

    /// Opens a tunnel to the node's operator socket, which lasts as long as the returned value.
    ///
    /// # Errors
    /// [`Failure::Unreachable`] if the machine does not answer.
    pub(crate) async fn operator(self) -> Result<Tunnel, Failure> {
        record_forwarding(&self.local_socket(), self.destination());
        let bridge = self.bridge(Some(Path::new(DEFAULT_SOCKET))).await?.map(|bridge| bridge.task);
        let forwarding = if bridge.is_some() { None } else { Some(self.forward(None).await?) };
        Ok(Tunnel { socket: self.local_socket(), _bridge: bridge, _forwarding: forwarding, _dir: self.dir })
    }

    async fn bridge(&self, remote: Option<&Path>) -> Result<Option<bridge::Open>, Failure> {
        Bridge::open(Arc::clone(&self.login), self.name, &self.local_socket(), remote).await
    }

    /// Runs `work` with settings that connect to the remote node's operator socket, or to the remote path `socket`. Reconnects
    /// when ssh exits.
    pub(crate) async fn connected<T>(
        &self,
        socket: Option<&Path>,
        settings: &Settings,
        work: impl AsyncFnOnce(Settings) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        record_forwarding(&self.local_socket(), self.destination());
        let settings = Settings { target: Ok(Target::Socket(self.local_socket())), ..settings.clone() };
        if let Some(mut bridge) = self.bridge(socket).await? {
            return match bridge.no_node.take() {
                Some(failure) => Err(failure),
                None => work(settings).await,
            };
        }
        let mut ssh = Some(self.forward(socket).await?);
        if let Err(Failure::Unreachable(_)) = async { Ok(settings.open().await?.cluster_status().await?) }.await {
            let socket = socket.unwrap_or(Path::new(DEFAULT_SOCKET)).display();
            return Err(Failure::Unreachable(format!(
                "{}: no node answers at {socket}: check `systemctl status causeway`, and that the server has Perl or allows forwarding",
                self.name
            )));
        }
        let reconnect = async {
            loop {
                if let Some(mut ssh) = ssh {
                    // Keep standard input open. Waiting would close it, which ends the session.
                    let _input = ssh.stdin.take();
                    drop(ssh.wait_with_output().await);
                }
                tokio::time::sleep(RECONNECT_PAUSE).await;
                ssh = self.forward(socket).await.ok();
            }
        };
        tokio::select! { done = work(settings) => done, never = reconnect => never }
    }

    fn destination(&self) -> String {
        self.machine.map_or_else(|| self.host.to_owned(), |machine| format!("{}@{}", machine.ssh.user, self.host))
    }

    fn local_socket(&self) -> PathBuf {
        self.dir.path().join("operator.sock")
    }

    /// Has sshd forward the socket, for a server that cannot run the bridge.
    async fn forward(&self, remote: Option<&Path>) -> Result<Child, Failure> {
        let socket = self.local_socket();
        remove_file(&socket)?;
        // sshd opens the remote socket as the login user, who may lack access to the node's socket. In that case,
        // `machine here forward` runs under sudo and provides a socket that this user can open.
        let forwarded = format!("/run/causeway-operator-{:016x}.sock", rand::random::<u64>());
        let (remote_socket, remote_command) = if remote.is_none() && self.needs_sudo().await? {
            (forwarded.as_str(), self.as_root(&["/usr/bin/causeway", "machine", "here", "forward", &forwarded])?)
        } else {
            (remote.and_then(Path::to_str).unwrap_or(DEFAULT_SOCKET), output::marked(&["sh", "-c", "echo && exec cat"])?)
        };
        let mut command = self.login.command();
        command.args(["-o", "ExitOnForwardFailure=yes", "-L", &format!("{}:{remote_socket}", socket.display())]);
        // The remote command exits when its standard input closes, so the forwarding ends even if this program is killed.
        command.args(["--", self.host, &remote_command]).stdin(Stdio::piped());
        let mut ssh = command.spawn().context(NO_CLIENT)?;
        // Both commands print a line once the remote socket exists. ssh binds the local one before it runs them.
        let stdout = ssh.stdout.as_mut().context("ssh has no output")?;
        if output::skip_greeting(stdout).await.is_err() || stdout.read_u8().await.is_err() {
            let said = output::errors(&ssh.wait_with_output().await.context("ssh")?.stderr);
            return Err(self.login.failure(self.name, &said));
        }
        Ok(ssh)
    }
}

/// An SSH tunnel to the operator socket of another machine.
#[derive(Debug)]
pub(crate) struct Tunnel {
    /// The local end of the tunnel.
    pub socket: PathBuf,
    _bridge: Option<AbortOnDropHandle<()>>,
    _forwarding: Option<Child>,
    _dir: TempDir,
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn ssh_gets_no_path_that_it_would_misread() -> anyhow::Result<()> {
        let root = tempfile::tempdir_in("/tmp")?;
        for name in ["plain", "a:b", "%h", "a b", "${HOME}", &"x".repeat(80)] {
            let preferred = root.path().join(name);
            std::fs::create_dir(&preferred)?;
            assert_eq!(private_dir(&preferred)?.path().starts_with(&preferred), name == "plain", "{name}");
        }
        Ok(())
    }
}

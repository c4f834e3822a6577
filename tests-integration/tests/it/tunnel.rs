//! Tunnels by invitation: `causeway tunnel`, `login`, `expose` and `connect`.

/// Defines a test for each fault.
macro_rules! faults {
    ($run:ident; $($name:ident: $fault:ident,)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() -> anyhow::Result<()> {
            Box::pin($run(Fault::$fault)).await
        }
    )*};
}

mod access;
mod credentials;
mod destinations;
mod differential;
mod ends;
mod faults;
mod invitations;
mod limits;
mod logins;
mod paths;
mod readme;
mod relays;
mod releases;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs::Programs;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

pub(crate) use self::paths::works_through;

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// What the service appends once its client has finished sending.
const TRAILER: &[u8] = b"end";

/// A user of the CLI, with a home directory and no other configuration.
struct User {
    programs: Programs,
    home: PathBuf,
    /// Added to every command.
    environment: Vec<(&'static str, String)>,
}

impl User {
    fn new(dir: &Path, name: &str) -> anyhow::Result<Self> {
        let home = dir.join(name);
        std::fs::create_dir(&home)?;
        Ok(Self { programs: Programs::get()?, home, environment: Vec::new() })
    }

    /// The same user, who trusts the certificates of `cluster`.
    fn trusting(mut self, cluster: &Cluster) -> Self {
        self.environment.push(("CAUSEWAY_TLS_CA", cluster.ready().ca_file.display().to_string()));
        self
    }

    /// Makes `command` run as this user, with pipes for all standard streams.
    fn prepare(&self, command: std::process::Command) -> Command {
        let mut command = Command::from(command);
        command.env_clear().env("HOME", &self.home).env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.envs(self.environment.iter().cloned()).current_dir(&self.home);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    fn spawn(&self, arguments: &[&str]) -> anyhow::Result<Child> {
        Ok(self.prepare(std::process::Command::new(self.programs.causeway())).args(arguments).spawn()?)
    }

    /// Runs a command to its end, with `input`.
    async fn run(&self, arguments: &[&str], input: &[u8]) -> anyhow::Result<Output> {
        let mut child = self.spawn(arguments)?;
        let mut stdin = child.stdin.take().context("piped")?;
        // A command that exits early says why.
        let write = async move { drop(stdin.write_all(input).await) };
        tokio::join!(write, finished(child)).1
    }

    async fn login(&self, invitation: &str) -> anyhow::Result<()> {
        succeeded(&self.run(&["login"], invitation.as_bytes()).await?)
    }

    /// Starts `expose` or `send`, and returns the address or the code.
    async fn start(&self, arguments: &[&str]) -> anyhow::Result<(Child, String)> {
        started(self.spawn(arguments)?).await
    }

    /// Checks that `address` leads to an echo service.
    async fn reaches(&self, address: &str) -> anyhow::Result<()> {
        let output = self.run(&["connect", address], b"hello").await?;
        succeeded(&output)?;
        ensure!(output.stdout == [b"hello", TRAILER].concat(), "{output:?}");
        Ok(())
    }
}

/// Returns the last word of the first line that `child` prints.
async fn started(mut child: Child) -> anyhow::Result<(Child, String)> {
    let line = read_line(child.stdout.as_mut().context("piped")?).await?;
    match line.split_whitespace().last() {
        Some(word) => Ok((child, word.to_owned())),
        None => anyhow::bail!("it has exited: {:?}", finished(child).await?),
    }
}

/// Reads nothing beyond the line.
async fn read_line(from: impl AsyncRead + Unpin) -> anyhow::Result<String> {
    let mut line = String::new();
    timeout(DEADLINE, BufReader::with_capacity(1, from).read_line(&mut line)).await.context("no line is printed")??;
    Ok(line)
}

/// Waits until `child` prints `message` on standard error.
async fn announces(child: &mut Child, message: &str) -> anyhow::Result<()> {
    let mut seen = String::new();
    while !seen.contains(message) {
        let line = read_line(child.stderr.as_mut().context("piped")?).await.unwrap_or_default();
        ensure!(!line.is_empty(), "no `{message}` in: {seen}");
        seen += &line;
    }
    Ok(())
}

async fn finished(child: Child) -> anyhow::Result<Output> {
    Ok(timeout(DEADLINE, child.wait_with_output()).await.context("the command does not exit")??)
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn succeeded(output: &Output) -> anyhow::Result<()> {
    ensure!(output.status.success(), "{}: {}", output.status, errors(output));
    Ok(())
}

fn failed_with(output: &Output, message: &str) -> anyhow::Result<()> {
    ensure!(
        !output.status.success() && errors(output).contains(message),
        "not `{message}`: {}: {}",
        output.status,
        errors(output)
    );
    Ok(())
}

/// Enables tunnels at node `a-1`, and returns an invitation that names `relay`, or else the fleet's nodes.
async fn invite(cluster: &Cluster, name: &str, relay: Option<&str>) -> anyhow::Result<String> {
    cluster.causeway_json("a-1", &["tunnel", "enable"]).await?;
    let arguments: Vec<&str> =
        ["tunnel", "invite", name].into_iter().chain(relay.into_iter().flat_map(|at| ["--relay", at])).collect();
    Ok(cluster.causeway_json("a-1", &arguments).await?["invitation"].as_str().context("an invitation")?.to_owned())
}

/// A TCP service that echoes, and then sends [`TRAILER`].
struct Service {
    address: String,
    /// For each connection: what it received before a clean close, or the error.
    ended: Arc<Mutex<mpsc::Receiver<std::io::Result<Vec<u8>>>>>,
}

impl Service {
    async fn start() -> anyhow::Result<Self> {
        Self::closing_after(usize::MAX).await
    }

    /// It closes its sending side after echoing `limit` bytes, and goes on receiving.
    async fn closing_after(limit: usize) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(ANY_PORT).await?;
        let (address, (report, ended)) = (listener.local_addr()?.to_string(), mpsc::channel(1024));
        let tasks = TaskTracker::new();
        tasks.clone().spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let report = report.clone();
                tasks.spawn(async move { drop(report.send(echo(socket, limit).await).await) });
            }
        });
        Ok(Self { address, ended: Arc::new(Mutex::new(ended)) })
    }

    async fn next_end(&self) -> anyhow::Result<std::io::Result<Vec<u8>>> {
        timeout(DEADLINE, self.ended.lock().await.recv()).await.context("the service's connection stays open")?.context("it runs")
    }
}

async fn echo(mut socket: TcpStream, limit: usize) -> std::io::Result<Vec<u8>> {
    let (mut received, mut buffer) = (Vec::new(), vec![0; 65_536]);
    loop {
        let len = socket.read(&mut buffer).await?;
        if len == 0 {
            // The client has finished, whatever becomes of the trailer.
            drop(socket.write_all(TRAILER).await);
            return Ok(received);
        }
        let room = limit.saturating_sub(received.len());
        received.extend_from_slice(&buffer[..len]);
        if room > 0 {
            socket.write_all(&buffer[..len.min(room)]).await?;
            if len >= room {
                socket.shutdown().await?;
            }
        }
    }
}

/// Sends a few bytes through a running `connect`, which proves that its stream is open.
async fn round_trip(connect: &mut Child) -> anyhow::Result<()> {
    connect.stdin.as_mut().context("piped")?.write_all(b"ping\n").await?;
    let line = read_line(connect.stdout.as_mut().context("piped")?).await?;
    ensure!(line == "ping\n", "{line:?} came back");
    Ok(())
}

fn pid(child: &Child) -> anyhow::Result<rustix::process::Pid> {
    rustix::process::Pid::from_raw(child.id().context("it runs")?.try_into()?).context("a pid")
}

fn signal(child: &Child, signal: rustix::process::Signal) -> anyhow::Result<()> {
    Ok(rustix::process::kill_process(pid(child)?, signal)?)
}

/// Waits until the file at `path` has `len` bytes.
async fn has_grown(path: &Path, len: u64) -> anyhow::Result<()> {
    wait_for("data to arrive", DEADLINE, async || Ok(path.metadata().is_ok_and(|file| file.len() >= len).then_some(()))).await
}

/// Chooses the data, and the offsets at which faults strike.
fn seed() -> anyhow::Result<u64> {
    Ok(std::env::var("SEED").map_or(Ok(1), |seed| seed.parse())?)
}

/// Waits for `child` to exit by itself, with its standard input still open.
async fn exited(mut child: Child) -> anyhow::Result<Output> {
    let _open = child.stdin.take();
    finished(child).await
}

/// How long a fault lasts: `short`, or `long` with `CAUSEWAY_LONG_TESTS`.
fn lasting(short: u64, long: u64) -> Duration {
    Duration::from_secs(if std::env::var_os("CAUSEWAY_LONG_TESTS").is_some() { long } else { short })
}

//! A fleet of real processes: `causeway dev` in its own directory. The harness always stops it, however the test ends.

mod waits;

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use causeway_ops::internals::CAUSEWAYD_VARIABLE;
use causeway_ops::internals::DERP_ONLY_VARIABLE;
use causeway_ops::internals::ready::{self, FleetNode, FleetReady, NodeReady};
use causeway_proto::key::NodePublic;
use causeway_rpc::v1::operator_client::OperatorClient;
use causeway_rpc::v1::{GetPresenceRequest, PresenceEntry};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::logs::{self, Expected};
use crate::metrics::{Scrape, http_get};
use crate::programs::Programs;
use waits::POLL;
pub use waits::wait_for;

/// How long a functional test waits for a condition. It only ends a test that hangs, and asserts nothing about speed.
pub const DEADLINE: Duration = Duration::from_secs(60);
/// Each node adds this to the time that a fleet may take to become healthy.
const START_DEADLINE_PER_NODE: Duration = Duration::from_secs(10);
/// `causeway dev` may take this long to stop its nodes.
const STOP_DEADLINE: Duration = Duration::from_secs(20);
/// How many lines of output an error shows.
const TAIL_LINES: usize = 30;

/// The shipped defaults, in place of those of `causeway dev` and the test script. A test that sets `prober.enabled=false` says why.
pub const PROBES: [(&str, &str); 2] = [("CAUSEWAYD_PROBER_ENABLED", "true"), ("CAUSEWAYD_PROBER_INTERVAL_SECONDS", "30")];

/// Adds a unique loopback address to the arguments unless they have one, so that a stopped node finds its ports still free,
/// whatever else runs on the machine. A fleet at another address, in a test's namespace, is as open as one on loopback.
fn at_own_address(arguments: &[String], programs: &Programs) -> Vec<String> {
    if arguments.iter().any(|argument| argument.starts_with("--bind")) {
        let is_loopback = arguments.iter().any(|argument| argument.trim_start_matches("--bind=").starts_with("127."));
        // Release 0.6.0 is open by default, and lacks the setting.
        let is_released = Programs::released().is_some_and(|released| released.causeway() == programs.causeway());
        let open = (!is_loopback && !is_released).then(|| "--set=admission.open=true".to_owned());
        return open.into_iter().chain(arguments.iter().cloned()).collect();
    }
    let [a, b, c] = rand::random::<[u8; 3]>();
    let own = Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254)).to_string();
    let moved = |argument: &String| argument.replace("listen=127.0.0.1:", &format!("listen={own}:"));
    arguments.iter().map(moved).chain(["--bind".to_owned(), own.clone()]).collect()
}

/// A running fleet. Dropping it ends every process and removes its directory.
///
/// A test passes only if [`Self::finish`] has succeeded for each of its fleets. Benchmarks and examples may just drop theirs.
#[derive(Debug)]
pub struct Cluster {
    programs: Programs,
    ready: FleetReady,
    dev: Child,
    /// Runs in place of `causewayd`.
    stand_in: Option<PathBuf>,
    /// Secrets that no output may contain, in addition to the keys in the fleet's own files.
    secrets: Vec<String>,
    /// Whether [`Self::finish`] has succeeded.
    is_checked: bool,
    // Last, so that the directory is removed after the processes have exited.
    dir: TempDir,
}

impl Cluster {
    /// Starts `regions` x `nodes_per_region` nodes, each with the configuration fields `sets` (`KEY=VALUE`), and waits
    /// until the fleet is healthy.
    ///
    /// # Errors
    /// The programs do not build, or the fleet does not become healthy; the error shows the output of `causeway dev`.
    pub async fn start(regions: u32, nodes_per_region: u32, sets: &[&str]) -> anyhow::Result<Self> {
        let mut arguments = vec!["--regions".to_owned(), regions.to_string()];
        arguments.extend(["--nodes-per-region".to_owned(), nodes_per_region.to_string()]);
        arguments.extend(sets.iter().flat_map(|set| ["--set".to_owned(), (*set).to_owned()]));
        Self::start_with(&arguments).await
    }

    /// Starts a fleet with any arguments of `causeway dev` but `--dir` and `--ready-file`.
    ///
    /// # Errors
    /// See [`Self::start`].
    pub async fn start_with(arguments: &[String]) -> anyhow::Result<Self> {
        Self::start_as(None, arguments).await
    }

    /// As [`Self::start_with`], but every node is started by the program `stand_in`, which must become `causewayd` by `exec`.
    ///
    /// # Errors
    /// See [`Self::start`].
    pub async fn start_as(stand_in: Option<&Path>, arguments: &[String]) -> anyhow::Result<Self> {
        Self::start_by(Programs::get()?, stand_in, arguments).await
    }

    /// As [`Self::start_as`], by programs of another release, which then serve [`Self::causeway`] too.
    ///
    /// # Errors
    /// See [`Self::start`].
    pub async fn start_by(programs: Programs, stand_in: Option<&Path>, arguments: &[String]) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("cw").tempdir()?;
        let ready_file = dir.path().join("ready.json");
        let output = std::fs::File::create(dir.path().join("dev.log"))?;
        let arguments = at_own_address(arguments, &programs);
        let mut dev = Command::new(programs.causeway())
            .arg("dev")
            // Tests enable the protocols that they use.
            .env(DERP_ONLY_VARIABLE, "1")
            .envs(PROBES)
            .envs(stand_in.map(|program| (CAUSEWAYD_VARIABLE, program)))
            .args(&arguments)
            .arg("--dir")
            .arg(dir.path().join("fleet"))
            .arg("--ready-file")
            .arg(&ready_file)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("run {}", programs.causeway().display()))?;
        let count =
            |flag| arguments.iter().flat_map(|word| word.split('=')).skip_while(|word| *word != flag).nth(1)?.parse().ok();
        let nodes: u32 = ["--regions", "--nodes-per-region"].map(|flag| count(flag).unwrap_or(1_u32)).iter().product();
        let started = wait_for("the fleet to become healthy", DEADLINE + START_DEADLINE_PER_NODE * nodes, async || {
            if let Some(status) = dev.try_wait()? {
                bail!("causeway dev ended early: {status}");
            }
            Ok(ready_file.exists().then_some(()))
        })
        .await;
        let ready = started.and_then(|()| read_ready(&ready_file));
        match ready {
            Ok(ready) => {
                let stand_in = stand_in.map(Path::to_owned);
                Ok(Self { programs, ready, dev, stand_in, secrets: Vec::new(), is_checked: false, dir })
            }
            Err(error) => {
                end(&mut dev);
                let said = tail(&dir.path().join("dev.log"));
                Err(error.context(format!("causeway dev said:\n{said}")))
            }
        }
    }

    /// The contents of the ready file.
    #[must_use]
    pub const fn ready(&self) -> &FleetReady {
        &self.ready
    }

    /// The programs it runs.
    #[must_use]
    pub const fn programs(&self) -> &Programs {
        &self.programs
    }

    /// All nodes, in the order of the ready file.
    #[must_use]
    pub fn nodes(&self) -> &[FleetNode] {
        &self.ready.nodes
    }

    /// The node of that name.
    ///
    /// # Panics
    /// No node has that name.
    #[must_use]
    pub fn node(&self, name: &str) -> &FleetNode {
        self.ready.nodes.iter().find(|node| node.name == name).unwrap_or_else(|| panic!("no node is called {name}"))
    }

    /// A directory that is removed with the fleet.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Stops a node gracefully, and returns when its process has exited.
    ///
    /// # Errors
    /// `causeway dev stop` failed.
    pub async fn stop(&self, node: &str) -> anyhow::Result<()> {
        self.dev_action("stop", node).await
    }

    /// Starts a stopped or killed node on its data directory and ports, and returns when it serves.
    ///
    /// # Errors
    /// `causeway dev start` failed.
    pub async fn start_node(&self, node: &str) -> anyhow::Result<()> {
        self.dev_action("start", node).await
    }

    /// Kills a node with SIGKILL.
    ///
    /// # Errors
    /// `causeway dev kill` failed.
    pub async fn kill(&self, node: &str) -> anyhow::Result<()> {
        self.dev_action("kill", node).await
    }

    async fn dev_action(&self, action: &str, node: &str) -> anyhow::Result<()> {
        let output = tokio::process::Command::new(self.programs.causeway())
            .envs(self.stand_in.as_ref().map(|program| (CAUSEWAYD_VARIABLE, program)))
            .envs(PROBES)
            .args(["dev", action, node, "--dir"])
            .arg(self.fleet_dir())
            .stdin(Stdio::null())
            .output()
            .await?;
        ensure!(output.status.success(), "causeway dev {action} {node}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Registers a secret that is in no file of the fleet's directory. No output may contain it.
    pub fn guard_secret(&mut self, secret: &str) {
        self.secrets.push(secret.to_owned());
    }

    /// Adds configuration fields (`KEY=VALUE`) to a stopped node; they apply from its next start.
    ///
    /// # Errors
    /// The node's specification cannot be changed.
    pub fn reconfigure(&self, node: &str, sets: &[&str]) -> anyhow::Result<()> {
        let file = self.node_dir(node).join("node.json");
        let mut spec: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(&file)?)?;
        let mut all = spec["set"].as_array().cloned().unwrap_or_default();
        all.extend(sets.iter().map(|set| serde_json::Value::from(*set)));
        spec["set"] = all.into();
        std::fs::write(&file, spec.to_string()).with_context(|| format!("write {}", file.display()))
    }

    /// The process id and the mesh port of a node, as of its last start.
    ///
    /// # Errors
    /// The node has not written its ready file.
    pub fn node_process(&self, node: &str) -> anyhow::Result<(u32, SocketAddr)> {
        let file = self.node_dir(node).join("ready.json");
        let ready = NodeReady::read(&file)?.with_context(|| format!("there is no {}", file.display()))?;
        Ok((ready.pid, ready.listeners.mesh.parse()?))
    }

    /// The directory of a node: configuration, certificates, data, log.
    #[must_use]
    pub fn node_dir(&self, node: &str) -> PathBuf {
        self.fleet_dir().join(node)
    }

    fn fleet_dir(&self) -> PathBuf {
        self.dir.path().join("fleet")
    }

    /// Runs `causeway` with `arguments` against the operator socket of `node`.
    ///
    /// # Errors
    /// It cannot be run at all, or prints a secret; its exit code is in the output.
    pub async fn causeway(&self, node: &str, arguments: &[&str]) -> anyhow::Result<std::process::Output> {
        self.causeway_of(&self.programs, node, arguments).await
    }

    /// As [`Self::causeway`], with the `causeway` binary of `programs`.
    ///
    /// # Errors
    /// See [`Self::causeway`].
    pub async fn causeway_of(&self, programs: &Programs, node: &str, arguments: &[&str]) -> anyhow::Result<std::process::Output> {
        let mut command = tokio::process::Command::new(programs.causeway());
        command.arg("--socket").arg(&self.node(node).listeners.operator_socket).args(arguments).stdin(Stdio::null());
        let output = command.output().await?;
        let secrets = self.all_secrets()?;
        for text in [&output.stdout, &output.stderr] {
            ensure!(!logs::holds_secret(&String::from_utf8_lossy(text), &secrets), "causeway {arguments:?} printed a secret");
        }
        Ok(output)
    }

    /// Repeats `causeway COMMAND` until it prints `part`, and exits with `code` if that is given. Returns both its outputs, with
    /// single spaces.
    ///
    /// # Errors
    /// That does not happen in time.
    pub async fn wait_says(&self, node: &str, command: &str, code: Option<i32>, part: &str) -> anyhow::Result<String> {
        let mut said = String::new();
        let waited = wait_for(part, DEADLINE, async || {
            let output = self.causeway(node, &Vec::from_iter(command.split(' '))).await?;
            said = Vec::from_iter(String::from_utf8([output.stdout, output.stderr].concat())?.split_whitespace()).join(" ");
            Ok((code.is_none_or(|code| output.status.code() == Some(code)) && said.contains(part)).then_some(()))
        });
        waited.await.with_context(|| format!("`{command}` at {node}: {said}"))?;
        Ok(said)
    }

    /// Runs `causeway -o json` and parses what it prints.
    ///
    /// # Errors
    /// It failed, or printed no JSON.
    pub async fn causeway_json(&self, node: &str, arguments: &[&str]) -> anyhow::Result<serde_json::Value> {
        let output = self.causeway(node, &[&["-o", "json"], arguments].concat()).await?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "causeway {arguments:?} at {node}: {}: {said}", output.status);
        serde_json::from_slice(&output.stdout).with_context(|| format!("causeway {arguments:?} printed no JSON"))
    }

    /// A client of a node's operator API, over its Unix socket.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn operator(&self, node: &str) -> anyhow::Result<OperatorClient<Channel>> {
        operator_at(Path::new(&self.node(node).listeners.operator_socket)).await
    }

    /// One scrape of a node's metrics.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn metrics(&self, node: &str) -> anyhow::Result<Scrape> {
        Scrape::read(&self.node(node).listeners.metrics).await
    }

    /// What a node knows of a key; `None` if nothing.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn presence(&self, node: &str, key: NodePublic) -> anyhow::Result<Option<PresenceEntry>> {
        let request = GetPresenceRequest { key: key.as_bytes().to_vec().into(), ..GetPresenceRequest::default() };
        match self.operator(node).await?.get_presence(request).await {
            Ok(entry) => Ok(Some(entry.into_inner())),
            Err(status) if status.code() == tonic::Code::NotFound || status.message().starts_with("cannot tell") => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    /// Stops the fleet as Ctrl-C does, and runs the checks that end every fleet test: the packets of `alive` are accounted for,
    /// no log has an unexpected line, no output has a secret, and no process or file of the fleet is left.
    ///
    /// # Errors
    /// A check failed.
    pub async fn finish(mut self, alive: &[&str], expected: &Expected) -> anyhow::Result<()> {
        self.wait_balanced(alive).await?;
        let secrets = self.all_secrets()?;
        for node in alive {
            let exported = http_get(&self.node(node).listeners.metrics).await?;
            ensure!(!logs::holds_secret(&exported, &secrets), "the metrics of {node} hold a secret");
        }
        let fleet_logs = self.ready.nodes.iter().map(|node| node.log.clone()).collect::<Vec<_>>();
        let pids = self.node_pids();
        // The logs are removed with the fleet's directory, so preserve them for the final check.
        let kept = self.dir.path().join("kept");
        std::fs::create_dir(&kept)?;
        let kept_logs = fleet_logs.iter().zip(&self.ready.nodes).map(|(log, node)| (log, kept.join(&node.name)));
        for (log, copy) in kept_logs.clone() {
            std::fs::hard_link(log, copy).with_context(|| format!("keep {}", log.display()))?;
        }
        end(&mut self.dev);
        let dev_log = std::fs::read_to_string(self.dir.path().join("dev.log"))?;
        ensure!(!logs::holds_secret(&dev_log, &secrets), "causeway dev printed a secret");
        let mut unexpected = Vec::new();
        for (log, copy) in kept_logs {
            let text = String::from_utf8_lossy(&std::fs::read(&copy)?).into_owned();
            ensure!(!logs::holds_secret(&text, &secrets), "{} holds a secret", log.display());
            for line in logs::unexpected_lines(&copy, expected)? {
                unexpected.push(format!("{}: {line}", log.display()));
            }
        }
        ensure!(unexpected.is_empty(), "unexpected log lines:\n{}", unexpected.join("\n"));
        wait_for("all nodes to end", STOP_DEADLINE, async || Ok(pids.iter().all(|pid| !runs_causewayd(*pid)).then_some(())))
            .await?;
        ensure!(!self.fleet_dir().exists(), "the fleet's directory is still there");
        self.is_checked = true;
        Ok(())
    }

    /// The mesh key, the nodes' identities, the keys of their certificates and of the CA, and the secrets that the test
    /// registered.
    fn all_secrets(&self) -> anyhow::Result<Vec<String>> {
        let mut secrets = logs::secrets_below(&self.fleet_dir())?;
        // Expect at least the mesh key, the CA's key, and each node's identity and certificate key.
        ensure!(secrets.len() >= 2 + 2 * self.ready.nodes.len(), "only {} secrets were found: look elsewhere", secrets.len());
        secrets.extend(self.secrets.iter().cloned());
        Ok(secrets)
    }

    fn node_pids(&self) -> Vec<u32> {
        let as_of_now = |node: &FleetNode| self.node_process(&node.name).map_or(node.pid, |(pid, _)| pid);
        self.ready.nodes.iter().map(as_of_now).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        end(&mut self.dev);
        if std::thread::panicking() {
            for node in &self.ready.nodes {
                tracing::error!(node = node.name, log = tail(&node.log), "end of a node's log");
            }
        } else if !self.is_checked && std::env::var_os("NEXTEST").is_some() {
            // `scripts/report` fails a test that passes with this line. A panic would hide an error that the test is returning.
            let line = b"\nunchecked: a fleet was dropped without a successful Cluster::finish\n";
            std::io::stderr().write_all(line).expect("failed to report an unchecked fleet");
        }
    }
}

/// A client of the operator API at a Unix socket.
///
/// # Errors
/// Nothing listens there.
pub async fn operator_at(socket: &Path) -> anyhow::Result<OperatorClient<Channel>> {
    channel_to(socket).await.map(OperatorClient::new)
}

/// A gRPC channel to a Unix socket.
///
/// # Errors
/// Nothing listens there.
pub async fn channel_to(socket: &Path) -> anyhow::Result<Channel> {
    let path = socket.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { tokio::net::UnixStream::connect(path).await.map(hyper_util::rt::TokioIo::new) }
    });
    // The name is never resolved: the connector knows the socket.
    let channel = Endpoint::from_static("http://operator.invalid").connect_with_connector(connector).await;
    channel.with_context(|| format!("connect {}", socket.display()))
}

fn read_ready(file: &Path) -> anyhow::Result<FleetReady> {
    ready::parse(file, &std::fs::read_to_string(file)?)
}

/// Stops `causeway dev` as Ctrl-C does, and kills it if that fails. Its nodes then exit through `--leash`.
fn end(dev: &mut Child) {
    if !matches!(dev.try_wait(), Ok(None)) {
        return;
    }
    signal(dev.id(), rustix::process::Signal::TERM);
    let deadline = Instant::now() + STOP_DEADLINE;
    while matches!(dev.try_wait(), Ok(None)) {
        if Instant::now() >= deadline {
            signal(dev.id(), rustix::process::Signal::KILL);
            break;
        }
        std::thread::park_timeout(POLL);
    }
    // Reap the process, which has exited or was killed.
    drop(dev.wait());
}

fn signal(pid: u32, signal: rustix::process::Signal) {
    let pid = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw);
    if let Some(pid) = pid {
        // The process may have exited meanwhile.
        rustix::process::kill_process(pid, signal).ok();
    }
}

fn runs_causewayd(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // A zombie has exited, and has only not been reaped yet.
    stat.contains("(causewayd)") && !stat.contains(") Z ")
}

fn tail(file: &Path) -> String {
    let text = std::fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines = text.lines().collect::<Vec<_>>();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

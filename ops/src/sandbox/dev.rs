//! Runs a whole fleet under one foreground process, for `causeway dev` and for the demo without Terraform.
//!
//! All state is in files, so that `causeway dev stop|start|kill` can act from other processes. The nodes exit when this process
//! releases a lock file (`leash` in the code). If this process is killed, a cleanup process, the sweeper, removes what is left.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use causeway_rpc::wire::tunnels::tunnel_change::Action;
use causeway_secret_file::{atomic_file, input};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::options::DevRunArgs;
use super::{program, sweeper};
use crate::base::failure::Failure;
use crate::base::files::{FileLock, remove_file, write_atomically};
use crate::base::layout::{FleetDir, NodeDir};
use crate::base::poll::{Polled, poll_send};
use crate::base::progress::Progress;
use crate::base::quote;
use crate::client::connection::{Asked, Target, open};
use crate::install::host::leash;
use crate::install::host::process::{Identity, STOP_GRACE};
use crate::install::local::spec::{NodeSpec, Ports, RegionSpec};
use crate::install::local::{membership, node, prepare};
use crate::install::ready::{self, FleetNode, FleetReady, NodeReady, VERSION};
use crate::operate::formation::{self, Init};

/// Number of the first region in the DERP map; 900 to 999 are for private relays.
const FIRST_REGION_ID: u64 = 901;
/// Maximum number of nodes, because they form a full mesh on one machine.
const NODES_MAX: usize = 64;
/// How long a node may take from its start until it serves.
const SERVE_WAIT: Duration = Duration::from_secs(60);
/// How long a fleet may take to form.
const INIT_WAIT: Duration = Duration::from_secs(30);
/// How long a formed fleet may take until every node is healthy.
const HEALTHY_WAIT: Duration = Duration::from_secs(60);
/// How long a node of a healthy fleet may take until it has all its addresses.
const ADDRESSES_WAIT: Duration = Duration::from_secs(20);
/// How many nodes start together. The others join in groups. Each pair of nodes makes eight TLS handshakes, all on this machine.
const FOUNDERS_MAX: usize = 24;
const JOINING_MAX: usize = 2;
/// Interval between checks of whether a stopped node has been restarted.
const RESTART_LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The state that `dev start` needs when it runs in another process.
#[derive(Debug, Serialize, Deserialize)]
struct DevState {
    version: u32,
    causewayd: PathBuf,
}

/// A fleet that runs for as long as this value lives. Stop it with [`DevFleet::down`].
#[derive(Debug)]
pub(crate) struct DevFleet {
    dir: FleetDir,
    /// Whether this process created the directory.
    made_dir: bool,
    nodes: Vec<(NodeDir, NodeSpec)>,
    derp_mesh_key_file: Option<PathBuf>,
    ready_file: Option<PathBuf>,
    sweeper: Identity,
    watches: TaskTracker,
    stop_watching: CancellationToken,
    progress: Progress,
    /// The lock that keeps the nodes running. It is the last field, so that it is released last.
    _leash: FileLock,
}

/// If this variable is `1`, a fleet serves only DERP and the protocols that `--set` enables.
pub const DERP_ONLY_VARIABLE: &str = "CAUSEWAY_DEV_DERP_ONLY";

fn is_derp_only() -> bool {
    std::env::var_os(DERP_ONLY_VARIABLE).is_some_and(|value| value == "1")
}

fn mentions(set: &[String], prefix: &str) -> bool {
    set.iter().any(|setting| setting.trim_start().starts_with(prefix))
}

/// The settings that enable tx3, Turbo Tunnel and quicpipe on a node at `bind`, except where `set` configures them.
///
/// These listeners admit everybody, so they are opened only on loopback and without `[admission]`.
pub(crate) fn protocol_settings(bind: IpAddr, set: &[String]) -> Vec<String> {
    if is_derp_only() || !bind.is_loopback() || mentions(set, "admission") {
        return Vec::new();
    }
    let sections: [(&str, &[&str]); 3] = [
        ("tx3", &[]),
        ("turbo", &["services=[\"echo\"]", "clients=[\"everybody\"]"]),
        ("quicpipe", &["allow_anonymous=true", "allow_private=true"]),
    ];
    let listen = format!("listen=\"{}\"", SocketAddr::new(bind, 0));
    let settings = sections.into_iter().filter(|(section, _)| !mentions(set, section)).flat_map(|(section, fields)| {
        [listen.as_str()].into_iter().chain(fields.iter().copied()).map(move |field| format!("{section}.{field}"))
    });
    let on_derp_port =
        [("tx3", "tx3.on_derp_port"), ("turbo", "turbo.dialect")].into_iter().filter(|(_, unless)| !mentions(set, unless));
    settings.chain(on_derp_port.map(|(section, _)| format!("{section}.on_derp_port=true"))).collect()
}

/// Runs `causeway tunnel enable` at the node behind `socket`.
pub(crate) async fn enable_tunnels(socket: PathBuf) -> anyhow::Result<()> {
    if !is_derp_only() {
        let mut operator = open(&Target::Socket(socket), INIT_WAIT).await?;
        operator.change_tunnels(Action::Enabled(true)).await.map_err(Failure::from).context("failed to enable tunnels")?;
    }
    Ok(())
}

/// The nodes that `args` ask for.
///
/// # Errors
/// If there are too many.
pub(crate) fn node_specs(args: &DevRunArgs) -> anyhow::Result<Vec<NodeSpec>> {
    let mut specs = Vec::new();
    for (index, code) in ('a'..='z').take(args.regions as usize).enumerate() {
        for ordinal in 1..=args.nodes_per_region {
            let bind = args.bind.get(specs.len()).or(args.bind.last()).copied().unwrap_or(IpAddr::from([127, 0, 0, 1]));
            let mut spec = NodeSpec {
                name: format!("{code}-{ordinal}"),
                region: RegionSpec {
                    id: FIRST_REGION_ID + index as u64,
                    code: code.to_string(),
                    name: format!("Region {}", code.to_ascii_uppercase()),
                    latitude: None,
                    longitude: None,
                },
                bind,
                host_name: String::new(),
                ports: Ports::default(),
                raft_profile: "lan".to_owned(),
                voter_eligible: true,
                derp_mesh_key_file: args.derp_mesh_key_file.as_deref().map(std::path::absolute).transpose()?,
                set: [protocol_settings(bind, &args.set), args.set.clone()].concat(),
                doors: BTreeMap::new(),
            };
            spec.complete()?;
            if !spec.listens_on_loopback() && !mentions(&args.set, "admission") {
                return Err(Failure::Usage(format!(
                    "{} would listen beyond loopback, so say who may use it: set the sources of [admission] with --set, or admit \
                     everybody with `--set admission.open=true`",
                    spec.name
                ))
                .into());
            }
            specs.push(spec);
        }
    }
    if specs.len() > NODES_MAX {
        return Err(Failure::Usage(format!(
            "--regions x --nodes-per-region: {} nodes exceed the limit of {NODES_MAX}",
            specs.len()
        ))
        .into());
    }
    if args.bind.len() > specs.len() {
        return Err(Failure::Usage(format!("--bind: {} addresses for {} nodes", args.bind.len(), specs.len())).into());
    }
    Ok(specs)
}

impl DevFleet {
    /// Creates the fleet's files, and takes the lock that keeps its nodes running. Starts no node.
    ///
    /// # Errors
    /// If the directory is in use or not empty, or a file cannot be created.
    pub(crate) fn lay_out_nodes(args: &DevRunArgs, specs: Vec<NodeSpec>, progress: Progress) -> anyhow::Result<Self> {
        if let Some(file) = &args.derp_mesh_key_file
            && !file.is_file()
        {
            return Err(Failure::NotFound(format!("--derp-mesh-key-file {}: no such file", file.display())).into());
        }
        let resolve = |file: &Path| {
            let resolved = atomic_file::replaceable(file).and_then(std::path::absolute);
            resolved.map_err(|error| Failure::Usage(format!("--ready-file {}: {error}", file.display())))
        };
        let ready_file = args.ready_file.as_deref().map(resolve).transpose()?;
        let causewayd = node::causewayd()?;
        let (dir, made_dir) = choose_dir(args.dir.as_deref())?;
        prepare::fleet(&dir)?;
        let leash = leash::hold(&dir.leash())?;
        let sweeper = sweeper::start(&dir.leash(), &dir, made_dir.then(|| dir.path()))?;
        let state = DevState { version: VERSION, causewayd };
        write_atomically(&dir.dev_state(), &serde_json::to_string(&state)?, 0o600)?;
        let mut nodes = Vec::new();
        for spec in specs {
            nodes.push((prepare::node(&dir, &spec)?, spec));
        }
        Ok(Self {
            dir,
            made_dir,
            nodes,
            derp_mesh_key_file: args.derp_mesh_key_file.as_deref().map(std::path::absolute).transpose()?,
            ready_file,
            sweeper,
            watches: TaskTracker::new(),
            stop_watching: CancellationToken::new(),
            progress,
            _leash: leash,
        })
    }

    /// The fleet's directory.
    #[must_use]
    pub(crate) const fn dir(&self) -> &FleetDir {
        &self.dir
    }

    /// Starts all nodes, forms the fleet, waits until it is healthy, and writes the ready file.
    ///
    /// # Errors
    /// If a node does not start or the fleet is not healthy. The error has the end of that node's log, or the problems.
    ///
    /// # Cancel safety
    /// The future may be dropped at any point. [`DevFleet::down`] then stops the nodes that were started.
    pub(crate) async fn bring_up(&mut self) -> anyhow::Result<FleetReady> {
        self.progress.say(&format!("starting {} nodes in {}", self.nodes.len(), self.dir.path().display()));
        let specs: Vec<NodeSpec> = self.nodes.iter().map(|(_, spec)| spec.clone()).collect();
        let (voters, mut order) = (membership::default_voters(&specs), self.nodes.iter().collect::<Vec<_>>());
        if order.len() > FOUNDERS_MAX {
            order.sort_by_key(|(node, _)| !voters.iter().any(|voter| voter == node.name()));
        }
        let (founders, later) = order.split_at(order.len().min(FOUNDERS_MAX));
        let mut asked = self.start(founders).await?;
        let init = Init { voters, nodes: founders.len(), operator_ca_der: Vec::new(), wait: INIT_WAIT };
        let voters = init.voters.join(", ");
        let first = self.nodes.first().context("a fleet needs at least one node")?.0.socket();
        let formed = formation::init(first.clone(), init).await?;
        self.progress.say(&format!("fleet {} is formed, voters {voters}", formed.fleet_id));
        for group in later.chunks(JOINING_MAX) {
            formation::wait_healthy(&asked[asked.len() - JOINING_MAX..], HEALTHY_WAIT).await?;
            asked.extend(self.start(group).await?);
        }
        formation::wait_healthy(&asked, HEALTHY_WAIT).await?;
        enable_tunnels(first.clone()).await?;
        membership::export_fleet_ca(&self.dir, first).await?;
        for (node, _) in &self.nodes {
            await_addresses(node).await;
        }
        let ready = self.ready()?;
        publish(&ready, self.ready_file.as_deref())?;
        self.progress.say("healthy: every node sees a leader and is connected to every other node");
        self.watch_nodes();
        Ok(ready)
    }

    /// Starts `nodes`, and waits until they serve.
    async fn start(&self, nodes: &[&(NodeDir, NodeSpec)]) -> anyhow::Result<Vec<Asked>> {
        let program = read_state(&self.dir)?.causewayd;
        let mut processes = Vec::new();
        for (node, spec) in nodes {
            processes.push(node::spawn(&program, node, spec, &self.dir.leash())?);
        }
        let (dir, progress) = (&self.dir, self.progress);
        let starts = nodes.iter().zip(&processes).map(|((node, _), process)| async move {
            let ready = node::await_ready(node, process, SERVE_WAIT).await?;
            prepare::pin(dir, node, &ready)?;
            progress.say(&format!("{} is running: DERP {}, pid {}", ready.name, ready.listeners.derp, ready.pid));
            Ok(Asked { name: node.name().to_owned(), socket: node.socket() })
        });
        futures::future::try_join_all(starts).await
    }

    /// The fleet's current addresses and paths.
    ///
    /// # Errors
    /// If a node has no ready file.
    pub(crate) fn ready(&self) -> anyhow::Result<FleetReady> {
        describe(&self.dir, &self.nodes, self.derp_mesh_key_file.clone().unwrap_or_default())
    }

    /// Reports nodes that exit, and updates the ready file when they come back.
    fn watch_nodes(&self) {
        for (node, _) in &self.nodes {
            let watch = NodeWatch {
                node: node.clone(),
                all: self.nodes.clone(),
                dir: self.dir.clone(),
                derp_mesh_key_file: self.derp_mesh_key_file.clone().unwrap_or_default(),
                ready_file: self.ready_file.clone(),
                progress: self.progress,
            };
            let stop = self.stop_watching.clone();
            self.watches.spawn(async move { stop.run_until_cancelled(watch.run()).await });
        }
    }

    /// Stops every node and removes all files that were created.
    ///
    /// # Errors
    /// If a node cannot be stopped or a file cannot be removed.
    pub(crate) async fn down(self) -> anyhow::Result<()> {
        self.stop_watching.cancel();
        self.watches.close();
        self.watches.wait().await;
        let swept = sweeper::end_nodes(&self.dir).await;
        if let Some(file) = &self.ready_file {
            remove_file(file)?;
        }
        swept?;
        self.progress.say("all nodes are stopped");
        self.sweeper.kill().await?;
        sweeper::remove(&self.dir, self.made_dir.then(|| self.dir.path()))
    }
}

/// Watches one node from its start to the end of the fleet.
struct NodeWatch {
    node: NodeDir,
    all: Vec<(NodeDir, NodeSpec)>,
    dir: FleetDir,
    derp_mesh_key_file: PathBuf,
    ready_file: Option<PathBuf>,
    progress: Progress,
}

impl NodeWatch {
    async fn run(self) {
        loop {
            let Some(process) = Identity::read(&self.node.process()) else {
                tokio::time::sleep(RESTART_LOOK_INTERVAL).await;
                continue;
            };
            process.ended().await;
            let name = self.node.name();
            let what = if self.node.stopped().exists() {
                format!("{name} was stopped")
            } else {
                format!("{}\n{name} stays down", node::failed(&self.node, "exited unexpectedly"))
            };
            let dir = quote::path(self.dir.path());
            self.progress.say(&format!("{what}; `{} dev start {name} --dir {dir}` starts it", program::word()));
            self.await_restart().await;
        }
    }

    async fn await_restart(&self) {
        let node = node::detached(&self.node);
        while !matches!(node.ready(), Ok(Some(_))) {
            tokio::time::sleep(RESTART_LOOK_INTERVAL).await;
        }
        await_addresses(&self.node).await;
        self.progress.say(&format!("{} is running again", self.node.name()));
        if let Ok(ready) = describe(&self.dir, &self.all, self.derp_mesh_key_file.clone())
            && let Err(error) = publish(&ready, self.ready_file.as_deref())
        {
            self.progress.say(&format!("{error:#}"));
        }
    }
}

/// Waits up to [`ADDRESSES_WAIT`] for a running node's ready file to list all addresses, and returns the file as last read. The
/// address of the tx3 relay is added only once the fleet has formed.
async fn await_addresses(node: &NodeDir) -> Option<NodeReady> {
    let deadline = tokio::time::Instant::now() + ADDRESSES_WAIT;
    let Ok(ready) = poll_send::<_, Infallible, _>(RESTART_LOOK_INTERVAL, || async {
        let ready = NodeReady::read(&node.ready()).ok().flatten();
        let is_complete = ready.as_ref().is_some_and(NodeReady::is_complete);
        Ok(if is_complete { Polled::Done(ready) } else { Polled::pending_until(deadline, Ok(ready)) })
    })
    .await;
    ready
}

fn describe(dir: &FleetDir, nodes: &[(NodeDir, NodeSpec)], derp_mesh_key_file: PathBuf) -> anyhow::Result<FleetReady> {
    let mut ready = Vec::new();
    for (node, spec) in nodes {
        if let Some(file) = NodeReady::read(&node.ready())? {
            ready.push(FleetNode::new(file, node, &spec.region.code, spec.region.id));
        }
    }
    let first = ready.first().context("no node is running")?;
    Ok(FleetReady {
        version: VERSION,
        derpmap_url: format!("https://{}/derpmap", first.listeners.derp),
        ca_file: dir.ca(),
        insecure: false,
        mesh_key_file: dir.mesh_key(),
        derp_mesh_key_file,
        operator_socket: first.listeners.operator_socket.clone().into(),
        nodes: ready,
    })
}

/// Writes the ready file, if one was asked for.
fn publish(ready: &FleetReady, file: Option<&Path>) -> anyhow::Result<()> {
    let Some(file) = file else { return Ok(()) };
    write_atomically(file, &format!("{}\n", serde_json::to_string(ready)?), 0o644)
}

fn choose_dir(asked: Option<&Path>) -> anyhow::Result<(FleetDir, bool)> {
    let Some(path) = asked else {
        // Not deleted on drop, because either this process or the sweeper removes it, whichever lives longer.
        let made =
            tempfile::Builder::new().prefix("causeway-dev-").tempdir().context("failed to create a temporary directory")?.keep();
        return Ok((FleetDir::new(&made)?, true));
    };
    let existed = path.exists();
    if existed {
        let mut entries =
            std::fs::read_dir(path).with_context(|| format!("--dir {}: failed to list the directory", path.display()))?;
        if entries.next().is_some() {
            let why = format!("--dir {}: is not empty; choose a new directory, or empty this one", path.display());
            return Err(Failure::Usage(why).into());
        }
    }
    Ok((FleetDir::new(path)?, !existed))
}

fn read_state(dir: &FleetDir) -> anyhow::Result<DevState> {
    let path = dir.dev_state();
    let text = input::read_string(&path).map_err(|error| {
        Failure::NotFound(format!("--dir {}: no `causeway dev` is running in this directory ({error})", dir.path().display()))
    })?;
    ready::parse(&path, &text)
}

/// A node of a fleet that another process runs.
///
/// # Errors
/// [`Failure::NotFound`] if there is no fleet in `dir`, or it has no such node.
pub(crate) fn find(dir: &Path, name: &str) -> anyhow::Result<(FleetDir, NodeDir)> {
    let fleet = FleetDir::new(dir)?;
    read_state(&fleet)?;
    let nodes = fleet.nodes()?;
    match nodes.iter().find(|node| node.name() == name) {
        Some(node) => Ok((fleet, node.clone())),
        None => {
            let names: Vec<&str> = nodes.iter().map(NodeDir::name).collect();
            Err(Failure::NotFound(format!("there is no node {name:?} in {}; the nodes are {}", dir.display(), names.join(", ")))
                .into())
        }
    }
}

/// Starts a node of a fleet that another process runs, and waits until it serves. Also succeeds if the node is already
/// running.
///
/// # Errors
/// If the fleet is gone or the node does not start.
pub(crate) async fn start_again(fleet: &FleetDir, node: &NodeDir) -> anyhow::Result<FleetNode> {
    let state = read_state(fleet)?;
    if leash::is_free(&fleet.leash()) {
        bail!("the `causeway dev` in {} has exited; start a new one", fleet.path().display());
    }
    let spec = prepare::read_spec(node)?;
    let process = match node::running(node) {
        Some(process) => process,
        None => node::spawn(&node::named_causewayd()?.unwrap_or(state.causewayd), node, &spec, &fleet.leash())?,
    };
    let ready = node::await_ready(node, &process, SERVE_WAIT + STOP_GRACE).await?;
    let ready = await_addresses(node).await.unwrap_or(ready);
    Ok(FleetNode::new(ready, node, &spec.region.code, spec.region.id))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::args::{Cli, Command, DevArgs};

    fn args(more: &[&str]) -> DevRunArgs {
        let cli = Cli::try_parse_from(["causeway", "dev"].iter().chain(more)).expect("valid");
        let Command::Dev(DevArgs { run, .. }) = cli.command else { panic!("dev") };
        run
    }

    #[test]
    fn nodes_are_named_by_region_and_addresses_given_in_order() {
        let specs = node_specs(&args(&["--regions", "2", "--bind", "127.0.0.2,127.0.0.3"])).expect("specs");
        let told: Vec<(String, u64, String)> =
            specs.iter().map(|spec| (spec.name.clone(), spec.region.id, spec.bind.to_string())).collect();
        let expected =
            [("a-1", 901, "127.0.0.2"), ("a-2", 901, "127.0.0.3"), ("b-1", 902, "127.0.0.3"), ("b-2", 902, "127.0.0.3")];
        assert_eq!(told, expected.map(|(name, id, bind)| (name.to_owned(), id, bind.to_owned())));
        assert_eq!(specs[0].host_name, "a-1.causeway.test");
    }

    #[test]
    fn too_many_nodes_or_addresses_are_refused() {
        let code = |error: anyhow::Error| Failure::from(error).code();
        assert_eq!(code(node_specs(&args(&["--regions", "26", "--nodes-per-region", "3"])).expect_err("78 nodes")), 2);
        let five = "127.0.0.1,127.0.0.2,127.0.0.3,127.0.0.4,127.0.0.5";
        assert_eq!(code(node_specs(&args(&["--regions", "2", "--bind", five])).expect_err("5 addresses")), 2);
    }

    #[test]
    fn a_directory_in_use_and_a_missing_fleet_are_told() {
        let dir = tempfile::tempdir().expect("dir");
        std::fs::write(dir.path().join("x"), "").expect("file");
        assert_eq!(Failure::from(choose_dir(Some(dir.path())).expect_err("not empty")).code(), 2);
        assert_eq!(Failure::from(find(dir.path(), "a-1").expect_err("no fleet")).code(), 3);
    }
}

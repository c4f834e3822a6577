//! Tests of fleets inside this process, with real sockets, TLS and disks. Each node has its own runtime, so that it can
//! be killed.
#![allow(clippy::unwrap_used, reason = "tests")]

mod away;
mod disks;
mod findings;
mod formation;
mod identity;
mod invitations;
mod leases;
mod levels;
mod mesh_keys;
mod orders;
mod probe_targets;
mod recovery;
mod refusals;
mod secrets;
mod splits;
mod stored;
mod tokens;
mod voters;
mod without_raft;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use causeway_proto::checks::Code;
use causeway_proto::id::{Epoch, NodeId};
use causeway_proto::key::MeshKey;
use causeway_proto::presence::{ClaimKey, KeySpace};
use causeway_rpc::v1;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::base::identity::FleetCa;
use crate::raft::fleet_state::sample_record;
use crate::{Alpn, Config, ControlPlane, Deps, EvictionCost, Fatal, Handles, RaftProfile, Seeds, StartError, mesh_server};

/// Longest wait for anything here, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(40);

/// Evicts even a running node, and even if that loses the quorum.
const ANY_COST: EvictionCost = EvictionCost { alive: true, lose_quorum: true };

struct TestFleet {
    dir: TempDir,
    mesh_key: MeshKey,
    seeds: Vec<String>,
    settle_time: Duration,
    /// Nodes that start from now on refuse this one's connections.
    refused: Option<NodeId>,
}

struct TestNode {
    handles: Handles,
    runtime: Runtime,
    addr: SocketAddr,
    name: String,
    region: u64,
}

impl TestFleet {
    fn new() -> Self {
        let settle_time = Duration::from_secs(60);
        Self { dir: tempfile::tempdir().unwrap(), mesh_key: MeshKey::generate(), seeds: Vec::new(), settle_time, refused: None }
    }

    fn config(&self, name: &str, region: u64, addr: SocketAddr) -> Config {
        Config {
            name: name.to_owned(),
            data_dir: self.data_dir(name),
            mesh_key: self.mesh_key.clone(),
            mesh_key_next: None,
            record: v1::NodeRecord { mesh_addr: addr.to_string(), ..sample_record(name, region) },
            seeds: Seeds { static_list: self.seeds.clone(), ..Seeds::default() },
            profile: RaftProfile::Lan,
            voter_eligible: true,
            settle_time: self.settle_time,
            standalone: false,
        }
    }

    fn data_dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts a node on a port of its own, or again on the one it had.
    async fn try_start(
        &self,
        config: impl FnOnce(SocketAddr) -> Config,
        addr: Option<SocketAddr>,
    ) -> Result<TestNode, StartError> {
        self.try_start_at(config, addr, Arc::new(SystemTime::now)).await
    }

    async fn try_start_at(
        &self,
        config: impl FnOnce(SocketAddr) -> Config,
        addr: Option<SocketAddr>,
        clock: crate::WallClock,
    ) -> Result<TestNode, StartError> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let addr = addr.unwrap_or_else(|| (causeway_test_support::own_loopback(), 0).into());
        let listener = runtime.spawn(listen(addr)).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let config = config(addr);
        let (name, region) = (config.name.clone(), config.record.region.as_ref().map_or(0, |region| region.id));
        let deps = Deps { tracker: TaskTracker::new(), cancel: CancellationToken::new(), clock, tracing: crate::Tracing::OFF };
        let refused = self.refused;
        let started = runtime.spawn(async move {
            let handles = ControlPlane::start(config, deps.clone()).await?;
            serve(listener, &handles, &deps, refused);
            Ok(handles)
        });
        match started.await.unwrap() {
            Ok(handles) => Ok(TestNode { handles, runtime, addr, name, region }),
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    async fn start(&self, name: &str, region: u64) -> TestNode {
        self.try_start(|addr| self.config(name, region, addr), None).await.unwrap()
    }

    /// Starts the nodes, all with the first one as their seed.
    async fn start_all(&mut self, names: &[(&str, u64)]) -> Vec<TestNode> {
        let mut nodes = Vec::new();
        for (name, region) in names {
            nodes.push(self.start(name, *region).await);
            self.seeds = vec![nodes[0].addr.to_string()];
        }
        nodes
    }

    /// Starts a killed node again, with its directory and port.
    async fn restart(&self, killed: Killed) -> TestNode {
        let began = Instant::now();
        loop {
            let again = self.try_start(|addr| self.config(&killed.name, killed.region, addr), Some(killed.addr)).await;
            match again {
                Ok(node) => return node,
                // The tasks of a runtime that was shut down end a moment later.
                Err(StartError::DataDir(_) | StartError::Raft(_)) if began.elapsed() < PATIENCE => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
}

struct Killed {
    addr: SocketAddr,
    name: String,
    region: u64,
}

impl TestNode {
    /// Stops the node as `kill -9` would: all tasks stop, every socket closes, and nothing more is written.
    fn kill(self) -> Killed {
        // Use a separate thread, because a runtime cannot be shut down from inside another.
        let runtime = self.runtime;
        std::thread::spawn(move || runtime.shutdown_timeout(PATIENCE)).join().unwrap();
        Killed { addr: self.addr, name: self.name, region: self.region }
    }

    fn id(&self) -> NodeId {
        self.handles.identity.node_id
    }

    fn claim(&self, key: ClaimKey) {
        self.handles.owner_log.claim(key, true, crate::watch::micros(SystemTime::now())).unwrap();
    }

    fn cluster(&self) -> v1::ClusterStatus {
        self.handles.status.cluster_status()
    }

    /// Waits for a finding with this code, and returns its message.
    async fn finds(&self, code: Code) -> String {
        let mut found = None;
        eventually(code.entry().name, async || {
            found = self.handles.status.cluster_with_findings().1.into_iter().find(|finding| finding.code == code);
            found.is_some()
        })
        .await;
        found.unwrap().message
    }

    async fn committed(&self, key: ClaimKey) -> Option<Vec<(NodeId, Epoch)>> {
        let claims = self.handles.admin.consistent_claims(key).await.ok()?;
        Some(claims.iter().map(|claim| (claim.rank.node, claim.epoch)).collect())
    }
}

/// Binds; the port of a killed node becomes free a moment after its runtime was shut down.
async fn listen(addr: SocketAddr) -> TcpListener {
    let began = Instant::now();
    loop {
        match TcpListener::bind(addr).await {
            Ok(listener) => return listener,
            Err(error) => assert!(began.elapsed() < PATIENCE, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn serve(listener: TcpListener, handles: &Handles, deps: &Deps, refused: Option<NodeId>) {
    let (connections, incoming) = mpsc::channel(64);
    let tls = Arc::clone(&handles.mesh_tls);
    let tracker = deps.tracker.clone();
    deps.tracker.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (tls, connections) = (Arc::clone(&tls), connections.clone());
            tracker.spawn(async move {
                if let Ok((stream, peer, _)) = tls.accept(socket, &[Alpn::GRPC]).await
                    && Some(peer.node_id) != refused
                {
                    drop(connections.send((stream, peer)).await);
                }
            });
        }
    });
    let (routes, tls) = (handles.routes.clone(), Arc::clone(&handles.mesh_tls));
    let serving = mesh_server::serve(ReceiverStream::new(incoming), routes, tls, deps.cancel.clone());
    deps.tracker.spawn(serving);
}

/// Waits for something to become true.
async fn eventually(what: &str, mut is: impl AsyncFnMut() -> bool) -> Duration {
    let began = Instant::now();
    while !is().await {
        assert!(began.elapsed() < PATIENCE, "waited in vain: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    began.elapsed()
}

#[expect(clippy::print_stderr, reason = "the test runner shows it after a failure")]
async fn all_healthy(nodes: &[TestNode]) {
    for node in nodes {
        let mut last = String::new();
        eventually("a healthy fleet", async || {
            let (cluster, not_ready) = (node.cluster(), node.handles.status.not_ready_because());
            // Shown if the test fails.
            let state = format!("{} nodes, problems {:?}, not ready {not_ready:?}", cluster.nodes.len(), cluster.problems);
            if state != last {
                eprintln!("{}: {state}", node.id());
                last = state;
            }
            cluster.healthy && cluster.nodes.len() == nodes.len() && not_ready.is_empty()
        })
        .await;
    }
}

fn init(expected_nodes: u32) -> v1::InitClusterRequest {
    v1::InitClusterRequest { expected_nodes, wait_ms: 20_000, ..Default::default() }
}

/// Forms a fleet at feature level 1, as earlier releases did.
async fn form_at_first_level(node: &TestNode, request: v1::InitClusterRequest) {
    node.handles.admin.form_fleet(v1::InitClusterRequest { feature_level: Some(1), ..request }).await.unwrap();
}

fn key(byte: u8) -> ClaimKey {
    ClaimKey::new(KeySpace::Derp, [byte; 32])
}

async fn set_derp_map(nodes: &[TestNode], settings: v1::DerpMapSettings) {
    eventually("a leader to take settings", async || {
        for node in nodes {
            if node.handles.admin.set_map_settings(settings.clone(), false).await.is_ok() {
                return true;
            }
        }
        false
    })
    .await;
}

fn mapped(node: &TestNode) -> Vec<String> {
    let Some(map) = node.handles.derp_map.borrow().clone() else { return Vec::new() };
    map.regions.values().flat_map(|region| region.nodes.iter().map(|node| node.name.clone())).collect()
}

fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

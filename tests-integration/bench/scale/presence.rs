//! Measures what a large presence table costs real nodes while 1 % of it changes each second.
//!
//! The entries belong to further members that run in this process: the production control plane, with claims in place of connections.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use causeway_control::discovery::Seeds;
use causeway_control::testing::sim;
use causeway_control::{Config, ControlPlane, Deps, Handles, RaftProfile, Tracing};
use causeway_proto::key::NodePublic;
use causeway_proto::presence::Rank;
use causeway_rpc::v1;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::row;
use crate::process::{cpu_seconds, machine_cpu_seconds, resident_bytes, uptime_seconds};
use crate::relay::fleet_with;
use crate::statistics::median;

/// The default `limits.connections`.
const ENTRIES_PER_OWNER: usize = 50_000;
/// One owner changes its claims at each tick, so the rate of messages is the same for any size of the table.
const TICK: Duration = Duration::from_millis(5);
const DURATION: Duration = Duration::from_secs(15);
const DEADLINE: Duration = Duration::from_secs(300);
/// The share of the machine's CPU time above which operations would only measure the wait for a core.
const SATURATED: f64 = 0.9;
/// The node that is stopped while the table is filled.
const LATE_NODE: &str = "d-1";

struct Owner {
    handles: Arc<Handles>,
    /// The owner's claims, oldest first.
    claims: VecDeque<(NodePublic, Rank)>,
}

impl Owner {
    async fn join(cluster: &Cluster, number: usize, deps: &Deps) -> anyhow::Result<Self> {
        let (name, listener) = (format!("owner-{number}"), TcpListener::bind("127.0.0.1:0").await?);
        let record = v1::NodeRecord {
            region: Some(v1::Region { id: 990, code: "owners".into(), ..Default::default() }),
            mesh_addr: listener.local_addr()?.to_string(),
            relay: Some(v1::RelayEndpoint { host_name: format!("{name}.test"), derp_port: 443, ..Default::default() }),
            ..Default::default()
        };
        let config = Config {
            data_dir: cluster.dir().join(&name),
            name,
            mesh_key: std::fs::read_to_string(&cluster.ready().mesh_key_file)?.trim().parse()?,
            mesh_key_next: None,
            record,
            seeds: Seeds { static_list: vec![cluster.node("a-1").listeners.mesh.clone()], ..Seeds::default() },
            profile: RaftProfile::Wan,
            voter_eligible: false,
            settle_time: Duration::from_secs(30),
            standalone: false,
        };
        let handles = Arc::new(ControlPlane::start(config, deps.clone()).await?);
        // Claim before any peer follows, so that the claims travel as one snapshot instead of at the rate limit for changes.
        let mut owner = Self { handles: Arc::clone(&handles), claims: VecDeque::new() };
        (0..ENTRIES_PER_OWNER).try_for_each(|_| owner.claim())?;
        let (accepted, incoming) = tokio::sync::mpsc::channel(64);
        let (tls, tasks) = (Arc::clone(&handles.mesh_tls), deps.tracker.clone());
        let accept = async move {
            while let Ok((socket, _)) = listener.accept().await {
                drop(socket.set_nodelay(true));
                let (handshake, accepted) = (sim::accept(Arc::clone(&tls), Box::new(socket)), accepted.clone());
                tasks.spawn(async move { accepted.send(handshake.await?).await.ok() });
            }
        };
        deps.tracker
            .spawn(deps.cancel.clone().run_until_cancelled_owned(futures::future::join(accept, sim::serve(&handles, incoming))));
        Ok(owner)
    }

    fn claim(&mut self) -> anyhow::Result<()> {
        let (key, now_us) = (NodePublic::from_bytes(rand::random()), SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros());
        self.claims.push_back((key, self.handles.owner_log.claim(key.into(), true, now_us as u64)?));
        Ok(())
    }

    /// One client leaves, and another arrives.
    fn replace(&mut self) -> anyhow::Result<()> {
        let (key, rank) = self.claims.pop_front().context("an owner without claims")?;
        self.handles.owner_log.release(key.into(), rank, true);
        self.claim()
    }
}

/// Waits until `node` routes to about `entries` keys, and has applied the log as far as a-1 has by then.
async fn catch_up(cluster: &Cluster, node: &str, entries: usize) -> anyhow::Result<()> {
    let operator = cluster.operator(node).await?;
    let applied = async |node| {
        anyhow::Ok(
            cluster.operator(node).await?.get_raft_status(v1::GetRaftStatusRequest::default()).await?.into_inner().applied_index,
        )
    };
    wait_for("all claims", DEADLINE, async || {
        let nodes = operator.clone().list_nodes(v1::ListNodesRequest {}).await?.into_inner().nodes;
        Ok((nodes.iter().map(|node| node.claims).sum::<u64>() >= entries as u64 * 999 / 1_000).then_some(()))
    })
    .await?;
    let target = applied("a-1").await?;
    wait_for("the log", DEADLINE, async || Ok((applied(node).await? >= target).then_some(()))).await
}

/// The median time of a command, with the start of its process, in milliseconds.
async fn command_ms(cluster: &Cluster, arguments: &[&str], runs: usize) -> anyhow::Result<f64> {
    let mut times = Vec::new();
    for _ in 0..runs {
        // `Cluster::causeway` would add the time of its search for secrets.
        let mut command = tokio::process::Command::new(cluster.programs().causeway());
        command.arg("--socket").arg(&cluster.node("a-1").listeners.operator_socket).args(arguments);
        let began = Instant::now();
        let output = command.output().await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(median(&mut times))
}

/// How many cores of the machine are busy, on average, during the next `duration`.
async fn busy_cores(duration: Duration) -> anyhow::Result<f64> {
    let (before, began) = (machine_cpu_seconds()?, uptime_seconds()?);
    tokio::time::sleep(duration).await;
    Ok((machine_cpu_seconds()? - before) / (uptime_seconds()? - began))
}

/// Prints what the nodes use. Returns whether the machine is saturated.
async fn measure_load(cluster: &Cluster, member: &Handles) -> anyhow::Result<bool> {
    let status = member.status.raft_status();
    let leader =
        cluster.nodes().iter().find(|node| u64::from_str_radix(&node.node_id, 16) == Ok(status.leader)).context("no leader")?;
    let follower = cluster.nodes().iter().find(|node| node.pid != leader.pid).context("no follower")?;
    let (before, began) = ([cpu_seconds(leader.pid)?, cpu_seconds(follower.pid)?], Instant::now());
    let busy_cores = busy_cores(DURATION).await?;
    row("CPU of the machine, ms/s", busy_cores * 1e3);
    for ((role, node), before) in [("leader", leader), ("follower", follower)].into_iter().zip(before) {
        row(&format!("CPU of the {role}, ms/s"), (cpu_seconds(node.pid)? - before) / began.elapsed().as_secs_f64() * 1e3);
        row(&format!("memory of the {role}, MB"), resident_bytes(node.pid)? as f64 / 1e6);
    }
    Ok(busy_cores > SATURATED * std::thread::available_parallelism()?.get() as f64)
}

async fn measure_operations(cluster: &Cluster, entries: usize, member: &Handles, key: &str) -> anyhow::Result<()> {
    row("presence get, ms", command_ms(cluster, &["presence", "get", key], 21).await?);
    row("presence ls (1,000 keys), ms", command_ms(cluster, &["presence", "ls"], 5).await?);
    row(
        "presence ls --limit 0, ms",
        command_ms(cluster, &["presence", "ls", "--limit=0", "--output=jsonl", "--timeout=5m"], 1).await?,
    );

    let (began, applied) = (Instant::now(), member.status.raft_status().applied_index);
    sim::trigger_snapshot(member).await;
    wait_for("the snapshot", DEADLINE, async || Ok((member.status.raft_status().snapshot_index >= applied).then_some(())))
        .await?;
    row("snapshot, s", began.elapsed().as_secs_f64());

    let began = Instant::now();
    cluster.start_node(LATE_NODE).await?;
    catch_up(cluster, LATE_NODE, entries).await?;
    row("catch-up of a node without entries, s", began.elapsed().as_secs_f64());
    Ok(())
}

pub(super) async fn run(entries: usize) -> anyhow::Result<()> {
    let cluster = fleet_with(4, 1, &["raft.profile=wan"]).await?;
    let cancel = CancellationToken::new();
    let deps =
        Deps { tracker: TaskTracker::new(), cancel: cancel.clone(), clock: Arc::new(SystemTime::now), tracing: Tracing::OFF };
    let _stops_the_owners = cancel.drop_guard();
    cluster.stop(LATE_NODE).await?;
    let mut owners = Vec::new();
    for number in 0..entries / ENTRIES_PER_OWNER {
        owners.push(Owner::join(&cluster, number, &deps).await?);
        catch_up(&cluster, "b-1", owners.len() * ENTRIES_PER_OWNER).await?;
    }
    let member = Arc::clone(&owners[0].handles);
    let key = owners[0].claims.pop_back().context("a claim")?.0.to_text();
    let changes = async {
        let mut ticks = tokio::time::interval(TICK);
        let per_tick = (entries as f64 / 100.0 * TICK.as_secs_f64()) as usize;
        loop {
            for owner in &mut owners {
                ticks.tick().await;
                (0..per_tick).try_for_each(|_| owner.replace())?;
            }
        }
    };
    let mut changes = pin!(changes);
    let is_saturated = tokio::select! {
        measured = measure_load(&cluster, &member) => measured?,
        failed = &mut changes => return failed,
    };
    if is_saturated {
        println!("  the machine is saturated: the rest is measured without changes");
        let is_idle = async || Ok((busy_cores(Duration::from_secs(2)).await? < 1.0).then_some(()));
        wait_for("the members to work off their backlog", DEADLINE, is_idle).await?;
    }
    tokio::select! {
        measured = measure_operations(&cluster, entries, &member, &key) => measured,
        failed = changes, if !is_saturated => failed,
    }
}

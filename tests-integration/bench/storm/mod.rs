//! The login storm benchmark: a node is lost or restarted, and all of its clients reconnect at once. It measures the time until
//! they are back, the nodes' refusals, and the effect on other clients' traffic. The clients run at idle priority, because real
//! ones have their own machines.

mod crowd;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_ops::internals::ready::FleetNode;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::metrics::http_get;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::task::JoinSet;

use super::flow::{Pair, packet};
use super::process::{cpu_seconds, resident_bytes};
use super::relay::Door;
use super::statistics::percentile;
pub(crate) use crowd::Crowd;
pub(crate) use crowd::run as crowd;
use crowd::{Recovery, now};

/// The clients of the node that is restarted, all at one address.
const OFFICE: usize = 5_000;
/// The clients of the node that is lost, a quarter of them at one address. A low limit on open files reduces the number.
const LOST: usize = 20_000;
/// The descriptors that a node reserves for other purposes, plus a margin.
const DESCRIPTORS_KEPT: usize = 512;
/// The number of pairs that exchange packets meanwhile, and the interval between their packets.
const PAIRS: usize = 10;
const PERIOD: Duration = Duration::from_millis(10);
const PAYLOAD: [u8; 148] = [0x5a; 148];
/// How long the baseline is measured before the storm.
const CALM: Duration = Duration::from_secs(5);
/// The longest wait for the last client.
const STORM_MAX: Duration = Duration::from_secs(120);

/// Measures the cases whose name contains `only`, or all cases. `clients` overrides the number of clients.
pub(crate) async fn run(clients: Option<usize>, only: Option<&str>) -> anyhow::Result<()> {
    let is_wanted = |case: &str| only.is_none_or(|only| case.contains(only));
    if is_wanted("restart") {
        restart(clients.unwrap_or(OFFICE)).await?;
    }
    if is_wanted("lost node") {
        let descriptors = getrlimit(Resource::Nofile).maximum.and_then(|most| usize::try_from(most).ok()).unwrap_or(usize::MAX);
        lost_node(clients.unwrap_or(LOST).min(descriptors.saturating_sub(DESCRIPTORS_KEPT))).await?;
    }
    Ok(())
}

async fn restart(clients: usize) -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let home = address(cluster.node("a-1"))?;
    let mut storm = Storm::gather(&Crowd { clients, office: clients, home, refuges: vec![home] }).await?;
    cluster.stop("a-1").await?;
    cluster.start_node("a-1").await?;
    let served_at = now();
    let mut recovery = storm.over().await?;
    println!("\nstorm: a node restarts, and its {clients} clients of one address come back");
    println!("  the node serves again after {:.1} s", served_at - recovery.lost_at);
    let (pid, _) = cluster.node_process("a-1")?;
    recovery.print();
    print_node(cluster.node("a-1"), pid, clients, 0.0, &BTreeMap::new()).await
}

async fn lost_node(clients: usize) -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let [lost, one, other] = ["a-1", "b-1", "c-1"].map(|name| cluster.node(name));
    let office = clients / 4;
    let crowd = Crowd { clients, office, home: address(lost)?, refuges: vec![address(one)?, address(other)?] };
    let mut storm = Storm::gather(&crowd).await?;
    let talk = Talk::begin(&Door::of(&cluster, one)?, &Door::of(&cluster, other)?).await?;
    tokio::time::sleep(CALM).await;
    let mut calm = talk.samples();
    let mut before = Vec::new();
    for node in [one, other] {
        before.push((cpu_seconds(node.pid)?, refusals(node).await?));
    }
    cluster.kill("a-1").await?;
    let mut recovery = storm.over().await?;
    let mut during = talk.samples();
    println!("\nstorm: a node is killed, and its {clients} clients log in at two others, {office} of them from one address");
    recovery.print();
    let half_a_round_trip = |sample: &mut [f64]| [50.0, 99.0, 100.0].map(|percent| percentile(sample, percent));
    for (name, sample) in [("calm", &mut calm), ("storm", &mut during)] {
        let [p50, p99, worst] = half_a_round_trip(sample);
        println!(
            "  traffic beside it, {name:6} {:6} packets   p50 {p50:6.0} us   p99 {p99:6.0} us   worst {worst:6.0} us",
            sample.len()
        );
    }
    for (node, (cpu, refused)) in [one, other].into_iter().zip(before) {
        print_node(node, node.pid, clients / 2, cpu, &refused).await?;
    }
    Ok(())
}

pub(crate) fn address(node: &FleetNode) -> anyhow::Result<SocketAddr> {
    node.listeners.derp.parse().with_context(|| format!("address {}", node.listeners.derp))
}

async fn print_node(node: &FleetNode, pid: u32, logins: usize, cpu: f64, before: &BTreeMap<String, f64>) -> anyhow::Result<()> {
    let cpu_ms = (cpu_seconds(pid)? - cpu) * 1e3 / logins as f64;
    println!("  {}: {cpu_ms:.2} ms of CPU per client, {} MiB of memory", node.name, resident_bytes(pid)? >> 20);
    for (what, count) in refusals(node).await? {
        let new = count - before.get(&what).copied().unwrap_or_default();
        if new > 0.0 {
            println!("    {new:6} {what}");
        }
    }
    Ok(())
}

/// What a node has refused, by reason.
async fn refusals(node: &FleetNode) -> anyhow::Result<BTreeMap<String, f64>> {
    const COUNTERS: [&str; 3] =
        ["causeway_ingress_refused_connections", "causeway_derp_logins_refused", "causeway_ingress_tls_handshakes"];
    let text = http_get(&node.listeners.metrics).await?;
    let samples = text.lines().filter(|line| COUNTERS.iter().any(|counter| line.starts_with(counter)));
    samples
        .map(|line| line.rsplit_once(' ').context("sample").and_then(|(name, value)| Ok((name.to_owned(), value.parse()?))))
        .collect()
}

impl Recovery {
    fn print(&mut self) {
        for (who, sample) in [("of one address", &mut self.office), ("of many addresses", &mut self.alone)] {
            if !sample.is_empty() {
                let [half, most, all] = [50.0, 99.0, 100.0].map(|percent| percentile(sample, percent));
                println!(
                    "  {:6} clients {who:18} half back in {half:5.1} s   99 % in {most:5.1} s   all in {all:5.1} s",
                    sample.len()
                );
            }
        }
        println!("  tries that failed: {:?}", self.failed);
    }
}

/// The process with the clients.
pub(crate) struct Storm {
    _process: Child,
    says: Lines<BufReader<ChildStdout>>,
}

impl Storm {
    /// Returns when all clients are logged in.
    pub(crate) async fn gather(crowd: &Crowd) -> anyhow::Result<Self> {
        // With `nice` alone, the process would keep its core for a whole 3 ms slice when a packet arrives.
        let mut process = Command::new("chrt")
            .args(["--idle", "0"])
            .arg(std::env::current_exe()?)
            .args(["crowd", &serde_json::to_string(crowd)?])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let says = BufReader::new(process.stdout.take().context("output")?).lines();
        let mut storm = Self { _process: process, says };
        let line = storm.line().await?;
        ensure!(line == "in", "the clients said {line}");
        Ok(storm)
    }

    /// Returns when all clients are back.
    pub(crate) async fn over(&mut self) -> anyhow::Result<Recovery> {
        Ok(serde_json::from_str(&self.line().await?)?)
    }

    async fn line(&mut self) -> anyhow::Result<String> {
        let line = tokio::time::timeout(STORM_MAX, self.says.next_line()).await.context("not all clients came in")?;
        line?.context("the process with the clients ended")
    }
}

/// Pairs of clients that continuously exchange requests and replies.
struct Talk {
    samples_us: Arc<Mutex<Vec<f64>>>,
    _running: JoinSet<anyhow::Result<()>>,
}

impl Talk {
    async fn begin(from: &Door, to: &Door) -> anyhow::Result<Self> {
        let (samples_us, mut running) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        for _ in 0..PAIRS {
            let [(asker, mut answers, asker_key), (answerer, mut questions, answerer_key)] =
                Pair::connect(from, to).await?.split();
            running.spawn(async move {
                loop {
                    packet(&mut questions).await?;
                    answerer.send(&asker_key, &PAYLOAD).await?;
                }
            });
            let samples = Arc::clone(&samples_us);
            running.spawn(async move {
                loop {
                    let sent = Instant::now();
                    asker.send(&answerer_key, &PAYLOAD).await?;
                    packet(&mut answers).await?;
                    samples.lock().push(sent.elapsed().as_secs_f64() * 1e6 / 2.0);
                    tokio::time::sleep(PERIOD).await;
                }
            });
        }
        Ok(Self { samples_us, _running: running })
    }

    /// The one-way latencies since the last call, each half of a round trip.
    fn samples(&self) -> Vec<f64> {
        std::mem::take(&mut self.samples_us.lock())
    }
}

//! Measures the memory of a node with many registered peers, and of the kernel's XDP flow entries for them.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_client::quicpipe::PeerKey;
use causeway_client::quicpipe::socket::Batch;
use causeway_tests_integration::netns::{self, Network};
use futures::{TryStreamExt as _, stream};
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::node::Node;
use super::traffic::{Pair, datagram, send, socket};
use crate::process::{allow_many_files, resident_bytes};
use crate::statistics::percentile;

const REGISTRATIONS: usize = 100_000;
/// The peers per subject, all at one address. The node accepts this many requests of one subject at once.
const EACH: usize = 20;
/// The number of subjects that register concurrently.
const AT_ONCE: usize = 16;

/// How often another pair sends a datagram meanwhile.
const PERIOD: Duration = Duration::from_millis(1);

pub(super) async fn run(registrations: Option<usize>) -> anyhow::Result<()> {
    let subjects = registrations.unwrap_or(REGISTRATIONS).div_ceil(EACH).max(1);
    allow_many_files()?;
    let network = if netns::is_available() { Some(Network::new(1)?) } else { None };
    let most = format!("quicpipe.registrations={}", (subjects + 1) * EACH + 2);
    let xdp = if network.is_some() { "quicpipe.xdp=lo" } else { "quicpipe.xdp=off" };
    let mut started = None;
    let mut start = async || {
        let node = Node::start(Ipv4Addr::LOCALHOST, &[&most, xdp, "quicpipe.idle_seconds=600"]).await?;
        let sockets = (0..subjects + 3).map(|_| socket(Ipv4Addr::LOCALHOST)).collect::<anyhow::Result<Vec<_>>>()?;
        started = Some((node, sockets));
        Ok(())
    };
    block_in_place(|| match &network {
        Some(network) => network.hub().run(start),
        None => Handle::current().block_on(start()),
    })?;
    let (node, sockets): (Node, Vec<UdpSocket>) = started.context("started")?;
    let mut sockets = sockets.into_iter();
    let ends = sockets.next().zip(sockets.next());
    let pair = node.pairs(ends).await?.pop().context("a pair")?;

    // Warm up first, so that one-off allocations are not counted.
    register(&node, 0, sockets.next().context("a socket")?).await?;
    let before = (resident_bytes(node.pid())?, map_bytes(node.pid())?);
    let (began, stop) = (Instant::now(), CancellationToken::new());
    let others = TaskTracker::new().spawn(talk(node.at, pair, stop.clone()));
    let all = stream::iter((1..).zip(sockets).map(anyhow::Ok));
    all.try_for_each_concurrent(AT_ONCE, |(subject, socket)| register(&node, subject, socket)).await?;
    let seconds = began.elapsed().as_secs_f64();
    stop.cancel();
    let mut took = others.await??;
    let status = node.cluster.causeway_json("a-1", &["quicpipe", "stats"]).await?;
    ensure!(status["registrations"] == (subjects + 1) * EACH + 2, "{status}");
    let ways = node.cluster.causeway_json("a-1", &["quicpipe", "xdp", "status"]).await?["ways"].as_u64().unwrap_or_default();
    let each = |now: u64, before: u64| now.saturating_sub(before) as f64 / 1024.0 / (subjects * EACH) as f64;
    println!("\nquicpipe: {} registrations, held by one node", subjects * EACH);
    let [p50, p99, worst] = [50.0, 99.0, 100.0].map(|percent| percentile(&mut took, percent));
    println!("  made in {seconds:.0} s; a datagram of others took meanwhile {p50:.1} ms, p99 {p99:.1} ms, worst {worst:.0} ms");
    println!("  {:6.2} KiB of the node's resident memory each", each(resident_bytes(node.pid())?, before.0));
    println!("  {:6.2} KiB of the kernel's memory each, which has {ways} ways to them", each(map_bytes(node.pid())?, before.1));
    Ok(())
}

/// Registers peers, and sends each a datagram, which creates its XDP flow entry.
async fn register(node: &Node, subject: usize, socket: UdpSocket) -> anyhow::Result<()> {
    let keys: Vec<_> = (0..EACH).map(|_| PeerKey::generate()).collect();
    let port = node.register(&format!("subject {subject}"), socket, &keys).await?;
    for key in &keys {
        let datagram = datagram(key, 60);
        send(&port, node.at, &datagram, datagram.len()).await?;
    }
    Ok(())
}

/// Sends one datagram after another until `stop` is cancelled. Returns how many milliseconds each took.
async fn talk(node: SocketAddr, pair: Pair, stop: CancellationToken) -> anyhow::Result<Vec<f64>> {
    let (datagram, mut batch, mut took) = (datagram(&pair.key, 60), Batch::default(), Vec::new());
    while !stop.is_cancelled() {
        let sent = Instant::now();
        send(&pair.from, node, &datagram, datagram.len()).await?;
        pair.to.receive(&mut batch).await?;
        took.push(sent.elapsed().as_secs_f64() * 1e3);
        sleep(PERIOD).await;
    }
    Ok(took)
}

/// The kernel memory of a process's eBPF maps.
fn map_bytes(pid: u32) -> anyhow::Result<u64> {
    let mut maps = BTreeMap::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fdinfo"))? {
        // A file may have been closed meanwhile.
        let info = std::fs::read_to_string(entry?.path()).unwrap_or_default();
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
        if let (Some(map), Some(bytes)) = (field("map_id:"), field("memlock:")) {
            maps.insert(map, bytes);
        }
    }
    Ok(maps.values().sum())
}

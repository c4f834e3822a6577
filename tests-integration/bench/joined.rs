//! Measures the cost of splicing two TCP connections in a node: CPU per gigabyte compared with HAProxy in TCP mode, and the
//! memory of idle targets.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use causeway_client::tx3::{Address, Event, Identity, Inbound, Peer};
use causeway_tests_integration::ports;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::haproxy::Haproxy;
use super::process::{cpu_seconds, resident_bytes};
use super::relay::fleet_with;
use super::statistics::median;

const STREAMS: usize = 4;
const BYTES_EACH: u64 = 1_000_000_000;
/// The size of each write.
const WRITE_LEN: usize = 64 * 1024;
/// Idle targets, each with a certificate and a control stream of its own.
const TARGETS: usize = 5_000;

/// A relay with room for all of them.
const RELAY: [&str; 3] = ["tx3.listen=127.0.0.1:0", "tx3.targets=20000", "tx3.targets_per_source=20000"];

/// A target that discards what it receives, and then reports the byte count.
async fn swallow(mut inbound: Inbound) {
    let streams = TaskTracker::new();
    loop {
        if let Event::Incoming(caller) = inbound.recv().await {
            streams.spawn(async move {
                let mut stream = caller.accept().await?;
                let (mut buffer, mut swallowed) = (vec![0; WRITE_LEN], 0);
                loop {
                    match stream.read(&mut buffer).await? {
                        0 => break,
                        len => swallowed += len as u64,
                    }
                }
                stream.write_u64(swallowed).await?;
                stream.shutdown().await?;
                anyhow::Ok(())
            });
        }
    }
}

async fn send(peer: &Peer, address: &Address) -> anyhow::Result<()> {
    let mut stream = peer.connect(address).await?;
    let data = vec![7; WRITE_LEN];
    let mut left = BYTES_EACH;
    while left > 0 {
        let len = left.min(WRITE_LEN as u64);
        stream.write_all(&data[..len as usize]).await?;
        left -= len;
    }
    stream.shutdown().await?;
    ensure!(stream.read_u64().await? == BYTES_EACH, "bytes are missing");
    Ok(())
}

struct Setting {
    name: &'static str,
    address: Address,
    pid: u32,
    cpu_per_gb: Vec<f64>,
    gb_per_second: Vec<f64>,
}

impl Setting {
    const fn new(name: &'static str, address: Address, pid: u32) -> Self {
        Self { name, address, pid, cpu_per_gb: Vec::new(), gb_per_second: Vec::new() }
    }

    async fn measure(&mut self, peer: &Peer) -> anyhow::Result<()> {
        let (before, started) = (cpu_seconds(self.pid)?, Instant::now());
        futures::future::try_join_all((0..STREAMS).map(|_| send(peer, &self.address))).await?;
        let gb = STREAMS as f64 * BYTES_EACH as f64 / 1e9;
        self.gb_per_second.push(gb / started.elapsed().as_secs_f64());
        self.cpu_per_gb.push((cpu_seconds(self.pid)? - before) / gb);
        Ok(())
    }
}

pub(crate) async fn run(haproxy: Option<&Path>, rounds: usize) -> anyhow::Result<()> {
    let cluster = fleet_with(1, 1, &RELAY).await?;
    let node = cluster.node("a-1");
    let relay: Address = node.tx3.parse().context("nodes[].tx3 of the ready file")?;
    let peer = Peer::new(Identity::generate()?)?;

    // All settings use the same endpoints, and differ only in the relay between them.
    let relayed = peer.bind(&relay).await?;
    let mut settings = vec![Setting::new("causewayd", relayed.address().clone(), node.pid)];
    let direct = peer.listen("127.0.0.1:0".parse()?, "127.0.0.1").await?;
    let at = |listen: SocketAddr| -> anyhow::Result<Address> {
        let text = direct.address().to_string();
        let (_, digest) = text.rsplit_once('/').context("an address")?;
        Ok(format!("tx3-st://{listen}/{digest}").parse()?)
    };
    let to: SocketAddr = direct.address().to_string().split('/').nth(2).context("an address")?.parse()?;
    let mut proxies = Vec::new();
    for (name, options) in [("haproxy", ""), ("haproxy, option splice-auto", "  option splice-auto")] {
        let Some(program) = haproxy else { break };
        let listen = ports::spare(Ipv4Addr::LOCALHOST)?;
        let proxy = Haproxy::start(program, listen, to, options)?;
        settings.push(Setting::new(name, at(listen)?, proxy.process.id()));
        proxies.push(proxy);
    }
    let tasks = TaskTracker::new();
    let _ends = [relayed, direct].map(|inbound| AbortOnDropHandle::new(tasks.spawn(swallow(inbound))));
    for _ in 0..rounds {
        // Run in forward and then reverse order, so that drift affects all settings equally.
        for setting in &mut settings {
            setting.measure(&peer).await?;
        }
        for setting in settings.iter_mut().rev() {
            setting.measure(&peer).await?;
        }
    }
    println!("\njoined: {STREAMS} streams of {} GB each, {} runs each, medians", BYTES_EACH / 1_000_000_000, 2 * rounds);
    for setting in &mut settings {
        let (cpu, rate) = (median(&mut setting.cpu_per_gb), median(&mut setting.gb_per_second));
        println!("  {:32} {cpu:6.3} CPU-s per GB   {rate:5.2} GB/s (both ends on the same cores)", setting.name);
    }

    let mut waiting = Vec::new();
    let mut wait = async || {
        let mut inbound = Peer::new(Identity::generate()?)?.bind(&relay).await?;
        waiting.push(AbortOnDropHandle::new(tasks.spawn(async move {
            loop {
                inbound.recv().await;
            }
        })));
        anyhow::Ok(())
    };
    // Warm up first, so that one-off allocations are not counted.
    wait().await?;
    let empty = resident_bytes(node.pid)?;
    for _ in 0..TARGETS {
        wait().await?;
    }
    let each = (resident_bytes(node.pid)? - empty) as f64 / 1024.0 / TARGETS as f64;
    println!("  {TARGETS} targets that wait: {each:.1} KiB of the node's resident memory each");
    Ok(())
}

//! The flood benchmark, in which senders keep their sockets full. It compares the delivered rate with that of the same pairs in a
//! closed loop, and checks that each pair gets its share.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use causeway_client::{Receiver, Sender};
use causeway_proto::key::NodePublic;
use tokio::task::JoinSet;

use super::flow::{Pair, packet, run_all};
use super::process::cpu_seconds;
use super::relay::{Derper, Door, fleet};
use super::statistics::median;

const PAIRS: usize = 20;
const PAYLOAD_LEN: usize = 1_400;
/// The packets per pair in the closed loop.
const PACKETS_EACH: usize = 20_000;
/// The time for every socket to fill up.
const WARM_UP: Duration = Duration::from_millis(500);
const MEASURED: Duration = Duration::from_secs(3);
/// After this long without an arrival, no packet is in flight any more.
const QUIET: Duration = Duration::from_millis(500);

struct Setting {
    name: &'static str,
    door: Door,
    pid: u32,
    closed_loop: Vec<f64>,
    arriving: Vec<f64>,
    share: Vec<f64>,
    least: Vec<f64>,
    cpu_per_gb: Vec<f64>,
}

/// The packet counts of one pair.
#[derive(Default)]
struct Count {
    sent: AtomicU64,
    arrived: AtomicU64,
}

impl Setting {
    fn new(name: &'static str, door: Door, pid: u32) -> Self {
        let [closed_loop, arriving, share, least, cpu_per_gb] = [const { Vec::new() }; 5];
        Self { name, door, pid, closed_loop, arriving, share, least, cpu_per_gb }
    }

    async fn pairs(&self) -> anyhow::Result<Vec<Pair>> {
        let mut pairs = Vec::with_capacity(PAIRS);
        for _ in 0..PAIRS {
            pairs.push(Pair::connect(&self.door, &self.door).await?);
        }
        Ok(pairs)
    }

    async fn measure(&mut self) -> anyhow::Result<()> {
        let seconds = run_all(self.pairs().await?, PACKETS_EACH, PAYLOAD_LEN).await?;
        self.closed_loop.push(mbit(PAIRS * PACKETS_EACH, seconds));

        let counts: Vec<Arc<Count>> = (0..PAIRS).map(|_| Arc::default()).collect();
        let over = Arc::new(AtomicBool::new(false));
        let mut running = JoinSet::new();
        for (pair, count) in self.pairs().await?.into_iter().zip(&counts) {
            let [source, sink] = pair.split();
            running.spawn(flood(source.0, source.1, sink.2, Arc::clone(count), Arc::clone(&over)));
            running.spawn(take(sink.0, sink.1, Arc::clone(count)));
        }
        let arrived = || counts.iter().map(|count| count.arrived.load(Ordering::Relaxed)).collect::<Vec<_>>();
        tokio::time::sleep(WARM_UP).await;
        let (before, cpu_before, began) = (arrived(), cpu_seconds(self.pid)?, Instant::now());
        tokio::time::sleep(MEASURED).await;
        let (after, cpu_after, seconds) = (arrived(), cpu_seconds(self.pid)?, began.elapsed().as_secs_f64());
        over.store(true, Ordering::Relaxed);
        let mut last = after.clone();
        loop {
            tokio::time::sleep(QUIET).await;
            let now = arrived();
            if now == std::mem::replace(&mut last, now.clone()) {
                break;
            }
        }
        let each: Vec<u64> = after.iter().zip(&before).map(|(after, before)| after - before).collect();
        let all: u64 = each.iter().sum();
        let sent: u64 = counts.iter().map(|count| count.sent.load(Ordering::Relaxed)).sum();
        self.arriving.push(mbit(usize::try_from(all)?, seconds));
        self.share.push(last.iter().sum::<u64>() as f64 / sent as f64);
        self.least.push(each.iter().min().map_or(0.0, |least| *least as f64 * PAIRS as f64 / all as f64));
        self.cpu_per_gb.push((cpu_after - cpu_before) / (all as f64 * PAYLOAD_LEN as f64 / 1e9));
        Ok(())
    }
}

fn mbit(packets: usize, seconds: f64) -> f64 {
    packets as f64 * PAYLOAD_LEN as f64 * 8.0 / 1e6 / seconds
}

/// Sends as fast as the socket takes it. The connection lasts as long as its receiver.
async fn flood(
    sender: Sender,
    _receiver: Receiver,
    to: NodePublic,
    count: Arc<Count>,
    over: Arc<AtomicBool>,
) -> anyhow::Result<()> {
    let payload = vec![0x5a; PAYLOAD_LEN];
    while !over.load(Ordering::Relaxed) {
        sender.send(&to, &payload).await?;
        count.sent.fetch_add(1, Ordering::Relaxed);
    }
    // Keep the connection open until everything has arrived.
    std::future::pending().await
}

async fn take(_sender: Sender, mut receiver: Receiver, count: Arc<Count>) -> anyhow::Result<()> {
    loop {
        packet(&mut receiver).await?;
        count.arrived.fetch_add(1, Ordering::Relaxed);
    }
}

pub(crate) async fn run(derper: Option<&Path>, rounds: usize) -> anyhow::Result<()> {
    let cluster = fleet(1, 1).await?;
    let node = cluster.node("a-1");
    let mut settings = vec![Setting::new("one node", Door::of(&cluster, node)?, node.pid)];
    let stock = match derper {
        Some(program) => Some(Derper::start(program).await?),
        None => None,
    };
    settings.extend(stock.as_ref().map(|stock| Setting::new("stock derper", stock.door(), stock.pid())));
    for _ in 0..rounds {
        for setting in &mut settings {
            setting.measure().await?;
        }
        for setting in settings.iter_mut().rev() {
            setting.measure().await?;
        }
    }
    println!(
        "\nflood: {PAIRS} pairs, {PAYLOAD_LEN}-byte packets, every sender keeps its socket full, {} runs each, medians",
        2 * rounds
    );
    for setting in &mut settings {
        let (closed_loop, arriving) = (median(&mut setting.closed_loop), median(&mut setting.arriving));
        let (share, least, cpu) = (median(&mut setting.share), median(&mut setting.least), median(&mut setting.cpu_per_gb));
        println!(
            "  {:16} {arriving:6.0} Mbit/s arrive ({:.0} % of {closed_loop:.0} in a closed loop)   {:5.1} % of what is sent   \
             least pair {least:.2} of the mean   {cpu:5.2} CPU-s per GB",
            setting.name,
            100.0 * arriving / closed_loop,
            100.0 * share,
        );
    }
    Ok(())
}

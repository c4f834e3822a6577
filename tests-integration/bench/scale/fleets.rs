//! Measures the cost of an idle fleet of real nodes, with the default Raft timing.

use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::row;
use crate::process::{cpu_seconds, resident_bytes};
use crate::relay::fleet_with;
use crate::statistics::{median, percentile};

/// The time for the last links to come up and the voters to settle.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// The mean interval of the prober.
const DURATION: Duration = Duration::from_secs(27);

/// Bytes sent over loopback, with TCP/IP headers.
fn loopback_bytes() -> anyhow::Result<f64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(counters.and_then(|counters| counters.split_whitespace().next()).context("/proc/net/dev")?.parse()?)
}

pub(super) async fn run(nodes: u32) -> anyhow::Result<()> {
    let regions = (1..=(nodes / 2).min(8)).rfind(|regions| nodes.is_multiple_of(*regions)).unwrap_or(1);
    let began = Instant::now();
    let cluster = fleet_with(regions, nodes / regions, &["raft.profile=wan"]).await?;
    row("start until healthy, s", began.elapsed().as_secs_f64());
    tokio::time::sleep(SETTLE_TIME).await;
    let of_each = |figure: fn(u32) -> anyhow::Result<f64>| -> anyhow::Result<Vec<f64>> {
        cluster.nodes().iter().map(|node| figure(node.pid)).collect()
    };
    let (cpu_before, bytes_before, began) = (of_each(cpu_seconds)?, loopback_bytes()?, Instant::now());
    tokio::time::sleep(DURATION).await;
    let (cpu_after, bytes, seconds) = (of_each(cpu_seconds)?, loopback_bytes()? - bytes_before, began.elapsed().as_secs_f64());
    let mut cpu: Vec<f64> = cpu_after.iter().zip(cpu_before).map(|(after, before)| (after - before) / seconds * 1e3).collect();
    row("idle CPU of the busiest node, ms/s", percentile(&mut cpu, 100.0));
    row("idle CPU of the median node, ms/s", median(&mut cpu));
    row("memory of the median node, MB", median(&mut of_each(|pid| Ok(resident_bytes(pid)? as f64 / 1e6))?));
    row("mesh traffic sent per node, kB/s", bytes / seconds / f64::from(nodes) / 1e3);
    cluster.wait_healthy("a-1", SETTLE_TIME).await
}

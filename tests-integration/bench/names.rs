//! Measures how long lookups by name and usage reports take on three nodes with many machines, from the start of the CLI to
//! its exit.

use std::fmt::Write as _;
use std::time::Instant;

use anyhow::ensure;
use causeway_node::testing::write_usage;
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::DEADLINE;

use crate::relay::fleet_with;
use crate::statistics::median;

const MACHINES: usize = 100_000;
const MACHINES_PER_USER: usize = 10;
const DAYS: u32 = 31;
const RUNS: usize = 9;

pub(crate) async fn run(machines: Option<usize>) -> anyhow::Result<()> {
    let (machines, connected, file) = (machines.unwrap_or(MACHINES), NodePrivate::generate(), tempfile::NamedTempFile::new()?);
    let others = std::iter::repeat_with(|| NodePublic::from_bytes(rand::random()));
    let keys: Vec<NodePublic> = std::iter::once(connected.public()).chain(others).take(machines.max(3)).collect();
    let mut list = String::new();
    for (number, key) in keys.iter().enumerate() {
        writeln!(list, "{} machine-{number}, user-{}", key.to_text(), number / MACHINES_PER_USER)?;
    }
    std::fs::write(&file, list)?;
    let allow_file = format!("admission.allow_file={}", file.path().display());
    let cluster = fleet_with(3, 1, &["admission.sources=allow_file", &allow_file]).await?;

    // Each machine has used one node on every day.
    for (node, keys) in cluster.nodes().iter().zip(keys.chunks(keys.len().div_ceil(3))) {
        cluster.stop(&node.name).await?;
        tokio::task::block_in_place(|| write_usage(&cluster.node_dir(&node.name).join("data"), keys, DAYS, 123_456_789))?;
        cluster.start_node(&node.name).await?;
        cluster.wait_healthy(&node.name, DEADLINE).await?;
    }
    let client = TestClient::connect_as(&cluster, "b-1", connected).await?;
    cluster.wait_route("a-1", client.key()).await?;

    println!("\nnames: {} machines with {DAYS} days of usage on 3 nodes; ms over {RUNS} runs", keys.len());
    println!("  {:44}{:>8}{:>8}{:>8}", "", "median", "worst", "lines");
    for (command, code) in [
        ("presence get machine-0", 0),
        ("presence get machine-2", 3),
        ("presence ls --user user-0", 0),
        ("usage --since 31d --by network", 0),
        ("usage --since 31d --by user", 0),
        ("usage --since 31d --by machine --csv", 0),
    ] {
        let (arguments, mut times, mut lines) = (command.split(' ').collect::<Vec<_>>(), Vec::new(), 0);
        for _ in 0..RUNS {
            let mut cli = tokio::process::Command::new(cluster.programs().causeway());
            cli.arg("--socket").arg(&cluster.node("a-1").listeners.operator_socket).args(&arguments);
            let began = Instant::now();
            let output = cli.output().await?;
            times.push(began.elapsed().as_secs_f64() * 1e3);
            ensure!(output.status.code() == Some(code), "{command}: {}", String::from_utf8_lossy(&output.stderr));
            lines = String::from_utf8(output.stdout)?.lines().count();
        }
        let worst = times.iter().copied().fold(0.0, f64::max);
        println!("  {command:44}{:8.0}{worst:8.0}{lines:8}", median(&mut times));
    }
    Ok(())
}

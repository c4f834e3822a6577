//! Measures how long the console's server takes to answer, on a large fleet with many connected
//! clients.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::process::{allow_many_files, stolen_seconds};
use crate::relay::fleet_with;
use crate::statistics::median;
use crate::storm::{Crowd, Storm, address};

const REGIONS: u32 = 8;
const NODES_PER_REGION: u32 = 3;
const CLIENTS: usize = 100_000;
const RUNS: usize = 9;
/// Longer than the console caches an answer for its tabs.
const PAUSE: Duration = Duration::from_secs(2);

pub(crate) async fn run(clients: Option<usize>) -> anyhow::Result<()> {
    allow_many_files()?;
    let cluster = fleet_with(REGIONS, NODES_PER_REGION, &["raft.profile=wan"]).await?;
    let (nodes, mut crowds) = (cluster.nodes().len(), Vec::new());
    let each = clients.unwrap_or(CLIENTS).div_ceil(nodes);
    for node in cluster.nodes() {
        let home = address(node)?;
        crowds.push(Storm::gather(&Crowd { clients: each, office: 0, home, refuges: vec![home] }).await?);
    }
    let mut ui = Command::new(cluster.programs().causeway());
    ui.arg("--socket").arg(&cluster.node("a-1").listeners.operator_socket).args(["ui", "--port=0"]);
    let mut ui = ui.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let line = BufReader::new(ui.stdout.take().context("stdout")?).lines().next_line().await?.context("the console's URL")?;
    let (base, token) = line.split_once("#token=").context("a token")?;

    println!("\nconsole: {nodes} nodes with {} clients; ms over {RUNS} runs", each * nodes);
    println!("  {:44}{:>8}{:>8}{:>8}", "", "median", "worst", "kB");
    let stolen = stolen_seconds()?;
    for path in ["fleet?history=true", "clients?limit=50", "clients?limit=50&search=abcd", "events?limit=200"] {
        let (mut times, mut bytes) = (Vec::new(), 0);
        for _ in 0..RUNS {
            tokio::time::sleep(PAUSE).await;
            let mut curl = Command::new("curl");
            curl.args([
                "--silent",
                "--fail",
                "--noproxy",
                "*",
                "--write-out",
                "%{stderr}%{time_total}",
                "--oauth2-bearer",
                token,
            ]);
            let output = curl.arg(format!("{base}api/{path}")).output().await?;
            let answer = String::from_utf8(output.stdout)?;
            ensure!(output.status.success() && !answer.contains("no response within"), "{path}: {answer}");
            times.push(String::from_utf8(output.stderr)?.parse::<f64>()? * 1e3);
            bytes = answer.len();
        }
        let worst = times.iter().copied().fold(0.0, f64::max);
        println!("  {path:44}{:8.0}{worst:8.0}{:8}", median(&mut times), bytes / 1_000);
    }
    let status = cluster.causeway_json("a-1", &["cluster", "status"]).await?;
    println!("  afterwards {} with {} clients; {:.1} s of steal", status["state"], status["clients"], stolen_seconds()? - stolen);
    Ok(())
}

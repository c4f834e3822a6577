//! Measures how long a large policy takes to be enforced on six nodes, from the start of the CLI to its exit.

use std::fmt::Write as _;
use std::time::Instant;

use anyhow::ensure;
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_rpc::v1::GetRaftStatusRequest;
use causeway_tests_integration::client::TestClient;

use crate::relay::fleet_with;
use crate::statistics::median;

const KEYS: usize = 100_000;
/// Enough keys to exceed 16 MiB.
const TOO_MANY_KEYS: usize = 250_000;

pub(crate) async fn run(keys: Option<usize>, rounds: usize) -> anyhow::Result<()> {
    let (keys, cluster) = (keys.unwrap_or(KEYS), fleet_with(3, 2, &["raft.profile=wan"]).await?);
    let file = cluster.dir().join("policy.toml");
    std::fs::write(&file, "[admission]\nsources = ['allow_file']\nallow_file = 'keys'\n")?;
    let term = async || anyhow::Ok(cluster.operator("a-1").await?.get_raft_status(GetRaftStatusRequest {}).await?.get_ref().term);
    let first_term = term().await?;

    println!("\npolicy: `causeway policy apply` on 6 nodes; ms over {rounds} runs\n  {:30}{:>8}{:>8}", "", "median", "worst");
    for (count, is_named, code, case) in
        [(keys, false, 0, "keys"), (keys, true, 0, "keys with names"), (TOO_MANY_KEYS, false, 2, "keys, refused")]
    {
        let mut times = Vec::new();
        for _ in 0..rounds {
            let (last, mut list) = (NodePrivate::generate(), String::new());
            for (number, key) in (1..count).map(|_| NodePublic::from_bytes(rand::random())).chain([last.public()]).enumerate() {
                let names = if is_named { format!(" machine-{number}, user-{}", number / 10) } else { String::new() };
                writeln!(list, "{}{names}", key.to_text())?;
            }
            std::fs::write(cluster.dir().join("keys"), list)?;
            let mut cli = tokio::process::Command::new(cluster.programs().causeway());
            cli.arg("--socket").arg(&cluster.node("a-1").listeners.operator_socket).args(["policy", "apply", "--yes"]).arg(&file);
            let began = Instant::now();
            let output = cli.output().await?;
            times.push(began.elapsed().as_secs_f64() * 1e3);
            ensure!(output.status.code() == Some(code), "{}", String::from_utf8_lossy(&output.stderr));
            for node in cluster.nodes().iter().filter(|_| code == 0) {
                TestClient::connect_as(&cluster, &node.name, last.clone()).await?.close().await;
            }
        }
        let worst = times.iter().copied().fold(0.0, f64::max);
        println!("  {:30}{:8.0}{worst:8.0}", format!("{count} {case}"), median(&mut times));
    }
    println!("  elections: {}", term().await? - first_term);
    Ok(())
}

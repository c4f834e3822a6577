//! Measures what maintenance costs a fleet: electing a leader, losing a voter permanently, and draining a node.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use causeway_ops::internals::ready::FleetNode;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::numbered::Pairs;
use futures::future::try_join;
use tokio_util::sync::CancellationToken;

use super::statistics::percentile;
use super::storm::{Crowd, Storm, address};

/// Clients of the node that is drained.
const CLIENTS: usize = 10_000;
/// The number of those clients that receive packets continuously.
const PAIRS: usize = 20;
/// How often the leader is killed.
const LEADERS: usize = 5;
/// `raft.settle_seconds` of the fleet that loses a voter.
const SETTLE: Duration = Duration::from_secs(10);
/// Longer than anything here may take.
const DEADLINE: Duration = Duration::from_secs(180);

/// Measures the cases whose name contains `only`, or all cases. `clients` overrides the number of clients on the
/// drained node.
pub(crate) async fn run(clients: Option<usize>, only: Option<&str>) -> anyhow::Result<()> {
    let is_wanted = |case: &str| only.is_none_or(|only| case.contains(only));
    if is_wanted("leader") {
        leader().await?;
    }
    if is_wanted("voter") {
        voter().await?;
    }
    if is_wanted("drain") {
        drain(clients.unwrap_or(CLIENTS)).await?;
    }
    Ok(())
}

/// Leader and voters, by name, as `node` knows them.
async fn group(cluster: &Cluster, node: &str) -> anyhow::Result<(String, Vec<String>)> {
    let status = cluster.causeway_json(node, &["cluster", "status"]).await?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    Ok((text(&status["leader"]), status["voters"].as_array().into_iter().flatten().map(text).collect()))
}

fn other<'a>(cluster: &'a Cluster, than: &str) -> anyhow::Result<&'a FleetNode> {
    cluster.nodes().iter().find(|node| node.name != than).context("another node")
}

async fn leader() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let mut took = Vec::new();
    for _ in 0..LEADERS {
        let (old, _) = group(&cluster, "a-1").await?;
        let witness = &other(&cluster, &old)?.name;
        cluster.kill(&old).await?;
        let killed = Instant::now();
        wait_for("a new leader", DEADLINE, async || {
            let (new, _) = group(&cluster, witness).await?;
            Ok((!new.is_empty() && new != old).then_some(()))
        })
        .await?;
        took.push(killed.elapsed().as_secs_f64());
        cluster.start_node(&old).await?;
        cluster.wait_healthy(witness, DEADLINE).await?;
    }
    println!("\nupkeep: the leader of three voters is killed, {LEADERS} times");
    println!("  a new one leads after {:.1} s, at most {:.1} s", percentile(&mut took, 50.0), percentile(&mut took, 100.0));
    Ok(())
}

async fn voter() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 2, &[&format!("raft.settle_seconds={}", SETTLE.as_secs())]).await?;
    let (leader, voters) = group(&cluster, "a-1").await?;
    let lost = voters.iter().find(|voter| **voter != leader).context("a voter that does not lead")?;
    cluster.kill(lost).await?;
    let killed = Instant::now();
    wait_for("another voter", DEADLINE, async || {
        let (_, now) = group(&cluster, &leader).await?;
        Ok((now.len() == voters.len() && !now.contains(lost)).then_some(()))
    })
    .await?;
    println!("\nupkeep: one of three voters is lost for good");
    println!(
        "  another one votes after {:.1} s, of which raft.settle_seconds are {}",
        killed.elapsed().as_secs_f64(),
        SETTLE.as_secs()
    );
    Ok(())
}

async fn drain(clients: usize) -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 3, &[]).await?;
    let [drained, one, two] = ["a-1", "a-2", "a-3"].map(|name| cluster.node(name));
    let crowd = Crowd { clients, office: 0, home: address(drained)?, refuges: vec![address(one)?, address(two)?] };
    let mut crowd = Storm::gather(&crowd).await?;
    let (pairs, stop) = (Pairs::connect(&cluster, [("a-2", "a-1"); PAIRS]).await?, CancellationToken::new());
    let drain = async {
        let began = Instant::now();
        cluster.causeway_json("a-1", &["node", "drain", "a-1"]).await?;
        let drained = began.elapsed().as_secs_f64();
        crowd.over().await?;
        stop.cancel();
        anyhow::Ok(drained)
    };
    let (heard, drained) = try_join(pairs.talk(&cluster, Some("a-3"), &stop), drain).await?;
    let all: u32 = heard.iter().map(|heard| heard.sent).sum();
    let lost: usize = heard.iter().map(|heard| heard.lost().len()).sum();
    println!("\nupkeep: a node of three is drained, with {clients} clients");
    println!("  nobody is left after {drained:.1} s; of {all} packets to {PAIRS} of them {lost} are lost");
    Ok(())
}

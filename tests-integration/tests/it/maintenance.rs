//! Nodes that are emptied, serve again and leave, while their clients talk.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{bail, ensure};
use causeway_client::{Trust, load_map};
use causeway_proto::key::NodePublic;
use causeway_rpc::v1::{DrainStage, GetDrainRequest};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::metrics::http_get;
use causeway_tests_integration::numbered::Pairs;
use futures::future::try_join;
use tokio_util::sync::CancellationToken;

use crate::traffic::Traffic;

/// Clients of the node that is drained, each with a peer at another one.
const PAIRS: usize = 8;

/// On a busy machine anything may take this long.
const DEADLINE: Duration = Duration::from_secs(30);

async fn stage(cluster: &Cluster) -> anyhow::Result<DrainStage> {
    let request = GetDrainRequest { node: "a-1".to_owned(), options: None };
    Ok(cluster.operator("a-2").await?.get_drain(request).await?.into_inner().stage())
}

/// Who may be away, as `a-2` says.
async fn away(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let status = cluster.causeway_json("a-2", &["cluster", "status"]).await?;
    let leases = status["maintenance"].as_array().into_iter().flatten();
    Ok(leases.map(|lease| format!("{}: {}", lease["name"], lease["why"]).replace('"', "")).collect())
}

/// Drains `a-1`, with an operator's program that is killed half way.
async fn drain(cluster: &Cluster, clients: &[NodePublic]) -> anyhow::Result<()> {
    let drain = ["node", "drain", "a-1", "--over", "2s", "--why", "leaves the fleet"];
    let mut killed = tokio::process::Command::new(cluster.programs().causeway());
    killed.arg("--socket").arg(&cluster.node("a-2").listeners.operator_socket).args(drain);
    let mut killed = killed.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    wait_for("the drain to begin", DEADLINE, async || Ok((stage(cluster).await? == DrainStage::Draining).then_some(()))).await?;
    killed.kill().await?;
    // Without the capital letter, the fleet would evict the node once it stops.
    let lease = ["a-1: Leaves the fleet"];
    wait_for("the lease", DEADLINE, async || Ok((away(cluster).await? == lease).then_some(()))).await?;

    let refused = cluster.causeway("a-2", &["node", "drain", "a-3"]).await?;
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(refused.status.code() == Some(1) && why.contains("at most one node of a region may be out of service"), "{why}");
    for _ in 0..2 {
        let drained = cluster.causeway_json("a-3", &drain).await?;
        ensure!(drained["stage"] == "drained" && drained["clients"] == 0, "{drained}");
    }
    for client in clients {
        cluster.wait_held(&["a-1", "a-2", "a-3"], *client, "a-2", DEADLINE).await?;
    }
    ensure!(TestClient::connect(cluster, "a-1").await.is_err(), "it takes nobody");
    Ok(())
}

/// What the nodes dropped, and why.
async fn dropped(cluster: &Cluster) -> anyhow::Result<String> {
    let mut all = String::new();
    for node in cluster.nodes() {
        let metrics = http_get(&node.listeners.metrics).await?;
        let dropped = metrics.lines().filter(|line| line.starts_with("causeway_packets_dropped_total") && !line.ends_with(" 0"));
        all.extend(dropped.map(|line| format!("{}: {line}; ", node.name)));
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_drained_serves_again_and_another_leaves_while_clients_talk() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 3, &[]).await?;
    // Only voters pass wishes on.
    cluster.causeway_json("a-1", &["cluster", "voters", "a-1,a-2,a-3"]).await?;
    let pairs = Pairs::connect(&cluster, [("a-2", "a-1"); PAIRS]).await?;
    let (clients, stop) = (pairs.listeners(), CancellationToken::new());
    let drained = async {
        let drained = drain(&cluster, &clients).await;
        stop.cancel();
        drained
    };
    let (heard, ()) = try_join(pairs.talk(&cluster, Some("a-2"), &stop), drained).await?;
    if let Some(heard) = heard.iter().find(|heard| !heard.lost().is_empty()) {
        bail!("of {} {:?} are lost; {}", heard.sent, heard.lost(), dropped(&cluster).await?);
    }

    let serves = cluster.causeway_json("a-3", &["node", "undrain", "a-1"]).await?;
    ensure!(serves["stage"] == "serving", "{serves}");
    let back = wait_for("a-1 to take clients", DEADLINE, async || Ok(TestClient::connect(&cluster, "a-1").await.ok())).await?;
    // Its turn comes when the fleet has seen that the first one is back.
    let leave = ["node", "leave", "a-3", "--wait", "30s"];
    ensure!(cluster.causeway_json("a-2", &leave).await?["already"] == false);
    ensure!(cluster.causeway_json("a-2", &leave).await?["already"] == true);
    ensure!(away(&cluster).await?.is_empty());
    cluster.wait_healthy("a-1", DEADLINE).await?;
    drop(back);
    cluster.finish(&["a-1", "a-2"], &Expected::default().line("evicted")).await
}

/// Packets follow each other so closely that some are under way at each step of a move, from the client and to it.
#[tokio::test(flavor = "multi_thread")]
async fn clients_that_are_sent_back_and_forth_lose_nothing_that_they_send_or_are_sent() -> anyhow::Result<()> {
    const NODES: [&str; 4] = ["a-1", "a-2", "b-1", "b-2"];
    let cluster = Cluster::start(2, 2, &[]).await?;
    let trust = Trust::ca_file(&cluster.ready().ca_file)?;
    let map = load_map(&cluster.ready().derpmap_url, Some(&trust)).await?;
    let traffic = Traffic::roaming(&map, &map.regions.keys().copied().collect::<Vec<_>>(), &trust)?;
    traffic.wait_held(&cluster, &NODES).await?;
    traffic.talk(Duration::from_millis(4));
    for node in ["a-1", "a-2"].repeat(2) {
        cluster.causeway_json(node, &["node", "drain", node, "--without-lease"]).await?;
        cluster.causeway_json(node, &["node", "undrain", node]).await?;
        wait_for("it to take clients", DEADLINE, async || Ok(TestClient::connect(&cluster, node).await.ok())).await?;
    }
    if let Err(lost) = traffic.finish(&[]).await {
        return Err(lost.context(dropped(&cluster).await?));
    }
    cluster.finish(&NODES, &Expected::default()).await
}

//! A node returns its guests to a node that they would rather use.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::proxy::MeshProxies;

const DEADLINE: Duration = Duration::from_secs(60);

/// Dials the fleet's only region as a client that cannot reach `a-1`, and so arrives at `a-2`.
async fn guest(cluster: &Cluster, key: NodePrivate) -> anyhow::Result<TestClient> {
    let mut map: DerpMap = serde_json::from_value(cluster.causeway_json("a-2", &["derpmap"]).await?)?;
    let (id, region) = map.regions.iter_mut().next().context("no region")?;
    region.nodes[0].stun_only = true;
    let id = *id;
    let guest = TestClient::connect_region(cluster, &Arc::new(map), id, key).await?;
    ensure!(guest.node() == "a-2");
    Ok(guest)
}

async fn returned(guest: &mut TestClient) -> anyhow::Result<()> {
    wait_for("the return", DEADLINE, async || Ok(guest.ping().await.err())).await.map(drop)
}

/// Three times as long as a new guest waits.
async fn stays(guest: &mut TestClient) -> anyhow::Result<()> {
    ensure!(guest.packet_within(Duration::from_secs(9)).await?.is_none());
    guest.ping().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_missed_a_working_node_is_returned_and_stays_if_it_comes_back() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[]).await?;
    let mut resident = TestClient::connect(&cluster, "a-2").await?;
    let mut first = guest(&cluster, NodePrivate::generate()).await?;
    returned(&mut first).await?;

    let mut firewalled = guest(&cluster, first.private()).await?;
    stays(&mut firewalled).await?;
    let answer = cluster.causeway("a-1", &["client", "get", &first.key().to_text()]).await?;
    let answer = String::from_utf8(answer.stdout)?;
    ensure!(answer.contains("so it probably cannot reach a-1"), "{answer}");
    returned(&mut guest(&cluster, NodePrivate::generate()).await?).await?;
    resident.ping().await?;
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_stays_while_its_node_is_drained() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[]).await?;
    cluster.causeway_json("a-1", &["node", "drain", "a-1"]).await?;
    let mut guest = guest(&cluster, NodePrivate::generate()).await?;
    stays(&mut guest).await?;
    cluster.causeway_json("a-1", &["node", "undrain", "a-1"]).await?;
    returned(&mut guest).await?;
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_is_returned_to_a_node_that_restarts_without_a_mesh() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[]).await?;
    let proxies = MeshProxies::interpose(&cluster).await?;
    cluster.causeway_json("a-1", &["node", "drain", "a-1"]).await?;
    let mut guest = guest(&cluster, NodePrivate::generate()).await?;
    proxies.cut("a-1", "a-2").await;
    cluster.kill("a-1").await?;
    stays(&mut guest).await?;
    cluster.start_node("a-1").await?;
    returned(&mut guest).await?;
    // It cannot reach the clients of `a-1` from here, so coming back earns it no wait.
    let mut again = self::guest(&cluster, guest.private()).await?;
    for _ in 0..3 {
        returned(&mut again).await?;
        again = self::guest(&cluster, guest.private()).await?;
    }
    TestClient::connect_as(&cluster, "a-1", guest.private()).await?.ping().await?;
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

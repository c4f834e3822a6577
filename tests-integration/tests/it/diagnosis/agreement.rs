//! `trace`, `status`, `client get`, `events` and `presence` agree with the clients, at every node.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_rpc::v1::WatchPresenceRequest;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::proxy::MeshProxies;
use serde_json::Value;
use tokio::time::timeout;

use crate::derpmap::{apply, wait_shown};

const NODES: [&str; 3] = ["a-1", "b-1", "c-1"];

async fn printed(cluster: &Cluster, node: &str, arguments: &[&str]) -> anyhow::Result<String> {
    Ok(String::from_utf8(cluster.causeway(node, arguments).await?.stdout)?)
}

/// Waits until all `nodes` print the same trace, which has all `texts`.
async fn wait_trace(cluster: &Cluster, nodes: &[&str], ends: [NodePublic; 2], texts: &[&str]) -> anyhow::Result<()> {
    let [src, dst] = ends.map(|key| key.to_text());
    let mut traces = Vec::new();
    let waited = wait_for("the trace", DEADLINE, async || {
        traces.clear();
        for node in nodes {
            let output = cluster.causeway(node, &["trace", &src, &dst]).await?;
            ensure!(output.status.success(), "{output:?}");
            traces.push(String::from_utf8(output.stdout)?);
        }
        let is_expected = texts.iter().all(|text| traces[0].contains(text));
        Ok((is_expected && traces.iter().all(|trace| *trace == traces[0])).then_some(()))
    });
    waited.await.with_context(|| format!("expected {texts:?} in\n{}", traces.join("\n")))
}

async fn at_home(cluster: &Cluster, node: &str) -> anyhow::Result<TestClient> {
    let client = TestClient::connect(cluster, node).await?;
    client.sender().note_preferred(true)?;
    Ok(client)
}

/// Dials region b as a client that cannot reach b-1, and so arrives at a-1.
async fn guest_of_a(cluster: &Cluster, map: &DerpMap, key: NodePrivate) -> anyhow::Result<TestClient> {
    let mut map = map.clone();
    let region = map.regions.get_mut(&RegionId(902)).context("region b")?;
    region.nodes.retain(|entry| !entry.name.starts_with("c-1"));
    region.nodes[0].derp_port = 1;
    TestClient::connect_region(cluster, &Arc::new(map), RegionId(902), key).await
}

/// Makes the fleet's map list a-1 as the substitute of region b, and returns it.
async fn cross_list(cluster: &Cluster) -> anyhow::Result<Arc<DerpMap>> {
    apply(cluster, "mode = 'cross-listed'").await?;
    wait_shown(cluster, &["a-1", "b-1"], "901: a-1 b-1@901 | 902: b-1 a-1@902").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_starts_at_the_senders_connection_to_the_receivers_home() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let proxies = MeshProxies::interpose(&cluster).await?;
    let (laptop, nas) = (at_home(&cluster, "a-1").await?, at_home(&cluster, "b-1").await?);
    let ends = [laptop.key(), nas.key()];
    wait_trace(&cluster, &NODES, ends, &["would connect to b-1", "\ndelivered: b-1\n"]).await?;
    let second = TestClient::connect_as(&cluster, "b-1", laptop.private()).await?;
    let connected = ["connection for that region is on b-1", "\ndelivered: b-1\n"];
    wait_trace(&cluster, &NODES, ends, &connected).await?;
    wait_trace(&cluster, &NODES, [nas.key(), laptop.key()], &["answers through b-1", "\ndelivered: b-1\n"]).await?;
    let listed = printed(&cluster, "b-1", &["presence", "ls"]).await?;
    let row = listed.lines().find(|line| line.contains(&laptop.key().to_text())).context("the laptop")?;
    ensure!(row.contains("b-1 (b)") && row.matches("a-1").count() == 2, "{listed}");

    // Other software does not dial the receiver's home.
    let (key, address) = (NodePrivate::generate(), cluster.node("c-1").listeners.derp.parse()?);
    let builder = ClientBuilder::new(key.clone()).app_name("echo").endpoint(Endpoint::at(address, "c-1.causeway.test"));
    let echo = TestClient::connect_by(builder.ca_file(&cluster.ready().ca_file)?, "c-1", key).await?;
    wait_trace(&cluster, &NODES, [echo.key(), nas.key()], &["\ndelivered: c-1 -> b-1\n"]).await?;

    proxies.cut("a-1", "b-1").await;
    cluster.wait_says("a-1", "status", None, "A connection between relays is down").await?;
    wait_trace(&cluster, &NODES, ends, &connected).await?;
    proxies.restore().await;
    cluster.wait_healthy("a-1", DEADLINE).await?;

    laptop.close().await;
    second.close().await;
    wait_trace(&cluster, &NODES, ends, &["not delivered: the sender is not connected to any node\n"]).await?;
    let trace = cluster.causeway_json("c-1", &["trace", &ends[0].to_text(), &ends[1].to_text()]).await?;
    ensure!(trace["delivered"] == false && trace["hops"] == Value::Array(Vec::new()) && trace["start"] != "", "{trace}");
    wait_trace(&cluster, &NODES, [ends[1], ends[0]], &["drop (unknown_dest)", "not delivered: b-1\n"]).await?;
    drop((nas, echo));
    cluster.finish(&NODES, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_serves_without_the_mesh_is_not_taken_for_dead() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let proxies = MeshProxies::interpose(&cluster).await?;
    let map = cross_list(&cluster).await?;
    proxies.cut("a-1", "b-1").await;
    // This also ends the connections to its address from before the proxies.
    cluster.stop("b-1").await?;
    cluster.start_node("b-1").await?;
    for node in ["a-1", "b-1"] {
        let status = cluster.wait_says(node, "status", None, "unknown unknown yes").await?;
        ensure!(
            status.contains("blocked in both directions") && status.contains("A connection between relays is down."),
            "{status}"
        );
        ensure!(
            ["start it", "repair the voters", "evict", "gone permanently"].iter().all(|advice| !status.contains(advice)),
            "{status}"
        );
        ensure!(cluster.causeway(node, &["status"]).await?.status.code() == Some(1));
    }

    let (laptop, phone, mut nas) =
        (at_home(&cluster, "a-1").await?, at_home(&cluster, "b-1").await?, at_home(&cluster, "b-1").await?);
    phone.send(nas.key(), b"without the mesh").await?;
    nas.expect(phone.key(), b"without the mesh").await?;
    wait_trace(&cluster, &["b-1"], [phone.key(), nas.key()], &["\ndelivered: b-1\n"]).await?;
    for ends in [[phone.key(), nas.key()], [laptop.key(), nas.key()]] {
        wait_trace(&cluster, &["a-1"], ends, &["trace incomplete: b-1 is unreachable"]).await?;
    }

    // The laptop reaches region b at b-1, although both are connected to a-1. A guest may be sent back at any time.
    wait_for("the trace to a guest", DEADLINE, async || {
        let guest = guest_of_a(&cluster, &map, NodePrivate::generate()).await?;
        guest.sender().note_preferred(true)?;
        let trace = printed(&cluster, "a-1", &["trace", &laptop.key().to_text(), &guest.key().to_text()]).await?;
        Ok(trace.starts_with("not delivered: the sender reaches the receiver's home, b, at b-1").then_some(()))
    })
    .await?;

    // Only a refused connection shows a pair that the other node is down.
    cluster.kill("b-1").await?;
    drop(proxies);
    let status = cluster.wait_says("a-1", "status", None, "unreachable 0 no").await?;
    ensure!(status.contains("start it"), "{status}");
    wait_trace(&cluster, &["a-1"], [phone.key(), laptop.key()], &["not delivered: the sender is not connected"]).await?;
    drop(laptop);
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn displaced_clients_show_in_every_view() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let map = cross_list(&cluster).await?;
    cluster.causeway_json("a-1", &["node", "drain", "b-1"]).await?;
    let nas = guest_of_a(&cluster, &map, NodePrivate::generate()).await?;
    nas.sender().note_preferred(true)?;
    // Each has a connection for both regions on a-1, and the newer is the active one.
    let nas_to_a = TestClient::connect_as(&cluster, "a-1", nas.private()).await?;
    let key = NodePrivate::generate();
    let laptop_to_b = guest_of_a(&cluster, &map, key.clone()).await?;
    let laptop = TestClient::connect_as(&cluster, "a-1", key).await?;
    laptop.sender().note_preferred(true)?;

    let both = ["a-1", "b-1"];
    let texts = ["home is b, and the sender's connection for that region is on a-1", "\ndelivered: a-1\n"];
    wait_trace(&cluster, &both, [laptop.key(), nas.key()], &texts).await?;
    for node in both {
        let shown = cluster
            .wait_says(node, &format!("client get {}", nas.key().to_text()), None, "a-1 (home) substitute for b-1")
            .await?;
        ensure!(shown.contains("It uses a-1 as a substitute for b-1, because it could not connect to b-1."), "{shown}");
        cluster.wait_says(node, "status", None, "note: 2 clients use `a-1` as a substitute").await?;
        let status = cluster.causeway_json(node, &["status"]).await?;
        ensure!(status["relays"][0]["displaced_clients"] == 2 && status["relays"][1]["displaced_clients"] == 0, "{status}");
        cluster.wait_says(node, "events", None, "a-1 displacement began").await?;
    }

    nas.close().await;
    laptop_to_b.close().await;
    cluster.wait_says("b-1", "events", None, "a-1 displacement ended").await?;
    ensure!(!printed(&cluster, "b-1", &["status"]).await?.contains("substitute"));
    drop((nas_to_a, laptop));
    cluster.finish(&both, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_shows_what_becomes_of_each_claim_of_a_client_on_two_nodes() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, 1, &[]).await?;
    let proxies = MeshProxies::interpose(&cluster).await?;
    for node in ["a-1", "b-1"] {
        proxies.restart(&cluster, node).await?;
    }
    let home = at_home(&cluster, "b-1").await?;
    let other = TestClient::connect_as(&cluster, "a-1", home.private()).await?;
    cluster.wait_says("a-1", "presence count", None, "2 claims, 1 of them home").await?;
    let request = WatchPresenceRequest { key: home.key().as_bytes().to_vec().into(), changes_only: true, ..Default::default() };
    let mut watch = cluster.operator("a-1").await?.watch_presence(request).await?.into_inner();
    let mut next = async || loop {
        let change = timeout(DEADLINE, watch.message()).await??.context("a change")?;
        if change.change != "unseen" {
            return anyhow::Ok(format!("{} {}", change.change, change.home));
        }
    };
    ensure!(next().await? == "synced false");
    proxies.cut("a-1", "b-1").await;
    assert_eq!([next().await?, next().await?], ["owner_lost false", "released true"]);
    proxies.restore().await;
    while next().await? != "claimed true" {}
    drop((home, other));
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

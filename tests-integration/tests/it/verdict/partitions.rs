//! What a fleet delivers and says when its mesh is blocked in one direction, or around one node.

use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::exchange_in_order;

use super::*;
use crate::operator::remote::Running;

async fn interpose(cluster: &Cluster) -> anyhow::Result<MeshProxies> {
    let proxies = MeshProxies::interpose(cluster).await?;
    // This ends the connections from before the proxies.
    for node in cluster.nodes() {
        proxies.restart(cluster, &node.name).await?;
    }
    Ok(proxies)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mesh_that_connects_in_one_direction_carries_both() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[]).await?;
    let proxies = interpose(&cluster).await?;
    for (dialler, target) in [("a-1", "a-2"), ("a-2", "a-1")] {
        proxies.block(dialler, target).await;
        for part in ["the connections that it has dialled", "2 of 2 relays. A connection between relays is down"] {
            cluster.wait_says(dialler, "status", Some(1), part).await?;
        }
        cluster.wait_says(target, "status", Some(1), &format!("`{dialler}`")).await?;
        let (mut near, mut far) = (TestClient::connect(&cluster, dialler).await?, TestClient::connect(&cluster, target).await?);
        cluster.wait_route(dialler, far.key()).await?;
        cluster.wait_route(target, near.key()).await?;
        exchange_in_order(&mut near, &mut far, 200).await?;
        exchange_in_order(&mut far, &mut near, 200).await?;
        cluster.wait_says(dialler, &format!("presence get {}", far.key().to_text()), Some(0), target).await?;
        proxies.restore().await;
        cluster.wait_healthy(dialler, DEADLINE).await?;
    }
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_says_what_it_cannot_see() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &["prober.enabled=false"]).await?;
    let proxies = interpose(&cluster).await?;
    let client = TestClient::connect(&cluster, "b-1").await?;
    let [connected, stranger] =
        [client.key(), NodePrivate::generate().public()].map(|key| format!("presence get {}", key.to_text()));
    cluster.wait_says("a-1", &connected, Some(0), "b-1").await?;
    cluster.wait_says("a-1", &stranger, Some(3), "").await?;
    let mut watch = Command::new(cluster.programs().causeway());
    watch.args(["--socket", &cluster.node("a-1").listeners.operator_socket, "presence", "watch", "-o", "jsonl"]);
    let watch = Running::start(&mut watch)?.until("synced").await?;

    proxies.cut("a-1", "b-1").await;
    proxies.cut("a-1", "c-1").await;
    let watch = watch.until("unseen").await?;
    for query in [&connected, &stranger] {
        cluster.wait_says("a-1", query, Some(4), "cannot see the clients of").await?;
    }
    for listing in ["presence ls", "presence count"] {
        cluster.wait_says("a-1", listing, Some(0), "cannot see the clients of").await?;
    }
    let trace = format!("trace {0} {0}", client.key().to_text());
    cluster.wait_says("a-1", &trace, Some(0), "cannot see the clients of").await?;
    let is_unknown = |node: &NodeSummary| node.verdict() == Verdict::Unknown;
    for other in ["b-1", "c-1"] {
        cluster.wait_member("a-1", other, is_unknown).await?;
    }
    cluster.wait_says("a-1", "node drain a-1 --without-lease", Some(1), "cannot tell whether").await?;

    proxies.restore().await;
    cluster.wait_says("a-1", &stranger, Some(3), "").await?;
    drop((watch, client));
    cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default()).await
}

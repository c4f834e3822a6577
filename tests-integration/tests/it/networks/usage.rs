//! `causeway usage` for DERP. The tests of the other protocols check their own counts.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn usage_is_exact_while_connections_last_and_across_restarts() -> anyhow::Result<()> {
    let networks: [Listed; 2] = [("acme", "", &["laptop, ann", "nas, bob"]), ("home", "", &["@SUM(1), carol", "tv, carol"])];
    let fleet = Fleet::start(3, &networks, &[]).await?;
    let cluster = &fleet.cluster;
    let laptop = fleet.connect("acme/laptop", "a-1").await?;
    let back_up = async || {
        let mut nas = fleet.connect("acme/nas", "b-1").await?;
        cluster.wait_held(&["a-1"], nas.key(), "b-1", DEADLINE).await?;
        for _ in 0..10 {
            fleet.delivers(&laptop, &mut nas, &[4; 1_000]).await?;
        }
        anyhow::Ok(nas)
    };
    let (phone, mut tv) = (fleet.connect("home/@SUM(1)", "c-1").await?, fleet.connect("home/tv", "c-1").await?);
    fleet.delivers(&phone, &mut tv, &[4; 700]).await?;
    let _nas = back_up().await?;
    ensure!(used_by(cluster, "acme", "nas").await? == [0, 10_000]);

    // What a report has shown survives a crash, and a report never passes for complete without a node.
    cluster.kill("b-1").await?;
    let (code, printed, errors) = outcome(&cluster.causeway("a-1", &["usage", "--by=node"]).await?);
    ensure!(code == Some(4) && printed.contains("a-1") && errors.contains("did not answer: b-1"), "{printed}{errors}");
    cluster.start_node("b-1").await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;
    let (_, printed, _) = outcome(&cluster.causeway("a-1", &["presence", "get", "nas"]).await?);
    ensure!(printed.contains("last seen on b-1") && printed.contains("node_crashed"), "{printed}");

    // An orderly stop saves everything.
    back_up().await?.close().await;
    cluster.stop("b-1").await?;
    cluster.start_node("b-1").await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;
    for (by, expected) in [
        ("network", "network,sent_bytes,received_bytes\nacme,20000,20000\nhome,700,700\n"),
        ("user", "network,user,sent_bytes,received_bytes\nacme,ann,20000,0\nacme,bob,0,20000\nhome,carol,700,700\n"),
        ("node", "node,sent_bytes,received_bytes\na-1,20000,0\nb-1,0,20000\nc-1,700,700\n"),
        ("machine", "\nhome,'@SUM(1),carol,derp,"),
    ] {
        let (code, printed, errors) = outcome(&cluster.causeway("a-1", &["usage", "--by", by, "--since=30d", "--csv"]).await?);
        ensure!(code == Some(0) && printed.contains(expected), "by {by}:\n{printed}{errors}");
    }
    let metrics = cluster.metrics("c-1").await?;
    ensure!(metrics.sum("causeway_network_received_bytes_total", &[("network", "home")]) == Some(700.0));
    let past: Value = cluster.causeway_json("a-1", &["usage", "--since=2020-01-01", "--until=2020-01-31"]).await?;
    ensure!(past["rows"] == json!([]), "{past}");
    fleet.cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default()).await
}

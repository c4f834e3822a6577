//! `causeway usage` for DERP. The tests of the other protocols check their own counts.

use causeway_rpc::wire::networks::networks_client::NetworksClient;
use causeway_rpc::wire::networks::{ListLedgersRequest, Report};
use causeway_tests_integration::cluster::channel_to;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn usage_is_exact_while_connections_last_and_across_restarts() -> anyhow::Result<()> {
    let networks: [Listed; 2] = [("acme", "", &["laptop, ann", "nas, bob"]), ("home", "", &["@SUM(1), carol", "=tv, carol"])];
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
    let (phone, mut tv) = (fleet.connect("home/@SUM(1)", "c-1").await?, fleet.connect("home/=tv", "c-1").await?);
    fleet.delivers(&phone, &mut tv, &[4; 700]).await?;
    let _nas = back_up().await?;
    ensure!(used_by(cluster, "acme", "nas").await? == [0, 10_000]);

    // What a report has shown survives a crash, and a report never passes for complete without a node.
    cluster.kill("b-1").await?;
    let (code, printed, errors) = outcome(&cluster.causeway("a-1", &["usage", "--by=node"]).await?);
    ensure!(code == Some(4) && printed.contains("a-1") && errors.contains("did not answer: b-1"), "{printed}{errors}");
    ensure!(cluster.causeway("a-1", &["usage", "--accept-loss"]).await?.status.code() == Some(4));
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
        ("machine", "\nhome,'=tv,carol,derp,"),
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

#[tokio::test(flavor = "multi_thread")]
async fn usage_and_budget_outlast_their_node_and_a_loss_is_reported() -> anyhow::Result<()> {
    let fleet = Fleet::start(3, &[("acme", "", &["laptop, ann", "nas, bob"])], &[]).await?;
    let cluster = &fleet.cluster;
    let (laptop, mut nas) = (fleet.connect("acme/laptop", "c-1").await?, fleet.connect("acme/nas", "c-1").await?);
    for _ in 0..40 {
        fleet.delivers(&laptop, &mut nas, &[4; 50_000]).await?;
    }
    let replace = async || {
        let (code, _, warnings) = outcome(&cluster.causeway("a-1", &["node", "leave", "c-1"]).await?);
        ensure!(code == Some(0), "{warnings}");
        // It may have exited already.
        drop(cluster.kill("c-1").await);
        std::fs::remove_dir_all(cluster.node_dir("c-1").join("data"))?;
        cluster.start_node("c-1").await?;
        cluster.wait_members("a-1", &["a-1", "b-1", "c-1"]).await?;
        cluster.wait_healthy("a-1", DEADLINE).await?;
        let inherited = async || Ok(budget_of(cluster, "c-1").await?["inherited_bytes"].as_u64().filter(|bytes| *bytes > 0));
        let inherited = wait_for("the budget", DEADLINE, inherited).await?;
        ensure!((2_000_000..4_000_000).contains(&inherited), "{inherited}");
        let (code, printed, errors) = outcome(&cluster.causeway("b-1", &["usage", "--by=node", "--csv"]).await?);
        ensure!(printed == "node,sent_bytes,received_bytes\nc-1,2000000,2000000\n", "{printed}{errors}");
        Ok((code, warnings + &errors))
    };
    let (code, errors) = replace().await?;
    ensure!(code == Some(0) && !errors.contains("usage"), "{errors}");
    let (_, printed, _) = outcome(&cluster.causeway("a-1", &["presence", "get", "nas"]).await?);
    ensure!(printed.contains("last seen on c-1"), "{printed}");

    // The successor is lost without a handover. Its peers take up to a second to record that it has run.
    let mut ledgers = NetworksClient::new(channel_to(cluster.node("a-1").listeners.operator_socket.as_ref()).await?);
    wait_for("the record of the successor", DEADLINE, async || {
        let report = Report::receive(ledgers.list_ledgers(ListLedgersRequest {}).await?.into_inner()).await?;
        Ok((report.holdings.iter().filter(|held| held.members.len() == 4).count() >= 2).then_some(()))
    })
    .await?;
    cluster.kill("c-1").await?;
    cluster.wait_member("a-1", "c-1", |member| member.fenced).await?;
    let (code, errors) = replace().await?;
    ensure!(code == Some(4) && errors.contains("no other node has") && errors.contains("are missing: c-1"), "{errors}");
    let (code, printed, errors) = outcome(&cluster.causeway("a-1", &["usage", "--csv", "--accept-loss"]).await?);
    ensure!(code == Some(0) && printed.contains("2000000") && errors.contains("are missing: c-1"), "{printed}{errors}");
    cluster.causeway_json("a-1", &["usage", "--since=2020-01-01", "--until=2020-01-31"]).await?;
    fleet.cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default().line("evicted")).await
}

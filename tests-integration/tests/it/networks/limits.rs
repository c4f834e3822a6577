//! The limits of a network, and a node's egress budget.

use super::*;

/// Waits until the last Health frame of `client` contains `text`, or is empty for `None`.
async fn wait_health(client: &mut TestClient, text: Option<&str>) -> anyhow::Result<()> {
    wait_for(&format!("the Health frame {text:?}"), DEADLINE, async || {
        client.ping().await?;
        Ok(client.health().last().filter(|last| text.map_or(last.is_empty(), |text| last.contains(text))).map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_networks_limits_do_not_affect_the_others() -> anyhow::Result<()> {
    let limits = ", connections = 2, rate_bits_per_second = 80000";
    let fleet = Fleet::start(1, &[("acme", "", &["laptop", "nas"]), ("free", limits, &["one", "two", "three"])], &[]).await?;
    let (one, mut two) = (fleet.connect("free/one", "a-1").await?, fleet.connect("free/two", "a-1").await?);
    ensure!(fleet.connect("free/three", "a-1").await.is_err(), "the network has three connections");
    let (laptop, mut nas) = (fleet.connect("acme/laptop", "a-1").await?, fleet.connect("acme/nas", "a-1").await?);

    // At its rate, this takes the limited network 100 s.
    let flood = async {
        for _ in 0..1_000 {
            one.send(two.key(), &[4; 1_000]).await?;
        }
        std::future::pending().await
    };
    let unlimited = async {
        for _ in 0..1_000 {
            laptop.send(nas.key(), &[4; 1_000]).await?;
            nas.packet().await?;
        }
        anyhow::Ok(())
    };
    tokio::select! { ended = flood => ended, ended = unlimited => ended }?;
    two.packet().await?;
    let [sent, _] = used_by(&fleet.cluster, "free", "one").await?;
    ensure!(sent < 700_000, "{sent} bytes");

    two.close().await;
    wait_for("room in the network", DEADLINE, async || Ok(fleet.connect("free/three", "a-1").await.ok())).await?;
    let refused = fleet.cluster.metrics("a-1").await?.sum("causeway_network_connections_refused_total", &[("network", "free")]);
    ensure!(refused >= Some(1.0), "{refused:?}");
    fleet.cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_budget_warns_and_then_throttles_data_without_quorum() -> anyhow::Result<()> {
    let sets = ["limits.egress_bytes_per_month=10000000", "limits.egress_throttle_bits_per_second=80000"];
    let fleet = Fleet::start(2, &[("acme", "", &["laptop", "nas"])], &sets).await?;
    let cluster = &fleet.cluster;
    let (laptop, mut nas) = (fleet.connect("acme/laptop", "a-1").await?, fleet.connect("acme/nas", "a-1").await?);
    for _ in 0..160 {
        fleet.delivers(&laptop, &mut nas, &[4; 50_000]).await?;
    }
    let budget = &cluster.causeway_json("b-1", &["budget"]).await?["nodes"][0];
    ensure!(budget["state"] == "warning" && budget["used_bytes"].as_u64() > Some(8_000_000), "{budget}");
    ensure!(budget["forecast_bytes"].as_u64() >= Some(8_000_000), "{budget}");
    wait_for("the warning", DEADLINE, async || {
        let (_, status, _) = outcome(&cluster.causeway("b-1", &["cluster", "status"]).await?);
        Ok((status.contains("80 % of the monthly egress budget") && status.contains("[egress_budget_low]")).then_some(()))
    })
    .await?;

    cluster.kill("b-1").await?;
    for _ in 0..40 {
        laptop.send(nas.key(), &[4; 50_000]).await?;
        // Unlike the packet, this passes the throttle.
        laptop.send(nas.key(), &disco()).await?;
        while nas.packet().await?.1 != disco() {}
    }
    wait_health(&mut nas, Some("spent its monthly traffic budget")).await?;

    // It stays spent after a restart.
    drop((laptop, nas));
    cluster.stop("a-1").await?;
    cluster.start_node("a-1").await?;
    let connect = async |index: usize| TestClient::connect_as(cluster, "a-1", fleet.keys[index].1.clone()).await;
    let (laptop, mut nas) = (connect(0).await?, connect(1).await?);
    wait_health(&mut nas, Some("spent its monthly traffic budget")).await?;
    let handshake = [&[1, 0, 0, 0][..], &[0; 144]].concat();
    let (mut data, mut exempt) = (0, 0);
    for _ in 0..50 {
        for payload in [&[4; 20_000][..], &disco(), &handshake] {
            laptop.send(nas.key(), payload).await?;
        }
    }
    while exempt < 100 {
        *if nas.packet().await?.1.len() == 20_000 { &mut data } else { &mut exempt } += 1;
    }
    ensure!((1..25).contains(&data), "{data} of 50 data packets arrived");

    cluster.start_node("b-1").await?;
    fleet.cluster.finish(&["a-1", "b-1"], &Expected::default().line("monthly egress budget")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spent_node_sends_clients_away_only_while_its_region_has_budget() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[]).await?;
    let set_budget = async |node: &str, bytes: u64| {
        let file = cluster.node_dir(node).join("node.toml");
        let config = std::fs::read_to_string(&file)?;
        let rest = config.split("\n[limits]").next().unwrap_or_default();
        std::fs::write(&file, format!("{rest}\n[limits]\negress_bytes_per_month = {bytes}\n"))?;
        cluster.causeway_json(node, &["node", "reload"]).await
    };
    let accepted = async || wait_for("a login", DEADLINE, async || Ok(TestClient::connect(&cluster, "a-1").await.ok())).await;
    let sent_away = async |client: &mut TestClient| {
        wait_for("the disconnect", DEADLINE, async || Ok(client.ping().await.err())).await?;
        ensure!(TestClient::connect(&cluster, "a-1").await.is_err(), "the spent node accepts clients");
        Ok(())
    };
    let mut client = accepted().await?;
    set_budget("a-1", 1).await?;
    sent_away(&mut client).await?;
    ensure!(client.health().is_empty(), "it was throttled first");
    cluster.wait_healthy("a-2", DEADLINE).await?;

    set_budget("a-1", 1 << 40).await?;
    let mut client = accepted().await?;
    set_budget("a-1", 1).await?;
    sent_away(&mut client).await?;

    set_budget("a-2", 1).await?;
    wait_health(&mut accepted().await?, Some("spent its monthly traffic budget")).await?;
    cluster.finish(&["a-1", "a-2"], &Expected::default().line("monthly egress budget")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spent_node_behind_its_own_proxy_keeps_its_clients() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[r#"http.trusted_proxies=["192.0.2.0/24"]"#]).await?;
    let mut client = TestClient::connect(&cluster, "a-1").await?;
    let file = cluster.node_dir("a-1").join("node.toml");
    std::fs::write(&file, std::fs::read_to_string(&file)? + "\n[limits]\negress_bytes_per_month = 1\n")?;
    cluster.causeway_json("a-1", &["node", "reload"]).await?;
    wait_health(&mut client, Some("spent its monthly traffic budget")).await?;
    TestClient::connect(&cluster, "a-1").await?.ping().await?;
    cluster.finish(&["a-1", "a-2"], &Expected::default().line("monthly egress budget")).await
}

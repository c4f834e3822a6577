//! Clients are sent away only if the map that they hold has another node.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::{Endpoint, Trust, load_map, token};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::key::NodePrivate;
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use causeway_rpc::wire::tokens::{Answer, ControlServer, Delivery, GetMap, MapReport, Request, request};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use prost::Message;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

const DEADLINE: Duration = Duration::from_secs(60);

/// One region, in which `a-2` votes. The tests report as its link would.
struct Fleet {
    cluster: Cluster,
    ticket: Ticket,
    map: DerpMap,
    /// From before `a-2` joined.
    old_map: DerpMap,
}

impl Fleet {
    async fn start() -> anyhow::Result<Self> {
        Self::linking("default", &[]).await
    }

    async fn linking(network: &str, sets: &[&str]) -> anyhow::Result<Self> {
        let cluster = Cluster::start(1, 2, sets).await?;
        cluster.causeway_json("a-1", &["cluster", "voters", "a-2"]).await?;
        cluster.wait_healthy("a-2", DEADLINE).await?;
        let created = cluster.causeway_json("a-2", &["token", "link", "--network", network]).await?;
        let ticket = Ticket::parse(Kind::Link, created["token"].as_str().context("no token")?)?;
        cluster.wait_agreed().await?;
        let trust = Trust::ca_file(&cluster.ready().ca_file)?;
        let map = load_map(&cluster.ready().derpmap_url, Some(&trust)).await?;
        let mut old_map = map.clone();
        for region in old_map.regions.values_mut() {
            region.nodes.retain(|node| node.name == "a-1");
        }
        Ok(Self { cluster, ticket, map, old_map })
    }

    async fn report(&self, server: ControlServer, written: &DerpMap, served: Option<&DerpMap>) -> anyhow::Result<()> {
        let delivery = match served {
            None => Delivery::Unknown,
            Some(served) if served == written => Delivery::Current,
            Some(_) => Delivery::Behind,
        };
        let report = MapReport {
            server: server.into(),
            interval_ms: 30_000,
            written: serde_json::to_vec(written)?.into(),
            delivery: delivery.into(),
            served: served.map(serde_json::to_vec).transpose()?.unwrap_or_default().into(),
            ..MapReport::default()
        };
        let endpoint = Endpoint::at(self.cluster.node("a-1").listeners.derp.parse()?, "a-1.causeway.test");
        let mut session = token::connect(&endpoint, self.ticket.secret()).await?;
        session
            .send(&Request { kind: Some(request::Kind::GetMap(GetMap { report: Some(report), host: None })) }.encode_to_vec())
            .await?;
        let answer = Answer::decode(&session.receive().await?[..])?;
        ensure!(answer.error.is_empty(), "{}", answer.error);
        Ok(())
    }

    async fn run(&self, line: &str, code: i32, part: &str) -> anyhow::Result<()> {
        let output = self.cluster.causeway("a-2", &line.split(' ').collect::<Vec<_>>()).await?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.code() == Some(code) && printed.contains(part), "{line}: {}: {printed}", output.status);
        Ok(())
    }

    /// Starts `node leave a-1`, and waits until it prints `part`.
    async fn start_leave(&self, part: &str) -> anyhow::Result<Child> {
        let log = tempfile::NamedTempFile::new()?;
        let mut command = Command::new(self.cluster.programs().causeway());
        command.arg("--socket").arg(&self.cluster.node("a-2").listeners.operator_socket).args(["node", "leave", "a-1"]);
        let child = command.stdout(std::process::Stdio::null()).stderr(log.reopen()?).kill_on_drop(true).spawn()?;
        wait_for(part, DEADLINE, async || Ok(std::fs::read_to_string(&log)?.contains(part).then_some(()))).await?;
        Ok(child)
    }

    async fn client(&self) -> anyhow::Result<TestClient> {
        wait_for("a login at a-1", DEADLINE, async || Ok(TestClient::connect(&self.cluster, "a-1").await.ok())).await
    }

    async fn set_limit(&self, setting: &str) -> anyhow::Result<()> {
        let file = self.cluster.node_dir("a-1").join("node.toml");
        std::fs::write(&file, format!("{}\n[limits]\n{setting}\n", std::fs::read_to_string(&file)?))?;
        self.cluster.causeway_json("a-1", &["node", "reload"]).await.map(drop)
    }

    async fn finish(self) -> anyhow::Result<()> {
        let expected = Expected::default().line("evicted").line("its clients need it").line("egress budget").line("is full");
        self.cluster.finish(&["a-2"], &expected).await
    }
}

async fn disconnected(client: &mut TestClient) -> anyhow::Result<()> {
    wait_for("the disconnect", DEADLINE, async || Ok(client.ping().await.err())).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_in_the_served_map_is_removed_only_by_force() -> anyhow::Result<()> {
    let fleet = Fleet::start().await?;
    fleet.report(ControlServer::Headscale, &fleet.map, Some(&fleet.old_map)).await?;
    let mut client = fleet.client().await?;
    for line in ["node leave a-1", "node leave a-1 --ends --wait 10m", "node evict a-1"] {
        fleet.run(line, 1, "restart Headscale").await?;
    }
    client.ping().await?;
    for line in ["node drain a-1", "node leave a-1 --successor"] {
        fleet.run(line, 0, "know no other relay").await?;
        fleet.run("node undrain a-1", 0, "").await?;
        client = fleet.client().await?;
    }
    fleet.run("node leave a-1 --force", 0, "has left").await?;
    disconnected(&mut client).await?;
    fleet.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_decides_only_for_its_own_network() -> anyhow::Result<()> {
    let lists = tempfile::tempdir()?;
    let [linked, other] = [NodePrivate::generate(), NodePrivate::generate()];
    let network = |name: &str, key: &NodePrivate| {
        let file = lists.path().join(name);
        std::fs::write(&file, key.public().to_text())?;
        anyhow::Ok(format!("{{ name = '{name}', allow_file = '{}' }}", file.display()))
    };
    let networks = format!("admission.networks=[{}, {}]", network("linked", &linked)?, network("other", &other)?);
    let fleet = Fleet::linking("linked", &[&networks]).await?;
    fleet.report(ControlServer::Headscale, &fleet.map, Some(&fleet.old_map)).await?;
    let linked = TestClient::connect_as(&fleet.cluster, "a-1", linked).await?;
    let _other = TestClient::connect_as(&fleet.cluster, "a-1", other).await?;
    fleet.run("node leave a-1", 1, "clients of network linked").await?;
    linked.close().await;
    wait_for("the removal", DEADLINE, async || Ok(fleet.run("node leave a-1", 0, "has left").await.ok())).await?;
    fleet.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_waits_for_a_link_to_learn_another_node_and_to_deliver_it() -> anyhow::Result<()> {
    let fleet = Fleet::start().await?;
    fleet.report(ControlServer::ManagedHeadscale, &fleet.old_map, Some(&fleet.old_map)).await?;
    fleet.start_leave("the link of network default knows no other node").await?.kill().await?;
    let mut client = fleet.client().await?;
    let mut leave = fleet.start_leave("until its clients have the new DERP map").await?;
    client.ping().await?;
    fleet.report(ControlServer::ManagedHeadscale, &fleet.map, Some(&fleet.map)).await?;
    ensure!(leave.wait().await?.success());
    fleet.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_evidence_leave_tries_once_and_the_node_undoes_it() -> anyhow::Result<()> {
    let fleet = Fleet::start().await?;
    fleet.report(ControlServer::Headscale, &fleet.map, None).await?;
    let mut client = fleet.client().await?;
    fleet.start_leave("may know no other relay").await?.kill().await?;
    disconnected(&mut client).await?;
    let mut client = fleet.client().await?;
    fleet.run("node leave a-1 --ends --unreachable continue", 1, "reached no other relay").await?;
    client.ping().await?;

    let mut leave = fleet.start_leave("may know no other relay").await?;
    disconnected(&mut client).await?;
    let _moved = TestClient::connect_as(&fleet.cluster, "a-2", client.private()).await?;
    ensure!(leave.wait().await?.success());
    fleet.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spent_node_keeps_its_clients_until_one_logs_in_elsewhere() -> anyhow::Result<()> {
    let fleet = Fleet::start().await?;
    fleet.report(ControlServer::Headscale, &fleet.map, None).await?;
    let mut client = fleet.client().await?;
    fleet.set_limit("egress_bytes_per_month = 1").await?;
    wait_for("the throttle", DEADLINE, async || {
        client.ping().await?;
        Ok(client.health().last().cloned())
    })
    .await?;
    let elsewhere = TestClient::connect(&fleet.cluster, "a-2").await?;
    disconnected(&mut client).await?;
    elsewhere.close().await;
    fleet.client().await?;
    fleet.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_that_is_the_only_known_one_uses_every_slot() -> anyhow::Result<()> {
    let fleet = Fleet::start().await?;
    fleet.report(ControlServer::Headscale, &fleet.map, Some(&fleet.old_map)).await?;
    let mut clients = Vec::new();
    for _ in 0..40 {
        clients.push(fleet.client().await?);
    }
    fleet.set_limit("connections = 40").await?;
    // The last slots are reserved for other addresses, so a login from this one would fail.
    let dial = async || TcpStream::connect(&fleet.cluster.node("a-1").listeners.derp).await;
    wait_for("the withdrawal", DEADLINE, async || Ok(dial().await.err())).await?;
    clients.remove(0).close().await;
    wait_for("the listener", DEADLINE, async || Ok(dial().await.ok())).await?;
    fleet.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_was_changed_by_hand_is_kept_only_if_a_link_reports_it() -> anyhow::Result<()> {
    let fleet = Fleet::start().await?;
    let cluster = &fleet.cluster;
    fleet.report(ControlServer::Headscale, &fleet.map, Some(&fleet.map)).await?;
    let reported: SocketAddrV4 = cluster.node("a-1").listeners.derp.parse()?;
    let unreported = causeway_tests_integration::ports::spare(*reported.ip())?;
    // At its first start the node had a random port, which it does not remember.
    for listen in [reported.into(), unreported, causeway_tests_integration::ports::spare(*reported.ip())?] {
        cluster.stop("a-1").await?;
        cluster.reconfigure("a-1", &[&format!("derp.listen={listen}")])?;
        cluster.start_node("a-1").await?;
        fleet.client().await?.ping().await?;
    }
    std::net::TcpListener::bind(unreported)?;
    fleet.report(ControlServer::Headscale, &DerpMap::default(), None).await?;
    // That map has no relay, which fails `status`.
    wait_for("the notice", DEADLINE, async || Ok(fleet.run("status", 1, "for up to 2 more minutes").await.ok())).await?;
    cluster.wait_healthy("a-2", DEADLINE).await?;
    fleet
        .cluster
        .finish(&["a-1", "a-2"], &Expected::default().line("previous_entry").line("map_behind").line("map_without_relay"))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_previous_entry_counts_as_a_substitute_while_it_is_served() -> anyhow::Result<()> {
    let fleet = Fleet::start().await?;
    let cluster = &fleet.cluster;
    let restart_on_new_port = async || {
        let listen = causeway_tests_integration::ports::spare(*cluster.node("a-2").listeners.derp.parse::<SocketAddrV4>()?.ip())?;
        cluster.stop("a-2").await?;
        cluster.reconfigure("a-2", &[&format!("derp.listen={listen}")])?;
        let _lock = crate::previous_entries::confirm_port_change(&cluster.node_dir("a-2").join("data"))?;
        cluster.start_node("a-2").await?;
        cluster.wait_healthy("a-2", DEADLINE).await?;
        anyhow::Ok(serde_json::from_value::<DerpMap>(cluster.causeway_json("a-2", &["derpmap"]).await?)?)
    };
    let until_status = async |part: &str| wait_for(part, DEADLINE, async || Ok(fleet.run("status", 0, part).await.ok())).await;
    let previous = restart_on_new_port().await?;
    let current = restart_on_new_port().await?;
    until_status("for up to 24 more hours").await?;
    fleet.report(ControlServer::Headscale, &current, Some(&current)).await?;
    wait_for("the warning to end", DEADLINE, async || Ok(fleet.run("status", 0, "former address").await.err())).await?;
    fleet.report(ControlServer::Headscale, &current, Some(&previous)).await?;
    until_status("until clients have the new one").await?;
    let _client = fleet.client().await?;
    fleet.run("node leave a-1", 0, "has left").await?;
    fleet.cluster.finish(&["a-2"], &Expected::default().line("previous_entry_served").line("evicted")).await
}

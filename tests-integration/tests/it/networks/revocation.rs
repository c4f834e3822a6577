//! Machines that a real Headscale has deleted or expired, with the default timers of the link and of the nodes.

use std::time::{Duration, Instant};

use causeway_test_support::fixture;
use causeway_tests_integration::netns::{self, Network};
use causeway_tests_integration::programs::Programs;

use super::headscale::Headscale;
use super::*;
use crate::diagnosis::wait_for_answer;

const PORT: u16 = 8081;
const NODES: [&str; 2] = ["a-1", "b-1"];
const MINUTE: Duration = Duration::from_secs(60);

async fn connect_everywhere(cluster: &Cluster, key: &NodePrivate) -> anyhow::Result<Vec<TestClient>> {
    futures::future::try_join_all(NODES.map(|node| TestClient::connect_as(cluster, node, key.clone()))).await
}

async fn is_refused_everywhere(cluster: &Cluster, key: &NodePrivate) -> anyhow::Result<()> {
    for node in NODES {
        ensure!(TestClient::connect_as(cluster, node, key.clone()).await.is_err(), "{node} admits the key");
    }
    Ok(())
}

async fn disconnected(what: &str, clients: Vec<TestClient>) -> anyhow::Result<()> {
    let started = Instant::now();
    for mut client in clients {
        let left = MINUTE.saturating_sub(started.elapsed());
        ensure!(client.packet_within(left).await.is_err(), "{what}: still connected to {}", client.node());
    }
    println!("{what}: disconnected after {:.1?}", started.elapsed());
    Ok(())
}

async fn admitted(what: &str, cluster: &Cluster, key: &NodePrivate) -> anyhow::Result<Vec<TestClient>> {
    let started = Instant::now();
    let clients = wait_for(what, MINUTE, async || Ok(connect_everywhere(cluster, key).await.ok())).await?;
    println!("{what}: admitted after {:.1?}", started.elapsed());
    Ok(clients)
}

#[test]
fn deleted_and_expired_machines_stop_relaying_within_a_minute() -> anyhow::Result<()> {
    let [Some(_), Some(_), Some(_)] = ["headscale", "tailscaled", "tailscale"].map(fixture) else { return Ok(()) };
    if !netns::is_available() {
        return Ok(());
    }
    Programs::get()?;
    let mut network = Network::new(1)?;
    let host = network.client()?;
    network.hub().run_within(Duration::from_secs(400), async || {
        let arguments = ["--regions=2", "--nodes-per-region=1", &format!("--bind={}", netns::address(1))];
        let cluster = Cluster::start_with(&arguments.map(str::to_owned)).await?;
        let mut headscale = Headscale::start(&cluster, ("default", PORT), "30s").await?;
        let policy = cluster.dir().join("policy.toml");
        std::fs::write(
            &policy,
            format!("[admission]\nsources = ['verify_url']\nverify_url = 'http://127.0.0.1:{PORT}/verify'\n"),
        )?;
        cluster.causeway_json("a-1", &["policy", "apply", &policy.display().to_string()]).await?;

        // A stock client leaves by itself, so ours logs in with the machines' keys.
        let phone = headscale.join(&cluster, &host, "phone").await?.node_key()?;
        let stolen = headscale.join(&cluster, &host, "stolen").await?.node_key()?;
        let nas = headscale.join(&cluster, &host, "nas").await?.node_key()?;
        let mut bystanders = connect_everywhere(&cluster, &nas).await?;

        let clients = connect_everywhere(&cluster, &phone).await?;
        headscale.server.run("nodes expire --identifier=1")?;
        disconnected("expiry", clients).await?;
        is_refused_everywhere(&cluster, &phone).await?;
        wait_for_answer(&cluster, "phone", "expired", "expired in Headscale").await?;
        let refusals = cluster.causeway_json("a-1", &["client", "refusals"]).await?;
        ensure!(refusals.to_string().contains(r#""reason":"expired""#), "{refusals}");
        headscale.server.run("nodes expire --identifier=1 --disable")?;
        drop(admitted("renewal", &cluster, &phone).await?);

        let clients = connect_everywhere(&cluster, &stolen).await?;
        headscale.server.run("nodes delete --identifier=2 --force")?;
        disconnected("deletion", clients).await?;
        is_refused_everywhere(&cluster, &stolen).await?;
        wait_for_answer(&cluster, &stolen.public().to_text(), "refused", "denies the key").await?;

        // A restart does not readmit an expired machine, and a dead link does not lock out a renewed one.
        let clients = connect_everywhere(&cluster, &phone).await?;
        headscale.server.run("nodes expire --identifier=1")?;
        disconnected("second expiry", clients).await?;
        headscale.sync.kill().await?;
        cluster.kill("b-1").await?;
        cluster.start_node("b-1").await?;
        is_refused_everywhere(&cluster, &phone).await?;
        headscale.server.run("nodes expire --identifier=1 --disable")?;
        drop(admitted("renewal without a link", &cluster, &phone).await?);

        // An outage revives no deleted machine, and disconnects no other.
        drop(headscale);
        is_refused_everywhere(&cluster, &stolen).await?;
        connect_everywhere(&cluster, &phone).await?;
        bystanders[0].ping().await?;
        cluster.finish(&NODES, &Expected::default().line("admission_unavailable")).await
    })
}

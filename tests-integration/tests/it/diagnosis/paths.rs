//! Each cause of slowness, with a real impaired link or limit.

use causeway_tests_integration::netns::{self, Host, Network, UPLINK, address};
use causeway_tests_integration::programs::{Programs, output_of};
use causeway_tests_integration::wire::Wire;

use super::*;

/// Runs `test` on a host that `wire`, or else a plain veth pair, connects to the node's.
fn across(wire: Option<Wire>, test: impl AsyncFnOnce(&Cluster, [&Host; 2]) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    Programs::get()?;
    let mut network = Network::new(1)?;
    let (host, _wire) = match wire {
        Some(wire) => wire.lay(&mut network, "reno", "reno").map(|(host, wire)| (host, Some(wire)))?,
        None => (network.client()?, None),
    };
    network.hub().run(async || {
        let arguments = ["--regions=1", "--nodes-per-region=1", &format!("--bind={}", address(1))].map(str::to_owned);
        let cluster = Cluster::start_with(&arguments).await?;
        host.run(async || test(&cluster, [network.hub(), &host]).await)?;
        cluster.finish(&["a-1"], &Expected::default()).await
    })
}

fn tc(host: &Host, arguments: &str) -> anyhow::Result<()> {
    output_of(host.command("tc").args(arguments.split(' '))).map(drop)
}

fn narrow(host: &Host, device: &str) -> anyhow::Result<()> {
    tc(host, &format!("qdisc add dev {device} root tbf rate 2mbit burst 8k latency 400ms"))
}

fn idle_client_gets(wire: Wire, cause: &str, text: &str) -> anyhow::Result<()> {
    across(Some(wire), async |cluster, _| {
        let mut client = TestClient::connect_despite_loss(cluster, "a-1").await?;
        let key = client.key().to_text();
        during(listen(&mut client), wait_for_answer(cluster, &key, cause, text)).await
    })
}

#[test]
fn distance_is_named_but_an_ordinary_one_is_not() -> anyhow::Result<()> {
    idle_client_gets(Wire { round_trip_ms: 200, ..Wire::default() }, "distance", "far from its relay a-1: a round trip takes 2")?;
    idle_client_gets(Wire { round_trip_ms: 40, ..Wire::default() }, "none", "nothing that slows it")
}

#[test]
fn loss_is_named() -> anyhow::Result<()> {
    idle_client_gets(Wire { round_trip_ms: 20, loss_ppm: 50_000, ..Wire::default() }, "loss", "% of the packets")
}

#[test]
fn loss_that_other_addresses_share_is_the_nodes() -> anyhow::Result<()> {
    across(Some(Wire { round_trip_ms: 20, loss_ppm: 50_000, ..Wire::default() }), async |cluster, [_, host]| {
        let mut phone = TestClient::connect_despite_loss(cluster, "a-1").await?;
        let key = phone.key().to_text();
        host.ip(&format!("addr add 10.90.1.3/24 dev {UPLINK}"))?;
        host.ip(&format!("route replace 10.90.0.0/24 dev {UPLINK} src 10.90.1.3"))?;
        let mut other = TestClient::connect_despite_loss(cluster, "a-1").await?;
        let answer = wait_for_answer(cluster, &key, "node_loss", "The network of a-1 probably loses packets");
        during(listen(&mut phone), during(listen(&mut other), answer)).await
    })
}

#[test]
fn a_full_uplink_is_named_only_while_it_is_full() -> anyhow::Result<()> {
    across(None, async |cluster, [_, host]| {
        let mut phone = TestClient::connect(cluster, "a-1").await?;
        let mut nas = TestClient::connect(cluster, "a-1").await?;
        let key = phone.key().to_text();
        narrow(host, UPLINK)?;
        let test = async {
            wait_for_answer(cluster, &key, "uplink", "Its own uplink is probably full").await?;
            tc(host, &format!("qdisc del dev {UPLINK} root"))?;
            wait_for_answer(cluster, &key, "none", "").await
        };
        during(transfer(&mut phone, nas.key()), during(listen(&mut nas), test)).await
    })
}

#[test]
fn a_queue_that_other_addresses_share_is_the_nodes() -> anyhow::Result<()> {
    across(None, async |cluster, [hub, host]| {
        let mut phone = TestClient::connect(cluster, "a-1").await?;
        let mut nas = TestClient::connect(cluster, "a-1").await?;
        let key = phone.key().to_text();
        host.ip(&format!("addr add 10.90.1.3/24 dev {UPLINK}"))?;
        host.ip(&format!("route replace 10.90.0.0/24 dev {UPLINK} src 10.90.1.3"))?;
        let mut other = TestClient::connect(cluster, "a-1").await?;
        narrow(hub, "client1")?;
        let test = async {
            during(listen(&mut other), wait_for_answer(cluster, &key, "node_uplink", "The uplink of a-1")).await?;
            other.close().await;
            wait_for_answer(cluster, &key, "downlink", "Its downlink or the uplink of a-1").await
        };
        during(transfer(&mut nas, phone.key()), during(listen(&mut phone), test)).await
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_or_the_budget_is_named_once_it_is_reached() -> anyhow::Result<()> {
    for (set, cause, text) in [
        ("limits.key_rate_bits_per_second=800000", "limit", "`limits.key_rate_bits_per_second`"),
        ("limits.client_rate_bytes_per_second=100000", "limit", "`limits.client_rate_bytes_per_second`"),
        ("admission.rate_bits_per_second=800000", "limit", "`default` has reached its rate limit of 0.80 Mbit/s"),
        ("limits.egress_bytes_per_month=1000000", "budget", "a-1 has spent"),
    ] {
        let cluster = Cluster::start(1, 1, &[set, "limits.key_burst_bytes=131072"]).await?;
        let mut client = TestClient::connect(&cluster, "a-1").await?;
        let key = client.key();
        during(listen(&mut client), wait_for_answer(&cluster, &key.to_text(), "none", "")).await?;
        during(transfer(&mut client, key), wait_for_answer(&cluster, &key.to_text(), cause, text)).await?;
        drop(client);
        let expected =
            Expected::default().line("has no effect without limits.key_rate_bits_per_second").line("monthly egress budget");
        cluster.finish(&["a-1"], &expected).await?;
    }
    Ok(())
}

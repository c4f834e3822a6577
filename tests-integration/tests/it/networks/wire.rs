//! The egress budget against the counters of a real interface.

use causeway_proto::stun::message::binding_request;
use causeway_tests_integration::netns::{self, Network, UPLINK};
use tokio::net::UdpSocket;

use super::*;

/// What the node has counted, and what has arrived at this thread's host.
async fn counters(cluster: &Cluster) -> anyhow::Result<[u64; 2]> {
    let counted = budget_of(cluster, "a-1").await?["used_bytes"].as_u64().context("no count")?;
    let devices = std::fs::read_to_string("/proc/thread-self/net/dev")?;
    let received = devices.split_once(&format!("{UPLINK}:")).and_then(|(_, rest)| rest.split_whitespace().next());
    Ok([counted, received.context("no interface")?.parse()?])
}

async fn compare(
    cluster: &Cluster,
    load: &str,
    times: u32,
    mut step: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let before = counters(cluster).await?;
    for _ in 0..times {
        step().await?;
    }
    // The kernel reports closed sockets a moment later.
    let mut last = [0; 2];
    let agreed = wait_for("the counters to agree", DEADLINE, async || {
        let after = counters(cluster).await?;
        last = [after[0] - before[0], after[1] - before[1]];
        Ok((last[0].abs_diff(last[1]) * 100 < last[1] * 3).then_some(()))
    });
    agreed.await.with_context(|| format!("{load}: counted and received {last:?}"))
}

#[test]
fn the_budget_is_within_three_percent_of_the_interface() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let mut network = Network::new(1)?;
    let host = network.client()?;
    // Otherwise a veth pair carries 64 KiB with one header.
    network.hub().ip("link set client1 gso_max_segs 1")?;
    network.hub().run(async || {
        let arguments = ["--regions=1", "--nodes-per-region=1", &format!("--bind={}", netns::address(1))].map(str::to_owned);
        let cluster = Cluster::start_with(&arguments).await?;
        host.run(async || {
            let (from, mut to) = (TestClient::connect(&cluster, "a-1").await?, TestClient::connect(&cluster, "a-1").await?);
            let mut relay = async |payload: &[u8]| {
                from.send(to.key(), payload).await?;
                to.expect(from.key(), payload).await
            };
            compare(&cluster, "small packets", 500, async || relay(&[4; 200]).await).await?;
            let visit = async || {
                TestClient::connect(&cluster, "a-1").await?.close().await;
                Ok(())
            };
            compare(&cluster, "short connections", 20, visit).await?;
            let socket = UdpSocket::bind("0.0.0.0:0").await?;
            socket.connect(&cluster.node("a-1").listeners.stun).await?;
            let ask = async || {
                socket.send(&binding_request(&[1; 12])).await?;
                Ok(socket.recv(&mut [0; 100]).await.map(drop)?)
            };
            compare(&cluster, "STUN", 1_000, ask).await?;
            // A measurement during a write leaves the count ahead by that packet until later traffic catches up. So the large
            // packets come last, and one of them is far less than 3 % of their sum.
            compare(&cluster, "bulk", 200, async || relay(&vec![4; 50_000]).await).await
        })?;
        cluster.finish(&["a-1"], &Expected::default()).await
    })
}

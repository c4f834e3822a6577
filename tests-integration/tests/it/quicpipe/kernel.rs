//! The kernel passes on what it can. Items 22, 23 and 28.

use std::process::Stdio;

use causeway_test_support::skip;
use causeway_tests_integration::netns::{self, Host, Network, UPLINK, address};
use causeway_tests_integration::programs::{Programs, repository};
use serde_json::Value;

use super::*;

/// Between namespaces nobody finishes checksums unless this is said. False, with a line that says so, where that needs a program.
fn finish_checksums(host: &Host) -> anyhow::Result<bool> {
    match host.command("ethtool").args(["-K", UPLINK, "tx", "off"]).stdout(Stdio::null()).status() {
        Ok(status) if status.success() => Ok(true),
        status => {
            skip(format!("this needs ethtool: {status:?}"));
            Ok(false)
        }
    }
}

async fn xdp_status(cluster: &Cluster) -> anyhow::Result<Value> {
    cluster.causeway_json("a-1", &["quicpipe", "xdp", "status"]).await
}

/// Lets two programs on hosts of their own exchange a lot, one of which moves. Most of it goes past the node.
fn packets_go_past_the_node(mode: &str) -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    Programs::get()?;
    let mut network = Network::new(1)?;
    let ((alice, _), (bob, at)) = (network.neighbour()?, network.neighbour()?);
    if !finish_checksums(&alice)? || !finish_checksums(&bob)? {
        return Ok(());
    }
    if mode == "native" {
        // The driver of such a cable drops what a program sends unless the other end has a program. Without a node this one does nothing.
        let object = repository().join("node/src/ingress/quicpipe/xdp/forward.o");
        for host in [&alice, &bob] {
            host.ip(&format!("link set dev {UPLINK} xdpdrv obj {} sec xdp", object.display()))?;
        }
    }
    network.hub().run(async || {
        let listen = format!("quicpipe.listen={}:0", address(1));
        let sets = [&listen, "quicpipe.xdp=client1, client2", &format!("quicpipe.xdp_mode={mode}")];
        let (cluster, peers) = fleet(1, 1, &sets).await?;
        let (_, port) = cluster.node("a-1").quicpipe.rsplit_once(':').context("a port")?;
        let relay = Endpoint::at(SocketAddr::from((address(1), port.parse()?)), "a-1.causeway.test");
        alice.run(async || {
            let caller = peers.register(Peer::at(relay.clone())).await?;
            bob.run(async || {
                let called = peers.register(Peer::at(relay.clone())).await?;
                let (there, here) = peers.join(&caller, &called).await?;
                exchange(&there, &here, 3_000_000).await?;
                let status = xdp_status(&cluster).await?;
                let forwarded = |status: &Value| status["counts"]["forwarded"].as_u64().unwrap_or_default();
                let before = forwarded(&status);
                ensure!(before > 4000 && status["ways"].as_u64() >= Some(2), "{status}");

                bob.ip(&format!("addr del {at}/24 dev {UPLINK}"))?;
                bob.ip(&format!("addr add 10.90.2.77/24 dev {UPLINK}"))?;
                bob.ip(&format!("route replace 10.90.0.0/16 via 10.90.2.1 dev {UPLINK}"))?;
                exchange(&there, &here, 3_000_000).await?;
                let observed = called.registered().observed.context("an address")?;
                let status = xdp_status(&cluster).await?;
                ensure!(observed.ip().to_string() == "10.90.2.77" && forwarded(&status) > before + 4000, "{observed}: {status}");
                drop((there, here, called));
                wait_for("the kernel forgets who has ended", DEADLINE, async || {
                    Ok((xdp_status(&cluster).await?["ways"] == 0).then_some(()))
                })
                .await
            })
        })?;
        let metrics = cluster.metrics("a-1").await?;
        let count = |datapath| {
            let labels = [("outcome", "forwarded"), ("datapath", datapath)];
            metrics.sum("causeway_quicpipe_datagrams_total", &labels).unwrap_or_default()
        };
        // The first ones show the way.
        ensure!(count("user") > 1.0 && count("xdp") > 8000.0, "{} and {}", count("user"), count("xdp"));
        // 12 MB, with QUIC's headers, acknowledgements and retransmissions.
        let used = crate::networks::used_by(&cluster, "default", "somebody").await?;
        ensure!(used.iter().all(|bytes| (12_000_000..15_000_000).contains(bytes)), "{used:?}");

        // The program goes with the process, however that ends.
        let has_program = || {
            let output = network.hub().command("ip").args(["link", "show", "client1"]).output()?;
            Ok::<_, anyhow::Error>(String::from_utf8_lossy(&output.stdout).contains("xdp"))
        };
        ensure!(has_program()?, "a program is at the interface");
        cluster.kill("a-1").await?;
        wait_for("the program goes", DEADLINE, async || Ok((!has_program()?).then_some(()))).await?;
        cluster.start_node("a-1").await?;
        ensure!(has_program()?, "it comes back");
        peers.end().await;
        cluster.finish(&["a-1"], &Expected::default()).await
    })
}

#[test]
fn packets_go_past_the_node_in_generic_mode() -> anyhow::Result<()> {
    packets_go_past_the_node("generic")
}

#[test]
fn packets_go_past_the_node_in_native_mode() -> anyhow::Result<()> {
    packets_go_past_the_node("native")
}

/// Nobody loses packets by an option that cannot be had.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_kernel_takes_no_part_says_so_and_passes_on_everything() -> anyhow::Result<()> {
    let (cluster, peers) = fleet(1, 1, &["quicpipe.xdp=nowhere0"]).await?;
    let state = xdp_status(&cluster).await?["state"].to_string();
    ensure!(state.contains("off: quicpipe.xdp") && state.contains("nowhere0"), "{state}");
    let relay = relay(&cluster, "a-1")?;
    let (caller, called) = (peers.register(Peer::at(relay.clone())).await?, peers.register(Peer::at(relay)).await?);
    let (there, here) = peers.join(&caller, &called).await?;
    exchange(&there, &here, 100_000).await?;
    peers.end().await;
    cluster.finish(&["a-1"], &Expected::default().line("quicpipe.xdp: failed to attach the XDP program")).await
}

//! Clients that are far from their node. How fast they are is for `make bench ARGS=distance` to say.

use anyhow::ensure;
use causeway_proto::limits::PACKET_LEN_MAX;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::netns::{self, Network, address};
use causeway_tests_integration::programs::Programs;
use causeway_tests_integration::wire::Wire;

/// So many packets are sent at once, and all arrive in order.
async fn clump(from: &TestClient, to: &mut TestClient, packets: u8, len: usize) -> anyhow::Result<()> {
    for number in 0..packets {
        from.send(to.key(), &vec![number | 0x80; len]).await?;
    }
    for number in 0..packets {
        to.expect(from.key(), &vec![number | 0x80; len]).await?;
    }
    Ok(())
}

/// Lets two clients `talk` at the end of a wire, up to 20 times, until `ss` shows `awaited` for a connection of the node. Returns its output.
fn far_away(
    loss_ppm: u32,
    awaited: &str,
    mut talk: impl AsyncFnMut(&TestClient, &mut TestClient) -> anyhow::Result<()> + Send,
) -> anyhow::Result<String> {
    // On the hub nothing can be fetched any more.
    Programs::get()?;
    let mut network = Network::new(1)?;
    let (host, _wire) = Wire { round_trip_ms: 20, loss_ppm, ..Wire::default() }.lay(&mut network, "reno", "reno")?;
    let mut sockets = String::new();
    network.hub().run(async || {
        let arguments = ["--regions=1", "--nodes-per-region=1", &format!("--bind={}", address(1))].map(str::to_owned);
        let cluster = Cluster::start_with(&arguments).await?;
        host.run(async || {
            let from = TestClient::connect_despite_loss(&cluster, "a-1").await?;
            let mut to = TestClient::connect_despite_loss(&cluster, "a-1").await?;
            for _ in 0..20 {
                talk(&from, &mut to).await?;
                sockets =
                    String::from_utf8(network.hub().command("ss").args(["-tinOH", "dst", "10.90.1.0/24"]).output()?.stdout)?;
                if sockets.contains(awaited) {
                    break;
                }
            }
            Ok(())
        })?;
        cluster.finish(&["a-1"], &Expected::default()).await
    })?;
    Ok(sockets)
}

#[test]
fn clumps_and_the_packets_of_probers_arrive_whole_and_a_clean_line_keeps_its_congestion_control() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let sockets = far_away(0, "", async |from, to| {
        clump(from, to, 30, PACKET_LEN_MAX).await?;
        clump(from, to, 120, 1_300).await
    })?;
    // On a busy machine the kernel may take a late packet for lost.
    let is_kept = |socket: &str| socket.contains(" reno ") || socket.contains(" retrans:");
    ensure!(sockets.lines().count() == 2 && sockets.lines().all(is_kept), "{sockets}");
    Ok(())
}

#[test]
fn a_line_that_loses_packets_gets_bbr_where_the_kernel_has_it() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let sockets = far_away(30_000, " bbr ", async |from, to| {
        for _ in 0..25 {
            clump(from, to, 8, 1_300).await?;
        }
        Ok(())
    })?;
    let has_bbr = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_available_congestion_control")?.contains("bbr");
    ensure!(sockets.contains(" bbr ") == has_bbr, "{sockets}");
    Ok(())
}

//! Measures datagram forwarding between two hosts through a third, on which either the node or the kernel forwards. Hosts are
//! network namespaces, connected by veth pairs.
//!
//! The kernel's work is not attributed to one core or process, so the CPU time of the whole machine is counted. The relay's cost
//! is what remains after subtracting that of the same datagrams over a direct veth pair.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use causeway_client::quicpipe::PeerKey;
use causeway_client::quicpipe::socket::Port;
use causeway_tests_integration::netns::{self, Host, Network, UPLINK, address};
use causeway_tests_integration::programs::repository;

use super::node::Node;
use super::traffic::{Pair, TRAFFICS, Traffic, Way, carry, sockets};
use crate::process::machine_cpu_seconds;
use crate::statistics::median;

/// What forwards the datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Nobody,
    User,
    /// The node's XDP program, in this mode.
    Xdp(&'static str),
    Nftables,
}

const SETTINGS: [(&str, By); 5] = [
    ("sender and receiver alone", By::Nobody),
    ("causewayd", By::User),
    ("XDP, generic", By::Xdp("generic")),
    ("XDP, native", By::Xdp("native")),
    ("nftables DNAT", By::Nftables),
];

/// Between hosts, every datagram travels separately. Senders that batch use the least CPU themselves, and so distort the result
/// least.
const SENT: [Traffic; 2] = [TRAFFICS[0], TRAFFICS[2]];

pub(super) fn run(rounds: usize) -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let mut settings = Vec::new();
    for (name, by) in SETTINGS {
        if by != By::Nftables || is_installed("nft", "nftables") {
            // The seconds per datagram, for each traffic pattern.
            settings.push((name, by, SENT.map(|_| Vec::new())));
        }
    }
    if !is_installed("ethtool", "ethtool") {
        return Ok(());
    }
    for _ in 0..rounds {
        // Run in forward and then reverse order, so that drift affects all settings equally.
        for (_, by, seconds) in &mut settings {
            measure(*by, seconds)?;
        }
        for (_, by, seconds) in settings.iter_mut().rev() {
            measure(*by, seconds)?;
        }
    }
    println!("\nquicpipe: through a host between two others, CPU of the whole machine, {} runs each, medians", 2 * rounds);
    for (at, traffic) in SENT.iter().enumerate() {
        let mut alone = None;
        for (name, _, seconds) in &mut settings {
            let all = median(&mut seconds[at]);
            let relay = all - *alone.get_or_insert(all);
            print!("  {:24} {name:26} {:6.2} us for a datagram", traffic.name, all * 1e6);
            if relay > 0.0 {
                print!(", the relay {:5.2}: {:9.0} for each second", relay * 1e6, 1.0 / relay);
            }
            println!();
        }
    }
    Ok(())
}

fn is_installed(program: &str, package: &str) -> bool {
    let is_there =
        std::process::Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok();
    if !is_there {
        println!("skipped: {program} is not installed (package {package})");
    }
    is_there
}

/// Configures a veth end like a network card without segmentation or checksum offload, and with GRO.
fn emulate_nic(host: &Host, interface: &str) -> anyhow::Result<()> {
    let options = ["-K", interface, "tx", "off", "gro", "on"];
    let status = host.command("ethtool").args(options).stdout(Stdio::null()).stderr(Stdio::null()).status()?;
    ensure!(status.success(), "ethtool {options:?}: {status}");
    Ok(())
}

fn sockets_at(host: &Host, at: Ipv4Addr) -> anyhow::Result<Vec<UdpSocket>> {
    let mut made = Vec::new();
    host.run(async || {
        made = sockets(at)?;
        Ok(())
    })?;
    Ok(made)
}

fn measure(by: By, seconds: &mut [Vec<f64>]) -> anyhow::Result<()> {
    let mut network = Network::new(1)?;
    let ((alice, alice_at), (bob, bob_at)) = (network.neighbour()?, network.neighbour()?);
    let hub = network.hub();
    for (host, interface) in [(&alice, UPLINK), (&bob, UPLINK), (hub, "client1"), (hub, "client2")] {
        emulate_nic(host, interface)?;
    }
    if by == By::Xdp("native") {
        // The veth driver drops packets that XDP transmits unless the peer has an XDP program too. Without a node, this program
        // does nothing.
        let object = repository().join("node/src/ingress/quicpipe/xdp/forward.o");
        for host in [&alice, &bob] {
            host.ip(&format!("link set dev {UPLINK} xdpdrv obj {} sec xdp", object.display()))?;
        }
    }
    if by == By::Nftables {
        let rules = format!(
            "table ip relay {{ chain in {{ type nat hook prerouting priority dstnat; ip daddr {} udp dport 1024-65535 dnat to {bob_at}; }}; }}",
            address(1)
        );
        let status = hub.command("nft").arg(&rules).status()?;
        ensure!(status.success(), "nft {rules}: {status}");
    }
    let from = sockets_at(&alice, alice_at)?;
    let to = if by == By::Nobody { sockets_at(hub, address(1))? } else { sockets_at(&bob, bob_at)? };
    hub.run(async || {
        let ends = from.into_iter().zip(to);
        match by {
            By::Nobody | By::Nftables => {
                let pair = |(from, to): (UdpSocket, UdpSocket)| {
                    anyhow::Ok(Pair { from: Arc::new(Port::new(from)?), to: Arc::new(Port::new(to)?), key: PeerKey::generate() })
                };
                let pairs = ends.map(pair).collect::<anyhow::Result<Vec<_>>>()?;
                let way = |pair: &Pair| {
                    let to = SocketAddr::new(IpAddr::V4(address(1)), pair.to.local_addr()?.port());
                    anyhow::Ok(Way { to, channel: None })
                };
                let ways = pairs.iter().map(way).collect::<anyhow::Result<Vec<_>>>()?;
                count(&pairs, &ways, None, seconds).await?;
            }
            By::User => {
                let node = Node::start(address(1), &[]).await?;
                count(&node.pairs(ends).await?, &node.ways(), Some(node.pid()), seconds).await?;
            }
            By::Xdp(mode) => {
                let sets = ["quicpipe.xdp=client1, client2", &format!("quicpipe.xdp_mode={mode}")];
                let node = Node::start(address(1), &sets).await?;
                let all = count(&node.pairs(ends).await?, &node.ways(), Some(node.pid()), seconds).await?;
                let status = node.cluster.causeway_json("a-1", &["quicpipe", "xdp", "status"]).await?;
                let forwarded = status["counts"]["forwarded"].as_f64().context("a count")?;
                ensure!(forwarded > 0.99 * all, "the kernel has passed on {forwarded} of {all}: {status}");
            }
        }
        Ok(())
    })
}

/// Records the cost per datagram of each traffic pattern. Returns the number of datagrams.
async fn count(pairs: &[Pair], ways: &[Way], relay: Option<u32>, seconds: &mut [Vec<f64>]) -> anyhow::Result<f64> {
    let mut all = 0.0;
    for (traffic, seconds) in SENT.into_iter().zip(seconds) {
        let (arrived, each) = carry(pairs, ways, traffic, relay, machine_cpu_seconds).await?;
        seconds.push(each);
        all += arrived;
    }
    Ok(all)
}

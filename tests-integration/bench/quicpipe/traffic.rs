//! Sends datagrams between pairs of sockets, with so few in flight that none is lost.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_client::quicpipe::PeerKey;
use causeway_client::quicpipe::quinn::udp::Transmit;
use causeway_client::quicpipe::socket::{Batch, Port};
use causeway_proto::quicpipe::Destination;
use causeway_proto::quicpipe::id::CONNECTION_ID_LEN;
use futures::future::try_join_all;
use socket2::SockRef;
use tokio::time::timeout;

use crate::process::pin;

/// The number of sender-receiver pairs.
pub(super) const PAIRS: usize = 8;
/// The most datagrams in flight per pair. Those of all pairs fit in the queue of every socket and veth pair.
const IN_FLIGHT_MAX: usize = 20;
/// How long datagrams are sent.
const MEASURED: Duration = Duration::from_secs(1);
/// A pause this long means that a datagram was lost, not that the relay is busy.
const STALL: Duration = Duration::from_secs(5);
/// Large enough for all datagrams in flight.
const SOCKET_BUFFER: usize = 4 << 20;

/// A traffic pattern.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) name: &'static str,
    /// Length of each datagram.
    len: usize,
    /// The number of datagrams in each GSO batch.
    train: usize,
}

/// QUIC sends data in batches that are as large as possible, and replies as single datagrams.
pub(super) const TRAFFICS: [Traffic; 4] = [
    Traffic { name: "1,200 bytes, 10 at once", len: 1200, train: 10 },
    Traffic { name: "1,200 bytes, one by one", len: 1200, train: 1 },
    Traffic { name: "60 bytes, 10 at once", len: 60, train: 10 },
    Traffic { name: "60 bytes, one by one", len: 60, train: 1 },
];

/// How a sender reaches a relay.
#[derive(Clone, Copy, Debug)]
pub(super) struct Way {
    pub(super) to: SocketAddr,
    /// The channel number that prefixes each datagram to a TURN server.
    pub(super) channel: Option<u16>,
}

/// A peer that sends, and one that receives.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) from: Arc<Port>,
    pub(super) to: Arc<Port>,
    /// The receiver's key.
    pub(super) key: PeerKey,
}

/// A socket for a sender or a receiver, in the network namespace of the calling thread.
pub(super) fn socket(at: Ipv4Addr) -> anyhow::Result<std::net::UdpSocket> {
    let socket = std::net::UdpSocket::bind((at, 0))?;
    SockRef::from(&socket).set_recv_buffer_size(SOCKET_BUFFER)?;
    Ok(socket)
}

/// A socket for each pair.
pub(super) fn sockets(at: Ipv4Addr) -> anyhow::Result<Vec<std::net::UdpSocket>> {
    (0..PAIRS).map(|_| socket(at)).collect()
}

/// Sends on all pairs concurrently, each by its own route. Returns how many datagrams arrived, and the CPU seconds per datagram
/// as measured by `cpu`.
///
/// The `relay` process shares a core with the senders and receivers, and runs only while they wait. It therefore always finds
/// many datagrams, as a busy relay does. Otherwise it would be woken for each one, and the wakeups would dominate the result.
pub(super) async fn carry(
    pairs: &[Pair],
    ways: &[Way],
    traffic: Traffic,
    relay: Option<u32>,
    cpu: impl Fn() -> anyhow::Result<f64>,
) -> anyhow::Result<(f64, f64)> {
    let own = std::process::id();
    for pid in relay.into_iter().chain([own]) {
        pin(pid, Some(0))?;
    }
    let (before, until) = (cpu()?, Instant::now() + MEASURED);
    let carried = try_join_all(pairs.iter().zip(ways).map(|(pair, way)| pair.carry(*way, traffic, until)));
    let arrived = timeout(MEASURED + STALL, carried).await.context("datagrams are lost")??;
    let (arrived, seconds) = (arrived.iter().sum::<usize>() as f64, cpu()? - before);
    pin(own, None)?;
    Ok((arrived, seconds / arrived))
}

impl Pair {
    async fn carry(&self, way: Way, traffic: Traffic, until: Instant) -> anyhow::Result<usize> {
        let own = Ok(Destination::Peer(self.key.id(1)));
        let mut datagram = datagram(&self.key, traffic.len);
        if let Some(channel) = way.channel {
            let head = [channel.to_be_bytes(), u16::try_from(traffic.len)?.to_be_bytes()];
            datagram.splice(..0, head.concat());
        }
        let train = datagram.repeat(traffic.train);
        let (mut in_flight, mut arrived, mut batch) = (0, 0, Batch::default());
        loop {
            while in_flight + traffic.train <= IN_FLIGHT_MAX && Instant::now() < until {
                send(&self.from, way.to, &train, datagram.len()).await?;
                in_flight += traffic.train;
            }
            if in_flight == 0 {
                return Ok(arrived);
            }
            self.to.receive(&mut batch).await?;
            // Count only this pair's datagrams, because the relay may still send packets of the registration.
            let count: usize = batch.runs().filter(|run| run.to == own).map(|run| run.count()).sum();
            ensure!(count <= in_flight, "more arrived than was sent");
            in_flight -= count;
            arrived += count;
        }
    }
}

/// A QUIC short header with a peer's first connection ID, followed by filler.
pub(super) fn datagram(key: &PeerKey, len: usize) -> Vec<u8> {
    let mut datagram = vec![0x5a; len];
    datagram[0] = 0x40;
    datagram[1..=CONNECTION_ID_LEN].copy_from_slice(key.id(1).as_bytes());
    datagram
}

/// Sends datagrams of length `each` as soon as the socket takes them.
pub(super) async fn send(port: &Port, destination: SocketAddr, contents: &[u8], each: usize) -> anyhow::Result<()> {
    let transmit = Transmit { destination, ecn: None, contents, segment_size: Some(each), src_ip: None };
    loop {
        match port.send(&transmit) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => tokio::task::yield_now().await,
            sent => return Ok(sent?),
        }
    }
}

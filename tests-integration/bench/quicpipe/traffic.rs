//! Datagrams between pairs of sockets, each with so few on their way that none is lost.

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

/// Who sends to whom.
pub(super) const PAIRS: usize = 8;
/// Datagrams of a pair on their way. Those of all pairs fit the queues of every socket and every cable.
const UNDER_WAY: usize = 20;
/// How long datagrams are sent.
const MEASURED: Duration = Duration::from_secs(1);
/// Nothing arriving for so long is loss, not load.
const STALL: Duration = Duration::from_secs(5);
/// Room for all datagrams that are on their way.
const SOCKET_BUFFER: usize = 4 << 20;

/// What is sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) name: &'static str,
    /// Length of each datagram.
    len: usize,
    /// How many leave at once.
    train: usize,
}

/// QUIC sends as many at once as it may, and one alone when it answers.
pub(super) const TRAFFICS: [Traffic; 4] = [
    Traffic { name: "1,200 bytes, 10 at once", len: 1200, train: 10 },
    Traffic { name: "1,200 bytes, one by one", len: 1200, train: 1 },
    Traffic { name: "60 bytes, 10 at once", len: 60, train: 10 },
    Traffic { name: "60 bytes, one by one", len: 60, train: 1 },
];

/// How a relay is to be reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Way {
    pub(super) to: SocketAddr,
    /// Of a TURN server: it takes datagrams behind the number of a channel.
    pub(super) channel: Option<u16>,
}

/// A peer that sends, and one that receives.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) from: Arc<Port>,
    pub(super) to: Arc<Port>,
    /// That of the receiver.
    pub(super) key: PeerKey,
}

/// A socket for either, in the namespace of the caller's thread.
pub(super) fn socket(at: Ipv4Addr) -> anyhow::Result<std::net::UdpSocket> {
    let socket = std::net::UdpSocket::bind((at, 0))?;
    SockRef::from(&socket).set_recv_buffer_size(SOCKET_BUFFER)?;
    Ok(socket)
}

/// One for each pair.
pub(super) fn sockets(at: Ipv4Addr) -> anyhow::Result<Vec<std::net::UdpSocket>> {
    (0..PAIRS).map(|_| socket(at)).collect()
}

/// Sends by all pairs at a time, each its own way. Returns how many datagrams have arrived, and the CPU seconds that each has taken by `cpu`.
///
/// The `relay` is a process that has the core of the senders and receivers to itself while they wait. So it always finds many datagrams, as relays do
/// that have much to do; else it would be woken for each, and that would be measured.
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
        let (mut under_way, mut arrived, mut batch) = (0, 0, Batch::default());
        loop {
            while under_way + traffic.train <= UNDER_WAY && Instant::now() < until {
                send(&self.from, way.to, &train, datagram.len()).await?;
                under_way += traffic.train;
            }
            if under_way == 0 {
                return Ok(arrived);
            }
            self.to.receive(&mut batch).await?;
            // The relay may still have a last word on the registration.
            let count: usize = batch.runs().filter(|run| run.to == own).map(|run| run.count()).sum();
            ensure!(count <= under_way, "more arrived than was sent");
            under_way -= count;
            arrived += count;
        }
    }
}

/// A short header with a peer's first id, and what nobody can read.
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

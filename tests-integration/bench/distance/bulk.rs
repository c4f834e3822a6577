//! What runs on the two hosts: a TCP transfer for a fixed time, and pings beside it. A process of its own, because each host is a network
//! namespace: `causeway-bench bulk receive ADDRESS FLOWS SECONDS` and `causeway-bench bulk send ADDRESS FLOWS SECONDS CONGESTION`.

use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use rustix::event::{PollFd, PollFlags, poll};
use socket2::SockRef;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{interval, timeout, timeout_at};

use crate::statistics::{median, percentile};

const PORT: u16 = 5_001;
/// CUBIC's slow start is over, or has met its first loss. BBR's startup can last longer.
const SKIPPED: Duration = Duration::from_secs(3);
const PING_PERIOD: Duration = Duration::from_millis(50);
const IDLE_PINGS: usize = 5;
/// An idle ping that takes longer is lost.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The way may take a moment to open.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn run(arguments: &[String]) -> anyhow::Result<()> {
    let [role, address, flows, seconds, rest @ ..] = arguments else {
        bail!("bulk wants a role, an address, a number of flows and a time")
    };
    let (address, flows): (IpAddr, usize) = (address.parse()?, flows.parse()?);
    let measured = Duration::from_secs(seconds.parse()?);
    match (role.as_str(), rest) {
        ("receive", []) => receive(address, flows, measured).await,
        ("send", [congestion]) => send(address, flows, measured, congestion).await,
        _ => bail!("unknown role {role}"),
    }
}

/// Prints the rate in Mbit/s, and the longest stall of any flow in seconds.
async fn receive(address: IpAddr, flows: usize, measured: Duration) -> anyhow::Result<()> {
    let mut tasks = JoinSet::new();
    let pings = UdpSocket::bind((address, PORT)).await?;
    tasks.spawn(async move {
        let mut ping = [0; 64];
        loop {
            if let Ok((len, from)) = pings.recv_from(&mut ping).await {
                let _lost = pings.send_to(&ping[..len], from).await;
            }
        }
    });
    let listener = TcpListener::bind((address, PORT)).await?;
    println!("ready");
    let mut transfers = JoinSet::new();
    for _ in 0..flows {
        let (stream, _) = listener.accept().await?;
        transfers.spawn(count(stream, measured));
    }
    let (mut bytes, mut stall) = (0, Duration::ZERO);
    while let Some(counted) = transfers.join_next().await {
        let (its_bytes, its_stall) = counted??;
        bytes += its_bytes;
        stall = stall.max(its_stall);
    }
    println!("{} {}", bytes as f64 * 8.0 / 1e6 / measured.as_secs_f64(), stall.as_secs_f64());
    Ok(())
}

async fn count(mut stream: TcpStream, measured: Duration) -> anyhow::Result<(u64, Duration)> {
    let from = Instant::now() + SKIPPED;
    let until = from + measured;
    let (mut read_at, mut stall) = (from, Duration::ZERO);
    let (mut bytes, mut buffer) = (0, vec![0; 1 << 18]);
    while let Ok(read) = timeout_at(until.into(), stream.read(&mut buffer)).await {
        let read = read?;
        if read == 0 {
            bail!("the sender ended early");
        }
        if Instant::now() >= from {
            bytes += read as u64;
            stall = stall.max(read_at.elapsed());
            read_at = Instant::now();
        }
    }
    Ok((bytes, stall.max(read_at.elapsed())))
}

/// Prints the median RTT of a ping before the transfer, and the median and p95 during it, in milliseconds.
async fn send(address: IpAddr, flows: usize, measured: Duration, congestion: &str) -> anyhow::Result<()> {
    let to = SocketAddr::new(address, PORT);
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(to).await?;
    let epoch = Instant::now();
    let mut idle = Vec::new();
    while idle.len() < IDLE_PINGS {
        send_ping(&socket, epoch).await?;
        idle.extend(timeout(PING_TIMEOUT, receive_pong(&socket, epoch)).await.ok().transpose()?);
    }
    let mut transfers = JoinSet::new();
    for _ in 0..flows {
        let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Before it connects: what a machine's default has begun, such as the pacing of BBR, stays with the connection.
        SockRef::from(&socket).set_tcp_congestion(congestion.as_bytes())?;
        let stream = timeout(CONNECT_TIMEOUT, socket.connect(to)).await.context("cannot reach the other host")??.into_std()?;
        transfers.spawn_blocking(move || fill(&stream));
    }
    let (mut loaded, began) = (Vec::new(), Instant::now());
    // At a fixed rate. Waiting for each answer would take fewer samples of long delays.
    let mut pings = interval(PING_PERIOD);
    while began.elapsed() < SKIPPED + measured {
        tokio::select! {
            // Either fails once the receiver has ended.
            _ = pings.tick() => drop(send_ping(&socket, epoch).await),
            round_trip = receive_pong(&socket, epoch) => loaded.extend(round_trip),
        }
    }
    println!("{} {} {}", median(&mut idle), median(&mut loaded), percentile(&mut loaded, 95.0));
    // The receiver started later, and must not see the end.
    transfers.join_all().await;
    Ok(())
}

/// Sends until the receiver closes the connection. Blocks.
///
/// It polls before every write, as programs with a timeout or an event loop do. The kernel reports a socket as writable only
/// while a third of its send buffer is free, so they keep less data in flight than a program that writes until the buffer is full.
/// That makes them sensitive to any delay that a relay adds while they recover from a loss.
fn fill(mut stream: &std::net::TcpStream) {
    let block = vec![0x5a; 1 << 17];
    while poll(&mut [PollFd::new(stream, PollFlags::OUT)], None).is_ok() {
        if stream.write(&block).is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
            return;
        }
    }
}

/// A ping holds the time since `epoch` at which it was sent.
async fn send_ping(socket: &UdpSocket, epoch: Instant) -> io::Result<usize> {
    socket.send(&epoch.elapsed().as_secs_f64().to_be_bytes()).await
}

/// Returns the RTT in milliseconds.
async fn receive_pong(socket: &UdpSocket, epoch: Instant) -> io::Result<f64> {
    let mut sent_at = [0; 8];
    socket.recv(&mut sent_at).await?;
    Ok((epoch.elapsed().as_secs_f64() - f64::from_be_bytes(sent_at)) * 1e3)
}

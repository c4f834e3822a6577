//! What runs on the two hosts to time everyday traffic: `causeway-bench replies answer ADDRESS`, and `causeway-bench replies ask
//! ADDRESS` on the other host.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::statistics::median;

const PORT: u16 = 5_002;
/// A request starts with the length of its reply.
const REQUEST_LEN: usize = 100;
const DATAGRAM_LEN: usize = 1_200;
/// Each kind is repeated for this long, and at least `REQUESTS_MIN` times.
const MEASURED: Duration = Duration::from_millis(1_500);
const REQUESTS_MIN: usize = 5;
/// A frame that takes longer is incomplete, and counts with this time.
const FRAME_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// On one connection, with a pause that is shorter than the sender's idle timeout.
    Reply,
    /// The same without a pause, so that a request follows the acknowledgements of the last reply.
    BackToBack,
    NewConnection,
    /// UDP datagrams.
    Frame,
}

/// The name, kind and size of each measurement.
pub(super) const REPLIES: [(&str, Kind, u32); 6] = [
    ("30 kB", Kind::Reply, 30_000),
    ("30 kB, back to back", Kind::BackToBack, 30_000),
    ("300 kB", Kind::Reply, 300_000),
    ("100 kB, new", Kind::NewConnection, 100_000),
    ("1 MB, new", Kind::NewConnection, 1_000_000),
    ("frame of 24 kB", Kind::Frame, 24_000),
];

pub(crate) async fn run(arguments: &[String]) -> anyhow::Result<()> {
    let [role, address] = arguments else { bail!("replies needs a role and an address") };
    let address = SocketAddr::new(address.parse::<IpAddr>()?, PORT);
    match role.as_str() {
        "answer" => answer(address).await,
        "ask" => {
            let mut medians = Vec::new();
            for (name, kind, len) in REPLIES {
                medians.push(measure(address, kind, len).await.context(name)?.to_string());
            }
            println!("{}", medians.join(" "));
            Ok(())
        }
        _ => bail!("unknown role {role}"),
    }
}

fn reply_len(request: [u8; REQUEST_LEN]) -> usize {
    let [a, b, c, d, ..] = request;
    u32::from_be_bytes([a, b, c, d]) as usize
}

async fn answer(address: SocketAddr) -> anyhow::Result<()> {
    let (listener, socket) = (TcpListener::bind(address).await?, UdpSocket::bind(address).await?);
    let (mut connections, mut request) = (JoinSet::new(), [0; REQUEST_LEN]);
    println!("ready");
    loop {
        tokio::select! {
            accepted = listener.accept() => drop(connections.spawn(answer_connection(accepted?.0))),
            received = socket.recv_from(&mut request) => {
                let (_, from) = received?;
                for _ in 0..reply_len(request) / DATAGRAM_LEN {
                    socket.send_to(&[0; DATAGRAM_LEN], from).await?;
                }
            }
        }
    }
}

async fn answer_connection(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut request = [0; REQUEST_LEN];
    loop {
        stream.read_exact(&mut request).await?;
        stream.write_all(&vec![0; reply_len(request)]).await?;
    }
}

/// Returns the median time from a request to the end of its reply, in milliseconds.
async fn measure(to: SocketAddr, kind: Kind, len: u32) -> anyhow::Result<f64> {
    let (mut request, mut reply) = ([0; REQUEST_LEN], vec![0; len as usize]);
    request[..4].copy_from_slice(&len.to_be_bytes());
    let (mut times, mut open, began) = (Vec::new(), None, Instant::now());
    while times.len() < REQUESTS_MIN || began.elapsed() < MEASURED {
        let asked = Instant::now();
        if kind == Kind::Frame {
            timeout(FRAME_TIMEOUT, frame(to, request)).await.unwrap_or(Ok(()))?;
        } else {
            let mut stream = match open.take() {
                Some(stream) => stream,
                None => TcpStream::connect(to).await?,
            };
            stream.write_all(&request).await?;
            stream.read_exact(&mut reply).await?;
            open = (kind != Kind::NewConnection).then_some(stream);
        }
        times.push(asked.elapsed().as_secs_f64() * 1e3);
        if kind != Kind::BackToBack {
            sleep(Duration::from_millis(rand::random_range(30..100))).await;
        }
    }
    Ok(median(&mut times))
}

async fn frame(to: SocketAddr, request: [u8; REQUEST_LEN]) -> std::io::Result<()> {
    let socket = UdpSocket::bind("0.0.0.0:0").await?;
    socket.send_to(&request, to).await?;
    for _ in 0..reply_len(request) / DATAGRAM_LEN {
        socket.recv(&mut [0; DATAGRAM_LEN]).await?;
    }
    Ok(())
}

//! The forwarding loop of one quicpipe socket. It reads and sends datagrams in batches.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_client::quicpipe::socket::{Batch, Inbox, Port, Run};
use causeway_proto::quicpipe::Destination;
use quinn::udp::Transmit;
use socket2::{Protocol, Type};
use tokio::task::coop::consume_budget;
use tokio_util::sync::CancellationToken;

use super::fleet::Fleet;
use super::metrics::{Outcome, QuicpipeMetrics};
use super::peer::PeerAddress;
use super::registrations::Route;
use crate::server::listener::socket;

/// Size of the socket buffers in bytes. They absorb bursts while the node is busy.
const SOCKET_BUFFER: usize = 4 << 20;

/// Pause after an error that affects the socket rather than one datagram.
const ERROR_PAUSE: Duration = Duration::from_secs(1);

/// Binds one socket for each core to the same address, and returns the sockets and the bound address. The kernel
/// distributes the peers among them.
pub(super) fn bind(listen: SocketAddr) -> io::Result<(Vec<UdpSocket>, SocketAddr)> {
    // `SO_REUSEPORT` would also share the port with other programs. Binding without it first detects a port that is in
    // use.
    let (alone, address) = socket::open(listen, Type::DGRAM, Protocol::UDP)?;
    alone.bind(&address.into())?;
    let address = alone.local_addr()?.as_socket().unwrap_or(address);
    drop(alone);
    let share = || {
        let (socket, _) = socket::open(address, Type::DGRAM, Protocol::UDP)?;
        socket.set_reuse_port(true)?;
        socket::request_receive_buffer(&socket, SOCKET_BUFFER, "quicpipe")?;
        socket.set_send_buffer_size(SOCKET_BUFFER)?;
        socket.bind(&address.into())?;
        Ok(UdpSocket::from(socket))
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let sockets: io::Result<_> = (0..cores).map(|_| share()).collect();
    Ok((sockets?, address))
}

/// Sends a batch of datagrams to a local peer.
fn send(port: &Port, run: &Run<'_>, to: PeerAddress) -> Outcome {
    let (contents, ecn) = (run.bytes, run.meta.ecn);
    let sent = port.send(&Transmit { destination: to.address, ecn, contents, segment_size: Some(run.each), src_ip: to.ours });
    if sent.is_ok() { Outcome::Forwarded } else { Outcome::Unsent }
}

/// Forwards the datagrams that arrive at one socket.
#[derive(Debug)]
pub(super) struct Forwarder {
    pub(super) port: Arc<Port>,
    pub(super) fleet: Arc<Fleet>,
    /// The queue for datagrams that are addressed to the relay's own QUIC endpoint.
    pub(super) inbox: Arc<Inbox>,
    pub(super) metrics: QuicpipeMetrics,
}

impl Forwarder {
    pub(super) async fn run(self, cancel: CancellationToken) {
        let mut batch = Batch::default();
        while let Some(read) = cancel.run_until_cancelled(self.port.receive(&mut batch)).await {
            if let Err(error) = read {
                tracing::warn!(%error, "failed to read from a quicpipe socket");
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
            let now = Instant::now();
            batch.runs().for_each(|run| self.metrics.count(self.pass(&run, now), run.count(), run.bytes.len()));
            consume_budget().await;
        }
    }

    fn pass(&self, run: &Run<'_>, now: Instant) -> Outcome {
        match run.to {
            Err(why) => why.into(),
            Ok(Destination::Relay) if self.inbox.put(run) => Outcome::Relay,
            Ok(Destination::Relay) => Outcome::Busy,
            Ok(Destination::Peer(id)) => {
                let (from, registrations) = (run.meta.addr, &self.fleet.registrations);
                match registrations.route(from, &id, run.count(), run.bytes.len(), now) {
                    Ok(Route::Here(location)) => {
                        let outcome = send(&self.port, run, location);
                        run.meta.dst_ip.iter().for_each(|at| registrations.offload_to_xdp(from, *at, &id));
                        outcome
                    }
                    Ok(Route::Node(to, from)) => self.fleet.forward(run, &to, &from),
                    Ok(Route::Anywhere(from)) => self.fleet.seek(run, &from),
                    Err(why) => why.into(),
                }
            }
        }
    }
}

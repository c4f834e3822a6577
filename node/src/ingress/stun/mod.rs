//! The STUN server, which reports to clients their address as the internet sees it (`threat-model.md` section 4.7).

mod bridge;
pub(crate) mod config;
mod metrics;
mod sources;

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_client::probe::{STUN_PREFIX, bridge_gateways};
use causeway_proto::checks::Code;
use causeway_proto::stun::message::{binding_response, parse_binding_request};
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use socket2::{Protocol, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

use crate::dataplane::limits::bucket::{Rate, TokenBucket};
use crate::dataplane::networks::Datagrams;
use crate::server::listener::gate::Gate;
use crate::server::listener::socket;
use crate::server::listener::tcp::BindError;
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::contract::Door;
use bridge::{Bridge, UNKNOWN_ADDRESS};
use config::Stun;
use metrics::StunMetrics;
use sources::Sources;

/// The listener's name.
pub(crate) const NAME: &str = "stun";

/// Maximum reads before yielding to other tasks.
const BATCH: usize = 64;

/// Longer datagrams are not treated as requests.
const DATAGRAM_LEN_MAX: usize = 1500;

/// Size of the read buffer. GRO may coalesce several datagrams from one sender into one read.
const READ_LEN_MAX: usize = 1 << 16;

/// Size of the socket buffer in bytes. It absorbs bursts while the node is busy.
const SOCKET_BUFFER: usize = 1 << 20;

/// Pause after an error that affects the socket rather than one datagram.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// A bound STUN socket.
#[derive(Debug)]
pub(crate) struct StunServer {
    socket: UdpSocket,
    /// Reports the local address of each request, from which the response must be sent (RFC 8489 section 6.3.1.2).
    state: UdpSocketState,
    local_addr: SocketAddr,
    require_software: bool,
    limiter: TokenBucket,
    sources: Sources,
    bridge: Bridge,
    metrics: StunMetrics,
    sent: Arc<Datagrams>,
}

/// The configuration that the STUN listener needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StunSettings {
    /// `[stun]`.
    pub section: Stun,
    /// `limits.stun_answers_per_second`.
    pub answers_per_second: u64,
}

impl Door for StunServer {
    type Settings = StunSettings;
    type Open = ();

    fn bind(StunSettings { section, answers_per_second }: StunSettings) -> Result<Self, BindError> {
        let bind = || {
            let (socket, address) = socket::open(section.listen, Type::DGRAM, Protocol::UDP)?;
            socket::request_receive_buffer(&socket, SOCKET_BUFFER, NAME)?;
            socket.bind(&address.into())?;
            let state = UdpSocketState::new((&socket).into())?;
            let socket = UdpSocket::from_std(socket.into())?;
            Ok((socket.local_addr()?, socket, state))
        };
        let (local_addr, socket, state) = bind().map_err(|source| BindError::new("stun.listen", section.listen, source))?;
        let now = Instant::now();
        // The burst is a tenth of a second of answers.
        let rate = Rate { per_second: answers_per_second, burst: (answers_per_second / 10).max(1) };
        Ok(Self {
            socket,
            state,
            local_addr,
            require_software: section.require_software,
            limiter: TokenBucket::new(rate, now),
            sources: Sources::new(now),
            bridge: Bridge::new(bridge_gateways()),
            metrics: StunMetrics::default(),
            sent: Arc::default(),
        })
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        vec![(NAME, self.local_addr)]
    }

    fn open(self, node: &mut NodeContext) -> anyhow::Result<()> {
        node.handles.register(self.metrics.clone());
        node.exporter.add(|registry| self.metrics.register(registry));
        node.health.add_check(Code::StunAddressPrivate, self.sources.hidden_clients(&node.advertise));
        let bridge = self.bridge.clone();
        node.health.add_check(Code::StunAddressPrivate, move || bridge.warning(Instant::now()).into_iter().collect());
        self.serve(node, node.tasks.cancel.clone());
        Ok(())
    }
}

impl StunServer {
    /// Starts answering requests. All STUN sockets of a node share the metrics of the socket at `stun.listen`.
    pub(crate) fn serve(mut self, node: &NodeContext, cancel: CancellationToken) {
        self.sent = Arc::clone(&node.networks.egress().datagrams);
        self.metrics = node.handles.get().unwrap_or_default();
        node.tasks.spawn_on(&node.control, self.run(cancel, Arc::clone(&node.gate), Instant::now));
    }

    /// Serves until cancelled. Requests are answered only while `gate` admits clients, or clients would choose a node
    /// that they cannot use.
    async fn run(mut self, cancel: CancellationToken, gate: Arc<Gate>, clock: fn() -> Instant) {
        let mut buffer = vec![0; READ_LEN_MAX];
        loop {
            let ready = tokio::select! {
                () = cancel.cancelled() => return,
                ready = self.socket.readable() => ready,
            };
            let worked = ready.and_then(|()| self.answer_batch(&mut buffer, gate.is_for_clients(), clock()));
            if let Err(error) = worked {
                self.metrics.errors.inc();
                tracing::warn!(%error, "failed to read from the STUN socket");
                tokio::time::sleep(ERROR_PAUSE).await;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Answers the pending requests, in at most [`BATCH`] reads.
    fn answer_batch(&mut self, buffer: &mut [u8], serves: bool, now: Instant) -> io::Result<()> {
        for _ in 0..BATCH {
            let mut meta = [RecvMeta::default()];
            let read = || self.state.recv((&self.socket).into(), &mut [IoSliceMut::new(buffer)], &mut meta);
            match self.socket.try_io(Interest::READABLE, read) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                // An ICMP error for an earlier response.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
                Err(error) => return Err(error),
            }
            let [RecvMeta { addr: from, len, stride, dst_ip: asked, .. }] = meta;
            for datagram in buffer[..len].chunks(stride.max(1)) {
                if serves {
                    self.answer(datagram, from, asked, now);
                } else {
                    self.metrics.aside.inc();
                }
            }
        }
        Ok(())
    }

    /// Answers one datagram if it is a valid binding request. `asked` is the local address that it was sent to.
    fn answer(&mut self, datagram: &[u8], from: SocketAddr, asked: Option<IpAddr>, now: Instant) {
        if !is_answerable(from, self.local_addr) {
            self.metrics.bad_source.inc();
            return;
        }
        let request = Some(datagram).filter(|datagram| datagram.len() <= DATAGRAM_LEN_MAX);
        let Some(transaction) = request.and_then(|request| parse_binding_request(request, self.require_software).ok()) else {
            self.metrics.not_stun.inc();
            return;
        };
        let family = if from.ip().to_canonical().is_ipv4() { &self.metrics.ipv4 } else { &self.metrics.ipv6 };
        family.inc();
        let mapped = if transaction.starts_with(&STUN_PREFIX) {
            // A probe gets the address that the node really sees, because `causeway doctor` uses it to detect a proxy.
            from
        } else if self.bridge.hides(from, now) {
            UNKNOWN_ADDRESS
        } else {
            self.sources.note(from, now);
            from
        };
        if !self.limiter.take(1, now) {
            self.metrics.limited.inc();
            return;
        }
        let response = binding_response(&transaction, mapped);
        let answer = Transmit { destination: from, ecn: None, contents: response.as_ref(), segment_size: None, src_ip: asked };
        // A full socket buffer drops the answer: the client asks again.
        let sent = self.socket.try_io(Interest::WRITABLE, || self.state.try_send((&self.socket).into(), &answer));
        if sent.is_ok() {
            self.metrics.answered.inc();
            self.sent.count(&[from.ip()], 1, answer.contents.len() as u64);
        } else {
            self.metrics.unsent.inc();
        }
    }
}

/// Whether it is safe to answer this source: it is not a multicast, broadcast or unspecified address, port 0, or this
/// socket.
fn is_answerable(from: SocketAddr, local: SocketAddr) -> bool {
    let ip = from.ip().to_canonical();
    let own = from.port() == local.port() && (ip == local.ip().to_canonical() || ip.is_loopback());
    let is_group = ip.is_multicast() || ip == IpAddr::V4(Ipv4Addr::BROADCAST);
    from.port() != 0 && !ip.is_unspecified() && !is_group && !own
}

#[cfg(test)]
mod tests {
    use causeway_proto::stun::message::{binding_request, parse_binding_response};
    use tokio_util::task::TaskTracker;

    use super::*;

    fn bind(listen: &str, answers_per_second: u64) -> (StunServer, StunMetrics) {
        let section = Stun { listen: listen.parse().expect("address"), require_software: true };
        let server = StunServer::bind(StunSettings { section, answers_per_second }).expect("bound");
        let metrics = server.metrics.clone();
        (server, metrics)
    }

    /// Sends `request` from a new socket bound to `client`. Returns the response and that socket's address.
    async fn ask(server_port: u16, client: &str, server: &str, request: &[u8]) -> Option<(Vec<u8>, SocketAddr)> {
        let socket = UdpSocket::bind(client).await.expect("client socket");
        socket.send_to(request, (server, server_port)).await.expect("sent");
        let mut answer = [0; 100];
        let (len, _) =
            tokio::time::timeout(Duration::from_millis(500), socket.recv_from(&mut answer)).await.ok()?.expect("received");
        Some((answer[..len].to_vec(), socket.local_addr().expect("address")))
    }

    #[tokio::test]
    async fn real_sockets_of_both_families_learn_their_address() {
        let (server, metrics) = bind("[::]:0", 1000);
        let port = server.local_addr.port();
        let (tracker, cancel, gate) = (TaskTracker::new(), CancellationToken::new(), Arc::new(Gate::default()));
        tracker.spawn(server.run(cancel.clone(), Arc::clone(&gate), Instant::now));
        for (client, host, len) in [("127.0.0.1:0", "127.0.0.1", 32), ("[::1]:0", "::1", 44)] {
            let request = binding_request(&[7; 12]);
            let (answer, own) = ask(port, client, host, &request).await.expect("an answer");
            assert_eq!(answer.len(), len, "{client}");
            assert_eq!(parse_binding_response(&answer), Ok(([7; 12], own)));
        }
        // A request with a wrong fingerprint gets no response. The valid request after it shows that the server still runs.
        let mut bad = binding_request(&[8; 12]);
        bad[39] ^= 1;
        assert!(ask(port, "127.0.0.1:0", "127.0.0.1", &bad).await.is_none());
        assert!(ask(port, "127.0.0.1:0", "127.0.0.1", &binding_request(&[9; 12])).await.is_some());
        assert_eq!((metrics.answered.get(), metrics.not_stun.get()), (3, 1));
        // A node that clients cannot use must not appear to be the nearest.
        gate.set_for_clients(false);
        assert!(ask(port, "127.0.0.1:0", "127.0.0.1", &binding_request(&[1; 12])).await.is_none());
        assert_eq!(metrics.aside.get(), 1);
        gate.set_for_clients(true);
        assert!(ask(port, "127.0.0.1:0", "127.0.0.1", &binding_request(&[2; 12])).await.is_some());
        cancel.cancel();
        tracker.close();
        tracker.wait().await;
    }

    #[tokio::test]
    async fn the_answer_comes_from_the_address_that_was_asked() {
        for (listen, hosts) in [("0.0.0.0:0", &["127.0.0.1", "127.0.0.2", "127.3.4.5"][..]), ("[::]:0", &["127.0.0.2", "::1"])] {
            let (server, _metrics) = bind(listen, 1000);
            let port = server.local_addr.port();
            let (tracker, cancel) = (TaskTracker::new(), CancellationToken::new());
            tracker.spawn(server.run(cancel.clone(), Arc::default(), Instant::now));
            for host in hosts {
                let client =
                    UdpSocket::bind(if host.contains(':') { "[::1]:0" } else { "127.0.0.1:0" }).await.expect("client socket");
                // Several at once, so that the kernel may coalesce them.
                for n in 0..5 {
                    client.send_to(&binding_request(&[n; 12]), (*host, port)).await.expect("sent");
                }
                for _ in 0..5 {
                    let mut answer = [0; 100];
                    let answered = tokio::time::timeout(Duration::from_secs(10), client.recv_from(&mut answer)).await;
                    let (len, from) = answered.expect("answered").expect("received");
                    assert_eq!(from, SocketAddr::new(host.parse().expect("address"), port), "{listen}");
                    parse_binding_response(&answer[..len]).expect("an answer");
                }
            }
            cancel.cancel();
            tracker.close();
            tracker.wait().await;
        }
    }

    #[tokio::test]
    async fn a_client_behind_the_bridges_gateway_is_answered_without_that_address() -> anyhow::Result<()> {
        const GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
        let (mut server, _metrics) = bind("[::]:0", 1000);
        server.bridge = Bridge::new(&[GATEWAY]);
        let (port, bridge) = (server.local_addr.port(), server.bridge.clone());
        server.socket.writable().await?;
        let (tracker, cancel) = (TaskTracker::new(), CancellationToken::new());
        tracker.spawn(server.run(cancel.clone(), Arc::default(), Instant::now));
        for (source, transaction, is_hidden) in
            [(Ipv4Addr::LOCALHOST.into(), [1; 12], false), (GATEWAY, *b"cway a probe", false), (GATEWAY, [2; 12], true)]
        {
            let client = UdpSocket::bind((source, 0)).await?;
            client.send_to(&binding_request(&transaction), (Ipv4Addr::LOCALHOST, port)).await?;
            let mut answer = [0; 100];
            let len = tokio::time::timeout(Duration::from_secs(10), client.recv(&mut answer)).await??;
            let expected = if is_hidden { "[100::]:9".parse()? } else { client.local_addr()? };
            assert_eq!(parse_binding_response(&answer[..len]), Ok((transaction, expected)));
            assert_eq!(bridge.warning(Instant::now()).is_some(), is_hidden);
        }
        assert_eq!(bridge.warning(Instant::now() + Duration::from_secs(600)), None);
        cancel.cancel();
        tracker.close();
        tracker.wait().await;
        Ok(())
    }

    #[tokio::test]
    async fn above_the_ceiling_nothing_is_answered() {
        let (mut server, metrics) = bind("127.0.0.1:0", 10);
        let now = Instant::now();
        let from = SocketAddr::from(([127, 0, 0, 1], 9));
        server.socket.writable().await.expect("writable");
        for _ in 0..5 {
            server.answer(&binding_request(&[1; 12]), from, None, now);
        }
        assert_eq!((metrics.answered.get(), metrics.limited.get()), (1, 4));
    }

    #[test]
    fn sources_that_cannot_be_a_client_get_nothing() {
        let local = "192.0.2.1:3478".parse().expect("address");
        for (from, good) in [
            ("198.51.100.7:1000", true),
            ("[2001:db8::1]:1000", true),
            ("198.51.100.7:0", false),
            ("224.0.0.1:1000", false),
            ("[ff02::1]:1000", false),
            ("255.255.255.255:1000", false),
            ("0.0.0.0:1000", false),
            ("192.0.2.1:3478", false),
            ("[::ffff:192.0.2.1]:3478", false),
            ("127.0.0.1:3478", false),
            ("127.0.0.1:3479", true),
        ] {
            assert_eq!(is_answerable(from.parse().expect("address"), local), good, "{from}");
        }
    }
}

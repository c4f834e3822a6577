//! The accept loop: binds TCP listeners and passes each accepted socket to a callback. No error stops it (`threat-model.md`
//! section 4.1).

use std::fs::File;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use causeway_proto::backoff::Backoff;
use rustix::io::Errno;
use socket2::{Protocol, SockRef, TcpKeepalive, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio_util::sync::CancellationToken;

use super::gate::Gate;
use super::metrics::AcceptMetrics;
use super::socket;

/// The listen backlog. It is large because a reconnect storm arrives all at once.
const BACKLOG: i32 = 4096;

/// A connection with data unacknowledged for this long is closed, which detects half-open clients.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(15);

/// Idle time before TCP probes the peer.
const TCP_KEEPALIVE: Duration = Duration::from_secs(600);

/// The initial and maximum backoff while the system is out of descriptors or memory.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A listener could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("{field}: cannot listen on {address}: {source}{hint}")]
pub(crate) struct BindError {
    field: &'static str,
    address: SocketAddr,
    source: io::Error,
    hint: &'static str,
}

impl BindError {
    /// Creates the error for the configuration field `field`, with a hint at the remedy.
    pub(crate) fn new(field: &'static str, address: SocketAddr, source: io::Error) -> Self {
        let hint = match source.kind() {
            io::ErrorKind::AddrInUse => " (stop the program that uses it, or choose another port)",
            io::ErrorKind::PermissionDenied if causeway_client::probe::is_in_container() => {
                " (ports below 1024 need CAP_NET_BIND_SERVICE; with no-new-privileges, Docker before 24 grants it only to user 0)"
            }
            io::ErrorKind::PermissionDenied => " (ports below 1024 need CAP_NET_BIND_SERVICE)",
            io::ErrorKind::AddrNotAvailable => " (the address is not assigned to this machine)",
            _ => "",
        };
        Self { field, address, source, hint }
    }

    /// Whether the address is already in use.
    #[must_use]
    pub(crate) fn is_taken(&self) -> bool {
        self.source.kind() == io::ErrorKind::AddrInUse
    }
}

/// A bound TCP listener with a descriptor in reserve.
#[derive(Debug)]
pub(crate) struct Listener {
    socket: AsyncFd<TcpListener>,
    local_addr: SocketAddr,
    /// A spare descriptor. When none are left, it is released briefly to accept and close one connection.
    reserve: Option<File>,
}

impl Listener {
    /// Binds `address`, named `field` in the configuration. Needs a runtime.
    ///
    /// # Errors
    /// [`BindError`].
    pub(crate) fn bind(field: &'static str, address: SocketAddr) -> Result<Self, BindError> {
        let bind = || {
            let mut socket = bound(address)?;
            let local_addr = socket.local_addr()?;
            if address.port() == 0 {
                // A socket loses an ephemeral port when it stops listening, so bind that port again explicitly.
                socket = bound(local_addr)?;
            }
            listen(&socket)?;
            Ok(Self { socket: register(socket)?, local_addr, reserve: reserve() })
        };
        bind().map_err(|source| BindError::new(field, address, source))
    }

    /// The address as bound.
    #[must_use]
    pub(crate) const fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Duplicates the listener. The port stays open while either copy exists.
    ///
    /// # Errors
    /// The system has no descriptor left.
    pub(crate) fn another(&self) -> io::Result<Self> {
        let socket = register(self.socket.get_ref().try_clone()?)?;
        Ok(Self { socket, local_addr: self.local_addr, reserve: reserve() })
    }

    /// Hands every accepted socket (non-blocking, TCP_NODELAY) to `accepted` until cancelled.
    pub(crate) async fn run(
        self,
        cancel: CancellationToken,
        metrics: AcceptMetrics,
        accepted: impl FnMut(TcpStream, SocketAddr),
    ) {
        self.run_behind(&Gate::default(), cancel, metrics, accepted).await;
    }

    /// As [`Self::run`], but refuses new connections while `gate` is closed. Accepted connections stay open, and the port stays
    /// bound.
    pub(crate) async fn run_behind(
        mut self,
        gate: &Gate,
        cancel: CancellationToken,
        metrics: AcceptMetrics,
        mut accepted: impl FnMut(TcpStream, SocketAddr),
    ) {
        loop {
            tokio::select! {
                biased;
                () = cancel.cancelled() => return,
                () = gate.until(false) => {}
                () = self.accept_all(&metrics, &mut accepted) => {}
            }
            let Some(listening) = cancel.run_until_cancelled(self.refuse_until_open(gate)).await else { return };
            self = listening;
        }
    }

    /// Refuses connections, those that still wait to be accepted included, until `gate` is open again.
    async fn refuse_until_open(self, gate: &Gate) -> Self {
        let Self { socket, local_addr, reserve } = self;
        // Deregister the socket, because the reactor would see a shut-down socket as permanently readable.
        let socket = socket.into_inner();
        retried(local_addr, "failed to pause the listener", || stop_listening(&socket)).await;
        gate.listens(false);
        gate.until(true).await;
        let listen = || listen(&socket).and_then(|()| register(socket.try_clone()?));
        let socket = retried(local_addr, "failed to resume the listener", listen).await;
        gate.listens(true);
        Self { socket, local_addr, reserve }
    }

    /// Accepts connections forever.
    async fn accept_all(&mut self, metrics: &AcceptMetrics, accepted: &mut impl FnMut(TcpStream, SocketAddr)) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let result = self.socket.async_io(Interest::READABLE, TcpListener::accept).await.and_then(prepare);
            let error = match result {
                Ok((socket, remote)) => {
                    backoff.reset();
                    metrics.accepted();
                    accepted(socket, remote);
                    continue;
                }
                Err(error) => error,
            };
            metrics.failed();
            if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted | io::ErrorKind::InvalidInput)
            {
                continue;
            }
            let pause = backoff.next_delay();
            tracing::warn!(local_addr = %self.local_addr, %error, pause_ms = pause.as_millis(), "failed to accept a connection");
            if is_starved(&error) {
                self.shed(metrics);
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Accepts one connection with the reserved descriptor and closes it, so that the client fails at once rather than waiting in
    /// the backlog.
    fn shed(&mut self, metrics: &AcceptMetrics) {
        drop(self.reserve.take());
        if let Ok((socket, _)) = self.socket.get_ref().accept() {
            drop(socket);
            metrics.shed();
        }
        self.reserve = reserve();
    }
}

/// A socket that is bound, but not listening yet.
fn bound(address: SocketAddr) -> io::Result<TcpListener> {
    let (socket, address) = socket::open(address, Type::STREAM, Protocol::TCP)?;
    socket.set_reuse_address(true)?;
    // Accepted sockets inherit these.
    socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE))?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

fn listen(socket: &TcpListener) -> io::Result<()> {
    let socket = SockRef::from(socket);
    // Without `SO_REUSEADDR`, the connections that were accepted earlier would make `listen` fail.
    socket.set_reuse_address(true)?;
    socket.listen(BACKLOG)
}

/// Makes the kernel refuse connections. The socket keeps its port, and no other socket can bind it.
fn stop_listening(socket: &TcpListener) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_reuse_address(false)?;
    socket.shutdown(Shutdown::Read)
}

fn register(socket: TcpListener) -> io::Result<AsyncFd<TcpListener>> {
    #[expect(deprecated, reason = "a std listener always returns its own, open descriptor; the replacement is unsafe code")]
    AsyncFd::new(socket)
}

/// Retries until `attempt` succeeds, because the system may be temporarily short of memory or descriptors.
async fn retried<T>(local_addr: SocketAddr, failed: &str, attempt: impl Fn() -> io::Result<T>) -> T {
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(error) => tracing::warn!(%local_addr, %error, "{failed}; retrying"),
        }
        tokio::time::sleep(PAUSE_MAX).await;
    }
}

fn reserve() -> Option<File> {
    File::open("/dev/null").ok()
}

fn is_starved(error: &io::Error) -> bool {
    let starved = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    starved.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Sets the options that an accepted socket does not inherit, and converts an IPv4-mapped address to IPv4.
fn prepare((socket, remote): (TcpStream, SocketAddr)) -> io::Result<(TcpStream, SocketAddr)> {
    socket.set_nonblocking(true)?;
    SockRef::from(&socket).set_tcp_nodelay(true)?;
    Ok((socket, SocketAddr::new(remote.ip().to_canonical(), remote.port())))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::Ipv6Addr;
    use std::sync::Arc;

    use tokio::sync::mpsc;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::server::listener::metrics::IngressMetrics;

    #[tokio::test]
    async fn a_taken_port_names_field_address_and_what_to_do() {
        let first = Listener::bind("derp.listen", SocketAddr::from(([127, 0, 0, 1], 0))).expect("free port");
        let error = Listener::bind("derp.listen", first.local_addr()).expect_err("taken").to_string();
        assert!(
            error.contains("derp.listen") && error.contains(&first.local_addr().to_string()) && error.contains("another port"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_closed_gate_refuses_keeps_port_and_connections_and_opens_again() {
        let listener = Listener::bind("derp.listen", SocketAddr::from(([127, 0, 0, 1], 0))).expect("free port");
        let address = listener.local_addr();
        let waiting = TcpStream::connect(address).expect("the kernel takes it");
        let (accepted, mut sockets) = mpsc::channel(4);
        let (tracker, cancel) = (TaskTracker::new(), CancellationToken::new());
        let gate = Arc::new(Gate::default());
        gate.set_for_clients(false);
        let (behind, ended) = (Arc::clone(&gate), cancel.clone());
        tracker.spawn(async move {
            let take = move |socket, _| accepted.try_send(socket).expect("room");
            listener.run_behind(&behind, ended, IngressMetrics::default().accept("derp"), take).await;
        });
        gate.settled().await;
        let refused = || TcpStream::connect(address).expect_err("refused").kind();
        assert_eq!(refused(), io::ErrorKind::ConnectionRefused);
        assert_eq!((&waiting).read(&mut [0]).expect_err("reset").kind(), io::ErrorKind::ConnectionReset);
        assert!(TcpListener::bind(address).is_err(), "nobody else gets the port");

        // Open the gate for an ACME server, and then for clients.
        gate.set_for_directory(true);
        gate.settled().await;
        let mut first = TcpStream::connect(address).expect("connected");
        let mut served = sockets.recv().await.expect("accepted");
        gate.set_for_directory(false);
        gate.settled().await;
        assert_eq!(refused(), io::ErrorKind::ConnectionRefused);
        first.write_all(b"still here").expect("sent");
        served.set_nonblocking(false).expect("option");
        served.read_exact(&mut [0; 10]).expect("who is connected stays");
        for _ in 0..3 {
            gate.set_for_clients(true);
            gate.settled().await;
            let _client = TcpStream::connect(address).expect("connected again");
            sockets.recv().await.expect("accepted");
            gate.set_for_clients(false);
            gate.settled().await;
            assert_eq!(refused(), io::ErrorKind::ConnectionRefused);
        }
        cancel.cancel();
        tracker.close();
        tracker.wait().await;
    }

    #[tokio::test]
    async fn ipv4_clients_of_a_dual_stack_listener_have_ipv4_addresses() {
        let listener = Listener::bind("derp.listen", (Ipv6Addr::UNSPECIFIED, 0).into()).expect("bound");
        let port = listener.local_addr().port();
        let (accepted, mut sockets) = mpsc::channel(4);
        let (tracker, cancel) = (TaskTracker::new(), CancellationToken::new());
        let metrics = IngressMetrics::default().accept("derp");
        let run = listener.run(cancel.clone(), metrics.clone(), move |socket, remote| {
            accepted.try_send((socket, remote)).expect("room");
        });
        tracker.spawn(run);
        let client = TcpStream::connect(("127.0.0.1", port)).expect("connected");
        let (socket, remote) = sockets.recv().await.expect("accepted");
        assert_eq!(remote, client.local_addr().expect("address"));
        assert!(SockRef::from(&socket).tcp_nodelay().expect("option"));
        assert_eq!(SockRef::from(&socket).tcp_user_timeout().expect("option"), Some(TCP_USER_TIMEOUT));
        cancel.cancel();
        tracker.close();
        tracker.wait().await;
    }
}

//! The steps between `accept` and the protocol, for every TCP listener that clients use: the file descriptor budget, the PROXY
//! header, connection limits and eviction.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::metrics::IngressMetrics;
use super::proxy_header;
use super::refusal::RefusalReason;
use crate::base::config::Cidr;
use crate::base::lifecycle::descriptors::Descriptor;
use crate::base::lifecycle::runtimes::adopt;
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::connections::{ConnectionGate, Permit, Refusal};
use crate::dataplane::limits::turn::Turn;

/// How long one connection of an HTTP proxy may carry requests.
const PROXY_CONNECTION_DEADLINE: Duration = Duration::from_secs(60);

/// Default limit on the connections from load balancers whose PROXY header has not arrived yet.
const PROXIED_MAX: usize = 1024;

/// Admits the connections of one listener.
pub(crate) struct Acceptor {
    /// The listener's name in metrics.
    pub name: &'static str,
    /// The connection limits.
    pub gate: Arc<ConnectionGate>,
    /// Load balancers, which must send a PROXY header.
    pub balancers: Vec<Cidr>,
    /// HTTP proxies. Limits apply to the clients that their requests name.
    pub http_proxies: Vec<Cidr>,
    /// Limits the connections from load balancers and HTTP proxies whose real client address is not known yet.
    pub proxied: Arc<Semaphore>,
    /// Whether the certificate that the listener serves is usable.
    pub has_certificate: Box<dyn Fn() -> bool + Send + Sync>,
    /// The runtime on which connections run until they are authenticated.
    pub control: Handle,
    /// The runtime on which authenticated connections run.
    pub packet: Handle,
    /// The runtime whose reactor owns a socket at first: `packet`, unless the protocol moves it there later.
    pub reactor: Handle,
    /// The node's tasks.
    pub tasks: Tasks,
    /// The listeners' metrics.
    pub metrics: IngressMetrics,
}

impl Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A connection that has been accepted but not yet admitted, with the slot that it holds while it waits.
enum Queued {
    Client(Turn),
    HttpProxy(OwnedSemaphorePermit),
    /// A connection from a load balancer, whose PROXY header will name the client.
    Balancer(OwnedSemaphorePermit),
}

/// A connection's slot within the limits.
#[derive(Debug)]
pub(crate) enum Admitted {
    /// A direct client's permit.
    Client(Permit),
    /// A connection from an HTTP proxy. If one of its requests is upgraded, the client of that request needs a permit of its own.
    Proxy {
        /// Released on upgrade.
        slot: OwnedSemaphorePermit,
        /// The limits that issue the permit on upgrade.
        gate: Arc<ConnectionGate>,
        /// The socket's share of the file descriptor budget.
        descriptor: Option<Descriptor>,
    },
}

impl Admitted {
    /// When the connection must be authenticated or upgraded.
    pub(crate) fn deadline(&self) -> Instant {
        match self {
            Self::Client(permit) => permit.login_deadline().into(),
            Self::Proxy { .. } => Instant::now() + PROXY_CONNECTION_DEADLINE,
        }
    }

    /// Returns the permit for a connection that belongs to `client` from now on.
    ///
    /// # Errors
    /// A connection limit.
    pub(crate) async fn into_permit(self, client: SocketAddr) -> Result<Permit, RefusalReason> {
        match self {
            Self::Client(permit) => Ok(permit),
            Self::Proxy { slot: _slot, gate, descriptor } => Ok(Turn::of(&gate, client.ip())?.taken().await?.holding(descriptor)),
        }
    }

    /// Releases this listener's connection slot but keeps the descriptor reservation, so that another protocol can admit the
    /// connection under its own limits.
    pub(crate) fn into_descriptor(self) -> Option<Descriptor> {
        match self {
            Self::Client(permit) => permit.into_descriptor(),
            Self::Proxy { descriptor, .. } => descriptor,
        }
    }

    fn evicted(&self) -> CancellationToken {
        match self {
            Self::Client(permit) => permit.evicted(),
            Self::Proxy { .. } => CancellationToken::new(),
        }
    }
}

impl Acceptor {
    /// An acceptor for direct connections, on a listener that does not serve the node's certificate.
    pub(crate) fn new(
        name: &'static str,
        gate: Arc<ConnectionGate>,
        runtimes: [&Handle; 2],
        tasks: &Tasks,
        metrics: &IngressMetrics,
    ) -> Self {
        let [control, packet] = runtimes.map(Handle::clone);
        Self {
            name,
            gate,
            balancers: Vec::new(),
            http_proxies: Vec::new(),
            proxied: Arc::new(Semaphore::new(PROXIED_MAX)),
            has_certificate: Box::new(|| true),
            control,
            reactor: packet.clone(),
            packet,
            tasks: tasks.clone(),
            metrics: metrics.clone(),
        }
    }

    /// Admits a socket, and runs `serve` with it and the client's address in a new task. If either step fails, `refused` is
    /// called with the reason.
    pub(crate) fn accept<E, F>(
        self: &Arc<Self>,
        socket: std::net::TcpStream,
        remote: SocketAddr,
        serve: impl FnOnce(TcpStream, SocketAddr, Admitted) -> F + Send + 'static,
        refused: impl FnOnce(E) + Send + 'static,
    ) where
        E: From<RefusalReason> + Debug + Send,
        F: Future<Output = Result<(), E>> + Send,
    {
        // Check the limits before spawning, so that a connection that is refused here costs no task.
        let (mut socket, queued, descriptor) = match self.enqueue(socket, remote) {
            Ok(enqueued) => enqueued,
            Err(reason) => return refused(reason.into()),
        };
        let acceptor = Arc::clone(self);
        self.spawn(remote, refused, async move {
            let is_direct = !matches!(queued, Queued::Balancer(_));
            let (client, admitted) = acceptor.wait(&mut socket, remote, queued, descriptor).await?;
            unless_evicted(admitted.evicted(), || async {
                if is_direct {
                    acceptor.refuse_proxy_header(&socket, admitted.deadline()).await?;
                }
                serve(socket, client, admitted).await
            })
            .await
        });
    }

    /// As [`Self::accept`], for a connection that another listener has accepted.
    pub(crate) fn take_over<E, F>(
        &self,
        client: SocketAddr,
        descriptor: Option<Descriptor>,
        serve: impl FnOnce(Permit) -> F + Send + 'static,
        refused: impl FnOnce(E) + Send + 'static,
    ) where
        E: From<RefusalReason> + Debug + Send,
        F: Future<Output = Result<(), E>> + Send,
    {
        self.serve_in_turn(Turn::of(&self.gate, client.ip()), client, descriptor, serve, refused);
    }

    /// As [`Self::take_over`], for a connection that is already queued.
    pub(crate) fn serve_in_turn<E, F>(
        &self,
        turn: Result<Turn, Refusal>,
        client: SocketAddr,
        descriptor: Option<Descriptor>,
        serve: impl FnOnce(Permit) -> F + Send + 'static,
        refused: impl FnOnce(E) + Send + 'static,
    ) where
        E: From<RefusalReason> + Debug + Send,
        F: Future<Output = Result<(), E>> + Send,
    {
        self.spawn(client, refused, async move {
            let permit = async { turn?.taken().await }.await.map_err(RefusalReason::Limit)?.holding(descriptor);
            unless_evicted(permit.evicted(), || serve(permit)).await
        });
    }

    fn spawn<E: Debug>(
        &self,
        remote: SocketAddr,
        refused: impl FnOnce(E) + Send + 'static,
        connection: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        let (cancel, listener) = (self.tasks.cancel.clone(), self.name);
        self.tasks.spawn_on(&self.control, async move {
            if let Some(Err(reason)) = cancel.run_until_cancelled(connection).await {
                tracing::debug!(listener, %remote, ?reason, "connection refused");
                refused(reason);
            }
        });
    }

    fn enqueue(&self, socket: std::net::TcpStream, remote: SocketAddr) -> Result<(TcpStream, Queued, Descriptor), RefusalReason> {
        if !(self.has_certificate)() {
            return Err(RefusalReason::OwnCertificate);
        }
        let queued = if contains(&self.balancers, remote) { Queued::Balancer(self.proxy_slot()?) } else { self.queue(remote)? };
        let descriptor = Descriptor::reserve().ok_or(RefusalReason::OpenFiles)?;
        Ok((adopt(&self.reactor, socket).map_err(|_| RefusalReason::Reactor)?, queued, descriptor))
    }

    fn queue(&self, remote: SocketAddr) -> Result<Queued, RefusalReason> {
        if contains(&self.http_proxies, remote) {
            return self.proxy_slot().map(Queued::HttpProxy);
        }
        Ok(Queued::Client(Turn::of(&self.gate, remote.ip())?))
    }

    fn proxy_slot(&self) -> Result<OwnedSemaphorePermit, RefusalReason> {
        Arc::clone(&self.proxied).try_acquire_owned().map_err(|_| RefusalReason::ProxiedTotal)
    }

    /// Waits until the limits admit the connection. Also returns the client's address, which a PROXY header may supply.
    async fn wait(
        &self,
        socket: &mut TcpStream,
        mut remote: SocketAddr,
        mut queued: Queued,
        descriptor: Descriptor,
    ) -> Result<(SocketAddr, Admitted), RefusalReason> {
        let descriptor = Some(descriptor);
        loop {
            match queued {
                Queued::Balancer(_slot) => {
                    if let Some(client) = Box::pin(proxy_header::client_of(socket)).await.map_err(|error| error.reason())? {
                        self.metrics.proxied(self.name, "proxy_protocol");
                        remote = client;
                    }
                    queued = self.queue(remote)?;
                }
                Queued::HttpProxy(slot) => {
                    return Ok((remote, Admitted::Proxy { slot, gate: Arc::clone(&self.gate), descriptor }));
                }
                Queued::Client(turn) => {
                    let _waiting = self.metrics.waiting(self.name);
                    return Ok((remote, Admitted::Client(turn.taken().await?.holding(descriptor))));
                }
            }
        }
    }

    /// On a listener with load balancers, no other peer may send a PROXY header.
    async fn refuse_proxy_header(&self, socket: &TcpStream, deadline: Instant) -> Result<(), RefusalReason> {
        if self.balancers.is_empty() {
            return Ok(());
        }
        let sends_header = timeout_at(deadline, proxy_header::sends_header(socket)).await.map_err(|_| RefusalReason::Silent)?;
        if sends_header { Err(RefusalReason::ProxyUntrusted) } else { Ok(()) }
    }
}

fn contains(networks: &[Cidr], remote: SocketAddr) -> bool {
    networks.iter().any(|network| network.contains(remote.ip()))
}

/// Runs `serve` until it completes or the connection is evicted. Its future is created and boxed here, after admission, so that
/// the tasks of queued connections stay small.
async fn unless_evicted<E: From<RefusalReason>, F: Future<Output = Result<(), E>>>(
    evicted: CancellationToken,
    serve: impl FnOnce() -> F,
) -> Result<(), E> {
    let served = evicted.run_until_cancelled(Box::pin(serve())).await;
    served.unwrap_or_else(|| Err(RefusalReason::Evicted.into()))
}

//! From an accepted socket to what it is for: a target that registers, a caller that waits, or a target that comes for him (`tx3.md`
//! section 3.1).

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use causeway_control::PeerStream;
use causeway_proto::presence::Rank;
use causeway_proto::tx3::control::ALPN;
use causeway_proto::tx3::mesh::{Answer, CALL_LEN, Call};
use causeway_proto::tx3::opening::OPENING_LEN;
use causeway_proto::tx3::{CertDigest, Dialect, Notice, Opening, RefusalCode, Token};
use parking_lot::Mutex;
use rustls::ServerConfig;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, split};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::config::Live;
use super::control::{Control, refuse};
use super::fleet::{HandoverError, answer, hand_over, key};
use super::mailbox::{Farewell, MailboxReceiver, MailboxSender};
use super::metrics::{Refused, Tx3Metrics, Waited};
use super::pace::Pace;
use super::rules::{Refusal, Rules};
use super::served::Served;
use super::splice::{Flow, Parted, join, splice};
use crate::lifecycle::runtimes::adopt;
use crate::lifecycle::tasks::Tasks;
use crate::limits::connections::{ConnectionGate, ConnectionLimits, Permit};
use crate::limits::turn::Turn;
use crate::protocol::claims::Fleet;

/// How long the first bytes and the TLS handshake of a target may take together.
const OPENING_DEADLINE: Duration = Duration::from_secs(5);

/// A dead peer is noticed after these: as long as stock programs need.
pub(super) const KEEPALIVE_IDLE: Duration = Duration::from_secs(7);
pub(super) const KEEPALIVE_PROBES: u32 = 3;

/// Between attempts to tell the fleet of a target that it takes no claims on yet.
const CLAIM_PAUSE: Duration = Duration::from_millis(500);

/// How long targets have to take the last that they are told.
const FAREWELL_TIME: Duration = Duration::from_millis(500);

/// What the relay is made of.
#[derive(Clone, Debug)]
pub(super) struct RelayParts {
    /// What stock targets are told by.
    pub(super) dialect: Dialect,
    /// Connections altogether and by source.
    pub(super) connections: ConnectionLimits,
    pub(super) live: Live,
    /// Where connections are sorted, and control streams run.
    pub(super) control: Handle,
    /// Where bytes are copied, and whose reactor the sockets belong to.
    pub(super) packet: Handle,
    pub(super) tasks: Tasks,
    /// The way to other nodes.
    pub(super) fleet: Fleet,
}

/// A caller that waits. He is not read from: what he has sent stays in the kernel.
#[derive(Debug)]
pub(super) enum Caller {
    Here {
        socket: TcpStream,
        permit: Permit,
    },
    /// At the node at the other end.
    Elsewhere(Box<PeerStream>),
}

impl Caller {
    /// Joins him with his target, until that is over.
    async fn join(self, mut target: TcpStream, flow: &Flow) -> Parted {
        match self {
            Self::Here { socket, permit } => {
                let _until_over = permit;
                splice(target, socket, flow).await
            }
            Self::Elsewhere(mut stream) => match answer(&mut stream, Answer::Joined).await {
                Ok(()) => join(target.split(), split(stream), flow).await,
                Err(_) => Parted::Io,
            },
        }
    }
}

/// The relay of a node.
pub(super) struct Relay {
    dialect: Dialect,
    /// Its certificates. A few at most.
    served: ArcSwap<Vec<Served>>,
    gate: Arc<ConnectionGate>,
    rules: Mutex<Rules<MailboxSender, Caller>>,
    live: ArcSwap<Live>,
    /// The next deadline may have changed.
    called: Notify,
    metrics: Tx3Metrics,
    control: Handle,
    packet: Handle,
    tasks: Tasks,
    fleet: Fleet,
    /// Counts control streams.
    controls: TaskTracker,
    /// Counts streams.
    splices: TaskTracker,
    /// Ends them. Another one when targets are taken again.
    cut: ArcSwap<CancellationToken>,
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").field("served", &self.served).finish_non_exhaustive()
    }
}

impl Relay {
    /// A relay that has no certificate yet: nobody can register.
    pub(super) fn new(parts: RelayParts) -> Arc<Self> {
        let RelayParts { dialect, connections, live, control, packet, tasks, fleet } = parts;
        Arc::new(Self {
            dialect,
            served: ArcSwap::default(),
            gate: ConnectionGate::new(connections),
            rules: Mutex::new(Rules::new(live.limits)),
            live: ArcSwap::from_pointee(live),
            called: Notify::new(),
            metrics: Tx3Metrics::default(),
            control,
            packet,
            cut: ArcSwap::from_pointee(tasks.cancel.child_token()),
            tasks,
            fleet,
            controls: TaskTracker::new(),
            splices: TaskTracker::new(),
        })
    }

    /// Goes on with these certificates. Targets that are registered stay.
    pub(super) fn serve_as(&self, served: Vec<Served>) {
        self.served.store(Arc::new(served));
    }

    pub(super) const fn metrics(&self) -> &Tx3Metrics {
        &self.metrics
    }

    /// How many connections there are.
    #[cfg(test)]
    pub(super) fn connections(&self) -> usize {
        self.gate.occupancy().0
    }

    /// Goes on with other numbers. Targets that may not register any more are sent away.
    pub(super) fn reload(&self, connections: ConnectionLimits, live: Live) {
        self.gate.set_limits(connections);
        let live = Arc::new(live);
        // Before the look at who is registered: whoever registers after it is held against this.
        self.live.store(Arc::clone(&live));
        let mut rules = self.rules.lock();
        rules.set_limits(live.limits);
        let unwanted = rules.registered().filter(|(digest, _)| !live.allow.has(digest));
        unwanted.for_each(|(_, mailbox)| mailbox.close(Farewell::NotAllowed));
    }

    /// Ends a target's registration and its streams. Whether it was registered.
    pub(super) fn kick(&self, target: &CertDigest) -> bool {
        self.rules.lock().kick(target).inspect(|mailbox| mailbox.close(Farewell::Kicked)).is_some()
    }

    /// Takes a socket that was accepted.
    pub(super) fn take(self: &Arc<Self>, socket: std::net::TcpStream, remote: SocketAddr) {
        let turn = match Turn::of(&self.gate, remote.ip()) {
            Ok(turn) => turn,
            Err(refusal) => return self.metrics.refused(Refused::Limit(refusal)),
        };
        let Ok(socket) = prepare(&socket).and_then(|()| adopt(&self.packet, socket)) else {
            return self.metrics.refused(Refused::Reactor);
        };
        let relay = Arc::clone(self);
        let serve = async move {
            let served = tokio::select! {
                () = relay.tasks.cancel.cancelled() => Ok(()),
                served = relay.serve(socket, remote, turn) => served,
            };
            if let Err(why) = served {
                tracing::debug!(%remote, ?why, "tx3 connection refused");
                relay.metrics.refused(why);
            }
        };
        self.tasks.spawn_on(&self.control, serve);
    }

    async fn serve(self: &Arc<Self>, socket: TcpStream, remote: SocketAddr, turn: Turn) -> Result<(), Refused> {
        let permit = turn.taken().await.map_err(Refused::Limit)?;
        let evicted = permit.evicted();
        tokio::select! {
            () = evicted.cancelled() => Err(Refused::Evicted),
            served = self.sort(socket, remote, permit) => served,
        }
    }

    async fn sort(self: &Arc<Self>, mut socket: TcpStream, remote: SocketAddr, permit: Permit) -> Result<(), Refused> {
        let by = Instant::now() + OPENING_DEADLINE;
        let mut first = [0; OPENING_LEN];
        timeout_at(by, socket.read_exact(&mut first)).await.map_err(|_| Refused::Silent)?.map_err(|_| Refused::Silent)?;
        let named = self.served.load().iter().find(|served| served.digest.as_bytes() == &first).map(|served| served.tls.clone());
        let opening = self.rules.lock().opening(first, named.is_some());
        match (opening, named) {
            // Apart, so that claims hold little.
            (Some(Opening::Control), Some(tls)) => Box::pin(self.serve_target(socket, &tls, remote, permit, by)).await,
            (Some(Opening::Claim(token)), _) => self.join(&token, socket, permit),
            (opening, _) => {
                let is_here = matches!(opening, Some(Opening::Initiator(_)));
                let call = Call { target: CertDigest::from_bytes(first), origin: remote };
                Box::pin(self.call(&call, is_here, socket, permit)).await
            }
        }
    }

    /// Lets a caller wait for his target where that is: here, or at another node.
    async fn call(self: &Arc<Self>, call: &Call, is_here: bool, socket: TcpStream, mut permit: Permit) -> Result<(), Refused> {
        if !is_here && self.fleet.elsewhere(&key(&call.target)).is_none() {
            return Err(Refused::Unknown);
        }
        permit.authenticate().map_err(Refused::Limit)?;
        let until = Instant::now() + self.live.load().claim;
        while let Some(holder) = self.fleet.elsewhere(&key(&call.target)) {
            match timeout_at(until, hand_over(&self.fleet, call, holder)).await {
                Ok(Ok(stream)) => {
                    self.pass_on(stream, socket, permit);
                    return Ok(());
                }
                // Perhaps another one has it.
                Ok(Err(HandoverError::Stale)) => {}
                Ok(Err(HandoverError::Unreachable(error))) => {
                    tracing::debug!(target = %call.target, %error, "failed to reach the node that holds a tx3 target");
                    return Err(Refused::Unreachable);
                }
                Ok(Err(HandoverError::Ended(error))) => {
                    tracing::debug!(target = %call.target, %error, "failed to splice a tx3 initiator to a target on another node");
                    return Err(Refused::Elsewhere);
                }
                Err(_) => return Err(Refused::Elsewhere),
            }
        }
        self.park(call, Caller::Here { socket, permit })
    }

    /// Takes a caller of another node for a target that is here.
    pub(super) fn take_call(self: &Arc<Self>, mut stream: PeerStream) {
        let relay = Arc::clone(self);
        self.tasks.spawn_on(&self.control, async move {
            let mut call = [0; CALL_LEN];
            let read = timeout(OPENING_DEADLINE, stream.read_exact(&mut call)).await;
            let call = read.is_ok_and(|read| read.is_ok()).then(|| Call::from_bytes(&call)).flatten();
            let Some(call) = call else { return relay.metrics.refused(Refused::Silent) };
            let is_here = relay.rules.lock().told(&call.target).is_some();
            let parked = if is_here {
                relay.park(&call, Caller::Elsewhere(Box::new(stream)))
            } else {
                drop(answer(&mut stream, Answer::Unknown).await);
                Err(Refused::Unknown)
            };
            if let Err(why) = parked {
                relay.metrics.refused(why);
            }
        });
    }

    async fn serve_target(
        self: &Arc<Self>,
        socket: TcpStream,
        tls: &[Arc<ServerConfig>; 2],
        remote: SocketAddr,
        mut permit: Permit,
        by: Instant,
    ) -> Result<(), Refused> {
        // Apart, as it needs more room than what follows, which lasts.
        let shaken = timeout_at(by, Box::pin(self.shake_hands(socket, tls))).await.map_err(|_| Refused::TlsTimeout)?;
        let (tls, dialect, target) = shaken.map_err(|error| {
            tracing::debug!(%remote, %error, "TLS handshake of a tx3 target failed");
            Refused::TlsFailed
        })?;
        let (code, why) = match self.register(target, remote, &mut permit) {
            Ok((mut registered, missed, receiver)) => {
                tracing::debug!(%target, %remote, ?dialect, "tx3 target registered");
                let end = tokio::select! {
                    end = Control::new(tls, dialect).run(missed, receiver) => end,
                    never = registered.tell_fleet() => match never {},
                };
                drop(registered);
                tracing::debug!(%target, %remote, ?end, "tx3 target disconnected");
                self.metrics.control_ended(end);
                return Ok(());
            }
            Err(why @ Refused::NotAllowed) => (RefusalCode::NOT_ALLOWED, why),
            Err(why @ Refused::Ending) => (RefusalCode::ENDING, why),
            Err(why @ Refused::Rule(Refusal::TargetsOfSource)) => (RefusalCode::SOURCE, why),
            Err(why) => (RefusalCode::FULL, why),
        };
        refuse(tls, dialect, code).await;
        Err(why)
    }

    /// Whoever names our dialect gets it. Other names are nobody's business here.
    async fn shake_hands(
        &self,
        socket: TcpStream,
        [ours, stock]: &[Arc<ServerConfig>; 2],
    ) -> io::Result<(Box<TlsStream<TcpStream>>, Dialect, CertDigest)> {
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
        let speaks_ours = start.client_hello().alpn().is_some_and(|mut names| names.any(|name| name == ALPN));
        let (config, dialect) = if speaks_ours { (ours, Dialect::C) } else { (stock, self.dialect) };
        let tls = Box::new(start.into_stream(Arc::clone(config)).await?);
        let certificate = tls.get_ref().1.peer_certificates().and_then(|certificates| certificates.first());
        let target = CertDigest::of(certificate.ok_or(io::ErrorKind::InvalidData)?);
        Ok((tls, dialect, target))
    }

    fn register(
        self: &Arc<Self>,
        target: CertDigest,
        remote: SocketAddr,
        permit: &mut Permit,
    ) -> Result<(Registered, Vec<Notice>, MailboxReceiver), Refused> {
        permit.authenticate().map_err(Refused::Limit)?;
        let (mailbox, receiver) = MailboxSender::new();
        let mut rules = self.rules.lock();
        if self.controls.is_closed() {
            return Err(Refused::Ending);
        }
        if !self.live.load().allow.has(&target) {
            return Err(Refused::NotAllowed);
        }
        let registration = rules.register(target, remote.ip(), mailbox).map_err(Refused::Rule)?;
        // Under the lock, so that the newest registration has the newest claim.
        let claim = self.fleet.claim(key(&target));
        self.count(&rules);
        drop(rules);
        self.metrics.registrations.inc();
        if let Some(before) = registration.replaced {
            before.close(Farewell::Replaced);
        }
        let (relay, counted) = (Arc::clone(self), self.controls.token());
        let registered = Registered { relay, target, generation: registration.generation, claim, _counted: counted };
        Ok((registered, registration.missed, receiver))
    }

    /// Lets a caller wait for a target that is here. No task stays with him.
    fn park(&self, call: &Call, caller: Caller) -> Result<(), Refused> {
        let until = Instant::now() + self.live.load().claim;
        let mut rules = self.rules.lock();
        let token = rules.call(call.target, call.origin, caller, until.into_std()).map_err(Refused::Rule)?;
        let notice = Notice { token: token.clone(), origin: Some(call.origin) };
        let told = rules.told(&call.target).is_some_and(|mailbox| mailbox.send(notice));
        let deaf = if told { None } else { rules.give_up(&token) };
        self.count(&rules);
        drop(rules);
        self.called.notify_one();
        if deaf.is_some() { Err(Refused::Deaf) } else { Ok(()) }
    }

    /// Joins a target with the caller it has come for.
    fn join(self: &Arc<Self>, token: &Token, socket: TcpStream, mut permit: Permit) -> Result<(), Refused> {
        permit.authenticate().map_err(Refused::Limit)?;
        let mut rules = self.rules.lock();
        let claimed = rules.claim(token, Instant::now().into_std());
        self.count(&rules);
        drop(rules);
        let claimed = claimed.map_err(Refused::Rule)?;
        self.metrics.waited(Waited::Joined);
        let joined = Joined::new(self, claimed.target);
        let (live, now) = (self.live.load_full(), Instant::now().into_std());
        claimed.pace.set(live.target_bytes_per_second, now);
        let flow = Flow {
            own: Pace::new(live.splice_bytes_per_second, now),
            target: claimed.pace,
            idle: live.idle,
            written: self.metrics.bytes(),
        };
        let (cut, kicked, counted, caller) = (self.cut.load_full(), claimed.cut, self.splices.token(), claimed.caller);
        self.tasks.spawn_on(&self.packet, async move {
            // The connection keeps its place until the stream has ended.
            let _until_over = (counted, permit);
            let parted = cut.run_until_cancelled(kicked.run_until_cancelled(caller.join(socket, &flow))).await.flatten();
            tracing::debug!(target = %joined.target, ?parted, "tx3 stream closed");
            joined.relay.metrics.parted(parted);
        });
        Ok(())
    }

    /// Passes bytes on between a caller here and the node that has his target: there they are counted, and keep their pace.
    fn pass_on(&self, stream: PeerStream, mut caller: TcpStream, permit: Permit) {
        let (cut, counted) = (self.cut.load_full(), self.splices.token());
        self.tasks.spawn_on(&self.packet, async move {
            let _until_over = (counted, permit);
            cut.run_until_cancelled(join(split(stream), caller.split(), &Flow::default())).await;
        });
    }

    /// Closes callers whose target does not come. One task for all of them.
    pub(super) async fn keep_time(self: Arc<Self>) {
        loop {
            let next = self.rules.lock().next_deadline();
            let due = async {
                match next {
                    Some(next) => sleep_until(next.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.tasks.cancel.cancelled() => return,
                () = self.called.notified() => continue,
                () = due => {}
            }
            let mut rules = self.rules.lock();
            let expired = rules.expired(Instant::now().into_std());
            self.count(&rules);
            drop(rules);
            expired.iter().for_each(|_| self.metrics.waited(Waited::Expired));
        }
    }

    /// Sends all targets away, evenly within `over`, lets streams end by themselves meanwhile, for as long as the configuration says at least, and
    /// cuts the rest.
    pub(super) async fn let_go(&self, over: Duration) {
        let by = Instant::now() + over.max(self.live.load().drain);
        let left = || by.saturating_duration_since(Instant::now());
        self.controls.close();
        self.splices.close();
        let mailboxes: Vec<MailboxSender> = self.rules.lock().registered().map(|(_, mailbox)| mailbox.clone()).collect();
        let apart = over.div_f64(mailboxes.len().max(1) as f64);
        for mailbox in mailboxes {
            mailbox.close(Farewell::GoAway(left()));
            if !apart.is_zero() {
                sleep(apart).await;
            }
        }
        let _late = timeout(FAREWELL_TIME, self.controls.wait()).await;
        if timeout(left(), self.splices.wait()).await.is_err() {
            tracing::info!(streams = self.splices.len(), "closing tx3 streams that are still open at the drain deadline");
        }
        self.cut.load().cancel();
    }

    /// Takes targets again after they were let go.
    pub(super) fn take_again(&self) {
        self.cut.store(Arc::new(self.tasks.cancel.child_token()));
        self.splices.reopen();
        self.controls.reopen();
    }

    fn count(&self, rules: &Rules<MailboxSender, Caller>) {
        let (targets, waiting) = rules.counts();
        self.metrics.targets.set(targets as i64);
        self.metrics.waiting.set(waiting as i64);
    }
}

/// Ends a registration on drop, however its task ends.
struct Registered {
    relay: Arc<Relay>,
    target: CertDigest,
    generation: u64,
    /// By which other nodes know of it.
    claim: Option<Rank>,
    _counted: TaskTrackerToken,
}

impl Registered {
    /// Tells the fleet of the target as soon as it takes such claims.
    async fn tell_fleet(&mut self) -> Infallible {
        while self.claim.is_none() {
            sleep(CLAIM_PAUSE).await;
            let rules = self.relay.rules.lock();
            if rules.is_newest(&self.target, self.generation) {
                self.claim = self.relay.fleet.claim(key(&self.target));
            }
        }
        std::future::pending().await
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        if let Some(rank) = self.claim {
            self.relay.fleet.release(key(&self.target), rank);
        }
        let mut rules = self.relay.rules.lock();
        let closed = rules.ended(&self.target, self.generation);
        self.relay.count(&rules);
        drop(rules);
        closed.iter().for_each(|_| self.relay.metrics.waited(Waited::TargetGone));
    }
}

/// Gives the place of a stream back on drop.
struct Joined {
    relay: Arc<Relay>,
    target: CertDigest,
}

impl Joined {
    fn new(relay: &Arc<Relay>, target: CertDigest) -> Self {
        relay.metrics.splices.inc();
        Self { relay: Arc::clone(relay), target }
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        self.relay.metrics.splices.dec();
        self.relay.rules.lock().parted(&self.target);
    }
}

/// Sets what holds for tx3 alone; the listener has set the rest.
pub(super) fn prepare(socket: &std::net::TcpStream) -> io::Result<()> {
    let socket = SockRef::from(socket);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_IDLE).with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(KEEPALIVE_IDLE * (KEEPALIVE_PROBES + 1)))
}

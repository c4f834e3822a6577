//! The tx3 relay's state and streams. A target is a registered service, and an initiator is a client that connects to one. The
//! initiator waits until the target accepts, and the two are then spliced.

mod accept;
mod register;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use causeway_control::PeerStream;
use causeway_proto::tx3::mesh::{Answer, Call};
use causeway_proto::tx3::{CertDigest, Dialect, Notice, Token};
use causeway_rpc::wire::tunnels::ActiveTunnel;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::access::{Access, AccessSettings, Grant, Port};
use super::config::Live;
use super::fleet::{HandoverError, answer, hand_over, key, read_call};
use super::mailbox::{Farewell, MailboxSender};
use super::metrics::{Refused, Tx3Metrics, Waited};
use super::overview::Overview;
use super::rules::{Refusal, Rules};
use super::served::Served;
use super::splice::{Flow, Leg, SpliceEnd, splice};
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::connections::{ConnectionLimits, Permit};
use crate::dataplane::limits::shared_rate::SharedRate;
use crate::dataplane::networks::{Meter, Networks};
use crate::dataplane::transport::Transport;
use crate::server::listener::acceptor::Acceptor;
use crate::server::protocol::claims::Fleet;
use crate::server::protocol::contract::DrainPlan;

/// How long the first bytes and the TLS handshake of a target may take together.
const OPENING_DEADLINE: Duration = Duration::from_secs(5);

/// How long targets have to read their last control message.
const GO_AWAY_GRACE: Duration = Duration::from_millis(500);

/// How long streams outlive their target's access, so that the target can close its sessions gracefully.
const WITHDRAWAL_GRACE: Duration = Duration::from_secs(1);

/// How often to check whether a target has registered at another node.
const TAKEOVER_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The settings and node services that a [`Relay`] needs.
pub(super) struct RelayParts {
    /// The protocol variant used with targets that are built on the original tx3 crate.
    pub(super) dialect: Dialect,
    pub(super) acceptor: Acceptor,
    pub(super) live: Live,
    pub(super) access: AccessSettings,
    /// See [`Relay::ephemeral`].
    pub(super) ephemeral: Served,
    /// Presence, and streams to other nodes.
    pub(super) fleet: Fleet,
    pub(super) networks: Arc<Networks>,
}

/// A client's connection.
#[derive(Debug)]
pub(super) struct Connection {
    io: Transport,
    permit: Permit,
    port: Port,
    /// Whether the endpoints reconnect by themselves, so that a shutdown need not wait for the stream.
    is_resumable: bool,
}

/// A registered target.
#[derive(Debug)]
struct Target {
    mailbox: MailboxSender,
    grant: Grant,
    /// The port on which the target registered.
    port: Port,
    meter: Arc<Meter>,
    since_us: u64,
}

/// A waiting initiator. The relay does not read from it, so its data stays in the kernel's buffer.
#[derive(Debug)]
pub(super) enum Initiator {
    Here(Connection),
    /// An initiator that another node forwards, and the port on which it arrived there.
    Elsewhere(Box<PeerStream>, Port),
}

impl Initiator {
    const fn port(&self) -> Port {
        match self {
            Self::Here(connection) => connection.port,
            Self::Elsewhere(_, port) => *port,
        }
    }

    /// Splices the initiator to its target until the stream ends.
    async fn join(self, target: Leg, flow: &Flow) -> SpliceEnd {
        match self {
            Self::Here(Connection { io, permit: _permit, .. }) => splice(target, io.into(), flow).await,
            Self::Elsewhere(mut stream, _) => match answer(&mut stream, Answer::Joined).await {
                Ok(()) => splice(target, Leg::Layered(stream), flow).await,
                Err(_) => SpliceEnd::Io,
            },
        }
    }
}

/// The cancellation tokens that cut streams during a drain.
struct Cuts {
    resumable: CancellationToken,
    all: CancellationToken,
}

impl Cuts {
    fn new(tasks: &Tasks) -> Arc<Self> {
        let all = tasks.cancel.child_token();
        Arc::new(Self { resumable: all.child_token(), all })
    }
}

/// The relay of a node.
pub(super) struct Relay {
    dialect: Dialect,
    /// The relay's certificates. There are only a few.
    served: ArcSwap<Vec<Served>>,
    /// A certificate that lasts only as long as this process. The DERP port announces its digest to targets that know only the
    /// node's name.
    ephemeral: Served,
    /// The certificate that invitations pin.
    pub(super) pinned: Mutex<Option<CertDigest>>,
    pub(super) access: Access,
    pub(super) overview: watch::Sender<Overview>,
    acceptor: Arc<Acceptor>,
    rules: Mutex<Rules<Target, Initiator>>,
    live: ArcSwap<Live>,
    /// Notified when an initiator starts to wait, which may change the next deadline.
    called: Notify,
    metrics: Tx3Metrics,
    tasks: Tasks,
    fleet: Fleet,
    networks: Arc<Networks>,
    /// Counts control streams.
    controls: TaskTracker,
    /// Counts the streams that a drain waits for.
    splices: TaskTracker,
    /// Replaced when the relay accepts targets again after a drain.
    cuts: ArcSwap<Cuts>,
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").field("served", &self.served).finish_non_exhaustive()
    }
}

impl Relay {
    /// A relay that has only its ephemeral certificate so far.
    pub(super) fn new(parts: RelayParts) -> Arc<Self> {
        let RelayParts { dialect, acceptor, live, access, ephemeral, fleet, networks } = parts;
        let tasks = acceptor.tasks.clone();
        Arc::new(Self {
            dialect,
            served: ArcSwap::default(),
            ephemeral,
            pinned: Mutex::default(),
            access: Access::new(access, live.allow.clone()),
            overview: watch::Sender::default(),
            acceptor: Arc::new(acceptor),
            rules: Mutex::new(Rules::new(fleet.view.own(), live.limits)),
            live: ArcSwap::from_pointee(live),
            called: Notify::new(),
            metrics: Tx3Metrics::default(),
            cuts: ArcSwap::new(Cuts::new(&tasks)),
            tasks,
            fleet,
            networks,
            controls: TaskTracker::new(),
            splices: TaskTracker::new(),
        })
    }

    /// Replaces the relay's certificates. Registered targets stay connected.
    pub(super) fn serve_as(&self, served: Vec<Served>) {
        self.served.store(Arc::new(served));
    }

    pub(super) const fn metrics(&self) -> &Tx3Metrics {
        &self.metrics
    }

    /// How many connections there are.
    #[cfg(test)]
    pub(super) fn connections(&self) -> usize {
        self.acceptor.gate.occupancy().0
    }

    /// Applies changed settings. Targets that may no longer register are disconnected, with their streams.
    pub(super) fn reload(&self, connections: ConnectionLimits, live: Live, access: AccessSettings) {
        self.acceptor.gate.set_limits(connections);
        self.access.reload(access, live.allow.clone());
        self.rules.lock().set_limits(live.limits);
        self.live.store(Arc::new(live));
    }

    /// Closes a target's registration and its streams. Returns whether it was registered.
    pub(super) fn kick(&self, target: &CertDigest) -> bool {
        self.rules.lock().kick(target).inspect(|target| target.mailbox.close(Farewell::Kicked)).is_some()
    }

    /// The targets that are registered here with an invitation. The caller fills in the node's name.
    pub(super) fn active_tunnels(&self) -> Vec<ActiveTunnel> {
        let describe = |(digest, target): (&CertDigest, &Target)| {
            let invitation = self.access.invitation(target.grant)?;
            Some(ActiveTunnel { invitation, digest: digest.to_string(), node: String::new(), registered_us: target.since_us })
        };
        self.rules.lock().registered().filter_map(describe).collect()
    }

    /// Queues an initiator for its target, on this node or on the node that holds the target.
    async fn call(self: &Arc<Self>, call: &Call, is_here: bool, mut initiator: Connection) -> Result<(), Refused> {
        if !is_here && self.fleet.elsewhere(&key(&call.target)).is_none() {
            return Err(Refused::Unknown);
        }
        initiator.permit.authenticate().map_err(Refused::Limit)?;
        let until = Instant::now() + self.live.load().claim;
        while let Some(holder) = self.fleet.elsewhere(&key(&call.target)) {
            match timeout_at(until, hand_over(&self.fleet, call, initiator.port, holder)).await {
                Ok(Ok(stream)) => {
                    self.pass_on(stream, initiator);
                    return Ok(());
                }
                // The claim was stale. Try the next one.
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
        self.park(call, Initiator::Here(initiator))
    }

    /// Takes an initiator that another node forwards to a target on this one.
    pub(super) fn take_call(self: &Arc<Self>, mut stream: PeerStream) {
        let relay = Arc::clone(self);
        self.tasks.spawn_on(&self.acceptor.control, async move {
            let Ok(Some((call, port))) = timeout(OPENING_DEADLINE, read_call(&mut stream)).await else {
                return relay.metrics.refused(Refused::Silent);
            };
            let is_here = relay.rules.lock().handle(&call.target).is_some();
            let parked = if is_here {
                relay.park(&call, Initiator::Elsewhere(Box::new(stream), port))
            } else {
                drop(answer(&mut stream, Answer::Unknown).await);
                Err(Refused::Unknown)
            };
            if let Err(why) = parked {
                relay.metrics.refused(why);
            }
        });
    }

    /// Queues an initiator for a local target, and notifies the target. A waiting initiator needs no task.
    fn park(&self, call: &Call, initiator: Initiator) -> Result<(), Refused> {
        let until = Instant::now() + self.live.load().claim;
        let mut rules = self.rules.lock();
        if rules.handle(&call.target).is_some_and(|target| !self.access.may_reach(initiator.port(), target.port)) {
            return Err(Refused::PrivateTarget);
        }
        let token = rules.call(call.target, call.origin, initiator, until.into_std()).map_err(Refused::Rule)?;
        let notice = Notice { token: token.clone(), origin: Some(call.origin) };
        let is_notified = rules.handle(&call.target).is_some_and(|target| target.mailbox.send(notice));
        let abandoned = if is_notified { None } else { rules.give_up(&token) };
        self.count(&rules);
        drop(rules);
        self.called.notify_one();
        if abandoned.is_some() { Err(Refused::Deaf) } else { Ok(()) }
    }

    /// Splices a target's connection to the initiator that waits for `token`. `permit` is `None` if another node forwards the
    /// connection, because that node holds the permit.
    fn join(self: &Arc<Self>, token: &Token, target: Leg, is_resumable: bool, permit: Option<Permit>) -> Result<(), Refused> {
        let mut rules = self.rules.lock();
        let claimed = rules.claim(token, Instant::now().into_std());
        let registered = claimed.as_ref().ok().and_then(|claimed| rules.handle(&claimed.target));
        let registered = registered.map(|target| (target.grant, target.port, Arc::clone(&target.meter)));
        self.count(&rules);
        drop(rules);
        let claimed = claimed.map_err(Refused::Rule)?;
        let joined = SpliceSlot::new(self, claimed.target);
        let (grant, port, meter) = registered.ok_or(Refused::Rule(Refusal::Unknown))?;
        // The target may have registered again, on the other port, while the initiator waited.
        if !self.access.may_reach(claimed.initiator.port(), port) {
            return Err(Refused::PrivateTarget);
        }
        self.metrics.waited(Waited::Joined);
        let (live, now) = (self.live.load_full(), Instant::now().into_std());
        claimed.pace.set(live.target_bytes_per_second, now);
        let flow = Flow {
            own: SharedRate::new(live.splice_bytes_per_second, now),
            target: claimed.pace,
            idle: live.idle,
            written: self.metrics.bytes(),
            meter: Some(meter),
            egress: None,
        };
        let ((drained, counted), kicked, initiator) = (self.drain_handles(is_resumable), claimed.cut, claimed.initiator);
        self.tasks.spawn_on(&self.acceptor.packet, async move {
            let _until_over = (counted, permit);
            let withdrawn = async {
                joined.relay.access.withdrawn(&joined.target, grant).await;
                sleep(WITHDRAWAL_GRACE).await;
            };
            let parted = tokio::select! {
                parted = initiator.join(target, &flow) => Some(parted),
                () = drained.cancelled() => None,
                () = kicked.cancelled() => None,
                () = withdrawn => None,
                () = joined.relay.until_target_leaves_throttle(&joined.target), if is_resumable => None,
            };
            tracing::debug!(target = %joined.target, ?parted, "tx3 stream closed");
            joined.relay.metrics.splice_ended(parted);
        });
        Ok(())
    }

    /// Waits until this relay is throttled and `target` has registered at another node, where its streams can resume.
    async fn until_target_leaves_throttle(&self, target: &CertDigest) {
        let mut overview = self.overview.subscribe();
        while overview.wait_for(Overview::has_faster_relay).await.is_ok() && self.fleet.elsewhere(&key(target)).is_none() {
            sleep(TAKEOVER_CHECK_INTERVAL).await;
        }
    }

    /// Forwards between a client and the target's node, which counts and limits the bytes.
    fn pass_on(&self, stream: PeerStream, Connection { io, permit, is_resumable, .. }: Connection) {
        let (drained, counted) = self.drain_handles(is_resumable);
        let flow = Flow { egress: Some(Arc::clone(self.networks.egress())), ..Flow::default() };
        let mut overview = self.overview.subscribe();
        // A resumable stream is cut when this relay becomes throttled, so that its client moves to a faster one. A client that
        // connects although the relay is already throttled has no better choice, and is not cut.
        let may_move = is_resumable && !overview.borrow().has_faster_relay();
        self.tasks.spawn_on(&self.acceptor.packet, async move {
            let _until_over = (counted, permit);
            tokio::select! {
                _ = splice(Leg::Layered(Box::new(stream)), io.into(), &flow) => {}
                () = drained.cancelled() => {}
                _ = overview.wait_for(Overview::has_faster_relay), if may_move => {}
            }
        });
    }

    /// Returns the token that cuts a stream during a drain, and the token that makes the drain wait for the stream.
    fn drain_handles(&self, is_resumable: bool) -> (CancellationToken, TaskTrackerToken) {
        let cuts = self.cuts.load();
        (if is_resumable { &cuts.resumable } else { &cuts.all }.clone(), self.splices.token())
    }

    /// Closes initiators whose target does not accept them in time. One task serves all deadlines.
    pub(super) async fn expire_waiting(self: Arc<Self>) {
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

    /// Disconnects all targets, lets streams finish until the deadline, and cuts the rest. Returns how many it cut.
    pub(super) async fn let_go(&self, plan: DrainPlan) -> usize {
        let by = Instant::now() + plan.time_for_streams(self.live.load().drain);
        let left = || by.saturating_duration_since(Instant::now());
        self.controls.close();
        self.splices.close();
        let mailboxes: Vec<MailboxSender> = self.rules.lock().registered().map(|(_, target)| target.mailbox.clone()).collect();
        let apart = plan.over.div_f64(mailboxes.len().max(1) as f64);
        for mailbox in mailboxes {
            mailbox.close(Farewell::GoAway(left()));
            if !apart.is_zero() {
                sleep(apart).await;
            }
        }
        let _late = timeout(GO_AWAY_GRACE, self.controls.wait()).await;
        // A shutdown (no grace period) cuts resumable streams at once, because their endpoints reconnect. A drain waits for them,
        // since this may be their only relay.
        if plan.grace.is_zero() {
            self.cuts.load().resumable.cancel();
        }
        let _late = timeout(left(), self.splices.wait()).await;
        let streams = self.splices.len();
        if streams > 0 {
            tracing::info!(streams, "closing tx3 streams that are still open at the drain deadline");
        }
        self.cuts.load().all.cancel();
        streams
    }

    /// Accepts targets again after a drain.
    pub(super) fn take_again(&self) {
        self.cuts.store(Cuts::new(&self.tasks));
        self.splices.reopen();
        self.controls.reopen();
    }

    fn count(&self, rules: &Rules<Target, Initiator>) {
        let (targets, waiting) = rules.counts();
        self.metrics.targets.set(targets as i64);
        self.metrics.waiting.set(waiting as i64);
    }
}

/// Releases a stream's slot on drop.
struct SpliceSlot {
    relay: Arc<Relay>,
    target: CertDigest,
}

impl SpliceSlot {
    fn new(relay: &Arc<Relay>, target: CertDigest) -> Self {
        relay.metrics.splices.inc();
        Self { relay: Arc::clone(relay), target }
    }
}

impl Drop for SpliceSlot {
    fn drop(&mut self) {
        self.relay.metrics.splices.dec();
        self.relay.rules.lock().splice_ended(&self.target);
    }
}

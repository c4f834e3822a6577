//! The Turbo Tunnel sessions on this node: opening, claiming, limiting and closing them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::BytesMut;
use causeway_client::turbo::{Away, Carriers, Driver, Io, Memory, Session, SessionConfig, SessionEnd};
use causeway_proto::presence::{ClaimKey, KeySpace, Rank};
use causeway_proto::turbo::carrier::peek;
use causeway_proto::turbo::dialect::ClientId;
use causeway_proto::turbo::kcp::opens_session;
use causeway_proto::turbo::mesh::{Hello, SessionName};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::config::{Dialect, Live};
use super::metrics::{Refused, TurboMetrics};
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::slots::{Slot, Slots, source_of};
use crate::dataplane::networks::Networks;
use crate::ingress::derp::frontend::Frontend;
use crate::server::listener::gate::Gate;
use crate::server::protocol::claims::Fleet;
use crate::server::protocol::contract::DrainPlan;

/// The key under which a session is claimed.
pub(super) const fn key(session: &SessionName) -> ClaimKey {
    ClaimKey::new(KeySpace::Session, *session.as_bytes())
}

/// How long services and clients have to deliver and read their last data after the drain deadline.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// Minimum time allowed for migrating sessions to other nodes.
const MOVING_TIME: Duration = Duration::from_secs(2);

/// The settings and node services that [`Sessions`] needs.
pub(super) struct SessionsParts {
    pub(super) dialect: Dialect,
    pub(super) live: Live,
    pub(super) buffer_bytes_total: usize,
    /// The DERP server, which serves streams to the `derp` service.
    pub(super) derp: Option<Arc<Frontend>>,
    /// Whether the node accepts new sessions.
    pub(super) accepting: Arc<Gate>,
    /// The runtime on which sessions run.
    pub(super) packet: Handle,
    pub(super) tasks: Tasks,
    pub(super) fleet: Fleet,
    pub(super) networks: Arc<Networks>,
}

/// The identity under which sessions are counted for `turbo.sessions_per_client`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Holder {
    Client(ClientId),
    /// The source address of a client that has no key.
    Source(IpAddr),
}

pub(super) struct Entry {
    conversation: u32,
    pub(super) carriers: Carriers,
    /// The hello of the carrier that opened the session.
    pub(super) hello: Hello,
    /// The presence claim by which other nodes find the session.
    pub(super) claim: Option<Rank>,
}

type Table = HashMap<SessionName, Entry>;

/// All sessions of a node.
pub(super) struct Sessions {
    pub(super) table: Mutex<Table>,
    slots: Slots<Holder>,
    memory: Memory,
    live: ArcSwap<Live>,
    metrics: TurboMetrics,
    pub(super) dialect: Dialect,
    pub(super) derp: Option<Arc<Frontend>>,
    accepting: Arc<Gate>,
    pub(super) packet: Handle,
    pub(super) tasks: Tasks,
    pub(super) fleet: Fleet,
    pub(super) networks: Arc<Networks>,
    /// Notified when other nodes claim sessions.
    pub(super) claims_changed: Notify,
    /// Sessions that have migrated to other nodes.
    pub(super) away: Mutex<HashMap<SessionName, Away>>,
    /// Tracks the tasks of sessions and streams, which a drain waits for.
    running: TaskTracker,
    /// Tracks only the tasks of streams, including those that this node merely forwards to a service connection on another node.
    pub(super) streams: TaskTracker,
    /// Notified when the configuration is reloaded.
    pub(super) reloaded: Notify,
    /// When cancelled, closes the service connections that migrated sessions still use on this node. Replaced when the node
    /// accepts sessions again.
    pub(super) ending: ArcSwap<CancellationToken>,
}

impl std::fmt::Debug for Sessions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sessions").field("count", &self.running.len()).finish_non_exhaustive()
    }
}

impl Sessions {
    pub(super) fn new(parts: SessionsParts) -> Arc<Self> {
        let SessionsParts { dialect, live, buffer_bytes_total, derp, accepting, packet, tasks, fleet, networks } = parts;
        Arc::new(Self {
            table: Mutex::default(),
            slots: Slots::default(),
            memory: Memory::new(buffer_bytes_total),
            live: ArcSwap::from_pointee(live),
            metrics: TurboMetrics::default(),
            dialect,
            derp,
            accepting,
            packet,
            tasks,
            fleet,
            networks,
            claims_changed: Notify::new(),
            away: Mutex::default(),
            running: TaskTracker::new(),
            streams: TaskTracker::new(),
            reloaded: Notify::new(),
            ending: ArcSwap::default(),
        })
    }

    pub(super) const fn metrics(&self) -> &TurboMetrics {
        &self.metrics
    }

    pub(super) fn live(&self) -> Arc<Live> {
        self.live.load_full()
    }

    /// Applies changed settings. Sessions and streams stay, except the streams of clients that were removed.
    pub(super) fn reload(&self, live: Live) {
        self.live.store(Arc::new(live));
        self.reloaded.notify_waiters();
    }

    /// The session, if it is here.
    pub(super) fn find(&self, session: &SessionName) -> Option<Carriers> {
        self.table.lock().get(session).map(|entry| entry.carriers.clone())
    }

    /// The names of all sessions on this node.
    pub(super) fn names(&self) -> Vec<SessionName> {
        self.table.lock().keys().copied().collect()
    }

    /// Opens a session, or returns the existing one if it has this KCP conversation ID. An older session with the same name is
    /// aborted.
    pub(super) fn open(self: &Arc<Self>, hello: &Hello, conversation: u32) -> Result<Carriers, Refused> {
        let table = self.table.lock();
        if let Some(same) = table.get(&hello.session).filter(|before| before.conversation == conversation) {
            return Ok(same.carriers.clone());
        }
        let slot = self.slot(&table, hello)?;
        let (session, driver) = Session::server(conversation, self.config());
        self.metrics.session_begun(false);
        Ok(self.begin(table, hello, session, driver, slot))
    }

    /// Reserves a slot for a session, within the limits.
    pub(super) fn slot(&self, table: &Table, hello: &Hello) -> Result<Slot<Holder>, Refused> {
        let live = self.live.load();
        if !self.accepting.is_for_clients() {
            return Err(Refused::Ending);
        }
        if !table.contains_key(&hello.session) && table.len() >= live.sessions {
            return Err(Refused::Sessions);
        }
        let holder = hello.client.map_or_else(|| Holder::Source(source_of(hello.remote.ip())), Holder::Client);
        self.slots.enter(holder, live.sessions_per_client).ok_or(Refused::SessionsOfClient)
    }

    /// Claims a new or migrated session, adds it to the table and starts its tasks.
    pub(super) fn begin(
        self: &Arc<Self>,
        mut table: MutexGuard<'_, Table>,
        hello: &Hello,
        session: Session,
        driver: Driver,
        slot: Slot<Holder>,
    ) -> Carriers {
        let (conversation, carriers) = (driver.conversation(), session.carriers());
        // Claim under the lock, so that the newest session has the newest claim. The claim must also precede any reply to the
        // client.
        let claim = self.fleet.claim(key(&hello.session));
        let before = table.insert(hello.session, Entry { conversation, carriers: carriers.clone(), hello: *hello, claim });
        drop(table);
        if let Some(before) = before {
            before.carriers.abort(SessionEnd::Replaced);
        }
        tracing::debug!(session = %hello.session, client = ?hello.client, remote = %hello.remote, "turbo session started on this node");
        let run = Arc::clone(self).run(driver, hello.session, conversation, slot);
        self.tasks.spawn_on(&self.packet, self.running.track_future(run));
        self.tasks.spawn_on(&self.packet, Arc::clone(self).accept(session, *hello));
        carriers
    }

    /// Retries the claims that the fleet has not accepted yet.
    pub(super) fn claim_rest(&self) {
        let mut table = self.table.lock();
        for (session, entry) in table.iter_mut().filter(|(_, entry)| entry.claim.is_none()) {
            entry.claim = self.fleet.claim(key(session));
            if entry.claim.is_none() {
                return;
            }
        }
    }

    /// Attaches a connection to a local session until the connection closes. The client may open a new session under
    /// the same identifier.
    pub(super) async fn carry(
        self: &Arc<Self>,
        mut here: Carriers,
        mut io: Box<dyn Io>,
        mut received: BytesMut,
        hello: &Hello,
    ) -> Result<(), Refused> {
        let mut first = BytesMut::new();
        while let Some(returned) = here.carry(io, received, first).await.returned {
            (io, received, first) = (returned.io, returned.received, returned.first);
            let conversation = peek(&received).ok().flatten().and_then(opens_session).ok_or(Refused::Packet)?;
            here = self.open(hello, conversation)?;
        }
        Ok(())
    }

    /// Runs a future on the packet runtime and waits for it.
    pub(super) async fn run_apart(&self, what: impl Future<Output = ()> + Send + 'static) {
        let cancel = self.tasks.cancel.clone();
        let task = self.tasks.spawn_on(&self.packet, async move {
            cancel.run_until_cancelled(what).await;
        });
        // The task reports its own panic.
        drop(task.await);
    }

    pub(super) fn config(&self) -> SessionConfig {
        let live = self.live.load();
        let mut config = SessionConfig { memory: Some(self.memory.clone()), ..SessionConfig::default() };
        config.smux.half_close = self.dialect == Dialect::Causeway;
        config.smux.streams_max = live.streams_per_session;
        config.smux.session_buffer = live.session_buffer;
        config.smux.keepalive_timeout = live.silence;
        config
    }

    async fn run(self: Arc<Self>, driver: Driver, session: SessionName, conversation: u32, slot: Slot<Holder>) {
        let end = self.tasks.cancel.run_until_cancelled(driver).await.unwrap_or(SessionEnd::Closed);
        let mut table = self.table.lock();
        // A newer session may have taken this name.
        if table.get(&session).is_some_and(|entry| entry.conversation == conversation)
            && let Some(Entry { claim: Some(claim), .. }) = table.remove(&session)
        {
            self.fleet.release(key(&session), claim);
        }
        drop(table);
        drop(slot);
        tracing::debug!(%session, %end, "turbo session closed");
        self.metrics.session_ended(end);
    }

    async fn accept(self: Arc<Self>, session: Session, hello: Hello) {
        while let Some(stream) = session.accept().await {
            let serve = Arc::clone(&self).serve(stream, hello);
            self.spawn(self.streams.track_future(serve));
        }
    }

    /// Spawns a task on the packet runtime. A drain or shutdown waits for it.
    pub(super) fn spawn(&self, what: impl Future<Output = ()> + Send + 'static) {
        let cancel = self.tasks.cancel.clone();
        let what = async move {
            cancel.run_until_cancelled(what).await;
        };
        self.tasks.spawn_on(&self.packet, self.running.track_future(what));
    }

    /// Drains the node by migrating its sessions. Their streams, and the sessions that no node accepts, may continue
    /// until the deadline and are then closed. Returns the number of streams that were cut.
    pub(super) async fn let_go(self: &Arc<Self>, plan: DrainPlan) -> usize {
        let by = Instant::now() + plan.time_for_streams(self.live.load().drain);
        self.move_away(by.max(Instant::now() + MOVING_TIME)).await;
        let all: Vec<Carriers> = self.table.lock().values().map(|entry| entry.carriers.clone()).collect();
        self.running.close();
        all.iter().for_each(Carriers::leave);
        let is_late = timeout_at(by, self.running.wait()).await.is_err();
        let streams = self.streams.len();
        if streams > 0 {
            tracing::info!(streams, "closing Turbo Tunnel streams that are still open at the drain deadline");
        }
        if is_late {
            all.iter().for_each(Carriers::close);
            self.ending.load().cancel();
        }
        if timeout(CLOSE_GRACE, self.running.wait()).await.is_err() {
            tracing::info!(
                left = self.running.len(),
                "closing turbo sessions and streams whose clients or services did not respond in time"
            );
            all.iter().for_each(|carriers| carriers.abort(SessionEnd::Closed));
        }
        self.away.lock().clear();
        streams
    }

    /// Accepts sessions again after a drain.
    pub(super) fn take_again(&self) {
        self.ending.store(Arc::default());
        self.running.reopen();
    }

    /// How many sessions there are.
    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.table.lock().len()
    }
}

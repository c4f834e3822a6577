//! The task that owns a reconnecting client's connection. It waits for one [`Action`] at a time, and [`Driver::apply`] decides
//! what follows.

use std::sync::Arc;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::netcheck::Report;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::event::ClientEvent;
use super::home::HomeChooser;
use super::retry::Retry;
use super::target::Target;
use crate::backoff::STABLE_AFTER;
use crate::connection::{Connection, Event, Receiver};
use crate::error::{ConnectError, ConnectionError};
use crate::login::Login;
use crate::region::find_region;
use crate::sender::Sender;

/// The sending half of the current connection.
#[derive(Clone, Debug)]
pub(super) struct Current {
    pub(super) generation: u64,
    pub(super) sender: Sender,
}

/// The channels between the driver and the application.
pub(super) struct Application {
    pub(super) events: mpsc::Sender<ClientEvent>,
    pub(super) current: watch::Sender<Option<Current>>,
    pub(super) map: watch::Receiver<Option<Arc<DerpMap>>>,
}

/// An established connection.
struct Link {
    receiver: Receiver,
    region: Option<RegionId>,
    since: Instant,
}

/// The result of a connection attempt.
type Attempt = Result<(Option<RegionId>, Connection), ConnectError>;

/// What the driver waited for.
enum Action {
    Connected(Attempt),
    Received(Result<Event, Arc<ConnectionError>>),
    Retry,
    Measured(Report),
    Measure,
    NewMap,
}

pub(super) struct Driver {
    target: Target,
    login: Login,
    application: Application,
    tasks: TaskTracker,
    cancel: CancellationToken,
    home: HomeChooser,
    retry: Retry,
    connecting: Option<BoxFuture<'static, Attempt>>,
    link: Option<Link>,
    /// The number of the latest connection.
    generation: u64,
}

impl Driver {
    pub(super) fn new(
        target: Target,
        forced_home: Option<RegionId>,
        login: Login,
        application: Application,
        tasks: TaskTracker,
        cancel: CancellationToken,
    ) -> Self {
        let (home, retry) = (HomeChooser::new(forced_home), Retry::new());
        Self { target, login, application, tasks, cancel, home, retry, connecting: None, link: None, generation: 0 }
    }

    pub(super) async fn run(mut self) {
        while let Some(action) = self.next_action().await {
            let Some(event) = self.apply(action) else {
                continue;
            };
            // A full queue applies backpressure. A closed client reports nothing more, not even the disconnection.
            let emitted = tokio::select! {
                biased;
                () = self.cancel.cancelled() => break,
                emitted = self.application.events.send(event) => emitted,
            };
            if emitted.is_err() {
                break;
            }
        }
        // Returning drops the receiver, which closes the connection. Its writer task then flushes the queue.
        self.application.current.send_replace(None);
    }

    /// Waits for the next action, or returns `None` once the client is closed. Unfinished futures stay in their slots.
    async fn next_action(&mut self) -> Option<Action> {
        let may_retry = self.wants_connection();
        let may_measure = matches!(self.target, Target::Nearest { .. }) && self.home.netcheck.is_none();
        // Not biased: a flood of packets must not starve the timers.
        Some(tokio::select! {
            () = self.cancel.cancelled() => return None,
            attempt = slot(&mut self.connecting) => Action::Connected(attempt),
            report = slot(&mut self.home.netcheck) => Action::Measured(report),
            event = receive(self.link.as_mut()) => Action::Received(event),
            Ok(()) = self.application.map.changed() => Action::NewMap,
            () = sleep_until(self.home.netcheck_at), if may_measure => Action::Measure,
            () = sleep_until(self.retry.at), if may_retry => Action::Retry,
        })
    }

    /// Whether there is neither a connection to the target nor an attempt in progress.
    fn wants_connection(&self) -> bool {
        let is_missing = match (&self.target, &self.link) {
            // The first measurement decides where to connect.
            (Target::Nearest { home: None, .. }, _) => false,
            (Target::Nearest { home, .. }, Some(link)) => link.region != *home,
            (_, link) => link.is_none(),
        };
        is_missing && self.connecting.is_none()
    }

    /// Updates the state, and returns the event for the application.
    fn apply(&mut self, action: Action) -> Option<ClientEvent> {
        match action {
            Action::Connected(Ok((region, connection))) => Some(self.connected(region, connection)),
            Action::Connected(Err(error)) => Some(self.connect_failed(error)),
            Action::Received(Ok(event)) => Some(self.received(event)),
            Action::Received(Err(reason)) => self.disconnected(reason),
            Action::Retry => {
                self.connect();
                None
            }
            Action::Measure => {
                if let Target::Nearest { map, home } = &self.target {
                    self.home.measure(Arc::clone(map), *home, self.login.route.clone());
                }
                None
            }
            Action::Measured(report) => self.measured(report),
            Action::NewMap => {
                self.new_map();
                None
            }
        }
    }

    fn connect(&mut self) {
        let attempt = self.target.clone().connect(self.login.clone(), self.tasks.clone(), self.cancel.clone());
        self.connecting = Some(Box::pin(attempt));
    }

    fn connected(&mut self, region: Option<RegionId>, connection: Connection) -> ClientEvent {
        self.connecting = None;
        self.retry.connected();
        self.generation += 1;
        let generation = self.generation;
        let info = Box::new(connection.info().clone());
        let (sender, receiver) = connection.split();
        tracing::info!(node = %info.node, generation, fast_start = info.fast_start, "connected");
        // This closes any connection to the previous home.
        self.link = Some(Link { receiver, region, since: Instant::now() });
        self.record_frame();
        self.application.current.send_replace(Some(Current { generation, sender }));
        ClientEvent::Connected { generation, region, info }
    }

    fn connect_failed(&mut self, error: ConnectError) -> ClientEvent {
        self.connecting = None;
        let retry_in = self.retry.failed(self.target.has_another_node());
        let failures = self.retry.failures;
        tracing::debug!(%error, failures, ?retry_in, "connect failed");
        self.home.measure_soon();
        ClientEvent::ConnectFailed { error: Arc::new(error), failures, retry_in }
    }

    fn disconnected(&mut self, reason: Arc<ConnectionError>) -> Option<ClientEvent> {
        let link = self.link.take()?;
        self.application.current.send_replace(None);
        if link.since.elapsed() >= STABLE_AFTER {
            self.retry.failures = 0;
        }
        let retry_in = self.retry.failed(self.target.has_another_node());
        tracing::info!(generation = self.generation, %reason, ?retry_in, "disconnected");
        self.home.measure_soon();
        Some(ClientEvent::Disconnected { generation: self.generation, reason, retry_in })
    }

    fn received(&mut self, event: Event) -> ClientEvent {
        self.record_frame();
        if let Event::Restarting { reconnect_in, try_for } = event {
            self.retry.server_restarts(reconnect_in, try_for);
        }
        ClientEvent::Received { generation: self.generation, event }
    }

    fn connected_region(&self) -> Option<RegionId> {
        self.link.as_ref()?.region
    }

    fn record_frame(&mut self) {
        if let Some(region) = self.connected_region() {
            self.home.frame_received(region);
        }
    }

    fn measured(&mut self, report: Report) -> Option<ClientEvent> {
        let Target::Nearest { map, home } = &mut self.target else {
            return None;
        };
        let to = self.home.choose(report, map, *home, self.retry.failures)?;
        let from = home.replace(to);
        if from == Some(to) {
            return None;
        }
        // Any attempt to reach another region is abandoned.
        self.connecting = None;
        self.retry.failures = 0;
        if self.connected_region() != Some(to) {
            self.connect();
        }
        Some(ClientEvent::HomeChanged { from, to, latency: self.home.latency(to) })
    }

    fn new_map(&mut self) {
        let Some(new) = self.application.map.borrow_and_update().clone() else {
            return;
        };
        let connected = self.connected_region();
        match &mut self.target {
            Target::Endpoint(_) => {}
            Target::Region { map, .. } => *map = new,
            Target::Nearest { map, home } => {
                let is_gone = |region: &RegionId| find_region(&new, *region).is_err();
                if home.as_ref().is_some_and(is_gone) {
                    // Any connection stays open until the next measurement chooses a home.
                    *home = connected.filter(|region| !is_gone(region));
                }
                *map = new;
                self.home.map_changed();
            }
        }
    }
}

/// Waits for the future in the slot, or forever if it is empty. Cancel safe: the future stays in the slot.
async fn slot<T>(slot: &mut Option<BoxFuture<'static, T>>) -> T {
    match slot {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

async fn receive(link: Option<&mut Link>) -> Result<Event, Arc<ConnectionError>> {
    match link {
        Some(link) => link.receiver.recv().await,
        None => std::future::pending().await,
    }
}

//! A read-only client of a whole fleet, for views that outlive the node they started with.

mod candidates;
mod drops;

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_rpc::v1;
use causeway_rpc::wire::{monitor, networks};
use futures::StreamExt;
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use self::candidates::Candidates;
pub(crate) use self::drops::drop_cause;
use super::api::{Operator, receive};
use super::connection::{Settings, Target, open_monitored};
use crate::base::failure::Failure;
use crate::base::short_key::ShortKey;

/// The most clients or refusals that one request may ask for.
pub(crate) const ROWS_MAX: u32 = 1_000;

/// How many connections one call may use.
const ATTEMPTS_MAX: usize = 3;
/// How many nodes are tried at once during a failover.
const PARALLEL_CONNECTS_MAX: usize = 16;

/// Calls one node, and fails over to another node of the same fleet when that one dies or hangs.
#[derive(Clone, Debug)]
pub(crate) struct FleetClient(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    timeout: Duration,
    uses_operator_port: bool,
    candidates: Mutex<Candidates>,
    /// Locked during a failover, so that concurrent calls share its result.
    connection: tokio::sync::Mutex<Connection>,
}

#[derive(Debug)]
enum Connection {
    Open(Arc<Operator>),
    Closed,
    /// No node answered the latest failover.
    Failed {
        at: Instant,
        why: String,
    },
}

impl FleetClient {
    /// Connects to the node that `settings` name. Failover is limited to that node's fleet.
    pub(crate) async fn connect(settings: &Settings) -> Result<Self, Failure> {
        Self::connect_to(settings.target.clone().map_err(Failure::Usage)?, settings.timeout).await
    }

    pub(crate) async fn connect_to(target: Target, timeout: Duration) -> Result<Self, Failure> {
        let (operator, fleet_id) = open(&target, timeout).await?;
        let client = Self(Arc::new(Shared {
            timeout,
            uses_operator_port: matches!(target, Target::Endpoint { .. }),
            candidates: Mutex::new(Candidates::new(target, fleet_id)),
            connection: Connection::Open(Arc::new(operator)).into(),
        }));
        client.discover().await;
        Ok(client)
    }

    /// Updates the operator ports to fail over to, as [`Self::fleet`] also does. After a failure the known ones remain.
    pub(crate) async fn discover(&self) {
        if self.candidates().needs_discovery() {
            drop(self.fleet(false).await);
        }
    }

    pub(crate) async fn fleet(&self, with_history: bool) -> Result<monitor::Fleet, Failure> {
        let request = monitor::GetFleetRequest { with_history };
        let fleet = self.call(|operator| async move { answer(operator.monitor()?.get_fleet(request).await) }).await?;
        self.candidates().update(&fleet);
        Ok(fleet)
    }

    pub(super) fn uses_operator_port(&self) -> bool {
        self.0.uses_operator_port
    }

    /// The timeout of each call.
    pub(crate) fn timeout(&self) -> Duration {
        self.0.timeout
    }

    pub(crate) async fn health(&self) -> Result<monitor::Health, Failure> {
        self.call(|operator| async move { answer(operator.monitor()?.get_health(monitor::GetHealthRequest {}).await) }).await
    }

    pub(crate) async fn clients(&self, request: monitor::ListClientsRequest) -> Result<monitor::ClientPage, Failure> {
        let request = &request;
        self.call(|operator| async move { answer(operator.monitor()?.list_clients(request.clone()).await) }).await
    }

    /// Lists the recently refused clients.
    pub(crate) async fn refusals(&self, request: monitor::ListClientsRequest) -> Result<monitor::RefusalPage, Failure> {
        let request = &request;
        self.call(|operator| async move { answer(operator.monitor()?.list_refusals(request.clone()).await) }).await
    }

    /// The fleet's DERP map as JSON.
    pub(crate) async fn derp_map(&self) -> Result<String, Failure> {
        self.call(|mut operator| async move { Ok(operator.get_derp_map(v1::GetDerpMapRequest {}).await?.into_inner().json) })
            .await
    }

    /// Fetches a page of events. Caps `wait_ms` at half the call timeout.
    pub(crate) async fn events(&self, request: monitor::ListEventsRequest) -> Result<monitor::EventPage, Failure> {
        let wait_ms = request.wait_ms.min(u32::try_from(self.0.timeout.as_millis() / 2).unwrap_or(u32::MAX));
        let request = &monitor::ListEventsRequest { wait_ms, ..request };
        self.call(|operator| async move { answer(operator.monitor()?.list_events(request.clone()).await) }).await
    }

    pub(crate) async fn trace(&self, src: NodePublic, dst: NodePublic) -> Result<v1::TraceResponse, Failure> {
        let [src, dst] = [src, dst].map(|key| Bytes::copy_from_slice(key.as_bytes()));
        let request = &v1::TraceRequest { src, dst };
        self.call(|mut operator| async move { Ok(operator.trace(request.clone()).await?.into_inner()) }).await
    }

    pub(crate) async fn usage(&self, request: networks::GetUsageRequest) -> Result<networks::Report, Failure> {
        let request = &request;
        self.call(|operator| async move { receive(operator.networks()?.get_usage(request.clone()).await).await }).await
    }

    pub(crate) async fn budgets(&self) -> Result<networks::Report, Failure> {
        let request = networks::GetBudgetsRequest {};
        self.call(|operator| async move { receive(operator.networks()?.get_budgets(request).await).await }).await
    }

    /// Runs `request`, and repeats it on a new connection if the node does not answer. It must therefore only read.
    pub(crate) async fn call<T, F>(&self, request: impl Fn(Operator) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let (began, mut attempts) = (Instant::now(), 0);
        loop {
            let operator = self.operator().await?;
            attempts += 1;
            let why = match request(Operator::clone(&operator)).await {
                Err(Failure::Unreachable(why)) => why,
                result => return result,
            };
            let mut connection = self.0.connection.lock().await;
            if matches!(&*connection, Connection::Open(current) if Arc::ptr_eq(current, &operator)) {
                *connection = Connection::Closed;
            }
            if attempts == ATTEMPTS_MAX || began.elapsed() >= self.0.timeout {
                return Err(Failure::Unreachable(why));
            }
        }
    }

    async fn operator(&self) -> Result<Arc<Operator>, Failure> {
        let began = Instant::now();
        let mut connection = self.0.connection.lock().await;
        match &*connection {
            Connection::Open(operator) => return Ok(Arc::clone(operator)),
            Connection::Failed { at, why } if *at > began => return Err(Failure::Unreachable(why.clone())),
            Connection::Failed { .. } | Connection::Closed => {}
        }
        let result = self.fail_over().await.map(Arc::new);
        *connection = match &result {
            Ok(operator) => Connection::Open(Arc::clone(operator)),
            Err(why) => Connection::Failed { at: Instant::now(), why: why.clone() },
        };
        result.map_err(Failure::Unreachable)
    }

    /// Connects to the first node of the fleet that answers.
    async fn fail_over(&self) -> Result<Operator, String> {
        let (targets, timeout) = (self.candidates().targets(), self.0.timeout);
        let count = targets.len();
        let attempts =
            targets.into_iter().enumerate().map(|(index, target)| async move { (index, open(&target, timeout).await) });
        let mut attempts = futures::stream::iter(attempts.collect::<Vec<_>>()).buffer_unordered(PARALLEL_CONNECTS_MAX);
        let mut first_error = String::new();
        while let Some((index, opened)) = attempts.next().await {
            let why = match opened {
                Ok((operator, fleet_id)) if self.candidates().accepts(&fleet_id) => return Ok(operator),
                Ok(_) => "the node no longer belongs to this fleet".to_owned(),
                Err(failure) => failure.to_string(),
            };
            if index == 0 {
                first_error = why;
            }
        }
        Err(if count == 1 { first_error } else { format!("no known node of the fleet answers; the first: {first_error}") })
    }

    fn candidates(&self) -> MutexGuard<'_, Candidates> {
        self.0.candidates.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Expands the shortened key `typed` to the full key of a connected or recently refused client, if one matches.
pub(crate) async fn complete_key(operator: &Operator, typed: &str) -> Result<Option<NodePublic>, Failure> {
    let Some(start) = ShortKey::parse(typed) else { return Ok(None) };
    let request = monitor::ListClientsRequest { search: start.search(), limit: ROWS_MAX, ..Default::default() };
    let connected = answer(operator.monitor()?.list_clients(request.clone()).await)?.clients.into_iter().map(|client| client.key);
    let refused = answer(operator.monitor()?.list_refusals(request).await)?.refusals.into_iter().map(|refusal| refusal.key);
    // Check each key again, because the search also matches machine names, which clients choose.
    let keys: BTreeSet<NodePublic> =
        connected.chain(refused).filter_map(|key| key.parse().ok()).filter(|key| start.matches(key)).collect();
    if keys.len() > 1 {
        let keys: Vec<String> = keys.iter().map(NodePublic::to_text).collect();
        return Err(Failure::Usage(format!("{typed:?} matches {} keys: use one of\n{}", keys.len(), keys.join("\n"))));
    }
    Ok(keys.first().copied())
}

/// A connection to a node that answers, and the ID of its fleet.
async fn open(target: &Target, timeout: Duration) -> Result<(Operator, String), Failure> {
    let operator = open_monitored(target, timeout).await?;
    let health = answer(operator.monitor()?.get_health(monitor::GetHealthRequest {}).await)?;
    Ok((operator, health.fleet_id))
}

fn answer<T>(answer: Result<Response<T>, Status>) -> Result<T, Failure> {
    answer.map(Response::into_inner).map_err(|status| match status.code() {
        Code::Unavailable if is_ping_unanswered(&status) => {
            Failure::Unreachable("the node does not respond: it may be suspended or overloaded".to_owned())
        }
        _ => status.into(),
    })
}

fn is_ping_unanswered(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
    causes.any(|cause| cause.downcast_ref().is_some_and(hyper::Error::is_timeout))
}

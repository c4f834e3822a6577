//! Handles operators' requests to drain a node or return it to service, for this node or on behalf of another.

mod ownership;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use causeway_control::identity::Role;
use causeway_control::{AdminError, ChannelUse, PeerChannels, Status as ControlStatus};
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_rpc::never_member::set_never_member;
use causeway_rpc::not_applied::{is_not_applied, not_applied};
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use causeway_rpc::v1::drain_call::Wish;
use causeway_rpc::v1::maintenance_client::MaintenanceClient;
use causeway_rpc::v1::maintenance_options::Action;
use causeway_rpc::v1::maintenance_server::{Maintenance, MaintenanceServer};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::{Request, Response, Status};

use self::ownership::Ownership;
use super::server::Caller;
use super::{OperatorParts, WHO_LEN_MAX, audit, forwarded_caller};
use crate::dataplane::clients::Registry;
use crate::ingress::derp::frontend::Frontend;
use crate::server::admission::{Applicant, Policy};

/// The most requests that may queue behind the current one.
const WAITING_MAX: usize = 4;

/// How long another node may take to change its drain state. It has to query other nodes' capacity, and get a lease from
/// the leader.
const CHANGE_DEADLINE: Duration = Duration::from_secs(20);

/// How long another node may take to report its state. A drain makes such calls, so this is far below [`CHANGE_DEADLINE`].
const QUERY_DEADLINE: Duration = Duration::from_secs(3);

/// The additional time if that node must query its admission services. If a service hangs, a stored approval is used only
/// after its 5 s timeout.
const ADMISSION_DEADLINE: Duration = Duration::from_secs(6);

/// The most clients of a draining node whose admission is checked at another node.
pub(crate) const CLIENTS_CHECKED: usize = 1024;

/// How long the status still reports that a drain was undone. Provisioning commands retry a broken connection for half as long.
const UNDONE_REPORTED_FOR: Duration = Duration::from_secs(60);

/// The interval between checks of whether a rollout still holds its lock.
const LOCK_CHECK_PERIOD: Duration = Duration::from_millis(500);

/// A callback that finds the clients and `causeway link` processes that may know of no node other than this one.
pub(crate) struct ListDependents(pub(crate) Box<dyn Fn() -> BoxFuture<'static, v1::Dependents> + Send + Sync>);

impl std::fmt::Debug for ListDependents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ListDependents")
    }
}

type Answer = Result<v1::DrainStatus, Status>;

/// A drain request, and the channel for its result.
pub(super) type Asked = (Wish, oneshot::Sender<Result<(), AdminError>>);

/// The drainer's side of a [`DrainDesk`]: it receives requests, and publishes its progress.
#[derive(Debug)]
pub(crate) struct DrainOrders {
    /// The operators' requests.
    pub asked: mpsc::Receiver<Asked>,
    /// The stage of the drain, and its reason.
    pub stage: watch::Sender<(v1::DrainStage, String)>,
}

/// Passes operators' requests to the drainer, once the listeners are open. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct DrainDesk(Arc<OnceLock<Owner>>);

#[derive(Debug)]
struct Owner {
    asked: mpsc::Sender<Asked>,
    stage: watch::Receiver<(v1::DrainStage, String)>,
    front: Option<Arc<Frontend>>,
    clients: Arc<Registry>,
    ownership: Mutex<Ownership>,
    /// The number of streams that the last completed drain cut.
    cut_streams: AtomicUsize,
    /// The warnings of the last drain that started.
    warnings: Mutex<Vec<String>>,
    /// Why and when the last drain was undone, if it was.
    undone: Mutex<Option<(String, Instant)>>,
    admission: OnceLock<Arc<Policy>>,
    dependents: OnceLock<ListDependents>,
}

impl DrainDesk {
    /// Connects the drainer. Call this once, when the listeners are open.
    #[must_use]
    pub(crate) fn open(&self, front: Option<Arc<Frontend>>, clients: Arc<Registry>) -> DrainOrders {
        let ((asked, asks), (stage, told)) =
            (mpsc::channel(WAITING_MAX), watch::channel((v1::DrainStage::Serving, String::new())));
        self.0.get_or_init(|| Owner {
            asked,
            stage: told,
            front,
            clients,
            ownership: Mutex::new(Ownership::new()),
            cut_streams: AtomicUsize::new(0),
            warnings: Mutex::default(),
            undone: Mutex::default(),
            admission: OnceLock::new(),
            dependents: OnceLock::new(),
        });
        DrainOrders { asked: asks, stage }
    }

    /// Records how many tunnel streams a drain has cut.
    pub(crate) fn set_cut_streams(&self, count: usize) {
        if let Some(owner) = self.0.get() {
            owner.cut_streams.store(count, Ordering::Relaxed);
        }
    }

    /// Records the warnings of the drain that is starting.
    pub(crate) fn set_warnings(&self, warnings: Vec<String>) {
        if let Some(owner) = self.0.get() {
            *owner.warnings.lock() = warnings;
        }
    }

    /// Records why a drain was undone: a trial before the drain showed that clients still need this node. `None` clears the
    /// reason.
    pub(crate) fn set_undone(&self, why: Option<String>) {
        if let Some(owner) = self.0.get() {
            *owner.undone.lock() = why.map(|why| (why, Instant::now()));
        }
    }

    pub(crate) fn set_dependents(&self, list: ListDependents) {
        if let Some(owner) = self.0.get() {
            owner.dependents.get_or_init(|| list);
        }
    }

    /// Sets the admission sources that are asked whether a draining node's clients would be admitted here.
    pub(crate) fn set_admission(&self, policy: Arc<Policy>) {
        if let Some(owner) = self.0.get() {
            owner.admission.get_or_init(|| policy);
        }
    }

    /// Waits until the rollout that currently holds the lock has released or lost it.
    pub(crate) async fn rollout_ended(&self) {
        let holder = || Some(self.0.get()?.ownership.lock().holder(Instant::now())?.id);
        let Some(current) = holder() else { return };
        while holder() == Some(current) {
            tokio::time::sleep(LOCK_CHECK_PERIOD).await;
        }
    }

    fn owner(&self) -> Result<&Owner, Status> {
        self.0.get().ok_or_else(|| not_applied("the node is still starting: try again"))
    }

    /// Carries out a call on this node, and reports the node's state.
    async fn ask(&self, own: NodeId, call: v1::DrainCall) -> Answer {
        let owner = self.owner()?;
        let (admission_failed, admitted) = match owner.admission.get().filter(|_| call.check_admission) {
            Some(policy) => check_admission(policy, &call.clients).await,
            None => (false, Vec::new()),
        };
        let dependents = match action_of(&call) {
            Some(Action::ListDependents(true)) => owner.dependents().await,
            _ => None,
        };
        let networks_in_use = match action_of(&call) {
            Some(Action::ListNetworksInUse(true)) => owner.clients.networks_in_use().iter().map(|id| id.0).collect(),
            _ => Vec::new(),
        };
        if let Some(wish) = owner.prepare(call) {
            let (done, answer) = oneshot::channel();
            let busy = |_| not_applied("the node is busy with other drain requests: try again");
            owner.asked.try_send((wish, done)).map_err(busy)?;
            answer.await.map_err(|_| Status::unavailable("the node is shutting down"))??;
        }
        let (stage, why) = owner.stage.borrow().clone();
        let details = owner.ownership.lock().details(&why, Instant::now());
        let cut_streams = if stage == v1::DrainStage::Drained { owner.cut_streams.load(Ordering::Relaxed) as u64 } else { 0 };
        let reason = if stage == v1::DrainStage::Serving { v1::DrainStatus::default() } else { Reason::decode(&why).into() };
        Ok(v1::DrainStatus {
            node_id: own.0,
            stage: stage.into(),
            clients: owner.clients.key_count() as u64,
            room: owner.front.as_ref().map_or(0, |front| front.room_for_drain() as u64),
            details: Some(details),
            cut_streams,
            admission_failed,
            admitted,
            by_network: true,
            warnings: if stage == v1::DrainStage::Serving { Vec::new() } else { owner.warnings.lock().clone() },
            closed_networks: owner
                .admission
                .get()
                .into_iter()
                .flat_map(|policy| policy.closed_networks())
                .map(|id| id.0)
                .collect(),
            undone: owner.undone(),
            dependents,
            networks_in_use,
            ..reason
        })
    }
}

fn action_of(call: &v1::DrainCall) -> Option<&Action> {
    call.options.as_ref()?.action.as_ref()
}

impl Owner {
    async fn dependents(&self) -> Option<v1::Dependents> {
        if self.stage.borrow().0 != v1::DrainStage::Serving {
            return None;
        }
        let ListDependents(list) = self.dependents.get()?;
        Some(list().await)
    }

    fn undone(&self) -> String {
        match &*self.undone.lock() {
            Some((why, at)) if at.elapsed() < UNDONE_REPORTED_FOR => why.clone(),
            _ => String::new(),
        }
    }

    /// Updates the ownership, and returns what is left for the drainer to do.
    fn prepare(&self, mut call: v1::DrainCall) -> Option<Wish> {
        let (stage, why) = self.stage.borrow().clone();
        let (mut ownership, is_serving, now) = (self.ownership.lock(), stage == v1::DrainStage::Serving, Instant::now());
        match (&mut call.wish, call.options.and_then(|options| options.action)) {
            (Some(Wish::Drain(drain)), _) => {
                drain.normalise_reason();
                ownership.drain_requested(&call.who, drain.reason(), is_serving, now);
            }
            (None, Some(Action::LockRollout(lock))) => ownership.lock(lock, now),
            (None, Some(Action::UnlockRollout(id))) => ownership.unlock(id),
            (None, Some(Action::EndAbandonedDrain(true))) if !is_serving && ownership.is_abandoned(&why, now) => {
                tracing::info!(why, "ending the drain of a rollout that is no longer running");
                return Some(Wish::Undrain(v1::Undrain {}));
            }
            _ => {}
        }
        call.wish
    }
}

/// Returns `admission_failed` and `admitted` of a [`v1::DrainStatus`].
async fn check_admission(policy: &Policy, clients: &[v1::MovingClient]) -> (bool, Vec<bool>) {
    let decisions = clients.iter().take(CLIENTS_CHECKED).map(applicant).map(|client| async move {
        let Some(client) = client else { return false };
        tokio::time::timeout(ADMISSION_DEADLINE, policy.would_admit(client)).await.unwrap_or(false)
    });
    let (admits_new, admitted) = tokio::join!(tokio::time::timeout(ADMISSION_DEADLINE, policy.admits_now()), join_all(decisions));
    let refuses_all = !admitted.is_empty() && !admitted.contains(&true);
    (admits_new != Ok(true) || refuses_all, admitted)
}

fn applicant(client: &v1::MovingClient) -> Option<Applicant> {
    Some(Applicant { key: NodePublic::from_bytes(client.key[..].try_into().ok()?), source: client.address.parse().ok()? })
}

/// Sends a drain call to another node.
///
/// # Errors
/// That node's error, or it is unreachable.
pub(crate) async fn ask_other(peers: &PeerChannels, node: NodeId, call: v1::DrainCall) -> Result<v1::DrainStatus, Status> {
    forward(peers, node, &node.to_string(), call).await
}

/// Sends a call to another node, which error messages refer to as `name`.
async fn forward(peers: &PeerChannels, node: NodeId, name: &str, call: v1::DrainCall) -> Answer {
    let unreachable = |why: &str| {
        Status::unavailable(format!(
            "node {name} is unreachable ({why}): check that it is running; a node that restarts is no longer drained"
        ))
    };
    let channel = peers.channel(node, ChannelUse::Fleet).map_err(|error| unreachable(&error.to_string()))?;
    let deadline = match call.wish {
        Some(_) => CHANGE_DEADLINE,
        None if call.check_admission => QUERY_DEADLINE + ADMISSION_DEADLINE,
        // Allow more time, because that node must probe and query the other nodes to answer.
        None if matches!(action_of(&call), Some(Action::ListDependents(_))) => CHANGE_DEADLINE,
        None => QUERY_DEADLINE,
    };
    let mut other = MaintenanceClient::new(channel);
    match tokio::time::timeout(deadline, other.drain(call)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        // Only a transport error has a source.
        Ok(Err(status)) if std::error::Error::source(&status).is_some() => Err(unreachable(status.message())),
        Ok(Err(status)) if is_not_applied(&status) => Err(not_applied(status.message())),
        Ok(Err(status)) => Err(Status::new(status.code(), status.message())),
        Err(_) => Err(unreachable(&format!("no answer within {} s", deadline.as_secs()))),
    }
}

/// Handles an operator's drain call for `node`, or for this node if that is empty. Changes go to the audit log.
pub(super) async fn ask(
    parts: &OperatorParts,
    caller: &Caller,
    node: &str,
    mut wish: Option<Wish>,
    options: Option<v1::MaintenanceOptions>,
) -> Result<Response<v1::DrainStatus>, Status> {
    if let Some(Wish::Drain(drain)) = &mut wish {
        // A caller may set only `why` or only `kind`.
        drain.normalise_reason();
    }
    let answer = match options.clone().and_then(|options| options.action) {
        Some(action) if wish.is_none() && !matches!(action, Action::ListDependents(_) | Action::ListNetworksInUse(_)) => {
            ask_all(parts, caller, action).await
        }
        _ => {
            ask_one(parts, node, v1::DrainCall { who: caller.who.to_string(), wish: wish.clone(), options, ..Default::default() })
                .await
        }
    };
    recorded(&parts.name_of(node), caller, &format!("node={node:?} "), wish.as_ref(), answer)
}

async fn ask_one(parts: &OperatorParts, node: &str, call: v1::DrainCall) -> Answer {
    let own = parts.status.own();
    let wanted = if node.is_empty() { own } else { find(parts, node)? };
    if wanted == own {
        return parts.drain.ask(own, call).await;
    }
    let name = parts.nodes().get(wanted).map_or_else(|| wanted.to_string(), |node| format!("`{}`", node.record.name));
    forward(&parts.peers, wanted, &name, call).await
}

fn find(parts: &OperatorParts, node: &str) -> Result<NodeId, Status> {
    parts.admin.find(node).map_err(|error| {
        let never_member = matches!(error, AdminError::NotFound(_)) && !parts.admin.was_evicted(node);
        let mut status = Status::from(error);
        if never_member {
            set_never_member(&mut status);
        }
        status
    })
}

/// Applies a rollout action on this node and on all that answer. Reports the lock of another rollout if any node knows one.
async fn ask_all(parts: &OperatorParts, caller: &Caller, mut action: Action) -> Answer {
    // Check the role here, because these actions arrive in `GetDrain`, which viewers may call too.
    if caller.role != Role::Operator {
        return Err(Status::permission_denied("a rollout needs a certificate with the role operator"));
    }
    let mut own_lock = None;
    if let Action::LockRollout(lock) = &mut action {
        lock.operator = caller.who.to_string();
        own_lock = Some(lock.id);
    }
    let call = v1::DrainCall { options: Some(v1::MaintenanceOptions { action: Some(action) }), ..Default::default() };
    let mut own = parts.drain.ask(parts.status.own(), call.clone()).await?;
    let others: Vec<NodeId> = parts.nodes().others().map(|node| node.id()).collect();
    let ask = |node: NodeId| forward(&parts.peers, node, "", call.clone());
    let locks = join_all(others.into_iter().map(ask)).await.into_iter().flatten().filter_map(|other| other.details?.rollout);
    let details = own.details.get_or_insert_default();
    details.rollout = details.rollout.take().into_iter().chain(locks).max_by_key(|lock| Some(lock.id) != own_lock);
    Ok(own)
}

fn recorded(
    name: &str,
    caller: &Caller,
    target: &str,
    wish: Option<&Wish>,
    answer: Answer,
) -> Result<Response<v1::DrainStatus>, Status> {
    let outcome = answer.as_ref().map(drop).map_err(|status| status.message().to_owned());
    match wish {
        None => {}
        Some(Wish::Drain(v1::Drain { why, over_ms, without_lease, even_if_crowded, keep_serving, .. })) => {
            let suffix = if *keep_serving { " keep_serving=true" } else { "" };
            let details = format!(
                "{target}why={why:?} over_ms={over_ms} without_lease={without_lease} even_if_crowded={even_if_crowded}{suffix}"
            );
            let remarks = [
                (!why.is_empty(), why.as_str()),
                (*over_ms > 0, &*format!("over {}", humantime::format_duration(Duration::from_millis(*over_ms)))),
                (*keep_serving, "the node serves until it restarts"),
                (*without_lease, "without a lease"),
                (*even_if_crowded, "even if the other nodes lack room"),
            ];
            drop(audit::record_for(name, caller, "drain_node", audit::Details::new(details, &remarks), outcome));
        }
        Some(Wish::Undrain(_)) => {
            drop(audit::record_for(name, caller, "undrain_node", audit::Details::new(target.to_owned(), &[]), outcome))
        }
    }
    answer.map(Response::new)
}

/// Handles the drain requests that other nodes forward for operators.
#[derive(Debug, Clone)]
pub(crate) struct MaintenanceService {
    desk: DrainDesk,
    status: ControlStatus,
}

impl MaintenanceService {
    /// Passes requests to `desk`. `status` identifies the voters, which alone may forward them.
    #[must_use]
    pub(crate) const fn new(desk: DrainDesk, status: ControlStatus) -> Self {
        Self { desk, status }
    }

    /// The service, to be added to the routes of the mesh port.
    #[must_use]
    pub(crate) fn server(self) -> MaintenanceServer<Self> {
        MaintenanceServer::new(self)
    }
}

impl Maintenance for MaintenanceService {
    async fn drain(&self, request: Request<v1::DrainCall>) -> Result<Response<v1::DrainStatus>, Status> {
        let (caller, allowed) = forwarded_caller(&self.status, &request, &request.get_ref().who)?;
        let call = v1::DrainCall { who: request.get_ref().who.chars().take(WHO_LEN_MAX).collect(), ..request.into_inner() };
        let is_signed = || match (&call.wish, action_of(&call)) {
            (Some(Wish::Drain(drain)), _) => self.status.is_drain_ordered(drain),
            (Some(Wish::Undrain(_)), Some(Action::UndrainOrder(signed))) => {
                let drain_id = self.desk.owner().map(|owner| owner.ownership.lock().drain_id());
                drain_id.is_ok_and(|drain_id| self.status.is_undrain_ordered(signed, drain_id))
            }
            _ => false,
        };
        let answer = match allowed {
            Err(refused) if call.wish.is_some() && !is_signed() => Err(refused),
            Ok(()) | Err(_) => self.desk.ask(self.status.own(), call.clone()).await,
        };
        recorded("", &caller, "", call.wish.as_ref(), answer)
    }
}

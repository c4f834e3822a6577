//! The `Networks` service: machine names, usage and budgets of this node, or of the whole fleet through it.

mod clients;
mod usage;

use std::sync::Arc;

use causeway_control::{PeerChannel, PeerIdentity};
use causeway_proto::id::NodeId;
use causeway_proto::key::{KEY_LEN, NodePublic};
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::convert;
use causeway_rpc::wire::networks::networks_client::NetworksClient;
use causeway_rpc::wire::networks::networks_server::{self, NetworksServer};
use causeway_rpc::wire::networks::{
    AdmitDoctorRequest, FindClientsRequest, GetBudgetsRequest, GetNamesDigestRequest, GetUsageRequest, LedgerChunk,
    ListLedgersRequest, NameList, NamesDigest, PutLedgerResponse, Report, Unanswered,
};
use futures::future::join;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryFutureExt};
use tonic::{Request, Response, Status, Streaming};

use super::audit;
use super::server::{Caller, Role};
use crate::admin::fanout::{BULK, LOOKUP, OtherNodes, Pace, answer_within};
use crate::admin::usage::Usage;
use crate::base::lifecycle::clock::{now, wall_clock};
use crate::base::lifecycle::tasks::spawn_blocking;
use crate::dataplane::clients::Registry;
use crate::dataplane::networks::Network;
use crate::dataplane::networks::pushed::{MACHINES_MAX, PushedNames};
use crate::server::admission::Policy;

type Reports = BoxStream<'static, Result<Report, Status>>;

/// The `Networks` gRPC service. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct NetworksService {
    pub(crate) name: String,
    pub(crate) registry: Arc<Registry>,
    pub(crate) admission: Arc<Policy>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) pushed: Arc<PushedNames>,
    /// The other nodes to ask. `None` on the mesh port, where a node answers only for itself.
    pub(crate) fleet: Option<OtherNodes>,
}

/// The reports of all other nodes.
async fn ask_all<F>(fleet: &OtherNodes, pace: Pace, ask: &impl Fn(NodeId, NetworksClient<PeerChannel>) -> F) -> Vec<Report>
where
    F: Future<Output = Result<Report, Status>>,
{
    let answers = fleet.ask(pace, |node, channel| ask(node, NetworksClient::new(channel))).await;
    answers.into_iter().map(|(node, answer)| report_of(&node.record.name, answer)).collect()
}

/// The node's report, or one that says why there is none.
fn report_of(node: &str, answer: Result<Report, String>) -> Report {
    answer.unwrap_or_else(|why| Report {
        unanswered: vec![Unanswered { node: node.to_owned(), why, lost: false }],
        ..Report::default()
    })
}

async fn received(call: impl Future<Output = Result<Response<Streaming<Report>>, Status>>) -> Result<Report, Status> {
    Report::receive(call.await?.into_inner()).await
}

fn caller_of<T>(request: &Request<T>) -> Caller {
    match request.extensions().get::<PeerIdentity>() {
        Some(peer) => Caller { role: Role::Operator, local: false, who: format!("node {}", peer.node_id).into() },
        None => Caller::of(request),
    }
}

fn streamed(report: Report) -> Response<Reports> {
    Response::new(stream::iter(report.into_chunks().map(Ok)).boxed())
}

fn joined(reports: impl IntoIterator<Item = Report>) -> Report {
    let mut all = Report::default();
    reports.into_iter().for_each(|report| all.append(report));
    all
}

impl NetworksService {
    /// The service of the operator API.
    pub(crate) fn server(self) -> NetworksServer<Self> {
        NetworksServer::new(self)
    }

    /// The service of the mesh port.
    pub(crate) fn mesh_server(&self) -> NetworksServer<Self> {
        Self { fleet: None, ..self.clone() }.server()
    }

    /// Runs `work` on a blocking thread.
    async fn here<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> Result<T, Status> + Send + 'static) -> Result<T, Status> {
        let service = self.clone();
        spawn_blocking(move || work(&service)).await.map_err(|error| Status::internal(error.to_string()))?
    }

    /// This node's report, joined with those of the others if it answers for the fleet.
    async fn gather<F>(
        &self,
        pace: Pace,
        own: impl FnOnce(&Self) -> Result<Report, Status> + Send + 'static,
        ask: impl Fn(NodeId, NetworksClient<PeerChannel>) -> F,
    ) -> Report
    where
        F: Future<Output = Result<Report, Status>>,
    {
        let own = answer_within(pace.1, self.here(own)).map(|answer| report_of(&self.name, answer));
        let Some(fleet) = &self.fleet else { return own.await };
        let (own, others) = join(own, ask_all(fleet, pace, &ask)).await;
        joined(std::iter::once(own).chain(others))
    }

    /// This node's network of that name.
    fn network(&self, name: &str) -> Result<Arc<Network>, Status> {
        self.registry.networks().require(name).map_err(Status::not_found)
    }

    async fn find(&self, mut request: FindClientsRequest) -> Report {
        let asked = request.clone();
        let own = move |service: &Self| Ok(Report { clients: service.clients(&asked), ..Report::default() });
        // Send each key only to the nodes that claim it. Sending every key to every node would cost keys times nodes.
        let is_for_holders = request.connected_only && request.name.is_empty() && !request.keys.is_empty();
        let held =
            self.fleet.as_ref().filter(|_| is_for_holders).map(|fleet| fleet.by_holder(&std::mem::take(&mut request.keys)));
        let ask = |id, mut node: NetworksClient<PeerChannel>| {
            let keys = held.as_ref().map_or(Some(&request.keys), |held| held.get(&id));
            let request = keys.map(|keys| FindClientsRequest { keys: keys.clone(), ..request.clone() });
            async move {
                let Some(request) = request else { return Ok(Report::default()) };
                received(node.find_clients(request)).await
            }
        };
        let alone = request.this_node_only.then(|| Self { fleet: None, ..self.clone() });
        alone.as_ref().unwrap_or(self).gather(LOOKUP, own, ask).await
    }

    /// The networks of two connected clients, if packets from `src` to `dst` are dropped because of them.
    pub(super) async fn isolation(&self, [src, dst]: [NodePublic; 2]) -> Option<[String; 2]> {
        let keys = [src, dst].map(|key| key.as_bytes().to_vec().into()).to_vec();
        let found = self.find(FindClientsRequest { keys, connected_only: true, ..FindClientsRequest::default() }).await.clients;
        let client =
            |key: NodePublic| found.iter().find(|client| client.machine.as_ref().is_some_and(|m| m.key == key.as_bytes()[..]));
        let (from, to) = (client(src)?, client(dst)?);
        (from.network != to.network && !to.peers.contains(&from.network)).then(|| [from.network.clone(), to.network.clone()])
    }

    /// The network whose machine names are to be set. Refuses the default network if only named networks admit clients.
    pub(super) fn network_for_names(&self, name: &str) -> Result<Arc<Network>, Status> {
        let admitting = self.admission.network_names();
        let has_only_named = !admitting.is_empty() && admitting.iter().all(|name| name != DEFAULT_NETWORK);
        if self.fleet.is_some() && name == DEFAULT_NETWORK && has_only_named {
            let names = admitting.join(", ");
            return Err(Status::invalid_argument(format!(
                "the default network admits no client: pass --network with one of: {names}"
            )));
        }
        self.network(name)
    }

    /// Checks and stores a whole list, and records a change in the audit log.
    pub(super) async fn push_names(&self, caller: &Caller, list: NameList) -> Result<Report, Status> {
        let list = checked_names(list)?;
        let details = format!("network={:?} machines={}", list.network, list.machines.len());
        let network = self.network_for_names(&list.network)?;
        let before = network.rosters();
        let done = self.replace_names(list).await;
        // Do not audit an unchanged list, because `derpmap sync --watch` sends the same one all day.
        let is_unchanged = done.is_ok() && before.first().zip(network.rosters().first()).is_some_and(|(a, b)| Arc::ptr_eq(a, b));
        if is_unchanged { done } else { audit::record(caller, "set_names", &details, done) }
    }

    /// Stores the names, and sends them to the nodes whose lists differ. They get them even if this node's disk is full.
    async fn replace_names(&self, list: NameList) -> Result<Report, Status> {
        let (network, list) = (self.network(&list.network)?, Arc::new(list));
        let own = Arc::clone(&list);
        let (digest, stored) = self.here(move |service| Ok(service.pushed.replace(&network, &own))).await?;
        let stored = stored.map_err(|error| Status::unavailable(format!("failed to store the names: {error}")));
        self.usage.follow_rosters();
        let Some(fleet) = &self.fleet else { return stored.map(|()| Report::default()) };
        let pass_on = |_, mut node: NetworksClient<PeerChannel>| {
            let (list, digest) = (Arc::clone(&list), digest.clone());
            async move {
                if node.get_names_digest(GetNamesDigestRequest { network: list.network.clone() }).await?.get_ref().digest
                    == digest
                {
                    return Ok(Report::default());
                }
                let chunks: Vec<NameList> = NameList::clone(&list).into_chunks().collect();
                node.set_names(stream::iter(chunks)).map_ok(Response::into_inner).await
            }
        };
        let report = joined(ask_all(fleet, BULK, &pass_on).await);
        stored.map(|()| report)
    }
}

/// Reads a whole list. A stream that is cut short is an error, so that it never replaces a complete one.
async fn read_names(mut chunks: Streaming<NameList>) -> Result<NameList, Status> {
    let mut list = chunks.message().await?.ok_or_else(|| Status::invalid_argument("field network: must be set"))?;
    while list.machines.len() <= MACHINES_MAX
        && let Some(chunk) = chunks.message().await?
    {
        list.machines.extend(chunk.machines);
    }
    Ok(list)
}

fn checked_names(mut list: NameList) -> Result<NameList, Status> {
    if list.machines.len() > MACHINES_MAX {
        return Err(Status::invalid_argument(format!("field machines: a network can have at most {MACHINES_MAX}")));
    }
    if list.machines.len() != list.count as usize || list.machines.iter().any(|machine| machine.key.len() != KEY_LEN) {
        return Err(Status::invalid_argument("field machines: expected `count` machines, each with a key of 32 bytes"));
    }
    list.machines.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    Ok(list)
}

impl networks_server::Networks for NetworksService {
    type FindClientsStream = Reports;
    type GetUsageStream = Reports;
    type GetBudgetsStream = Reports;
    type ListLedgersStream = Reports;

    async fn find_clients(&self, request: Request<FindClientsRequest>) -> Result<Response<Reports>, Status> {
        let request = request.into_inner();
        if request.keys.iter().any(|key| key.len() != KEY_LEN) {
            return Err(Status::invalid_argument("field keys: expected 32 bytes each"));
        }
        if self.fleet.is_some() && !request.network.is_empty() {
            self.network(&request.network)?;
        }
        let is_by_name = self.fleet.is_some() && !request.name.is_empty();
        Ok(streamed(if is_by_name { self.find_by_name(request).await } else { self.find(request).await }))
    }

    async fn get_usage(&self, request: Request<GetUsageRequest>) -> Result<Response<Reports>, Status> {
        let request = request.into_inner();
        if request.first_day > request.last_day {
            return Err(Status::invalid_argument("field first_day: must not be after last_day"));
        }
        let report = match &self.fleet {
            Some(fleet) => self.fleet_usage(fleet, request).await,
            None => self.here(move |service| service.own_usage(&request)).await,
        };
        report.map(streamed)
    }

    async fn list_ledgers(&self, _: Request<ListLedgersRequest>) -> Result<Response<Reports>, Status> {
        let own = |service: &Self| Ok(Report { holdings: vec![service.usage.holdings()], ..Report::default() });
        let ask =
            |_, mut node: NetworksClient<PeerChannel>| async move { received(node.list_ledgers(ListLedgersRequest {})).await };
        Ok(streamed(self.gather(LOOKUP, own, ask).await))
    }

    async fn put_ledger(&self, request: Request<Streaming<LedgerChunk>>) -> Result<Response<PutLedgerResponse>, Status> {
        if self.fleet.is_some() {
            return Err(Status::permission_denied("only other nodes may store a ledger, through the mesh port"));
        }
        let mut chunks = request.into_inner();
        while let Some(chunk) = chunks.message().await? {
            let is_last = chunk.complete.is_some();
            self.here(move |service| service.usage.import(&chunk).map_err(Status::unavailable)).await?;
            if is_last {
                return Ok(Response::new(PutLedgerResponse {}));
            }
        }
        Err(Status::invalid_argument("field complete: must be set in the last message"))
    }

    async fn get_budgets(&self, _: Request<GetBudgetsRequest>) -> Result<Response<Reports>, Status> {
        let own = |service: &Self| {
            let mut budget = service.usage.budget_now(wall_clock());
            budget.node.clone_from(&service.name);
            Ok(Report { budgets: vec![budget], ..Report::default() })
        };
        let ask =
            |_, mut node: NetworksClient<PeerChannel>| async move { received(node.get_budgets(GetBudgetsRequest {})).await };
        Ok(streamed(self.gather(LOOKUP, own, ask).await))
    }

    async fn set_names(&self, request: Request<Streaming<NameList>>) -> Result<Response<Report>, Status> {
        let caller = caller_of(&request);
        self.push_names(&caller, read_names(request.into_inner()).await?).await.map(Response::new)
    }

    async fn admit_doctor(&self, request: Request<AdmitDoctorRequest>) -> Result<Response<Report>, Status> {
        let caller = caller_of(&request);
        let request = request.get_ref();
        let key = convert::node_public("key", &request.key)?;
        let servers = request.servers;
        let own = move |service: &Self| {
            // Refuse while throttled, because the packets of `causeway doctor` would bypass the throttle.
            if service.registry.networks().egress().is_throttled() {
                return Err(Status::resource_exhausted("its egress budget is spent"));
            }
            service.registry.doctors().admit(key, servers, now());
            Ok(Report::default())
        };
        let ask =
            |_, mut node: NetworksClient<PeerChannel>| async move { Ok(node.admit_doctor(request.clone()).await?.into_inner()) };
        let report = self.gather(LOOKUP, own, ask).await;
        audit::record(&caller, "admit_doctor", &format!("key={key}"), Ok(Response::new(report)))
    }

    async fn get_names_digest(&self, request: Request<GetNamesDigestRequest>) -> Result<Response<NamesDigest>, Status> {
        let network = self.network(&request.get_ref().network)?;
        self.here(move |Self { pushed, fleet, .. }| {
            // The node that receives a list of names requests this digest from all others, so a request on the mesh port shows
            // that a list was just pushed.
            let digest = if fleet.is_none() { pushed.confirm(&network) } else { pushed.digest(&network) };
            Ok(Response::new(NamesDigest { digest }))
        })
        .await
    }
}

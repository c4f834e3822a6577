//! The `Operator` gRPC service, which answers operators' requests from the control plane, the router and the local clients.

mod audit;
mod backup;
pub(crate) mod config;
mod drain;
mod eviction;
mod networks;
mod policy;
mod presence;
mod reload;
pub(crate) mod server;
mod tokens;
mod trace;
mod tunnels;
mod tx3;
mod webhook;

use std::sync::Arc;
use std::time::Instant;

use causeway_control::presence::{OwnerStatus, PresenceView};
use causeway_control::{Admin, AdminError, EvictionCost};
use causeway_control::{Handles, MeshTls, NodeSet, PeerChannels, PeerIdentity, Secrets, Status as ControlStatus};
use causeway_proto::quicpipe::RegistrationId;
use causeway_proto::time::whole_ms;
use causeway_rpc::convert::{claim_key, key_space};
use causeway_rpc::health::UNSEEN_HEADER;
use causeway_rpc::v1;
use causeway_rpc::v1::drain_call::Wish;
use causeway_rpc::v1::operator_server::{Operator, OperatorServer};
use causeway_rpc::wire::tunnels::tunnels_server::TunnelsServer;
use futures::stream::BoxStream;
use prost::Message;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_health::ServingStatus;

use crate::admin::monitor::{self, MonitorService};
use crate::admin::operator::server::{Caller, Role};
use crate::base::lifecycle::clock::wall_clock_us;
use crate::dataplane::clients::Registry;
use crate::dataplane::mesh::{LinkStatus, Mesh};
use crate::dataplane::router::Router;
use crate::ingress::quicpipe::QuicpipeAdmin;
use crate::server::http::Site;
use crate::server::listener::addresses::Listing;
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::handles::ProtocolHandles;

pub(crate) use backup::{BackupService, KeyFiles, ReadConfig};
pub(crate) use drain::{CLIENTS_CHECKED, ListDependents};
pub(crate) use drain::{DrainDesk, DrainOrders, MaintenanceService, ask_other};
pub(crate) use networks::NetworksService;
pub(crate) use reload::{Changes, ConfigurationService, ReloadHandle, Reloaded};
pub(crate) use tokens::{OpenMeshPort, TokenPort};
pub(crate) use tunnels::TunnelsService;
pub(crate) use tx3::Tx3Service;

/// The largest request.
const MESSAGE_LEN_MAX: usize = 1 << 20;

/// The largest response, such as a DERP map or a list of nodes.
const ANSWER_LEN_MAX: usize = 16 << 20;

/// The dependencies of the service.
#[derive(Clone)]
pub(crate) struct OperatorParts {
    /// Reads the control plane's state.
    pub status: ControlStatus,
    /// Changes the control plane's state.
    pub admin: Admin,
    /// All known nodes.
    pub nodes: watch::Receiver<Arc<NodeSet>>,
    /// The presence claims of all nodes.
    pub view: Arc<PresenceView>,
    /// gRPC to other nodes.
    pub peers: PeerChannels,
    /// Provides the fleet CA's certificate.
    pub tls: Arc<MeshTls>,
    /// The epoch of this process, as in [`v1::NodeStatus`].
    pub epoch: u64,
    /// The boot ID, as 32 hex digits.
    pub boot_id: String,
    /// The addresses of the node's listeners.
    pub listeners: Listing,
    /// Health and the DERP map.
    pub site: Arc<Site>,
    /// The clients connected to this node.
    pub registry: Arc<Registry>,
    /// The mesh links to other nodes.
    pub mesh: Arc<Mesh>,
    /// The router, for tracing a packet's route.
    pub router: Arc<Router>,
    /// Passes drain requests to this node's drainer.
    pub drain: DrainDesk,
    /// Access to the protocols that run on this node.
    pub handles: ProtocolHandles,
    /// The certificates that the relays of the fleet share.
    pub tx3_identities: Secrets,
    /// Reloads the configuration.
    pub reload: ReloadHandle,
    /// When the process began to serve.
    pub started: Instant,
    /// Whether the node forms a fleet by itself, without other nodes.
    pub standalone: bool,
    /// Tracks the tasks of streaming responses.
    pub tracker: TaskTracker,
    /// Cancels those tasks.
    pub cancel: CancellationToken,
}

impl OperatorParts {
    fn handle<T: Clone + Send + Sync + 'static>(&self) -> Result<T, Status> {
        self.handles.get().ok_or_else(|| Status::unavailable("the node is starting"))
    }
}

impl std::fmt::Debug for OperatorParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OperatorParts").field("epoch", &self.epoch).field("listeners", &self.listeners).finish_non_exhaustive()
    }
}

/// The `Operator` service.
#[derive(Debug, Clone)]
pub(crate) struct OperatorService {
    parts: Arc<OperatorParts>,
}

impl OperatorService {
    /// The operator services, with gRPC health and reflection. Only the operator socket and port serve these.
    ///
    /// # Errors
    /// The built-in schema is invalid.
    pub(crate) async fn routes(parts: OperatorParts) -> Result<Routes, tonic_reflection::server::Error> {
        let (reporter, health) = tonic_health::server::health_reporter();
        reporter.set_service_status("causeway.v1.Operator", ServingStatus::Serving).await;
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(causeway_rpc::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let parts = Arc::new(parts);
        let tunnels = TunnelsServer::new(TunnelsService(Arc::clone(&parts))).max_decoding_message_size(MESSAGE_LEN_MAX);
        let tokens = tokens::TokensService(Arc::clone(&parts)).server();
        let networks = parts.handles.get().map(NetworksService::server);
        let policy = parts.handles.get().map(|enforcer| policy::PolicyService { parts: Arc::clone(&parts), enforcer }.server());
        let backup = parts.handles.get::<BackupService>().map(|service| service.server(Arc::clone(&parts), false));
        let monitor = parts.handles.get::<MonitorService>();
        let service = OperatorServer::new(Self { parts })
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(ANSWER_LEN_MAX);
        let routes = Routes::new(service).add_service(tunnels).add_service(tokens).add_service(health);
        // Python's reflection client knows only v1alpha.
        let routes = routes.add_service(reflection().build_v1()?).add_service(reflection().build_v1alpha()?);
        let routes = networks.into_iter().fold(routes, Routes::add_service);
        let routes = policy.into_iter().fold(routes, Routes::add_service);
        let routes = backup.into_iter().fold(routes, Routes::add_service);
        Ok(match monitor {
            Some(monitor) => audit::with_events(monitor.events(), routes.add_service(monitor.server())),
            None => routes,
        })
    }

    fn own_record(&self) -> Option<v1::NodeRecord> {
        let nodes = self.parts.nodes();
        nodes.get(nodes.own()).map(|node| node.record.clone())
    }

    /// How this node sees each other one.
    fn peers(&self) -> Vec<v1::PeerStatus> {
        let nodes = self.parts.nodes();
        let owners = self.parts.view.owners();
        let links = self.parts.mesh.status();
        let now = Instant::now();
        let of = |id| (owners.iter().find(|owner| owner.node == id), links.iter().find(|link| link.node == id));
        nodes
            .others()
            .map(|node| {
                let (owner, link) = of(node.id());
                peer_status(&node.record, owner, link, now)
            })
            .collect()
    }
}

fn standalone() -> AdminError {
    let message = "this node is `standalone`, so it has formed its fleet already: add nodes with `causeway token join`";
    AdminError::Invalid(message.to_owned())
}

fn peer_status(record: &v1::NodeRecord, owner: Option<&OwnerStatus>, link: Option<&LinkStatus>, now: Instant) -> v1::PeerStatus {
    let heard = owner.and_then(|owner| owner.last_heard);
    v1::PeerStatus {
        node_id: record.node_id,
        name: record.name.clone(),
        watch_live: owner.is_some_and(|owner| owner.validity.is_live()),
        link_up: link.is_some_and(|link| link.up),
        // A peer from which nothing was ever received gets the maximum age.
        last_heard_ms: heard.map_or(u64::MAX, |heard| whole_ms(now.saturating_duration_since(heard))),
        known_seq: owner.map_or(0, |owner| owner.seq),
        last_error: link.map(|link| link.last_error.clone()).unwrap_or_default(),
    }
}

impl Operator for OperatorService {
    type ListPresenceStream = BoxStream<'static, Result<v1::PresenceEntry, Status>>;
    type WatchPresenceStream = BoxStream<'static, Result<v1::PresenceChange, Status>>;

    async fn get_node_status(&self, _: Request<v1::GetNodeStatusRequest>) -> Result<Response<v1::NodeStatus>, Status> {
        let parts = &self.parts;
        let health = &parts.site.health;
        // A node that is on standby because of its egress budget still reports `ready`. Installers wait for that, and would
        // otherwise wait until the billing day.
        let not_ready_because = if health.is_only_on_standby() { Vec::new() } else { health.not_ready_because() };
        Ok(Response::new(v1::NodeStatus {
            node: self.own_record(),
            epoch: parts.epoch,
            boot_id: parts.boot_id.clone(),
            version: crate::VERSION.to_owned(),
            uptime_ms: whole_ms(parts.started.elapsed()),
            listeners: Some(parts.listeners.now()),
            ready: not_ready_because.is_empty(),
            not_ready_because,
            clients: parts.registry.key_count() as u64,
            clients_home: parts.registry.home_connections(),
            fleet_id: parts.status.fleet_id(),
            pid: std::process::id(),
            peers: self.peers(),
            fleet_ca_der: parts.tls.ca_certificate().to_vec().into(),
            ecdsa_ca_der: parts.tls.ecdsa_ca_certificate().to_vec().into(),
        }))
    }

    async fn init_cluster(&self, request: Request<v1::InitClusterRequest>) -> Result<Response<v1::InitClusterResponse>, Status> {
        let caller = caller_with_signer(&self.parts, &request, request.get_ref().signed.as_ref());
        let request = request.into_inner();
        let formed = self.parts.admin.form_fleet(request.clone());
        let done = if self.parts.standalone && !request.change_access && !request.change_voters {
            Err(standalone())
        } else {
            formed.await
        };
        let (action, details) = audit::init_cluster(&request);
        Ok(Response::new(audit::record(&caller, action, details, done)?))
    }

    async fn evict_node(&self, request: Request<v1::EvictNodeRequest>) -> Result<Response<v1::EvictNodeResponse>, Status> {
        let caller = caller_with_signer(&self.parts, &request, request.get_ref().signed.as_ref());
        // Ignoring this metadata would evict a running node.
        if request.metadata().contains_key("causeway-only-if-down") && !request.get_ref().only_if_down {
            return Err(Status::invalid_argument(
                "unsupported metadata causeway-only-if-down: set the field only_if_down instead",
            ));
        }
        let v1::EvictNodeRequest { node, even_if_alive, lose_quorum, signed, only_if_down } = request.into_inner();
        // The schema implies `even_if_alive` for an unsigned request that sets neither flag.
        let even_if_alive = even_if_alive || (signed.is_none() && !only_if_down);
        let accepted = EvictionCost { alive: even_if_alive, lose_quorum };
        let name = self.parts.name_of(&node);
        let evict = async {
            if !even_if_alive {
                eviction::check_not_isolated(&self.parts, &node).await?;
            }
            self.parts.admin.signed(signed).evict_node(&node, accepted).await
        };
        let done = evict.await;
        let details = format!("node={node:?} even_if_alive={even_if_alive} lose_quorum={lose_quorum}");
        let remarks = [(true, &*node), (even_if_alive, "even if it is alive"), (lose_quorum, "even if the quorum is lost")];
        let evicted = audit::record_for(&name, &caller, "evict_node", audit::Details::new(details, &remarks), done)?;
        Ok(Response::new(v1::EvictNodeResponse { node_id: evicted.0 }))
    }

    async fn drain_node(&self, request: Request<v1::DrainNodeRequest>) -> Result<Response<v1::DrainStatus>, Status> {
        let signed = request.get_ref().drain.as_ref().and_then(|drain| drain.signed.as_ref());
        let (caller, v1::DrainNodeRequest { node, drain }) =
            (caller_with_signer(&self.parts, &request, signed), request.into_inner());
        let wish = Wish::Drain(drain.unwrap_or_default());
        drain::ask(&self.parts, &caller, &node, Some(wish), None).await
    }

    async fn undrain_node(&self, request: Request<v1::UndrainNodeRequest>) -> Result<Response<v1::DrainStatus>, Status> {
        let (caller, v1::UndrainNodeRequest { node, options }) = (Caller::of(&request), request.into_inner());
        drain::ask(&self.parts, &caller, &node, Some(Wish::Undrain(v1::Undrain {})), options).await
    }

    async fn get_drain(&self, request: Request<v1::GetDrainRequest>) -> Result<Response<v1::DrainStatus>, Status> {
        let (caller, v1::GetDrainRequest { node, options }) = (Caller::of(&request), request.into_inner());
        drain::ask(&self.parts, &caller, &node, None, options).await
    }

    async fn recover_raft(&self, request: Request<v1::RecoverRaftRequest>) -> Result<Response<v1::RecoverRaftResponse>, Status> {
        let (caller, accepted) = (Caller::of(&request), request.into_inner().accept_loss);
        let done = match self.parts.admin.recover(accepted) {
            Ok(lost) => self.parts.admin.await_recovery().await.map(|()| lost),
            refused => refused,
        };
        let lost = audit::record(&caller, "recover_raft", &format!("accept_loss={accepted}"), done)?;
        Ok(Response::new(v1::RecoverRaftResponse { lost: lost.into_iter().map(|node| node.0).collect() }))
    }

    async fn rejoin_node(&self, request: Request<v1::RejoinNodeRequest>) -> Result<Response<v1::RejoinNodeResponse>, Status> {
        let (caller, v1::RejoinNodeRequest { accept_loss, token_fleet_id }) = (Caller::of(&request), request.into_inner());
        let checked = if accept_loss { self.parts.admin.check_rejoin_token(&token_fleet_id).await } else { Ok(()) };
        let done = checked.and_then(|()| self.parts.admin.rejoin(accept_loss));
        audit::record(&caller, "rejoin_node", &format!("accept_loss={accept_loss}"), done)?;
        Ok(Response::new(v1::RejoinNodeResponse {}))
    }

    async fn raise_feature_level(
        &self,
        request: Request<v1::RaiseFeatureLevelRequest>,
    ) -> Result<Response<v1::RaiseFeatureLevelResponse>, Status> {
        let done = self.parts.admin.raise_level().await;
        let feature_level = audit::record(&Caller::of(&request), "raise_feature_level", "", done)?;
        Ok(Response::new(v1::RaiseFeatureLevelResponse { feature_level }))
    }

    async fn get_cluster_status(&self, _: Request<v1::GetClusterStatusRequest>) -> Result<Response<v1::ClusterStatus>, Status> {
        let handles = &self.parts.handles;
        Ok(Response::new(monitor::cluster_status(&self.parts.status, handles.get().as_ref(), handles.get().as_ref())))
    }

    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Result<Response<v1::ListNodesResponse>, Status> {
        Ok(Response::new(v1::ListNodesResponse { nodes: self.parts.status.node_summaries() }))
    }

    async fn list_regions(&self, _: Request<v1::ListRegionsRequest>) -> Result<Response<v1::ListRegionsResponse>, Status> {
        Ok(Response::new(v1::ListRegionsResponse { regions: self.parts.status.region_summaries() }))
    }

    async fn get_presence(&self, request: Request<v1::GetPresenceRequest>) -> Result<Response<v1::PresenceEntry>, Status> {
        let request = request.into_inner();
        let key = claim_key("key", request.space, &request.key)?;
        let entry = if request.consistent {
            let claims = self.parts.admin.consistent_claims(key).await?;
            presence::committed_entry(key, &claims, &self.parts.nodes())
        } else {
            presence::entry(key, &self.parts.view.claims(&key), &self.parts.nodes())
        };
        let unseen = self.parts.status.unseen();
        if entry.claims.is_empty() {
            return Err(causeway_rpc::health::absence(&unseen));
        }
        Ok(Response::new(v1::PresenceEntry { unseen, ..entry }))
    }

    async fn list_presence(
        &self,
        request: Request<v1::ListPresenceRequest>,
    ) -> Result<Response<Self::ListPresenceStream>, Status> {
        let request = request.into_inner();
        let stream = presence::list(&self.parts, key_space(request.space)?, &request);
        let mut response = Response::new(Box::pin(stream) as Self::ListPresenceStream);
        let unseen = v1::PresenceEntry { unseen: self.parts.status.unseen(), ..Default::default() }.encode_to_vec();
        response.metadata_mut().insert_bin(UNSEEN_HEADER, MetadataValue::from_bytes(&unseen));
        Ok(response)
    }

    async fn watch_presence(
        &self,
        request: Request<v1::WatchPresenceRequest>,
    ) -> Result<Response<Self::WatchPresenceStream>, Status> {
        let request = request.into_inner();
        let space = key_space(request.space)?;
        let key = if request.key.is_empty() { None } else { Some(claim_key("key", request.space, &request.key)?) };
        let stream = presence::watch(&self.parts, space, key, request.changes_only, wall_clock_us);
        Ok(Response::new(Box::pin(stream)))
    }

    async fn count_presence(&self, request: Request<v1::CountPresenceRequest>) -> Result<Response<v1::PresenceCount>, Status> {
        let space = key_space(request.get_ref().space)?;
        let counted = presence::counted(space, &self.parts.view.count(space), &self.parts.nodes());
        Ok(Response::new(v1::PresenceCount { unseen: self.parts.status.unseen(), ..counted }))
    }

    async fn get_derp_map(&self, _: Request<v1::GetDerpMapRequest>) -> Result<Response<v1::DerpMapDocument>, Status> {
        let document = self.parts.site.derp_map.map_alone().map_err(|error| Status::internal(error.to_string()))?;
        let document = document.ok_or_else(|| Status::unavailable("this node has no DERP map yet: it has not joined a fleet"))?;
        let json = String::from_utf8(document.body.to_vec()).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(v1::DerpMapDocument { json }))
    }

    async fn get_derp_map_settings(
        &self,
        _: Request<v1::GetDerpMapSettingsRequest>,
    ) -> Result<Response<v1::DerpMapSettings>, Status> {
        Ok(Response::new(self.parts.admin.map_settings()))
    }

    async fn set_derp_map_settings(
        &self,
        request: Request<v1::SetDerpMapSettingsRequest>,
    ) -> Result<Response<v1::SetDerpMapSettingsResponse>, Status> {
        let caller = caller_with_signer(&self.parts, &request, request.get_ref().signed.as_ref());
        let v1::SetDerpMapSettingsRequest { settings, dry_run, signed } = request.into_inner();
        let settings = settings.ok_or_else(|| Status::invalid_argument("field settings: must be set"))?;
        let details = causeway_rpc::audit::derp_map_settings(&settings);
        let done = self.parts.admin.signed(signed).set_map_settings(settings, dry_run).await;
        Ok(Response::new(if dry_run { done? } else { audit::record(&caller, "set_derp_map_settings", &details, done)? }))
    }

    async fn get_raft_status(&self, _: Request<v1::GetRaftStatusRequest>) -> Result<Response<v1::RaftStatus>, Status> {
        Ok(Response::new(self.parts.status.raft_status_with_leader().await))
    }

    async fn trace(&self, request: Request<v1::TraceRequest>) -> Result<Response<v1::TraceResponse>, Status> {
        Ok(Response::new(trace::trace(&self.parts, request.get_ref()).await?))
    }

    async fn reload_configuration(
        &self,
        request: Request<v1::ReloadConfigurationRequest>,
    ) -> Result<Response<v1::ReloadOutcome>, Status> {
        let caller = Caller::of(&request);
        Ok(Response::new(reload::reload(&self.parts, &caller, &request.get_ref().node).await?))
    }

    async fn kick_target(&self, request: Request<v1::KickTargetRequest>) -> Result<Response<v1::KickTargetResponse>, Status> {
        let caller = Caller::of(&request);
        Ok(Response::new(tx3::kick(&self.parts, &caller, &request.get_ref().digest).await?))
    }

    async fn change_webhook(&self, request: Request<v1::ChangeWebhookRequest>) -> Result<Response<v1::Webhook>, Status> {
        let caller = caller_with_signer(&self.parts, &request, request.get_ref().signed.as_ref());
        Ok(Response::new(webhook::change(&self.parts, &caller, request.into_inner()).await?))
    }

    async fn change_tx3_certificates(
        &self,
        request: Request<v1::ChangeTx3CertificatesRequest>,
    ) -> Result<Response<v1::Tx3Certificates>, Status> {
        let caller = caller_with_signer(&self.parts, &request, request.get_ref().signed.as_ref());
        Ok(Response::new(tx3::certificates(&self.parts, &caller, request.into_inner()).await?))
    }

    async fn get_quicpipe_status(
        &self,
        request: Request<v1::GetQuicpipeStatusRequest>,
    ) -> Result<Response<v1::QuicpipeStatus>, Status> {
        let registration = &request.get_ref().registration[..];
        let wrong = |_| Status::invalid_argument("field registration: expected 16 bytes");
        let id = (!registration.is_empty()).then(|| registration.try_into().map(RegistrationId::from_bytes)).transpose();
        let id = id.map_err(wrong)?;
        let status = self.parts.handles.get::<QuicpipeAdmin>().map(|relay| relay.status(id.as_ref()));
        status.map(Response::new).ok_or_else(|| Status::not_found("the node has no quicpipe relay: quicpipe.listen is not set"))
    }

    async fn ping(&self, request: Request<v1::PingRequest>) -> Result<Response<v1::PingResponse>, Status> {
        Ok(Response::new(self.parts.admin.ping_node(&request.get_ref().node).await?))
    }
}

/// The caller of a request. For a caller on the Unix socket, this adds the name of the certificate that signed the request.
fn caller_with_signer<T>(parts: &OperatorParts, request: &Request<T>, signed: Option<&v1::SignedOrder>) -> Caller {
    let caller = Caller::of(request);
    match signed.filter(|_| caller.local).and_then(|signed| parts.status.signer(signed)) {
        Some(name) => Caller { who: format!("{} with certificate {name:?}", caller.who).into(), ..caller },
        None => caller,
    }
}

/// The most characters of an operator's name that are accepted from another node.
const WHO_LEN_MAX: usize = 128;

/// The operator whose request another node has forwarded, and whether that node may do so. Only voters may.
fn forwarded_caller<T>(status: &ControlStatus, request: &Request<T>, who: &str) -> Result<(Caller, Result<(), Status>), Status> {
    let peer = request.extensions().get::<PeerIdentity>().map(|peer| peer.node_id);
    let peer = peer.ok_or_else(|| Status::unauthenticated("the connection has no peer identity"))?;
    let who: String = who.chars().take(WHO_LEN_MAX).collect();
    let caller = Caller { role: Role::Operator, local: false, who: format!("{who:?} through node {peer}").into() };
    let refused = || {
        Status::permission_denied("only voters may forward operator requests: connect to a voter, or to the target node directly")
    };
    Ok((caller, status.is_voter(peer).then_some(()).ok_or_else(refused)))
}

impl OperatorParts {
    /// A snapshot of the node set. Handlers must not hold a `borrow()` of it: the control plane reads it too, and a second read
    /// lock deadlocks if a writer is waiting.
    fn nodes(&self) -> Arc<NodeSet> {
        Arc::clone(&self.nodes.borrow())
    }

    /// The name of the node that a request gives by name or ID, or of this node if it gives none.
    fn name_of(&self, given: &str) -> String {
        let nodes = self.nodes();
        let node = if given.is_empty() { nodes.get(nodes.own()) } else { nodes.find(given) };
        node.map_or(given, |node| &node.record.name).to_owned()
    }

    /// Collects the dependencies from the control plane, the packet path and the node.
    #[must_use]
    pub(crate) fn new(
        control: &Handles,
        packets: PacketParts,
        node: &NodeContext,
        listeners: Listing,
        reload: ReloadHandle,
        standalone: bool,
    ) -> Self {
        Self {
            status: control.status.clone(),
            admin: control.admin.clone(),
            nodes: control.nodes.clone(),
            view: Arc::clone(&control.view),
            peers: control.peers.clone(),
            tls: Arc::clone(&control.mesh_tls),
            epoch: control.epoch.0,
            boot_id: format!("{:?}", control.boot_id),
            listeners,
            site: Arc::clone(&node.site),
            registry: packets.registry,
            mesh: packets.mesh,
            router: packets.router,
            drain: DrainDesk::default(),
            handles: node.handles.clone(),
            tx3_identities: control.tx3_identities.clone(),
            reload,
            started: Instant::now(),
            standalone,
            tracker: node.tasks.tracker.clone(),
            cancel: node.tasks.cancel.clone(),
        }
    }
}

/// The service's dependencies on the packet path.
#[derive(Debug, Clone)]
pub(crate) struct PacketParts {
    /// The clients connected to this node.
    pub registry: Arc<Registry>,
    /// The mesh links to other nodes.
    pub mesh: Arc<Mesh>,
    /// The router, for tracing a packet's route.
    pub router: Arc<Router>,
}

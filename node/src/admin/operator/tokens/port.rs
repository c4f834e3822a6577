//! Serves `causeway join` and `causeway link` on the DERP port, where they authenticate with a token (`enrolment.md`).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use causeway_client::enrolment::server_config;
use causeway_client::token::Session;
use causeway_control::{CLOCK_OFFSET_MAX_US, MeshKeys};
use causeway_proto::derpmap::is_host_name;
use causeway_proto::enrolment::TOKEN_PATH;
use causeway_proto::id::NodeId;
use causeway_proto::network::NetworkId;
use causeway_proto::tunnel::ticket::{secret_hash, token_id};
use causeway_rpc::not_applied::{is_not_applied, not_applied};
use causeway_rpc::v1::{DerpMapMode, JoinPolicy};
use causeway_rpc::wire::networks::NameList;
use causeway_rpc::wire::tokens::request::Kind;
use causeway_rpc::wire::tokens::{Answer, Approval, Join, Offer, Redemption, Request, Use};
use futures::future::try_join_all;
use prost::Message;
use rustls::ServerConfig;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::predecessor::{Predecessors, inheritance};
use super::relays;
use crate::admin::links::Links;
use crate::admin::monitor::MonitorService;
use crate::admin::operator::server::{Caller, Role};
use crate::admin::operator::{NetworksService, OperatorParts, audit};
use crate::base::lifecycle::clock::wall_clock_us;
use crate::base::lifecycle::descriptors::Descriptor;
use crate::base::lifecycle::tasks::spawn_boxed;
use crate::dataplane::limits::slots::Slots;
use crate::ingress::derp::frontend::Frontend;
use crate::server::protocol::websocket::{Upgrade, WebSocketService};

/// Requests of one token that are handled at once.
const REQUESTS_MAX: usize = 8;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// The most ports of a joining server that are dialled back: its DERP port and its mesh port.
const PORTS_MAX: usize = 2;
const NAME_LEN_MAX: usize = 63;
/// The longest name that a node's configuration may give it.
const NODE_NAME_LEN_MAX: usize = 64;

pub(crate) struct TokenPort {
    parts: OperatorParts,
    mesh_keys: MeshKeys,
    runtime: Handle,
    tls: Arc<ServerConfig>,
    /// The requests in progress, by the hash of their token.
    requests: Slots<[u8; 32]>,
}

impl WebSocketService for TokenPort {
    fn is_enabled(&self) -> bool {
        true
    }

    fn take_websocket(self: Arc<Self>, upgrade: Upgrade, client: SocketAddr, descriptor: Option<Descriptor>) {
        let port = Arc::clone(&self);
        let exchange = async move {
            let _descriptor = descriptor;
            if let Ok(Err(error)) = timeout(EXCHANGE_TIMEOUT, port.serve(upgrade, client)).await {
                tracing::debug!(%client, %error, "a request with a token failed");
            }
        };
        spawn_boxed(&self.parts.tracker, &self.runtime, Box::pin(self.parts.cancel.clone().run_until_cancelled_owned(exchange)));
    }
}

impl TokenPort {
    /// Serves until the node shuts down.
    pub(crate) fn mount(parts: OperatorParts, mesh_keys: MeshKeys, runtime: Handle) -> anyhow::Result<()> {
        let port = Arc::new(Self { parts, mesh_keys, runtime, tls: server_config()?, requests: Slots::default() });
        let owner = Arc::clone(&port);
        port.parts.handle::<Arc<Frontend>>()?.mount(TOKEN_PATH, Arc::<Self>::downgrade(&port));
        spawn_boxed(&port.parts.tracker, &port.runtime, Box::pin(async move { owner.parts.cancel.cancelled().await }));
        Ok(())
    }

    async fn serve(&self, upgrade: Upgrade, client: SocketAddr) -> anyhow::Result<()> {
        let hash_of = |id: &str| self.parts.admin.token(id)?.secret_hash[..].try_into().ok();
        let authentication = async { Session::accept(upgrade.accept("").await?, Arc::clone(&self.tls), hash_of).await };
        let authenticated = self.parts.handle::<Arc<Frontend>>()?.before_login(client, authentication).await;
        let (mut session, secret) = authenticated.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))?;
        let turn = self.requests.enter(secret_hash(&secret), REQUESTS_MAX).context("too many requests with this token")?;
        let request = Request::decode(&session.receive().await?[..])?;
        let answer =
            audit::in_events(self.parts.handle::<MonitorService>()?.events(), self.answer(request, &secret, client)).await;
        let answer = answer.unwrap_or_else(|status| Answer {
            error: status.message().to_owned(),
            try_another: status.code() == Code::Unavailable,
            not_applied: is_not_applied(&status),
            ..Answer::default()
        });
        session.send(&answer.encode_to_vec()).await?;
        drop(turn);
        Ok(())
    }

    async fn answer(&self, request: Request, secret: &[u8], client: SocketAddr) -> Result<Answer, Status> {
        let token = self.parts.admin.token(&token_id(&secret_hash(secret)));
        let token = token.ok_or_else(|| Status::not_found("the token is revoked"))?;
        let address = client.ip().to_canonical();
        if let Some(Kind::GetMap(get_map)) = &request.kind
            && !token.network.is_empty()
        {
            self.parts.handle::<Links>()?.record_request(&token.id, address, get_map);
        }
        if let Some(Kind::IsEvicted(node)) = request.kind
            && token.network.is_empty()
        {
            return Ok(Answer { is_evicted: self.parts.admin.is_evicted_by_name(NodeId(node)), ..Answer::default() });
        }
        let is_join = matches!(request.kind, Some(Kind::Join(_) | Kind::Approve(_)));
        if is_join && !self.parts.site.health.has_quorum() {
            self.parts.admin.await_leader().await;
        }
        // Without a quorum, this node's map may be outdated, and the token may have been revoked without its knowledge.
        if !self.parts.site.health.has_quorum() {
            return Err(not_applied(match self.parts.admin.steps_to_replace_voters().filter(|_| is_join) {
                Some(steps) => format!("it has no quorum. Start the voters, or if their disks are lost, {steps}"),
                None => "it has no quorum".to_owned(),
            }));
        }
        let caller = Caller { role: Role::Operator, local: false, who: format!("token {} from {address}", token.id).into() };
        match (request.kind, token.network.as_str()) {
            (Some(Kind::Join(join)), "") => {
                let mut wanted = Use { attempt: rand::random(), node_id: 0, ..join.wanted.clone().unwrap_or_default() };
                if wanted.host.is_empty() {
                    wanted.host = self.host_of(client)?;
                }
                Ok(Answer { offer: Some(self.offer(&join, wanted, secret, &caller, address).await?), ..Answer::default() })
            }
            (Some(Kind::Approve(approval)), "") => {
                self.approve(approval, secret, &caller).await?;
                let offer = Offer { fleet_id: self.parts.status.fleet_id(), ..Offer::default() };
                Ok(Answer { offer: Some(offer), ..Answer::default() })
            }
            (_, "") | (Some(Kind::Join(_) | Kind::Approve(_) | Kind::IsEvicted(_)) | None, _) => {
                Err(Status::permission_denied("this token does not allow the request"))
            }
            (Some(Kind::GetMap(get_map)), network) => {
                let on_same_server = self.parts.handle::<Links>()?.relays_beside(address, &get_map);
                Ok(Answer { on_same_server, ..self.map_for(network).await? })
            }
            (Some(Kind::Names(list)), key) => {
                let network = self.parts.registry.networks().all().into_iter().find(|network| network.key == key);
                let network =
                    network.ok_or_else(|| Status::not_found(format!("the fleet no longer has the network {key}")))?.name();
                let networks = self.parts.handle::<NetworksService>()?;
                if networks.network_for_names(&network).is_err() {
                    return Err(Status::failed_precondition(format!(
                        "the token's network, {network}, admits no client: `causeway status` on the fleet shows how to move the link"
                    )));
                }
                let list = NameList { network: network.clone(), ..list };
                let unanswered = networks.push_names(&caller, list).await?.unanswered;
                Ok(Answer { network, unanswered, ..Answer::default() })
            }
        }
    }

    /// Lets a closed fleet admit a running node. No use is recorded for a node that needs none.
    async fn approve(&self, Approval { wanted, redeem }: Approval, secret: &[u8], caller: &Caller) -> Result<(), Status> {
        let Use { node_id, node, host, .. } = wanted.unwrap_or_default();
        if node_id == 0 || node.len() > NODE_NAME_LEN_MAX || !(host.is_empty() || is_host_name(&host)) {
            return Err(Status::invalid_argument("field wanted: invalid node ID, name or host"));
        }
        let details = format!("node={node:?} id={}", NodeId(node_id));
        let wanted = Use { attempt: rand::random(), node_id, node, host, ..Use::default() };
        let redemption = Redemption { secret: secret.to_vec().into(), wanted: Some(wanted), ..Redemption::default() };
        let admin = &self.parts.admin;
        if !redeem {
            admin.plan_redemption(&redemption)?;
        } else if admin.lacks_token(NodeId(node_id)) {
            audit::record(caller, "approve_node", &details, admin.redeem(&redemption).await)?;
        }
        Ok(())
    }

    /// The address of a joining server that has given none.
    fn host_of(&self, client: SocketAddr) -> Result<String, Status> {
        let address = client.ip().to_canonical();
        if self.parts.site.trusts(&client) {
            return Err(Status::failed_precondition(format!(
                "the fleet sees only the address of its reverse proxy, {address}: make that proxy send X-Forwarded-For, or give this \
                 server's name or address after the token"
            )));
        }
        Ok(address.to_string())
    }

    async fn map_for(&self, network: &str) -> Result<Answer, Status> {
        let map = self.parts.site.derp_map.current().ok().flatten().ok_or_else(|| Status::unavailable("it has no map yet"))?;
        let mut answer = Answer { map: map.body, network: network.to_owned(), ..Answer::default() };
        let settings = self.parts.admin.map_settings();
        answer.regions_with_mode.extend(settings.regions.iter().filter(|region| region.mode.is_some()).map(|region| region.id));
        let (fleet, findings) = self.parts.status.cluster_with_findings();
        // `plain` is also the default when the settings name no mode, so only another mode counts as chosen for all regions.
        if settings.mode() != DerpMapMode::Plain {
            answer
                .regions_with_mode
                .extend(fleet.nodes.iter().filter_map(|summary| Some(summary.node.as_ref()?.region.as_ref()?.id)));
        }
        relays::describe(&self.parts, NetworkId::of(network), &fleet.nodes, &findings, &mut answer).await;
        Ok(answer)
    }

    /// Checks everything that could stop the machine from joining, before a use is recorded.
    async fn offer(&self, join: &Join, mut wanted: Use, secret: &[u8], caller: &Caller, sender: IpAddr) -> Result<Offer, Status> {
        if !is_host_name(&wanted.host) || wanted.node.len().max(wanted.region_code.len()) > NAME_LEN_MAX {
            return Err(Status::invalid_argument("field wanted: invalid host, name or region code"));
        }
        let fleet = self.parts.status.cluster_status();
        fleet.check_releases().map_err(|too_old| Status::failed_precondition(too_old.to_string()))?;
        if fleet.joining() == JoinPolicy::Closed && !join.will_approve {
            return Err(Status::failed_precondition("joining is closed to this release: install 0.7.0 or later on this server"));
        }
        let admin = &self.parts.admin;
        let links = self.parts.handle::<Links>()?;
        if join.region_id_is_hint && admin.has_used_region_id(wanted.region_id) {
            wanted.region_id = 0;
        }
        let predecessors = Predecessors::find(&self.parts, join, &wanted.host, sender).await;
        let former_region = predecessors.inherit_from_predecessor(&mut wanted)?;
        let avoided_region_ids = links.other_region_ids();
        if join.region_id_is_hint && avoided_region_ids.contains(&wanted.region_id) {
            wanted.region_id = 0;
        }
        let redemption = Redemption { secret: secret.to_vec().into(), wanted: Some(wanted), avoided_region_ids };
        let (mut place, mut mesh_keys) = (admin.plan_redemption(&redemption)?, Vec::new());
        let has_policy = self.parts.has_policy_for_new_nodes()?;
        check_clock(join.clock_us)?;
        try_join_all(join.ports.iter().take(PORTS_MAX).map(|port| dial_back(&place.host, *port))).await?;
        predecessors.check(&self.parts, join).await?;
        if join.redeem {
            let mut details = format!("region={:?} host={:?}", place.region_code, place.host);
            if !place.replaces.is_empty() {
                details += &format!(" replaces={:?}", place.node);
            }
            place = audit::record(caller, "use_join_token", &details, admin.redeem(&redemption).await)?;
            let (key, next) = self.mesh_keys.given();
            mesh_keys.extend([Some(key), next].into_iter().flatten().map(|key| key.expose_hex()));
        }
        let (fleet, _) = self.parts.status.cluster_with_findings();
        let running = || fleet.nodes.iter().filter(|node| node.heard).filter_map(|node| node.node.as_ref());
        Ok(Offer {
            region: running()
                .chain(fleet.nodes.iter().filter_map(|node| node.node.as_ref()))
                .filter_map(|node| node.region.clone())
                .chain(former_region)
                .find(|region| region.id == place.region_id),
            not_fenced: predecessors.not_fenced().map(|refusal| refusal.message().to_owned()).unwrap_or_default(),
            inherited: inheritance(&self.parts, &place)?,
            seeds: running().map(|node| node.mesh_addr.clone()).collect(),
            fleet_id: fleet.fleet_id.clone(),
            next_steps: links.next_steps(place.region_id),
            place: Some(place),
            has_policy,
            mesh_keys,
        })
    }
}

fn check_clock(theirs_us: u64) -> Result<(), Status> {
    let ours_us = wall_clock_us();
    if theirs_us.abs_diff(ours_us) <= CLOCK_OFFSET_MAX_US {
        return Ok(());
    }
    let (seconds, side) = (theirs_us.abs_diff(ours_us) / 1_000_000, if theirs_us < ours_us { "behind" } else { "ahead of" });
    Err(Status::failed_precondition(format!(
        "this machine's clock is {seconds} s {side} the fleet's: enable time synchronisation (`timedatectl set-ntp true`)"
    )))
}

async fn dial_back(host: &str, port: u32) -> Result<(), Status> {
    let port = u16::try_from(port).map_err(|_| Status::invalid_argument("field ports: expected TCP ports"))?;
    let unresolved = |error| Status::failed_precondition(format!("the fleet finds no address for {host}: {error}"));
    let addresses = causeway_dial::resolve(host, port).await.map_err(unresolved)?;
    let dialled = timeout(DIAL_TIMEOUT, causeway_dial::connect_any(addresses)).await;
    dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map(drop).map_err(|error| {
        Status::failed_precondition(format!(
            "the fleet cannot reach this machine at {host}, port {port}/tcp ({error}): check its firewalls and any proxy, or give \
             its public name or address after the token. If its ports are mapped, add --set for `advertise.derp_port`, \
             `advertise.stun_port` and `advertise.mesh`"
        ))
    })
}

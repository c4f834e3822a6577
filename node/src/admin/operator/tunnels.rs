//! The `Tunnels` service: enables tunnels for the fleet, and manages its invitations.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::{ChannelUse, Invited};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::tunnels::node_tunnels_client::NodeTunnelsClient;
use causeway_rpc::wire::tunnels::node_tunnels_server::{NodeTunnels, NodeTunnelsServer};
use causeway_rpc::wire::tunnels::tunnel_change::Action;
use causeway_rpc::wire::tunnels::tunnels_server::Tunnels;
use causeway_rpc::wire::tunnels::{
    ActiveTunnel, ActiveTunnels, ChangeTunnelsRequest, GetTunnelsRequest, InvitationTerms, ListActiveRequest, TunnelStatus,
};
use causeway_rpc::wire::v1;
use futures::future::join_all;
use prost::Message;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::{OperatorParts, asked_by, audit};
use crate::base::lifecycle::clock::wall_clock_us;
use crate::ingress::tx3::{Tx3Admin, invitation_holder};

const NAME_LEN_MAX: usize = 63;

/// How long another node may take to list its tunnels.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct TunnelsService(pub(crate) Arc<OperatorParts>);

impl TunnelsService {
    pub(crate) fn mesh_server(self) -> NodeTunnelsServer<Self> {
        NodeTunnelsServer::new(self)
    }

    fn active_here(&self) -> Vec<ActiveTunnel> {
        self.0.handles.get::<Tx3Admin>().map(|relay| relay.active_tunnels()).unwrap_or_default()
    }

    async fn active_at(&self, node: NodeId) -> Option<Vec<ActiveTunnel>> {
        if node == self.0.status.own() {
            return Some(self.active_here());
        }
        let mut client = NodeTunnelsClient::new(self.0.peers.channel(node, ChannelUse::Fleet).ok()?);
        Some(timeout(LIST_TIMEOUT, client.list_active(ListActiveRequest {})).await.ok()?.ok()?.into_inner().tunnels)
    }

    async fn active(&self) -> ActiveTunnels {
        let (nodes, mut active) = (Arc::clone(&self.0.nodes.borrow()), ActiveTunnels::default());
        let lists = join_all(nodes.iter().map(|node| self.active_at(node.id()))).await;
        for (name, list) in nodes.iter().map(|node| &node.record.name).zip(lists) {
            match list {
                Some(list) => active.tunnels.extend(list.into_iter().map(|tunnel| ActiveTunnel { node: name.clone(), ..tunnel })),
                None => active.unanswered.push(name.clone()),
            }
        }
        active.tunnels.sort_by(|a, b| (&a.invitation, a.registered_us).cmp(&(&b.invitation, b.registered_us)));
        active
    }

    fn status(&self) -> Result<TunnelStatus, Status> {
        let settings = self.0.admin.tunnels().current();
        let settings = settings.ok_or_else(|| Status::unavailable("this node has not joined a fleet yet"))?;
        let digest = self.0.handles.get::<Tx3Admin>().and_then(|relay| relay.pinned_digest());
        let terms = |(name, Invited { expires_at_us, relay_digest, .. })| (name, InvitationTerms { expires_at_us, relay_digest });
        Ok(TunnelStatus {
            enabled: settings.enabled,
            invitations: settings.invitations.keys().cloned().collect(),
            terms: settings.invitations.into_iter().map(terms).collect(),
            now_us: wall_clock_us(),
            active: None,
            relay_digest: digest.map(|digest| digest.to_string()).unwrap_or_default(),
            network_ids: self.0.registry.networks().all().iter().map(|network| (network.name(), network.key.clone())).collect(),
        })
    }
}

impl NodeTunnels for TunnelsService {
    async fn list_active(&self, _: Request<ListActiveRequest>) -> Result<Response<ActiveTunnels>, Status> {
        Ok(Response::new(ActiveTunnels { tunnels: self.active_here(), unanswered: Vec::new() }))
    }
}

impl Tunnels for TunnelsService {
    async fn get_tunnels(&self, request: Request<GetTunnelsRequest>) -> Result<Response<TunnelStatus>, Status> {
        let active = if request.get_ref().with_active { Some(self.active().await) } else { None };
        Ok(Response::new(TunnelStatus { active, ..self.status()? }))
    }

    async fn change_tunnels(&self, request: Request<ChangeTunnelsRequest>) -> Result<Response<TunnelStatus>, Status> {
        let ChangeTunnelsRequest { change, signed } = request.get_ref();
        let action = change.as_ref().and_then(|change| change.action.as_ref());
        let action = action.ok_or_else(|| Status::invalid_argument("field change: must be set"))?;
        let signed = (!signed.is_empty()).then(|| v1::SignedOrder::decode(&signed[..])).transpose();
        let signed = signed.map_err(|error| Status::invalid_argument(format!("field signed: {error}")))?;
        check(action, &self.status()?)?;
        if let Action::Invite(new) = action {
            self.0.registry.networks().require(invitation_holder(&new.name).0).map_err(Status::not_found)?;
        }
        let caller = asked_by(&self.0, &request, signed.as_ref());
        let details = match action {
            Action::Enabled(enabled) => format!("enabled={enabled}"),
            Action::Invite(invitation) => format!("invite={:?}", invitation.name),
            Action::Revoke(name) => format!("revoke={name:?}"),
        };
        audit::record(&caller, "change_tunnels", &details, self.0.admin.signed(signed).change_tunnels(action).await)?;
        self.status().map(Response::new)
    }
}

fn check(action: &Action, status: &TunnelStatus) -> Result<(), Status> {
    let is_name = |name: &str| {
        (1..=NAME_LEN_MAX).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "._@-".contains(c))
    };
    match action {
        Action::Invite(new) if !is_name(invitation_holder(&new.name).1) => Err(Status::invalid_argument(format!(
            "invalid invitation name: expected 1 to {NAME_LEN_MAX} letters, digits, `.`, `_`, `@` or `-`"
        ))),
        Action::Invite(new) if new.secret_hash.len() != 32 => {
            Err(Status::invalid_argument("field secret_hash: expected 32 bytes"))
        }
        Action::Invite(new) if status.invitations.contains(&new.name) => Err(Status::failed_precondition(format!(
            "an invitation named {0} exists: choose another name, or run `causeway tunnel revoke {1}{0}` first",
            new.name,
            if new.name.starts_with('-') { "-- " } else { "" }
        ))),
        Action::Revoke(name) if !status.invitations.contains(name) => {
            Err(Status::not_found("no invitation has this name: `causeway tunnel status` lists them"))
        }
        _ => Ok(()),
    }
}

//! The `Tunnels` service: enables tunnels for the fleet, and manages its invitations.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::ChannelUse;
use causeway_proto::id::NodeId;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::invitations::{ENDED_WITH_NETWORK, invitation_holder};
use causeway_rpc::v1;
use causeway_rpc::wire::tunnels::node_tunnels_client::NodeTunnelsClient;
use causeway_rpc::wire::tunnels::node_tunnels_server::{NodeTunnels, NodeTunnelsServer};
use causeway_rpc::wire::tunnels::tunnel_change::Action;
use causeway_rpc::wire::tunnels::tunnels_server::Tunnels;
use causeway_rpc::wire::tunnels::{
    ActiveTunnel, ActiveTunnels, ChangeTunnelsRequest, GetTunnelsRequest, Invitation, ListActiveRequest, ListNetworkIdsRequest,
    NetworkIds, TunnelStatus,
};
use futures::future::join_all;
use prost::Message;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::{OperatorParts, audit, caller_with_signer};
use crate::admin::invitations::{self, Invitations};
use crate::ingress::tx3::Tx3Admin;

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
        let (nodes, mut active) = (self.0.nodes(), ActiveTunnels::default());
        let lists = join_all(nodes.iter().map(|node| self.active_at(node.id()))).await;
        for (node, list) in nodes.iter().zip(lists) {
            let name = &node.record.name;
            match list {
                Some(list) => active.tunnels.extend(list.into_iter().map(|tunnel| ActiveTunnel { node: name.clone(), ..tunnel })),
                // A node outside the fleet has no invitations.
                None => active.unanswered.extend(node.admitted.then(|| name.clone())),
            }
        }
        active.tunnels.sort_by(|a, b| (&a.invitation, a.registered_us).cmp(&(&b.invitation, b.registered_us)));
        active
    }

    fn status(&self) -> Result<TunnelStatus, Status> {
        let status = match self.0.handles.get::<Invitations>() {
            Some(invitations) => invitations.status(),
            None => invitations::stored(&self.0.admin),
        };
        let status = status.ok_or_else(|| Status::unavailable("this node has not joined a fleet yet"))?;
        let digest = self.0.handles.get::<Tx3Admin>().and_then(|relay| relay.pinned_digest());
        Ok(TunnelStatus { relay_digest: digest.map(|digest| digest.to_string()).unwrap_or_default(), ..status })
    }
}

impl NodeTunnels for TunnelsService {
    async fn list_active(&self, _: Request<ListActiveRequest>) -> Result<Response<ActiveTunnels>, Status> {
        Ok(Response::new(ActiveTunnels { tunnels: self.active_here(), unanswered: Vec::new() }))
    }

    async fn list_network_ids(&self, _: Request<ListNetworkIdsRequest>) -> Result<Response<NetworkIds>, Status> {
        Ok(Response::new(NetworkIds { ids: self.status()?.network_ids.into_values().collect() }))
    }
}

impl Tunnels for TunnelsService {
    async fn get_tunnels(&self, request: Request<GetTunnelsRequest>) -> Result<Response<TunnelStatus>, Status> {
        let active = if request.get_ref().with_active { Some(self.active().await) } else { None };
        Ok(Response::new(TunnelStatus { active, ..self.status()? }))
    }

    async fn change_tunnels(&self, request: Request<ChangeTunnelsRequest>) -> Result<Response<TunnelStatus>, Status> {
        let ChangeTunnelsRequest { change, signed, extends } = request.get_ref();
        let action = change.as_ref().and_then(|change| change.action.as_ref());
        let action = action.ok_or_else(|| Status::invalid_argument("field change: must be set"))?;
        let signed = (!signed.is_empty()).then(|| v1::SignedOrder::decode(&signed[..])).transpose();
        let signed = signed.map_err(|error| Status::invalid_argument(format!("field signed: {error}")))?;
        let caller = caller_with_signer(&self.0, &request, signed.as_ref());
        if *extends && let Action::Invite(invitation) = action {
            let verb = if invitation.expires_at_us == Some(ENDED_WITH_NETWORK) {
                "end"
            } else {
                check_extension(invitation, &self.status()?)?;
                "extend"
            };
            let changed = self.0.admin.signed(signed).set_expiry(invitation).await;
            audit::record(&caller, "change_tunnels", &format!("{verb}={:?}", invitation.name), changed)?;
            return self.status().map(Response::new);
        }
        check(action, &self.status()?)?;
        if let Action::Invite(new) = action {
            self.0.registry.networks().require(invitation_holder(&new.name).0).map_err(Status::not_found)?;
        }
        let details = match action {
            Action::Enabled(enabled) => format!("enabled={enabled}"),
            Action::Invite(invitation) => format!("invite={:?}", invitation.name),
            Action::Revoke(name) => format!("revoke={name:?}"),
        };
        audit::record(&caller, "change_tunnels", &details, self.0.admin.signed(signed).change_tunnels(action).await)?;
        self.status().map(Response::new)
    }
}

/// Refuses to extend an invitation whose network no longer exists. An invitation without its
/// network would have the default network's limits.
fn check_extension(Invitation { name, .. }: &Invitation, status: &TunnelStatus) -> Result<(), Status> {
    let (network, _) = invitation_holder(name);
    if network == DEFAULT_NETWORK || status.network_of(name).is_some() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "this node has no network with the ID {network:?}: restore that network first, or invite the user to another"
    )))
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
            "an invitation named {0} exists: choose another name, renew it with `causeway tunnel extend --expires 30d \
             {1}{0}`, or run `causeway tunnel revoke {1}{0}` first",
            new.name,
            if new.name.starts_with('-') { "-- " } else { "" }
        ))),
        Action::Revoke(name) if !status.invitations.contains(name) => {
            Err(Status::not_found("no invitation has this name: `causeway tunnel status` lists them"))
        }
        _ => Ok(()),
    }
}

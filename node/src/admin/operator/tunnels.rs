//! The `Tunnels` service: enables tunnels for the fleet, and manages its invitations.

use std::sync::Arc;

use causeway_rpc::wire::tunnels::tunnel_change::Action;
use causeway_rpc::wire::tunnels::tunnels_server::Tunnels;
use causeway_rpc::wire::tunnels::{ChangeTunnelsRequest, GetTunnelsRequest, TunnelStatus};
use causeway_rpc::wire::v1;
use prost::Message;
use tonic::{Request, Response, Status};

use super::{OperatorParts, asked_by, audit};
use crate::ingress::tx3::{Tx3Admin, invitation_holder};

const NAME_LEN_MAX: usize = 63;

pub(super) struct TunnelsService(pub(super) Arc<OperatorParts>);

impl TunnelsService {
    fn status(&self) -> Result<TunnelStatus, Status> {
        let settings = self.0.admin.tunnels().current();
        let settings = settings.ok_or_else(|| Status::unavailable("this node has not joined a fleet yet"))?;
        let digest = self.0.handles.get::<Tx3Admin>().and_then(|relay| relay.pinned_digest());
        Ok(TunnelStatus {
            enabled: settings.enabled,
            invitations: settings.invitations.into_keys().collect(),
            relay_digest: digest.map(|digest| digest.to_string()).unwrap_or_default(),
            network_ids: self.0.registry.networks().all().iter().map(|network| (network.name(), network.key.clone())).collect(),
        })
    }
}

#[tonic::async_trait]
impl Tunnels for TunnelsService {
    async fn get_tunnels(&self, _: Request<GetTunnelsRequest>) -> Result<Response<TunnelStatus>, Status> {
        self.status().map(Response::new)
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
            "an invitation named {0} exists: choose another name, or run `causeway tunnel revoke {0}` first",
            new.name
        ))),
        Action::Revoke(name) if !status.invitations.contains(name) => {
            Err(Status::not_found("no invitation has this name: `causeway tunnel status` lists them"))
        }
        _ => Ok(()),
    }
}

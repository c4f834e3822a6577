//! Operator requests for the targets and certificates of the fleet's tx3 relays, on this node or
//! forwarded to another.

use std::time::Duration;

use causeway_client::tx3::{CertDigest, Identity};
use causeway_control::{AdminError, ChannelUse, Secret, Status as ControlStatus};
use causeway_proto::presence::ClaimKey;
use causeway_rpc::v1;
use causeway_rpc::v1::tx3_client::Tx3Client;
use causeway_rpc::v1::tx3_server::{Tx3, Tx3Server};
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::server::Caller;
use super::{OperatorParts, audit, forwarded_caller};
use crate::ingress::tx3::Tx3Admin;
use crate::server::protocol::handles::ProtocolHandles;

/// How long another node may take.
const DEADLINE: Duration = Duration::from_secs(5);

fn digest(bytes: &[u8]) -> Result<CertDigest, Status> {
    let bytes = bytes.try_into().map_err(|_| Status::invalid_argument("field digest: expected 32 bytes"))?;
    Ok(CertDigest::from_bytes(bytes))
}

/// Disconnects a target on every node where it is registered.
pub(super) async fn kick(parts: &OperatorParts, caller: &Caller, bytes: &[u8]) -> Result<v1::KickTargetResponse, Status> {
    let target = digest(bytes)?;
    let kicked = kick_everywhere(parts, caller, &target).await;
    audit::record(caller, "kick_target", &format!("target={target}"), kicked)
}

fn kick_here(handles: &ProtocolHandles, target: &CertDigest) -> bool {
    handles.get::<Tx3Admin>().is_some_and(|relay| relay.kick(target))
}

async fn kick_everywhere(parts: &OperatorParts, caller: &Caller, target: &CertDigest) -> Result<v1::KickTargetResponse, Status> {
    let mut node_ids = Vec::new();
    for claim in parts.view.claims(&ClaimKey::certificate(*target.as_bytes())).iter().filter(|claim| claim.is_usable()) {
        let was_there = if claim.node == parts.status.own() {
            kick_here(&parts.handles, target)
        } else {
            let channel = parts.peers.channel(claim.node, ChannelUse::Fleet);
            let mut other = Tx3Client::new(channel.map_err(|error| Status::unavailable(error.to_string()))?);
            let request = v1::KickRequest { digest: target.as_bytes().to_vec().into(), who: caller.who.to_string() };
            let answer = tokio::time::timeout(DEADLINE, other.kick(request)).await;
            answer.map_err(|_| Status::unavailable(format!("node {}: timed out", claim.node)))??.into_inner().was_here
        };
        node_ids.extend(was_there.then_some(claim.node.0));
    }
    if node_ids.is_empty() {
        return Err(Status::not_found("no such target is registered"));
    }
    Ok(v1::KickTargetResponse { node_ids })
}

/// Applies the requested change, if any, and returns the certificates.
pub(super) async fn certificates(
    parts: &OperatorParts,
    caller: &Caller,
    request: v1::ChangeTx3CertificatesRequest,
) -> Result<v1::Tx3Certificates, Status> {
    let fleet = &parts.tx3_identities;
    if request.add {
        let identity = Identity::generate().map_err(|error| Status::internal(error.to_string()))?;
        let value = Zeroizing::new(identity.expose_pem().as_bytes().to_vec());
        let name = identity.digest().to_string();
        let details = format!("add={name}");
        audit::record(
            caller,
            "change_tx3_certificates",
            &details,
            fleet.store(&Secret { name, value }, request.signed.as_ref()).await,
        )?;
    }
    if !request.remove.is_empty() {
        let name = digest(&request.remove)?.to_string();
        let names = fleet.names();
        if !names.contains(&name) {
            return Err(Status::not_found("the fleet has no such certificate"));
        }
        if names.len() == 1 {
            return Err(Status::failed_precondition(
                "cannot remove the only certificate: add another one first, and give the targets its address",
            ));
        }
        audit::record(
            caller,
            "change_tx3_certificates",
            &format!("remove={name}"),
            fleet.delete(&name, request.signed.as_ref()).await,
        )
        .map_err(|error| match error {
            // Do not report the request as safe to retry, because repeating it would add a second certificate.
            AdminError::NotApplied(why) if request.add => AdminError::Unavailable(why),
            error => error,
        })?;
    }
    Ok(v1::Tx3Certificates { digests: fleet.names() })
}

/// Handles the tx3 requests that other nodes forward for operators.
#[derive(Debug, Clone)]
pub(crate) struct Tx3Service {
    handles: ProtocolHandles,
    status: ControlStatus,
}

impl Tx3Service {
    /// Acts on the relay in `handles`. `status` identifies the voters, which alone may forward
    /// requests.
    #[must_use]
    pub(crate) const fn new(handles: ProtocolHandles, status: ControlStatus) -> Self {
        Self { handles, status }
    }

    /// The service, to be added to the routes of the mesh port.
    #[must_use]
    pub(crate) fn server(self) -> Tx3Server<Self> {
        Tx3Server::new(self)
    }
}

impl Tx3 for Tx3Service {
    async fn kick(&self, request: Request<v1::KickRequest>) -> Result<Response<v1::KickReply>, Status> {
        let (caller, allowed) = forwarded_caller(&self.status, &request, &request.get_ref().who)?;
        let target = digest(&request.get_ref().digest)?;
        let done = allowed.map(|()| v1::KickReply { was_here: kick_here(&self.handles, &target) });
        audit::record(&caller, "kick_target", &format!("target={target}"), done).map(Response::new)
    }
}

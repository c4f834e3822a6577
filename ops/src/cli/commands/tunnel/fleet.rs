//! `causeway tunnel`: the operator's side.

use std::time::Duration;

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::time::whole_us;
use causeway_proto::tunnel::ticket::{Kind, RELAYS_MAX, SECRET_LEN, Ticket, secret_hash};
use causeway_proto::tx3::{CertDigest, Place};
use causeway_rpc::relays;
use causeway_rpc::wire::tunnels::tunnel_change::Action;
use causeway_rpc::wire::tunnels::{Invitation, TunnelStatus};
use causeway_rpc::wire::v1;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::relay_key;
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::cli::args::FleetTunnelCommand;
use crate::client::api::Operator;
use crate::client::connection::Settings;
use crate::tunnels::status;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize)]
struct StatusView {
    enabled: bool,
    invitations: Vec<String>,
}

#[derive(Serialize)]
struct Invited {
    name: String,
    invitation: String,
}

pub(crate) async fn run(command: FleetTunnelCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let operator = &mut settings.open().await?;
    let (status, done) = match command {
        FleetTunnelCommand::Invite { name, network, relay, expires } => {
            let name =
                if network == DEFAULT_NETWORK { name } else { in_network(&operator.tunnels(false).await?, &network, &name) };
            return invite(operator, name, relay, expires, settings.timeout, output).await;
        }
        FleetTunnelCommand::Status => return status::print(operator.tunnels(true).await?, output),
        FleetTunnelCommand::RotateKey { yes } => {
            relay_key::rotate(operator, yes).await?;
            (operator.tunnels(false).await?, "the relay key is replaced: invite the users again".to_owned())
        }
        FleetTunnelCommand::Enable => {
            let status = operator.change_tunnels(Action::Enabled(true)).await?;
            relay_digest(operator, settings.timeout).await?;
            (status, "tunnels are enabled: invite a user with `causeway tunnel invite NAME`".to_owned())
        }
        FleetTunnelCommand::Disable => {
            (operator.change_tunnels(Action::Enabled(false)).await?, "tunnels are disabled".to_owned())
        }
        FleetTunnelCommand::Revoke { name } => {
            let status = operator.tunnels(false).await?;
            let name = match name.split_once('/') {
                Some((network, user)) if !status.invitations.contains(&name) => in_network(&status, network, user),
                _ => name,
            };
            let done = format!("the invitation {name} is revoked");
            (operator.change_tunnels(Action::Revoke(name)).await?, done)
        }
    };
    let TunnelStatus { enabled, invitations, .. } = status;
    Ok(output.one(&StatusView { enabled, invitations }, || done)?)
}

/// The name of a user's invitation. It has the network's `id`, so that it follows a rename.
fn in_network(status: &TunnelStatus, network: &str, user: &str) -> String {
    format!("{}/{user}", status.network_ids.get(network).map_or(network, String::as_str))
}

async fn invite(
    operator: &mut Operator,
    name: String,
    relays: Vec<Place>,
    lifetime: Option<Duration>,
    limit: Duration,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if relays.len() > RELAYS_MAX {
        return Err(Failure::Usage(format!("--relay: an invitation holds at most {RELAYS_MAX} relays")));
    }
    let digest = relay_digest(operator, limit).await?;
    let relays = if relays.is_empty() { derp_ports(operator).await? } else { relays };
    let now_us = operator.tunnels(false).await?.now_us;
    if lifetime.is_some() && now_us == 0 {
        return Err(Failure::older_release());
    }
    let expires_at_us = lifetime.map(|lifetime| now_us.saturating_add(whole_us(lifetime)));
    let secret: [u8; SECRET_LEN] = rand::random();
    let ticket = Ticket::new(Kind::Invitation, secret, digest, &relays);
    let ticket =
        ticket.ok_or_else(|| Failure::Usage("no node has a DERP port that clients can reach: pass --relay".to_owned()))?;
    let secret_hash = secret_hash(&secret).to_vec().into();
    operator.change_tunnels(Action::Invite(Invitation { name: name.clone(), secret_hash, expires_at_us })).await?;
    note(&format!("give this invitation to {name}, for `causeway login`; it cannot be shown again"));
    let invited = Invited { name, invitation: ticket.expose_text() };
    Ok(output.one(&invited, || invited.invitation.clone())?)
}

/// Waits for the relays' certificate, which the fleet creates when tunnels are first enabled.
async fn relay_digest(operator: &mut Operator, limit: Duration) -> Result<CertDigest, Failure> {
    let poll = async {
        loop {
            let status = operator.tunnels(false).await?;
            if !status.enabled {
                return Err(Failure::Failed(anyhow::anyhow!("tunnels are disabled: run `causeway tunnel enable` first")));
            }
            match status.relay_digest.parse() {
                Ok(digest) => return Ok(digest),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    };
    let late = |_| Failure::Unreachable("the relays have no certificate yet: `causeway cluster status` shows why".to_owned());
    timeout(limit, poll).await.map_err(late)?
}

/// The DERP ports of the reachable nodes, and then those of the others.
pub(crate) async fn derp_ports(operator: &mut Operator) -> Result<Vec<Place>, Failure> {
    let nodes = operator.list_nodes(v1::ListNodesRequest {}).await?.into_inner().nodes;
    let of =
        |is_heard| relays::derp_ports(nodes.iter().filter(|node| node.heard == is_heard).filter_map(|node| node.node.as_ref()));
    Ok([true, false].map(of).concat())
}

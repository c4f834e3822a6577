//! Invites users to the fleet's tunnels, and changes when their invitations end.

use std::time::Duration;

use causeway_proto::time::whole_us;
use causeway_proto::tunnel::ticket::{Kind, RELAYS_MAX, SECRET_LEN, Ticket, secret_hash};
use causeway_proto::tx3::{CertDigest, Place};
use causeway_rpc::relays;
use causeway_rpc::v1;
use causeway_rpc::wire::tunnels::tunnel_change::Action;
use causeway_rpc::wire::tunnels::{Invitation, TunnelStatus};
use tokio::time::timeout;

use crate::base::failure::Failure;
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The name of a user's invitation. It has the network's `id`, so that it follows a rename.
pub(crate) fn in_network(status: &TunnelStatus, network: &str, user: &str) -> String {
    format!("{}/{user}", status.network_ids.get(network).map_or(network, String::as_str))
}

/// The stored name of the invitation that the operator has typed, perhaps with its network's present name.
pub(crate) fn stored_name(status: &TunnelStatus, typed: String) -> String {
    match typed.split_once('/') {
        Some((network, user)) if !status.invitations.contains(&typed) => in_network(status, network, user),
        _ => typed,
    }
}

/// Lets an invitation expire after `lifetime` from now, or never. Returns the expiry.
pub(crate) async fn extend(
    operator: &mut Operator,
    status: &TunnelStatus,
    name: &str,
    lifetime: Option<Duration>,
) -> Result<Option<u64>, Failure> {
    let Some(terms) = status.terms.get(name) else {
        return Err(Failure::NotFound("no invitation has this name: `causeway tunnel status` lists them".to_owned()));
    };
    let expires_at_us = lifetime.map(|lifetime| status.now_us.saturating_add(whole_us(lifetime)));
    operator.set_expiry(Invitation { name: name.to_owned(), secret_hash: terms.secret_hash.clone(), expires_at_us }).await?;
    Ok(expires_at_us)
}

pub(crate) async fn invite(
    operator: &mut Operator,
    name: &str,
    relays: Vec<Place>,
    lifetime: Option<Duration>,
    limit: Duration,
) -> Result<Ticket, Failure> {
    if relays.len() > RELAYS_MAX {
        return Err(Failure::Usage(format!("--relay: an invitation holds at most {RELAYS_MAX} relays")));
    }
    let digest = relay_digest(operator, limit).await?;
    let relays = if relays.is_empty() { derp_ports(operator).await? } else { relays };
    let now_us = operator.tunnels(false).await?.now_us;
    let expires_at_us = lifetime.map(|lifetime| now_us.saturating_add(whole_us(lifetime)));
    let secret: [u8; SECRET_LEN] = rand::random();
    let ticket = Ticket::new(Kind::Invitation, secret, digest, &relays);
    let ticket =
        ticket.ok_or_else(|| Failure::Usage("no node has a DERP port that clients can reach: pass --relay".to_owned()))?;
    let secret_hash = secret_hash(&secret).to_vec().into();
    operator.change_tunnels(Action::Invite(Invitation { name: name.to_owned(), secret_hash, expires_at_us })).await?;
    Ok(ticket)
}

/// Waits for the relays' certificate, which the fleet creates when tunnels are first enabled.
pub(crate) async fn relay_digest(operator: &Operator, limit: Duration) -> Result<CertDigest, Failure> {
    let digest = poll(POLL_INTERVAL, async || {
        let status = operator.tunnels(false).await?;
        if !status.enabled {
            return Err(Failure::Failed(anyhow::anyhow!("tunnels are disabled: run `causeway tunnel enable` first")));
        }
        Ok(status.relay_digest.parse().map_or(Polled::pending(), Polled::Done))
    });
    let late = |_| Failure::Unreachable("the relays have no certificate yet: `causeway cluster status` shows why".to_owned());
    timeout(limit, digest).await.map_err(late)?
}

/// The DERP ports of the reachable nodes, and then those of the others.
pub(crate) async fn derp_ports(operator: &mut Operator) -> Result<Vec<Place>, Failure> {
    let nodes = operator.list_nodes(v1::ListNodesRequest {}).await?.into_inner().nodes;
    let of =
        |is_heard| relays::derp_ports(nodes.iter().filter(|node| node.heard == is_heard).filter_map(|node| node.node.as_ref()));
    Ok([true, false].map(of).concat())
}

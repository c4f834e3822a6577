//! `causeway tunnel`: the operator's side.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::{Kind, RELAYS_MAX, SECRET_LEN, Ticket, secret_hash};
use causeway_proto::tx3::{CertDigest, Place, Stack};
use causeway_rpc::wire::tunnels::tunnel_change::Action;
use causeway_rpc::wire::tunnels::{Invitation, TunnelStatus};
use causeway_rpc::wire::v1;
use futures::future::join_all;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::api::Operator;
use crate::args::FleetTunnelCommand;
use crate::connection::Settings;
use crate::failure::Failure;
use crate::output::{Output, Table, note, yes_no};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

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
        FleetTunnelCommand::Invite { name, network, relay } => {
            let name = if network == DEFAULT_NETWORK { name } else { in_network(&operator.tunnels().await?, &network, &name) };
            return invite(operator, name, relay, settings.timeout, output).await;
        }
        FleetTunnelCommand::Status => (operator.tunnels().await?, None),
        FleetTunnelCommand::Enable => {
            let status = operator.change_tunnels(Action::Enabled(true)).await?;
            relay_digest(operator, settings.timeout).await?;
            (status, Some("tunnels are enabled: invite a user with `causeway tunnel invite NAME`".to_owned()))
        }
        FleetTunnelCommand::Disable => {
            (operator.change_tunnels(Action::Enabled(false)).await?, Some("tunnels are disabled".to_owned()))
        }
        FleetTunnelCommand::Revoke { name } => {
            let status = operator.tunnels().await?;
            let name = match name.split_once('/') {
                Some((network, user)) if !status.invitations.contains(&name) => in_network(&status, network, user),
                _ => name,
            };
            let done = format!("the invitation {name} is revoked");
            (operator.change_tunnels(Action::Revoke(name)).await?, Some(done))
        }
    };
    let TunnelStatus { enabled, invitations, .. } = status;
    let table =
        Table::properties().property("enabled", yes_no(enabled)).property("invitations", invitations.join(", ")).to_string();
    Ok(output.one(&StatusView { enabled, invitations }, || done.unwrap_or(table))?)
}

/// The name of a user's invitation. It has the network's `id`, so that it follows a rename.
fn in_network(status: &TunnelStatus, network: &str, user: &str) -> String {
    format!("{}/{user}", status.network_ids.get(network).map_or(network, String::as_str))
}

async fn invite(
    operator: &mut Operator,
    name: String,
    relays: Vec<Place>,
    limit: Duration,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if relays.len() > RELAYS_MAX {
        return Err(Failure::Usage(format!("--relay: an invitation holds at most {RELAYS_MAX} relays")));
    }
    let digest = relay_digest(operator, limit).await?;
    let relays = if relays.is_empty() { derp_ports(operator).await? } else { relays };
    let secret: [u8; SECRET_LEN] = rand::random();
    let ticket = Ticket::new(Kind::Invitation, secret, digest, &relays);
    let ticket =
        ticket.ok_or_else(|| Failure::Usage("no node has a DERP port that clients can reach: pass --relay".to_owned()))?;
    let secret_hash = secret_hash(&secret).to_vec().into();
    operator.change_tunnels(Action::Invite(Invitation { name: name.clone(), secret_hash })).await?;
    note(&format!("give this invitation to {name}, for `causeway login`; it cannot be shown again"));
    let invited = Invited { name, invitation: ticket.expose_text() };
    Ok(output.one(&invited, || invited.invitation.clone())?)
}

/// Waits for the relays' certificate, which the fleet creates when tunnels are first enabled.
async fn relay_digest(operator: &mut Operator, limit: Duration) -> Result<CertDigest, Failure> {
    let poll = async {
        loop {
            let status = operator.tunnels().await?;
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

/// The DERP ports of up to [`RELAYS_MAX`] nodes.
pub(in crate::commands) async fn derp_ports(operator: &mut Operator) -> Result<Vec<Place>, Failure> {
    let nodes = operator.list_nodes(v1::ListNodesRequest {}).await?.into_inner().nodes;
    Ok(join_all(choose(nodes).iter().map(derp_port)).await.into_iter().flatten().collect())
}

/// Reachable nodes come first, and among them one of each region.
fn choose(mut nodes: Vec<v1::NodeSummary>) -> Vec<v1::RelayEndpoint> {
    nodes.sort_by_key(|node| !node.heard);
    let (mut regions, mut ranked) = (BTreeSet::new(), Vec::new());
    for (is_heard, record) in nodes.into_iter().filter_map(|node| Some((node.heard, node.node?))) {
        if let Some(relay) = record.relay.filter(|relay| !relay.stun_only) {
            let is_repeat = !regions.insert(record.region.map(|region| region.id));
            ranked.push(((!is_heard, is_repeat), relay));
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(RELAYS_MAX).map(|(_, relay)| relay).collect()
}

/// Prefers the node's name, which proxies route by and which outlives its address, unless that is not in DNS.
async fn derp_port(relay: &v1::RelayEndpoint) -> Option<Place> {
    let port =
        u16::try_from(relay.derp_port).ok().filter(|port| *port != 0).unwrap_or(causeway_proto::derpmap::DERP_PORT_DEFAULT);
    let resolves = async || {
        let lookup = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((relay.host_name.as_str(), port))).await;
        lookup.is_ok_and(|addresses| addresses.is_ok())
    };
    let host = match [&relay.ipv4, &relay.ipv6].into_iter().find_map(|address| address.parse::<IpAddr>().ok()) {
        Some(address) if address.is_loopback() || relay.host_name.ends_with(".test") || !resolves().await => address.to_string(),
        _ => relay.host_name.clone(),
    };
    Place::new(Stack::Relay, &host, port).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_lists_reachable_nodes_of_different_regions_first() {
        let node = |(name, id, heard): (&str, u64, bool)| v1::NodeSummary {
            node: Some(v1::NodeRecord {
                region: Some(v1::Region { id, ..Default::default() }),
                relay: Some(v1::RelayEndpoint { host_name: name.to_owned(), stun_only: name == "stun", ..Default::default() }),
                ..Default::default()
            }),
            heard,
            ..Default::default()
        };
        let nodes =
            [("b-1", 2, false), ("a-1", 1, true), ("a-2", 1, true), ("stun", 3, true), ("b-2", 2, true), ("c-1", 3, true)];
        let chosen: Vec<_> = choose(nodes.map(node).into()).into_iter().map(|relay| relay.host_name).collect();
        assert_eq!(chosen, ["a-1", "b-2", "c-1", "a-2"]);
    }
}

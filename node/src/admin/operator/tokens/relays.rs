//! Describes each node to `causeway link`, with the facts that the DERP map lacks, such as whether it accepts clients.

use std::time::Duration;

use causeway_proto::checks::{Finding, Severity, Subject};
use causeway_proto::id::NodeId;
use causeway_proto::network::NetworkId;
use causeway_rpc::v1::{Availability, DrainCall, NodeSummary};
use causeway_rpc::wire::tokens::{Answer, NetworkClients, RelayFacts};
use futures::future::join_all;
use tokio::time::timeout;

use crate::admin::links::Links;
use crate::admin::operator::{OperatorParts, ask_other};

/// The time limit for asking another node. It is short, because a `causeway link` that is deciding on a failover waits only 3 s
/// for the whole answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Fills in `answer` for the `causeway link` of `network`: the nodes that accept clients (`heard`), those that are faulty
/// (`broken`), and the facts about each (`relays`).
pub(super) async fn describe(
    parts: &OperatorParts,
    network: NetworkId,
    members: &[NodeSummary],
    findings: &[Finding],
    answer: &mut Answer,
) {
    let members: Vec<_> = members.iter().filter_map(|summary| Some((summary, summary.node.as_ref()?))).collect();
    let closed =
        join_all(members.iter().map(|(summary, node)| refuses_network(parts, NodeId(node.node_id), summary, network, findings)))
            .await;
    // A fault that all nodes share is no reason to prefer one of them.
    let another_admits =
        members.iter().zip(&closed).any(|((summary, _), is_closed)| summary.availability().works() && !is_closed);
    let broken_listeners = parts.status.broken_listeners();
    for ((summary, node), is_closed) in members.into_iter().zip(closed) {
        let (id, availability) = (NodeId(node.node_id), summary.availability());
        let accepts_connections = summary.heard && (availability.works() || availability == Availability::NotAdmitting);
        let has_broken_listener = availability == Availability::Failing && broken_listeners.contains(&id);
        let facts = parts.status.relay_facts_of(id).map(|facts| for_network(facts, network));
        let refuses_machines = is_closed && facts.as_ref().is_none_or(|facts| !facts.refuses_only_strangers);
        if has_broken_listener || (accepts_connections && refuses_machines && another_admits) {
            answer.broken.push(node.name.clone());
        } else if accepts_connections {
            answer.heard.push(node.name.clone());
        } else if parts.status.has_shut_down(id) {
            answer.shut_down.push(node.name.clone());
        }
        // A reinstalled server has the same name as the dead node that it replaced. Prefer the one that is running.
        if summary.heard || !answer.relays.contains_key(&node.name) {
            answer.relays.insert(node.name.clone(), facts.unwrap_or_default());
        }
    }
}

/// Whether the node can admit no new client of `network`. Its health report says only that some admission source fails, so the
/// node is then asked which networks that affects.
async fn refuses_network(
    parts: &OperatorParts,
    node: NodeId,
    summary: &NodeSummary,
    network: NetworkId,
    findings: &[Finding],
) -> bool {
    let is_outage = |finding: &Finding| finding.severity == Severity::Failure && finding.code.subject() == Subject::Admission;
    if summary.availability() == Availability::NotAdmitting {
        return true;
    }
    if !summary.heard || !findings.iter().any(|finding| finding.node == Some(node) && is_outage(finding)) {
        return false;
    }
    if node == parts.status.own() {
        return parts.handle::<Links>().is_ok_and(|links| links.is_closed_to(network));
    }
    let state = timeout(ASK_TIMEOUT, ask_other(&parts.peers, node, DrainCall::default())).await;
    matches!(state, Ok(Ok(state)) if state.closed_networks.contains(&network.0))
}

/// Restricts `facts` to one network. The result has exactly one entry in `clients`, which distinguishes a relay without
/// clients from one that reports nothing.
fn for_network(mut facts: RelayFacts, network: NetworkId) -> RelayFacts {
    facts.clients.retain(|clients| clients.network == network.0);
    facts.clients.resize(1, NetworkClients { network: network.0, ..NetworkClients::default() });
    facts
}

//! Whether clients can connect to a node.

use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_rpc::health::NodeState;
use causeway_rpc::v1::{Accepting, Availability, NodeSummary, Verdict};
use causeway_rpc::wire::monitor::NodeStats;
use serde::Serialize;

use crate::base::output::{count, one_line};

#[derive(Serialize)]
pub(crate) struct Relay {
    pub(crate) region: String,
    pub(crate) node: String,
    pub(crate) address: String,
    pub(crate) state: String,
    pub(crate) accepts_clients: bool,
    pub(crate) clients: u64,
    /// How many clients use this relay as a substitute for the one they chose. `None` if the node did not answer.
    pub(crate) displaced_clients: Option<u64>,
    /// The node may have clients that the responding node cannot see.
    pub(crate) clients_unknown: bool,
    #[serde(skip)]
    pub(crate) accepting: Accepting,
}

pub(crate) fn relay(summary: &NodeSummary, stats: Option<&NodeStats>) -> Option<Relay> {
    let node = summary.node.as_ref()?;
    let entry = node.relay.as_ref().filter(|entry| !entry.stun_only)?;
    let host = if entry.host_name.contains(':') { format!("[{}]", entry.host_name) } else { entry.host_name.clone() };
    // Report no clients for a dead node. Its claims on client keys remain for as long as the fleet has no quorum.
    let clients = if summary.availability() == Availability::Down { 0 } else { summary.claims };
    let accepting = match summary.accepting() {
        // The node that answers has not been upgraded from 0.6.0 yet.
        Accepting::Unspecified if !summary.availability().takes_clients() => Accepting::No,
        Accepting::Unspecified if summary.verdict() == Verdict::Verified => Accepting::Yes,
        Accepting::Unspecified => Accepting::Unverified,
        accepting => accepting,
    };
    Some(Relay {
        region: node.region.as_ref()?.code.clone(),
        node: node.name.clone(),
        address: if entry.derp_port == u32::from(DERP_PORT_DEFAULT) { host } else { format!("{host}:{}", entry.derp_port) },
        state: match summary.state() {
            NodeState::Down => "unreachable".to_owned(),
            NodeState::Up if summary.availability() == Availability::Full => "full".to_owned(),
            _ => summary.verdict().word(),
        },
        accepts_clients: accepting >= Accepting::Unverified,
        clients,
        displaced_clients: stats.map(|stats| stats.displaced_clients),
        clients_unknown: !summary.heard && clients == 0 && accepting != Accepting::No,
        accepting,
    })
}

/// One paragraph for each relay that is a substitute.
pub(crate) fn displacement_notes(relays: &[Relay]) -> String {
    let note = |relay: &Relay| {
        let clients = match relay.displaced_clients? {
            0 => return None,
            1 => "1 client uses".to_owned(),
            clients => format!("{} clients use", count(clients)),
        };
        Some(format!(
            "\nnote: {clients} `{}` as a substitute for another relay. `causeway client get NAME` shows the details for a machine\n",
            one_line(&relay.node)
        ))
    };
    relays.iter().filter_map(note).collect()
}

#[cfg(test)]
mod tests {
    use causeway_rpc::v1::{NodeRecord, Region, RelayEndpoint};

    use super::*;

    #[test]
    fn a_node_has_a_state() {
        use Accepting::{No, Unspecified, Yes};
        use Availability::{Down, Full, Throttled};
        use Verdict::{Failing, Maintenance, Verified};
        let node = NodeRecord { region: Some(Region::default()), relay: Some(RelayEndpoint::default()), ..NodeRecord::default() };
        for (availability, verdict, accepting, expected) in [
            (Down, Failing, No, ("unreachable", false)),
            (Down, Failing, Yes, ("failing", true)),
            (Down, Verdict::Unknown, Accepting::Unknown, ("unknown", false)),
            (Down, Maintenance, No, ("maintenance", false)),
            (Full, Verified, No, ("full", false)),
            (Throttled, Verified, Unspecified, ("verified", true)),
        ] {
            let (availability, verdict, accepting) = (availability.into(), verdict.into(), accepting.into());
            let summary = NodeSummary { node: Some(node.clone()), availability, verdict, accepting, ..NodeSummary::default() };
            let shown = relay(&summary, None).map(|relay| (relay.state, relay.accepts_clients));
            assert_eq!(shown, Some((expected.0.to_owned(), expected.1)), "{summary:?}");
        }
    }
}

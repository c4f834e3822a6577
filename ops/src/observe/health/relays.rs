//! Whether clients can connect to a node.

use causeway_proto::checks::Code;
use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_rpc::v1::{Availability, NodeSummary, Proof, Verdict};
use causeway_rpc::wire::monitor::{Finding, NodeStats};
use serde::Serialize;

use super::causes;
use crate::base::output::{count, one_line};

#[derive(Serialize)]
pub(crate) struct Relay {
    pub(crate) region: String,
    pub(crate) node: String,
    pub(crate) address: String,
    pub(crate) state: &'static str,
    pub(crate) accepts_clients: bool,
    pub(crate) clients: u64,
    /// How many clients use this relay as a substitute for the one they chose. `None` if the node did not answer.
    pub(crate) displaced_clients: Option<u64>,
    /// The node accepts logins, but none of its reports arrive over the mesh, so its clients are unknown.
    #[serde(skip)]
    pub(crate) is_isolated: bool,
    /// A probe or a client has logged in.
    #[serde(skip)]
    pub(crate) is_proven: bool,
}

pub(crate) fn relay(summary: &NodeSummary, findings: &[Finding], stats: Option<&NodeStats>) -> Option<Relay> {
    let node = summary.node.as_ref()?;
    let entry = node.relay.as_ref().filter(|entry| !entry.stun_only)?;
    let host = if entry.host_name.contains(':') { format!("[{}]", entry.host_name) } else { entry.host_name.clone() };
    let has = |code: Code| causes::has(findings, &node.name, code);
    let availability = summary.availability();
    let is_down = availability == Availability::Down;
    let is_isolated = is_down && has(Code::LinkDown);
    Some(Relay {
        region: node.region.as_ref()?.code.clone(),
        node: node.name.clone(),
        address: if entry.derp_port == u32::from(DERP_PORT_DEFAULT) { host } else { format!("{host}:{}", entry.derp_port) },
        state: match summary.verdict() {
            Verdict::Maintenance => "maintenance",
            _ if is_down && !has(Code::LinkDown) => "unreachable",
            Verdict::Failing => "failing",
            _ if has(Code::NodeFull) => "full",
            Verdict::Verified => "verified",
            Verdict::Unverified | Verdict::Unspecified => "unverified",
        },
        accepts_clients: availability.takes_clients() || is_isolated,
        // Report no clients for a dead node. Its claims on client keys remain for as long as the fleet has no quorum.
        clients: if is_down { 0 } else { summary.claims },
        displaced_clients: stats.map(|stats| stats.displaced_clients),
        is_isolated,
        is_proven: match summary.verdict() {
            _ if is_isolated => true,
            Verdict::Failing => {
                summary.claims > 0 || (summary.proofs().any(|proof| proof == Proof::Login) && !has(Code::CertificateUntrusted))
            }
            verdict => verdict == Verdict::Verified,
        },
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
        use Availability::{CutOff, Down, Full, Throttled};
        use Verdict::{Failing, Maintenance, Verified};
        let node = NodeRecord { region: Some(Region::default()), relay: Some(RelayEndpoint::default()), ..NodeRecord::default() };
        for (availability, heard, verdict, code, expected) in [
            (Down, false, Failing, Code::NodeUnreachable, ("unreachable", false)),
            (Down, false, Failing, Code::LinkDown, ("failing", true)),
            (Down, false, Maintenance, Code::NodeMaintenance, ("maintenance", false)),
            (CutOff, false, Failing, Code::NodeUnreachable, ("failing", false)),
            (Full, true, Verified, Code::NodeFull, ("full", false)),
            (Throttled, true, Verified, Code::EgressBudgetSpent, ("verified", true)),
        ] {
            let (availability, verdict) = (availability.into(), verdict.into());
            let summary = NodeSummary { node: Some(node.clone()), availability, heard, verdict, ..NodeSummary::default() };
            let findings = [Finding { code: code.entry().name.to_owned(), ..Finding::default() }];
            let shown = relay(&summary, &findings, None).map(|relay| (relay.state, relay.accepts_clients));
            assert_eq!(shown, Some(expected), "{summary:?} with {code:?}");
        }
    }
}

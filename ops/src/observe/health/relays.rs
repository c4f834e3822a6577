//! Whether clients can connect to a node.

use causeway_proto::checks::Code;
use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_rpc::wire::monitor::Finding;
use causeway_rpc::wire::v1::{NodeSummary, Proof, Verdict};
use serde::Serialize;

use super::causes;

#[derive(Serialize)]
pub(crate) struct Relay {
    pub(crate) region: String,
    pub(crate) node: String,
    pub(crate) address: String,
    pub(crate) state: &'static str,
    pub(crate) accepts_clients: bool,
    pub(crate) clients: u64,
    /// A probe or a client has logged in.
    #[serde(skip)]
    pub(crate) is_proven: bool,
}

pub(crate) fn relay(summary: &NodeSummary, findings: &[Finding]) -> Option<Relay> {
    let node = summary.node.as_ref()?;
    let entry = node.relay.as_ref().filter(|entry| !entry.stun_only)?;
    let host = if entry.host_name.contains(':') { format!("[{}]", entry.host_name) } else { entry.host_name.clone() };
    let has = |code: Code| causes::has(findings, &node.name, code);
    let is_running = summary.heard || has(Code::LinkDown);
    Some(Relay {
        region: node.region.as_ref()?.code.clone(),
        node: node.name.clone(),
        address: if entry.derp_port == u32::from(DERP_PORT_DEFAULT) { host } else { format!("{host}:{}", entry.derp_port) },
        state: match summary.verdict() {
            Verdict::Maintenance => "maintenance",
            _ if !is_running => "unreachable",
            Verdict::Failing => "failing",
            _ if has(Code::NodeFull) => "full",
            Verdict::Verified => "verified",
            Verdict::Unverified | Verdict::Unspecified => "unverified",
        },
        accepts_clients: is_running && !summary.unusable && !has(Code::NodeFull) && summary.verdict() != Verdict::Maintenance,
        // Without a quorum, nothing removes the claims of a dead node.
        clients: if is_running { summary.claims } else { 0 },
        is_proven: match summary.verdict() {
            Verdict::Failing => {
                summary.claims > 0 || (summary.proofs().any(|proof| proof == Proof::Login) && !has(Code::CertificateUntrusted))
            }
            verdict => verdict == Verdict::Verified,
        },
    })
}

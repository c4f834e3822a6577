//! The fleet as the control plane sees it at one moment.

use causeway_control::ProbeTarget;
use causeway_control::Status;
use causeway_proto::derpmap::Node;
use causeway_proto::id::RegionId;
use causeway_rpc::v1::{Availability, NodeSummary, Proof, Verdict};

use super::facts::Peer;
use crate::admin::links::leads_to;

#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) own: Relay,
    /// The other relays, except those that only answer STUN.
    pub(super) others: Vec<Relay>,
}

#[derive(Clone, Default)]
pub(super) struct Relay {
    pub(super) peer: Peer,
    pub(super) region: RegionId,
    /// The relay's entry in the fleet's map.
    pub(super) entry: Node,
    /// The relay's other working entries: its direct port that bypasses a proxy, and older entries that it still serves.
    pub(super) other_entries: Vec<Node>,
    pub(super) summary: NodeSummary,
}

impl Relay {
    /// The entry of this relay that a client with `held` in its map reaches.
    pub(super) fn entry_for(&self, held: &Node) -> Option<&Node> {
        std::iter::once(&self.entry).chain(&self.other_entries).find(|entry| leads_to(held, entry))
    }

    pub(super) fn is_reached_by(&self, held: &Node) -> bool {
        self.entry_for(held).is_some()
    }

    /// Whether `entry_name` names this relay. In a region other than its own, its entry is named
    /// `NAME@REGION`.
    pub(super) fn is_named(&self, entry_name: &str) -> bool {
        entry_name.strip_prefix(&self.entry.name).is_some_and(|rest| rest.is_empty() || rest.starts_with('@'))
    }
}

impl Snapshot {
    pub(super) fn of(status: &Status) -> Self {
        let (targets, summaries) = (status.probe_targets(), status.node_summaries());
        let own = targets.iter().find(|target| target.node == status.own());
        let mut fleet = Self::default();
        for summary in summaries {
            let id = summary.node.as_ref().map(|record| record.node_id);
            let Some(target) = targets.iter().find(|target| Some(target.node.0) == id) else { continue };
            let relay = Relay {
                peer: peer(target, &summary, own),
                region: target.region,
                entry: target.entry.clone(),
                other_entries: target.previous_entries.clone(),
                summary,
            };
            if target.node == status.own() {
                fleet.own = relay;
            } else if !target.entry.stun_only {
                fleet.others.push(relay);
            }
        }
        fleet
    }

    pub(super) fn is_own_listener_failing(&self) -> bool {
        self.own.peer.availability == Availability::Failing
    }
}

fn peer(target: &ProbeTarget, summary: &NodeSummary, own: Option<&ProbeTarget>) -> Peer {
    let has = |wanted: Proof| summary.proofs().any(|proof| proof == wanted);
    let has_same_address =
        |own: &ProbeTarget| target.entry.host_name == own.entry.host_name && target.entry.derp_port == own.entry.derp_port;
    Peer {
        node: target.node,
        name: summary.node.as_ref().map(|record| record.name.clone()).unwrap_or_default(),
        availability: summary.availability(),
        is_neighbour: own.is_some_and(|own| own.region == target.region),
        shares_address: own.is_some_and(has_same_address),
        is_connected: target.is_connected,
        is_proven: summary.verdict() == Verdict::Verified && has(Proof::Login) && has(Proof::Admission),
    }
}

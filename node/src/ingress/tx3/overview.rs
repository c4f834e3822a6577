//! What the tx3 relay reports to its clients: which relays can serve them, and when their invitation expires (`tunnels.md`
//! section 4.1).

use std::collections::{BTreeMap, HashMap};

use bytes::BytesMut;
use causeway_control::NodeSet;
use causeway_proto::id::NodeId;
use causeway_proto::tx3::control::{encode_relays, encode_status};
use causeway_proto::tx3::status::{Condition, Status};
use causeway_proto::tx3::{Place, relay_list};
use causeway_rpc::relays::derp_ports;
use tokio::sync::watch;

use super::access::ExpiryWatch;

/// The fleet's relays, as this one sees them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Overview {
    pub(super) own: Condition,
    /// The addresses of the relays' DERP ports, best condition first, cut to as many as fit in one control record.
    ports: Vec<Place>,
    /// The condition of each of `ports`.
    listed: Vec<Condition>,
}

impl Overview {
    pub(super) fn new(own: NodeId, nodes: &NodeSet, conditions: &BTreeMap<NodeId, Condition>) -> Self {
        let mut by_condition: BTreeMap<Condition, Vec<_>> = BTreeMap::new();
        for node in nodes.iter() {
            if let Some(condition) = conditions.get(&node.id()) {
                by_condition.entry(*condition).or_default().push(&node.record);
            }
        }
        let mut ports = Vec::new();
        let mut by_port = HashMap::new();
        for (condition, records) in by_condition {
            for port in derp_ports(records) {
                // An address that several nodes share gets the best of their conditions.
                by_port.entry(port.clone()).or_insert_with(|| {
                    ports.push(port);
                    condition
                });
            }
        }
        let ports = relay_list::decode(relay_list::encode(&ports).as_bytes());
        let listed = ports.iter().map(|port| by_port.get(port).copied().unwrap_or_default()).collect();
        Self { own: conditions.get(&own).copied().unwrap_or_default(), ports, listed }
    }

    /// Whether this relay is throttled while another is in full service.
    pub(super) fn has_faster_relay(&self) -> bool {
        self.own.is_throttled && self.listed.iter().any(|condition| condition.is_good())
    }
}

/// The reports for one invited target.
pub(super) struct Updates {
    pub(super) overview: watch::Receiver<Overview>,
    pub(super) expiry: ExpiryWatch,
}

impl Updates {
    /// Waits until the last report is outdated. `None`: the relay has stopped. Cancel safe.
    pub(super) async fn changed(&mut self) -> Option<()> {
        tokio::select! {
            changed = self.overview.changed() => changed.ok(),
            changed = self.expiry.changed() => changed,
        }
    }

    /// Appends the current report.
    pub(super) fn encode(&mut self, out: &mut BytesMut) {
        let overview = self.overview.borrow_and_update();
        let status = Status { expires_at_us: self.expiry.at_us, own: overview.own, listed: overview.listed.clone() };
        encode_status(&status, out);
        encode_relays(&overview.ports, out);
    }
}

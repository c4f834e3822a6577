//! Implements the `GetFleet` RPC: reports the fleet's health, each node's statistics, and the recent traffic.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use causeway_proto::id::NodeId;
use causeway_proto::time::whole_ms;
use causeway_rpc::v1;
use causeway_rpc::wire::monitor::monitor_client::MonitorClient;
use causeway_rpc::wire::monitor::{Certificate, Fleet, GetFleetRequest, Lease, Link, Node, NodeStats, Region, TrafficSample};

use super::health::Snapshot;
use super::refusals::refusal_note;
use super::{Monitor, micros};
use crate::admin::fanout::LOOKUP;
use crate::base::lifecycle::clock::{wall_clock, wall_clock_us};
use crate::dataplane::mesh::LinkStatus;

impl Monitor {
    /// This node's part of the report: its statistics.
    pub(super) fn own_report(&self) -> Fleet {
        Fleet { at_us: wall_clock_us(), nodes: vec![Node { stats: Some(self.stats()), ..Node::default() }], ..Fleet::default() }
    }

    pub(super) async fn fleet_report(&self, request: GetFleetRequest) -> Fleet {
        let own = self.own_report();
        let at_us = own.at_us;
        let ask =
            |_, channel| async move { Ok(MonitorClient::new(channel).get_fleet(GetFleetRequest::default()).await?.into_inner()) };
        let others = self.others.ask(LOOKUP, ask).await.into_iter().map(|(node, answer)| (node.id(), answer));
        let mut answers: BTreeMap<NodeId, Result<Fleet, String>> = others.chain([(self.status.own(), Ok(own))]).collect();
        let history = if request.with_history { self.traffic.sum(at_us) } else { Vec::new() };

        let snapshot = Snapshot::complete(&self.status, &self.links, self.invitations.as_ref());
        let node = |(record, summary): (&v1::NodeRecord, &v1::NodeSummary)| {
            let node = describe(&snapshot, record, summary);
            match answers.remove(&NodeId(record.node_id)).unwrap_or_else(|| Err("it has just appeared".to_owned())) {
                Ok(mut answer) => Node { stats: answer.nodes.pop().and_then(|node| node.stats), ..node },
                Err(unanswered) => Node { unanswered, ..node },
            }
        };
        let nodes: Vec<Node> = snapshot.nodes().map(node).collect();
        let notes = self.missing_note().into_iter().chain(refusal_note(&nodes)).collect();
        Fleet { at_us, health: Some(snapshot.health()), nodes, history, clients: Some(snapshot.cluster.clients), notes }
    }

    fn stats(&self) -> NodeStats {
        let link = |link: LinkStatus| Link {
            node_id: link.node.to_string(),
            up: link.up,
            rtt_us: link.round_trip.filter(|_| link.up).map_or(0, micros),
            error: if link.stripes_up > 0 { String::new() } else { link.last_error },
        };
        let expires = self.certificate.expires().and_then(|expires| expires.duration_since(UNIX_EPOCH).ok());
        NodeStats {
            uptime_ms: whole_ms(self.started.elapsed()),
            traffic: Some(TrafficSample { clients: self.registry.key_count() as u64, ..self.traffic.latest() }),
            certificate: Some(Certificate {
                expires_us: expires.map_or(0, |expires| expires.as_secs().saturating_mul(1_000_000)),
                fault: self.certificate.not_ready_because(wall_clock()).join("; "),
            }),
            links: self.mesh.status().into_iter().map(link).collect(),
            probes: self.probes.latest(),
            open: self.admission.admits_strangers(),
            operator_addr: self.operator_addr().unwrap_or_default(),
            displaced_clients: self.displaced_clients(),
            refused_machines: self.refused_machines(),
        }
    }

    /// The address of the operator port. A listener on all addresses is reached at the host that
    /// peers dial.
    fn operator_addr(&self) -> Option<String> {
        let bound: SocketAddr = self.listeners.now().operator.parse().ok()?;
        if !bound.ip().is_unspecified() {
            return Some(bound.to_string());
        }
        let nodes = self.others.all();
        let (host, _) = nodes.get(nodes.own())?.record.mesh_addr.rsplit_once(':')?;
        Some(format!("{host}:{}", bound.port()))
    }
}

/// What is known of a node without asking it.
fn describe(snapshot: &Snapshot, record: &v1::NodeRecord, summary: &v1::NodeSummary) -> Node {
    let lease = snapshot.cluster.leases.iter().find(|lease| lease.node_id == record.node_id);
    let region = |v1::Region { id, code, name, latitude, longitude }| Region { id, code, name, latitude, longitude };
    Node {
        id: NodeId(record.node_id).to_string(),
        name: record.name.clone(),
        version: record.version.clone(),
        region: record.region.clone().map(region),
        host_name: record.relay.as_ref().map(|relay| relay.host_name.clone()).unwrap_or_default(),
        role: summary.raft_role.clone(),
        state: summary.state().into(),
        verdict: summary.verdict().word(),
        lease: lease.map(|lease| Lease { since_us: lease.since_us, reason: lease.why.clone() }),
        ..Node::default()
    }
}

//! Finds the node at which a packet from one client to another enters the fleet. This file gathers the facts, and `choice` decides.

mod choice;

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_control::NodeEntry;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::{NodeId, RegionId};
use causeway_proto::key::NodePublic;
use causeway_rpc::v1::Availability;
use causeway_rpc::wire::monitor::{Client, ClientPage, ListClientsRequest};
use tonic::Status;

use super::Monitor;
use crate::admin::links::leads_to_node;
use choice::{Connection, Facts, Hidden, Region, Relay};
pub(crate) use choice::{Origin, Start};

impl Monitor {
    pub(super) async fn start_of_path(self: &Arc<Self>, src: NodePublic, dst: NodePublic) -> Result<Start, Status> {
        let [from, to] = [src, dst].map(|key| ListClientsRequest { search: key.to_text(), limit: 1_000, ..Default::default() });
        let (from, to) = tokio::try_join!(self.fleet_clients(&from), self.fleet_clients(&to))?;
        let availabilities = self.status.availabilities();
        let facts = Facts {
            sender: self.connections(src, &from),
            receiver: self.connections(dst, &to),
            is_tailscale: from.clients.iter().all(may_be_tailscale),
            regions: self.regions(&self.map_of(from.clients.first()), &availabilities),
            hidden: self.hidden(&availabilities),
        };
        Ok(choice::choose(&facts))
    }

    /// The client's connections, as the nodes reported them.
    ///
    /// Presence claims are used instead for a node that could not be asked, or that reaches the client only through a meshed
    /// `derper` (Tailscale's DERP server).
    fn connections(&self, key: NodePublic, page: &ClientPage) -> Vec<Connection> {
        let (nodes, claims) = (self.others.all(), self.view.claims(&key.into()));
        let mut connections = Vec::new();
        for node in nodes.iter() {
            let name = &node.record.name;
            // A rebuilt node has the same name as the node that it replaced. That one is never up, so this check keeps the two
            // apart.
            let is_asked = node.id() == nodes.own() || self.others.is_up(node);
            let has_answered = is_asked && page.unanswered.iter().all(|silent| silent.node != *name);
            for client in page.clients.iter().filter(|client| has_answered && client.node == *name) {
                let wanted = client.displacement.as_ref().map(|displacement| displacement.region_id).filter(|id| *id != 0);
                let region = wanted.map(RegionId).or_else(|| self.region_of(name));
                connections.push(Connection { relay: relay(node), region, is_home: client.home, since_us: client.connected_us });
            }
            let claim = claims.iter().find(|claim| claim.node == node.id() && claim.validity.is_valid());
            if let Some(claim) = claim.filter(|claim| claim.behind_derper || !has_answered) {
                let region = self.region_of(name).filter(|_| claim.behind_derper || !self.has_guests(node.id()));
                connections.push(Connection { relay: relay(node), region, is_home: claim.home, since_us: claim.rank.clock_us });
            }
        }
        connections
    }

    /// Whether the health report of `node` says that clients use it in place of another entry.
    fn has_guests(&self, node: NodeId) -> bool {
        self.status.relay_facts_of(node).is_some_and(|facts| facts.clients.iter().any(|network| !network.ideal_nodes.is_empty()))
    }

    /// The map that the control server of `client` serves, or else the fleet's.
    fn map_of(&self, client: Option<&Client>) -> Arc<DerpMap> {
        let mut links = self.links.all();
        links.retain(|link| client.is_some_and(|client| client.network == link.network.name));
        links.sort_by_key(|link| !link.is_alive);
        links.into_iter().find_map(|link| link.served.or(link.written)).unwrap_or_else(|| self.fleet_map())
    }

    fn regions(&self, map: &DerpMap, availabilities: &BTreeMap<NodeId, Availability>) -> BTreeMap<RegionId, Region> {
        let (nodes, isolated, mut targets) = (self.others.all(), self.status.cut_off(), self.status.probe_targets());
        targets.retain(|target| match availabilities.get(&target.node) {
            Some(Availability::Down) => isolated.contains(&target.node),
            Some(Availability::Unspecified | Availability::Failing | Availability::Closed | Availability::Full) | None => false,
            Some(_) => true,
        });
        let mut regions = BTreeMap::new();
        for (id, region) in &map.regions {
            let behind = |entry| targets.iter().filter(move |target| leads_to_node(entry, target));
            let first = region.nodes.iter().flat_map(behind).find_map(|target| nodes.get(target.node)).map(relay);
            regions.insert(*id, Region { code: region.region_code.clone(), first });
        }
        regions
    }

    /// The running nodes whose clients this node cannot learn, ordered by name.
    fn hidden(&self, availabilities: &BTreeMap<NodeId, Availability>) -> Vec<Hidden> {
        let (nodes, isolated) = (self.others.all(), self.status.cut_off());
        let mut hidden = Vec::new();
        for node in nodes.others().filter(|node| !self.others.is_up(node) && self.view.transits(node.id()).is_empty()) {
            let sends_reports = availabilities.get(&node.id()).is_some_and(|availability| *availability > Availability::Down);
            if sends_reports || isolated.contains(&node.id()) {
                hidden.push(Hidden { relay: relay(node), is_isolated: !sends_reports });
            }
        }
        hidden.sort_by(|a, b| a.relay.name.cmp(&b.relay.name));
        hidden
    }
}

fn relay(node: &NodeEntry) -> Relay {
    Relay { id: node.id(), name: node.record.name.clone() }
}

/// Whether the client may be Tailscale, which sends no app name or, in newer releases, its own.
fn may_be_tailscale(client: &Client) -> bool {
    client.software.is_empty() || client.software.to_lowercase().contains("tailscale")
}

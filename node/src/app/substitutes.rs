//! The question behind everything that sends clients away: do they hold another entry of the DERP map that works?

use std::collections::BTreeSet;
use std::sync::Arc;

use causeway_control::status::ProbeTarget;
use causeway_proto::derpmap::{DerpMap, Region};
use causeway_proto::id::NodeId;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::tokens::ControlServer;
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::maintenance_options::Action;
use futures::future::join_all;

use super::takeover::Takeover;
use crate::admin::links::{Link, leads_to_node};
use crate::admin::operator::ask_other;
use crate::dataplane::networks::Network;

/// Whether clients hold another entry that works. The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Held {
    No,
    Unknown,
    /// Clients get there only by changing their home, which takes about ten seconds.
    InOtherRegion,
    InSameRegion,
}

impl Held {
    pub(super) fn is_yes(self) -> bool {
        self > Self::Unknown
    }
}

/// The answer for one network.
pub(super) struct Answer {
    pub(super) network: Arc<Network>,
    pub(super) held: Held,
    /// The link with the worst map. `None` if the network is not linked.
    link: Option<Link>,
    /// Some other node would serve the network.
    has_candidate: bool,
    /// One of those is in this region.
    pub(super) has_neighbour: bool,
    /// A live link could not reach the fleet without this node.
    is_link_dependent: bool,
}

/// Another node that accepts clients.
struct Candidate {
    target: ProbeTarget,
    state: v1::DrainStatus,
}

impl Answer {
    pub(super) const fn is_linked(&self) -> bool {
        self.link.is_some()
    }

    /// Whether the network's clients must not simply be sent away. Without a link, the map's delivery is up to the operator.
    pub(super) fn is_at_risk(&self) -> bool {
        self.is_linked() && !self.held.is_yes()
    }

    /// Describes the risk, with the remedy.
    pub(super) fn problem(&self) -> String {
        self.describe(&self.remedy())
    }

    /// The same for a node that is drained regardless. Its link then reaches no node.
    pub(super) fn warning(&self, is_leaving: bool) -> String {
        if !self.is_link_dependent {
            self.problem()
        } else if is_leaving {
            self.describe("their link knows no other either, so run `causeway link` with a new token from `causeway token link`")
        } else {
            format!("{}. To end the drain, run `causeway node undrain`", self.problem())
        }
    }

    fn describe(&self, remedy: &str) -> String {
        let verb = if self.held == Held::No { "know" } else { "may know" };
        format!("clients of network {} {verb} no other relay that works: {remedy}", self.network.name())
    }

    pub(super) fn remedy(&self) -> String {
        match &self.link {
            Some(link) if self.is_link_dependent => {
                format!("their link has not written another node yet, so keep this one in service, and {}", link.next_step())
            }
            Some(link) if self.has_candidate => link.next_step(),
            _ => "add or repair a node (see `causeway status`)".to_owned(),
        }
    }

    /// Whether clients will get another entry without the operator's help.
    fn is_being_delivered(&self) -> bool {
        let delivers = |link: &Link| link.is_alive && !link.has_problems && link.server != ControlServer::Headscale;
        self.held == Held::No && self.has_candidate && self.link.as_ref().is_some_and(delivers)
    }
}

impl Takeover {
    /// Answers for each network whether its clients hold a working entry for one of `others`.
    ///
    /// A node that is not connected cannot be asked, and is taken to work.
    pub(super) async fn substitutes(&self, others: &[NodeId]) -> Vec<Answer> {
        let targets = self.status.probe_targets();
        let Some(own) = targets.iter().find(|target| target.node == self.status.own()) else { return Vec::new() };
        let failing = self.status.failing_listeners();
        let relays = targets.iter().filter(|target| others.contains(&target.node) && !target.entry.stun_only);
        let candidates = join_all(relays.map(|target| self.candidate(target, &failing))).await;
        let candidates: Vec<Candidate> = candidates.into_iter().flatten().collect();
        self.clients.networks().all().into_iter().map(|network| self.answer(network, own, &candidates)).collect()
    }

    /// The answers for all other nodes, which are probed now. A fleet without links has no risks, so its nodes are not asked.
    async fn substitutes_anywhere(&self) -> Vec<Answer> {
        if !self.is_linked() {
            return Vec::new();
        }
        self.substitutes(&self.passing_probe(self.all_others()).await).await
    }

    /// The first network that would be at risk if this node refused clients in favour of `others`. Networks without connected
    /// clients count too, because the listener is closed to all of them.
    pub(super) async fn first_dependent(&self, others: &[NodeId]) -> Option<Answer> {
        if !self.is_linked() {
            return None;
        }
        self.substitutes(others).await.into_iter().find(Answer::is_at_risk)
    }

    /// The networks whose connected clients a drain would put at risk.
    pub(super) async fn risks(&self) -> Vec<Answer> {
        let answers = self.substitutes_anywhere().await;
        connected_at_risk(answers, &self.clients.networks_in_use())
    }

    /// What a command needs to know before it removes or restarts this node.
    pub(super) async fn dependents(self) -> v1::Dependents {
        let (answers, can_move) = tokio::join!(self.substitutes_anywhere(), self.can_move());
        let links = answers.iter().filter(|answer| answer.is_link_dependent).map(|answer| answer.network.name()).collect();
        let describe = |answer: &Answer| v1::DependentClients {
            problem: answer.problem(),
            is_certain: answer.held == Held::No,
            is_being_delivered: answer.is_being_delivered(),
        };
        let clients = connected_at_risk(answers, &self.clients.networks_in_use()).iter().map(describe).collect();
        v1::Dependents { clients, links, can_move: Some(can_move) }
    }

    fn is_linked(&self) -> bool {
        !self.links.all().is_empty()
    }

    async fn candidate(&self, target: &ProbeTarget, failing: &[NodeId]) -> Option<Candidate> {
        if !target.is_connected {
            return Some(Candidate { target: target.clone(), state: v1::DrainStatus::default() });
        }
        if failing.contains(&target.node) {
            return None;
        }
        let options = Some(v1::MaintenanceOptions { action: Some(Action::ListNetworksInUse(true)) });
        let state = ask_other(&self.peers, target.node, v1::DrainCall { options, ..Default::default() }).await.ok()?;
        let accepts_clients = state.stage() == v1::DrainStage::Serving && state.room > 0;
        accepts_clients.then(|| Candidate { target: target.clone(), state })
    }

    fn answer(&self, network: Arc<Network>, own: &ProbeTarget, candidates: &[Candidate]) -> Answer {
        // An outage of admission that this node shares leaves clients no worse off.
        let is_closed_here = self.admission.closed_networks().contains(&network.id);
        let admits = |other: &&Candidate| is_closed_here || !other.state.closed_networks.contains(&network.id.0);
        let working: Vec<&Candidate> = candidates.iter().filter(admits).collect();
        let by_logins = held_by_logins(network.id, own, &working);

        let links = self.links.of_network(network.id);
        let has_written_no_other =
            |link: &Link| link.written.as_deref().is_some_and(|map| held_in(map, own, &working) == Held::No);
        let has_candidate = !working.is_empty();
        let has_neighbour = working.iter().any(|other| other.target.region == own.region);
        let is_link_dependent = has_candidate && links.iter().any(|link| link.is_alive && has_written_no_other(link));
        let judge = |link: &Link| match link.served.as_deref().map(|served| held_in(served, own, &working)) {
            // Clients may have got a newer map since the link died.
            Some(Held::No) if !link.is_alive && (by_logins.is_yes() || !has_written_no_other(link)) => by_logins,
            Some(held) => held,
            None => by_logins,
        };
        let link = links.into_iter().min_by_key(judge);
        let held = link.as_ref().map_or(by_logins, judge);
        Answer { network, held, link, has_candidate, has_neighbour, is_link_dependent }
    }
}

fn connected_at_risk(mut answers: Vec<Answer>, in_use: &BTreeSet<NetworkId>) -> Vec<Answer> {
    answers.retain(|answer| answer.is_at_risk() && in_use.contains(&answer.network.id));
    answers
}

fn held_by_logins(network: NetworkId, own: &ProbeTarget, working: &[&Candidate]) -> Held {
    let judge = |other: &&Candidate| {
        if !other.state.networks_in_use.contains(&network.0) {
            Held::Unknown
        } else if other.target.region == own.region {
            Held::InSameRegion
        } else {
            Held::InOtherRegion
        }
    };
    working.iter().map(judge).max().unwrap_or(Held::No)
}

fn held_in(map: &DerpMap, own: &ProbeTarget, working: &[&Candidate]) -> Held {
    let judge = |region: &Region| {
        let mut relays = region.nodes.iter().filter(|entry| !entry.stun_only);
        if !relays.any(|entry| working.iter().any(|other| leads_to_node(entry, &other.target))) {
            Held::No
        } else if region.region_id == own.region || region.nodes.iter().any(|entry| entry.name == own.entry.name) {
            Held::InSameRegion
        } else if region.no_measure_no_home {
            Held::No
        } else {
            Held::InOtherRegion
        }
    };
    map.regions.values().map(judge).max().unwrap_or(Held::No)
}

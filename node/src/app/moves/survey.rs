//! Gathers the [`Facts`]. Other nodes are asked and probed now, because their verdicts may be half a minute old.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_control::presence::PresenceView;
use causeway_control::{PeerChannels, Status};
use causeway_proto::derpmap::Node;
use causeway_proto::network::NetworkId;
use causeway_rpc::v1;
use causeway_rpc::v1::Availability;
use causeway_rpc::v1::maintenance_options::Action;
use futures::future::join_all;

use super::decide::{Decision, Earlier, Intent, candidates, decide};
use super::facts::{Facts, Held, NetworkFacts, Offer, Peer};
use super::held;
use super::snapshot::{Relay, Snapshot};
use crate::admin::links::Links;
use crate::admin::operator::{CLIENTS_CHECKED, ask_other};
use crate::admin::prober::{Dialled, Probes};
use crate::dataplane::clients::{ClientConnection, Registry};
use crate::dataplane::networks::Network;
use crate::server::admission::Policy;

/// How many clients of each network another node is asked about. If it refuses all of them, it is assumed to refuse the whole
/// network.
const SAMPLE_PER_NETWORK: u64 = 3;

#[derive(Clone)]
pub(in crate::app) struct Surveyor {
    pub(in crate::app) admission: Arc<Policy>,
    pub(in crate::app) clients: Arc<Registry>,
    pub(in crate::app) is_behind_proxy: bool,
    pub(in crate::app) links: Links,
    pub(in crate::app) peers: PeerChannels,
    pub(in crate::app) probes: Probes,
    pub(in crate::app) status: Status,
    pub(in crate::app) view: Arc<PresenceView>,
}

/// How thoroughly another node is checked. Each level includes those before it, and can take several seconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Depth {
    /// One RPC that queries the node's state.
    State,
    Probe,
    /// The node also queries its admission services about some of the clients.
    Admission,
}

impl Depth {
    const fn of(intent: Intent) -> Self {
        match intent {
            Intent::Restart | Intent::Full | Intent::WrongMeshKey => Self::State,
            Intent::Drain { even_if_crowded: true, .. } => Self::Probe,
            Intent::Drain { .. } | Intent::SaveBudget => Self::Admission,
        }
    }
}

/// The clients that would move.
#[derive(Default)]
struct Moving {
    counts: BTreeMap<NetworkId, u64>,
    sample: Vec<(NetworkId, v1::MovingClient)>,
}

impl Moving {
    fn of(mut connections: Vec<Arc<ClientConnection>>) -> Self {
        connections.sort_unstable_by_key(|connection| connection.facts().key);
        connections.dedup_by_key(|connection| connection.facts().key);
        let mut moving = Self::default();
        for connection in connections {
            let count = moving.counts.entry(connection.network).or_default();
            *count += 1;
            if *count <= SAMPLE_PER_NETWORK && moving.sample.len() < CLIENTS_CHECKED {
                let key = connection.facts().key.as_bytes().to_vec().into();
                let address = connection.facts().remote.ip().to_canonical().to_string();
                moving.sample.push((connection.network, v1::MovingClient { key, address }));
            }
        }
        moving
    }

    fn refused_by(&self, answer: &v1::DrainStatus) -> Vec<NetworkId> {
        let mut is_admitted: BTreeMap<NetworkId, bool> = BTreeMap::new();
        for (index, (network, _)) in self.sample.iter().enumerate() {
            // A peer that has not checked the clients has only one result for all of them.
            *is_admitted.entry(*network).or_default() |= answer.admitted.get(index).copied().unwrap_or(!answer.admission_failed);
        }
        is_admitted.into_iter().filter(|(_, is_admitted)| !is_admitted).map(|(network, _)| network).collect()
    }
}

impl Surveyor {
    /// The relays that matter for `intent`.
    pub(super) fn candidates<'a>(&self, intent: Intent, fleet: &'a Snapshot) -> Vec<&'a Relay> {
        let peers = fleet.others.iter().map(|relay| relay.peer.clone()).collect();
        let chosen = candidates(intent, peers, !self.links.all().is_empty());
        fleet.others.iter().filter(|relay| chosen.iter().any(|peer| peer.node == relay.peer.node)).collect()
    }

    pub(super) async fn facts(&self, intent: Intent) -> Facts {
        let (fleet, depth) = (Snapshot::of(&self.status), Depth::of(intent));
        let connections = self.clients.real_connections();
        let has_confined_client = connections.iter().any(|connection| is_confined(connection, &fleet.own));
        let moving = Moving::of(connections);
        let offers = join_all(self.candidates(intent, &fleet).into_iter().map(|relay| self.offer(relay, &moving, &fleet, depth)));
        let (offers, admits_new) = tokio::join!(offers, async { depth == Depth::Admission && self.admission.admits_now().await });

        let closed = self.admission.closed_networks();
        let network = |network: Arc<Network>| {
            let (held, link) = held::judge(network.id, &self.links.of_network(network.id), &fleet, &offers);
            let clients = moving.counts.get(&network.id).copied().unwrap_or_default();
            NetworkFacts { id: network.id, name: network.name(), clients, is_closed: closed.contains(&network.id), held, link }
        };
        let networks = self.clients.networks().all().into_iter().map(network).collect();
        let is_failing = fleet.is_own_listener_failing();
        let is_behind_proxy = self.is_behind_proxy && !self.links.all_bypass_proxy_of(&fleet.own.entry.name);
        let unknown = fleet.others.iter().filter(|relay| relay.summary.verdict() == v1::Verdict::Unknown);
        let unknown = unknown.map(|relay| relay.peer.name.clone()).collect();
        Facts { is_behind_proxy, has_confined_client, is_failing, admits_new, offers, unknown, networks }
    }

    pub(super) async fn decide(&self, intent: Intent) -> Decision {
        decide(intent, &self.facts(intent).await)
    }

    /// Finds out what would happen to `guests` at the `entry` of `relay`.
    pub(super) async fn earlier(
        &self,
        relay: &Relay,
        entry: &Node,
        guests: Vec<Arc<ClientConnection>>,
        fleet: &Snapshot,
    ) -> Earlier {
        let peer = &relay.peer;
        let is_open = peer.is_connected && peer.availability == Availability::Open;
        // `offer` probes only the entry in the fleet's map, so any other entry is dialled here.
        let dialled = if is_open && *entry == relay.entry { None } else { self.probes.dial(entry).await };
        if is_open && dialled.is_none_or(|dialled| dialled == Dialled::LoggedIn) {
            return Earlier::Asked(self.offer(relay, &Moving::of(guests), fleet, Depth::Admission).await);
        }
        // If the prober is off, infer the result from the availability that the node reports.
        let dialled = dialled.unwrap_or(match peer.availability {
            Availability::Down | Availability::Closed | Availability::Full => Dialled::Unreachable,
            _ => Dialled::Failed,
        });
        Earlier::Dialled(peer.clone(), dialled)
    }

    async fn offer(&self, relay: &Relay, moving: &Moving, fleet: &Snapshot, depth: Depth) -> Offer {
        let (peer, summary) = (relay.peer.clone(), &relay.summary);
        let probe = async {
            // A fault of this node may make its probes fail.
            let may_probe = depth >= Depth::Probe && !fleet.is_own_listener_failing();
            peer.availability == Availability::Failing || (may_probe && self.probes.fails_now(summary, &fleet.own.summary).await)
        };
        let (answer, is_listener_failing) = tokio::join!(self.ask(&peer, moving, depth), probe);
        if answer.stage() != v1::DrainStage::Serving {
            // A node that has just been drained fails the probe before its report arrives.
            return Offer { peer, ..Offer::default() };
        }
        let closed = self.admission.closed_networks();
        let closed_there = answer.closed_networks.iter().copied().map(NetworkId).filter(|network| !closed.contains(network));
        let refused = moving.refused_by(&answer).into_iter().chain(closed_there).collect();
        let in_use = answer.networks_in_use.iter().copied().map(NetworkId).collect();
        Offer { peer, room: answer.room, is_listener_failing, is_admission_failing: answer.admission_failed, refused, in_use }
    }

    /// Queries a peer's capacity. One that is not connected is assumed to have room, and one that does not answer to have none.
    async fn ask(&self, peer: &Peer, moving: &Moving, depth: Depth) -> v1::DrainStatus {
        if !peer.is_connected {
            return v1::DrainStatus { room: u64::MAX, ..Default::default() };
        }
        let mut call = v1::DrainCall {
            options: Some(v1::MaintenanceOptions { action: Some(Action::ListNetworksInUse(true)) }),
            ..Default::default()
        };
        if depth == Depth::Admission {
            call.check_admission = true;
            call.clients = moving.sample.iter().map(|(_, client)| client.clone()).collect();
        }
        ask_other(&self.peers, peer.node, call).await.unwrap_or_default()
    }

    /// What a command needs to know before it removes or restarts this node.
    pub(super) async fn dependents(self) -> v1::Dependents {
        let drain = Intent::Drain { even_if_crowded: true, on_trial: false };
        let (facts, restart) = tokio::join!(self.facts(drain), self.decide(Intent::Restart));
        let needs_this_node = |network: &&NetworkFacts| network.link.as_ref().is_some_and(|link| link.needs_this_node);
        let describe = |network: &NetworkFacts| v1::DependentClients {
            problem: network.problem(),
            is_certain: network.held == Held::No,
            is_being_delivered: network.link.as_ref().is_some_and(|link| link.is_delivering),
        };
        v1::Dependents {
            clients: facts.clients_at_risk().map(describe).collect(),
            links: facts.networks.iter().filter(needs_this_node).map(|network| network.name.clone()).collect(),
            can_move: Some(restart == Decision::Move),
        }
    }
}

/// Whether a client seems unable to reach other nodes: it reconnected here after being sent back to its preferred node, or it
/// failed to reach this node's direct port and arrived through the proxy.
fn is_confined(connection: &ClientConnection, own: &Relay) -> bool {
    connection.return_plan().failures > 0 || connection.software.ideal_node.as_deref().is_some_and(|ideal| own.is_named(ideal))
}

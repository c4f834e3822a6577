//! Checks whether other nodes can take over this node's clients. Each network is judged by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_control::{Admin, AdminError, PeerChannels, Status};
use causeway_proto::id::NodeId;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::v1;
use futures::future::join_all;

use crate::admin::links::Links;
use crate::admin::operator::{CLIENTS_CHECKED, ask_other};
use crate::admin::prober::Probes;
use crate::dataplane::clients::{ClientConnection, Registry};
use crate::server::admission::Policy;
use crate::server::protocol::claims::Fleet;

/// A node that refuses this many clients of a network is taken to refuse them all.
const SAMPLE_PER_NETWORK: u64 = 3;

#[derive(Clone)]
pub(super) struct Takeover {
    pub(super) admin: Admin,
    pub(super) admission: Arc<Policy>,
    pub(super) clients: Arc<Registry>,
    pub(super) fleet: Fleet,
    /// The proxy accepts connections while this node refuses them, so clients never try their next entry.
    pub(super) is_behind_proxy: bool,
    pub(super) links: Links,
    pub(super) peers: PeerChannels,
    pub(super) status: Status,
    pub(super) probes: Probes,
}

/// The clients that would move.
#[derive(Default)]
struct Moving {
    counts: BTreeMap<NetworkId, u64>,
    sample: Vec<(NetworkId, v1::MovingClient)>,
}

/// What another node can do for them.
#[derive(Default)]
struct Offer {
    name: String,
    room: u64,
    is_listener_failing: bool,
    /// It admits no new client of any network.
    is_admission_failing: bool,
    /// The networks whose sample it refuses, or whose source works here and not there.
    refused: Vec<NetworkId>,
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
            // Releases before 0.4.0 give one answer for all.
            *is_admitted.entry(*network).or_default() |= answer.admitted.get(index).copied().unwrap_or(!answer.admission_failed);
        }
        is_admitted.into_iter().filter(|(_, is_admitted)| !is_admitted).map(|(network, _)| network).collect()
    }
}

impl Takeover {
    /// The nodes to which clients would move: those of this region or, if it has no other, all.
    pub(super) fn destinations(&self) -> Vec<NodeId> {
        let [near, far] = self.fleet.others();
        if !near.is_empty() {
            return near;
        }
        if !far.is_empty() {
            return far;
        }
        self.behind_broken_links()
    }

    /// The nodes to which clients could move, in any region.
    pub(super) fn all_others(&self) -> Vec<NodeId> {
        let [near, far] = self.fleet.others();
        [near, far, self.behind_broken_links()].concat()
    }

    /// A node behind a broken mesh link cannot be asked, so it counts only with every proof.
    fn behind_broken_links(&self) -> Vec<NodeId> {
        let is_proven = |other: &v1::NodeSummary| {
            let has = |wanted: v1::Proof| other.proofs().any(|proof| proof == wanted);
            !other.heard && other.verdict() == v1::Verdict::Verified && has(v1::Proof::Login) && has(v1::Proof::Admission)
        };
        self.status.node_summaries().into_iter().filter(is_proven).filter_map(|other| Some(NodeId(other.node?.node_id))).collect()
    }

    /// Checks that those of `others` that work have room for the clients, and admit them. Returns warnings.
    pub(super) async fn check_room(&self, others: Vec<NodeId>) -> Result<Vec<String>, AdminError> {
        let moving = Moving::of(self.clients.real_connections());
        let failing_listeners = self.status.failing_listeners();
        let is_broken = failing_listeners.contains(&self.status.own());
        let summaries = self.status.node_summaries();
        let offers = join_all(others.into_iter().map(|node| self.offer(node, &moving, &summaries, &failing_listeners)));
        let (offers, admits_new) = tokio::join!(offers, self.admission.admits_now());

        // An outage that this node shares leaves new clients no worse off.
        let (failing, working): (Vec<&Offer>, Vec<&Offer>) =
            offers.iter().partition(|offer| offer.is_listener_failing || (offer.is_admission_failing && admits_new));
        let cause = if failing.iter().any(|offer| offer.is_admission_failing) { ": admission fails for new clients" } else { "" };
        let failing_names = names(&failing) + cause;
        if working.is_empty() && !failing.is_empty() && !is_broken {
            return Err(AdminError::Refused(format!(
                "clients cannot use any of the nodes that would take over ({failing_names}): repair one (`causeway status` shows \
                 the cause within a minute, unless their admission rules differ from this node's), or accept the outage (--even-if-crowded)"
            )));
        }

        let clients: u64 = moving.counts.values().sum();
        let room = total_room(&working);
        if room < clients {
            let remedy = match self.admin.maintenance_elsewhere().as_slice() {
                [] if failing.is_empty() => "add a node, raise `limits.connections` on the others".to_owned(),
                [] => format!("repair those that clients cannot use ({failing_names}; see `causeway status`)"),
                others => format!("{}; wait until that has ended", others.join(", and ")),
            };
            return Err(AdminError::Refused(format!(
                "the node has {clients} clients, but the nodes that they would move to have capacity for {room}: {remedy}, or accept \
                 that some are refused (--even-if-crowded)"
            )));
        }
        moving.counts.iter().try_for_each(|(network, clients)| self.check_network(*network, *clients, &working))?;
        Ok(self.stranded_networks(&working))
    }

    /// Keeps those of `connections` that `node` would accept now. They never fill it, because it would then withdraw.
    pub(super) async fn keep_accepted(&self, node: NodeId, connections: &mut Vec<Arc<ClientConnection>>) {
        if connections.is_empty() {
            return;
        }
        let moving = Moving::of(connections.clone());
        let offer = self.offer(node, &moving, &self.status.node_summaries(), &self.status.failing_listeners()).await;
        connections.retain(|connection| !offer.is_listener_failing && !offer.refused.contains(&connection.network));
        connections.truncate(usize::try_from(offer.room / 2).unwrap_or(usize::MAX));
    }

    /// A warning for each network whose new clients only this node admits. It has none now, so it does not block maintenance.
    fn stranded_networks(&self, offers: &[&Offer]) -> Vec<String> {
        let serving: Vec<&Offer> = offers.iter().copied().filter(|offer| offer.room > 0).collect();
        let Some(first) = serving.first() else { return Vec::new() };
        let closed = self.admission.closed_networks();
        let mut warnings = Vec::new();
        for id in &first.refused {
            if !closed.contains(id)
                && serving.iter().all(|offer| offer.refused.contains(id))
                && let Some(network) = self.clients.networks().get(*id)
            {
                warnings.push(format!(
                    "while this node is out of service, new clients of network {} are refused, because its admission fails at {} \
                     (see `causeway status`)",
                    network.name(),
                    names(&serving)
                ));
            }
        }
        warnings
    }

    fn check_network(&self, network: NetworkId, clients: u64, offers: &[&Offer]) -> Result<(), AdminError> {
        let (refusing, admitting): (Vec<&Offer>, Vec<&Offer>) = offers.iter().partition(|offer| offer.refused.contains(&network));
        // The clients of a network that has just been removed are disconnected anyway.
        let Some(network) = self.clients.networks().get(network) else { return Ok(()) };
        if total_room(&admitting) >= clients {
            return Ok(());
        }
        Err(AdminError::Refused(format!(
            "the node has {clients} clients of network {}, whose admission fails at {}: repair that (see `causeway \
             status`), or accept that its clients may be cut off (--even-if-crowded)",
            network.name(),
            names(&refusing)
        )))
    }

    /// Those of `nodes` whose listeners work now.
    pub(super) async fn passing_probe(&self, nodes: Vec<NodeId>) -> Vec<NodeId> {
        let summaries = self.status.node_summaries();
        let failing = self.status.failing_listeners();
        let fail = join_all(nodes.iter().map(|node| self.fails_now(*node, &summaries, &failing))).await;
        nodes.into_iter().zip(fail).filter(|(_, fails)| !fails).map(|(node, _)| node).collect()
    }

    async fn fails_now(&self, node: NodeId, summaries: &[v1::NodeSummary], failing_listeners: &[NodeId]) -> bool {
        let own = self.status.own();
        // A fault of this node may make its probes fail.
        failing_listeners.contains(&node)
            || (!failing_listeners.contains(&own)
                && self.probes.fails_now(&summary_of(node, summaries), &summary_of(own, summaries)).await)
    }

    /// Asks and probes `node` now, because its verdict may be half a minute old.
    async fn offer(&self, node: NodeId, moving: &Moving, summaries: &[v1::NodeSummary], failing_listeners: &[NodeId]) -> Offer {
        let other = summary_of(node, summaries);
        let ask = async {
            if !other.heard && !other.unusable {
                return v1::DrainStatus { room: u64::MAX, ..Default::default() };
            }
            let clients = moving.sample.iter().map(|(_, client)| client.clone()).collect();
            let call = v1::DrainCall { check_admission: true, clients, ..Default::default() };
            ask_other(&self.peers, node, call).await.unwrap_or_default()
        };
        let (answer, is_listener_failing) = tokio::join!(ask, self.fails_now(node, summaries, failing_listeners));
        let name = other.node.as_ref().map(|record| record.name.clone()).unwrap_or_default();
        if answer.stage() != v1::DrainStage::Serving {
            // A node that has just been drained fails the probe before its report arrives.
            return Offer { name, ..Offer::default() };
        }
        // Release 0.3.0 fails this check for any network's outage. Its verdict shows whether that is the one that this node has.
        let closed = self.admission.closed_networks();
        let has_known_outage =
            !other.unusable && !closed.is_empty() && !other.proofs().any(|proof| proof == v1::Proof::Admission);
        if answer.admission_failed && !answer.by_network && has_known_outage {
            return Offer { name, room: answer.room, is_listener_failing, is_admission_failing: false, refused: closed };
        }
        let mut refused = moving.refused_by(&answer);
        refused.extend(answer.closed_networks.iter().copied().map(NetworkId).filter(|network| !closed.contains(network)));
        Offer { name, room: answer.room, is_listener_failing, is_admission_failing: answer.admission_failed, refused }
    }
}

fn summary_of(node: NodeId, summaries: &[v1::NodeSummary]) -> v1::NodeSummary {
    let is_it = |summary: &&v1::NodeSummary| summary.node.as_ref().is_some_and(|record| record.node_id == node.0);
    summaries.iter().find(is_it).cloned().unwrap_or_default()
}

fn total_room(offers: &[&Offer]) -> u64 {
    offers.iter().map(|offer| offer.room).fold(0, u64::saturating_add)
}

fn names(offers: &[&Offer]) -> String {
    offers.iter().map(|offer| offer.name.as_str()).collect::<Vec<_>>().join(", ")
}

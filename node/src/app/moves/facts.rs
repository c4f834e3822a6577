//! What a node knows when it decides whether to send clients away. Plain data.

use causeway_proto::id::NodeId;
use causeway_proto::network::NetworkId;
use causeway_rpc::v1::Availability;

#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// A proxy may accept connections while this node refuses them, and clients would then never try their next entry.
    pub(super) is_behind_proxy: bool,
    /// Some client may reach no node but this one, as from behind a firewall.
    pub(super) has_confined_client: bool,
    /// This node's own listener fails its probes.
    pub(super) is_failing: bool,
    /// This node admits new clients of some network.
    pub(super) admits_new: bool,
    /// The offers of the nodes that were asked.
    pub(super) offers: Vec<Offer>,
    /// The names of the relays of which this node cannot tell whether they work.
    pub(super) unknown: Vec<String>,
    pub(super) networks: Vec<NetworkFacts>,
}

/// Another relay, as the control plane sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) name: String,
    pub(super) availability: Availability,
    /// Whether it is in this node's region.
    pub(super) is_neighbour: bool,
    /// Clients reach it at this node's address, through a load balancer.
    pub(super) shares_address: bool,
    /// Whether this node can reach it over the mesh.
    pub(super) is_connected: bool,
    /// Whether probes have logged in at the peer and its admission works. This substitutes for querying the peer while the mesh
    /// link is down.
    pub(super) is_proven: bool,
}

/// What a peer can do for this node's clients, according to its reply to a query and to a fresh probe.
#[derive(Clone, Debug, Default)]
pub(super) struct Offer {
    pub(super) peer: Peer,
    /// How many more clients it accepts.
    pub(super) room: u64,
    pub(super) is_listener_failing: bool,
    /// It admits no new client of any network.
    pub(super) is_admission_failing: bool,
    /// The networks whose sample clients it refuses, or whose admission source works here and not there.
    pub(super) refused: Vec<NetworkId>,
    /// The networks that have clients on it.
    pub(super) in_use: Vec<NetworkId>,
}

impl Offer {
    pub(super) const fn accepts_clients(&self) -> bool {
        self.room > 0 && !self.is_listener_failing
    }

    pub(super) fn accepts(&self, network: NetworkId) -> bool {
        self.accepts_clients() && !self.refused.contains(&network)
    }
}

/// Whether the clients' DERP map has a working entry for another node. The variants are ordered from worst to best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Held {
    #[default]
    No,
    Unknown,
    /// Clients get there only by changing their home region, which takes about ten seconds.
    InOtherRegion,
    InSameRegion,
}

impl Held {
    pub(super) fn is_yes(self) -> bool {
        self > Self::Unknown
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct NetworkFacts {
    pub(super) id: NetworkId,
    pub(super) name: String,
    /// The number of the network's keys on this node.
    pub(super) clients: u64,
    /// Whether this node admits no new client of the network.
    pub(super) is_closed: bool,
    pub(super) held: Held,
    /// The state of the network's `causeway link` whose map is worst. `None` if the network has no `causeway link`.
    pub(super) link: Option<LinkFacts>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct LinkFacts {
    /// What the operator must do to get clients a newer map.
    pub(super) next_step: String,
    /// Clients will get an entry for another node without the operator's help.
    pub(super) is_delivering: bool,
    /// Whether `causeway link` is running, and could not reach the fleet without this node.
    pub(super) needs_this_node: bool,
    /// Some other node would serve the network.
    pub(super) has_candidate: bool,
}

impl NetworkFacts {
    /// Whether the network's clients might be stranded if they were sent away. Always false without `causeway link`, because
    /// delivering the map is then up to the operator.
    pub(super) fn is_at_risk(&self) -> bool {
        self.link.is_some() && !self.held.is_yes()
    }

    /// Describes the risk, with the remedy.
    pub(super) fn problem(&self) -> String {
        self.describe(&self.remedy())
    }

    /// Describes the risk for a node that is drained despite it. The network's `causeway link` may then reach no node.
    pub(super) fn warning(&self, is_leaving: bool) -> String {
        if !self.link.as_ref().is_some_and(|link| link.needs_this_node) {
            self.problem()
        } else if is_leaving {
            self.describe("their link knows no other either, so run `causeway link` with a new token from `causeway token link`")
        } else {
            format!("{}. To end the drain, run `causeway node undrain`", self.problem())
        }
    }

    fn describe(&self, remedy: &str) -> String {
        let verb = if self.held == Held::No { "know" } else { "may know" };
        format!("clients of network {} {verb} no other relay that works: {remedy}", self.name)
    }

    pub(super) fn remedy(&self) -> String {
        match &self.link {
            Some(link) if link.needs_this_node => {
                format!("their link has not written another node yet, so keep this one in service, and {}", link.next_step)
            }
            Some(link) if link.has_candidate => link.next_step.clone(),
            _ => "add or repair a node (see `causeway status`)".to_owned(),
        }
    }
}

impl Facts {
    /// The networks whose connected clients may know no other relay.
    pub(super) fn clients_at_risk(&self) -> impl Iterator<Item = &NetworkFacts> {
        self.networks.iter().filter(|network| network.clients > 0 && network.is_at_risk())
    }
}

/// The items whose peers clients would try first: those of this region, or else all that are connected, or else the rest.
pub(super) fn nearest<T>(items: &[T], peer: impl Fn(&T) -> &Peer) -> Vec<&T> {
    let rank = |item: &T| (peer(item).is_connected, peer(item).is_connected && peer(item).is_neighbour);
    let best = items.iter().map(rank).max();
    items.iter().filter(|item| Some(rank(item)) == best).collect()
}

//! Every combination of proxy, link, budget and fleet size, against the rules of `docs/reference/failover.md`.

use causeway_proto::id::NodeId;

use super::super::facts::LinkFacts;
use super::*;

const NETWORK: NetworkId = NetworkId(7);
const DRAIN: Intent = Intent::Drain { even_if_crowded: false, on_trial: false };
const LEAVE: Intent = Intent::Drain { even_if_crowded: false, on_trial: true };
const FORCED: Intent = Intent::Drain { even_if_crowded: true, on_trial: false };
const UNATTENDED: [Intent; 4] = [Intent::Restart, Intent::SaveBudget, Intent::Full, Intent::WrongMeshKey];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Front {
    Direct,
    Proxy,
    /// Shared with the neighbour, if there is one.
    Balancer,
}

/// The map that the link reports as served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Map {
    NoLink,
    OnlyThisNode,
    Unknown,
    Plain,
    Failover,
}

#[derive(Clone, Copy, Debug)]
struct World {
    front: Front,
    map: Map,
    neighbour: Option<Availability>,
    far: Option<Availability>,
    clients: u64,
    is_confined: bool,
}

fn worlds() -> Vec<World> {
    use Availability::{Closed, Down, Failing, Full, Open, Throttled};
    let states = [None, Some(Down), Some(Failing), Some(Closed), Some(Full), Some(Throttled), Some(Open)];
    let mut worlds = Vec::new();
    for front in [Front::Direct, Front::Proxy, Front::Balancer] {
        for map in [Map::NoLink, Map::OnlyThisNode, Map::Unknown, Map::Plain, Map::Failover] {
            for (neighbour, far) in states.into_iter().flat_map(|neighbour| states.map(|far| (neighbour, far))) {
                for (clients, is_confined) in [(0, false), (5, false), (5, true), (500, false)] {
                    worlds.push(World { front, map, neighbour, far, clients, is_confined });
                }
            }
        }
    }
    worlds
}

impl World {
    fn peers(self) -> Vec<Peer> {
        let peer = |(state, is_neighbour): (Option<Availability>, bool)| {
            Some(Peer {
                node: NodeId(is_neighbour.into()),
                name: if is_neighbour { "near" } else { "far" }.to_owned(),
                availability: state?,
                is_neighbour,
                shares_address: is_neighbour && self.front == Front::Balancer,
                is_connected: state != Some(Availability::Down),
                is_proven: false,
            })
        };
        [(self.neighbour, true), (self.far, false)].into_iter().filter_map(peer).collect()
    }

    /// What a survey would find. A working node has room for 100 clients.
    fn facts(self, intent: Intent) -> Facts {
        let offer = |peer: Peer| Offer {
            room: if matches!(peer.availability, Availability::Closed | Availability::Full) { 0 } else { 100 },
            is_listener_failing: peer.availability == Availability::Failing,
            peer,
            ..Offer::default()
        };
        let offers: Vec<Offer> = candidates(intent, self.peers(), self.map != Map::NoLink).into_iter().map(offer).collect();
        let held_for = |offer: &Offer| match self.map {
            Map::OnlyThisNode => Held::No,
            Map::NoLink | Map::Unknown => Held::Unknown,
            Map::Plain if !offer.peer.is_neighbour => Held::InOtherRegion,
            Map::Plain | Map::Failover => Held::InSameRegion,
        };
        let network = NetworkFacts {
            id: NETWORK,
            name: "default".to_owned(),
            clients: self.clients,
            is_closed: false,
            held: offers.iter().filter(|offer| offer.accepts(NETWORK)).map(held_for).max().unwrap_or(Held::No),
            link: (self.map != Map::NoLink).then(LinkFacts::default),
        };
        Facts {
            is_behind_proxy: self.front != Front::Direct,
            has_confined_client: self.is_confined,
            is_failing: false,
            admits_new: true,
            offers,
            unknown: Vec::new(),
            networks: vec![network],
        }
    }

    fn decide(self, intent: Intent) -> Decision {
        decide(intent, &self.facts(intent))
    }

    fn closes_listener(self, intent: Intent) -> bool {
        !matches!(self.decide(intent), Decision::Serve(_))
    }

    fn neighbour_takes_clients(self) -> bool {
        self.neighbour.is_some_and(Availability::takes_clients)
    }

    fn far_takes_clients(self) -> bool {
        self.far.is_some_and(Availability::takes_clients)
    }

    fn has_running_neighbour(self) -> bool {
        self.neighbour.is_some_and(|state| state != Availability::Down)
    }

    /// Whether a refused client gets past this node's address.
    fn passes_front(self) -> bool {
        self.front == Front::Direct || (self.front == Front::Balancer && self.neighbour_takes_clients())
    }

    fn knows_others(self) -> bool {
        matches!(self.map, Map::NoLink | Map::Plain | Map::Failover)
    }
}

#[test]
fn a_node_never_closes_its_listener_by_itself_behind_its_own_proxy_or_alone() {
    for world in worlds().into_iter().filter(|world| world.front == Front::Proxy || world.peers().is_empty()) {
        for intent in UNATTENDED {
            assert!(!world.closes_listener(intent), "{intent:?} in {world:?}");
        }
    }
}

#[test]
fn a_restart_moves_clients_only_if_each_has_a_next_entry_in_its_region() {
    for world in worlds() {
        let has_next_entry = if world.has_running_neighbour() {
            world.neighbour_takes_clients() && (world.clients == 0 || world.knows_others())
        } else {
            world.far_takes_clients() && (world.clients == 0 || (world.map == Map::Failover && !world.is_confined))
        };
        assert_eq!(world.decide(Intent::Restart) == Decision::Move, has_next_entry && world.passes_front(), "{world:?}");
    }
}

#[test]
fn a_spent_node_moves_clients_only_to_a_known_neighbour_with_budget_and_room() {
    for world in worlds() {
        let is_better = world.neighbour == Some(Availability::Open) && world.clients <= 100;
        let expected = is_better && world.passes_front() && world.knows_others();
        assert_eq!(world.decide(Intent::SaveBudget) == Decision::Move, expected, "{world:?}");
    }
}

#[test]
fn a_full_node_refuses_early_only_if_clients_know_a_node_that_takes_them() {
    for world in worlds() {
        let has_other = world.neighbour_takes_clients() || world.far_takes_clients();
        let expected = has_other && world.passes_front() && world.knows_others();
        assert_eq!(world.decide(Intent::Full) == Decision::Refuse, expected, "{world:?}");
    }
}

#[test]
fn a_node_with_the_wrong_mesh_key_takes_the_nodes_that_it_cannot_ask_to_work() {
    let is_cut_off = |world: &World| world.peers().iter().all(|peer| !peer.is_connected) && world.front == Front::Direct;
    for world in worlds().into_iter().filter(is_cut_off) {
        let expected = !world.peers().is_empty() && world.knows_others();
        assert_eq!(world.decide(Intent::WrongMeshKey) == Decision::Refuse, expected, "{world:?}");
    }
}

#[test]
fn a_drain_is_refused_only_if_the_nearest_nodes_fail_or_lack_room() {
    for world in worlds() {
        let nearest = if world.has_running_neighbour() { world.neighbour } else { world.far };
        let room = if nearest.is_some_and(Availability::takes_clients) { 100 } else { 0 };
        let is_allowed = nearest != Some(Availability::Failing) && world.clients <= room;
        assert_eq!(world.decide(DRAIN) == Decision::Move, is_allowed, "{world:?}");
        assert_eq!(world.decide(FORCED), Decision::Move, "{world:?}");
        let needs_trial = is_allowed && world.clients > 0 && !world.knows_others();
        assert_eq!((world.closes_listener(LEAVE), world.decide(LEAVE) == Decision::Try), (is_allowed, needs_trial), "{world:?}");
    }
}

#[test]
fn a_node_that_refuses_a_network_takes_none_of_its_clients() {
    let (neighbour, far) = (Some(Availability::Open), None);
    for (clients, refusal) in [(5, Some("5 clients of network default, whose admission fails at near")), (0, None)] {
        let world = World { front: Front::Direct, map: Map::NoLink, neighbour, far, clients, is_confined: false };
        let mut facts = world.facts(DRAIN);
        facts.offers[0].refused.push(NETWORK);
        match (decide(DRAIN, &facts), refusal) {
            (Decision::Serve(obstacle), Some(part)) => assert!(obstacle.to_string().contains(part), "{obstacle}"),
            (decision, refusal) => assert_eq!((decision, refusal), (Decision::Move, None)),
        }
        assert_eq!(room::stranded(&facts).len(), 1);
        assert!(matches!(decide(Intent::SaveBudget, &facts), Decision::Serve(Obstacle::Shortage(_))));
    }
}

#[test]
fn a_guest_returns_only_if_the_first_entry_that_accepts_its_connection_serves_it() {
    let node = |state: char| {
        let peer = |availability, is_connected| Peer { availability, is_connected, ..Peer::default() };
        let open = Offer { peer: peer(Availability::Open, true), room: 10, ..Offer::default() };
        match state {
            'o' => Earlier::Asked(open),
            'r' => Earlier::Asked(Offer { refused: vec![NETWORK], ..open }),
            'p' => Earlier::Asked(Offer { is_listener_failing: true, ..open }),
            '-' => Earlier::Dialled(peer(Availability::Down, false), Dialled::Unreachable),
            'x' => Earlier::Dialled(peer(Availability::Down, false), Dialled::Failed),
            'm' => Earlier::Dialled(peer(Availability::Down, false), Dialled::LoggedIn),
            'a' => Earlier::Dialled(peer(Availability::NotAdmitting, false), Dialled::LoggedIn),
            'l' => Earlier::Dialled(peer(Availability::Maintenance, true), Dialled::LoggedIn),
            't' => Earlier::Dialled(peer(Availability::Throttled, true), Dialled::LoggedIn),
            other => panic!("unknown state {other}"),
        }
    };
    for (states, expected, why) in [
        ("o", Some(0), "its own node is open"),
        ("m", Some(0), "the mesh is down, but the node accepts a login"),
        ("--o", Some(2), "the first two are down, and the third is nearer than this one"),
        ("--", None, "all are down"),
        ("xo", None, "a proxy accepts connections for a dead node"),
        ("po", None, "it fails its probe"),
        ("ro", None, "it refuses the network"),
        ("ao", None, "it admits nobody"),
        ("lo", None, "it is about to restart"),
        ("to", None, "it has spent its budget"),
    ] {
        let earlier: Vec<Earlier> = states.chars().map(node).collect();
        assert_eq!(better_node(NETWORK, &Vec::from_iter(&earlier)), expected, "{why}");
    }
}

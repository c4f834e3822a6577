//! Sends guests back to the node that they prefer. A guest is a client that is here because it could not reach that node.
//!
//! A client that cannot reach the first entry of a region names it in `Ideal-Node`, and stays on its substitute until that
//! connection closes. It then dials the region's entries in order again.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::network::NetworkId;
use futures::future::join_all;

use super::backoff::{Backoff, Condition, FIRST_WAIT, Guest, Return};
use super::decide::{Earlier, better_node};
use super::facts::Peer;
use super::slot::Slot;
use super::snapshot::{Relay, Snapshot};
use super::survey::Surveyor;
use super::time_to_move;
use crate::admin::links::{lacks_family_of, relays};
use crate::base::lifecycle::clock::now;
use crate::dataplane::clients::ClientConnection;

const CHECK_PERIOD: Duration = Duration::from_secs(2);

/// The most connections that are closed before their nodes are checked again.
const BATCH_LEN: usize = 200;

type Connections = Vec<Arc<ClientConnection>>;

pub(super) struct Returns {
    surveyor: Surveyor,
    backoff: Backoff,
    /// Each node's entry when this process first saw it. Keyed by name, which a reinstalled node keeps.
    first_entries: HashMap<String, Node>,
    check_at: Instant,
    /// Yields the guests that were disconnected.
    batch: Slot<Vec<(Guest, Return)>>,
}

impl Returns {
    pub(super) fn new(surveyor: Surveyor) -> Self {
        Self { surveyor, backoff: Backoff::default(), first_entries: HashMap::new(), check_at: now(), batch: Slot::default() }
    }

    pub(super) fn check_if_due(&mut self) {
        if !self.batch.is_idle() || now() < self.check_at {
            return;
        }
        self.check_at = now() + CHECK_PERIOD;
        self.remember_entries();
        // Computing the verdicts is too expensive for an idle node, so do it lazily.
        let status = self.surveyor.status.clone();
        let fleet = LazyCell::new(|| Arc::new(Snapshot::of(&status)));
        let due = self.due_guests(|| &fleet);
        let group = |(due, guests): (Due, Connections)| {
            let served: Vec<_> = self.surveyor.links.of_network(due.network).into_iter().filter_map(|link| link.served).collect();
            let mut route = route(&due.ideal_node, &served, &self.first_entries, &fleet)?;
            if due.is_early {
                route.entries.truncate(1);
            }
            route.entries = dialable(route.entries, due.family, due.has_come_back);
            (!route.entries.is_empty()).then_some(Group { network: due.network, route, guests })
        };
        let groups: Vec<Group> = due.into_iter().filter_map(group).collect();
        if !groups.is_empty() {
            self.batch.start(return_batch(self.surveyor.clone(), Arc::clone(&fleet), groups));
        }
    }

    /// Returns when a batch has ended. Cancel safe.
    pub(super) async fn advance(&mut self) {
        let returned = self.batch.finished().await;
        self.check_at = if returned.len() == BATCH_LEN { now() } else { now() + CHECK_PERIOD };
        for (guest, attempt) in returned {
            self.backoff.record_return(guest, attempt);
        }
    }

    fn remember_entries(&mut self) {
        let targets = self.surveyor.status.probe_targets();
        if !self.surveyor.clients.is_substitute() {
            self.first_entries.retain(|name, _| targets.iter().any(|target| target.entry.name == *name));
        }
        for target in targets {
            self.first_entries.entry(target.entry.name.clone()).or_insert(target.entry);
        }
    }

    fn due_guests<'a>(&mut self, fleet: impl Fn() -> &'a Snapshot) -> BTreeMap<Due, Connections> {
        let relay = |node| fleet().others.iter().find(|relay| relay.peer.node == node);
        self.backoff.excuse(|node| relay(node).map(condition).unwrap_or_default());
        let is_cut_off = |peer: &Peer| !peer.is_connected && self.surveyor.view.transits(peer.node).is_empty();
        let has_no_mesh_to =
            |name: &str| best(fleet(), |relay| relay.is_named(name)).is_some_and(|(_, relay)| is_cut_off(&relay.peer));
        let clients = &self.surveyor.clients;
        let connections = if clients.is_substitute() { clients.real_connections() } else { Vec::new() };
        let (mut due, now) = (BTreeMap::<_, Connections>::new(), now());
        for connection in connections {
            let Some(guest) = guest_of(&connection) else { continue };
            let mut plan = self.backoff.observe(&guest, connection.connected_at, now);
            let earliest = Some(connection.connected_at + FIRST_WAIT);
            let is_early = plan.not_before > earliest.max(Some(now)) && has_no_mesh_to(&guest.ideal_node);
            if is_early {
                plan.not_before = earliest;
            }
            connection.set_return_plan(plan);
            if plan.not_before <= Some(now) {
                let family = if guest.address.to_canonical().is_ipv4() {
                    Ipv4Addr::UNSPECIFIED.into()
                } else {
                    Ipv6Addr::UNSPECIFIED.into()
                };
                let has_come_back = plan.failures > 0;
                due.entry(Due { network: connection.network, ideal_node: guest.ideal_node, is_early, family, has_come_back })
                    .or_default()
                    .push(connection);
            }
        }
        self.backoff.forget_old(now);
        due
    }
}

const fn condition(relay: &Relay) -> Condition {
    (relay.peer.availability, relay.peer.is_connected)
}

fn guest_of(connection: &ClientConnection) -> Option<Guest> {
    let ideal_node = connection.software.ideal_node.clone()?;
    Some(Guest { key: connection.facts().key, address: connection.facts().remote.ip(), ideal_node })
}

/// The properties by which guests that are due for a return are grouped.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    network: NetworkId,
    ideal_node: Box<str>,
    /// Whether the backoff is waived, because the mesh has no path between this node and the one that the guests prefer.
    is_early: bool,
    /// The address family over which the guests are connected, as its unspecified address.
    family: IpAddr,
    /// Whether the guests were sent back before, without success.
    has_come_back: bool,
}

/// Removes the entries that have no address in `family`, over which the guest is connected, because it may be unable to dial
/// them.
///
/// A dual-stack client prefers IPv6, so the family alone proves nothing. However, the guest has already skipped the fallback
/// entries before this node's. Only the first entry gets one attempt regardless, because it was down at that time.
fn dialable(entries: Vec<Entry>, family: IpAddr, has_come_back: bool) -> Vec<Entry> {
    let is_worth_trying =
        |(index, entry): &(usize, Entry)| !lacks_family_of(&entry.entry, family) || (*index == 0 && !has_come_back);
    entries.into_iter().enumerate().filter(is_worth_trying).map(|(_, entry)| entry).collect()
}

/// Guests that would dial the same entries.
struct Group {
    network: NetworkId,
    route: Route,
    guests: Connections,
}

/// The entries that a guest would dial before this node's.
struct Route {
    entries: Vec<Entry>,
    /// Whether to wait until a client of the same network has logged in at the target, which shows that its entry works.
    ///
    /// The guest's entry may have an outdated pin, which would cut it off: after a failed TLS handshake it tries no other entry.
    needs_login: bool,
}

/// One of the entries that a relay serves.
#[derive(Clone, PartialEq)]
struct Entry {
    /// The index into [`Snapshot::others`].
    relay: usize,
    entry: Node,
}

/// The route of a guest that prefers `ideal_node`. `served` are the DERP maps that `causeway link` reports for its network.
fn route(ideal_node: &str, served: &[Arc<DerpMap>], first_entries: &HashMap<String, Node>, fleet: &Snapshot) -> Option<Route> {
    let is_dialled = |region: &&Region| region.nodes.first().is_some_and(|entry| entry.name == ideal_node);
    let mut regions = served.iter().flat_map(|map| map.regions.values()).filter(is_dialled);
    if let Some(entries) = regions.find_map(|region| entries_before_own(region, fleet)) {
        return Some(Route { entries, needs_login: false });
    }
    if fleet.own.is_named(ideal_node) {
        return None;
    }
    let (index, relay) = best(fleet, |relay| relay.is_named(ideal_node))?;
    let is_held = if served.is_empty() {
        first_entries.get(&relay.entry.name).is_some_and(|first| relay.is_reached_by(first))
    } else {
        served.iter().all(|map| relays(map).any(|entry| relay.is_reached_by(entry)))
    };
    Some(Route { entries: vec![Entry { relay: index, entry: relay.entry.clone() }], needs_login: !is_held })
}

/// The entries of `region` before this node's. The list ends at the first entry that leads to no node of the fleet, because
/// nothing is known about what a client finds there.
fn entries_before_own(region: &Region, fleet: &Snapshot) -> Option<Vec<Entry>> {
    let own = region.nodes.iter().position(|entry| fleet.own.is_reached_by(entry))?;
    let resolve = |held: &Node| {
        let (index, relay) = best(fleet, |relay| relay.is_reached_by(held))?;
        Some(Entry { relay: index, entry: relay.entry_for(held)?.clone() })
    };
    let entries: Vec<Entry> = region.nodes[..own].iter().filter(|entry| !entry.stun_only).map_while(resolve).collect();
    (!entries.is_empty()).then_some(entries)
}

/// The most available relay that `matches`. There may be several, because the nodes behind a load balancer share one entry.
fn best(fleet: &Snapshot, matches: impl Fn(&Relay) -> bool) -> Option<(usize, &Relay)> {
    fleet.others.iter().enumerate().filter(|(_, relay)| matches(relay)).max_by_key(|(_, relay)| relay.peer.availability)
}

async fn return_batch(surveyor: Surveyor, fleet: Arc<Snapshot>, groups: Vec<Group>) -> Vec<(Guest, Return)> {
    let mut entries: Vec<Entry> = Vec::new();
    for entry in groups.iter().flat_map(|group| &group.route.entries) {
        if !entries.contains(entry) {
            entries.push(entry.clone());
        }
    }
    let mut checks = Vec::new();
    for entry in &entries {
        let guests = groups.iter().filter(|group| group.route.entries.contains(entry)).flat_map(|group| group.guests.clone());
        checks.push(surveyor.earlier(&fleet.others[entry.relay], &entry.entry, guests.collect(), &fleet));
    }
    let outcomes = join_all(checks).await;
    let checked: Vec<(Entry, Earlier)> = entries.into_iter().zip(outcomes).collect();

    let mut returned = Vec::new();
    for (relay, connections) in choose(groups, &checked) {
        let peer = &fleet.others[relay].peer;
        tracing::info!(node = peer.name, connections = connections.len(), "returning clients to a node that they prefer");
        for connection in connections {
            let attempt = Return { at: now(), to: peer.node, condition: condition(&fleet.others[relay]) };
            returned.extend(guest_of(&connection).map(|guest| (guest, attempt)));
            surveyor.clients.send_away(&connection, "closed");
            tokio::time::sleep(time_to_move(1)).await;
        }
    }
    returned
}

/// The connections to close, by the relay at which they will arrive.
fn choose(groups: Vec<Group>, checked: &[(Entry, Earlier)]) -> BTreeMap<usize, Connections> {
    let outcome = |entry: &Entry| checked.iter().find(|(checked, _)| checked == entry).map(|(_, outcome)| outcome);
    let mut chosen: BTreeMap<usize, Connections> = BTreeMap::new();
    let mut left = BATCH_LEN;
    for Group { network, route, guests } in groups {
        let earlier: Vec<&Earlier> = route.entries.iter().map_while(outcome).collect();
        let Some(position) = better_node(network, &earlier) else { continue };
        let (room, has_login) = match earlier[position] {
            // Use at most half of the node's room, because a full node would withdraw.
            Earlier::Asked(offer) => (usize::try_from(offer.room / 2).unwrap_or(usize::MAX), offer.in_use.contains(&network)),
            Earlier::Dialled(..) => (usize::MAX, false),
        };
        let arriving = chosen.entry(route.entries[position].relay).or_default();
        if has_login || !route.needs_login {
            let count = guests.len().min(left).min(room.saturating_sub(arriving.len()));
            arriving.extend(guests.into_iter().take(count));
            left -= count;
        }
    }
    chosen.retain(|_, connections| !connections.is_empty());
    chosen
}

#[cfg(test)]
mod tests {
    use causeway_proto::id::RegionId;

    use super::*;

    /// `NAME[@REGION]`, with `!` for an outdated pin and `?` for a STUN copy.
    fn entry(text: &str) -> Node {
        let name = text.trim_end_matches(['!', '?']);
        let cert_name = if text.ends_with('!') { "old" } else { "" }.to_owned();
        Node { name: name.into(), host_name: name[..1].into(), cert_name, stun_only: text.ends_with('?'), ..Node::default() }
    }

    /// The route of a guest on node `c`, as the nodes' names and whether it needs a login.
    fn route_of(ideal_node: &str, served: Option<&str>, first_seen: &str) -> Option<(String, bool)> {
        let relay = |name| Relay { entry: entry(name), ..Relay::default() };
        let fleet = Snapshot { own: relay("c"), others: ["a", "b", "d"].map(relay).into() };
        let map = |text: &str| {
            let region = Region { nodes: text.split(' ').map(entry).collect(), ..Region::default() };
            Arc::new(DerpMap { regions: [(RegionId(1), region)].into(), ..DerpMap::default() })
        };
        let first_entries = [("a".to_owned(), entry(first_seen))].into();
        let route = route(ideal_node, &Vec::from_iter(served.map(map)), &first_entries, &fleet)?;
        Some((route.entries.iter().map(|entry| entry.entry.name.as_str()).collect(), route.needs_login))
    }

    #[test]
    fn a_guest_on_ipv6_tries_a_first_entry_without_ipv6_once_and_such_a_substitute_never() {
        let entries = [("a", "none"), ("b", "none"), ("c", ""), ("d", "2001:db8::1")]
            .map(|(name, ipv6)| Entry { relay: 0, entry: Node { ipv6: ipv6.to_owned(), ..entry(name) } });
        for (address, has_come_back, expected) in [("::1", false, "acd"), ("::1", true, "cd"), ("::ffff:192.0.2.1", true, "abcd")]
        {
            let left = dialable(entries.to_vec(), address.parse().expect("an address"), has_come_back);
            assert_eq!(left.iter().map(|entry| entry.entry.name.as_str()).collect::<String>(), expected);
        }
    }

    #[test]
    fn a_guest_is_returned_only_to_entries_that_precede_this_node() {
        for (ideal_node, served, expected) in [
            ("a", "a a? a? b@1 c@1 d@1", Some(("ab", false))),
            ("a@7", "a@7 c@7 b@7", Some(("a", false))),
            ("a", "a x b c", Some(("a", false))),
            ("a", "a b! d c", Some(("a", false))),
            // The guest's map has the entries in another order than the served map.
            ("b", "a b c", Some(("b", false))),
            ("a", "a! b c", Some(("a", true))),
            ("c", "c a", None),
            ("c@2", "a c", None),
            ("ab", "a c", None),
            ("", "a c", None),
        ] {
            let expected = expected.map(|(nodes, needs_login)| (nodes.to_owned(), needs_login));
            assert_eq!(route_of(ideal_node, Some(served), "a"), expected, "{ideal_node} in {served}");
        }
    }

    #[test]
    fn without_a_served_map_an_entry_counts_until_it_is_seen_to_change() {
        assert_eq!(route_of("a", None, "a"), Some(("a".to_owned(), false)));
        assert_eq!(route_of("a", None, "a!"), Some(("a".to_owned(), true)));
    }
}

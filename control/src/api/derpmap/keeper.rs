//! Applies the grace periods of the DERP map, on the leader. A node that is down or unusable only briefly stays listed, because
//! every edit of a region makes all clients close their connections to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::id::{NodeId, RegionId};
use causeway_rpc::relays::pins_conflict;
use causeway_rpc::v1;
use causeway_rpc::v1::raft_command::Command as Kind;
use tokio_util::sync::CancellationToken;

use super::quarantine::Quarantine;
use crate::fleet::Fleet;
use crate::fleet::verdict::Service;
use crate::raft::fleet_state::FleetState;
use crate::raft::map_settings::GRACE_DEFAULT_S;
use crate::raft::map_state::{is_relay, region_id};
use crate::raft::types::Reply;
use crate::watch::WATCH_SILENCE_MAX;

/// Interval between the leader's checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A new leader waits this long to learn which nodes refuse clients, so that it does not relist nodes that its
/// predecessor removed.
const SETTLE_TIME: Duration = WATCH_SILENCE_MAX;

/// How long nodes have been unavailable and regions have been empty, as seen by the current leader.
#[derive(Debug, Default)]
pub(crate) struct MapKeeper {
    away_since: BTreeMap<NodeId, Instant>,
    retired_since: BTreeMap<RegionId, Instant>,
    quarantine: Quarantine,
}

fn grace(fleet: &FleetState) -> Duration {
    let grace_s = fleet.derp_map.settings.as_ref().map_or(0, |settings| settings.grace_s);
    Duration::from_secs(if grace_s == 0 { GRACE_DEFAULT_S } else { grace_s }.into())
}

impl MapKeeper {
    /// The commands that are due now. A command that was not committed is returned again.
    pub(crate) fn due(&mut self, fleet: &FleetState, away: &BTreeSet<NodeId>, now: Instant) -> Vec<Kind> {
        let (map, nodes) = (&fleet.derp_map, &fleet.nodes);
        self.away_since.retain(|node, _| away.contains(node) && nodes.contains_key(node));
        for node in away.iter().filter(|node| nodes.contains_key(node)) {
            self.away_since.entry(*node).or_insert(now);
        }
        self.retired_since.retain(|region, _| map.retired.contains_key(region));
        for region in map.retired.keys() {
            self.retired_since.entry(*region).or_insert(now);
        }
        let over = |since: &Instant| now.saturating_duration_since(*since) >= grace(fleet);

        let list = |node: NodeId, listed: bool| Kind::ListNode(v1::ListNode { node_id: node.0, listed });
        let back = map.unlisted.iter().filter(|node| !away.contains(node) && map.may_list(**node, nodes));
        let mut due: Vec<Kind> = back.map(|node| list(*node, true)).collect();
        let listed: BTreeSet<NodeId> = map.listed(nodes).iter().map(|record| NodeId(record.node_id)).collect();
        // Unlist nodes only while an available one remains: a map of unavailable nodes is better than an empty map.
        if listed.iter().any(|node| !away.contains(node)) {
            // Skip the grace period if an available node's certificate pin conflicts with this node's: a client that gets the
            // wrong certificate does not try the next entry.
            let is_superseded = |node: &NodeId| listed.difference(away).any(|other| pins_conflict(&nodes[node], &nodes[other]));
            let gone = self.away_since.iter().filter(|(node, since)| {
                !map.unlisted.contains(node) && (over(since) || self.quarantine.holds(**node) || is_superseded(node))
            });
            due.extend(gone.map(|(node, _)| list(*node, false)));
        }
        let ended = self.retired_since.iter().filter(|(_, since)| over(since));
        due.extend(ended.map(|(region, _)| Kind::DropRegion(v1::DropRegion { region_id: region.0 })));
        due
    }
}

/// The nodes that count as unavailable: fenced nodes, and nodes that refuse clients while their region lists a usable node. A
/// region's only node stays listed, so that clients return to it.
fn away(fleet: &FleetState, fenced: &BTreeSet<NodeId>, aside: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let map = &fleet.derp_map;
    let region =
        |record: &v1::NodeRecord| if map.mode() == v1::DerpMapMode::SingleRegion { None } else { Some(region_id(record)) };
    let listed = map.listed(&fleet.nodes);
    let replaced = |node: &&NodeId| {
        let Some(record) = fleet.nodes.get(*node) else { return false };
        // A node that refuses clients and is already unlisted is relisted only if its region lists no other relay at all.
        // Relisting it in any other case would edit the map needlessly.
        let is_out = map.unlisted.contains(*node);
        listed.iter().any(|other| {
            let id = NodeId(other.node_id);
            let serves = !fenced.contains(&id) && !aside.contains(&id);
            id != **node && region(other) == region(record) && is_relay(other) && (serves || is_out)
        })
    };
    fenced.iter().chain(aside.iter().filter(replaced)).copied().collect()
}

/// While this node is the leader, proposes the changes to the map that are due.
pub(crate) async fn keep_map_listing(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let states = fleet.consensus.machine().subscribe();
    let mut keeper = MapKeeper::default();
    let mut leads_since = None;
    while cancel.run_until_cancelled(fleet.ticker.tick(CHECK_INTERVAL)).await.is_some() {
        if !fleet.consensus.is_leader() {
            (keeper, leads_since) = (MapKeeper::default(), None);
            continue;
        }
        let now = tokio::time::Instant::now().into_std();
        if now.saturating_duration_since(*leads_since.get_or_insert(now)) < SETTLE_TIME {
            continue;
        }
        let view = Arc::clone(&states.borrow());
        let services: BTreeMap<NodeId, Service> = fleet.verdicts().map(|(node, verdict)| (node, verdict.service)).collect();
        let mut of_relays = services.clone();
        of_relays.retain(|node, _| view.fleet.nodes.get(node).is_some_and(is_relay));
        let listed = view.fleet.derp_map.listed(&view.fleet.nodes).iter().map(|record| NodeId(record.node_id)).collect();
        let held = keeper.quarantine.update(&of_relays, &listed, grace(&view.fleet), now);
        let withdrawn = services.iter().filter(|(_, service)| **service == Service::Withdrawn).map(|(node, _)| *node).collect();
        let away = away(&view.fleet, &(&view.fenced | &held), &withdrawn);
        for command in keeper.due(&view.fleet, &away, now) {
            match fleet.propose(command.clone()).await {
                Ok(Reply::Refused(reason)) => tracing::debug!(reason, "a change of the DERP map was refused"),
                Ok(_) => tracing::info!(?command, "changed the DERP map"),
                Err(error) => tracing::debug!(
                    %error, "a change of the DERP map was not committed; retrying"
                ),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fleet_state::sample_record;

    fn fleet(names: &[(&str, u64)]) -> FleetState {
        let mut fleet = FleetState::default();
        let nodes = names.iter().map(|(name, region)| sample_record(name, *region)).collect();
        fleet.form(&v1::FormFleet { fleet_id: "f".to_owned(), nodes, ..Default::default() });
        fleet
    }

    fn id(name: &str) -> NodeId {
        NodeId(sample_record(name, 1).node_id)
    }

    fn apply(fleet: &mut FleetState, due: &[Kind]) {
        for command in due {
            fleet.apply(command.clone(), |_| false);
        }
    }

    const GRACE: Duration = Duration::from_secs(GRACE_DEFAULT_S as u64);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_node_stays_listed_for_the_grace_time_and_is_listed_again_when_it_is_back() {
        let mut fleet = fleet(&[("a1", 1), ("a2", 1), ("b1", 2)]);
        let mut keeper = MapKeeper::default();
        let start = Instant::now();
        let away = BTreeSet::from([id("a1")]);
        assert_eq!(keeper.due(&fleet, &away, start), []);
        assert_eq!(keeper.due(&fleet, &away, start + GRACE - SECOND), []);
        // The node is back for a moment, which restarts its grace period.
        assert_eq!(keeper.due(&fleet, &BTreeSet::new(), start + GRACE), []);
        assert_eq!(keeper.due(&fleet, &away, start + GRACE), []);
        let due = keeper.due(&fleet, &away, start + 2 * GRACE);
        assert_eq!(due, [Kind::ListNode(v1::ListNode { node_id: id("a1").0, listed: false })]);
        apply(&mut fleet, &due);
        assert_eq!(keeper.due(&fleet, &away, start + 3 * GRACE), []);
        let due = keeper.due(&fleet, &BTreeSet::new(), start + 3 * GRACE);
        assert_eq!(due, [Kind::ListNode(v1::ListNode { node_id: id("a1").0, listed: true })]);
        apply(&mut fleet, &due);
        assert!(fleet.derp_map.unlisted.is_empty());
    }

    #[test]
    fn a_region_without_nodes_is_kept_for_the_grace_time_and_the_last_nodes_for_ever() {
        let mut fleet = fleet(&[("a1", 1), ("b1", 2)]);
        let mut keeper = MapKeeper::default();
        let start = Instant::now();
        let away = BTreeSet::from([id("b1")]);
        keeper.due(&fleet, &away, start);
        let due = keeper.due(&fleet, &away, start + GRACE);
        apply(&mut fleet, &due);
        assert!(fleet.derp_map.retired.contains_key(&RegionId(2)));
        assert_eq!(keeper.due(&fleet, &away, start + GRACE), []);
        let due = keeper.due(&fleet, &away, start + 2 * GRACE);
        assert_eq!(due, [Kind::DropRegion(v1::DropRegion { region_id: 2 })]);
        apply(&mut fleet, &due);
        assert!(fleet.derp_map.retired.is_empty());
        let all = BTreeSet::from([id("a1"), id("b1")]);
        keeper.due(&fleet, &all, start);
        assert_eq!(keeper.due(&fleet, &all, start + 2 * GRACE), []);
    }

    #[test]
    fn who_stands_aside_leaves_the_map_for_a_node_that_serves_and_comes_back_for_want_of_any() {
        let mut fleet = fleet(&[("a1", 1), ("a2", 1), ("b1", 2)]);
        let set = |names: &[&str]| names.iter().map(|name| id(name)).collect::<BTreeSet<_>>();
        let none = BTreeSet::new();
        assert_eq!(away(&fleet, &none, &set(&["a1", "b1"])), set(&["a1"]), "b1 is all that its region has");
        assert_eq!(away(&fleet, &none, &set(&["a1", "a2"])), none, "nobody is better than the other");
        assert_eq!(away(&fleet, &set(&["a2"]), &set(&["a1"])), set(&["a2"]), "the other one is dead");
        apply(&mut fleet, &[Kind::ListNode(v1::ListNode { node_id: id("a1").0, listed: false })]);
        assert_eq!(away(&fleet, &set(&["a2"]), &set(&["a1"])), set(&["a1", "a2"]), "an edit would help nobody");
        assert_eq!(away(&fleet, &none, &none), none);
        apply(&mut fleet, &[Kind::ListNode(v1::ListNode { node_id: id("a2").0, listed: false })]);
        assert_eq!(away(&fleet, &set(&["a2"]), &set(&["a1"])), set(&["a2"]), "its region would have no node");
    }

    #[test]
    fn a_dead_node_gets_no_grace_if_its_listener_has_another_pin_now() {
        let mut fleet = fleet(&[("a1", 1), ("a2", 1)]);
        let relay = fleet.nodes.get_mut(&id("a2")).and_then(|record| record.relay.as_mut()).expect("a relay");
        relay.cert_name = "sha256-raw:00".to_owned();
        let due = MapKeeper::default().due(&fleet, &BTreeSet::from([id("a1")]), Instant::now());
        assert_eq!(due, [Kind::ListNode(v1::ListNode { node_id: id("a1").0, listed: false })]);
    }

    #[test]
    fn the_grace_time_is_a_setting_and_an_evicted_node_needs_none() {
        let mut fleet = fleet(&[("a1", 1), ("a2", 1)]);
        fleet.derp_map.settings = Some(v1::DerpMapSettings { grace_s: 1, ..Default::default() });
        let mut keeper = MapKeeper::default();
        let start = Instant::now();
        let away = BTreeSet::from([id("a1")]);
        keeper.due(&fleet, &away, start);
        assert_eq!(keeper.due(&fleet, &away, start + SECOND).len(), 1);
        fleet.apply(Kind::EvictNode(v1::EvictNode { node_id: id("a1").0, given_up: false }), |_| false);
        assert_eq!(keeper.due(&fleet, &away, start + SECOND), []);
    }
}

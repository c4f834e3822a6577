use causeway_rpc::wire::tokens::RelayFacts;
use proptest::prelude::*;

use super::substitutes::order;
use super::*;
use crate::publish::fault::Symptom;
use crate::publish::testing::{entries, facts, fault, map, planned};

fn fleet_of(text: &str) -> Fleet {
    Fleet { map: map(text), ..Fleet::default() }
}

fn first_map(fleet: &Fleet) -> Map {
    planned(fleet, &Map::default(), Failover::On)
}

fn without_failover(fleet: &Fleet) -> Map {
    planned(fleet, &Map::default(), Failover::Impossible)
}

/// Each relay with the ID of a region, and its RTT to that.
fn measured(text: &str, rtts: &[(&str, u64, u32)]) -> Fleet {
    let mut fleet = fleet_of(text);
    for (relay, region, rtt_ms) in rtts {
        fleet.relays.entry((*relay).to_owned()).or_default().rtts_ms.insert(*region, *rtt_ms);
    }
    fleet
}

#[test]
fn each_region_lists_the_others_after_its_own_nodes() {
    for (fleet, expected) in [
        ("a", "a"),
        ("a | b | c", "a b@901 c@901 | b c@902 a@902 | c a@903 b@903"),
        ("a | b c d", "a b@901 c@901 | b c d a@902"),
        ("a | balanced@902", "a balanced@902@901 | balanced@902 a@902"),
    ] {
        let failover = first_map(&fleet_of(fleet));
        assert_eq!((entries(&failover).as_str(), failover.render().validate()), (expected, Ok(())));
        assert_eq!(without_failover(&Fleet::behind(&failover)), map(fleet));
    }
}

#[test]
fn a_retired_region_keeps_two_substitutes() {
    let failover = first_map(&fleet_of("a b | a@902"));
    assert_eq!(entries(&failover), "a b | a@902 b@902");
    assert_eq!(without_failover(&Fleet::behind(&failover)), failover);
}

#[test]
fn a_region_keeps_the_mode_that_the_operator_has_set() {
    let fleet = Fleet { fixed_regions: vec![RegionId(901), RegionId(902)], ..fleet_of("a | b a@902 | c") };
    assert_eq!(entries(&first_map(&fleet)), "a | b a@902 | c a@903 b@903");
    assert_eq!(without_failover(&fleet), fleet.map);
}

#[test]
fn the_first_three_entries_of_a_region_answer_stun() {
    for (region, expected) in [
        ("a x@901", "a a+stun1 a+stun2 x@901"),
        ("a~1 b x@901", "a~1 b a+stun1 x@901"),
        ("a b c x@901", "a b c x@901"),
        ("x@901 a~1", "x@901 a~1 a+stun1 a+stun2"),
        ("a", "a"),
        ("x@901", "x@901"),
    ] {
        let (published, fleet) = (map(region), Fleet { fixed_regions: vec![RegionId(901)], ..fleet_of(region) });
        let nodes = &planned(&fleet, &published, Failover::On).render().regions[&RegionId(901)].nodes;
        assert_eq!(nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(" "), expected);
        assert!(nodes.iter().all(|node| node.stun_only == node.name.contains('+')));
    }
}

#[test]
fn a_substitute_overtakes_another_only_if_it_is_clearly_nearer() {
    for (written, rtts, expected) in [
        ("", &[("b", 901, 230), ("c", 901, 90)][..], "a c@901 b@901"),
        ("", &[("b", 901, 100), ("c", 901, 90)], "a b@901 c@901"),
        ("a c@901 b@901", &[("b", 901, 90), ("c", 901, 100)], "a c@901 b@901"),
        ("a c@901~1 b@901", &[("b", 901, 1), ("c", 901, 20)], "a c@901~1 b@901"),
        ("a c@901 b@901", &[("b", 901, 90), ("c", 901, 160)], "a b@901 c@901"),
        // A measurement is missing.
        ("a c@901 b@901", &[("b", 901, 5)], "a c@901 b@901"),
        ("a c@901 b@901", &[], "a c@901 b@901"),
        // The first measurement of a restarted node is slow.
        ("a c@901 b@901", &[("b", 901, 160), ("c", 901, 400), ("a", 903, 90)], "a c@901 b@901"),
        // Its budget is spent.
        ("a c@901 b@901", &[("b", 901, 160), ("c", 901, u32::MAX), ("a", 903, 90)], "a b@901 c@901"),
    ] {
        let ordered = entries(&planned(&measured("a | b | c", rtts), &map(written), Failover::On));
        assert_eq!(ordered.split(" | ").next(), Some(expected), "{written}; {rtts:?}");
    }
}

#[test]
fn only_a_new_relay_is_worth_waiting_for() {
    let mut fleet = measured("a | b | c", &[("a", 903, 1), ("b", 903, 1), ("c", 901, 1)]);
    assert!(fleet.lacks_new_rtt(&map("a | b")));
    assert!(!fleet.lacks_new_rtt(&map("a | b | c")));
    fleet.relays.insert("c".to_owned(), RelayFacts { rtts_ms: [(901, 1), (902, 1)].into(), ..RelayFacts::default() });
    assert!(!fleet.lacks_new_rtt(&map("a | b")));
}

proptest! {
    #[test]
    fn jitter_and_lost_measurements_keep_an_order_that_was_sorted(
        links in prop::collection::vec((0..400_u32, 0..=20_u32, any::<bool>()), 1..8),
    ) {
        let nodes = map(&(0..links.len()).map(|at| format!("{at} ")).collect::<String>());
        let link = |node: &Entry| links[node.relay.parse::<usize>().expect("a number")];
        let mut sorted = nodes.entries_of(RegionId(901)).to_vec();
        sorted.sort_by_key(|node| link(node).0);
        let noisy = |node: &Entry| link(node).2.then(|| link(node).0 + link(node).1);
        prop_assert_eq!(order(nodes.entries_of(RegionId(901)).to_vec(), &sorted, noisy), sorted);
    }
}

/// A fleet whose relays have addresses, and names that lead there.
fn named(text: &str) -> Fleet {
    let mut map = map(text);
    map.regions.values_mut().flat_map(|region| &mut region.entries).for_each(|entry| entry.node.ipv4 = "192.0.2.1".to_owned());
    Fleet { named: map.own_entries().map(|entry| entry.relay.clone()).collect(), map, ..Fleet::default() }
}

#[test]
fn a_verified_name_comes_last_and_stays() {
    let fleet = named("a | b");
    let first = planned(&fleet, &Map::default(), Failover::On);
    assert_eq!(entries(&first), "a b@901 a@name | b a@902 b@name");
    let last = &first.entries().last().expect("an entry").node;
    assert_eq!((&*last.ipv4, last.stun_port(), Map::parse(&first.render())), ("", None, first.clone()));
    let unverified = Fleet { named: Vec::new(), ..fleet.clone() };
    assert_eq!(entries(&planned(&unverified, &Map::default(), Failover::On)), "a b@901 | b a@902");
    assert_eq!(planned(&unverified, &first, Failover::On), first);
    assert_eq!(entries(&planned(&fleet, &first, Failover::Impossible)), "a | b");

    let single = planned(&named("a"), &Map::default(), Failover::On);
    assert_eq!(Vec::from_iter(single.entries().map(Entry::name)), ["a", "a+stun1", "a+stun2", "a@name"]);
    assert_eq!(planned(&Fleet::behind(&single), &single, Failover::On), single);
}

#[test]
fn a_name_does_not_count_as_a_working_relay() {
    let fleet = named("a | b");
    let mut published = planned(&fleet, &Map::default(), Failover::On);
    for symptom in [Symptom::Failing, Symptom::Refusing] {
        let server = fleet.map.entries().find_map(Entry::server).expect("a relay");
        let faults = [Fault { server, ..fault("a", symptom) }];
        published = plan(&Facts { delivery: Delivery::Prompt(&faults), ..facts(&fleet, &published, Failover::On) }).map;
        assert_eq!(entries(&published), "b@901 a~1 a@name | b a@902 b@name");
    }
}

#[test]
fn a_managed_headscale_with_substitutes_gets_names_with_the_next_relay() {
    let age = std::time::Duration::ZERO;
    let public =
        Some(public::Facts { source: public::Source::Off, dropped: &[], alias_age: age, copy_age: age, is_attended: false });
    for (before, now, expected) in
        [("a", "a", "a a@name"), ("a | b", "a | b", "a b@901 | b a@902"), ("a", "a | b", "a b@901 a@name | b a@902 b@name")]
    {
        let published = planned(&Fleet { named: Vec::new(), ..named(before) }, &Map::default(), Failover::On);
        assert_eq!(entries(&plan(&Facts { public, ..facts(&named(now), &published, Failover::On) }).map), expected);
    }
}

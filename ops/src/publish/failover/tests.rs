use causeway_rpc::wire::tokens::RelayFacts;
use proptest::prelude::*;

use super::*;
use crate::publish::testing::{entries, map};

fn fetched(text: &str) -> Fetched {
    Fetched { map: map(text), ..Fetched::default() }
}

fn first_map(fetched: &Fetched) -> DerpMap {
    add_substitutes(fetched, &DerpMap::default())
}

/// Each relay with the ID of a region, and its RTT to that.
fn measured(text: &str, rtts: &[(&str, u64, u32)]) -> Fetched {
    let mut fetched = fetched(text);
    for (relay, region, rtt_ms) in rtts {
        fetched.relays.entry((*relay).to_owned()).or_default().rtts_ms.insert(*region, *rtt_ms);
    }
    fetched
}

#[test]
fn each_region_lists_the_others_after_its_own_nodes() {
    for (fleet, expected) in [
        ("a", "a"),
        ("a | b | c", "a b@901 c@901 | b c@902 a@902 | c a@903 b@903"),
        ("a | b c d", "a b@901 c@901 | b c d a@902"),
        ("a | balanced@902", "a balanced@902@901 | balanced@902 a@902"),
    ] {
        let mut failover = first_map(&fetched(fleet));
        stun::add_copies(&mut failover);
        assert_eq!((entries(&failover).as_str(), failover.validate()), (expected, Ok(())));
        assert_eq!(remove_substitutes(&recover(&failover)), map(fleet));
    }
}

#[test]
fn a_retired_region_keeps_two_substitutes() {
    let failover = first_map(&fetched("a b | a@902"));
    assert_eq!(entries(&failover), "a b | a@902 b@902");
    assert_eq!(remove_substitutes(&recover(&failover)), failover);
}

#[test]
fn a_region_keeps_the_mode_that_the_operator_has_set() {
    let fetched = Fetched { fixed_regions: vec![RegionId(901), RegionId(902)], ..fetched("a | b a@902 | c") };
    assert_eq!(entries(&first_map(&fetched)), "a | b a@902 | c a@903 b@903");
    assert_eq!(remove_substitutes(&fetched), fetched.map);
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
        let mut map = map(region);
        stun::add_copies(&mut map);
        let nodes = entries_of(&map, RegionId(901));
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
        ("a c@901~1 b@901", &[("b", 901, 1), ("c", 901, 20)], "a c@901 b@901"),
        ("a c@901 b@901", &[("b", 901, 90), ("c", 901, 160)], "a b@901 c@901"),
        // A measurement is missing.
        ("a c@901 b@901", &[("b", 901, 5)], "a c@901 b@901"),
        ("a c@901 b@901", &[], "a c@901 b@901"),
        // The first measurement of a restarted node is slow.
        ("a c@901 b@901", &[("b", 901, 160), ("c", 901, 400), ("a", 903, 90)], "a c@901 b@901"),
        // Its budget is spent.
        ("a c@901 b@901", &[("b", 901, 160), ("c", 901, u32::MAX), ("a", 903, 90)], "a b@901 c@901"),
    ] {
        let ordered = entries(&add_substitutes(&measured("a | b | c", rtts), &map(written)));
        assert_eq!(ordered.split(" | ").next(), Some(expected), "{written}; {rtts:?}");
    }
}

#[test]
fn only_a_new_relay_is_worth_waiting_for() {
    let mut fetched = measured("a | b | c", &[("a", 903, 1), ("b", 903, 1), ("c", 901, 1)]);
    assert!(fetched.lacks_new_rtt(&map("a | b")));
    assert!(!fetched.lacks_new_rtt(&map("a | b | c")));
    fetched.relays.insert("c".to_owned(), RelayFacts { rtts_ms: [(901, 1), (902, 1)].into(), ..RelayFacts::default() });
    assert!(!fetched.lacks_new_rtt(&map("a | b")));
}

proptest! {
    #[test]
    fn jitter_and_lost_measurements_keep_an_order_that_was_sorted(
        links in prop::collection::vec((0..400_u32, 0..=20_u32, any::<bool>()), 1..8),
    ) {
        let nodes = map(&(0..links.len()).map(|at| format!("{at} ")).collect::<String>());
        let link = |node: &Node| links[node.name.parse::<usize>().expect("a number")];
        let mut sorted = entries_of(&nodes, RegionId(901)).to_vec();
        sorted.sort_by_key(|node| link(node).0);
        let noisy = |node: &Node| link(node).2.then(|| link(node).0 + link(node).1);
        prop_assert_eq!(distance::nearest_first(entries_of(&nodes, RegionId(901)).to_vec(), &sorted, noisy), sorted);
    }
}

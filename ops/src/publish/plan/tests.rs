//! From the probes and the fleet's answers to the published map, without I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_rpc::v1::RelayEndpoint;
use causeway_rpc::wire::tokens::{NetworkClients, RelayFacts};
use proptest::prelude::*;

use super::*;
use crate::publish::fault::Symptom::{self, Failing, Refusing, Silent};
use crate::publish::own_port::add_own_ports;
use crate::publish::silence::{History, Round};
use crate::publish::testing::{entries, facts, map};

const THREE: &str = "a b@901 c@901 | b c@902 a@902 | c a@903 b@903";

struct Link {
    published: Map,
    public: Option<public::Facts<'static>>,
    members: Map,
    fleet: Fleet,
    has_quorum: bool,
    symptoms: BTreeMap<String, Symptom>,
    histories: BTreeMap<String, History>,
}

impl Link {
    /// No relay has clients.
    fn new(fleet: &str) -> Self {
        let mut link = Self {
            published: Map::default(),
            public: None,
            members: map(fleet),
            fleet: Fleet { map: map(fleet), ..Fleet::default() },
            has_quorum: true,
            symptoms: BTreeMap::new(),
            histories: BTreeMap::new(),
        };
        map(fleet).entries().for_each(|node| link.set_clients(&node.relay, ""));
        link.settle();
        link
    }

    /// `clients` has each one's `Ideal-Node`, or `own`.
    fn set_clients(&mut self, relay: &str, clients: &str) {
        let ideal_nodes = clients.split_whitespace().filter(|name| *name != "own").map(str::to_owned).collect();
        let clients = vec![NetworkClients { network: 0, as_first_entry: clients.contains("own"), ideal_nodes }];
        self.fleet.relays.insert(relay.to_owned(), RelayFacts { clients, ..RelayFacts::default() });
    }

    /// Probes and publishes five times, and returns how often the map has changed.
    fn settle(&mut self) -> usize {
        let mut changes = 0;
        for _ in 0..5 {
            let has_answer = self.members.entries().any(|node| !self.symptoms.contains_key(&node.relay));
            let round = Round { fleet: &self.fleet, is_fresh: self.has_quorum, published: &self.published, has_answer };
            let mut faults = Vec::new();
            for entry in self.members.entries() {
                let reply = self.symptoms.get(&entry.relay).map_or(Ok(()), |symptom| Err(*symptom));
                faults
                    .extend(self.histories.entry(entry.relay.clone()).or_insert_with(History::new).record(entry, reply, &round));
            }
            let planned = plan(&Facts {
                delivery: Delivery::Prompt(&faults),
                public: self.public,
                ..facts(&self.fleet, &self.published, Failover::On)
            })
            .map;
            assert_eq!(planned.render().validate(), Ok(()));
            assert!(planned.regions.values().all(|region| !region.entries[0].node.stun_only));
            changes += usize::from(planned != self.published);
            self.published = planned;
        }
        changes
    }

    fn set(&mut self, relay: &str, symptom: Option<Symptom>) -> usize {
        self.symptoms.remove(relay);
        self.symptoms.extend(symptom.map(|symptom| (relay.to_owned(), symptom)));
        self.settle()
    }

    fn restart(&mut self) -> usize {
        self.histories.clear();
        self.settle()
    }

    /// The fleet's own map becomes `listed`.
    fn list(&mut self, listed: &str) -> usize {
        self.fleet.map = map(listed);
        self.fleet.map.regions.retain(|_, region| !region.entries.is_empty());
        self.fleet.map.regions.values_mut().for_each(|region| region.labels.no_measure_no_home = region.is_retired());
        self.settle()
    }

    fn entries(&self) -> String {
        entries(&self.published)
    }
}

#[test]
fn a_fault_changes_only_the_regions_whose_clients_it_affects() {
    for (clients, symptom, during, after) in [
        ("", Silent, THREE, THREE),
        ("own", Refusing, THREE, THREE),
        ("own", Silent, "a~1 b@901 c@901 | b c@902 a@902 | c a@903 b@903", ""),
        ("c", Silent, "a b@901 c@901 | b c@902 a@902 | c a@903~1 b@903", ""),
        ("", Failing, "b@901 c@901 a~1 | b c@902 a@902 | c a@903 b@903", "a~1 b@901 c@901 | b c@902 a@902 | c a@903 b@903"),
        (
            "own c",
            Failing,
            "b@901 c@901 a~1 | b c@902 a@902 | c b@903 a@903~1",
            "a~1 b@901 c@901 | b c@902 a@902 | c b@903 a@903~1",
        ),
    ] {
        let mut link = Link::new("a | b | c");
        link.set_clients("a", clients);
        assert_eq!((link.set("a", Some(symptom)), link.entries().as_str()), (usize::from(during != THREE), during));
        assert_eq!(link.restart(), 0);
        link.set("a", None);
        assert_eq!(link.entries(), if after.is_empty() { during } else { after }, "{clients}; {symptom:?}");
    }
}

#[test]
fn a_second_outage_renames_again_only_if_there_were_clients_again() {
    let mut link = Link::new("a | b");
    for (clients, name) in [("own", "a~1"), ("", "a~1"), ("own", "a~2")] {
        link.set_clients("a", clients);
        link.set("a", Some(Silent));
        assert_eq!((link.set("a", None), link.restart()), (0, 0));
        assert_eq!(link.entries(), format!("{name} b@901 | b a@902"));
    }
}

#[test]
fn without_a_quorum_the_last_answer_counts_and_a_serving_node_may_have_new_clients() {
    for (was_serving, clients, expected) in
        [(false, "", "a b@901 | b a@902"), (true, "", "a~1 b@901 | b a@902"), (true, "b", "a~1 b@901 | b a@902~1")]
    {
        let mut link = Link::new("a | b");
        link.set_clients("a", clients);
        link.fleet.heard.extend(was_serving.then(|| "a".to_owned()));
        link.has_quorum = false;
        link.set("a", Some(Silent));
        assert_eq!(link.entries(), expected);
    }
}

#[test]
fn nothing_changes_if_only_the_link_cannot_reach_a_node() {
    let mut link = Link::new("a | b | c");
    link.set_clients("a", "own");
    link.fleet.heard.push("a".to_owned());
    assert_eq!((link.set("a", Some(Silent)), link.restart(), link.set("a", None)), (0, 0, 0));
}

#[test]
fn a_failing_substitute_moves_once_clients_would_reach_it() {
    let mut link = Link::new("a | b | c");
    link.set("b", Some(Failing));
    assert_eq!(link.entries(), "a b@901 c@901 | c@902 a@902 b~1 | c a@903 b@903");
    link.set("a", Some(Refusing));
    assert_eq!(link.entries(), "a c@901 b@901~1 | c@902 a@902 b~1 | c a@903 b@903");
    assert_eq!((link.set("a", None), link.set("b", Some(Silent))), (0, 0));
}

#[test]
fn a_member_stays_in_the_map_until_it_is_removed() {
    let mut link = Link::new("a | b | c");
    link.set("c", Some(Silent));
    assert_eq!([link.list("a | b | a@903 b@903"), link.list("a | b"), link.restart()], [0; 3]);
    assert_eq!([link.set("c", None), link.list("a | b | c"), link.set("c", Some(Silent)), link.list("a | b")], [0; 4]);

    link.members = map("a | b");
    link.fleet.relays.remove("c");
    assert_eq!((link.settle(), link.entries().as_str()), (1, "a b@901 | b a@902 | a@903 b@903"));
    assert!(link.published.regions[&RegionId(903)].labels.no_measure_no_home);
}

#[test]
fn a_retired_region_leaves_with_another_change_if_no_client_can_be_using_it() {
    for (clients_of_a, stays) in [("own", true), ("", false)] {
        let mut link = Link::new("a | b");
        link.set_clients("a", clients_of_a);
        link.fleet.relays.remove("b");
        assert_eq!((link.list("a | a@902"), link.list("a")), (1, 0));
        link.list("a c");
        assert_eq!(link.entries(), if stays { "a c | a@902 c@902" } else { "a c" });
    }
}

#[test]
fn a_node_that_stays_silent_moves_behind_its_neighbour() {
    let mut link = Link::new("a b | c");
    assert_eq!((link.set("a", Some(Silent)), link.list("b | c")), (0, 1));
    assert_eq!(link.entries(), "b c@901 a~1 | c a@902 b@902");
    link.set("a", None);
    assert_eq!((link.list("a b | c"), link.entries().as_str()), (0, "a~1 b c@901 | c a@902 b@902"));
}

#[test]
fn a_node_that_release_0_4_0_has_moved_stays_last_until_it_answers() {
    let mut link = Link::new("a | b");
    link.published = map("b@901 a~silent | b a@902~silent");
    link.symptoms.insert("a".to_owned(), Silent);
    assert_eq!((link.restart(), link.entries().as_str()), (1, "b@901 a | b a@902"));
    assert_eq!((link.set("a", None), link.entries().as_str()), (1, "a b@901 | b a@902"));
}

#[test]
fn the_node_on_the_links_server_comes_last_and_stays_there_while_it_is_down() {
    for (fleet, expected) in [("a b | c", "b a c@901 | c b@902 a@902"), ("a b c", "b c a"), ("a | b", "a b@901 | b a@902")] {
        let mut link = Link::new(fleet);
        link.fleet.beside_link.push("a".to_owned());
        link.published = Map::default();
        assert_eq!((link.settle(), link.entries().as_str()), (1, expected));
        link.fleet.beside_link.clear();
        assert_eq!([link.set("a", Some(Silent)), link.restart(), link.set("a", None)], [0; 3]);
        link.fleet = Fleet::behind(&link.published);
        assert_eq!(link.restart(), 0);
    }
}

#[test]
fn a_node_that_fails_while_all_substitutes_are_down_gets_its_place_back() {
    let mut link = Link::new("a b | c");
    link.set("c", Some(Refusing));
    assert_eq!((link.set("a", Some(Failing)), link.entries().as_str()), (1, "b c@901 a~1 | c b@902 a@902~1"));
    link.set("c", None);
    link.set("a", None);
    assert!(link.entries().starts_with("a~1 b c@901 |"), "{}", link.entries());
}

#[test]
fn a_link_that_moves_to_another_node_swaps_them() {
    let mut link = Link::new("a b");
    for (beside, expected) in [("a", "b a"), ("b", "a b")] {
        link.fleet.beside_link = vec![beside.to_owned()];
        assert_eq!((link.settle(), link.entries().as_str()), (1, expected));
    }
}

const FLEET: &str = "a b | c | d | e";
const RELAYS: [&str; 5] = ["a", "b", "c", "d", "e"];

fn events() -> impl Strategy<Value = Vec<(&'static str, Option<Symptom>, &'static str)>> {
    let symptom = prop::sample::select(vec![None, None, Some(Refusing), Some(Silent), Some(Failing)]);
    let clients = prop::sample::select(vec!["", "own", "a", "own c d"]);
    prop::collection::vec((prop::sample::select(RELAYS.to_vec()), symptom, clients), 1..10)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn clients_always_reach_a_working_entry_after_few_changes(events in events()) {
        let mut link = Link::new(FLEET);
        let sizes = |map: &Map| map.regions.values().map(|region| region.entries.len()).collect::<Vec<_>>();
        for (relay, symptom, clients) in events {
            let before = link.published.clone();
            link.set_clients(relay, clients);
            // A node that starts to answer also ends the wait for the faults of all others.
            prop_assert!(link.set(relay, symptom) <= 2);
            prop_assert_eq!(link.settle(), 0);
            prop_assert_eq!(sizes(&link.published), sizes(&before));
            for region in link.published.regions.values() {
                let relays = region.entries.iter().filter(|entry| !entry.is_copy()).map(|node| link.symptoms.get(&node.relay));
                let accepting: Vec<_> = relays.filter(|symptom| matches!(symptom, None | Some(Failing))).collect();
                prop_assert!(!accepting.contains(&None) || accepting[0].is_none(), "{}", link.entries());
            }
        }
    }

    #[test]
    fn one_outage_leaves_other_regions_alone_and_a_restarted_link_changes_nothing(events in events()) {
        let mut link = Link::new(FLEET);
        for (relay, symptom, clients) in events {
            let before = link.published.clone();
            link.set_clients(relay, clients);
            prop_assert!(link.set(relay, symptom) <= 1);
            for (id, region) in &before.regions {
                let is_own = link.members.entries_of(*id).iter().any(|node| node.relay == relay);
                let is_named = clients.split(' ').any(|name| name == link.members.entries_of(*id)[0].relay);
                prop_assert!(is_own || is_named || link.published.regions[id] == *region, "{}", link.entries());
            }
            prop_assert_eq!(link.restart(), 0);
            prop_assert!(link.set(relay, None) <= usize::from(symptom == Some(Failing)));
        }
        link.fleet = Fleet::behind(&link.published);
        prop_assert_eq!(link.restart(), 0);
    }
}

#[tokio::test]
async fn an_alias_that_lists_an_own_port_lists_its_proxy_too() {
    let mut link = Link::new("a | b");
    let (alias_age, copy_age) = (Duration::ZERO, Duration::ZERO);
    link.public =
        Some(public::Facts { source: public::Source::Off, dropped: &[RegionId(1)], alias_age, copy_age, is_attended: false });
    let cert_name = format!("sha256-raw:{}", "0".repeat(64));
    let own_port = RelayEndpoint { host_name: "a.example".to_owned(), derp_port: 8443, cert_name, ..RelayEndpoint::default() };
    link.fleet.relays.get_mut("a").expect("its facts").second_entry = Some(own_port);
    add_own_ports(&mut link.fleet, &Map::default(), None).await;
    assert_eq!(link.settle(), 1);
    assert_eq!(entries(&link.published), "a@1 b@1 a@1@proxy | a b@901 a@proxy | b a@902 a@902@proxy");
}

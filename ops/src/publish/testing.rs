//! A notation for maps in tests: `a b | c` has the entries `a` and `b` in region 901, and `c` in 902.

use causeway_proto::derpmap::{self, DerpMap, Node};
use causeway_proto::id::RegionId;

use super::fault::{Fault, Symptom};
use super::fleet::Fleet;
use super::map::{Entry, Map, Region};
use super::plan::{Delivery, Facts, Failover, plan};

pub(super) fn map(text: &str) -> Map {
    let mut map = DerpMap::default();
    for (region_id, names) in (901..).map(RegionId).zip(text.split('|')) {
        let entry = |name: &str| {
            let host_name = format!("{}.example", name.split(['@', '~', '+']).next().unwrap_or(name));
            let stun_port = if name.contains('@') { -1 } else { 0 };
            Node { name: name.to_owned(), region_id, host_name, stun_port, stun_only: name.contains('+'), ..Node::default() }
        };
        let nodes = names.split_whitespace().map(entry).collect();
        let region = derpmap::Region { region_id, region_code: format!("r{region_id}"), nodes, ..derpmap::Region::default() };
        map.regions.insert(region_id, region);
    }
    Map::parse(&map)
}

/// Formats `map` in the test notation, without the entries that serve only STUN.
pub(super) fn entries(map: &Map) -> String {
    let names = |region: &Region| {
        let relays = region.entries.iter().filter(|entry| !entry.node.stun_only);
        relays.map(|entry| entry.render().name).collect::<Vec<_>>().join(" ")
    };
    map.regions.values().map(names).collect::<Vec<_>>().join(" | ")
}

/// The facts of a tailnet without faults and other regions.
pub(super) const fn facts<'a>(fleet: &'a Fleet, published: &'a Map, failover: Failover) -> Facts<'a> {
    Facts { fleet, published, failover, delivery: Delivery::Prompt(&[]), others: &[], public: None }
}

pub(super) fn planned(fleet: &Fleet, published: &Map, failover: Failover) -> Map {
    plan(&facts(fleet, published, failover)).map
}

/// The first outage of a relay without clients.
pub(super) fn fault(name: &str, symptom: Symptom) -> Fault {
    let server = map(name).entries().find_map(Entry::server).expect("a relay");
    Fault { name: name.to_owned(), server, symptom, is_unlisted: false, regions: [].into(), number: 1 }
}

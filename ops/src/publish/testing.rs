//! A notation for maps in tests: `a b | c` has the entries `a` and `b` in region 901, and `c` in 902.

use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;

use super::failover::faults::{Fault, Symptom};
use super::failover::stun;
use super::verify::{nodes, server};

pub(super) fn map(text: &str) -> DerpMap {
    let mut map = DerpMap::default();
    for (region_id, names) in (901..).map(RegionId).zip(text.split('|')) {
        let entry = |name: &str| {
            let host_name = format!("{}.example", name.split(['@', '~']).next().unwrap_or(name));
            let stun_port = if name.contains('@') { -1 } else { 0 };
            Node { name: name.to_owned(), region_id, host_name, stun_port, ..Node::default() }
        };
        let nodes = names.split_whitespace().map(entry).collect();
        map.regions.insert(region_id, Region { region_id, region_code: format!("r{region_id}"), nodes, ..Region::default() });
    }
    map
}

/// Leaves out STUN copies.
pub(super) fn entries(map: &DerpMap) -> String {
    let names = |region: &Region| {
        region.nodes.iter().filter(|node| !stun::is_copy(node)).map(|node| node.name.as_str()).collect::<Vec<_>>().join(" ")
    };
    map.regions.values().map(names).collect::<Vec<_>>().join(" | ")
}

/// The first outage of a relay without clients.
pub(super) fn fault(name: &str, symptom: Symptom) -> Fault {
    let server = nodes(&map(name)).find_map(server).expect("a relay");
    Fault { name: name.to_owned(), server, symptom, is_unlisted: false, regions: [].into(), number: 1 }
}

//! A notation for maps in tests: `a b | c` has the entries `a` and `b` in region 901, and `c` in 902.

use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;

pub(super) fn map(text: &str) -> DerpMap {
    let mut map = DerpMap::default();
    for (region_id, names) in (901..).map(RegionId).zip(text.split('|')) {
        let entry = |name: &str| {
            let host_name = format!("{}.example", name.split('@').next().unwrap_or(name));
            Node { name: name.to_owned(), region_id, host_name, ..Node::default() }
        };
        let nodes = names.split_whitespace().map(entry).collect();
        map.regions.insert(region_id, Region { region_id, region_code: format!("r{region_id}"), nodes, ..Region::default() });
    }
    map
}

pub(super) fn entries(map: &DerpMap) -> String {
    let names = |region: &Region| region.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(" ");
    map.regions.values().map(names).collect::<Vec<_>>().join(" | ")
}

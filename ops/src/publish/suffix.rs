//! A published entry may be named `NAME~SUFFIX`, so that clients or the debug page see it as changed. The fleet knows only `NAME`.

use causeway_proto::derpmap::cross_listing::SUFFIX_SEPARATOR;
use causeway_proto::derpmap::{DerpMap, Node};

pub(super) fn add_suffix(entry: &mut Node, suffix: &str) {
    entry.name = format!("{}{SUFFIX_SEPARATOR}{suffix}", entry.name);
}

#[cfg(any(target_os = "linux", test))]
pub(super) fn has_suffix(entry: &Node, wanted: &str) -> bool {
    entry.name.rsplit_once(SUFFIX_SEPARATOR).is_some_and(|(_, suffix)| suffix == wanted)
}

pub(super) fn without_suffix(entry: &Node) -> Node {
    let name = entry.name.rsplit_once(SUFFIX_SEPARATOR).map_or(entry.name.as_str(), |(name, _)| name);
    Node { name: name.to_owned(), ..entry.clone() }
}

pub(super) fn without_suffixes(map: &DerpMap) -> DerpMap {
    let mut map = map.clone();
    for entry in map.regions.values_mut().flat_map(|region| &mut region.nodes) {
        *entry = without_suffix(entry);
    }
    map
}

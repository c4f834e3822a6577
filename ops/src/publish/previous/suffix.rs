//! A published entry may be named `NAME~SUFFIX`, so that clients or the debug page see it as changed. The fleet knows only `NAME`.

use causeway_proto::derpmap::cross_listing::SUFFIX_SEPARATOR;
use causeway_proto::derpmap::entry_name::EntryName;
use causeway_proto::derpmap::{DerpMap, Node};

pub(crate) fn add_suffix(entry: &mut Node, suffix: &str) {
    entry.name = format!("{}{SUFFIX_SEPARATOR}{suffix}", entry.name);
}

/// The `N` of an entry that a fault has renamed to `NAME~N`, and otherwise 0.
pub(crate) fn rename_number(entry: &Node) -> u32 {
    entry.name.rsplit_once(SUFFIX_SEPARATOR).and_then(|(_, suffix)| suffix.parse().ok()).unwrap_or(0)
}

pub(crate) fn base_name(entry: &Node) -> &str {
    entry.name.rsplit_once(SUFFIX_SEPARATOR).map_or(&entry.name, |(name, _)| name)
}

/// The name by which the fleet knows the entry's relay: `a` for `a@902~1`.
pub(crate) fn relay_name(entry: &Node) -> &str {
    EntryName::parse(base_name(entry)).relay
}

pub(crate) fn without_suffix(entry: &Node) -> Node {
    Node { name: base_name(entry).to_owned(), ..entry.clone() }
}

pub(crate) fn without_suffixes(map: &DerpMap) -> DerpMap {
    let mut map = map.clone();
    for entry in map.regions.values_mut().flat_map(|region| &mut region.nodes) {
        *entry = without_suffix(entry);
    }
    map
}

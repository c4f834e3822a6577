//! STUN-only copies of a region's own entries.
//!
//! A client measures a region with one STUN request to each of its first three entries, and substitutes answer none. Without
//! copies, one lost packet would hide the region.

use causeway_proto::derpmap::{DerpMap, Node};

use super::is_cross_listed;
use crate::publish::previous::suffix::base_name;

const TRIES: usize = 3;
/// A copy is named `NAME+stunN`.
const MARK: &str = "+stun";

pub(crate) fn is_copy(entry: &Node) -> bool {
    entry.stun_only && entry.name.contains(MARK)
}

/// The copies follow their entry wherever it is, so a region keeps its size. Headscale's shuffle depends on that.
pub(crate) fn add_copies(map: &mut DerpMap) {
    let has_stun = |node: &Node| node.stun_port().is_some();
    for region in map.regions.values_mut().filter(|region| is_cross_listed(region)) {
        let Some(first) = region.nodes.iter().position(has_stun) else { continue };
        let missing = TRIES.saturating_sub(region.nodes.iter().filter(|node| has_stun(node)).count());
        let end = first + region.nodes[first..].iter().take_while(|node| has_stun(node)).count();
        let original = region.nodes[first].clone();
        let copy = |number| Node {
            name: format!("{}{MARK}{number}", base_name(&original)),
            stun_only: true,
            cert_name: String::new(),
            can_port80: false,
            ..original.clone()
        };
        region.nodes.splice(end..end, (1..=missing).map(copy));
    }
}

//! Headscale's shuffle of each region's entries. It is the same at every start, while the regions keep their sizes.

use std::collections::BTreeMap;

use causeway_proto::derpmap::{DerpMap, Node};
use serde::{Deserialize, Serialize};

use crate::publish::headscale::debug_page::visible;

/// By region ID, the position at which each entry of the file is served.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Shuffle(BTreeMap<u64, Vec<usize>>);

impl Shuffle {
    /// `None` unless the regions of `file` are served with exactly its entries.
    pub(super) fn between(file: &DerpMap, served: &DerpMap) -> Option<Self> {
        let mut regions = BTreeMap::new();
        for (id, region) in &file.regions {
            if served.regions.get(id)?.nodes.len() != region.nodes.len() {
                return None;
            }
            regions.insert(id.0, region.nodes.iter().map(|node| position(node, served)).collect::<Option<_>>()?);
        }
        Some(Self(regions))
    }

    /// The file that is served as `wanted`. A region of another size stays as it is.
    pub(super) fn cancel(&self, wanted: &DerpMap) -> DerpMap {
        let mut file = wanted.clone();
        for (id, region) in &mut file.regions {
            let Some(positions) = self.0.get(&id.0) else { continue };
            if positions.len() == region.nodes.len() && (0..positions.len()).all(|at| positions.contains(&at)) {
                region.nodes = positions.iter().map(|at| region.nodes[*at].clone()).collect();
            }
        }
        file
    }
}

/// The entries of `map` that are in `served`.
pub(super) fn served_part(map: &DerpMap, served: &DerpMap) -> DerpMap {
    let mut part = map.clone();
    part.regions.retain(|id, _| served.regions.contains_key(id));
    for region in part.regions.values_mut() {
        region.nodes.retain(|node| position(node, served).is_some());
    }
    part
}

fn position(node: &Node, served: &DerpMap) -> Option<usize> {
    let shown = visible(node);
    served.regions.get(&node.region_id)?.nodes.iter().position(|entry| *entry == shown)
}

#[cfg(test)]
mod tests {
    use causeway_proto::derpmap::Region;
    use causeway_proto::id::RegionId;
    use proptest::prelude::*;

    use super::*;

    const ID: RegionId = RegionId(901);

    fn map(names: &[usize]) -> DerpMap {
        let nodes = names.iter().map(|name| Node { name: name.to_string(), region_id: ID, ..Node::default() }).collect();
        DerpMap { regions: [(ID, Region { nodes, ..Region::default() })].into(), ..DerpMap::default() }
    }

    fn order() -> impl Strategy<Value = Vec<usize>> {
        Just(vec![0, 1, 2, 3, 4]).prop_shuffle()
    }

    proptest! {
        #[test]
        fn one_observation_yields_any_order(permutation in order(), first in order(), wanted in order()) {
            let serve = |file: &DerpMap| {
                let names = permutation.iter().map(|at| file.regions[&ID].nodes[*at].name.parse().expect("a number"));
                map(&names.collect::<Vec<_>>())
            };
            let shuffle = Shuffle::between(&map(&first), &serve(&map(&first))).expect("the same entries");
            prop_assert_eq!(serve(&shuffle.cancel(&map(&wanted))), map(&wanted));
            prop_assert_eq!(shuffle.cancel(&map(&wanted[1..])), map(&wanted[1..]));
        }
    }
}

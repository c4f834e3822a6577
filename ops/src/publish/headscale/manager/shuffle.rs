//! Learns and compensates for Headscale's shuffle of each region's entries. The shuffle is the same at every start, as long as
//! the regions keep their sizes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::publish::map::{Entry, Map};

/// By region ID, the position at which each entry of the file is served.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Shuffle(BTreeMap<u64, Vec<usize>>);

impl Shuffle {
    /// Derives the shuffle from the `file` and the `served` map. `None` unless the regions of `file` are served with exactly its
    /// entries.
    pub(super) fn between(file: &Map, served: &Map) -> Option<Self> {
        let mut regions = BTreeMap::new();
        for (id, region) in &file.regions {
            if served.regions.get(id)?.entries.len() != region.entries.len() {
                return None;
            }
            regions.insert(id.0, region.entries.iter().map(|entry| position(entry, served)).collect::<Option<_>>()?);
        }
        Some(Self(regions))
    }

    /// Reorders `wanted` so that Headscale's shuffle restores the wanted order. A region whose size has changed stays as it is.
    pub(super) fn cancel(&self, wanted: &Map) -> Map {
        let mut file = wanted.clone();
        for (id, region) in &mut file.regions {
            let Some(positions) = self.0.get(&id.0) else { continue };
            if positions.len() == region.entries.len() && (0..positions.len()).all(|at| positions.contains(&at)) {
                region.entries = positions.iter().map(|at| region.entries[*at].clone()).collect();
            }
        }
        file
    }
}

/// The entries of `map` that are in `served`.
pub(super) fn served_part(map: &Map, served: &Map) -> Map {
    let mut part = map.clone();
    part.regions.retain(|id, _| served.regions.contains_key(id));
    for region in part.regions.values_mut() {
        region.entries.retain(|entry| position(entry, served).is_some());
    }
    part
}

fn position(entry: &Entry, served: &Map) -> Option<usize> {
    let shown = entry.visible();
    served.entries_of(entry.node.region_id).iter().position(|other| *other == shown)
}

#[cfg(test)]
mod tests {
    use causeway_proto::id::RegionId;
    use proptest::prelude::*;

    use super::*;
    use crate::publish::testing;

    const ID: RegionId = RegionId(901);

    fn map(names: &[usize]) -> Map {
        testing::map(&names.iter().map(usize::to_string).collect::<Vec<_>>().join(" "))
    }

    fn order() -> impl Strategy<Value = Vec<usize>> {
        Just(vec![0, 1, 2, 3, 4]).prop_shuffle()
    }

    proptest! {
        #[test]
        fn one_observation_yields_any_order(permutation in order(), first in order(), wanted in order()) {
            let serve = |file: &Map| {
                let names = permutation.iter().map(|at| file.regions[&ID].entries[*at].relay.parse().expect("a number"));
                map(&names.collect::<Vec<_>>())
            };
            let shuffle = Shuffle::between(&map(&first), &serve(&map(&first))).expect("the same entries");
            prop_assert_eq!(serve(&shuffle.cancel(&map(&wanted))), map(&wanted));
            prop_assert_eq!(shuffle.cancel(&map(&wanted[1..])), map(&wanted[1..]));
        }
    }
}

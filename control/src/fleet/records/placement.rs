//! Gives a joining node a name and a region ID.

use std::ops::Range;

use causeway_rpc::v1;
use causeway_rpc::wire::tokens::Use;

use crate::fleet::error::AdminError;
use crate::raft::fleet_state::FleetState;

/// The IDs available for new regions. Headscale's embedded relay uses 999.
const REGION_IDS: Range<u64> = 901..999;

pub(super) fn place_of(record: &v1::NodeRecord) -> Use {
    let region = record.region.clone().unwrap_or_default();
    Use { node: record.name.clone(), region_code: region.code, region_id: region.id, ..Use::default() }
}

/// The names and region IDs to which limits, usage, map settings or clients may still be attached.
#[derive(Default)]
pub(crate) struct Past {
    departed: Vec<Use>,
    retired_ids: Vec<u64>,
    ids_with_settings: Vec<u64>,
}

impl Past {
    pub(crate) fn of(state: &FleetState) -> Self {
        let map = &state.derp_map;
        Self {
            departed: state.evicted.values().map(place_of).collect(),
            retired_ids: map.retired.keys().map(|id| id.0).collect(),
            ids_with_settings: map.settings.iter().flat_map(|settings| &settings.regions).map(|region| region.id).collect(),
        }
    }

    pub(crate) fn has_region_id(&self, id: u64) -> bool {
        self.ids_with_settings.contains(&id)
            || self.retired_ids.contains(&id)
            || self.departed.iter().any(|old| old.region_id == id)
    }

    /// The ID that the region `code` had before. An ID that has map settings is not reused, because they were meant for other
    /// servers.
    fn id_of(&self, code: &str) -> Option<u64> {
        let same = self.departed.iter().filter(|old| old.region_code.eq_ignore_ascii_case(code));
        same.map(|old| old.region_id).find(|id| !self.ids_with_settings.contains(id))
    }
}

/// Completes `wanted` with a free name, and with its region's ID or a free one.
pub(super) fn assign(mut wanted: Use, taken: &[Use], avoided: &[u64], past: &Past) -> Result<Use, AdminError> {
    if let Some(same) = taken.iter().find(|other| other.region_code.eq_ignore_ascii_case(&wanted.region_code)) {
        wanted.region_id = same.region_id;
        wanted.region_code.clone_from(&same.region_code);
    } else {
        if wanted.region_id == 0 {
            wanted.region_id = past.id_of(&wanted.region_code).filter(|id| !avoided.contains(id)).unwrap_or_default();
        }
        wanted.region_id = free_region_id(wanted.region_id, taken, avoided, past)?;
    }
    if wanted.node.is_empty() {
        wanted.node = free_name(&wanted.region_code, &[taken, &past.departed].concat());
    } else if has_node(taken, &wanted.node) {
        return Err(AdminError::Refused(format!(
            "the fleet has a node named {0}: choose another --name, or if this server replaces it, run `causeway node evict {0}`",
            wanted.node
        )));
    }
    Ok(wanted)
}

/// Chooses the ID of a new region. `preferred` is 0 if the node has no preference. The `avoided` IDs are used by the control
/// server's other DERP maps.
fn free_region_id(preferred: u64, taken: &[Use], avoided: &[u64], past: &Past) -> Result<u64, AdminError> {
    let is_free = |id: u64| taken.iter().all(|other| other.region_id != id);
    if preferred != 0 && is_free(preferred) {
        return Ok(preferred);
    }
    // Prefer IDs above the lowest one in use: the first region may have skipped the IDs of another DERP map that `causeway link`
    // has not reported yet.
    let lowest = taken.iter().map(|other| other.region_id).min().unwrap_or_default();
    let best =
        REGION_IDS.filter(|id| is_free(*id)).min_by_key(|id| (avoided.contains(id), past.has_region_id(*id), *id < lowest));
    best.ok_or_else(|| AdminError::Refused("the fleet has no free region ID: join one of its regions".to_owned()))
}

fn free_name(region_code: &str, taken: &[Use]) -> String {
    let prefix = region_code.to_ascii_lowercase().replace('_', "-");
    let mut number = 1;
    loop {
        let name = format!("{prefix}-{number}");
        if !has_node(taken, &name) {
            return name;
        }
        number += 1;
    }
}

fn has_node(taken: &[Use], name: &str) -> bool {
    taken.iter().any(|other| other.node == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(node: &str, code: &str, region_id: u64) -> Use {
        Use { node: node.to_owned(), region_code: code.to_owned(), region_id, ..Use::default() }
    }

    #[test]
    fn a_node_gets_its_regions_id_or_a_free_one() {
        let taken = [place("fra-1", "fra", 900), place("nyc-1", "nyc", 901)];
        for (wanted, expected) in [
            (place("", "FRA", 0), place("fra-2", "fra", 900)),
            (place("", "sin", 0), place("sin-1", "sin", 902)),
            (place("old", "home", 900), place("old", "home", 902)),
            (place("old", "home", 950), place("old", "home", 950)),
        ] {
            assert_eq!(assign(wanted, &taken, &[], &Past::default()), Ok(expected));
        }
        assert!(assign(place("nyc-1", "sin", 0), &taken, &[], &Past::default()).is_err());
    }

    #[test]
    fn the_ids_of_other_maps_come_last() {
        assert_eq!(free_region_id(0, &[], &[901, 902, 904], &Past::default()), Ok(903));
        assert_eq!(free_region_id(0, &[], &REGION_IDS.collect::<Vec<_>>(), &Past::default()), Ok(901));
        assert_eq!(free_region_id(0, &[place("fra-1", "fra", 902)], &[], &Past::default()), Ok(903));
        assert_eq!(free_region_id(950, &[], &[950], &Past::default()), Ok(950));
    }

    #[test]
    fn a_former_name_or_region_id_is_reused_only_on_request() {
        let taken = [place("fra-1", "fra", 901)];
        let departed = vec![place("nyc-1", "nyc", 902), place("sin-1", "sin", 903)];
        let past = Past { departed, retired_ids: vec![904], ids_with_settings: vec![903, 905] };
        for (wanted, expected) in [
            (place("", "ams", 0), place("ams-1", "ams", 906)),
            (place("", "nyc", 0), place("nyc-2", "nyc", 902)),
            (place("", "sin", 0), place("sin-2", "sin", 906)),
            (place("sin-1", "sin", 903), place("sin-1", "sin", 903)),
        ] {
            assert_eq!(assign(wanted, &taken, &[], &past), Ok(expected));
        }
    }
}

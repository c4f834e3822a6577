//! Chooses the ID of a fleet's first region.

use std::ops::Range;
use std::path::Path;

use causeway_proto::network::DEFAULT_NETWORK;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::link::files::MAP_DIR;
use crate::publish::headscale::local;

/// The IDs to choose from. 900 is the usual ID of a hand-written region, and Headscale's embedded relay has 999.
pub(super) const IDS: Range<u64> = 901..999;

/// Returns `wanted`, or else the first ID that the other maps of a Headscale on this machine do not use.
pub(super) fn choose(wanted: Option<u64>) -> Result<u64, Failure> {
    let own_map = Path::new(MAP_DIR).join(format!("{DEFAULT_NETWORK}.yaml"));
    let (others, _) = local::Config::read(None).other_regions(&own_map);
    let source_of = |id: u64| others.iter().find(|other| other.region.region_id.0 == id).map(|other| &other.source);
    if let Some(id) = wanted {
        if let Some(source) = source_of(id) {
            note(&format!("warning: --region-id {id} is in use in {source}: remove it there before you run `causeway link`"));
        }
        return Ok(id);
    }
    let Some(id) = IDS.into_iter().find(|id| source_of(*id).is_none()) else {
        return Err(Failure::Usage("Headscale's maps use every region ID from 901 to 998: pass --region-id".to_owned()));
    };
    if let Some(source) = source_of(IDS.start) {
        note(&format!("region ID {} is in use in {source}, so this region gets {id}", IDS.start));
    }
    Ok(id)
}

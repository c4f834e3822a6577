//! Renames the node's region in its configuration.

use crate::install::config::{Config, key};
use crate::install::setup::options::Options;
use crate::install::setup::regions;

pub(super) fn edit(config: &mut Config, node: &Options) {
    let old_code = config.get(key::REGION_CODE).unwrap_or_default();
    if let Some(code) = &node.region
        && !code.eq_ignore_ascii_case(&old_code)
    {
        set_code(config, &old_code, code);
    }
    node.name_region(config);
    if let Some(id) = node.region_id {
        config.set(key::REGION_ID, id);
    }
}

/// Sets the region's code. Its name and coordinates change with the code, unless the operator has customised them.
fn set_code(config: &mut Config, old_code: &str, code: &str) {
    let old = regions::region(0, old_code);
    let new = regions::region(0, code);
    config.set(key::REGION_CODE, code);
    if config.get(key::REGION_NAME) == Some(old.name) {
        config.set(key::REGION_NAME, new.name);
    }
    if let (Some(latitude), Some(longitude)) = (new.latitude, new.longitude)
        && config.get(key::REGION_LATITUDE) == old.latitude
        && config.get(key::REGION_LONGITUDE) == old.longitude
    {
        config.set(key::REGION_LATITUDE, latitude);
        config.set(key::REGION_LONGITUDE, longitude);
    }
}

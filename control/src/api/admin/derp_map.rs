//! Reads and changes the DERP map settings for the operator API.

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_rpc::v1;
use causeway_rpc::v1::change_request::Change;

use super::Admin;
use crate::api::derpmap::build::{build, without_balancer};
use crate::fleet::change;
use crate::fleet::error::AdminError;
use crate::raft::fleet_state::FleetState;
use crate::raft::map_settings;

impl Admin {
    /// The current DERP map settings.
    #[must_use]
    pub fn map_settings(&self) -> v1::DerpMapSettings {
        self.fleet.consensus.machine().read(|state| state.fleet.derp_map.settings.clone()).unwrap_or_default()
    }

    /// Replaces the DERP map settings, unless `dry_run` is set. Returns the resulting changes to the map, as this node
    /// sees the fleet.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] naming the field; [`AdminError::Unavailable`] names the voters if this node is not one.
    pub async fn set_map_settings(
        &self,
        new: v1::DerpMapSettings,
        dry_run: bool,
    ) -> Result<v1::SetDerpMapSettingsResponse, AdminError> {
        map_settings::check(&new).map_err(AdminError::Invalid)?;
        let before = self.fleet.consensus.machine().read(|state| state.fleet.clone());
        let mut after = before.clone();
        after.apply(change::set_derp_map(new.clone()), |_| false);
        if let Some(region) = without_balancer(&after.derp_map, &after.nodes).first() {
            let problem = "is missing: a balanced region is listed by its balancer's host_name";
            return Err(AdminError::Invalid(format!("regions.{region}.balancer: {problem}")));
        }
        let answer = describe_change(&before, &after)?;
        if !dry_run {
            self.change(Change::DerpMap(new)).await?;
        }
        Ok(answer)
    }
}

/// Builds the map that results from a change, and its differences from the current map.
fn describe_change(before: &FleetState, after: &FleetState) -> Result<v1::SetDerpMapSettingsResponse, AdminError> {
    let (old, new) = (build(before).unwrap_or_default(), build(after));
    let new = new.ok_or_else(|| AdminError::Unavailable("the fleet has no node that a map could list".to_owned()))?;
    new.validate().map_err(|error| AdminError::Invalid(format!("these settings make a map that clients cannot use: {error}")))?;
    let ids =
        |of: &DerpMap, wanted: &dyn Fn(&RegionId) -> bool| of.regions.keys().filter(|id| wanted(id)).map(|id| id.0).collect();
    let retired = |id: &RegionId| after.derp_map.retired.contains_key(id);
    let edited = |id: &RegionId| !retired(id) && old.regions.get(id).is_some_and(|region| new.regions.get(id) != Some(region));
    Ok(v1::SetDerpMapSettingsResponse {
        edited_regions: ids(&new, &edited),
        added_regions: ids(&new, &|id| !old.regions.contains_key(id)),
        retired_regions: ids(&new, &retired),
        json: String::from_utf8_lossy(&new.to_json()).into_owned(),
    })
}

//! The status file in which Headscale's manager, which runs as root, reports to the unprivileged `causeway link`.

use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use causeway_proto::time::unix_us;
use serde::{Deserialize, Serialize};

use crate::base::text;
use crate::publish::changes;
use crate::publish::map::Map;
use crate::publish::other_regions::OtherRegion;

pub(crate) const VERSION: u32 = 1;

/// The age at which the status file shows that the manager has stopped. A running manager updates it more often.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(90);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ManagerStatus {
    pub(crate) version: u32,
    /// The part of the map from `causeway link` that Headscale serves, in the order in which it was written. `None` if that is
    /// unknown.
    pub(crate) served: Option<Map>,
    /// Why the order of a region's entries cannot be controlled, with the remedy. `causeway link` then publishes no failover map.
    pub(crate) order_problem: Option<String>,
    /// Why a new map cannot be delivered now, with the remedy.
    pub(crate) problem: Option<String>,
    /// Warnings for the operator about problems that do not block the delivery of maps.
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
    /// Which clients no map would help if a relay outside the fleet failed, with the remedy.
    #[serde(default)]
    pub(crate) uncovered: Option<String>,
    pub(crate) other_regions: Vec<OtherRegion>,
    /// The latest restarts of Headscale, oldest first.
    #[serde(default)]
    pub(crate) restarts: Vec<Restart>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Restart {
    pub(crate) at_us: u64,
    pub(crate) cause: String,
}

impl ManagerStatus {
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "the manager runs only on Linux"))]
    pub(super) fn record_restart(&mut self, cause: String) {
        self.restarts.push(Restart { at_us: unix_us(SystemTime::now()), cause });
        self.restarts.drain(..self.restarts.len().saturating_sub(changes::KEPT));
    }

    /// Returns the status and its age.
    pub(crate) fn read(file: &Path) -> anyhow::Result<(Self, Duration)> {
        let status: Self = serde_json::from_str(&text::read_at_most(file, 2 * DERP_MAP_LEN_MAX)?)?;
        ensure!(status.version == VERSION, "version {} is unknown", status.version);
        Ok((status, file.metadata()?.modified()?.elapsed().unwrap_or_default()))
    }
}

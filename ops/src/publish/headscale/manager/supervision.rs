//! Puts a Headscale that this process starts under the manager's control. Environment variables override its settings, so its
//! configuration file is not edited.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use causeway_proto::derpmap::{DerpMap, Region};
use causeway_proto::id::RegionId;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use tokio::time::{sleep, timeout};

use super::config_edit::{AUTO_UPDATE, PATHS, URLS};
use super::settings::Settings;
use super::task::FILE_INTERVAL;
use super::{Manager, link_file, prerequisites, snapshot, write_map};
use crate::base::web;
use crate::publish::headscale::for_headscale;
use crate::publish::headscale::local::{Config, is_public_map};
use crate::publish::headscale::running::variable_name;
use crate::publish::map::{Entry, Kind, is_public_id};
use crate::publish::plan::public::ALIAS_AGE_MIN;

/// Headscale's first start waits this long for Tailscale's map.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The region IDs for a placeholder map: those that clients are likely to have as their home region.
const USUAL_IDS: RangeInclusive<u64> = 900..=909;
const UNUSED_ID: u64 = 65_534;

/// The variables with which Headscale serves the manager's copy. Also records in `settings` which URLs they remove.
pub(crate) fn variables(config: &Config, settings: &mut Settings) -> anyhow::Result<Vec<(String, String)>> {
    let mut paths = config.list(PATHS);
    paths.push(settings.copy().display().to_string());
    for path in &paths {
        ensure!(!path.contains(char::is_whitespace), "{} cannot hold `{path}`: use a path without spaces", variable_name(PATHS));
    }
    let mut urls = config.list(URLS);
    settings.undo.urls = urls.extract_if(.., |url| settings.drops_public_relays && is_public_map(url)).collect();
    // Headscale ignores an empty variable, but reads a space as an empty list.
    let mut values = vec![(PATHS, paths.join(" ")), (URLS, urls.join(" ") + " ")];
    // Turn off automatic updates only if no URL remains, because the map at a URL would go stale without them.
    if urls.is_empty() && config.flag(AUTO_UPDATE) == Some(true) {
        values.push((AUTO_UPDATE, "false".to_owned()));
    }
    Ok(values.into_iter().map(|(key, value)| (variable_name(key), value)).collect())
}

impl Manager {
    /// Writes the map that Headscale starts with: the last good one, or else the public relays that it has had so far.
    pub(crate) async fn prepare_start(&mut self, config: &Config) -> anyhow::Result<()> {
        prerequisites::check_clients_return(config)?;
        if self.state.copied.regions.is_empty() {
            let has_other_map = !config.list(PATHS).is_empty() || !config.list(URLS).iter().all(|url| is_public_map(url));
            self.state.copied = self.public_map().await.unwrap_or_else(|| placeholder(has_other_map)).into();
            self.state.delivered = self.state.copied.clone();
        }
        self.state.is_restarting = false;
        self.state.is_uncertain = false;
        self.status.problem = None;
        self.write_copy(&self.state.copied)
    }

    async fn public_map(&self) -> Option<DerpMap> {
        let fetch = web::fetch(self.settings.removed_public_map()?.parse().ok()?, DERP_MAP_LEN_MAX);
        let regions = DerpMap::from_json(&timeout(FETCH_TIMEOUT, fetch).await.ok()?.ok()?).ok()?.regions;
        (!regions.is_empty()).then(|| DerpMap { regions, ..DerpMap::default() })
    }

    /// The public regions that clients may have as their home, and that the map of `causeway link` must keep. Call this before
    /// the manager's first `step`.
    pub(crate) fn dropped_regions(&self) -> Vec<RegionId> {
        let mut ids = Vec::new();
        if self.settings.drops_public_relays {
            let public = self.status.other_regions.iter().filter(|other| is_public_map(&other.source));
            ids.extend(public.map(|other| other.region.region_id));
        }
        if !self.settings.link_file.exists() {
            ids.extend(self.state.delivered.regions.keys().filter(|id| is_public_id(**id)));
        }
        ids
    }

    /// Waits until Headscale serves or has exited. A migration of its database can take any time.
    pub(crate) async fn await_start(&mut self, config: &Config) {
        while !self.settings.has_child_exited() {
            if let Some(run) = self.server.run(config).await
                && self.server.is_ready(config, run).await
            {
                return;
            }
            sleep(FILE_INTERVAL).await;
        }
    }
}

/// Removes the fleet's regions from `file`, for a Headscale that gets them through its policy. A policy cannot hold aliases, so
/// those stay until they have expired. The file's time of modification is their age.
pub(crate) fn retire_map(file: &Path) -> anyhow::Result<()> {
    if aliases_expire_in(file).is_none_or(|left| left.is_zero()) {
        return write_map(file, &placeholder(true).into());
    }
    let (map, metadata) = (link_file::read(file)?, file.symlink_metadata()?);
    let aliases = map.with_regions(map.regions_of(Kind::Alias).cloned());
    if aliases.regions.len() == map.regions.len() {
        return Ok(());
    }
    snapshot::write(file, for_headscale(&serde_json::to_value(aliases)?).as_bytes(), &metadata, metadata.modified()?)
}

/// `None` unless `file` is a map with aliases.
pub(crate) fn aliases_expire_in(file: &Path) -> Option<Duration> {
    link_file::read(file).ok().filter(|map| !map.ids_of(Kind::Alias).is_empty())?;
    Some(ALIAS_AGE_MIN.saturating_sub(file.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default()))
}

/// A map of regions without relays, because Headscale does not start with an empty map. From Headscale 0.30 on, each region needs
/// an entry too.
///
/// An idle client may never redial a home region that has left the map and returned, but it does redial one that has changed.
/// These regions therefore have the usual IDs, unless they could replace the regions of another map.
pub(super) fn placeholder(has_other_map: bool) -> DerpMap {
    let ids = if has_other_map { UNUSED_ID..=UNUSED_ID } else { USUAL_IDS };
    let region = |region_id| Region {
        region_id,
        region_code: "none".to_owned(),
        region_name: "Waiting for Causeway".to_owned(),
        no_measure_no_home: true,
        nodes: vec![Entry::placeholder(region_id, 1).render()],
        ..Region::default()
    };
    DerpMap { regions: ids.map(RegionId).map(|id| (id, region(id))).collect(), ..DerpMap::default() }
}

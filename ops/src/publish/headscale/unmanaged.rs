//! Observes a Headscale that has no manager, through its configuration and its debug page.

use std::path::Path;

use causeway_rpc::wire::tokens::Delivery;
use reqwest::Url;

use super::debug_page::DebugPage;
use super::embedded;
use super::local::Config;
use super::versions::Versions;
use crate::publish::map::{Map, is_public_id};
use crate::publish::other_regions::OtherRegion;

/// The source of a region that only the debug page shows.
const SERVED_MAP: &str = "the map that Headscale serves";

pub(crate) struct Unmanaged<'a> {
    map_file: &'a Path,
    config_file: Option<&'a Path>,
    metrics_url: Option<&'a Url>,
    is_link: bool,
    debug_page: Option<(Url, DebugPage)>,
    /// `None` while the debug page cannot be read.
    shown: Option<Map>,
    versions: Versions,
    pub(crate) other_regions: Vec<OtherRegion>,
    pub(crate) warnings: Vec<String>,
}

impl<'a> Unmanaged<'a> {
    pub(crate) fn new(map_file: &'a Path, config_file: Option<&'a Path>, metrics_url: Option<&'a Url>, is_link: bool) -> Self {
        Self {
            map_file,
            config_file,
            metrics_url,
            is_link,
            debug_page: None,
            shown: None,
            versions: Versions::default(),
            other_regions: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Reads Headscale's configuration and debug pages. `file` is the map that was last written for Headscale.
    pub(crate) async fn observe(&mut self, file: &Map) {
        let mut config = Config::read(self.config_file);
        let is_named = self.config_file.is_some() || self.metrics_url.is_some();
        // Unless this process runs as `causeway link`, the file may be meant for a Headscale on another machine.
        if !self.is_link && !is_named && config.reads(self.map_file) != Some(true) {
            return;
        }
        self.shown = self.read_pages(&mut config).await;
        self.warnings = Vec::from_iter(embedded::shared_address(&config, file));
        let (other_regions, are_all_known) = config.other_regions(self.map_file);
        let Some(shown) = &self.shown else {
            // The debug page is down while Headscale restarts, so keep the regions that it showed last: they are still in use.
            self.other_regions.retain(|other| other.source == SERVED_MAP);
            self.other_regions.extend(other_regions);
            return;
        };
        self.other_regions = other_regions;
        self.versions.update(file, shown);
        for other in OtherRegion::all_of(SERVED_MAP, shown.render()) {
            let id = other.region.region_id;
            let is_listed = self.other_regions.iter().any(|listed| listed.region.region_id == id);
            if !is_listed && !self.versions.has_region(id) && (!are_all_known || is_public_id(id)) {
                self.other_regions.push(other);
            }
        }
    }

    /// Returns the served map, and adds the running server's settings to `config`.
    async fn read_pages(&mut self, config: &mut Config) -> Option<Map> {
        let url = self.metrics_url.cloned().or_else(|| config.metrics_url())?;
        if self.debug_page.as_ref().is_none_or(|(known, _)| *known != url) {
            let page = DebugPage::new(&url).ok()?;
            self.debug_page = Some((url, page));
        }
        let (_, page) = self.debug_page.as_ref()?;
        let served = page.served().await.ok()?;
        config.running = page.settings().await;
        Some(served)
    }

    /// Whether `causeway link` checks on the debug page which entries are served.
    pub(crate) const fn is_observed(&self) -> bool {
        self.is_link && self.debug_page.is_some()
    }

    pub(crate) const fn shown(&self) -> Option<&Map> {
        self.shown.as_ref()
    }

    pub(crate) fn delivery(&self, file: &Map) -> (Delivery, Option<Map>) {
        self.shown.as_ref().map_or((Delivery::Unknown, None), |shown| self.versions.delivery(file, shown))
    }
}

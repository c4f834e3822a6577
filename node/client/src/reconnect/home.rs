//! Measures the regions periodically, and chooses the home region.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::netcheck::{History, HomeInputs, Report};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::target::any_region;
use crate::dial::Route;
use crate::netcheck::measure_again;
use crate::region::find_region;

/// After this many consecutive connection failures, the current home region is left out of the next choice.
const HOME_FAILURES_MAX: u32 = 3;

/// The range of the random interval between two netchecks (`clients.md` section 5.1).
const NETCHECK_INTERVAL_MS: std::ops::Range<u64> = 20_000..26_000;

pub(super) struct HomeChooser {
    /// The measurement in progress.
    pub(super) netcheck: Option<BoxFuture<'static, Report>>,
    /// The time of the next measurement.
    pub(super) netcheck_at: Instant,
    forced: Option<RegionId>,
    history: History,
    /// When the last frame arrived from each region.
    last_frames: BTreeMap<RegionId, Instant>,
}

impl HomeChooser {
    pub(super) fn new(forced: Option<RegionId>) -> Self {
        Self { netcheck: None, netcheck_at: Instant::now(), forced, history: History::new(), last_frames: BTreeMap::new() }
    }

    pub(super) fn frame_received(&mut self, region: RegionId) {
        self.last_frames.insert(region, Instant::now());
    }

    /// Requests a measurement now. One that is already in progress satisfies the request.
    pub(super) fn measure_soon(&mut self) {
        self.netcheck_at = Instant::now();
    }

    pub(super) fn map_changed(&mut self) {
        self.history.network_changed();
        self.measure_soon();
    }

    pub(super) fn measure(&mut self, map: Arc<DerpMap>, home: Option<RegionId>, route: Route) {
        let wants_full = self.history.wants_full(Instant::now().into_std());
        let last = if wants_full { None } else { self.history.last().cloned() };
        self.netcheck = Some(Box::pin(async move { measure_again(&map, last.as_ref(), home, &route).await }));
    }

    /// Completes a measurement, and returns the best region. `failures` counts the failed attempts to reach `home`.
    pub(super) fn choose(
        &mut self,
        mut report: Report,
        map: &DerpMap,
        home: Option<RegionId>,
        failures: u32,
    ) -> Option<RegionId> {
        self.netcheck = None;
        self.netcheck_at = Instant::now() + Duration::from_millis(rand::random_range(NETCHECK_INTERVAL_MS));
        if let Some(home) = home.filter(|_| failures >= HOME_FAILURES_MAX) {
            // The home region may answer probes, but accepts no connection.
            report.latency.remove(&home);
            self.last_frames.remove(&home);
        }
        let scores = map.home_params.as_ref().and_then(|params| params.region_score.clone()).unwrap_or_default();
        let last_frame = |region: RegionId| self.last_frames.get(&region).map(|at| at.into_std());
        let inputs = HomeInputs { scores: &scores, last_frame: &last_frame, forced: self.forced };
        let chosen = self.history.choose_home(report, &inputs, Instant::now().into_std());
        let usable = |region: &RegionId| find_region(map, *region).is_ok();
        chosen.filter(usable).or_else(|| home.filter(usable)).or_else(|| any_region(map))
    }

    /// The latency to `region` in the last measurement.
    pub(super) fn latency(&self, region: RegionId) -> Option<Duration> {
        self.history.last()?.latency.get(&region).copied()
    }
}

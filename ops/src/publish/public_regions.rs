//! The region IDs of Tailscale's public relays in the map of a managed Headscale.
//!
//! A client whose home region leaves the map is unreachable until it measures again. Once Headscale no longer reads Tailscale's
//! map, each of its IDs therefore stays in ours, as one of these:
//!
//! - A *copy* lists the public relays without STUN, so clients choose it only if no STUN server answers.
//! - An *alias* lists nodes of the fleet, and no client chooses it.

mod arrange;
mod kinds;
pub(super) mod public_map;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

use self::arrange::{COPY_AGE_MAX, Situation, Source};
#[cfg(target_os = "linux")]
pub(crate) use self::kinds::is_public_id;
pub(crate) use self::kinds::{copy_ids, fleet_part, without_copies};
use self::public_map::PublicMap;
use super::other_regions::OtherRegion;
use crate::base::files::write_atomically;
use crate::base::output::News;

const TIMES_VERSION: u32 = 1;

/// In seconds since 1970. The regions themselves are stored only in the published map.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Times {
    version: u32,
    /// When the latest alias was added.
    aliased_at: u64,
    /// When Tailscale's map was last seen to equal the published copy.
    current_at: u64,
}

pub(super) struct PublicRegions<'a> {
    /// `None` without `--public-relays fallback`.
    public_map: Option<&'a PublicMap>,
    /// The IDs that Headscale is about to lose.
    dropped: Vec<RegionId>,
    file: PathBuf,
    times: Times,
    stored: Option<Times>,
    failures: News,
}

/// Where the link with this map file stores the ages of its public regions.
pub(crate) fn times_file(map_file: &Path) -> PathBuf {
    map_file.with_extension("public.json")
}

impl<'a> PublicRegions<'a> {
    /// If the stored times are lost, every wait starts again.
    pub(super) fn open(map_file: &Path, public_map: Option<&'a PublicMap>, dropped: &[u64]) -> Self {
        let file = times_file(map_file);
        let stored = serde_json::from_slice::<Times>(&input::read(&file, input::SMALL).unwrap_or_default());
        let stored = stored.ok().filter(|times| times.version == TIMES_VERSION);
        let times = stored.unwrap_or(Times { version: TIMES_VERSION, aliased_at: now(), current_at: now() });
        let dropped = dropped.iter().copied().map(RegionId).collect();
        Self { public_map, dropped, file, times, stored, failures: News::default() }
    }

    /// Adds the copies and aliases to `map`, which has the fleet's regions. `written` is the published map.
    pub(super) fn extend(&self, map: &mut DerpMap, written: &DerpMap, others: &[OtherRegion]) {
        let latest = self.public_map.and_then(PublicMap::latest);
        let source = match (self.public_map, &latest) {
            (None, _) => Source::Off,
            (Some(_), None) => Source::Unknown,
            (Some(_), Some(latest)) => Source::Fetched(&latest.map),
        };
        let situation = Situation {
            written,
            source,
            dropped: &self.dropped,
            taken: &ids_of(others),
            alias_age: age(self.times.aliased_at),
            copy_age: age(self.times.current_at),
        };
        arrange::extend(map, &situation);
    }

    /// Call it after `new` has been published in place of `old`, even if they are equal.
    pub(super) fn record(&mut self, old: &DerpMap, new: &DerpMap, others: &[OtherRegion]) {
        let aliases = kinds::alias_ids(new);
        if !aliases.is_subset(&kinds::alias_ids(old)) {
            self.times.aliased_at = now();
        }
        if let Some(latest) = self.public_map.and_then(PublicMap::latest)
            && arrange::is_current(new, &latest.map, &ids_of(others))
        {
            self.times.current_at = seconds(latest.fetched_at);
        }
        if self.stored == Some(self.times) || aliases.is_empty() && copy_ids(new).is_empty() {
            return;
        }
        match write_atomically(&self.file, &serde_json::json!(self.times).to_string(), 0o644) {
            Ok(()) => self.stored = Some(self.times),
            Err(error) => {
                self.failures.tell(format!("warning: {error:#}"));
            }
        }
    }

    /// Reports a copy that is missing or old, and cannot be refreshed.
    pub(super) fn warning(&self, written: &DerpMap) -> Option<String> {
        let failure = self.public_map?.failure()?;
        let age = age(self.times.current_at);
        let effect = if copy_ids(written).is_empty() {
            "clients cannot fall back on Tailscale's public relays".to_owned()
        } else if age >= COPY_AGE_MAX {
            format!("the copy of Tailscale's public relays is {} days old", age.as_secs() / 86_400)
        } else {
            return None;
        };
        Some(format!("{effect}, because {failure}: allow that request, or run `causeway link --manage --public-relays drop`"))
    }
}

fn ids_of(others: &[OtherRegion]) -> BTreeSet<RegionId> {
    others.iter().map(|other| other.region.region_id).collect()
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn now() -> u64 {
    seconds(SystemTime::now())
}

fn age(since: u64) -> Duration {
    Duration::from_secs(now().saturating_sub(since))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_times_of_release_0_5_0_are_read() {
        let stored = causeway_test_support::document("control/tests/released/0.5.0/manager/default.public.json");
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("default.public.json"), &stored).expect("written");
        let regions = PublicRegions::open(&dir.path().join("default.yaml"), None, &[]);
        assert_eq!(serde_json::json!(regions.stored), serde_json::from_str::<serde_json::Value>(&stored).expect("JSON"));
    }
}

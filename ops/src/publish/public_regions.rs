//! What a plan needs to know about Tailscale's public relays: their latest map, and the ages of the published copies and aliases.

pub(super) mod public_map;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use causeway_proto::id::RegionId;
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

use self::public_map::{Latest, PublicMap};
use super::map::{Kind, Map};
use super::other_regions::OtherRegion;
use super::plan::public::{self, COPY_AGE_MAX, Source};
use crate::base::files::write_atomically;
use crate::base::output::News;

const TIMES_VERSION: u32 = 1;

/// Times in seconds since the Unix epoch. The regions themselves are stored only in the published map.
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
    /// The operator is running `causeway link`.
    pub(super) is_attended: bool,
}

/// The file beside `map_file` in which `causeway link` stores the ages of its public regions.
pub(crate) fn times_file(map_file: &Path) -> PathBuf {
    map_file.with_extension("public.json")
}

impl<'a> PublicRegions<'a> {
    /// Loads the stored times. If they are lost, every waiting period starts again.
    pub(super) fn open(map_file: &Path, public_map: Option<&'a PublicMap>, dropped: &[u64]) -> Self {
        let file = times_file(map_file);
        let stored = serde_json::from_slice::<Times>(&input::read(&file, input::SMALL).unwrap_or_default());
        let stored = stored.ok().filter(|times| times.version == TIMES_VERSION);
        let times = stored.unwrap_or(Times { version: TIMES_VERSION, aliased_at: now(), current_at: now() });
        let dropped = dropped.iter().copied().map(RegionId).collect();
        Self { public_map, dropped, file, times, stored, failures: News::default(), is_attended: false }
    }

    pub(super) fn latest(&self) -> Option<Arc<Latest>> {
        self.public_map.and_then(PublicMap::latest)
    }

    /// `latest` is from [`Self::latest`].
    pub(super) fn facts<'f>(&'f self, latest: Option<&'f Latest>) -> public::Facts<'f> {
        let source = match (self.public_map, latest) {
            (None, _) => Source::Off,
            (Some(_), None) => Source::Unknown,
            (Some(_), Some(latest)) => Source::Fetched(&latest.map),
        };
        public::Facts {
            source,
            dropped: &self.dropped,
            alias_age: age(self.times.aliased_at),
            copy_age: age(self.times.current_at),
            is_attended: self.is_attended,
        }
    }

    /// Updates and stores the times. Call this after `new` has been published in place of `old`, even if they are equal.
    pub(super) fn record(&mut self, old: &Map, new: &Map, others: &[OtherRegion]) {
        let aliases = new.ids_of(Kind::Alias);
        if !aliases.is_subset(&old.ids_of(Kind::Alias)) {
            self.times.aliased_at = now();
        }
        if let Some(latest) = self.latest()
            && public::is_current(new, &latest.map, others)
        {
            self.times.current_at = seconds(latest.fetched_at);
        }
        if self.stored == Some(self.times) || aliases.is_empty() && new.ids_of(Kind::PublicCopy).is_empty() {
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
    pub(super) fn warning(&self, written: &Map) -> Option<String> {
        let failure = self.public_map?.failure()?;
        let age = age(self.times.current_at);
        let effect = if written.ids_of(Kind::PublicCopy).is_empty() {
            "clients cannot fall back on Tailscale's public relays".to_owned()
        } else if age >= COPY_AGE_MAX {
            format!("the copy of Tailscale's public relays is {} days old", age.as_secs() / 86_400)
        } else {
            return None;
        };
        Some(format!("{effect}, because {failure}: allow that request, or run `causeway link --manage --public-relays drop`"))
    }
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
        let stored = causeway_test_support::document("control/tests/stored/0.5.0/manager/default.public.json");
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("default.public.json"), &stored).expect("written");
        let regions = PublicRegions::open(&dir.path().join("default.yaml"), None, &[]);
        assert_eq!(serde_json::json!(regions.stored), serde_json::from_str::<serde_json::Value>(&stored).expect("JSON"));
    }
}

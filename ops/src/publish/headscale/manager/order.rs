//! Tracks whether the manager can control the order in which Headscale serves a region's entries, by compensating for Headscale's
//! shuffle.

use std::time::{Duration, Instant};

use causeway_proto::text::abridged;
use serde::{Deserialize, Serialize};

use super::config_edit::AUTO_UPDATE;
use super::server::Run;
use super::shuffle::Shuffle;
use crate::publish::headscale::local::{Config, is_public_map};
use crate::publish::headscale::running::variable_name;
use crate::publish::map::Map;

/// Maximum number of restarts to correct the order. One suffices, unless another map changes at the same time.
const CORRECTIONS_MAX: u32 = 2;
/// How long Headscale's debug page must fail before it counts as lost, and how long it must work before it counts as back.
const PAGE_LOST_AFTER: Duration = Duration::from_secs(10);
const PAGE_BACK_AFTER: Duration = Duration::from_secs(60);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Order {
    shuffle: Shuffle,
    /// The last run that has served the right order.
    verified: Option<Run>,
    /// The number of restarts since `verified` that should have corrected the order.
    corrections: u32,
    is_unpredictable: bool,
    page_error: Option<String>,
    /// Since when the debug page has been failing although `page_error` is unset, or working although it is set.
    #[serde(skip)]
    page_changed: Option<Instant>,
    /// The debug page counts as back as soon as it works, without waiting for `PAGE_BACK_AFTER`.
    #[serde(skip)]
    is_page_forgiven: bool,
}

impl Order {
    pub(super) fn arrange(&self, wanted: &Map) -> Map {
        self.shuffle.cancel(wanted)
    }

    pub(super) fn learn(&mut self, shuffle: Shuffle, run: Run, is_right: bool) {
        self.shuffle = shuffle;
        if is_right {
            self.verified = Some(run);
            self.corrections = 0;
        } else if self.verified == Some(run) || self.corrections >= CORRECTIONS_MAX {
            self.is_unpredictable = true;
        }
    }

    pub(super) const fn count_correction(&mut self) {
        self.corrections += 1;
    }

    /// Clears the record of failures and allows another attempt, because the operator may have fixed the cause.
    pub(super) const fn forgive(&mut self) {
        self.verified = None;
        self.corrections = 0;
        self.is_unpredictable = false;
        self.is_page_forgiven = true;
    }

    pub(super) fn note_page(&mut self, error: Option<&anyhow::Error>, now: Instant) {
        let delay = match (error, &self.page_error) {
            (Some(_), None) => PAGE_LOST_AFTER,
            (None, Some(_)) if self.is_page_forgiven => Duration::ZERO,
            (None, Some(_)) => PAGE_BACK_AFTER,
            _ => {
                self.page_changed = None;
                return;
            }
        };
        if now >= *self.page_changed.get_or_insert(now) + delay {
            self.set_page(error);
        }
    }

    pub(super) fn set_page(&mut self, error: Option<&anyhow::Error>) {
        self.page_error = error.map(|error| abridged(&format!("{error:#}")));
        self.page_changed = None;
        self.is_page_forgiven = false;
    }

    pub(super) const fn lacks_page(&self) -> bool {
        self.page_error.is_some()
    }

    pub(super) fn problem(&self, config: &Config) -> Option<String> {
        let file = config.file.display();
        if config.flag(AUTO_UPDATE) == Some(true) {
            let remedy = if config.as_written().flag(AUTO_UPDATE) == Some(false) && config.is_from_file(AUTO_UPDATE) {
                format!("remove {} from its variables, or restart it after an edit of {file}", variable_name(AUTO_UPDATE))
            } else if config.list("derp.urls").iter().any(|url| is_public_map(url)) {
                "run `causeway link --manage --public-relays fallback`, or `drop` to give up Tailscale's public relays".to_owned()
            } else {
                format!("set `{AUTO_UPDATE}` to false in {}, and restart it", config.origin(AUTO_UPDATE))
            };
            return Some(format!("Headscale reorders each region's entries whenever it refreshes its maps: {remedy}"));
        }
        if !config.running.is_since_0_30 && config.text("dns.base_domain").is_none() {
            return Some(format!(
                "Headscale orders each region's entries at random: set `dns.base_domain` in {file}, and restart it"
            ));
        }
        if let Some(error) = &self.page_error {
            return Some(format!(
                "the served order cannot be verified ({error}): set `metrics_listen_addr` in {file}, or run `causeway link \
                 --manage --headscale-metrics URL`. That needs Headscale 0.27.1 or later, and in a container TS_ALLOW_DEBUG_IP"
            ));
        }
        self.is_unpredictable.then(|| {
            "this Headscale orders each region's entries unpredictably: upgrade Headscale if it is older than 0.27.1, \
             or else Causeway, and run `causeway link --manage`"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_flapping_page_changes_the_verdict_once() {
        let mut order = Order::default();
        let start = Instant::now();
        let error = anyhow::anyhow!("refused");
        for (second, fails, is_lost) in [
            (0, true, false),
            (8, false, false),
            (12, true, false),
            (22, true, true),
            (30, false, true),
            (80, true, true),
            (100, false, true),
            (160, false, false),
        ] {
            order.note_page(fails.then_some(&error), start + Duration::from_secs(second));
            assert_eq!(order.lacks_page(), is_lost, "at {second} s");
        }
    }

    #[test]
    fn an_order_that_changes_without_a_restart_is_given_up() {
        let mut order = Order::default();
        let run = Run { started: SystemTime::UNIX_EPOCH };
        for is_right in [true, false, true] {
            order.learn(Shuffle::default(), run, is_right);
        }
        assert!(order.is_unpredictable);
    }
}

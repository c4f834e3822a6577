//! Limits the restarts of Headscale, whatever the fleet does.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::ensure;
use causeway_proto::text::abridged;

use crate::publish::changes;
use crate::publish::map::{Entry, Map, Role, Suffix};

/// The minimum time between restarts for ordinary changes.
const SPACING: Duration = Duration::from_secs(15);
const CHANGE_BURST: u32 = 8;
const URGENT_BURST: u32 = 4;
/// Each of the two budgets regains one restart in this time.
const REFILL: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Change,
    /// A failover, or the fallback to a map without failover entries.
    Urgent,
    /// A restart to compensate for a newly observed shuffle of the entries by Headscale.
    Correction,
}

impl Reason {
    pub(super) fn of_change(old: &Map, new: &Map) -> Self {
        let is_renamed = |entry: &Entry| {
            old.entries_of(entry.node.region_id).iter().any(|old| old.is_version_of(entry) && old.outage() < entry.outage())
        };
        let own_entries = |map: &Map| entries(map).into_iter().filter(|entry| entry.role == Role::Own);
        let is_fallback = old.has_failover() && !new.has_failover() && own_entries(old).eq(own_entries(new));
        if new.entries().any(is_renamed) || is_fallback { Self::Urgent } else { Self::Change }
    }

    /// Why Headscale was restarted with `new`.
    pub(super) fn explain(self, old: &Map, new: &Map) -> String {
        if self == Self::Correction || old.regions.is_empty() || old == new {
            self.to_string()
        } else {
            abridged(&format!("{self} ({})", changes::describe(old, new, &[])))
        }
    }
}

/// Whether both maps have the same entries, ignoring their order, name suffixes and STUN copies.
pub(super) fn have_same_entries(one: &Map, other: &Map) -> bool {
    entries(one) == entries(other)
}

fn entries(map: &Map) -> Vec<Entry> {
    let mut entries: Vec<_> =
        map.entries().filter(|entry| !entry.is_copy()).map(|entry| entry.with_suffix(Suffix::None)).collect();
    entries.sort_by_cached_key(Entry::name);
    entries
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Correction { "to correct the served order" } else { "for a new map" })
    }
}

struct Bucket {
    burst: u32,
    refill: Duration,
    full_at: Instant,
}

impl Bucket {
    fn has_token(&self, now: Instant) -> bool {
        self.full_at <= now + self.refill * (self.burst - 1)
    }

    fn take(&mut self, now: Instant) {
        self.full_at = self.full_at.max(now) + self.refill;
    }
}

/// Each reason has its own budget, so that a flapping entry does not delay a failover.
pub(super) struct Limit {
    changes: Bucket,
    urgent: Bucket,
    corrections: Bucket,
    next_change: Instant,
}

impl Limit {
    pub(super) fn new(now: Instant) -> Self {
        let bucket = |burst, refill| Bucket { burst, refill, full_at: now };
        Self {
            changes: bucket(CHANGE_BURST, REFILL),
            urgent: bucket(URGENT_BURST, REFILL),
            corrections: bucket(CHANGE_BURST + URGENT_BURST, REFILL / 2),
            next_change: now,
        }
    }

    /// Whether a restart is allowed now. `false` means a wait of seconds, and an error a longer one.
    pub(super) fn allows(&self, reason: Reason, now: Instant) -> anyhow::Result<bool> {
        match reason {
            Reason::Urgent if self.urgent.has_token(now) => Ok(true),
            Reason::Correction if self.corrections.has_token(now) => Ok(true),
            _ => {
                ensure!(
                    self.changes.has_token(now),
                    "the map changes too often, so Headscale's next restart waits for up to {} s: look for a flapping node in \
                     `causeway events`",
                    REFILL.as_secs()
                );
                Ok(now >= self.next_change)
            }
        }
    }

    pub(super) fn record(&mut self, reason: Reason, now: Instant) {
        match reason {
            Reason::Urgent if self.urgent.has_token(now) => self.urgent.take(now),
            Reason::Correction if self.corrections.has_token(now) => self.corrections.take(now),
            _ => {
                self.changes.take(now);
                self.next_change = now + SPACING;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::map;

    #[test]
    fn only_a_rename_and_the_end_of_failover_are_urgent() {
        for (old, new, is_urgent) in [
            ("a b@901 | b a@902", "a~1 b@901 | b a@902", true),
            ("a~1 b", "b a~2", true),
            ("a b@901 | b a@902", "a | b", true),
            ("b a~1", "a~1 b", false),
            ("a~1", "a~1 b", false),
        ] {
            assert_eq!(Reason::of_change(&map(old), &map(new)) == Reason::Urgent, is_urgent, "{old}; {new}");
        }
    }

    #[test]
    fn a_flapping_fleet_is_bounded_and_does_not_use_up_the_other_budgets() {
        for (reason, expected, other) in [(Reason::Change, 37, Reason::Urgent), (Reason::Urgent, 70, Reason::Correction)] {
            let start = Instant::now();
            let mut limit = Limit::new(start);
            let mut restarts = 0;
            for now in (0..3600).map(|second| start + Duration::from_secs(second)) {
                if limit.allows(reason, now).unwrap_or(false) {
                    limit.record(reason, now);
                    restarts += 1;
                }
                assert!(limit.allows(other, now).expect("a token"));
            }
            assert_eq!(restarts, expected);
        }
    }
}

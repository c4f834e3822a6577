//! The maps whose delivery has failed, until they may be tried again.

use std::time::{Duration, Instant};

use anyhow::anyhow;

use super::limit::have_same_entries;
use crate::publish::map::{Entry, Map};

const FAILURES_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Postponed(Vec<Failure>);

struct Failure {
    map: Map,
    until: Instant,
    why: String,
}

impl Postponed {
    /// Postpones `map` by `delay`. Returns the error to report.
    pub(super) fn add(&mut self, map: Map, delay: Duration, error: &anyhow::Error) -> anyhow::Error {
        let why = format!("{error:#}");
        self.0.retain(|failure| Instant::now() < failure.until);
        self.0.insert(0, Failure { map, until: Instant::now() + delay, why: why.clone() });
        self.0.truncate(FAILURES_MAX);
        anyhow!(why)
    }

    /// Chooses the map that replaces `delivered`. While `wanted` is postponed, that is the last good map with the names and order
    /// of `wanted`, so that failover still works.
    pub(super) fn choose(&self, wanted: &Map, delivered: &Map, now: Instant) -> anyhow::Result<Map> {
        let Some(why) = self.reason(wanted, now) else { return Ok(wanted.clone()) };
        let reordered = with_names_and_order(delivered, wanted);
        if reordered == *delivered || self.reason(delivered, now).is_some() { Err(anyhow!("{why}")) } else { Ok(reordered) }
    }

    fn reason(&self, map: &Map, now: Instant) -> Option<&str> {
        let applies = |failure: &&Failure| now < failure.until && have_same_entries(&failure.map, map);
        self.0.iter().find(applies).map(|failure| failure.why.as_str())
    }
}

/// The entries of `map`, named as in `model`. A region also takes the model's order, if that has all its relays.
fn with_names_and_order(map: &Map, model: &Map) -> Map {
    let mut map = map.clone();
    for (id, region) in &mut map.regions {
        let model = model.entries_of(*id);
        let position = |entry: &Entry| model.iter().position(|other| other.is_version_of(entry));
        for entry in &mut region.entries {
            if let Some(at) = position(entry) {
                entry.suffix = model[at].suffix.clone();
            }
        }
        let positions: Option<Vec<usize>> = region.entries.iter().filter(|entry| !entry.node.stun_only).map(position).collect();
        if positions.is_some_and(|positions| !positions.is_sorted()) {
            region.entries.sort_by_key(|entry| position(entry).unwrap_or(usize::MAX));
        }
    }
    map
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::{entries, map};

    #[test]
    fn a_failing_node_moves_last_in_the_last_good_map() {
        let good = map("a b");
        let wanted = map("a b c");
        let mut postponed = Postponed::default();
        let hour = Duration::from_secs(3600);
        drop(postponed.add(wanted.clone(), hour, &anyhow!("it did not start")));
        assert!(postponed.choose(&wanted, &good, Instant::now()).is_err());

        let wanted = map("b c a~1");
        let reordered = postponed.choose(&wanted, &good, Instant::now()).expect("a failover");
        assert_eq!(entries(&reordered), "b a~1");
        assert!(postponed.choose(&wanted, &reordered, Instant::now()).is_err());

        drop(postponed.add(reordered, hour, &anyhow!("nor with this")));
        assert!(postponed.choose(&wanted, &good, Instant::now()).is_err());
        assert_eq!(postponed.choose(&map("d"), &good, Instant::now()).ok(), Some(map("d")));
    }
}

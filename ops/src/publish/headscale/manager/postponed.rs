//! The maps whose delivery has failed, until they may be tried again.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use causeway_proto::derpmap::{DerpMap, Node};

use super::limit::have_same_entries;
use crate::publish::failover::entries_of;
use crate::publish::suffix::base_name;

const FAILURES_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Postponed(Vec<Failure>);

struct Failure {
    map: DerpMap,
    until: Instant,
    why: String,
}

impl Postponed {
    /// Returns the error to report.
    pub(super) fn add(&mut self, map: DerpMap, delay: Duration, error: &anyhow::Error) -> anyhow::Error {
        let why = format!("{error:#}");
        self.0.retain(|failure| Instant::now() < failure.until);
        self.0.insert(0, Failure { map, until: Instant::now() + delay, why: why.clone() });
        self.0.truncate(FAILURES_MAX);
        anyhow!(why)
    }

    /// What to deliver in place of `delivered`. While `wanted` is postponed, the last good map still follows its faults.
    pub(super) fn choose(&self, wanted: &DerpMap, delivered: &DerpMap) -> anyhow::Result<DerpMap> {
        let Some(why) = self.reason(wanted) else { return Ok(wanted.clone()) };
        let reordered = with_names_and_order(delivered, wanted);
        if reordered == *delivered || self.reason(delivered).is_some() { Err(anyhow!("{why}")) } else { Ok(reordered) }
    }

    fn reason(&self, map: &DerpMap) -> Option<&str> {
        let applies = |failure: &&Failure| Instant::now() < failure.until && have_same_entries(&failure.map, map);
        self.0.iter().find(applies).map(|failure| failure.why.as_str())
    }
}

/// The entries of `map`, named as in `model`. A region also takes the model's order, if that has all its relays.
fn with_names_and_order(map: &DerpMap, model: &DerpMap) -> DerpMap {
    let mut map = map.clone();
    for (id, region) in &mut map.regions {
        let model = entries_of(model, *id);
        let position = |entry: &Node| model.iter().position(|other| base_name(other) == base_name(entry));
        for entry in &mut region.nodes {
            if let Some(at) = position(entry) {
                entry.name.clone_from(&model[at].name);
            }
        }
        let positions: Option<Vec<usize>> = region.nodes.iter().filter(|entry| !entry.stun_only).map(position).collect();
        if positions.is_some_and(|positions| !positions.is_sorted()) {
            region.nodes.sort_by_key(|entry| position(entry).unwrap_or(usize::MAX));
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
        assert!(postponed.choose(&wanted, &good).is_err());

        let wanted = map("b c a~1");
        let reordered = postponed.choose(&wanted, &good).expect("a failover");
        assert_eq!(entries(&reordered), "b a~1");
        assert!(postponed.choose(&wanted, &reordered).is_err());

        drop(postponed.add(reordered, hour, &anyhow!("nor with this")));
        assert!(postponed.choose(&wanted, &good).is_err());
        assert_eq!(postponed.choose(&map("d"), &good).ok(), Some(map("d")));
    }
}

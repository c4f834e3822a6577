//! The maps whose delivery has failed, until they may be tried again.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use causeway_proto::derpmap::DerpMap;

use super::limit::have_same_entries;
use crate::publish::failover::{move_last, recover, silent_in};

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

    /// What to deliver in place of `delivered`. While `wanted` is postponed, the last good map still follows silent nodes.
    pub(super) fn choose(&self, wanted: &DerpMap, delivered: &DerpMap) -> anyhow::Result<DerpMap> {
        let Some(why) = self.reason(wanted) else { return Ok(wanted.clone()) };
        let mut reordered = recover(delivered).map;
        move_last(&mut reordered, &silent_in(wanted));
        if reordered == *delivered || self.reason(delivered).is_some() { Err(anyhow!("{why}")) } else { Ok(reordered) }
    }

    fn reason(&self, map: &DerpMap) -> Option<&str> {
        let applies = |failure: &&Failure| Instant::now() < failure.until && have_same_entries(&failure.map, map);
        self.0.iter().find(applies).map(|failure| failure.why.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::{entries, map};
    use crate::publish::verify::{nodes, server};

    #[test]
    fn a_silent_node_moves_last_in_the_last_good_map() {
        let good = map("a b");
        let mut wanted = map("a b c");
        let mut postponed = Postponed::default();
        let hour = Duration::from_secs(3600);
        drop(postponed.add(wanted.clone(), hour, &anyhow!("it did not start")));
        assert!(postponed.choose(&wanted, &good).is_err());

        move_last(&mut wanted, &Vec::from_iter(nodes(&good).find_map(server)));
        let reordered = postponed.choose(&wanted, &good).expect("a failover");
        assert_eq!(entries(&reordered), "b a~silent");
        assert!(postponed.choose(&wanted, &reordered).is_err());

        drop(postponed.add(reordered, hour, &anyhow!("nor with this")));
        assert!(postponed.choose(&wanted, &good).is_err());
        assert_eq!(postponed.choose(&map("d"), &good).ok(), Some(map("d")));
    }
}

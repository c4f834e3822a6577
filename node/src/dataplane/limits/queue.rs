//! Whose turn it is to log in: pure, the time comes in as an argument.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// So many may ask for a place at the same time: enough to keep the cores busy.
const FIRST: usize = 4;

/// The connections of one source count as having come one after the other, so far apart. So a crowd waits behind whoever comes from elsewhere.
const SPACING: Duration = Duration::from_millis(1);

/// Where somebody stands: who came first is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// Its source has many logins in progress, so it queues behind the connections of all sources that have few.
    pub(super) demoted: bool,
    pub(super) due: Instant,
    /// Tells apart who came at the same moment.
    pub(super) id: u64,
}

/// When the last connection of a source counts as having come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace(Instant);

impl Pace {
    pub(super) const fn new(now: Instant) -> Self {
        Self(now)
    }

    /// When the next one counts as having come; sources with a greater `allowance` are less of a crowd.
    pub(super) fn next(&mut self, allowance: usize, now: Instant) -> Instant {
        self.0 = self.0.max(now) + SPACING / u32::try_from(allowance).unwrap_or(u32::MAX).max(1);
        self.0
    }
}

/// Who waits, in the order of their turns.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: BTreeMap<Place, Arc<Notify>>,
}

impl Queue {
    /// Stands in line; what is returned tells when to ask.
    pub(super) fn join(&mut self, place: Place) -> Arc<Notify> {
        let called = Arc::new(Notify::new());
        self.waiting.insert(place, Arc::clone(&called));
        self.call();
        called
    }

    /// Makes room for the next, if it was there.
    pub(super) fn leave(&mut self, place: Place) {
        if self.waiting.remove(&place).is_some() {
            self.call();
        }
    }

    fn call(&self) {
        self.waiting.values().take(FIRST).for_each(|first| first.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn is_called(waiting: &Notify) -> bool {
        waiting.notified().now_or_never().is_some()
    }

    #[test]
    fn the_first_are_called_and_the_next_when_one_of_them_leaves() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let place = |id| Place { demoted: false, due: now, id };
        let waiting: Vec<_> = (0..6).map(|id| queue.join(place(id))).collect();
        let called = || waiting.iter().map(|one| is_called(one)).collect::<Vec<_>>();
        assert_eq!(called(), [true, true, true, true, false, false]);
        queue.leave(place(2));
        assert!(is_called(&waiting[4]) && !is_called(&waiting[5]));
        queue.leave(place(2));
        assert!(!is_called(&waiting[5]), "who has left makes no more room");
    }

    #[test]
    fn a_crowd_stands_behind_whoever_comes_from_elsewhere() {
        let start = Instant::now();
        let (mut office, mut elsewhere) = (Pace::new(start), Pace::new(start));
        let crowd: Vec<Instant> = (0..5_000).map(|_| office.next(1, start)).collect();
        let later = start + Duration::from_millis(100);
        let newcomer = elsewhere.next(1, later);
        let ahead = crowd.iter().filter(|due| **due <= newcomer).count();
        assert!((100..=102).contains(&ahead), "{ahead} of the crowd, not all of it");
        // Whoever comes now and then is no crowd.
        assert_eq!(office.next(1, start + Duration::from_secs(60)), start + Duration::from_secs(60) + SPACING);
        assert!(Pace::new(start).next(4, start) < Pace::new(start).next(1, start));
    }
}

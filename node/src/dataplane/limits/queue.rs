//! The order of the login queue. No I/O; the time is an argument.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// How many connections at the head may ask for a permit concurrently: enough to keep the cores busy.
const FIRST: usize = 4;

/// Connections of one source are ordered as if they had arrived at least this far apart, so that a burst from one source does not
/// delay the others.
const SPACING: Duration = Duration::from_millis(1);

/// A position in the queue. The lowest is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// Whether the connection's source has many logins in progress. It then queues behind the connections of all sources that
    /// have few.
    pub(super) demoted: bool,
    pub(super) due: Instant,
    /// Breaks ties.
    pub(super) id: u64,
}

/// The virtual arrival time of a source's last connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace(Instant);

impl Pace {
    pub(super) const fn new(now: Instant) -> Self {
        Self(now)
    }

    /// Returns the virtual arrival time of its next connection. A greater `allowance` shortens the spacing.
    pub(super) fn next(&mut self, allowance: usize, now: Instant) -> Instant {
        self.0 = self.0.max(now) + SPACING / u32::try_from(allowance).unwrap_or(u32::MAX).max(1);
        self.0
    }
}

/// The waiting connections, in order.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: BTreeMap<Position, Arc<Notify>>,
}

impl Queue {
    /// Joins the queue. The result is notified when the position is near the head.
    pub(super) fn join(&mut self, position: Position) -> Arc<Notify> {
        let called = Arc::new(Notify::new());
        self.waiting.insert(position, Arc::clone(&called));
        self.call();
        called
    }

    /// Leaves the queue, if it was in it, and notifies the new head.
    pub(super) fn leave(&mut self, position: Position) {
        if self.waiting.remove(&position).is_some() {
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
        let position = |id| Position { demoted: false, due: now, id };
        let waiting: Vec<_> = (0..6).map(|id| queue.join(position(id))).collect();
        let called = || waiting.iter().map(|one| is_called(one)).collect::<Vec<_>>();
        assert_eq!(called(), [true, true, true, true, false, false]);
        queue.leave(position(2));
        assert!(is_called(&waiting[4]) && !is_called(&waiting[5]));
        queue.leave(position(2));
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
        // Occasional connections are not delayed.
        assert_eq!(office.next(1, start + Duration::from_secs(60)), start + Duration::from_secs(60) + SPACING);
        assert!(Pace::new(start).next(4, start) < Pace::new(start).next(1, start));
    }
}

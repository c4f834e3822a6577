//! Decides when this node sends the changes that the webhook lacks. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_rpc::wire::monitor::Event;
use tokio::time::Instant;

/// The seconds between attempts. After the last, a node tries again only with the next change.
const RETRY_DELAYS: [u64; 6] = [2, 10, 30, 120, 600, 1_800];

/// Events by subject.
pub(super) type Events = BTreeMap<String, Event>;

#[derive(Debug)]
struct Waiting {
    since: Instant,
    event: Event,
    is_attempted: bool,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: BTreeMap<String, Waiting>,
    failures: usize,
    failed_at: Option<Instant>,
}

impl Queue {
    /// Takes the current `changes`, and the last delivery of any node about each subject. Returns what to send now: once a change
    /// has lasted for `delay`, all that have lasted for half as long.
    pub(super) fn look(&mut self, mut changes: Events, reported: &Events, delay: Duration, now: Instant) -> Vec<Event> {
        self.waiting.retain(|subject, Waiting { event, is_attempted, .. }| match changes.remove(subject) {
            Some(change) if change.state.is_empty() == event.state.is_empty() => {
                // A retry reports the outage, and not the last step of the recovery.
                if !*is_attempted {
                    *event = Event { at_us: event.at_us, ..change };
                }
                true
            }
            Some(_) => false,
            // A failure that ended while the webhook was unavailable is still worth a message.
            None => *is_attempted && !event.state.is_empty() && reported.get(subject).is_none_or(|last| last.at_us < event.at_us),
        });
        if !changes.is_empty() {
            (self.failures, self.failed_at) = (0, None);
        }
        self.waiting
            .extend(changes.into_iter().map(|(subject, event)| (subject, Waiting { since: now, event, is_attempted: false })));

        let may_retry = |at| RETRY_DELAYS.get(self.failures - 1).is_some_and(|seconds| now >= at + Duration::from_secs(*seconds));
        if !self.failed_at.is_none_or(may_retry) || self.waiting.values().all(|waiting| now < waiting.since + delay) {
            return Vec::new();
        }
        let due = self.waiting.values_mut().filter(|waiting| waiting.is_attempted || now >= waiting.since + delay / 2);
        due.map(|waiting| {
            waiting.is_attempted = true;
            waiting.event.clone()
        })
        .collect()
    }

    /// Records the outcome of sending what [`Self::look`] returned.
    pub(super) fn attempted(&mut self, is_delivered: bool, now: Instant) {
        (self.failures, self.failed_at) = if is_delivered { (0, None) } else { (self.failures + 1, Some(now)) };
        self.waiting.retain(|_, waiting| !(is_delivered && waiting.is_attempted));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a node sends, if a failure lasts for `lasts` seconds, the webhook works from `works_from` on, and
    /// another node reports the failure at `other_at`.
    fn attempts(lasts: u64, works_from: u64, other_at: u64) -> Vec<u64> {
        let (mut queue, mut reported, start) = (Queue::default(), Events::new(), Instant::now());
        let failure = |at_us| Events::from([("a".to_owned(), Event { at_us, state: "failure".to_owned(), ..Event::default() })]);
        let mut sent = Vec::new();
        for second in 0..10_000 {
            let now = start + Duration::from_secs(second);
            if second == other_at {
                reported = failure(second);
            }
            let changes = if second < lasts && reported.is_empty() { failure(second) } else { Events::new() };
            if !queue.look(changes, &reported, Duration::from_secs(5), now).is_empty() {
                sent.push(second);
                queue.attempted(second >= works_from, now);
                if second >= works_from {
                    reported = failure(second);
                }
            }
        }
        sent
    }

    const NEVER: u64 = u64::MAX;

    #[test]
    fn a_failure_is_sent_once_and_a_glitch_never() {
        assert_eq!(attempts(NEVER, 0, NEVER), [5]);
        assert!(attempts(4, 0, NEVER).is_empty() && attempts(NEVER, 0, 3).is_empty());
    }

    #[test]
    fn a_retry_has_the_text_of_the_first_attempt() {
        let (mut queue, start) = (Queue::default(), Instant::now());
        for (second, text) in [(0, "unreachable"), (60, "catching up")] {
            let event = Event { state: "failure".to_owned(), message: text.to_owned(), ..Event::default() };
            let now = start + Duration::from_secs(second);
            assert_eq!(
                queue.look([("a".to_owned(), event)].into(), &Events::new(), Duration::ZERO, now)[0].message,
                "unreachable"
            );
            queue.attempted(false, now);
        }
    }

    #[test]
    fn retries_are_bounded_outlast_the_failure_and_end_when_another_node_succeeds() {
        assert_eq!(attempts(NEVER, NEVER, NEVER), [5, 7, 17, 47, 167, 767, 2_567]);
        assert_eq!(attempts(6, 10, NEVER), [5, 7, 17]);
        assert_eq!(attempts(NEVER, NEVER, 15), [5, 7]);
    }
}

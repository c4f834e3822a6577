//! Decides when a background job has failed for long enough to be reported. Nodes and `causeway link` follow the same rule.

use std::time::{Duration, Instant};

/// How long a job may fail before it is reported, for a fault that does not clear by itself, such as an unreadable file or a
/// rejected key.
pub const LOCAL_GRACE: Duration = Duration::from_secs(30);
/// How long a job may fail before it is reported, if a remote service does not answer and may only be restarting.
pub const REMOTE_GRACE: Duration = Duration::from_secs(120);

/// A job's failures since its last success. A single failure is never reported, however long the job waits to retry.
#[derive(Debug, Default)]
pub struct Outage {
    since: Option<Instant>,
    lasting: Option<String>,
}

impl Outage {
    /// Records a failed attempt. It is reported if the failures span `grace`, which must not be zero.
    pub fn failed(&mut self, why: String, grace: Duration, now: Instant) {
        if now.saturating_duration_since(*self.since.get_or_insert(now)) >= grace || self.lasting.is_some() {
            self.lasting = Some(why);
        }
    }

    /// Records a successful attempt.
    pub fn end(&mut self) {
        *self = Self::default();
    }

    /// Whether the latest attempt has failed.
    #[must_use]
    pub const fn is_ongoing(&self) -> bool {
        self.since.is_some()
    }

    /// The latest failure, once it should be reported.
    #[must_use]
    pub fn lasting(&self) -> Option<&str> {
        self.lasting.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Attempts are 20 s apart: a `l`ocal failure, a `r`emote one, or a `s`uccess.
    #[test]
    fn failures_are_reported_from_the_end_of_their_grace_until_a_success() {
        for (attempts, expected) in [("llsllsl", "......."), ("lllrsl", "..RR.."), ("rrrrrrrs", "......R.")] {
            let (mut outage, mut now) = (Outage::default(), Instant::now());
            let mut reported = String::new();
            for attempt in attempts.chars() {
                now += Duration::from_secs(20);
                match attempt {
                    'l' => outage.failed(String::new(), LOCAL_GRACE, now),
                    'r' => outage.failed(String::new(), REMOTE_GRACE, now),
                    _ => outage.end(),
                }
                reported.push(if outage.lasting().is_some() { 'R' } else { '.' });
            }
            assert_eq!(reported, expected, "{attempts}");
        }
    }
}

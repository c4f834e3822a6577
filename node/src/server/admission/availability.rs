//! Decides from a series of probes whether an admission service has an outage.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::source::Failure;

const PROBE_PAUSE: Duration = Duration::from_secs(2);

/// Probes must fail for this long to count as an outage, so that a quick restart of the service does not.
const OUTAGE_AFTER: Duration = Duration::from_secs(10);

/// Replaces `OUTAGE_AFTER` for a service that has never answered. It is shorter, because such a service is probably
/// misconfigured, which a rollout must notice.
const OUTAGE_AFTER_AT_START: Duration = Duration::from_secs(5);

/// Consecutive probes that must pass to end an outage.
const PASSES_TO_RECOVER: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Availability(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    has_answered: bool,
    passes: u32,
    /// When the current run of failed probes began, and its latest failure.
    failing: Option<(Instant, Failure)>,
    outage: Option<Failure>,
}

impl Availability {
    /// The cause of the current outage.
    pub(super) fn outage(&self) -> Option<Failure> {
        self.0.lock().outage.clone()
    }

    /// Waits for `probe`, records its result, and pauses until the next probe is due. An outage is not logged here, but as a
    /// health finding of the node.
    pub(super) async fn observe(&self, network: &str, source: &str, probe: impl Future<Output = Result<(), Failure>>) {
        let started = Instant::now();
        let result = probe.await;
        self.0.lock().record(network, source, started, result);
        sleep(PROBE_PAUSE).await;
    }
}

impl State {
    fn record(&mut self, network: &str, source: &str, started: Instant, result: Result<(), Failure>) {
        let Err(failure) = result else {
            (self.has_answered, self.passes, self.failing) = (true, self.passes.saturating_add(1), None);
            if self.passes >= PASSES_TO_RECOVER && self.outage.take().is_some() {
                tracing::info!(network, source, "admission source is available again");
            }
            return;
        };
        self.passes = 0;
        let Some((since, previous)) = &mut self.failing else {
            tracing::info!(network, source, error = failure.why, "failed to query an admission source; retrying");
            self.failing = Some((started, failure));
            return;
        };
        let is_lasting = since.elapsed() >= if self.has_answered { OUTAGE_AFTER } else { OUTAGE_AFTER_AT_START };
        // Replace the reported cause only when an error repeats, so that alternating errors do not keep changing the health
        // finding.
        if is_lasting && (self.outage.is_none() || *previous == failure) {
            self.outage = Some(failure.clone());
        }
        *previous = failure;
    }
}

#[cfg(test)]
mod tests {
    use super::super::Denial;
    use super::*;

    /// Runs one probe per character, and returns the outage after each. `.` means success or no outage, a letter is an error, and
    /// the error `T` takes 5 s.
    async fn outages(probes: &str) -> String {
        let (availability, mut outages) = (Availability::default(), String::new());
        for result in probes.chars() {
            let probe = async {
                sleep(Duration::from_secs(if result == 'T' { 5 } else { 0 })).await;
                if result == '.' { Ok(()) } else { Err(Failure::unclear(Denial::UrlFailing, result.into())) }
            };
            availability.observe("default", "verify_url", probe).await;
            outages += availability.outage().as_ref().map_or(".", |failure| &failure.why);
        }
        outages
    }

    #[tokio::test(start_paused = true)]
    async fn only_lasting_changes_count() {
        for (probes, expected) in
            [("T.a.aaaaa.T.", "............"), (".aaaaaa.a..a...", "......aaaaaaaa."), (".TT", "..T"), ("aaaababb", "...aaaab")]
        {
            assert_eq!(outages(probes).await, expected, "{probes}");
        }
    }
}

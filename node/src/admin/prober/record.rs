//! What is reported of one target, and when it is probed again.

use std::time::Duration;

use causeway_proto::checks::{Code, Severity};

use super::steps::Outcome;

/// Until a new finding is checked a second time.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Between probes of a failing target, so that its repair shows soon.
const RECHECK_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Record {
    /// With its time in microseconds since the Unix epoch.
    pub(super) reported: Option<(Outcome, u64)>,
    /// The last probe found something new, which is not reported yet.
    is_unconfirmed: bool,
}

impl Record {
    /// A pass is reported at once, and a finding when the next probe does not pass either.
    pub(super) fn update(&mut self, outcome: Outcome, at_us: u64) {
        self.is_unconfirmed = outcome.code.is_some() && outcome.code != self.code() && !self.is_unconfirmed;
        if !self.is_unconfirmed {
            self.reported = Some((outcome, at_us));
        }
    }

    /// The time until the next probe, if that should not wait for the next round.
    pub(super) fn pause(&self) -> Option<Duration> {
        let is_failing = self.code().is_some_and(|code| code.entry().severity == Severity::Failure);
        if self.is_unconfirmed { Some(RETRY_PAUSE) } else { is_failing.then_some(RECHECK_PAUSE) }
    }

    fn code(&self) -> Option<Code> {
        self.reported.as_ref()?.0.code
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_takes_two_probes_and_a_pass_clears_it() {
        let (refused, expiring) = (Some(Code::PortRefused), Some(Code::CertificateExpiring));
        let (retry, recheck) = (Some(RETRY_PAUSE), Some(RECHECK_PAUSE));
        let mut record = Record::default();
        for (found, reported, pause) in [
            (refused, None, retry),
            (None, None, None),
            (refused, None, retry),
            (refused, refused, recheck),
            (refused, refused, recheck),
            (expiring, refused, retry),
            (expiring, expiring, None),
            (None, None, None),
        ] {
            record.update(Outcome { code: found, ..Outcome::default() }, 0);
            assert_eq!((record.code(), record.pause()), (reported, pause));
        }
    }
}

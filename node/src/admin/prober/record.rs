//! What is reported of one target, and when it is probed again.

use std::collections::BTreeSet;
use std::time::Duration;

use causeway_rpc::wire::v1::Proof;

use super::steps::Outcome;

/// Until a new failure is checked a second time.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Between probes of a failing target, so that its repair shows soon.
const RECHECK_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) reported: Outcome,
    /// Of the process that was probed. 0 if the outcome is out of date.
    pub(super) epoch: u64,
    /// In microseconds since the Unix epoch.
    pub(super) at_us: u64,
    /// The last probe found something new, which is not reported yet.
    pub(super) is_unconfirmed: bool,
}

impl Record {
    /// For a target that has not been probed yet, but has `passed` these checks in the past.
    pub(super) fn expecting(passed: BTreeSet<Proof>) -> Self {
        Self { reported: Outcome { passed, ..Outcome::default() }, ..Self::default() }
    }

    /// A pass is reported at once, and a new failure when the next probe has one too. Returns the time until the next probe, if that
    /// should come early.
    pub(super) fn update(&mut self, outcome: Outcome, epoch: u64, at_us: u64) -> Option<Duration> {
        let is_new = outcome.failed.iter().any(|now| self.reported.failed.iter().all(|old| old.proof != now.proof));
        if is_new && !self.is_unconfirmed {
            self.is_unconfirmed = true;
            return Some(RETRY_PAUSE);
        }
        *self = Self { reported: outcome, epoch, at_us, is_unconfirmed: false };
        let mut failed = self.reported.failed.iter();
        failed
            .any(|check| check.passed_before || (check.passed_elsewhere && check.proof().is_essential()))
            .then_some(RECHECK_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::peer::FailedCheck;

    use super::*;

    #[test]
    fn a_finding_takes_two_probes_and_a_pass_clears_it() {
        let (refused, expiring) = (Some(Proof::Port), Some(Proof::Unspecified));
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
            let failed =
                found.map(|proof| FailedCheck { proof: proof.into(), passed_before: found == refused, ..Default::default() });
            assert_eq!(record.update(Outcome { failed: Vec::from_iter(failed), ..Outcome::default() }, 1, 0), pause);
            assert_eq!(record.reported.failed.first().map(FailedCheck::proof), reported);
        }
    }
}

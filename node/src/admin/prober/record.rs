//! Decides which probe results to report about one node, and when to probe it again.

use std::collections::BTreeSet;
use std::time::Duration;

use causeway_rpc::v1::Proof;
use causeway_rpc::wire::peer::FailedCheck;

use super::steps::Outcome;

/// The delay before a new failure is checked a second time.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The interval between probes of a failing target, which is short so that a repair shows soon.
const RECHECK_PAUSE: Duration = Duration::from_secs(5);

/// A target that fails again within this many probes of an outage is flapping, and must then pass this many in a row.
const PASSES_TO_RECOVER: u8 = 3;

#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) reported: Outcome,
    /// The epoch of the process that was probed, or 0 if the outcome is out of date.
    pub(super) epoch: u64,
    /// The time of the probe, in microseconds since the Unix epoch, or 0 before the first.
    pub(super) at_us: u64,
    /// Whether the last probe found a new failure, which is not reported until the next probe confirms it.
    pub(super) is_unconfirmed: bool,
    /// The probes in a row that have passed since an outage was reported; `None` once they are enough.
    pub(super) passes: Option<u8>,
    pub(super) is_flapping: bool,
}

impl Record {
    /// The record for a target that has not been probed yet, but has `passed` these checks in the past. If they were the latest
    /// result for the process `epoch`, they hold until the first probe, because the prober's restart says nothing about it.
    pub(super) fn expecting(passed: BTreeSet<Proof>, epoch: u64) -> Self {
        Self { reported: Outcome { passed, ..Outcome::default() }, epoch, ..Self::default() }
    }

    /// Records an outcome. A new failure is reported once the next probe confirms it. A pass is reported at once, unless the
    /// target is flapping. Returns the time until the next probe, if that should come early.
    pub(super) fn update(&mut self, outcome: Outcome, epoch: u64, at_us: u64) -> Option<Duration> {
        let is_new = outcome.failed.iter().any(|now| self.reported.failed.iter().all(|old| old.proof != now.proof));
        let is_outage = outcome.failed.iter().any(|check| check.passed_before && check.proof().is_essential());
        let passes = self.passes.filter(|_| epoch == self.epoch);
        if is_new && !self.is_unconfirmed && !(is_outage && passes.is_some()) {
            self.is_unconfirmed = true;
            return Some(RETRY_PAUSE);
        }
        self.passes =
            if is_outage { Some(0) } else { passes.map(|passes| passes + 1).filter(|passes| *passes < PASSES_TO_RECOVER) };
        self.is_flapping = passes.and(self.passes).is_some() && (self.is_flapping || (is_outage && passes > Some(0)));
        if is_outage || !self.is_flapping {
            self.reported = outcome;
        }
        (self.epoch, self.at_us, self.is_unconfirmed) = (epoch, at_us, false);
        let should_pass = |check: &FailedCheck| {
            check.passed_before || ((check.passed_elsewhere || check.passed_before_move) && check.proof().is_essential())
        };
        (self.passes.is_some() || self.reported.failed.iter().any(should_pass)).then_some(RECHECK_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_takes_two_probes_and_a_pass_clears_it_except_after_a_relapse() {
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
            (expiring, expiring, recheck),
            (None, None, recheck),
            (refused, refused, recheck),
            (None, refused, recheck),
            (refused, refused, recheck),
            (None, refused, recheck),
            (None, refused, recheck),
            (None, None, None),
            (refused, None, retry),
        ] {
            let failed =
                found.map(|proof| FailedCheck { proof: proof.into(), passed_before: found == refused, ..Default::default() });
            assert_eq!(record.update(Outcome { failed: Vec::from_iter(failed), ..Outcome::default() }, 1, 0), pause);
            assert_eq!(record.reported.failed.first().map(FailedCheck::proof), reported);
        }
    }
}

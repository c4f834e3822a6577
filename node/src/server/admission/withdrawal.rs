//! Detects an admission source that responds but refuses the clients that it used to approve, as a control server with an
//! empty database does.
//!
//! Only keys that the source once approved count as evidence, so unknown clients cannot trigger the health finding. Nor do
//! keys that the link's list lacks: their machines were deleted, as ephemeral ones are all day.

use std::time::Duration;

use futures::future::join_all;

use super::Applicant;

/// Only answers within this period are considered.
pub(super) const WINDOW: Duration = Duration::from_secs(3600);

/// How many withdrawn keys are queried again, so that a repaired source is noticed before any client retries.
pub(super) const SAMPLE_LEN: usize = 3;

/// The numbers of withdrawn keys needed for a warning and for a failure. Removing one machine is routine, even if it was the only
/// one.
const WARNING_KEYS_MIN: usize = 2;
const FAILURE_KEYS_MIN: usize = 3;

/// A source's recent answers about the keys that it has approved.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Keys whose last answer is an approval.
    pub(super) approved: usize,
    /// The client that was approved most recently.
    pub(super) last_approved: Option<Applicant>,
    /// Keys whose approval ended within the window.
    pub(super) withdrawn: usize,
    /// Keys whose approval ended after the source last approved any key.
    pub(super) withdrawn_in_a_row: usize,
    /// Some withdrawn keys.
    pub(super) sample: Vec<Applicant>,
}

/// How many of its approvals a source has withdrawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Withdrawal {
    Most,
    /// As far as is known, the source admits none of its clients.
    All,
}

impl Tally {
    /// Decides whether the source has withdrawn most or all of its approvals.
    ///
    /// If the counts suggest so, `allows` is asked about a sample of the keys to confirm it. A query that fails confirms nothing,
    /// because an outage is reported separately.
    pub(super) async fn judge<F: Future<Output = Option<bool>>>(self, allows: impl Fn(Applicant) -> F) -> Option<Withdrawal> {
        let is_most = self.withdrawn >= WARNING_KEYS_MIN && self.withdrawn > self.approved;
        let may_be_all = self.withdrawn_in_a_row >= FAILURE_KEYS_MIN;
        if !is_most && !may_be_all {
            return None;
        }
        let answers = join_all(self.sample.into_iter().chain(self.last_approved).map(allows)).await;
        if may_be_all && answers.iter().all(|answer| *answer == Some(false)) {
            Some(Withdrawal::All)
        } else if is_most && answers.contains(&Some(false)) {
            Some(Withdrawal::Most)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use causeway_proto::key::NodePublic;
    use tokio::time::advance;

    use super::super::approvals::SourceAnswers;
    use super::*;

    /// Records the answers for these clients, a second after the last ones.
    async fn answer(source: &SourceAnswers, clients: Range<u8>, is_allowed: bool) {
        advance(Duration::from_secs(1)).await;
        for key in clients.map(|number| NodePublic::from_bytes([number; 32])) {
            if is_allowed {
                source.approve(Applicant { key, source: Applicant::ANYWHERE });
            } else {
                source.deny(key);
            }
        }
    }

    async fn judge(source: &SourceAnswers, allowed: Range<u8>) -> Option<Withdrawal> {
        source.tally(|_| false).judge(|client| std::future::ready(Some(allowed.contains(&client.key.as_bytes()[0])))).await
    }

    #[tokio::test(start_paused = true)]
    async fn strangers_and_a_few_removals_are_no_finding_and_many_warn_for_an_hour() {
        let source = SourceAnswers::detached(WINDOW);
        answer(&source, 0..12, true).await;
        answer(&source, 8..200, false).await;
        assert_eq!(judge(&source, 0..8).await, None);
        answer(&source, 2..8, false).await;
        assert_eq!(judge(&source, 0..2).await, Some(Withdrawal::Most));

        advance(WINDOW).await;
        answer(&source, 0..2, true).await;
        answer(&source, 2..12, false).await;
        assert_eq!(judge(&source, 0..2).await, None, "the removed machines keep retrying");
    }

    #[tokio::test(start_paused = true)]
    async fn deleted_machines_are_no_finding() {
        let source = SourceAnswers::detached(WINDOW);
        answer(&source, 0..12, true).await;
        answer(&source, 0..12, false).await;
        assert_eq!(judge(&source, 0..0).await, Some(Withdrawal::All));
        assert_eq!(source.tally(|_| true).judge(|_| std::future::ready(Some(false))).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lockout_shows_although_most_clients_are_offline_and_lasts_until_its_repair() {
        let source = SourceAnswers::detached(Duration::ZERO);
        answer(&source, 0..12, true).await;
        answer(&source, 0..3, false).await;
        assert_eq!(judge(&source, 0..0).await, Some(Withdrawal::All));
        advance(2 * WINDOW).await;
        answer(&source, 0..3, false).await;
        assert_eq!(judge(&source, 0..0).await, Some(Withdrawal::All));
        assert_eq!(judge(&source, 0..12).await, None);
    }
}

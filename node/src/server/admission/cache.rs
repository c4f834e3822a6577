//! Caches the decisions of an admission source, reuses a stale approval during an outage, and merges concurrent queries about one
//! applicant.
//!
//! Approvals and denials are cached separately, so that unknown clients cannot evict the entries of admitted ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::key::NodePublic;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::approvals::SourceAnswers;
use super::availability::Availability;
use super::generations::{CACHED_MAX, Generations};
use super::metrics::{AdmissionMetrics, Came};
pub(crate) use super::source::{Failure, Source};
use super::withdrawal::Withdrawal;
use super::{Applicant, Decision, Denial, Verdict};
use crate::base::lifecycle::clock::now;

/// The most concurrent queries to one source.
const QUERIES_MAX: usize = 256;

/// A source that has decided within this time is not probed.
const IDLE_BEFORE_PROBE: Duration = Duration::from_secs(10);

/// How long decisions are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lifetimes {
    /// How long an approval is cached.
    pub allow: Duration,
    /// How long a denial is cached.
    pub deny: Duration,
    /// The maximum age of an approval that is reused while the source is unavailable.
    pub stale: Duration,
}

type Question = Shared<BoxFuture<'static, Verdict>>;

/// An admission source with a cache in front of it.
pub(crate) struct Cached<S> {
    shared: Arc<Inner<S>>,
}

struct Inner<S> {
    source: S,
    lifetimes: Lifetimes,
    metrics: AdmissionMetrics,
    asking: Semaphore,
    memory: Mutex<Memory>,
    answers: Mutex<Answers>,
    availability: Availability,
    /// The stored answers of all nodes. An approval among them is reused only when the source fails.
    stored: SourceAnswers,
}

/// What the source's recent answers show about it.
#[derive(Clone, Copy, Default)]
struct Answers {
    /// When the source last allowed or denied any key.
    decided_at: Option<Instant>,
    /// The client that the source last allowed on this node.
    allowed: Option<Applicant>,
    withdrawal: Option<Withdrawal>,
    /// Set when the source fails to decide on a login. Cleared when it allows a login, or answers a probe about a previously
    /// allowed client.
    is_suspect: bool,
}

impl<S> Clone for Cached<S> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<S> std::fmt::Debug for Cached<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cached").field("lifetimes", &self.shared.lifetimes).finish_non_exhaustive()
    }
}

struct Memory {
    allowed: Generations<Applicant, Instant>,
    denied: Generations<Applicant, (Denial, Instant)>,
    /// The queries in progress. An entry is removed when its query completes or has no waiters left.
    questions: HashMap<Applicant, WeakShared<BoxFuture<'static, Verdict>>>,
}

impl<S: Source> Cached<S> {
    /// Wraps `source` in an empty cache.
    pub(super) fn new(source: S, lifetimes: Lifetimes, metrics: AdmissionMetrics, stored: SourceAnswers) -> Self {
        let memory = Memory {
            allowed: Generations::with_max(CACHED_MAX),
            denied: Generations::with_max(CACHED_MAX),
            questions: HashMap::new(),
        };
        let (asking, memory) = (Semaphore::new(QUERIES_MAX), Mutex::new(memory));
        let (answers, availability) = Default::default();
        Self { shared: Arc::new(Inner { source, lifetimes, metrics, asking, memory, answers, availability, stored }) }
    }

    /// Returns the cached verdict, or else queries the source.
    pub(super) async fn judge(&self, applicant: Applicant) -> Verdict {
        let question = {
            let mut memory = self.shared.memory.lock();
            // The source may have denied the key since, at another address or on another node.
            let holds = |decision: &Decision| *decision != Decision::Allow || !self.shared.stored.is_revoked(&applicant.key);
            if let Some(decision) = memory.fresh(&applicant, self.shared.lifetimes, now()).filter(holds) {
                self.shared.metrics.question(self.shared.source.label(), Came::Remembered);
                return decision.into();
            }
            memory.questions.get(&applicant).and_then(WeakShared::upgrade).unwrap_or_else(|| {
                let question = Inner::question(Arc::clone(&self.shared), applicant);
                if let Some(weak) = question.downgrade() {
                    memory.questions.insert(applicant, weak);
                }
                question
            })
        };
        question.await
    }

    /// Queries the source although an approval may be cached. A denial ends the key's cached and stored approvals.
    pub(super) async fn reconsider(&self, applicant: Applicant) -> Result<Decision, Failure> {
        let inner = &self.shared;
        let answer = inner.answer(applicant).await;
        if matches!(answer, Ok(Decision::Deny(_))) {
            inner.memory.lock().record_answer(applicant, &answer, &inner.stored, now());
        }
        answer
    }

    /// Queries the source without reading or updating the cache.
    ///
    /// # Errors
    /// The source failed to decide.
    pub(crate) async fn ask(&self, applicant: Applicant) -> Result<Decision, Failure> {
        self.shared.answer(applicant).await
    }

    /// Checks that the source can decide, by asking it about the unknown client `stranger`. A failed login is not an outage by
    /// itself and only causes a probe, so unknown clients cannot fake an outage.
    pub(super) async fn probe(&self, stranger: Applicant) -> Result<(), Failure> {
        let Answers { decided_at, is_suspect, .. } = *self.shared.answers.lock();
        // After a failed login, ask about a real client, because a service may fail only for the keys that it knows.
        if is_suspect && let Some(member) = self.shared.member() {
            self.shared.within_deadline(self.shared.source.ask(member)).await?;
            self.shared.answers.lock().is_suspect = false;
            return Ok(());
        }
        if self.outage().is_none() && decided_at.is_some_and(|at| now().saturating_duration_since(at) < IDLE_BEFORE_PROBE) {
            return Ok(());
        }
        self.probe_now(stranger).await
    }

    /// Probes the source even if it has decided recently, unlike [`Self::probe`].
    pub(super) async fn probe_now(&self, stranger: Applicant) -> Result<(), Failure> {
        let inner = &self.shared;
        // A probe does not queue behind logins.
        let ask = |applicant| inner.within_deadline(inner.source.ask(applicant));
        let Err(failure) = ask(stranger).await else { return Ok(()) };
        // Some services answer unknown keys with an error status, which derper accepts as a denial. So ask about a real client
        // before reporting a failure.
        if failure.otherwise != inner.source.unreachable()
            && let Some(member) = inner.member()
        {
            return ask(member).await.map(drop);
        }
        Err(failure)
    }

    /// Whether the source allows the client now, or `None` if it fails to decide. The answer is not cached.
    pub(super) async fn allows_now(&self, client: Applicant) -> Option<bool> {
        self.ask(client).await.ok().map(|decision| decision == Decision::Allow)
    }

    /// Checks whether the source now refuses the clients that it used to approve, and stores the result for [`Self::withdrawal`].
    pub(super) async fn review_approvals<F: Future<Output = Option<bool>>>(
        &self,
        is_deleted: impl Fn(&NodePublic) -> bool,
        allows: impl Fn(Applicant) -> F,
    ) {
        let withdrawal = self.shared.stored.tally(is_deleted).judge(allows).await;
        self.shared.answers.lock().withdrawal = withdrawal;
    }

    pub(super) fn withdrawal(&self) -> Option<Withdrawal> {
        self.shared.answers.lock().withdrawal
    }

    /// Updates the source's availability metric, and then runs and records one probe: see [`Availability::observe`].
    pub(super) async fn observe(&self, network: &str, probe: impl Future<Output = Result<(), Failure>>) {
        self.shared.metrics.set_source_up(network, self.label(), self.outage().is_none());
        self.shared.availability.observe(network, self.label(), probe).await;
    }

    /// Whether the source has ever allowed or denied a key.
    pub(super) fn has_decided(&self) -> bool {
        self.shared.answers.lock().decided_at.is_some()
    }

    pub(super) fn outage(&self) -> Option<Failure> {
        self.shared.availability.outage()
    }

    /// Whether any approval is recent enough to count during an outage.
    pub(super) fn has_approvals(&self) -> bool {
        self.shared.stored.has_approvals()
    }

    /// Whether the source has allowed a client on this node.
    pub(super) fn has_allowed(&self) -> bool {
        self.shared.answers.lock().allowed.is_some()
    }

    /// A real client to ask the source about: see [`Inner::member`].
    pub(super) fn member(&self) -> Option<Applicant> {
        self.shared.member()
    }

    pub(super) fn stored(&self) -> &SourceAnswers {
        &self.shared.stored
    }

    pub(super) fn source(&self) -> &S {
        &self.shared.source
    }

    /// The name of the source's field in the configuration.
    pub(crate) fn label(&self) -> &'static str {
        self.shared.source.label()
    }
}

impl<S: Source> Inner<S> {
    /// A real client to ask about: the last that the source has allowed here or, failing that, on any node or before a restart.
    fn member(&self) -> Option<Applicant> {
        let allowed = self.answers.lock().allowed;
        allowed.or_else(|| self.stored.tally(|_| false).last_approved)
    }

    async fn answer(&self, applicant: Applicant) -> Result<Decision, Failure> {
        let answered = async {
            // The semaphore is never closed.
            let _turn = self.asking.acquire().await;
            self.source.ask(applicant).await
        };
        self.within_deadline(answered).await
    }

    async fn within_deadline(&self, answered: impl Future<Output = Result<Decision, Failure>>) -> Result<Decision, Failure> {
        let answer = timeout(self.source.deadline(), answered).await.unwrap_or_else(|_| {
            let why = format!("no response within {} s", self.source.deadline().as_secs());
            Err(Failure { otherwise: self.source.unreachable(), why })
        });
        match &answer {
            Ok(_) => self.answers.lock().decided_at = Some(now()),
            Err(Failure { why, .. }) => tracing::debug!(source = self.source.label(), error = why, "admission query failed"),
        }
        answer
    }

    fn question(inner: Arc<Self>, applicant: Applicant) -> Question {
        let forget = Forget { inner, applicant };
        let ask = async move {
            let inner = &forget.inner;
            let answer = inner.answer(applicant).await;
            match &answer {
                Ok(Decision::Allow) => {
                    let mut answers = inner.answers.lock();
                    (answers.allowed, answers.is_suspect) = (Some(applicant), false);
                }
                Ok(Decision::Deny(_)) => {}
                // A refusal by an error status does not indicate that the service is failing.
                Err(failure) => inner.answers.lock().is_suspect |= failure.otherwise != Decision::Deny(Denial::UrlStatus),
            }
            let verdict = inner.memory.lock().record_answer(applicant, &answer, &inner.stored, now());
            inner.metrics.question(inner.source.label(), came(&answer, verdict));
            verdict
        };
        ask.boxed().shared()
    }
}

const fn came(answer: &Result<Decision, Failure>, verdict: Verdict) -> Came {
    match (answer, verdict) {
        (Ok(Decision::Allow), _) => Came::Allowed,
        (Ok(Decision::Deny(_)), _) => Came::Denied,
        (Err(_), Verdict::Approved) => Came::Stale,
        (Err(_), _) => Came::Failed,
    }
}

/// Removes a query's entry when dropped, whether the query completed or was cancelled.
struct Forget<S> {
    inner: Arc<Inner<S>>,
    applicant: Applicant,
}

impl<S> Drop for Forget<S> {
    fn drop(&mut self) {
        self.inner.memory.lock().questions.remove(&self.applicant);
    }
}

impl Memory {
    fn fresh(&mut self, applicant: &Applicant, lifetimes: Lifetimes, now: Instant) -> Option<Decision> {
        let is_younger = |at: Instant, than: Duration| now.saturating_duration_since(at) < than;
        if self.allowed.find(applicant).is_some_and(|at| is_younger(at, lifetimes.allow)) {
            return Some(Decision::Allow);
        }
        let (denial, at) = self.denied.find(applicant)?;
        is_younger(at, lifetimes.deny).then_some(Decision::Deny(denial))
    }

    fn record_answer(
        &mut self,
        applicant: Applicant,
        answer: &Result<Decision, Failure>,
        stored: &SourceAnswers,
        now: Instant,
    ) -> Verdict {
        match answer {
            Ok(Decision::Allow) => {
                self.denied.remove(&applicant);
                self.allowed.insert(applicant, now);
                stored.approve(applicant);
                Verdict::Approved
            }
            Ok(Decision::Deny(denial)) => {
                self.allowed.remove(&applicant);
                self.denied.insert(applicant, (*denial, now));
                stored.deny(applicant.key);
                Verdict::Denied(*denial)
            }
            Err(_) if stored.approval(applicant).is_some() => Verdict::Approved,
            Err(Failure { otherwise: Decision::Allow, .. }) => Verdict::Unchecked,
            Err(Failure { otherwise: Decision::Deny(denial), .. }) => Verdict::Denied(*denial),
        }
    }
}

#[cfg(test)]
mod tests;

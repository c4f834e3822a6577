//! `causeway derpmap sync --watch`. Fetching, probing and publishing run side by side, so that a failover never waits for the
//! fleet.
//!
//! Every failure is retried, except a usage error before the first success.

use std::time::Duration;

use causeway_proto::text::printable;
use causeway_rpc::wire::tokens::MapReport;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::fault::{Fault, Symptom};
use super::feed::Feed;
use super::fleet::Fleet;
use super::job::Job;
use super::map::Map;
use super::plan::Plan;
use super::publisher::Publisher;
use super::silence::{self, Probed};
use crate::base::failure::Failure;
use crate::base::output::{News, Output, note};
use crate::client::token::TokenClient;

/// Interval between observations of the control server.
const OBSERVE_PERIOD: Duration = Duration::from_secs(2);
/// Minimum time between a poll of the fleet and an extra poll that delivers a changed report.
const REPORT_PAUSE: Duration = Duration::from_millis(250);

/// What the three tasks share.
struct Link {
    interval: Duration,
    has_token: bool,
    /// The fleet's latest answer. `None` before the first map.
    fleet: watch::Sender<Option<Fleet>>,
    /// The probe results. `None` until every node has been probed, because a restarted process would otherwise move a failing
    /// node back to the front.
    probed: watch::Sender<Option<Probed>>,
    published: watch::Sender<Map>,
    report: watch::Sender<MapReport>,
    fetching: Job,
    /// Fails while an unchanged map cannot be checked or restored.
    rechecking: Job,
}

/// The latest attempt to publish.
#[derive(Default)]
struct Attempt {
    map: Map,
    planned_at: Option<Instant>,
    repeat_at: Option<Instant>,
    failure: Option<String>,
    /// `map` is still published, so a failure to publish it again does not affect clients yet.
    is_published: bool,
    has_ever_succeeded: bool,
}

pub(super) async fn run(
    feed: Feed<'_>,
    mut publisher: Publisher<'_>,
    token: Option<&TokenClient>,
    interval: Duration,
    pushing_names: &Job,
    output: &mut Output<'_>,
) -> Failure {
    let mut failures = News::default();
    while let Err(failure) = publisher.load().await {
        if let Some(token) = token {
            // Report the cause, so that the fleet can show it and does not conclude that `causeway link` is dead.
            let why = retrying(&failure);
            drop(token.get_map(Some(publisher.report(interval, vec![why.clone()], Some(&why)))).await);
        }
        if matches!(failure, Failure::Usage(_)) {
            return failure;
        }
        failures.tell(retrying(&failure));
        sleep(interval).await;
    }
    let follows_faults = publisher.follows_faults();
    let link = Link {
        interval,
        has_token: token.is_some(),
        fleet: watch::Sender::new(None),
        probed: watch::Sender::new((!follows_faults).then(Probed::default)),
        published: watch::Sender::new(publisher.published().clone()),
        report: watch::Sender::new(publisher.report(interval, Vec::new(), None)),
        fetching: Job::default(),
        rechecking: Job::default(),
    };
    let known = publisher.published().clone();
    tokio::select! {
        failure = link.keep_fetching(feed, known, follows_faults) => failure,
        failure = link.keep_publishing(publisher, pushing_names, output) => failure,
        never = silence::keep_probing(&link.fleet, &link.published, token, &link.probed), if follows_faults || token.is_some() => match never {},
    }
}

impl Link {
    /// Forgets which nodes the fleet has reported as broken. While the fleet does not answer, only this process's own probes
    /// count.
    fn forget_verdicts(&self) {
        self.fleet.send_if_modified(|fleet| {
            if let Some(fleet) = fleet {
                fleet.broken.clear();
            }
            false
        });
    }

    async fn keep_fetching(&self, mut feed: Feed<'_>, mut known: Map, follows_faults: bool) -> Failure {
        let mut reports = self.report.subscribe();
        let mut failures = News::default();
        loop {
            let report = reports.borrow_and_update().clone();
            let is_first = self.fleet.borrow().is_none();
            match feed.next(&known, Some(report)).await {
                Ok(fleet) => {
                    known.clone_from(&fleet.map);
                    self.fleet.send_replace(Some(fleet));
                    self.fetching.succeeded();
                    failures = News::default();
                }
                Err(usage @ Failure::Usage(_)) if is_first => return usage,
                Err(failure) => {
                    failures.tell(retrying(&failure));
                    match failure {
                        // Unreachable nodes are not a failure of this job, because the fleet reports them itself.
                        Failure::Unreachable(_) => self.fetching.succeeded(),
                        _ => self.fetching.failed("the map is not updated", &failure),
                    }
                    self.forget_verdicts();
                    if is_first && follows_faults && !known.regions.is_empty() {
                        self.fleet.send_replace(Some(Fleet::behind(&known)));
                    }
                }
            }
            tokio::select! {
                () = sleep(self.interval) => {}
                _ = async { tokio::join!(sleep(REPORT_PAUSE), reports.changed()) }, if self.has_token => {}
            }
        }
    }

    async fn keep_publishing(&self, mut publisher: Publisher<'_>, pushing_names: &Job, output: &mut Output<'_>) -> Failure {
        let mut maps = self.fleet.subscribe();
        let mut probes = self.probed.subscribe();
        let mut attempt = Attempt::default();
        let mut told = Vec::new();
        loop {
            publisher.observe().await;
            let fleet = maps.borrow_and_update().clone();
            let probed = probes.borrow_and_update().clone();
            let faults = probed.as_ref().map(|probed| if publisher.follows_faults() { &probed.faults[..] } else { &[] });
            let mut problems = Vec::new();
            let mut remarks = Vec::from_iter(publisher.failover_obstacle().map(|why| format!("the map has no failover: {why}")));
            if let (Some(fleet), Some(faults)) = (fleet, faults) {
                let plan = publisher.plan(&fleet, faults);
                if let Err(failure) = self.publish_if_due(&mut publisher, &plan, faults, &mut attempt, output).await {
                    return failure;
                }
                self.published.send_replace(publisher.published().clone());
                problems = attempt
                    .failure
                    .clone()
                    .filter(|_| !attempt.is_published)
                    .map_or_else(|| plan.problems(), |failure| vec![failure]);
                remarks.extend(fleet.warnings);
            }
            remarks.extend(attempt.failure.clone().filter(|_| attempt.is_published));
            problems.extend([&self.rechecking, &self.fetching].into_iter().filter_map(Job::problem));
            let mut report = publisher.report(self.interval, problems, attempt.failure.as_deref());
            report.warnings.extend(pushing_names.problem());
            let outages = faults.into_iter().flatten().filter(|fault| fault.symptom != Symptom::Refusing);
            report.silent = outages.map(|fault| fault.name.clone()).collect();
            report.answering = probed.map(|probed| probed.answering).unwrap_or_default();
            report.silent.retain(|name| !report.answering.contains(name));
            remarks.extend(report.problems.iter().chain(&report.warnings).cloned());
            for remark in remarks.iter().filter(|remark| !told.contains(*remark)) {
                note(remark);
            }
            told = remarks;
            if *self.report.borrow() != report {
                self.report.send_replace(report);
            }
            tokio::select! { () = sleep(OBSERVE_PERIOD) => {}, _ = maps.changed() => {}, _ = probes.changed() => {} }
        }
    }

    /// Publishes the map if that is due. Fails only if the command should end.
    async fn publish_if_due(
        &self,
        publisher: &mut Publisher<'_>,
        plan: &Plan,
        faults: &[Fault],
        last: &mut Attempt,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if last.map == plan.map && last.repeat_at.is_some_and(|at| Instant::now() < at) {
            return Ok(());
        }
        if last.map != plan.map {
            last.map.clone_from(&plan.map);
            (last.planned_at, last.is_published) = (Some(Instant::now()), false);
            self.rechecking.succeeded();
        }
        let period = publisher.recheck_period(self.interval, last.planned_at.map_or(Duration::ZERO, |at| at.elapsed()));
        match publisher.publish(plan, faults, false).await {
            Ok(published) => {
                if published.changed || !last.has_ever_succeeded {
                    output.event(&published, || published.to_string())?;
                }
                last.has_ever_succeeded = true;
                last.is_published = true;
                last.failure = None;
                self.rechecking.succeeded();
                last.repeat_at = Some(Instant::now() + period);
            }
            Err(usage @ Failure::Usage(_)) if !last.has_ever_succeeded => return Err(usage),
            Err(failure) => {
                last.is_published &= !publisher.is_overwritten();
                if last.is_published {
                    self.rechecking.failed("the published map cannot be checked or restored", &failure);
                }
                last.failure = Some(retrying(&failure));
                last.repeat_at = Some(Instant::now() + self.interval.min(period));
            }
        }
        Ok(())
    }
}

fn retrying(failure: &Failure) -> String {
    format!("{}; retrying", printable(&failure.to_string()))
}

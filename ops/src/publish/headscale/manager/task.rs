//! The manager's loop: it observes Headscale, asks [`decide`] what to do, and does that.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use causeway_proto::text::{abridged, one_line};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::decide::{Decision, Facts, Response, decide};
use super::limit::Reason;
use super::preflight::Purpose;
use super::server::Run;
use super::settings::Settings;
use super::{Manager, config_edit, link_file, touch};
use crate::base::output::note;
use crate::publish::headscale::local::Config;
use crate::publish::headscale::manager_status;
use crate::publish::map::Map;

pub(super) const FILE_INTERVAL: Duration = Duration::from_millis(100);
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(2);
/// Delays before a failed map is tried again: `RETRY_IGNORED` if the restart had no effect, and `RETRY_FATAL` if Headscale
/// started only without that map.
const RETRY_IGNORED: Duration = Duration::from_secs(60);
const RETRY_FATAL: Duration = Duration::from_secs(3600);

/// A Headscale that runs, and could be restarted.
struct Seen {
    config: Config,
    run: Run,
    has_wrong_order: bool,
}

impl Manager {
    /// Runs until `stop`, or until a Headscale that is its child has exited. A restart that has begun is completed first.
    pub(crate) async fn run(mut self, stop: &CancellationToken) {
        let status_file = self.settings.status_file.clone();
        let heartbeat = async {
            loop {
                touch(&status_file);
                sleep(manager_status::AGE_MAX / 6).await;
            }
        };
        let work = async {
            let is_over = |settings: &Settings| stop.is_cancelled() || settings.has_child_exited();
            while !is_over(&self.settings) {
                let version = link_file::version(&self.settings.link_file);
                self.step().await;
                let next = Instant::now() + OBSERVATION_INTERVAL;
                loop {
                    sleep(FILE_INTERVAL).await;
                    if is_over(&self.settings)
                        || Instant::now() >= next
                        || link_file::version(&self.settings.link_file) != version
                    {
                        break;
                    }
                }
            }
        };
        tokio::select! {
            () = heartbeat => {}
            () = work => {}
        }
    }

    /// Delivers the map from `causeway link` if possible, and updates the status.
    pub(crate) async fn step(&mut self) {
        let outcome = self.reconcile().await;
        self.report(outcome.err());
    }

    /// Restarts Headscale until it serves the map from `causeway link`, or until something prevents that.
    async fn reconcile(&mut self) -> anyhow::Result<()> {
        while let Some(seen) = self.look().await? {
            let decision = self.decide(&seen)?;
            match &decision {
                Decision::Keep { problem } => {
                    self.check_served()?;
                    return problem.clone().map_or(Ok(()), |problem| Err(anyhow!(problem)));
                }
                Decision::Restart { map, reason } if self.confirm(&seen, &decision).await? => {
                    self.restart_with(&seen, map, *reason).await?;
                }
                Decision::Restart { .. } | Decision::Wait => break,
            }
        }
        Ok(())
    }

    /// Observes Headscale. Returns `None` if there is nothing to decide now, and fails if Headscale must not be restarted.
    async fn look(&mut self) -> anyhow::Result<Option<Seen>> {
        // Keep the last good map in the file that Headscale reads, in case somebody else restarts it.
        self.write_copy(&self.state.copied)?;
        let config = self.settings.load_config()?;
        let Some(run) = self.server.run(&config).await else { return self.handle_absence(&config).await.map(|()| None) };
        let config = self.server.inspect(config, run).await;
        let Some(has_wrong_order) = self.observe(&config, run).await else { return Ok(None) };
        let checked = self.check_restart(&config, run, Purpose::Report).await;
        if self.server.run(&config).await != Some(run) {
            // The operator is restarting it.
            return Ok(None);
        }
        self.assess(&config, run);
        checked?;
        config_edit::check_paths(&config, &self.settings)?;
        let awaits_first_map = self.settings.child.is_some() && !self.settings.link_file.exists();
        Ok((!awaits_first_map).then_some(Seen { config, run, has_wrong_order }))
    }

    fn decide(&self, seen: &Seen) -> anyhow::Result<Decision> {
        decide(&Facts {
            published: &link_file::read(&self.settings.link_file)?,
            others: &self.status.other_regions,
            delivered: &self.state.delivered,
            is_uncertain: self.state.is_uncertain,
            has_wrong_order: seen.has_wrong_order && self.status.order_problem.is_none(),
            postponed: &self.postponed,
            limit: &self.limit,
            now: Instant::now(),
        })
    }

    /// Checks again that Headscale would start. That can take seconds and reveal a conflict, so it returns whether `decision` stands.
    async fn confirm(&mut self, seen: &Seen, decision: &Decision) -> anyhow::Result<bool> {
        let Seen { config, run, .. } = seen;
        self.check_restart(config, *run, Purpose::Restart).await?;
        self.assess(config, *run);
        if self.decide(seen)? != *decision || self.server.run(config).await != Some(*run) {
            return Ok(false);
        }
        self.check_edits(&config.reloaded()?, *run).await?;
        self.server.check_restartable().await?;
        Ok(true)
    }

    /// Restarts Headscale with `map`. After a failure, Headscale has its last good map, and `map` is postponed.
    async fn restart_with(&mut self, Seen { config, run, .. }: &Seen, map: &Map, reason: Reason) -> anyhow::Result<()> {
        self.limit.record(reason, Instant::now());
        let Err(error) = self.deliver(config, map, reason).await else { return Ok(()) };
        let delay = if self.server.run(config).await == Some(*run) { RETRY_IGNORED } else { RETRY_FATAL };
        note(&format!("{error:#}"));
        // If the last good map fails too, the new one is not the cause, and is delivered as soon as Headscale runs.
        self.restore(config, *run).await.context("Headscale is down, even with its previous map")?;
        let error = error.context("Headscale keeps the last good map until you restart it or run `causeway link --manage`");
        Err(self.postponed.add(map.clone(), delay, &error))
    }

    /// Returns to the last good map, after a restart of `run` has failed.
    async fn restore(&mut self, config: &Config, run: Run) -> anyhow::Result<()> {
        self.write_copy(&self.state.copied)?;
        let current = self.server.run(config).await;
        if current == Some(run) {
            self.state.is_uncertain = false;
            return Ok(());
        }
        // If no process runs, the next one reads the restored copy, whether the manager or the operator starts it.
        self.state.is_uncertain = current.is_some();
        self.absence.count_start_attempt(Instant::now());
        self.restart(config).await
    }

    async fn handle_absence(&mut self, config: &Config) -> anyhow::Result<()> {
        match self.absence.respond(self.state.is_restarting, self.status.problem.is_some(), Instant::now()) {
            Response::Start => {
                let restarted = self.restart(config).await;
                self.absence.count_start_attempt(Instant::now());
                restarted.context("Headscale is down")
            }
            Response::Report => bail!(self.server.absence(config).await),
            Response::Wait => Ok(()),
        }
    }

    fn report(&mut self, problem: Option<anyhow::Error>) {
        let problem = problem.map(|problem| abridged(&one_line(&format!("{problem:#}"))));
        if problem != self.status.problem {
            note(problem.as_deref().unwrap_or("Headscale receives new maps again"));
            self.status.problem = problem;
        }
        if let Err(error) = self.save().and(self.write_status()) {
            note(&format!("{error:#}"));
        }
    }
}

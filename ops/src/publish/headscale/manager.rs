//! Delivers the link's map to Headscale: copies it, restarts Headscale, and verifies what is served.
//!
//! The manager runs as root, and never talks to the fleet. Its only input from there is the link's file.

mod config_edit;
mod edits;
mod limit;
pub(crate) mod link_file;
mod order;
mod postponed;
mod prerequisites;
mod server;
pub(crate) mod settings;
mod shuffle;
mod snapshot;
pub(crate) mod switch;

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, anyhow, ensure};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::text::{abridged, one_line};
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::edits::Edits;
use self::limit::{Limit, Reason};
use self::order::Order;
use self::postponed::Postponed;
use self::server::{Run, Server};
use self::settings::Settings;
use self::shuffle::Shuffle;
use super::for_headscale;
use super::local::Config;
use super::manager_status::{self, ManagerStatus};
use crate::base::output::note;
use crate::publish::other_regions::OtherRegion;

const FILE_INTERVAL: Duration = Duration::from_millis(100);
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(2);
/// An operator's own restart is shorter, and is not reported.
const ABSENCE_GRACE: Duration = Duration::from_secs(10);
/// When a map is tried again: after an unmet prerequisite, a restart that did nothing, and one that took Headscale down.
const RETRY_UNMET: Duration = Duration::from_secs(10);
const RETRY_IGNORED: Duration = Duration::from_secs(60);
const RETRY_FATAL: Duration = Duration::from_secs(3600);
/// Limits the attempts to start a Headscale that the manager's own restart has left down.
const RESCUES_MAX: u32 = 20;
const RESCUE_INTERVAL: Duration = Duration::from_secs(30);
const STATE_VERSION: u32 = 1;
const STATE_LEN_MAX: usize = 32 << 20;

/// What outlives the manager's process.
#[derive(Default, Serialize, Deserialize)]
struct State {
    version: u32,
    /// The last map that Headscale has started with, in the link's order.
    delivered: DerpMap,
    /// The same in the order of the copy.
    copied: DerpMap,
    run: Option<Run>,
    /// Set from before a restart until Headscale is back.
    is_restarting: bool,
    /// A restart was interrupted, so Headscale may have another map than `delivered`.
    is_uncertain: bool,
    order: Order,
    edits: Edits,
}

pub(crate) struct Manager {
    settings: Settings,
    server: Server,
    state: State,
    status: ManagerStatus,
    limit: Limit,
    /// The regions of `derp.urls`, once they have been asked for.
    remote_regions: Option<Vec<OtherRegion>>,
    postponed: Postponed,
    last_seen: Instant,
    rescues: u32,
    next_rescue: Instant,
    _lock: File,
}

impl Manager {
    pub(crate) fn open(settings: Settings) -> anyhow::Result<Self> {
        let dir = atomic_file::parent(&settings.config);
        let lock = File::open(dir).with_context(|| format!("failed to open {}", dir.display()))?;
        lock.try_lock().with_context(|| format!("another `causeway link` manages {}: stop it first", dir.display()))?;
        // A lost state costs two restarts.
        let stored = input::read(&settings.state_file, STATE_LEN_MAX).unwrap_or_default();
        let state = match serde_json::from_slice::<State>(&stored) {
            Ok(state) if state.version == STATE_VERSION => state,
            _ => {
                let copied = link_file::read(&settings.copy()).unwrap_or_default();
                State { version: STATE_VERSION, delivered: copied.clone(), copied, is_uncertain: true, ..State::default() }
            }
        };
        let status = ManagerStatus::read(&settings.status_file).unwrap_or_default().0;
        touch(&settings.status_file);
        let now = Instant::now();
        Ok(Self {
            server: Server::new(&settings),
            settings,
            state,
            status: ManagerStatus { version: manager_status::VERSION, ..status },
            limit: Limit::new(now),
            remote_regions: None,
            postponed: Postponed::default(),
            last_seen: now,
            rescues: 0,
            next_rescue: now,
            _lock: lock,
        })
    }

    /// Runs until `stop`. A restart that has begun is completed first.
    pub(crate) async fn run(mut self, stop: &CancellationToken) {
        let status_file = self.settings.status_file.clone();
        let heartbeat = async {
            loop {
                touch(&status_file);
                sleep(manager_status::AGE_MAX / 6).await;
            }
        };
        let work = async {
            while !stop.is_cancelled() {
                let version = link_file::version(&self.settings.link_file);
                self.step().await;
                let next = Instant::now() + OBSERVATION_INTERVAL;
                loop {
                    sleep(FILE_INTERVAL).await;
                    if stop.is_cancelled() || Instant::now() >= next || link_file::version(&self.settings.link_file) != version {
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

    /// Delivers the link's map if it can, and updates the status.
    pub(crate) async fn step(&mut self) {
        let outcome = self.reconcile().await;
        self.report(outcome.err());
    }

    /// Restarts Headscale until it serves the link's map, or something stands in the way.
    async fn reconcile(&mut self) -> anyhow::Result<()> {
        loop {
            self.write_copy(&self.state.copied)?;
            let config = Config::load(&self.settings.config)?;
            let Some(run) = self.server.run(&config).await else { return self.handle_absence(&config).await };
            let Some(needs_correction) = self.observe(&config, run).await else { return Ok(()) };
            self.check_edits(&config, run).await?;
            ensure!(
                config.reads(&self.settings.copy()) == Some(true),
                "`derp.paths` in {} no longer lists {}: run `causeway link --manage`",
                config.file.display(),
                self.settings.listed_copy().display()
            );
            if self.remote_regions.is_none() {
                self.remote_regions = Some(prerequisites::remote_regions(&config).await.unwrap_or_default());
            }
            self.assess(&config);

            let (wanted, conflict) = self.wanted()?;
            let reason = if wanted != self.state.delivered || self.state.is_uncertain {
                Reason::of_change(&self.state.delivered, &wanted)
            } else if needs_correction && self.status.order_problem.is_none() {
                Reason::Correction
            } else {
                self.check_served()?;
                return conflict.map_or(Ok(()), |conflict| Err(anyhow!(conflict)));
            };
            let next = self.postponed.choose(&wanted, &self.state.delivered)?;
            if !self.limit.allows(reason, Instant::now())? {
                return Ok(());
            }
            if let Err(error) = self.check_prerequisites(&config).await {
                return Err(self.postponed.add(next, RETRY_UNMET, &error));
            }
            // That check can take seconds, and can reveal a conflict.
            if self.wanted()?.0 != wanted || self.server.run(&config).await != Some(run) {
                return Ok(());
            }
            self.check_edits(&config, run).await?;
            self.server.check_restartable().await?;
            self.limit.record(reason, Instant::now());
            if let Err(error) = self.deliver(&config, &next, reason).await {
                let has_survived = self.server.run(&config).await == Some(run);
                let error = match self.restore(&config, run).await {
                    Ok(()) => anyhow!("{error:#}. It keeps the last good map: see its log, and run `causeway link --manage`"),
                    Err(again) => anyhow!("Headscale is down, even with its previous map ({again:#}): see its log, and start it"),
                };
                return Err(self.postponed.add(next, if has_survived { RETRY_IGNORED } else { RETRY_FATAL }, &error));
            }
        }
    }

    /// Reads what is served, and returns whether its order is wrong. `None` if `run` has ended meanwhile.
    async fn observe(&mut self, config: &Config, run: Run) -> Option<bool> {
        let page = self.server.served(config).await;
        if self.server.run(config).await != Some(run) {
            return None;
        }
        self.last_seen = Instant::now();
        self.rescues = 0;
        let was_restarting = std::mem::take(&mut self.state.is_restarting);
        if self.state.run.replace(run) != Some(run) && !was_restarting {
            // The operator may have fixed something.
            self.state.order.forgive();
            self.postponed = Postponed::default();
            self.remote_regions = None;
        }
        self.state.order.note_page(page.as_ref().err(), Instant::now());
        let Ok(served) = page else {
            if self.state.order.lacks_page() {
                self.status.served = None;
            }
            return Some(false);
        };
        if self.state.is_uncertain {
            self.status.served = None;
            return Some(false);
        }
        self.status.served = Some(shuffle::served_part(&self.state.delivered, &served));
        let Some(shuffle) = Shuffle::between(&self.state.copied, &served) else { return Some(false) };
        let is_right = shuffle.cancel(&self.state.delivered) == self.state.copied;
        self.state.order.learn(shuffle, run, is_right);
        Some(!is_right)
    }

    /// Updates what the link must know before it publishes.
    fn assess(&mut self, config: &Config) {
        self.status.order_problem = self.state.order.problem(config);
        self.status.other_regions = config.other_regions(&self.settings.copy()).0;
        self.status.other_regions.extend(self.remote_regions.iter().flatten().cloned());
    }

    /// The link's map without the regions that would replace another map's, and one such conflict.
    fn wanted(&self) -> anyhow::Result<(DerpMap, Option<String>)> {
        let mut map = link_file::read(&self.settings.link_file)?;
        let mut conflict = None;
        for other in &self.status.other_regions {
            if other.conflicts_with(&map) {
                map.regions.remove(&other.region.region_id);
                ensure!(link_file::has_relay(&map), other.conflict());
                conflict = Some(other.conflict());
            }
        }
        Ok((map, conflict))
    }

    fn check_served(&self) -> anyhow::Result<()> {
        ensure!(
            self.status.served.as_ref().is_none_or(|served| *served == self.state.delivered),
            "Headscale does not serve all of {}: check that it runs with {}, that HEADSCALE_DERP_PATHS is not set, and that no \
             later file in `derp.paths` has the same regions",
            self.settings.copy().display(),
            self.settings.config.display()
        );
        Ok(())
    }

    async fn check_edits(&mut self, config: &Config, run: Run) -> anyhow::Result<()> {
        let policy = if edits::policy_file(config, &self.settings).is_some() { self.server.policy(config).await } else { None };
        self.state.edits.check(config, &self.settings, run, policy.as_deref())
    }

    async fn check_prerequisites(&mut self, config: &Config) -> anyhow::Result<()> {
        let regions = prerequisites::check(config, &self.settings).await;
        self.remote_regions = Some(regions.context("Headscale is not restarted, because it would fail to start")?);
        self.assess(config);
        Ok(())
    }

    async fn deliver(&mut self, config: &Config, map: &DerpMap, reason: Reason) -> anyhow::Result<()> {
        let copied = self.state.order.arrange(map);
        self.state.is_restarting = true;
        self.state.is_uncertain = true;
        self.save()?;
        self.write_copy(&copied)?;
        let began = Instant::now();
        self.restart(config).await?;
        note(&format!("restarted Headscale in {:.1} s {reason}", began.elapsed().as_secs_f64()));
        self.state.delivered = map.clone();
        self.state.copied = copied;
        self.status.served = None;
        if reason == Reason::Correction {
            self.state.order.count_correction();
        }
        Ok(())
    }

    /// Returns to the last good map, after a restart of `run` has failed.
    async fn restore(&mut self, config: &Config, run: Run) -> anyhow::Result<()> {
        self.write_copy(&self.state.copied)?;
        if self.server.run(config).await == Some(run) {
            self.state.is_uncertain = false;
            return Ok(());
        }
        self.restart(config).await
    }

    async fn restart(&mut self, config: &Config) -> anyhow::Result<()> {
        self.state.run = Some(self.server.restart(config).await?);
        self.state.is_restarting = false;
        self.state.is_uncertain = false;
        Ok(())
    }

    /// Starts Headscale only if the manager has taken it down.
    async fn handle_absence(&mut self, config: &Config) -> anyhow::Result<()> {
        if self.state.is_restarting && self.rescues < RESCUES_MAX && Instant::now() >= self.next_rescue {
            self.rescues += 1;
            let restarted = self.restart(config).await;
            self.next_rescue = Instant::now() + RESCUE_INTERVAL;
            return restarted;
        }
        ensure!(self.status.problem.is_none() && self.last_seen.elapsed() < ABSENCE_GRACE, server::absence(config));
        Ok(())
    }

    fn write_copy(&self, map: &DerpMap) -> anyhow::Result<()> {
        if map.regions.is_empty() {
            return Ok(());
        }
        write_map(&self.settings.copy(), map)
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

    fn save(&self) -> anyhow::Result<()> {
        write_if_changed(&self.settings.state_file, &serde_json::to_vec(&self.state)?, 0o600)
    }

    fn write_status(&self) -> anyhow::Result<()> {
        write_if_changed(&self.settings.status_file, &serde_json::to_vec(&self.status)?, 0o644)
    }
}

/// The link takes an old status for that of a dead manager.
fn touch(status_file: &Path) {
    drop(File::open(status_file).and_then(|file| file.set_modified(SystemTime::now())));
}

fn write_map(file: &Path, map: &DerpMap) -> anyhow::Result<()> {
    write_if_changed(file, for_headscale(&serde_json::to_value(map)?).as_bytes(), 0o644)
}

fn write_if_changed(file: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    if link_file::read_regular(file, content.len()).is_ok_and(|old| old == content) {
        return Ok(());
    }
    atomic_file::replace(file, content, Mode::Exact(mode)).with_context(|| format!("failed to write {}", file.display()))
}

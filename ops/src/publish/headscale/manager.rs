//! Delivers the link's map to Headscale: copies it, restarts Headscale, and verifies what is served.
//!
//! The manager runs as root or as Headscale's parent, and never talks to the fleet. Its only input from there is the link's file.

pub(crate) mod child;
mod config_edit;
mod configtest;
mod edits;
mod limit;
pub(crate) mod link_file;
mod lock;
mod log;
mod order;
mod postponed;
mod preflight;
mod prerequisites;
mod process;
mod server;
pub(crate) mod settings;
mod shuffle;
mod snapshot;
pub(crate) mod supervision;
pub(crate) mod switch;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, anyhow, bail, ensure};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::text::{abridged, one_line};
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::edits::Edits;
use self::limit::{Limit, Reason};
use self::lock::Lock;
use self::order::Order;
use self::postponed::Postponed;
use self::preflight::{Inputs, Preflight, Purpose};
use self::server::{Run, Server};
use self::settings::Settings;
use self::shuffle::Shuffle;
use super::local::Config;
use super::manager_status::{self, ManagerStatus};
use super::{embedded, for_headscale};
use crate::base::output::note;

const FILE_INTERVAL: Duration = Duration::from_millis(100);
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(2);
/// An operator's own restart is shorter, and is not reported.
const ABSENCE_GRACE: Duration = Duration::from_secs(10);
/// When a map is tried again: after a restart that did nothing, and after Headscale has started only without that map.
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
    preflight: Preflight,
    postponed: Postponed,
    last_seen: Instant,
    rescues: u32,
    next_rescue: Instant,
    _lock: Lock,
}

impl Manager {
    pub(crate) fn open(settings: Settings) -> anyhow::Result<Self> {
        let lock = Lock::take(&settings.copy())?;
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
            preflight: Preflight::default(),
            postponed: Postponed::default(),
            last_seen: now,
            rescues: 0,
            next_rescue: now,
            _lock: lock,
        })
    }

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

    /// Delivers the link's map if it can, and updates the status.
    pub(crate) async fn step(&mut self) {
        let outcome = self.reconcile().await;
        self.report(outcome.err());
    }

    /// Restarts Headscale until it serves the link's map, or something stands in the way.
    async fn reconcile(&mut self) -> anyhow::Result<()> {
        loop {
            self.write_copy(&self.state.copied)?;
            let config = self.settings.load_config()?;
            let Some(run) = self.server.run(&config).await else { return self.handle_absence(&config).await };
            let config = self.server.inspect(config, run).await;
            let Some(needs_correction) = self.observe(&config, run).await else { return Ok(()) };
            let checked = self.check_restart(&config, run, Purpose::Report).await;
            if self.server.run(&config).await != Some(run) {
                // The operator is restarting it.
                return Ok(());
            }
            self.assess(&config, run);
            checked?;
            config_edit::check_paths(&config, &self.settings)?;
            if self.settings.child.is_some() && !self.settings.link_file.exists() {
                // The fleet has not answered yet.
                return Ok(());
            }

            let (wanted, conflict) = self.wanted()?;
            let reason = if wanted != self.state.delivered || self.state.is_uncertain {
                Reason::of_change(&self.state.delivered, &wanted)
            } else if needs_correction && self.status.order_problem.is_none() {
                Reason::Correction
            } else {
                self.check_served()?;
                // Reports a limit that would delay the next failover.
                self.limit.allows(Reason::Urgent, Instant::now())?;
                return conflict.map_or(Ok(()), |conflict| Err(anyhow!(conflict)));
            };
            let next = self.postponed.choose(&wanted, &self.state.delivered)?;
            if !self.limit.allows(reason, Instant::now())? {
                return Ok(());
            }
            self.check_restart(&config, run, Purpose::Restart).await?;
            // That check can take seconds, and can reveal a conflict.
            self.assess(&config, run);
            if self.wanted()?.0 != wanted || self.server.run(&config).await != Some(run) {
                return Ok(());
            }
            self.check_edits(&config.reloaded()?, run).await?;
            self.server.check_restartable().await?;
            self.limit.record(reason, Instant::now());
            if let Err(error) = self.deliver(&config, &next, reason).await {
                let delay = if self.server.run(&config).await == Some(run) { RETRY_IGNORED } else { RETRY_FATAL };
                note(&format!("{error:#}"));
                // If the last good map fails too, the new one is not the cause, and is delivered as soon as Headscale runs.
                self.restore(&config, run).await.context("Headscale is down, even with its previous map")?;
                let error =
                    error.context("Headscale keeps the last good map until you restart it or run `causeway link --manage`");
                return Err(self.postponed.add(next, delay, &error));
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
        self.state.is_restarting = false;
        if self.state.run.replace(run) != Some(run) {
            // The manager has not started this process, so the operator may have fixed something.
            self.state.order.forgive();
            self.postponed = Postponed::default();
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
    fn assess(&mut self, config: &Config, run: Run) {
        self.status.order_problem = self.state.order.problem(config);
        self.status.other_regions = config.other_regions(&self.settings.copy()).0;
        self.status.other_regions.extend_from_slice(&self.preflight.remote_regions);
        let other_gap = || self.status.other_regions.iter().find_map(|other| other.lack_of_failover(&self.state.delivered));
        self.status.uncovered = embedded::lack_of_failover(config).or_else(other_gap);

        let mut warnings = Vec::from_iter(self.server.release_warning());
        warnings.extend(self.preflight.warning());
        warnings.extend(embedded::shared_address(config, &self.state.delivered));
        let changed_maps = self.state.edits.changed_maps(config, &self.settings, run);
        if config.flag(config_edit::AUTO_UPDATE) != Some(true) {
            let stale =
                |file: &PathBuf| format!("clients do not have the new content of {} yet: restart Headscale", file.display());
            warnings.extend(changed_maps.iter().map(stale));
        }
        let warnings: Vec<String> = warnings.iter().map(|warning| abridged(&one_line(warning))).collect();
        for new in warnings.iter().filter(|warning| !self.status.warnings.contains(warning)) {
            note(&format!("warning: {new}"));
        }
        self.status.warnings = warnings;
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
            "Headscale does not serve all of {}: check that it runs with {}, and that no later file in `derp.paths` has the \
             same regions",
            self.settings.copy().display(),
            self.settings.config.display()
        );
        Ok(())
    }

    async fn check_edits(&mut self, config: &Config, run: Run) -> anyhow::Result<()> {
        let policy = if self.settings.policy_file(config).is_some() { self.server.policy(config).await } else { None };
        let checked = self.state.edits.check(config, &self.settings, run, policy.as_deref());
        // The operator's next step is a restart, which this would make fail.
        if checked.is_err()
            && !self.settings.is_in_container
            && let Some(conflict) = embedded::taken_stun_port(&config.as_written(), Some(config))
        {
            return checked.context(conflict);
        }
        checked
    }

    /// Fails unless `run` can be restarted without any effect but a new map.
    async fn check_restart(&mut self, config: &Config, run: Run, purpose: Purpose) -> anyhow::Result<()> {
        self.check_edits(config, run).await?;
        let inputs = Inputs::of(config, &self.settings, run, self.server.process().ok());
        if let Some(result) = self.preflight.recent(&inputs, purpose) {
            return result;
        }
        let began = Instant::now();
        let result = self.check_start(config, run).await;
        self.preflight.record(inputs, began, &result);
        result
    }

    /// Fails unless the successor of `run` would start with `config`.
    async fn check_start(&mut self, config: &Config, run: Run) -> anyhow::Result<()> {
        self.server.check_restartable().await?;
        self.state.edits.check_unit(&self.server.unit_files().await?, run)?;
        self.preflight.check(config, &self.settings, self.server.process()).await?;
        if !self.preflight.is_tested() {
            self.state.edits.check_access(config, &self.settings, run)?;
        }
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
        self.status.record_restart(reason.explain(&self.state.delivered, map));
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
        let current = self.server.run(config).await;
        if current == Some(run) {
            self.state.is_uncertain = false;
            return Ok(());
        }
        // Without a process, the next one reads the copy, whether the manager or the operator starts it.
        self.state.is_uncertain = current.is_some();
        self.next_rescue = Instant::now() + RESCUE_INTERVAL;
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
            return restarted.context("Headscale is down");
        }
        if self.status.problem.is_some() || self.last_seen.elapsed() >= ABSENCE_GRACE {
            bail!(self.server.absence(config).await);
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_each_release_are_read_and_show_no_edit() {
        read_files_of("0.4.0", &["/etc/headscale", "/var/lib/causeway-manager"]);
        read_files_of("0.5.0", &["/srv/manager"]);
    }

    /// `dirs` are the directories in which the release wrote them.
    fn read_files_of(release: &str, dirs: &[&str]) {
        let dir = tempfile::tempdir().expect("a directory");
        let here = dir.path().to_str().expect("UTF-8");
        let stored = |name: &str| causeway_test_support::document(&format!("control/tests/released/{release}/manager/{name}"));
        let moved = |name: &str| dirs.iter().fold(stored(name), |text, dir| text.replace(dir, here));
        for name in ["default.state.json", "default.status.json"] {
            std::fs::write(dir.path().join(name), moved(name)).expect("written");
        }
        std::fs::write(dir.path().join("acl.json"), stored("acl.json")).expect("written");
        let settings: Settings = serde_json::from_str(&moved("default.manager.json")).expect("settings");
        // This hides the key files, which are not stored.
        let mut manager = Manager::open(Settings { is_in_container: true, ..settings }).expect("a manager");
        assert_eq!(manager.status.served.as_ref(), Some(&manager.state.delivered));

        let run = manager.state.run.expect("a run");
        for (addition, is_edit) in [("", false), ("# A note.\n", false), ("log: {level: warn}\n", true)] {
            std::fs::write(&manager.settings.config, stored("config.yaml") + addition).expect("written");
            let config = Config::load(&manager.settings.config).expect("valid");
            assert_eq!(manager.state.edits.check(&config, &manager.settings, run, None).is_err(), is_edit, "{addition}");
        }
    }
}

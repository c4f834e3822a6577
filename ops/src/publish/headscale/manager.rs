//! The manager, which delivers the DERP map from `causeway link` to Headscale: it copies the map, restarts Headscale, and
//! verifies what is served.
//!
//! The manager runs as root or as Headscale's parent, and never talks to the fleet. Its only input from the fleet is the map file
//! that `causeway link` writes. `task` is its loop, `decide` says when to restart, and this file has its state and the steps that
//! it shares with `switch`.

pub(crate) mod child;
mod config_edit;
mod configtest;
mod decide;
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
mod task;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use anyhow::{Context, ensure};
use causeway_proto::text::{abridged, one_line};
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

use self::decide::Absence;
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
use crate::publish::map::Map;

const STATE_VERSION: u32 = 1;
const STATE_LEN_MAX: usize = 32 << 20;

/// The state that persists across restarts of the manager.
#[derive(Default, Serialize, Deserialize)]
struct State {
    version: u32,
    /// The last map that Headscale has started with, in the order that `causeway link` wrote.
    delivered: Map,
    /// The same map as in the manager's copy, whose order compensates for Headscale's shuffle.
    copied: Map,
    run: Option<Run>,
    /// Set from before a restart until Headscale is back.
    is_restarting: bool,
    /// A restart was interrupted, so Headscale may have another map than `delivered`.
    is_uncertain: bool,
    /// `delivered` has one relay, and has just gained copies of its entry. Their order is not worth a second restart.
    #[serde(default)]
    ignores_order: bool,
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
    absence: Absence,
    _lock: Lock,
}

impl Manager {
    pub(crate) fn open(settings: Settings) -> anyhow::Result<Self> {
        let lock = Lock::take(&settings.copy())?;
        // An unreadable state file is not fatal: losing the state costs two restarts of Headscale.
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
            absence: Absence::new(now),
            _lock: lock,
        })
    }

    /// Reads the map that Headscale serves, and returns whether its order is wrong. `None` if the process `run` has exited
    /// meanwhile.
    async fn observe(&mut self, config: &Config, run: Run) -> Option<bool> {
        let page = self.server.served(config).await;
        if self.server.run(config).await != Some(run) {
            return None;
        }
        self.absence = Absence::new(Instant::now());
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
        let is_right = self.state.ignores_order || shuffle.cancel(&self.state.delivered) == self.state.copied;
        self.state.order.learn(shuffle, run, is_right);
        Some(!is_right)
    }

    /// Updates the parts of the status that `causeway link` needs before it publishes.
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
        if config.refresh_interval().is_none() {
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
        // The operator's next step is to restart Headscale, so also report a STUN port conflict that would make that fail.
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

    async fn deliver(&mut self, config: &Config, map: &Map, reason: Reason) -> anyhow::Result<()> {
        let copied = self.state.order.arrange(map);
        self.state.is_restarting = true;
        self.state.is_uncertain = true;
        self.save()?;
        self.write_copy(&copied)?;
        let began = Instant::now();
        self.restart(config).await?;
        note(&format!("restarted Headscale in {:.1} s {reason}", began.elapsed().as_secs_f64()));
        self.status.record_restart(reason.explain(&self.state.delivered, map));
        self.state.ignores_order = map.own_entries().count() == 1
            && self.state.delivered.own_entries().eq(map.own_entries())
            && !self.state.delivered.has_failover()
            && map.has_failover();
        self.state.delivered = map.clone();
        self.state.copied = copied;
        self.status.served = None;
        if reason == Reason::Correction {
            self.state.order.count_correction();
        }
        Ok(())
    }

    async fn restart(&mut self, config: &Config) -> anyhow::Result<()> {
        self.state.run = Some(self.server.restart(config).await?);
        self.state.is_restarting = false;
        self.state.is_uncertain = false;
        Ok(())
    }

    /// Writes `map` to the file that Headscale reads when it starts.
    fn write_copy(&self, map: &Map) -> anyhow::Result<()> {
        if map.regions.is_empty() {
            return Ok(());
        }
        write_map(&self.settings.copy(), map)
    }

    fn save(&self) -> anyhow::Result<()> {
        write_if_changed(&self.settings.state_file, &serde_json::to_vec(&self.state)?, 0o600)
    }

    fn write_status(&self) -> anyhow::Result<()> {
        write_if_changed(&self.settings.status_file, &serde_json::to_vec(&self.status)?, 0o644)
    }
}

/// Updates the status file's modification time, because `causeway link` treats an old status as a sign that the manager is dead.
fn touch(status_file: &Path) {
    drop(File::open(status_file).and_then(|file| file.set_modified(SystemTime::now())));
}

fn write_map(file: &Path, map: &Map) -> anyhow::Result<()> {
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
        read_files_of("0.6.0", &["/srv/manager"]);
    }

    /// Checks the stored files of `release`. `dirs` are the directories in which that release wrote them.
    fn read_files_of(release: &str, dirs: &[&str]) {
        let dir = tempfile::tempdir().expect("a directory");
        let here = dir.path().to_str().expect("UTF-8");
        let stored = |name: &str| causeway_test_support::document(&format!("control/tests/stored/{release}/manager/{name}"));
        let moved = |name: &str| dirs.iter().fold(stored(name), |text, dir| text.replace(dir, here));
        for name in ["default.state.json", "default.status.json"] {
            std::fs::write(dir.path().join(name), moved(name)).expect("written");
        }
        std::fs::write(dir.path().join("acl.json"), stored("acl.json")).expect("written");
        let settings: Settings = serde_json::from_str(&moved("default.manager.json")).expect("settings");
        // Container mode skips Headscale's key files, which the fixture does not include.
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

//! Puts Headscale under the manager's control, and releases it. After a failure, everything is as before.

use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, anyhow, ensure};
use causeway_proto::id::RegionId;
use causeway_secret_file::{atomic_file, input};
use similar::TextDiff;

use super::config_edit::{self, Derp};
use super::decide::without_conflicts;
use super::limit::Reason;
use super::server::{Run, Server};
use super::settings::Settings;
use super::snapshot::{self, Snapshot};
use super::supervision::placeholder;
use super::{Manager, link_file, prerequisites, write_map};
use crate::base::failure::Failure;
use crate::base::files::{remove_file, write_atomically};
use crate::base::output::note;
use crate::publish::fleet::Fleet;
use crate::publish::headscale::local::{CONFIG_DIR, Config, is_public_map};
use crate::publish::headscale::manager_status::ManagerStatus;
use crate::publish::map::{Kind, is_public_id};
use crate::publish::plan::{Delivery, Facts, Failover, plan};
use crate::publish::public_regions::times_file;

/// A change of Headscale's configuration.
pub(crate) struct Edit {
    old_text: String,
    new_text: String,
    old: Config,
    new: Config,
    /// The observer that has inspected the process which `old` describes. The manager that makes the edit continues with it.
    server: Server,
}

impl Edit {
    /// The edit that puts Headscale under management. Also records in `settings` how to undo it.
    pub(crate) async fn managing(settings: &mut Settings) -> anyhow::Result<Self> {
        let (old_text, old) = read(&settings.config)?;
        settings.is_in_container = Server::new(settings).is_in_container(&old).await;
        let (old, server) = inspect(settings, old).await;
        prerequisites::check_clients_return(&old)?;
        if let Ok(process) = server.process()
            && settings.is_in_container
        {
            let dir = atomic_file::parent(&old.file);
            ensure!(
                process.sees(Path::new(CONFIG_DIR), dir),
                "Headscale's container could not read {}: mount the directory {} as {CONFIG_DIR}, not only the file",
                settings.copy().display(),
                dir.display()
            );
        }
        let (derp, undo) = Derp::managed(&old, settings);
        settings.undo = undo;
        let edit = Self::new(derp.write(&old.file, &old_text)?, old_text, old, server)?;
        config_edit::check_effect(&edit.new, settings)?;
        Ok(edit)
    }

    pub(crate) async fn unmanaging(settings: &Settings, restores_public_relays: bool) -> anyhow::Result<Self> {
        let (old_text, old) = read(&settings.config)?;
        let (old, server) = inspect(settings, old).await;
        let mut derp = Derp::unmanaged(&old, settings);
        if !restores_public_relays {
            derp.urls.retain(|url| !settings.undo.urls.contains(url));
            derp.states_urls = settings.drops_public_relays;
        }
        if derp.urls.is_empty() && derp.paths.is_empty() && old.flag("derp.server.enabled") != Some(true) {
            // Headscale does not start without a relay.
            let file = &settings.link_file;
            ensure!(
                !settings.is_in_container || server.process().is_ok_and(|process| process.sees(file, file)),
                "Headscale would have no map but {}, and its container is not running with that file: mount {} at the same path \
                 and start it, or add another map to `derp.paths`",
                file.display(),
                atomic_file::parent(file).display()
            );
            derp.paths.push(file.display().to_string());
        }
        // Edit the backup if it lacks no later edit by the operator, because it has the file's original layout.
        let backup = input::read_string(settings.backup()).unwrap_or_default();
        let is_backup_current = Derp::of(&old).write(&old.file, &backup).is_ok_and(|text| text == old_text);
        let new_text = derp.write(&old.file, if is_backup_current { &backup } else { &old_text })?;
        Self::new(new_text, old_text, old, server)
    }

    fn new(new_text: String, old_text: String, old: Config, server: Server) -> anyhow::Result<Self> {
        Ok(Self { new: old.edited(&new_text, &config_edit::KEYS)?, old_text, new_text, old, server })
    }

    /// Fails unless this is the edit that `preview` has shown.
    pub(crate) fn matching(self, preview: &Self) -> anyhow::Result<Self> {
        let is_same = self.old_text == preview.old_text && self.new_text == preview.new_text;
        ensure!(is_same, "{} was edited meanwhile: try again", self.old.file.display());
        Ok(self)
    }

    fn is_empty(&self) -> bool {
        self.old_text == self.new_text
    }

    /// The IDs that clients may have as their home, and that Headscale loses together with Tailscale's URL.
    pub(crate) async fn dropped_regions(&mut self, settings: &Settings) -> Vec<RegionId> {
        let has_public_map = |config: &Config| config.list("derp.urls").iter().any(|url| is_public_map(url));
        if !has_public_map(&self.old) || has_public_map(&self.new) {
            return Vec::new();
        }
        let mut ids: Vec<RegionId> = match self.server.served(&self.old).await {
            Ok(served) => served.regions.into_keys().collect(),
            Err(_) => {
                let remote = prerequisites::remote_regions(&self.old).await.unwrap_or_default();
                remote.iter().map(|other| other.region.region_id).collect()
            }
        };
        let (kept, _) = self.new.other_regions(&settings.copy());
        ids.retain(|id| is_public_id(*id) && kept.iter().all(|other| other.region.region_id != *id));
        ids
    }

    /// Whether Headscale reads `file` after the edit.
    pub(crate) fn lists(&self, file: &Path) -> bool {
        self.new.reads(file) == Some(true)
    }

    /// Prints only the changed lines, because others may hold secrets.
    pub(crate) fn show(&self) {
        if !self.is_empty() {
            let file = self.old.file.to_string_lossy();
            let diff = TextDiff::from_lines(&self.old_text, &self.new_text);
            note(&format!(
                "the edit to Headscale's `derp` settings:\n{}",
                diff.unified_diff().context_radius(0).header(&file, &file)
            ));
        }
    }

    /// Names the side effects of managing this Headscale.
    pub(crate) fn warn(&self, settings: &Settings) {
        if self.old.flag(config_edit::AUTO_UPDATE) == Some(true) && self.new.flag(config_edit::AUTO_UPDATE) != Some(true) {
            for file in self.new.other_map_files(&settings.copy()) {
                note(&format!("warning: from now on, Headscale reads {} only when it restarts", file.display()));
            }
        }
        if self.new.flag("derp.server.enabled") == Some(true) {
            note(
                "warning: clients of Headscale's embedded relay have no failover, and reconnect at each restart; once the link is \
                 set up, `derp.server.enabled: false` moves them to the fleet",
            );
        }
    }

    fn apply(&self, snapshots: &mut Vec<Snapshot>) -> anyhow::Result<()> {
        let file = atomic_file::replaceable(&self.old.file).with_context(|| self.old.file.display().to_string())?;
        ensure!(read(&file)?.0 == self.old_text, "{} was edited meanwhile: try again", file.display());
        if !self.is_empty() {
            let before = Snapshot::take(&file)?;
            snapshot::write(&file, self.new_text.as_bytes(), &file.metadata()?, SystemTime::now())?;
            snapshots.push(before);
        }
        Ok(())
    }
}

fn read(file: &Path) -> anyhow::Result<(String, Config)> {
    let text = input::read_string(file);
    let text =
        text.with_context(|| format!("failed to read Headscale's configuration {} (--headscale-config)", file.display()))?;
    let config = Config::parse(file, &text)?;
    Ok((text, config))
}

/// Adds the settings of the running server, if there is one.
async fn inspect(settings: &Settings, mut config: Config) -> (Config, Server) {
    let mut server = Server::new(settings);
    if let Some(run) = server.run(&config).await {
        config = server.inspect(config, run).await;
    }
    (config, server)
}

impl Manager {
    pub(crate) const fn status(&self) -> &ManagerStatus {
        &self.status
    }

    /// Applies the edit, and delivers the map that `publish` writes to the map file of `causeway link`.
    pub(crate) async fn take_over(
        &mut self,
        edit: &mut Edit,
        settings_file: &Path,
        publish: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        std::mem::swap(&mut self.server, &mut edit.server);
        let Some(run) = self.server.run(&edit.old).await else {
            return Err(anyhow!(self.server.absence(&edit.old).await).into());
        };
        self.observe(&edit.old, run).await;
        self.state.order.forgive();
        self.state.order.set_page(self.server.served(&edit.old).await.err().as_ref());
        self.check_edit(edit, run).await?;
        self.assess(&edit.new, run);
        self.status.problem = None;

        let Settings { link_file, status_file, state_file, .. } = &self.settings;
        let (copy, backup, times) = (self.settings.copy(), self.settings.backup(), times_file(link_file));
        let files = [settings_file, link_file, status_file, state_file, &copy, &backup, &times];
        let mut snapshots = files.into_iter().map(Snapshot::take).collect::<anyhow::Result<_>>()?;
        let attempt = async {
            self.write_status()?;
            publish.await?;
            Ok(self.install(edit, run, settings_file, &mut snapshots).await?)
        };
        if let Err(failure) = attempt.await {
            return Err(self.roll_back(edit, run, &snapshots, failure).await);
        }
        Ok(())
    }

    /// Fails unless `run` can be restarted with the edit.
    async fn check_edit(&mut self, edit: &Edit, run: Run) -> anyhow::Result<()> {
        ensure!(self.server.has_inspected(run), "Headscale has restarted meanwhile: try again");
        self.check_edits(&edit.old, run).await?;
        self.check_start(&edit.new, run).await
    }

    /// Applies the edit, and has Headscale check the result. The running server does not read its configuration again, and a
    /// `--check-command` could not be given another file.
    async fn apply_tested(&mut self, edit: &Edit, snapshots: &mut Vec<Snapshot>) -> anyhow::Result<()> {
        edit.apply(snapshots)?;
        self.preflight.check(&edit.new, &self.settings, self.server.process()).await
    }

    async fn install(
        &mut self,
        edit: &Edit,
        run: Run,
        settings_file: &Path,
        snapshots: &mut Vec<Snapshot>,
    ) -> anyhow::Result<()> {
        let (wanted, _) = without_conflicts(&link_file::read(&self.settings.link_file)?, &self.status.other_regions)?;
        let stored = Settings::read(settings_file).ok();
        if stored.is_none() && !edit.is_empty() && !self.settings.has_backup_of(&edit.old) {
            snapshot::write(&self.settings.backup(), edit.old_text.as_bytes(), &edit.old.file.metadata()?, SystemTime::now())?;
        }
        write_atomically(settings_file, &serde_json::to_string_pretty(&self.settings)?, 0o600)?;
        // Skip the restart only if the restart command is unchanged too. A new command is tested now, not at the first failover.
        if edit.is_empty() && stored.is_some_and(|stored| stored.restart_command == self.settings.restart_command) {
            return Ok(());
        }
        self.check_edits(&edit.old.reloaded()?, run).await?;
        // Write the copy first, so that it exists before the configuration names it.
        self.write_copy(&wanted)?;
        self.apply_tested(edit, snapshots).await?;
        self.deliver(&edit.new, &wanted, Reason::Change).await?;
        let run = self.server.run(&edit.new).await.context("Headscale exited after its restart")?;
        // This is the new process, whose variables may differ.
        let config = self.server.inspect(edit.new.as_written(), run).await;
        self.observe(&config, run).await;
        config_edit::check_effect(&config, &self.settings)?;
        self.check_served()
    }

    /// Undoes the edit, after `publish` has written a map without failover entries to the map file of `causeway link`. Only
    /// the regions of the kind `kept` stay in that file.
    pub(crate) async fn release(
        mut self,
        edit: &mut Edit,
        kept: Option<Kind>,
        publish: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        std::mem::swap(&mut self.server, &mut edit.server);
        let run = self.server.run(&edit.old).await;
        if let Some(run) = run.filter(|_| !edit.is_empty()) {
            let checked = self.check_edit(edit, run).await;
            checked.context("nothing was changed (with `--public-relays drop`, Tailscale's URL is not restored)")?;
        }
        let mut snapshots = vec![Snapshot::take(&self.settings.link_file)?];
        let is_published = publish.await.is_ok();
        self.reduce_link_file(is_published, kept)?;
        let Some(run) = run.filter(|_| !edit.is_empty()) else {
            edit.apply(&mut snapshots)?;
            note("Headscale was not restarted, because it is stopped or has these settings already");
            return Ok(());
        };
        let change = async {
            self.apply_tested(edit, &mut snapshots).await?;
            self.state.is_restarting = true;
            self.restart(&edit.new).await
        };
        match change.await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.roll_back(edit, run, &snapshots, error.into()).await),
        }
    }

    /// Reduces the map file of `causeway link` to what an unmanaged Headscale may read.
    ///
    /// Our copies and aliases of Tailscale's public regions would replace the real ones, and Headscale would shuffle failover
    /// entries to the front. `causeway link` has already removed the failover entries, unless the fleet did not answer.
    fn reduce_link_file(&self, is_published: bool, kept: Option<Kind>) -> anyhow::Result<()> {
        let published = &link_file::read(&self.settings.link_file).unwrap_or_else(|_| self.state.delivered.clone());
        let map = if is_published || kept != Some(Kind::Fleet) {
            published.with_regions(kept.into_iter().flat_map(|kind| published.regions_of(kind)).cloned())
        } else {
            let (fleet, failover) = (&Fleet::behind(published), Failover::Impossible);
            plan(&Facts { fleet, published, failover, delivery: Delivery::Unobserved, others: &[], public: None }).map
        };
        write_map(&self.settings.link_file, &if map.regions.is_empty() { placeholder(true).into() } else { map })
    }

    async fn roll_back(&mut self, edit: &Edit, run: Run, snapshots: &[Snapshot], failure: Failure) -> Failure {
        let was_restarted = self.state.is_restarting || self.state.run != Some(run);
        let mut outcome = snapshots.iter().rev().try_for_each(Snapshot::restore);
        if was_restarted && self.server.run(&edit.old).await != Some(run) {
            outcome = outcome.and(self.restart(&edit.old).await);
        }
        if let Err(error) = outcome {
            return anyhow!("{failure}. Restoring Headscale failed too, so check it now: {error:#}").into();
        }
        note("Headscale has its previous configuration");
        failure
    }
}

/// Removes the manager's files, once Headscale no longer reads the copy.
pub(crate) fn remove_files(settings: &Settings, settings_file: &Path) -> anyhow::Result<()> {
    let files = [&settings.copy(), &settings.backup(), &settings.status_file, &settings.state_file, settings_file];
    files.into_iter().try_for_each(remove_file)?;
    remove_file(&times_file(&settings.link_file))
}

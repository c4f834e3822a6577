//! The settings that `causeway link --manage` stores for the manager, the service that restarts Headscale with each new map.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use causeway_secret_file::{atomic_file, input};
use serde::{Deserialize, Serialize};

use super::child::Child;
use crate::publish::headscale::local::{CONFIG_DIR, COPY_NAME, Config};

pub(crate) const VERSION: u32 = 1;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) version: u32,
    /// Headscale's configuration file.
    pub(crate) config: PathBuf,
    pub(crate) metrics_url: Option<String>,
    /// The restart command, for `sh -c`. Without it, systemd restarts Headscale.
    pub(crate) restart_command: Option<String>,
    /// The check command, for `sh -c`, in place of `headscale configtest`.
    #[serde(default)]
    pub(crate) check_command: Option<String>,
    /// Headscale sees the directory of `config` as /etc/headscale, and no other file of this machine.
    pub(crate) is_in_container: bool,
    pub(crate) drops_public_relays: bool,
    pub(crate) link_file: PathBuf,
    pub(crate) status_file: PathBuf,
    pub(crate) state_file: PathBuf,
    pub(crate) undo: Undo,
    /// The directory of the manager's copy of the map, if it is not that of `config`.
    #[serde(skip)]
    pub(crate) copy_dir: Option<PathBuf>,
    /// Headscale, if this process runs it.
    #[serde(skip)]
    pub(crate) child: Option<Arc<Child>>,
}

/// The settings that the manager's edit has removed from Headscale's configuration, kept so that the edit can be undone.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Undo {
    pub(super) urls: Vec<String>,
    pub(super) paths: Vec<String>,
    pub(super) auto_update: bool,
}

impl Settings {
    pub(crate) fn read(file: &Path) -> anyhow::Result<Self> {
        let read = || {
            let opened = input::open(file, input::SMALL)?;
            let metadata = opened.metadata()?;
            ensure!(
                metadata.uid() == rustix::process::geteuid().as_raw() && metadata.mode() & 0o022 == 0,
                "it holds a command, so it must belong to this user, and nobody else may write it"
            );
            let settings: Self = serde_json::from_slice(&input::read_stream(opened, input::SMALL)?)?;
            ensure!(settings.version == VERSION, "version {} is unknown: install a newer release", settings.version);
            Ok(settings)
        };
        read().with_context(|| file.display().to_string())
    }

    /// The path of the manager's copy of the map, which Headscale reads.
    pub(crate) fn copy(&self) -> PathBuf {
        self.copy_dir.as_ref().map_or_else(|| self.config.with_file_name(COPY_NAME), |dir| dir.join(COPY_NAME))
    }

    pub(super) fn load_config(&self) -> anyhow::Result<Config> {
        let config = Config::load(&self.config)?;
        Ok(if self.child.is_some() { config.with_own_variables() } else { config })
    }

    pub(super) fn uses_systemd(&self) -> bool {
        self.restart_command.is_none() && self.child.is_none()
    }

    pub(super) fn has_child_exited(&self) -> bool {
        self.child.as_ref().is_some_and(|child| child.exit_status().is_some())
    }

    /// How `derp.paths` names the copy.
    pub(super) fn listed_copy(&self) -> PathBuf {
        if self.is_in_container { Path::new(CONFIG_DIR).join(COPY_NAME) } else { self.copy() }
    }

    /// The file that the setting `key` names, unless a container hides it.
    pub(super) fn file_of(&self, config: &Config, key: &str) -> Option<PathBuf> {
        let file = config.locate(Path::new(config.text(key)?));
        (!self.is_in_container || file.starts_with(atomic_file::parent(&config.file))).then_some(file)
    }

    /// Headscale's policy file. `None` for a policy in the database.
    pub(super) fn policy_file(&self, config: &Config) -> Option<PathBuf> {
        self.file_of(config, "policy.path").filter(|_| config.text("policy.mode").is_none_or(|mode| mode == "file"))
    }

    /// The URL of Tailscale's map, if the edit has removed it from `derp.urls`.
    pub(crate) fn removed_public_map(&self) -> Option<&str> {
        self.undo.urls.first().map(String::as_str)
    }

    pub(crate) fn backup(&self) -> PathBuf {
        self.config.with_added_extension("before-causeway")
    }

    /// Whether `config` has the manager's edit already, and the backup is the file from before it.
    pub(super) fn has_backup_of(&self, config: &Config) -> bool {
        config.as_written().reads(&self.copy()) == Some(true) && self.backup().exists()
    }
}

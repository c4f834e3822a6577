//! The paths of the settings, DERP maps and state files of `causeway link`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::base::files::make_private_dir;
use crate::install::paths::LINK_SETTINGS;

pub(crate) const MAP_DIR: &str = "/var/lib/causeway-link";

/// Whether a link is installed on this machine.
pub(crate) fn has_link() -> bool {
    Dirs::new(None).is_ok_and(|dirs| !dirs.links().is_empty())
}

pub(super) struct Dirs {
    settings: PathBuf,
    /// The directory of the published DERP maps. It belongs to the unprivileged account.
    pub(super) maps: PathBuf,
    manager: PathBuf,
}

impl Dirs {
    pub(super) fn new(dir: Option<&Path>) -> anyhow::Result<Self> {
        let dir = dir.map(std::path::absolute).transpose().context("--dir")?;
        let or = |default: &str| dir.clone().unwrap_or_else(|| default.into());
        Ok(Self { settings: or(LINK_SETTINGS), maps: or(MAP_DIR), manager: or("/var/lib/causeway-manager") })
    }

    pub(super) fn links(&self) -> Vec<Files> {
        let names = fs::read_dir(&self.settings).into_iter().flatten().flatten().map(|entry| entry.file_name());
        names.filter_map(|name| Some(self.link(name.to_str()?.strip_suffix(".env")?))).collect()
    }

    pub(super) fn link(&self, network: &str) -> Files {
        Files {
            network: network.to_owned(),
            variables: self.settings.join(format!("{network}.env")),
            map: self.maps.join(format!("{network}.yaml")),
            manager_settings: self.settings.join(format!("{network}.manager.json")),
            manager_status: self.manager.join(format!("{network}.status.json")),
            manager_state: self.manager.join(format!("{network}.state.json")),
        }
    }

    pub(super) fn create(&self, is_managed: bool) -> anyhow::Result<()> {
        make_public_dir(&self.maps)?;
        if is_managed {
            make_public_dir(&self.manager)?;
        }
        if self.settings.exists() { Ok(()) } else { make_private_dir(&self.settings) }
    }
}

/// Creates a world-readable directory, because Headscale and the link run as different users.
fn make_public_dir(dir: &Path) -> anyhow::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    let created = fs::create_dir_all(dir).and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(0o755)));
    created.with_context(|| dir.display().to_string())
}

pub(super) struct Files {
    pub(super) network: String,
    pub(super) variables: PathBuf,
    pub(super) map: PathBuf,
    pub(super) manager_settings: PathBuf,
    pub(super) manager_status: PathBuf,
    pub(super) manager_state: PathBuf,
}

//! The changes that `causeway link --manage` makes to Headscale's `derp` settings, and how they are undone.

use std::path::Path;

use anyhow::ensure;
use causeway_secret_file::input;

use super::settings::{Settings, Undo};
use crate::publish::headscale::config_text::with_setting;
use crate::publish::headscale::local::{Config, is_public_map, is_same_file};
use crate::publish::headscale::running::variable_name;

pub(super) const URLS: &str = "derp.urls";
pub(super) const PATHS: &str = "derp.paths";
pub(super) const AUTO_UPDATE: &str = "derp.auto_update_enabled";
pub(super) const KEYS: [&str; 3] = [URLS, PATHS, AUTO_UPDATE];

/// The `derp` settings, as written in the file.
#[derive(Clone)]
pub(super) struct Derp {
    pub(super) urls: Vec<String>,
    pub(super) paths: Vec<String>,
    auto_update: Option<bool>,
    /// `urls` is written even if it is empty, because a release of Headscale may have a default for it.
    pub(super) states_urls: bool,
}

impl Derp {
    pub(super) fn of(config: &Config) -> Self {
        let config = config.as_written();
        Self {
            urls: config.list(URLS),
            paths: config.list(PATHS),
            auto_update: config.flag(AUTO_UPDATE),
            states_urls: config.is_from_file(URLS),
        }
    }

    /// The settings with the manager's edit undone. The operator's later edits are kept.
    pub(super) fn unmanaged(config: &Config, settings: &Settings) -> Self {
        let mut derp = Self::of(config);
        derp.states_urls = false;
        let Undo { urls, paths, auto_update } = &settings.undo;
        derp.paths.retain(|path| Path::new(path) != settings.listed_copy() && !paths.contains(path));
        derp.paths.extend_from_slice(paths);
        // A later map overrides an earlier one, so Tailscale's comes first.
        derp.urls.retain(|url| !urls.contains(url));
        derp.urls.splice(..0, urls.iter().cloned());
        // Never add this key, because Headscale 0.30 refuses to start with it.
        if *auto_update && derp.auto_update.is_some() {
            derp.auto_update = Some(true);
        }
        derp
    }

    pub(super) fn managed(config: &Config, settings: &Settings) -> (Self, Undo) {
        let mut derp = Self::unmanaged(config, settings);
        let is_link_file = |path: &mut String| is_same_file(&config.locate(Path::new(path)), &settings.link_file);
        let paths = derp.paths.extract_if(.., is_link_file).collect();
        derp.paths.push(settings.listed_copy().display().to_string());
        let is_dropped = |url: &mut String| settings.drops_public_relays && is_public_map(url);
        let mut urls: Vec<String> = derp.urls.extract_if(.., is_dropped).collect();
        // The URLs that come from a variable or a default, not from the file.
        let mut implied = if config.is_from_file(URLS) { Vec::new() } else { config.list(URLS) };
        urls.extend(implied.extract_if(.., is_dropped));
        derp.states_urls = settings.drops_public_relays;
        // Turn off automatic updates only if no URL remains, because the map at a URL would go stale without them.
        let has_key = derp.auto_update.is_some() || !config.running.is_since_0_30 && config.flag(AUTO_UPDATE) == Some(true);
        let auto_update = has_key && derp.urls.is_empty() && implied.is_empty() && derp.auto_update.replace(false) == Some(true);
        (derp, Undo { urls, paths, auto_update })
    }

    /// Returns `text`, the content of `file`, with these settings.
    pub(super) fn write(&self, file: &Path, text: &str) -> anyhow::Result<String> {
        let old = Self::of(&Config::parse(file, text)?);
        let mut text = text.to_owned();
        if self.urls != old.urls || self.states_urls && !old.states_urls {
            text = with_setting(file, &text, "urls", &self.urls.clone().into())?;
        }
        if self.paths != old.paths {
            text = with_setting(file, &text, "paths", &self.paths.clone().into())?;
        }
        if self.auto_update != old.auto_update {
            text = with_setting(file, &text, "auto_update_enabled", &self.auto_update.into())?;
        }
        Ok(text)
    }
}

impl Settings {
    /// Recovers the undo information of an earlier installation. Purging the package deletes the manager's settings, but leaves
    /// its edit and the backup of Headscale's configuration.
    pub(crate) fn adopt_edit(&mut self, config: &Config) {
        if !self.has_backup_of(config) {
            return;
        }
        let text = input::read_string(self.backup()).unwrap_or_default();
        let Ok(original) = Config::parse(&self.config, &text) else { return };
        // Only what the edit has removed, and `config` still lacks, is to be restored.
        let drops_public_relays = !config.list(URLS).iter().any(|url| is_public_map(url));
        self.undo = Derp::managed(&original, &Self { drops_public_relays, ..self.clone() }).1;
        self.undo.auto_update &= Derp::of(config).auto_update == Some(false);
        self.drops_public_relays = !self.undo.urls.is_empty();
    }
}

/// Fails unless Headscale reads the manager's copy.
pub(super) fn check_paths(config: &Config, settings: &Settings) -> anyhow::Result<()> {
    if config.reads(&settings.copy()) == Some(true) {
        return Ok(());
    }
    let copy = settings.listed_copy();
    ensure!(
        config.as_written().reads(&settings.copy()) == Some(true),
        "`{PATHS}` in {} no longer lists {}: run `causeway link --manage`",
        config.file.display(),
        copy.display()
    );
    Err(overridden(config, PATHS).context(format!("Headscale does not serve {}", copy.display())))
}

/// Fails unless the whole edit has its effect.
pub(super) fn check_effect(config: &Config, settings: &Settings) -> anyhow::Result<()> {
    check_paths(config, settings)?;
    if settings.drops_public_relays && config.list(URLS).iter().any(|url| is_public_map(url)) {
        return Err(overridden(config, URLS).context("Headscale keeps Tailscale's public relays"));
    }
    Ok(())
}

fn overridden(config: &Config, key: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "it does not take `{key}` from {}. Remove {} from its variables or name its real file with --headscale-config, and restart it",
        config.file.display(),
        variable_name(key)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLIC: &str = "https://controlplane.tailscale.com/derpmap/default";

    fn original() -> String {
        format!("derp:\n  urls:\n    - {PUBLIC}\n  paths: []\n  auto_update_enabled: true\n")
    }

    /// The settings of a new installation, beside the backup of an earlier one.
    fn reinstalled(dir: &Path) -> anyhow::Result<Settings> {
        let settings = Settings { config: dir.join("config.yaml"), ..Settings::default() };
        std::fs::write(settings.backup(), original())?;
        Ok(settings)
    }

    #[test]
    fn the_edit_of_a_purged_installation_is_kept_and_can_be_undone() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        for drops_public_relays in [true, false] {
            let mut settings = reinstalled(dir.path())?;
            let file = settings.config.clone();
            let purged = Settings { drops_public_relays, ..settings.clone() };
            let text = Derp::managed(&Config::parse(&file, &original())?, &purged).0.write(&file, &original())?;
            let config = Config::parse(&file, &text)?;

            settings.adopt_edit(&config);
            assert!(settings.has_backup_of(&config));
            assert_eq!(settings.drops_public_relays, drops_public_relays);
            let (derp, undo) = Derp::managed(&config, &settings);
            assert_eq!(derp.write(&file, &text)?, text);

            settings.undo = undo;
            let restored = Derp::unmanaged(&config, &settings);
            assert_eq!(restored.urls, [PUBLIC]);
            assert!(restored.paths.is_empty() && restored.auto_update == Some(true));
        }
        Ok(())
    }

    #[test]
    fn a_key_that_the_file_lacks_is_not_added() -> anyhow::Result<()> {
        let mut settings = Settings { config: "config.yaml".into(), drops_public_relays: true, ..Settings::default() };
        // Headscale was upgraded after the first edit.
        settings.undo.auto_update = true;
        let mut config = Config::parse(&settings.config, "server_url: https://hs.example\n")?;
        config.running.add_release("headscale version v0.30.0");
        let (managed, undo) = Derp::managed(&config, &settings);
        assert_eq!((managed.auto_update, Derp::unmanaged(&config, &settings).auto_update), (None, None));
        assert!(undo.urls == [PUBLIC] && managed.write(&config.file, "{}")?.contains("urls"));
        Ok(())
    }

    #[test]
    fn a_backup_is_ignored_once_the_edit_is_gone() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut settings = reinstalled(dir.path())?;
        let config = Config::parse(&settings.config, "derp:\n  urls: []\n  paths: [own.yaml]\n")?;
        settings.adopt_edit(&config);
        assert!(!settings.has_backup_of(&config) && settings.removed_public_map().is_none());
        Ok(())
    }
}

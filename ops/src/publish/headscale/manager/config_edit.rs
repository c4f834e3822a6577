//! Which `derp` settings of Headscale `link --manage` changes, and how it changes them back.

use std::path::Path;

use super::settings::{Settings, Undo};
use crate::publish::headscale::config_text::with_setting;
use crate::publish::headscale::local::{Config, is_public_map, is_same_file};

#[derive(Clone)]
pub(super) struct Derp {
    pub(super) urls: Vec<String>,
    pub(super) paths: Vec<String>,
    auto_update: Option<bool>,
}

impl Derp {
    pub(super) fn of(config: &Config) -> Self {
        Self {
            urls: config.list("derp.urls"),
            paths: config.list("derp.paths"),
            auto_update: config.flag("derp.auto_update_enabled"),
        }
    }

    /// The settings without the manager's edit, and with the operator's later ones.
    pub(super) fn unmanaged(config: &Config, settings: &Settings) -> Self {
        let mut derp = Self::of(config);
        let Undo { urls, paths, auto_update } = &settings.undo;
        derp.paths.retain(|path| Path::new(path) != settings.listed_copy() && !paths.contains(path));
        derp.paths.extend_from_slice(paths);
        // A later map overrides an earlier one, so Tailscale's comes first.
        derp.urls.retain(|url| !urls.contains(url));
        derp.urls.splice(..0, urls.iter().cloned());
        if *auto_update {
            derp.auto_update = Some(true);
        }
        derp
    }

    pub(super) fn managed(config: &Config, settings: &Settings) -> (Self, Undo) {
        let mut derp = Self::unmanaged(config, settings);
        let is_link_file = |path: &mut String| is_same_file(&config.locate(Path::new(path)), &settings.link_file);
        let paths = derp.paths.extract_if(.., is_link_file).collect();
        derp.paths.push(settings.listed_copy().display().to_string());
        let urls = derp.urls.extract_if(.., |url| settings.drops_public_relays && is_public_map(url)).collect();
        // The map at a URL would go stale without updates.
        let auto_update = derp.urls.is_empty() && derp.auto_update.replace(false) == Some(true);
        (derp, Undo { urls, paths, auto_update })
    }

    /// Returns `text`, the content of `file`, with these settings.
    pub(super) fn write(&self, file: &Path, text: &str) -> anyhow::Result<String> {
        let old = Self::of(&Config::parse(file, text)?);
        let mut text = text.to_owned();
        if self.urls != old.urls {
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

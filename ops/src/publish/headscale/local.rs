//! The Headscale server on this machine.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::base::{quote, text};

const CONFIG: &str = "/etc/headscale/config.yaml";

/// The part of its configuration that concerns us.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Config {
    server_url: String,
    listen_addr: String,
    derp: Derp,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Derp {
    paths: Option<Vec<PathBuf>>,
    auto_update_enabled: bool,
    update_frequency: String,
}

impl Config {
    /// Empty if Headscale runs elsewhere, such as in a container.
    pub(crate) fn read() -> Self {
        text::read(Path::new(CONFIG)).ok().and_then(|text| serde_saphyr::from_str(&text).ok()).unwrap_or_default()
    }

    /// Where its API is. Without TLS that is loopback, so that the key does not cross the network.
    pub(crate) fn url(&self) -> Option<String> {
        if self.server_url.starts_with("https://") {
            return Some(self.server_url.clone());
        }
        Some(format!("http://127.0.0.1:{}", self.listen_addr.rsplit_once(':')?.1))
    }

    /// What the operator must do so that Headscale serves the map in `file`.
    pub(crate) fn next_step(&self, file: &Path) -> String {
        let Derp { paths, auto_update_enabled, update_frequency } = &self.derp;
        let mut paths = paths.clone().unwrap_or_default();
        let step = if paths.iter().any(|path| path == file) {
            format!("Headscale is configured to read {}.", file.display())
        } else {
            paths.push(file.to_owned());
            format!(
                "Next, set this under `derp:` in {CONFIG}, and restart Headscale:\n\n  paths: {}\n",
                quote::yaml(&serde_json::json!(paths))
            )
        };
        if *auto_update_enabled && !update_frequency.is_empty() {
            return format!(
                "{step}\nHeadscale sees a new region at a restart, or within {update_frequency} (`derp.update_frequency`)."
            );
        }
        format!(
            "{step}\nHeadscale sees a new region at a restart, or with `derp.auto_update_enabled` within `derp.update_frequency`."
        )
    }
}

/// Creates an API key with Headscale's own CLI.
pub(crate) async fn create_api_key() -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new("headscale");
    let created =
        command.args(["apikeys", "create", "--expiration", "3650d"]).output().await.context("failed to run headscale")?;
    ensure!(created.status.success(), "headscale apikeys create: {}", String::from_utf8_lossy(&created.stderr).trim());
    Ok(String::from_utf8_lossy(&created.stdout).split_whitespace().last().context("headscale printed no key")?.to_owned())
}

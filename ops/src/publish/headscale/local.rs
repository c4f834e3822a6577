//! Reads the configuration of the Headscale server on this machine.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use causeway_proto::derpmap::lint::{Level, Reading, read_yaml};
use causeway_proto::derpmap::{DerpMap, Region};
use causeway_proto::id::RegionId;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use causeway_secret_file::{atomic_file, input};
use reqwest::Url;
use serde_json::Value;

use super::debug_page::{DebugPage, version_page};
use super::running::{Running, spellings};
use crate::base::{quote, text};
use crate::publish::other_regions::OtherRegion;

pub(crate) const CONFIG_DIR: &str = "/etc/headscale";
/// The working directory of Headscale's systemd unit.
const WORKING_DIR: &str = "/var/lib/headscale";

/// Headscale's settings: those of the running server as far as they are known, and otherwise those of its configuration file.
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) file: PathBuf,
    settings: Value,
    pub(crate) running: Running,
    /// The working directory of Headscale's process, if it is known.
    pub(crate) working_dir: Option<PathBuf>,
}

impl Config {
    /// Reads `file`, or the one that Headscale would find. Empty if that fails, as when Headscale runs elsewhere.
    pub(crate) fn read(file: Option<&Path>) -> Self {
        let file = file.map_or_else(find_config, Path::to_owned);
        Self::load(&file).unwrap_or_else(|_| Self::new(file, Value::Null))
    }

    fn new(file: PathBuf, settings: Value) -> Self {
        Self { file, settings, running: Running::default(), working_dir: None }
    }

    pub(crate) fn load(file: &Path) -> anyhow::Result<Self> {
        Self::parse(file, &text::read(file).with_context(|| format!("failed to read {}", file.display()))?)
    }

    pub(crate) fn parse(file: &Path, text: &str) -> anyhow::Result<Self> {
        // Discard the parser's message, because it quotes the file, which holds secrets.
        let settings = serde_saphyr::from_str(text).map_err(|_| anyhow!("{} is not valid YAML", file.display()))?;
        let config = Self::new(file.to_owned(), settings);
        ensure!(config.settings.is_object(), "{} is not Headscale's configuration", file.display());
        Ok(config)
    }

    /// Adds the running server's settings from its debug page, which is at `metrics_url` or else at the file's metrics listener.
    /// Without that page, asks the server for its release, on which its defaults depend.
    pub(crate) async fn with_debug_page(mut self, metrics_url: Option<&str>) -> Self {
        let url = metrics_url.and_then(|url| url.parse().ok()).or_else(|| self.metrics_url());
        if let Some(Ok(page)) = url.as_ref().map(DebugPage::new) {
            self.running = page.settings().await;
        }
        if !self.running.has_page()
            && let Some(url) = self.url()
        {
            self.running.add_release(&version_page(&url).await.unwrap_or_default());
        }
        self
    }

    /// Adds the variables that a child of this process inherits.
    pub(crate) fn with_own_variables(mut self) -> Self {
        self.running.add_variables(|name| std::env::var(name).ok());
        self.working_dir = std::env::current_dir().ok();
        self
    }

    /// The same configuration, with the file read again.
    pub(crate) fn reloaded(&self) -> anyhow::Result<Self> {
        Ok(Self { settings: Self::load(&self.file)?.settings, ..self.clone() })
    }

    /// Only the file's settings.
    pub(crate) fn as_written(&self) -> Self {
        Self { running: Running::default(), ..self.clone() }
    }

    /// The settings after a restart with `text`, which differs from the file only in `keys`.
    pub(crate) fn edited(&self, text: &str, keys: &[&str]) -> anyhow::Result<Self> {
        let mut edited = Self { settings: Self::parse(&self.file, text)?.settings, ..self.clone() };
        for key in keys {
            if edited.written(key).or_else(|| self.written(key)).is_some() {
                edited.running.forget(key);
            }
        }
        Ok(edited)
    }

    pub(crate) const fn written_settings(&self) -> &Value {
        &self.settings
    }

    /// Whether the value of `key` comes from the file, rather than from an environment variable or a default.
    pub(crate) fn is_from_file(&self, key: &str) -> bool {
        self.running.variable(key).is_none() && self.written(key).is_some_and(|value| !value.is_null())
    }

    /// Where the operator changes `key`.
    pub(crate) fn origin(&self, key: &str) -> String {
        match self.running.variable(key) {
            Some(variable) => format!("Headscale's variable {variable}"),
            None => self.file.display().to_string(),
        }
    }

    /// The value at a key such as `derp.paths`.
    fn get(&self, key: &str) -> Option<&Value> {
        self.running.get(key).or_else(|| self.written(key).filter(|value| !value.is_null())).or(self.running.default_of(key))
    }

    /// The value of `key` in the file. Like Headscale, this ignores the case of keys.
    fn written(&self, key: &str) -> Option<&Value> {
        spellings(key).find_map(|key| {
            key.split('.').try_fold(&self.settings, |value, part| {
                value.as_object()?.iter().find(|(name, _)| name.eq_ignore_ascii_case(part)).map(|(_, value)| value)
            })
        })
    }

    /// The string at `key`, or `None` if it is empty.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str().filter(|text| !text.is_empty())
    }

    pub(crate) fn flag(&self, key: &str) -> Option<bool> {
        match self.get(key)? {
            Value::Bool(flag) => Some(*flag),
            Value::Number(number) => Some(number.as_f64() != Some(0.0)),
            // These are the values that Go's `strconv.ParseBool` reads as true. Headscale treats any other text as false.
            Value::String(text) => Some(["1", "t", "T", "true", "True", "TRUE"].contains(&text.as_str())),
            _ => None,
        }
    }

    pub(crate) fn list(&self, key: &str) -> Vec<String> {
        match self.get(key) {
            Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            Some(Value::String(words)) => words.split_whitespace().map(str::to_owned).collect(),
            _ => Vec::new(),
        }
    }

    /// The URL of Headscale's API. Without TLS that is its listener on this machine, so that the key does not cross the
    /// network.
    pub(crate) fn url(&self) -> Option<String> {
        if let Some(url) = self.text("server_url").filter(|url| url.starts_with("https://")) {
            return Some(url.to_owned());
        }
        Some(format!("http://{}", self.address()?))
    }

    pub(crate) fn has_policy_in_database(&self) -> bool {
        self.text("policy.mode") == Some("database")
    }

    /// Whether its main listener has TLS, and not only a proxy in front of it.
    pub(crate) fn has_tls(&self) -> bool {
        ["tls.cert_path", "tls.acme.hostname"].iter().any(|key| self.text(key).is_some())
    }

    /// Where this machine reaches its main listener.
    pub(crate) fn address(&self) -> Option<String> {
        if self.settings.is_null() {
            return None;
        }
        dialable(self.text("listen_addr").unwrap_or("127.0.0.1:8080"))
    }

    /// The listener that has the debug pages.
    pub(crate) fn metrics_url(&self) -> Option<Url> {
        format!("http://{}", dialable(self.text("metrics_listen_addr")?)?).parse().ok()
    }

    /// Where this machine has a file that the configuration names. A container mounts its directory as /etc/headscale.
    pub(crate) fn locate(&self, path: &Path) -> PathBuf {
        let dir = atomic_file::parent(&self.file);
        if path.is_absolute() && path.starts_with(dir) {
            return path.to_owned();
        }
        let beside = dir.join(path.strip_prefix(CONFIG_DIR).unwrap_or(path));
        let literal = self.working_dir.as_deref().unwrap_or(Path::new(WORKING_DIR)).join(path);
        if literal.exists() && (self.working_dir.is_some() || !beside.exists()) { literal } else { beside }
    }

    fn map_files(&self) -> impl Iterator<Item = PathBuf> {
        self.list("derp.paths").into_iter().map(|path| self.locate(Path::new(&path)))
    }

    pub(crate) fn other_map_files(&self, own_map: &Path) -> Vec<PathBuf> {
        self.map_files().filter(|file| !is_same_file(file, own_map)).collect()
    }

    /// Whether `derp.paths` lists `map_file`. `None` without a configuration.
    pub(crate) fn reads(&self, map_file: &Path) -> Option<bool> {
        self.settings.is_object().then(|| self.map_files().any(|file| is_same_file(&file, map_file)))
    }

    /// The regions of Headscale's other map files and of its embedded relay, and whether they are known to include every other
    /// region with an ID of 900 or more.
    pub(crate) fn other_regions(&self, own_map: &Path) -> (Vec<OtherRegion>, bool) {
        let mut is_complete = self.settings.is_object() && self.list("derp.urls").iter().all(|url| is_public_map(url));
        let mut regions = Vec::new();
        for file in self.other_map_files(own_map) {
            match read_map(&file) {
                Ok(map) => regions.extend(OtherRegion::all_of(&file.to_string_lossy(), map)),
                Err(_) => is_complete = false,
            }
        }
        regions.extend(self.embedded_region());
        (regions, is_complete)
    }

    /// As [`Self::other_regions`], without every map file that Causeway has generated.
    pub(crate) fn foreign_regions(&self) -> Vec<OtherRegion> {
        let mut regions = self.other_regions(Path::new("")).0;
        regions.retain(|other| !text::read(Path::new(&other.source)).is_ok_and(|map| map.starts_with(super::HEADER)));
        regions
    }

    /// Whether Headscale has any source of regions. It does not start without a region.
    pub(crate) fn has_map(&self) -> bool {
        !self.list("derp.urls").is_empty() || !self.list("derp.paths").is_empty() || self.embedded_region().is_some()
    }

    fn embedded_region(&self) -> Option<OtherRegion> {
        if !self.flag("derp.server.enabled")? || self.flag("derp.server.add_region_to_map") == Some(false) {
            return None;
        }
        let id = self.get("derp.server.region_id")?;
        let region_id = RegionId(id.as_u64().or_else(|| id.as_str()?.parse().ok())?);
        let source = format!("`derp.server.region_id` of {}", self.origin("derp.server.region_id"));
        Some(OtherRegion { source, region: Region { region_id, ..Region::default() } })
    }

    /// How often Headscale reads its maps again. `None` if it does not.
    pub(crate) fn refresh_interval(&self) -> Option<&str> {
        // Rely on `derp.auto_update_enabled` only if it is set explicitly, because its default differs between releases.
        if self.flag("derp.auto_update_enabled") == Some(true) {
            return Some(self.text("derp.update_frequency").unwrap_or("3h"));
        }
        self.text("derp.refresh_interval").filter(|interval| interval.contains(|c: char| ('1'..='9').contains(&c)))
    }

    /// What the operator must do so that Headscale serves the map in `file`.
    pub(crate) fn next_step(&self, file: &Path) -> String {
        let step = if self.reads(file) == Some(true) {
            format!("Headscale is configured to read {}.", file.display())
        } else {
            let mut paths = self.list("derp.paths");
            paths.push(file.display().to_string());
            let paths = quote::yaml(&paths.into());
            format!("Next, set this under `derp:` in {}, and restart Headscale:\n\n  paths: {paths}\n", self.file.display())
        };
        let refresh = self.refresh_interval().map(|interval| format!(", or within {interval}")).unwrap_or_default();
        format!("{step}\nHeadscale sees a new region at a restart{refresh}.")
    }
}

fn find_config() -> PathBuf {
    if let Some(file) = std::env::var_os("HEADSCALE_CONFIG").filter(|file| !file.is_empty()) {
        return file.into();
    }
    let dirs = [Some(CONFIG_DIR.into()), std::env::home_dir().map(|home| home.join(".headscale"))];
    let in_dir = |dir: PathBuf| ["config.json", "config.yaml", "config.yml"].map(|name| dir.join(name));
    let installed = dirs.into_iter().flatten().flat_map(in_dir).find(|file| file.exists());
    // Other programs use these file names too, so check the content of a file in the current directory.
    let is_headscales = |file: &PathBuf| {
        Config::load(file).is_ok_and(|config| ["noise", "server_url"].iter().any(|key| config.get(key).is_some()))
    };
    let found = installed.or_else(|| in_dir(std::env::current_dir().ok()?).into_iter().find(is_headscales));
    found.unwrap_or_else(|| Path::new(CONFIG_DIR).join("config.yaml"))
}

fn dialable(listen_address: &str) -> Option<String> {
    let (host, port) = listen_address.rsplit_once(':')?;
    Some(format!("{}:{port}", if matches!(host, "" | "0.0.0.0" | "[::]") { "127.0.0.1" } else { host }))
}

pub(crate) fn is_same_file(one: &Path, other: &Path) -> bool {
    one == other || matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

/// Whether `url` is the map of Tailscale's public relays.
pub(crate) fn is_public_map(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| matches!(url.host_str(), Some("controlplane.tailscale.com" | "login.tailscale.com")))
}

/// The name of the manager's copy of the map.
pub(crate) const COPY_NAME: &str = "causeway-derp.yaml";

/// Reads a map file as Headscale does, which also accepts a file that is empty or that only removes regions.
pub(super) fn read_map(file: &Path) -> anyhow::Result<DerpMap> {
    let bytes = input::read(file, DERP_MAP_LEN_MAX)?;
    let Reading { map, findings } = read_yaml(&bytes);
    let is_empty = || matches!(serde_saphyr::from_slice(&bytes), Ok(Value::Null));
    match (map, findings.iter().find(|finding| finding.level == Level::Error)) {
        (None, Some(error)) if !is_empty() => bail!("{error}"),
        (map, _) => Ok(map.unwrap_or_default()),
    }
}

//! Detects edits that the running Headscale has not loaded, and that a restart would activate.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use causeway_secret_file::input;
use jsonc_parser::ParseOptions;
use jsonc_parser::cst::CstRootNode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::prerequisites;
use super::server::Run;
use super::settings::Settings;
use crate::base::text::WITH_POLICY_LEN_MAX;
use crate::publish::headscale::local::Config;

const SECRET_FILES: [&str; 3] = ["noise.private_key_path", "derp.server.private_key_path", "oidc.client_secret_path"];
const NAMED_SETTINGS_MAX: usize = 4;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Edits {
    loaded: BTreeMap<PathBuf, Loaded>,
    /// The active policy. A change within one run means that the operator has reloaded its file.
    policy: Option<Loaded>,
    /// The owner and mode of each file that Headscale has opened.
    #[serde(default)]
    access: BTreeMap<PathBuf, Loaded>,
    /// The names of the unit's files.
    #[serde(default)]
    unit: Option<Loaded>,
}

#[derive(Serialize, Deserialize)]
struct Loaded {
    run: Run,
    #[serde(flatten)]
    content: Content,
}

#[derive(Serialize, Deserialize)]
struct Content {
    /// The digest of the text.
    digest: String,
    /// The digest of each setting, if the file could be parsed. A state file written by release 0.4.0 has none.
    #[serde(default)]
    settings: Option<BTreeMap<String, String>>,
}

impl Content {
    fn of_text(bytes: &[u8]) -> Self {
        Self { digest: digest(bytes), settings: None }
    }

    fn of_config(config: &Config) -> anyhow::Result<Self> {
        let mut settings = BTreeMap::new();
        flatten("", config.written_settings(), &mut settings);
        Ok(Self { settings: Some(settings), ..Self::of_text(&read(&config.file)?) })
    }

    fn of_policy(bytes: &[u8]) -> Self {
        let parsed = CstRootNode::parse(&String::from_utf8_lossy(bytes), &ParseOptions::default());
        let section = |(name, value): (&String, &Value)| (name.clone(), value_digest(value));
        let settings = parsed.ok().and_then(|policy| Some(policy.to_serde_value()?.as_object()?.iter().map(section).collect()));
        Self { settings, ..Self::without_comments(bytes, &["//"]) }
    }

    fn without_comments(bytes: &[u8], marks: &[&str]) -> Self {
        let is_setting = |line: &&[u8]| !line.is_empty() && !marks.iter().any(|mark| line.starts_with(mark.as_bytes()));
        let lines: Vec<_> = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(is_setting).collect();
        Self::of_text(&lines.join(&b'\n'))
    }

    fn means_the_same_as(&self, other: &Self) -> bool {
        self.digest == other.digest || self.settings.is_some() && self.settings == other.settings
    }

    /// The names of the changed settings, such as " (`log.level`)". Empty if they are unknown.
    fn changed_settings(&self, other: &Self) -> String {
        let (Some(ours), Some(theirs)) = (&self.settings, &other.settings) else { return String::new() };
        let changed: BTreeSet<_> = ours.keys().chain(theirs.keys()).filter(|key| ours.get(*key) != theirs.get(*key)).collect();
        let names: Vec<_> = changed.iter().take(NAMED_SETTINGS_MAX).map(|key| format!("`{key}`")).collect();
        format!(" ({}{})", names.join(", "), if changed.len() > names.len() { " and more" } else { "" })
    }
}

impl Edits {
    /// Fails if a file was edited and the running Headscale has not loaded it. `policy` is Headscale's active policy.
    pub(super) fn check(&mut self, config: &Config, settings: &Settings, run: Run, policy: Option<&str>) -> anyhow::Result<()> {
        let mut outcome = self.check_file(&config.file, run, Content::of_config(config)?);
        if let Some(file) = settings.policy_file(config) {
            let content = Content::of_policy(&read(&file)?);
            if policy.is_some_and(|policy| self.note_policy(policy, run)) {
                self.loaded.insert(file, Loaded { run, content });
            } else {
                outcome = outcome.and(self.check_file(&file, run, content));
            }
        }
        for file in SECRET_FILES.into_iter().filter_map(|key| settings.file_of(config, key)).filter(|file| file.exists()) {
            outcome = outcome.and(self.check_file(&file, run, Content::of_text(&read(&file)?)));
        }
        outcome
    }

    /// Fails if the files that define Headscale's systemd unit and its variables have changed since it started.
    pub(super) fn check_unit(&mut self, files: &[PathBuf], run: Run) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        for file in files {
            outcome = outcome.and(self.check_file(file, run, Content::without_comments(&read(file)?, &["#", ";"])));
        }
        outcome?;
        let content = Content::of_text(format!("{files:?}").as_bytes());
        ensure!(
            self.unit.as_ref().is_none_or(|loaded| loaded.run != run || loaded.content.digest == content.digest),
            "a file of Headscale's unit was added or removed after it started, so Causeway does not restart it: see `systemctl cat \
             headscale`, and restart Headscale"
        );
        self.unit = Some(Loaded { run, content });
        Ok(())
    }

    /// Fails if one of Headscale's files has a new owner or mode, so that Headscale may no longer be able to read it. Used if
    /// `headscale configtest` cannot be run.
    pub(super) fn check_access(&mut self, config: &Config, settings: &Settings, run: Run) -> anyhow::Result<()> {
        for file in prerequisites::files(config, settings) {
            let Ok(metadata) = file.metadata() else { continue };
            let access = format!("{}:{} {:o}", metadata.uid(), metadata.gid(), metadata.mode() & 0o777);
            if let Some(Loaded { content: old, .. }) = self.access.get(&file).filter(|loaded| loaded.run == run) {
                ensure!(
                    old.digest == access,
                    "{} has another owner or mode than Headscale started with, so Causeway does not restart it: restore {}, or \
                     restart Headscale",
                    file.display(),
                    old.digest
                );
            }
            self.access.insert(file, Loaded { run, content: Content { digest: access, settings: None } });
        }
        Ok(())
    }

    /// The other map files whose content Headscale has not loaded.
    pub(super) fn changed_maps(&mut self, config: &Config, settings: &Settings, run: Run) -> Vec<PathBuf> {
        let mut files = config.other_map_files(&settings.copy());
        files.retain(|file| {
            let content = read(file).map(|bytes| Content::of_text(&bytes));
            *file != settings.link_file && content.is_ok_and(|content| self.check_file(file, run, content).is_err())
        });
        files
    }

    /// Returns whether the policy was reloaded.
    fn note_policy(&mut self, policy: &str, run: Run) -> bool {
        let content = Content::of_text(policy.as_bytes());
        let is_reloaded = self.policy.as_ref().is_some_and(|last| last.run == run && last.content.digest != content.digest);
        self.policy = Some(Loaded { run, content });
        is_reloaded
    }

    fn check_file(&mut self, file: &Path, run: Run, content: Content) -> anyhow::Result<()> {
        let changed = match self.loaded.get(file) {
            Some(loaded) if loaded.content.means_the_same_as(&content) => None,
            Some(loaded) if loaded.run == run => Some(loaded.content.changed_settings(&content)),
            _ => (file.metadata()?.modified()? > run.started).then(String::new),
        };
        if let Some(changed) = changed {
            bail!(
                "{} was edited after Headscale started{changed}, so Causeway does not restart it: finish the edit, and restart \
                 Headscale",
                file.display()
            );
        }
        self.loaded.insert(file.to_owned(), Loaded { run, content });
        Ok(())
    }
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    input::read(file, WITH_POLICY_LEN_MAX).with_context(|| format!("Headscale is not restarted without {}", file.display()))
}

/// Flattens nested settings into dotted keys. Like Headscale, it ignores the case of keys, and keys without a value.
fn flatten(path: &str, value: &Value, settings: &mut BTreeMap<String, String>) {
    match value {
        Value::Null => {}
        Value::Object(members) => {
            for (name, value) in members {
                let separator = if path.is_empty() { "" } else { "." };
                flatten(&format!("{path}{separator}{}", name.to_ascii_lowercase()), value, settings);
            }
        }
        _ => drop(settings.insert(path.to_owned(), value_digest(value))),
    }
}

fn value_digest(value: &Value) -> String {
    let mut value = value.clone();
    value.sort_all_objects();
    digest(value.to_string().as_bytes())
}

fn digest(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}

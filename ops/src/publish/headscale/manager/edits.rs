//! Detects edits that the running Headscale has not loaded, and that a restart would activate.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::server::Run;
use super::settings::Settings;
use crate::base::text::WITH_POLICY_LEN_MAX;
use crate::publish::headscale::local::Config;

pub(super) const TLS_FILES: [&str; 2] = ["tls_cert_path", "tls_key_path"];
const SECRET_FILES: [&str; 3] = ["noise.private_key_path", "derp.server.private_key_path", "oidc.client_secret_path"];

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Edits {
    loaded: BTreeMap<PathBuf, Loaded>,
    /// The active policy. A change within one run means that the operator has reloaded its file.
    policy: Option<Loaded>,
}

#[derive(Serialize, Deserialize)]
struct Loaded {
    run: Run,
    digest: String,
}

impl Edits {
    /// Fails if an edit is pending.
    pub(super) fn check(&mut self, config: &Config, settings: &Settings, run: Run, policy: Option<&str>) -> anyhow::Result<()> {
        let mut outcome = self.check_file(&config.file, run, digest(&read(&config.file)?));
        if let Some(file) = policy_file(config, settings) {
            let digest = policy_digest(&read(&file)?);
            if policy.is_some_and(|policy| self.note_policy(policy, run)) {
                self.loaded.insert(file.clone(), Loaded { run, digest: digest.clone() });
            }
            outcome = outcome.and(self.check_file(&file, run, digest));
        }
        let secrets = SECRET_FILES.into_iter().filter_map(|key| settings.file_of(config, key));
        for file in config.other_map_files(&settings.copy()).into_iter().chain(secrets) {
            if file != settings.link_file && file.exists() {
                outcome = outcome.and(self.check_file(&file, run, digest(&read(&file)?)));
            }
        }
        // A renewal is no edit, unless Headscale may no longer be allowed to read the file.
        for file in TLS_FILES.into_iter().filter_map(|key| settings.file_of(config, key)) {
            if let Ok(metadata) = file.metadata() {
                let access = format!("{}:{} {:o}", metadata.uid(), metadata.gid(), metadata.mode());
                outcome = outcome.and(self.check_file(&file, run, access));
            }
        }
        outcome
    }

    /// Returns whether the policy was reloaded.
    fn note_policy(&mut self, policy: &str, run: Run) -> bool {
        let digest = digest(policy.as_bytes());
        let is_reloaded = self.policy.as_ref().is_some_and(|last| last.run == run && last.digest != digest);
        self.policy = Some(Loaded { run, digest });
        is_reloaded
    }

    fn check_file(&mut self, file: &Path, run: Run, digest: String) -> anyhow::Result<()> {
        let is_loaded = match self.loaded.get(file) {
            Some(loaded) if loaded.digest == digest => true,
            Some(loaded) if loaded.run == run => false,
            _ => file.metadata()?.modified()? <= run.started,
        };
        ensure!(
            is_loaded,
            "{} was edited after Headscale started, so Causeway does not restart it: finish the edit, and restart Headscale",
            file.display()
        );
        self.loaded.insert(file.to_owned(), Loaded { run, digest });
        Ok(())
    }
}

pub(super) fn policy_file(config: &Config, settings: &Settings) -> Option<PathBuf> {
    if config.text("policy.mode").is_some_and(|mode| mode != "file") {
        return None;
    }
    settings.file_of(config, "policy.path")
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    input::read(file, WITH_POLICY_LEN_MAX).with_context(|| format!("Headscale is not restarted without {}", file.display()))
}

fn digest(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}

/// Ignores indentation and comment lines, because a reload of those cannot be observed.
fn policy_digest(policy: &[u8]) -> String {
    let lines = policy.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    digest(&lines.filter(|line| !line.is_empty() && !line.starts_with(b"//")).collect::<Vec<_>>().join(&b'\n'))
}

//! Describes a release, and installs its programs into a directory on this or a remote machine.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

use crate::base::failure::Failure;

pub(crate) const LEN_MAX: usize = 2 << 30;

pub(crate) const INSTALL: &str = include_str!("install-release.sh");

/// A release of both programs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Release {
    /// The version as `causewayd --version` prints it. The part after a `+` is optional.
    pub version: String,
    /// An archive with both programs, or a Debian package. It is either a file on the calling machine, or an https URL that each
    /// machine downloads.
    pub source: String,
    /// Its SHA-256, in hex.
    pub sha256: String,
}

impl Release {
    /// The command that installs the programs into `folder`, and the file for its standard input.
    ///
    /// # Errors
    /// [`Failure::NotFound`] if its file cannot be read.
    pub(crate) fn installation<'a>(&'a self, folder: &'a str) -> Result<(Vec<&'a str>, Option<File>), Failure> {
        let is_url = self.source.starts_with("https://");
        let path = self.source.split(|c| is_url && matches!(c, '?' | '#')).next().unwrap_or_default();
        let name = Path::new(path).file_name().and_then(|name| name.to_str()).unwrap_or("release");
        let mut command = vec!["sh", "-c", INSTALL, "sh", folder, &self.sha256, name];
        if is_url {
            command.push(&self.source);
            return Ok((command, None));
        }
        let file = input::open(&self.source, LEN_MAX)
            .map_err(|error| Failure::NotFound(format!("release.source: {}: {error}", self.source)))?;
        Ok((command, Some(file)))
    }

    /// Puts its programs into a folder of this machine.
    ///
    /// # Errors
    /// If the source is not a release, or does not match its digest.
    pub(crate) async fn unpack(&self, folder: &Path) -> anyhow::Result<()> {
        let folder = folder.to_string_lossy();
        let (command, input) = self.installation(&folder)?;
        let input = input.map_or_else(Stdio::null, Stdio::from);
        let ended = tokio::process::Command::new(command[0]).args(&command[1..]).stdin(input).output().await;
        let ended = ended.context("failed to run sh")?;
        ensure!(ended.status.success(), "release: {}", String::from_utf8_lossy(&ended.stderr).trim());
        Ok(())
    }
}

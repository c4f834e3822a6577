//! The files of `causeway upgrade`: one release, with a file for each architecture.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use causeway_secret_file::input;
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::install::machine::ssh::Ssh;
use crate::install::machine::staging;
use crate::operate::release::Release;

/// Each architecture as `uname -m` names it, and as Debian does.
const ARCHITECTURES: [[&str; 2]; 2] = [["x86_64", "amd64"], ["aarch64", "arm64"]];

/// The release files. Their versions are unknown until they run on a server.
pub(super) struct Packages(Vec<Release>);

impl Packages {
    pub(super) fn read(files: &[PathBuf]) -> Result<Self, Failure> {
        let mut releases: Vec<Release> = Vec::new();
        for file in files {
            let release = release_in(file).map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))?;
            if let Some(architecture) = named_architecture(&release)
                && let Some(other) = releases.iter().find(|other| named_architecture(other) == Some(architecture))
            {
                return Err(Failure::Usage(format!(
                    "{} and {} are both for {architecture}: expected one FILE for each architecture",
                    other.source, release.source
                )));
            }
            releases.push(release);
        }
        Ok(Self(releases))
    }

    /// Stages the first file that runs on the server, and returns it with its version. File names only decide the order of the
    /// attempts.
    pub(super) async fn choose(&self, ssh: &Ssh<'_>, architecture: &str) -> Result<Release, Failure> {
        let is_foreign = |release: &Release| named_architecture(release).is_some_and(|named| named != architecture);
        let mut candidates: Vec<&Release> = self.0.iter().collect();
        candidates.sort_by_key(|release| (is_foreign(release), named_architecture(release).is_none()));
        let architecture = one_line(architecture);
        let mut failures = Vec::new();
        for release in candidates {
            note(&format!("trying {} on {architecture}", release.source));
            match staging::stage(ssh, release).await {
                Ok(version) => return Ok(Release { version, ..release.clone() }),
                Err(failure @ Failure::Failed(_)) => failures.push(format!("{}: {failure}", release.source)),
                Err(failure) => return Err(failure),
            }
        }
        if self.0.iter().all(is_foreign) {
            failures.push(format!("add the package for {architecture} to the command"));
        }
        Err(anyhow!("no FILE works on {architecture}: {}", failures.join("; ")).into())
    }
}

/// The version that all the chosen files have.
pub(super) fn common_version<'a>(mut chosen: impl Iterator<Item = &'a Release>) -> Result<String, Failure> {
    let first = chosen.next().ok_or_else(|| Failure::Unreachable("no node could be reached over SSH".to_owned()))?;
    match chosen.find(|other| other.version != first.version) {
        Some(other) => Err(Failure::Usage(format!(
            "{} has release {}, but {} has {}: expected files of one release",
            first.source,
            one_line(&first.version),
            other.source,
            one_line(&other.version)
        ))),
        None => Ok(first.version.clone()),
    }
}

fn named_architecture(release: &Release) -> Option<&'static str> {
    let name = Path::new(&release.source).file_name()?.to_str()?;
    ARCHITECTURES.iter().find(|words| words.iter().any(|word| name.contains(word))).map(|words| words[0])
}

fn release_in(file: &Path) -> io::Result<Release> {
    let (source, mut digest) = (file.display().to_string(), Sha256::new());
    if !file.metadata()?.is_file() || ![".deb", ".tar.gz", ".tgz", ".tar"].iter().any(|end| source.ends_with(end)) {
        return Err(io::Error::other("expected a .deb or .tar.gz file of Causeway"));
    }
    io::copy(&mut input::open(file, crate::operate::release::LEN_MAX)?, &mut digest)?;
    Ok(Release { version: String::new(), source, sha256: HEXLOWER.encode(&digest.finalize()) })
}

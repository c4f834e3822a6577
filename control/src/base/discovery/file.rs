//! Seeds from a file that deployment tooling rewrites: a JSON list of HOST:PORT.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use causeway_proto::text;
use causeway_secret_file::input;

use super::{Discovery, SEEDS_MAX, is_address};

/// Largest file that is read.
const FILE_SIZE_MAX: usize = 256 << 10;

/// A seed file, which is reread when its modification time or length changes. While it is missing or malformed, the last
/// good list is used.
#[derive(Debug)]
pub struct SeedFile {
    path: PathBuf,
    read_at: Option<(SystemTime, u64)>,
    seeds: Vec<String>,
}

impl SeedFile {
    /// Reads `path` at the first call of [`Discovery::seeds`].
    #[must_use]
    pub const fn new(path: PathBuf) -> Self {
        Self { path, read_at: None, seeds: Vec::new() }
    }

    /// Validates the file's current contents.
    ///
    /// # Errors
    /// A description of the problem, without the file's name.
    pub fn check(path: &Path) -> Result<(), String> {
        read(path).map(drop)
    }
}

fn read(path: &Path) -> Result<Vec<String>, String> {
    let bytes = input::read(path, FILE_SIZE_MAX).map_err(|error| error.to_string())?;
    let text = text::decode(&bytes).map_err(|error| error.to_string())?;
    let seeds: Vec<String> =
        serde_json::from_str(&text).map_err(|error| format!("it must be a JSON list of \"HOST:PORT\": {error}"))?;
    match seeds.iter().find(|seed| !is_address(seed)) {
        Some(seed) => Err(format!("`{seed}` is not HOST:PORT")),
        None if seeds.len() > SEEDS_MAX => Err(format!("more than {SEEDS_MAX} seeds")),
        None => Ok(seeds),
    }
}

impl Discovery for SeedFile {
    fn seeds(&mut self) -> Vec<String> {
        let Ok(metadata) = fs::metadata(&self.path) else { return self.seeds.clone() };
        let stamp = (metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH), metadata.len());
        if self.read_at != Some(stamp) {
            self.read_at = Some(stamp);
            match read(&self.path) {
                Ok(seeds) => self.seeds = seeds,
                Err(reason) => {
                    tracing::warn!(
                        file = %self.path.display(), reason, "failed to read the seed file; keeping the last valid list"
                    );
                }
            }
        }
        self.seeds.clone()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn the_file_is_read_again_and_a_bad_one_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("seeds.json");
        let mut file = SeedFile::new(path.clone());
        assert!(file.seeds().is_empty());
        fs::write(&path, r#"["127.0.0.1:1", "[::1]:22"]"#).unwrap();
        assert_eq!(file.seeds(), ["127.0.0.1:1", "[::1]:22"]);
        for bad in [r#"["nowhere"]"#, "{}", "[", r#"["host:0"]"#] {
            fs::write(&path, bad).unwrap();
            assert_eq!(file.seeds(), ["127.0.0.1:1", "[::1]:22"], "{bad}");
        }
        // Some editors add a byte order mark and a CRLF.
        fs::write(&path, "\u{feff}[\"relay.example:7443\"]\r\n").unwrap();
        assert_eq!(file.seeds(), ["relay.example:7443"]);
    }
}

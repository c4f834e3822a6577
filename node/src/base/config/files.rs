//! Reads the files that a configuration names, during validation.

use std::fmt::Display;
use std::path::Path;

use causeway_client::Trust;
use causeway_proto::text::decode;
use causeway_secret_file::input;
use zeroize::Zeroizing;

/// Largest key, certificate or seed file worth reading.
const KEY_FILE_LEN_MAX: usize = 4096;

/// Whether validation may access the file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Files {
    /// Read the files on this machine.
    Here,
    /// Treat every file as missing, without accessing it, because fuzzed input may name any path.
    #[cfg(any(test, feature = "fuzzing"))]
    Nowhere,
}

impl Files {
    pub(crate) fn exists(self, path: &Path) -> bool {
        self == Self::Here && path.exists()
    }

    pub(crate) fn is_dir(self, path: &Path) -> bool {
        self == Self::Here && path.is_dir()
    }

    /// Reads a small file that other users cannot access. Files among systemd credentials are guarded by their
    /// directory.
    pub(crate) fn secret(self, path: &Path) -> Result<Zeroizing<String>, String> {
        self.there()?;
        let metadata = std::fs::metadata(path).map_err(|error| format!("cannot read: {error}"))?;
        if !metadata.is_file() {
            return Err("is not a file".into());
        }
        let credential = std::env::var_os("CREDENTIALS_DIRECTORY").is_some_and(|directory| path.starts_with(directory));
        if !credential {
            causeway_secret_file::check(&metadata).map_err(text)?;
        }
        let bytes = Zeroizing::new(input::read(path, KEY_FILE_LEN_MAX).map_err(|error| format!("cannot read: {error}"))?);
        decode(&bytes).map(|text| Zeroizing::new(text.into_owned())).map_err(text)
    }

    /// Reads a file with `load`.
    pub(crate) fn load<T, E: Display>(self, path: &Path, load: impl FnOnce(&Path) -> Result<T, E>) -> Result<T, String> {
        self.there()?;
        load(path).map_err(text)
    }

    /// The root certificates in `ca_file`, or else the system's.
    pub(crate) fn trust(self, ca_file: Option<&Path>) -> Result<Trust, String> {
        self.there()?;
        ca_file.map_or_else(Trust::system, Trust::ca_file).map_err(text)
    }

    fn there(self) -> Result<(), String> {
        if self == Self::Here { Ok(()) } else { Err("does not exist".to_owned()) }
    }
}

fn text(error: impl Display) -> String {
    error.to_string()
}

//! The file in which a client keeps its key.

use std::path::Path;

use causeway_proto::turbo::dialect::ClientKey;
use zeroize::Zeroizing;

use crate::error::ConfigError;
use crate::private_file;

/// Loads a client key from a file, or generates and saves one if the file does not exist.
///
/// The file contains 64 hex digits and must be accessible only by its owner.
///
/// # Errors
///
/// Returns [`ConfigError::KeyFile`] if the file is invalid, too permissive, or cannot be read or created.
pub fn load_or_make_key(path: &Path) -> Result<ClientKey, ConfigError> {
    let text = private_file::load_or_make(path, || Zeroizing::new(ClientKey::generate().expose_hex() + "\n"))?;
    let why = "invalid key: expected 64 hex digits".to_owned();
    text.parse().map_err(|_| ConfigError::KeyFile { path: path.to_owned(), why })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_is_made_once_and_is_its_owners_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("not there yet/turbo.key");
        let made = load_or_make_key(&path).expect("made");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        assert_eq!(load_or_make_key(&path).expect("kept").id(), made.id());
        fs::write(&path, "no key").expect("written");
        let error = load_or_make_key(&path).expect_err("no key").to_string();
        assert!(error.contains("turbo.key") && error.contains("64 hex digits"), "{error}");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("changed");
        let error = load_or_make_key(&path).expect_err("open").to_string();
        assert!(error.contains("chmod 600"), "{error}");
    }
}

//! The key that replaces the mesh key on a standalone node that has none. It is stored on disk, so that values encrypted with it
//! can be read after a restart.

use std::io;
use std::path::{Path, PathBuf};

use causeway_proto::key::MeshKey;
use causeway_secret_file::input;
use data_encoding::HEXLOWER;
use zeroize::Zeroizing;

use crate::base::durable::{make_dir, write_durably};

/// The path of the standalone key. It has the format of a mesh key file.
#[must_use]
pub fn standalone_key_file(data_dir: &Path) -> PathBuf {
    data_dir.join("standalone.key")
}

pub(crate) fn load(data_dir: &Path) -> io::Result<MeshKey> {
    MeshKey::from_typed(&Zeroizing::new(input::read_string(standalone_key_file(data_dir))?)).map_err(io::Error::other)
}

/// Loads the key, or creates it.
///
/// # Errors
/// The file is damaged, or cannot be read or written.
pub fn standalone_key(data_dir: &Path) -> io::Result<MeshKey> {
    let file = standalone_key_file(data_dir);
    if !file.exists() {
        make_dir(data_dir)?;
        write_durably(&file, Zeroizing::new(HEXLOWER.encode(MeshKey::generate().expose_bytes()) + "\n").as_bytes())?;
    }
    load(data_dir)
}

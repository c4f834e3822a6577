//! Honours setgid directories, whose new entries get the directory's group. A rename alone would not do that.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use walkdir::WalkDir;

const SETGID: u32 = 0o2000;

/// Gives `staged` and its content the group that they would have got in `dir`, if this user is in that group.
pub(super) fn inherit(staged: &Path, dir: &Path) -> io::Result<()> {
    let dir = dir.metadata()?;
    if dir.mode() & SETGID == 0 {
        return Ok(());
    }
    for entry in WalkDir::new(staged).follow_root_links(false) {
        let entry = entry?;
        if lchown(entry.path(), None, Some(dir.gid())).is_ok() && entry.file_type().is_dir() {
            fs::set_permissions(entry.path(), Permissions::from_mode(entry.metadata()?.mode() | SETGID))?;
        }
    }
    Ok(())
}

/// Restores the setgid bit of `dir` after the sender's permissions were applied, if its earlier metadata `before` had the bit.
pub(super) fn keep_setgid(dir: &File, before: &Metadata) -> io::Result<()> {
    if before.mode() & SETGID == 0 {
        return Ok(());
    }
    dir.set_permissions(Permissions::from_mode(dir.metadata()?.mode() | SETGID))
}

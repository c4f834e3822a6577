//! Names this program in commands that the user pastes into another terminal, where it may not be on the `PATH`.

use std::path::{Path, PathBuf};

use crate::base::quote;
use crate::install::host::programs;

/// The path, quoted for a shell, that runs this program from the current directory.
pub(super) fn word() -> String {
    word_for(&path(), std::env::current_dir().ok().as_deref())
}

/// The shell command after which `causeway` is this program, and connects to `socket`.
pub(crate) fn export_command(socket: &Path) -> String {
    let directory = quote::path(path().parent().unwrap_or(Path::new(".")));
    format!("export PATH={directory}:\"$PATH\" CAUSEWAY_SOCKET={}", quote::path(socket))
}

fn path() -> PathBuf {
    programs::causeway().unwrap_or_else(|_| "causeway".into())
}

fn word_for(program: &Path, current_dir: Option<&Path>) -> String {
    match current_dir.and_then(|dir| program.strip_prefix(dir).ok()) {
        // A shell would look for a bare name on the `PATH`.
        Some(name) if name.components().count() == 1 => quote::path(&Path::new(".").join(name)),
        Some(relative) => quote::path(relative),
        None => quote::path(program),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_word_is_a_path_that_a_shell_can_run() {
        for (program, word) in [
            ("/my clone/target/debug/causeway", "target/debug/causeway"),
            ("/my clone/causeway", "./causeway"),
            ("/my clone/a=b/causeway", "'a=b/causeway'"),
            ("/my builds/debug/causeway", "'/my builds/debug/causeway'"),
        ] {
            assert_eq!(word_for(Path::new(program), Some(Path::new("/my clone"))), word);
        }
    }
}

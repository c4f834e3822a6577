//! The reasons why an entry cannot be placed at its target, and what the user can do about them.

use std::fmt;
use std::io::{self, ErrorKind};
use std::mem::discriminant;
use std::path::{Path, PathBuf};

use causeway_secret_file::atomic_file;

use super::access::Protection;
use super::shown;
use crate::base::failure::Failure;
use crate::base::quote;

pub(super) struct Obstacle {
    path: PathBuf,
    cause: Cause,
    /// Selects exit code 2 instead of 1.
    is_usage: bool,
}

pub(super) enum Cause {
    /// The target exists, and `--overwrite` would replace it.
    Exists,
    /// The target is a symbolic link, which points to this path.
    Link(PathBuf),
    Directory,
    Special,
    Protected(Protection),
    /// The directory that has this path in the transfer is on another mount than the staging directory.
    OtherMount(String),
    /// The target of the only top-level entry has become a mount point. The next attempt stages inside it.
    NewMount,
    Unwritable(io::Error),
}

impl Cause {
    pub(super) fn at(self, path: &Path) -> Obstacle {
        Obstacle { path: path.to_owned(), is_usage: matches!(self, Self::Exists | Self::Link(_)), cause: self }
    }
}

impl Obstacle {
    /// Adjusts the obstacle for a top-level entry. It is a usage error if the target is a special file, or exists and
    /// `--overwrite` was not given.
    pub(super) fn of_root(mut self, overwrite: bool) -> Self {
        self.is_usage |= match self.cause {
            Cause::Special => true,
            Cause::Directory | Cause::Protected(_) => !overwrite,
            _ => false,
        };
        self
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.path == other.path && discriminant(&self.cause) == discriminant(&other.cause)
    }

    /// Converts the obstacle to the error that is shown before any content has been received.
    pub(super) fn refusal(self) -> Failure {
        let Cause::OtherMount(entry) = &self.cause else { return self.failure(", or choose another path with --to") };
        let pattern = quote::shell(&format!("./{}", glob::Pattern::escape(entry)));
        let how = if entry.contains('/') { format!("with `--exclude {pattern}`") } else { "first".to_owned() };
        let parent = quote::path(atomic_file::parent(&self.path));
        self.failure(&format!(
            ", choose another path with --to, or use two transfers: send the rest {how}, then send that \
             directory alone and receive it with `--to {parent} --overwrite`"
        ))
    }

    /// Like [`Self::refusal`], for a transfer with one top-level entry. If a symbolic link is in the way, suggests a `--to` that
    /// names the link's target.
    pub(super) fn refusal_of_root(self, is_directory: bool) -> Failure {
        let (Cause::Link(_), Ok(real)) = (&self.cause, self.path.canonicalize()) else { return self.refusal() };
        let (verb, to) = if real.is_file() && !is_directory {
            ("replace that file", real.as_path())
        } else if !real.is_dir() {
            return self.refusal();
        } else if is_directory && real.file_name() == self.path.file_name() {
            ("merge into that directory", atomic_file::parent(&real))
        } else {
            ("receive it as an entry of that directory", real.as_path())
        };
        self.failure(&format!(", or {verb} with `--to {} --overwrite`", quote::path(to)))
    }

    /// Converts the obstacle to the error that is shown once content is staged in `data`. It does not suggest another `--to`,
    /// because that attempt would not find the staged content.
    pub(super) fn interruption(self, data: &Path, needs_overwrite: bool) -> Failure {
        let flag = if needs_overwrite { " with --overwrite" } else { "" };
        self.failure(&format!(", and run the command again{flag}; the received data is kept in {}", shown(data)))
    }

    fn failure(&self, advice: &str) -> Failure {
        let text = format!("{self}{advice}");
        if self.is_usage { Failure::Usage(text) } else { Failure::Failed(anyhow::anyhow!(text)) }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = if self.path == Path::new(".") { "the current directory".to_owned() } else { shown(&self.path) };
        match &self.cause {
            Cause::Exists => write!(f, "{path} already exists: add --overwrite"),
            Cause::Link(to) => write!(f, "{path} already exists as a symbolic link to {}: move the link away", shown(to)),
            Cause::Directory => write!(f, "{path} already exists as a directory, but the sender's is not one: move it away"),
            Cause::Special => write!(f, "{path} already exists as a special file: move it away"),
            Cause::Protected(Protection::Mounted) => write!(f, "{path} already exists as a mount point: unmount it"),
            Cause::Protected(Protection::Immutable) => {
                write!(f, "{path} already exists, and is immutable or append-only: clear that with `chattr -ia`")
            }
            Cause::Protected(Protection::Sticky) => {
                write!(f, "{path} already exists as another user's file in a sticky directory: have its owner remove it")
            }
            Cause::OtherMount(_) => write!(f, "{path} is on another mount than the rest of the transfer: unmount it"),
            Cause::NewMount => write!(f, "{path} has become a mount point: check that the files belong there"),
            Cause::Unwritable(error) => {
                let remedy = match error.kind() {
                    ErrorKind::PermissionDenied => "get write access",
                    ErrorKind::ReadOnlyFilesystem => "mount it read-write",
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some space",
                    ErrorKind::NotFound => "create the directory",
                    _ => "fix that",
                };
                write!(f, "cannot write to {path}: {error}: {remedy}")
            }
        }
    }
}

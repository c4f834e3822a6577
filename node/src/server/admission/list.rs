//! A file of client keys, one per line, as people save and type them. Text after `#` is a comment. A deny list may also name apps.
//!
//! A line that cannot be read may stand for anybody who was on the list, unless its digits show for whom: whoever it may stand for stays on
//! the list while a node runs. So what is newly listed holds at once, and a slip of the pen strikes nobody off.

mod bad_lines;

use std::collections::HashSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use causeway_proto::derp::info::is_app_name;
use causeway_proto::key::{NodePublic, TypedKeyError};
use causeway_proto::network::names_in_line;
use causeway_proto::text::{self, NotText};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::lifecycle::file_stamp::FileStamp;
use crate::dataplane::networks::{Machine, Roster, SharedRoster};
use bad_lines::BadLines;

/// Most keys of a list.
pub const LIST_KEYS_MAX: usize = 1 << 20;

/// Largest list that is read: so many keys, and as much again in comments.
const FILE_LEN_MAX: u64 = 160 << 20;

/// An unreadable file is tried again after this long, because a fix such as `chmod` does not show as a change.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A list cannot be used, or not all of it. Never echoes a line: it may hold a private key put into the wrong file.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// The file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A line is no key.
    #[error(
        "{}, line {line}: expected a client's public key (`nodekey:` and 64 hex digits) or a comment starting with `#`{}",
        path.display(),
        hint(*.why, *.more)
    )]
    Line {
        /// The file.
        path: PathBuf,
        /// From 1.
        line: usize,
        /// What the line is instead.
        why: TypedKeyError,
        /// Further lines like it.
        more: usize,
    },
    /// The file is no text.
    #[error("{}: {source}", path.display())]
    NotText {
        /// The file.
        path: PathBuf,
        /// What it is instead.
        source: NotText,
    },
    /// A list lost all it held, and says nothing in its place.
    #[error("{}: the file is empty: restore its keys, or write a comment such as `# nobody` to confirm an empty list", path.display())]
    Emptied {
        /// The file.
        path: PathBuf,
    },
    /// The file or the list is too long.
    #[error("{}: too large: the limit is {LIST_KEYS_MAX} keys and {FILE_LEN_MAX} bytes", path.display())]
    TooLong {
        /// The file.
        path: PathBuf,
    },
}

fn hint(why: TypedKeyError, more: usize) -> String {
    let what = match why {
        TypedKeyError::NoKey => String::new(),
        TypedKeyError::Private => "; this is a private key, which must be kept secret".to_owned(),
        TypedKeyError::OtherKind(prefix) => format!("; this is a different kind of device key, `{prefix}`"),
    };
    if more == 0 { what } else { format!("{what} (and {more} more such lines)") }
}

/// What being on a list means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListKind {
    /// Let in.
    Allow,
    /// Kept out.
    Deny,
}

/// A file and the keys that count.
pub struct KeyList {
    path: PathBuf,
    kind: ListKind,
    keys: ArcSwap<HashSet<NodePublic>>,
    apps: ArcSwap<HashSet<String>>,
    /// Of the keys that have a name beside them.
    pub(super) names: SharedRoster,
    seen: Mutex<FileStamp>,
    /// What was wrong with the file when it was last read, and the effect.
    warning: Mutex<Option<String>>,
    /// Set while the file is unreadable.
    retry_at: Mutex<Option<Instant>>,
}

impl fmt::Debug for KeyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyList").field("path", &self.path).field("keys", &self.len()).finish_non_exhaustive()
    }
}

impl KeyList {
    /// Reads a file, every line of which must be good.
    ///
    /// # Errors
    /// [`ListError`].
    pub fn load(path: &Path) -> Result<Self, ListError> {
        Self::load_as(path, ListKind::Deny)
    }

    /// Reads a file at the start of a node. Without a former version nobody knows for whom a bad line stands. In a deny list that is an error, for
    /// he would be let in; an allow list counts without the line, as long as there is any key in it: all others would be locked out.
    ///
    /// # Errors
    /// [`ListError`].
    pub fn load_as(path: &Path, kind: ListKind) -> Result<Self, ListError> {
        // Before the content: a file that changes meanwhile is read again.
        let seen = Mutex::new(FileStamp::of(path));
        let Content { keys, apps, roster, bad, says_anything } = read(path, kind)?;
        let warning = match bad.map(|bad| bad.error(path)) {
            Some(error) if kind == ListKind::Deny || keys.is_empty() => return Err(error),
            Some(error) => Some(format!("{error}; the other lines apply")),
            None if kind == ListKind::Allow && !says_anything => {
                Some(format!("{}; no client can log in", ListError::Emptied { path: path.to_owned() }))
            }
            None => None,
        };
        let (keys, apps) = (ArcSwap::from_pointee(keys), ArcSwap::from_pointee(apps));
        let names = SharedRoster::default();
        names.replace(roster);
        Ok(Self {
            path: path.to_owned(),
            kind,
            keys,
            apps,
            names,
            seen,
            warning: Mutex::new(warning),
            retry_at: Mutex::default(),
        })
    }

    pub(super) const fn kind(&self) -> ListKind {
        self.kind
    }

    /// Whether the key is in the list.
    #[must_use]
    pub fn contains(&self, key: &NodePublic) -> bool {
        self.keys.load().contains(key)
    }

    /// Whether the list has a line `app:NAME`.
    pub(super) fn has_app(&self, name: &str) -> bool {
        self.apps.load().contains(name)
    }

    /// How many keys it holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.load().len()
    }

    /// Whether it holds none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// What is wrong with the file as it is now. Blocks.
    pub(super) fn fault(&self) -> Option<ListError> {
        match read(&self.path, self.kind) {
            Ok(Content { bad, .. }) => bad.map(|bad| bad.error(&self.path)),
            Err(error) => Some(error),
        }
    }

    /// What was wrong with the file when it was last read, and the effect.
    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.lock().clone()
    }

    /// Whether the file has changed since the last call, or may have become readable.
    pub(super) fn has_changed(&self) -> bool {
        let now = FileStamp::of(&self.path);
        std::mem::replace(&mut *self.seen.lock(), now) != now
            || self.retry_at.lock().take_if(|at| *at <= Instant::now()).is_some()
    }

    /// Reads the file again; returns whether that changed who is listed, and what is wrong with it: what could be read counts, and whoever
    /// the rest may stand for stays as he was. Blocks.
    pub(super) fn reload(&self) -> (bool, Result<(), ListError>) {
        let (has_changed, result) = self.apply_file();
        *self.warning.lock() = result.as_ref().err().map(|error| format!("{error}; keys that remain listed: {}", self.len()));
        *self.retry_at.lock() = matches!(result, Err(ListError::Read { .. })).then(|| Instant::now() + RETRY_PAUSE);
        (has_changed, result)
    }

    fn apply_file(&self) -> (bool, Result<(), ListError>) {
        let Content { mut keys, mut apps, roster, bad, says_anything } = match read(&self.path, self.kind) {
            Ok(content) => content,
            Err(error) => return (false, Err(error)),
        };
        let (before, apps_before) = (self.keys.load_full(), self.apps.load_full());
        // An empty file is likely the work of a failed script. It may revoke the only allowed key, but never admits anybody.
        if !says_anything && before.len() + apps_before.len() > usize::from(self.kind == ListKind::Allow) {
            return (false, Err(ListError::Emptied { path: self.path.clone() }));
        }
        if let Some(bad) = &bad {
            let kept: Vec<NodePublic> =
                before.iter().filter(|key| !keys.contains(*key) && bad.may_stand_for(key)).copied().collect();
            keys.extend(kept);
            apps.extend(apps_before.iter().cloned());
        }
        let has_changed = keys != *before || apps != *apps_before;
        self.keys.store(Arc::new(keys));
        self.apps.store(Arc::new(apps));
        self.names.replace(roster);
        (has_changed, bad.map_or(Ok(()), |bad| Err(bad.error(&self.path))))
    }
}

/// What a file holds.
#[derive(Default)]
struct Content {
    keys: HashSet<NodePublic>,
    apps: HashSet<String>,
    roster: Roster,
    bad: Option<BadLines>,
    /// There is a key or a comment.
    says_anything: bool,
}

fn read(path: &Path, kind: ListKind) -> Result<Content, ListError> {
    let failed = |source| ListError::Read { path: path.to_owned(), source };
    if std::fs::metadata(path).map_err(failed)?.len() > FILE_LEN_MAX {
        return Err(ListError::TooLong { path: path.to_owned() });
    }
    let bytes = std::fs::read(path).map_err(failed)?;
    let text = match text::decode(&bytes) {
        // Keys read the same in every code page, and a garbled name must not lock anybody out.
        Err(NotText::OtherEncoding { .. }) => String::from_utf8_lossy(&bytes),
        decoded => decoded.map_err(|source| ListError::NotText { path: path.to_owned(), source })?,
    };
    parse(path, &text, kind)
}

fn parse(path: &Path, text: &str, kind: ListKind) -> Result<Content, ListError> {
    let mut content = Content { says_anything: !text.trim().is_empty(), ..Content::default() };
    let mut lines = text.split('\n').flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r')).enumerate().peekable();
    while let Some((index, whole)) = lines.next() {
        let line = whole.split('#').next().unwrap_or_default().trim();
        if line.is_empty() {
            continue;
        }
        if let Some(name) = line.strip_prefix("app:").map(str::trim).filter(|name| kind == ListKind::Deny && is_app_name(name)) {
            content.apps.insert(name.to_owned());
            continue;
        }
        // Most lines are as they should be, and there may be a million.
        match line.parse().or_else(|_| NodePublic::from_typed(line)) {
            Ok(key) => {
                content.keys.insert(key);
                // Text beside a denied key is a reason rather than a name.
                let [name, user] = if kind == ListKind::Allow { names_in_line(whole) } else { [""; 2] };
                content.roster.extend((!name.is_empty()).then(|| (key, Machine::new("", name, user))));
            }
            Err(why) => {
                // Where the last line is not ended the rest of the file may be missing.
                let is_cut = lines.peek().is_none();
                content.bad.get_or_insert_with(|| BadLines::first(index + 1, why)).add(line, why, is_cut);
            }
        }
        if content.keys.len() > LIST_KEYS_MAX {
            return Err(ListError::TooLong { path: path.to_owned() });
        }
    }
    Ok(content)
}

#[cfg(test)]
mod tests;

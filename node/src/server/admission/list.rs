//! A list of client keys, from a file or from the fleet's policy. A deny list may also name apps.
//!
//! When a file changes, its valid lines apply at once. A key that an invalid line may have been meant to name stays listed, with
//! a warning.

mod bad_lines;
mod stored;

use std::collections::HashSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use causeway_proto::key::{NodePublic, TypedKeyError};
use causeway_proto::key_list::{self, Purpose, Remarks, Row};
use causeway_proto::text::NotText;
use causeway_secret_file::input;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::lifecycle::file_stamp::FileStamp;
use crate::dataplane::networks::{Machine, Roster, SharedRoster};
use bad_lines::BadLines;

/// The most keys in a list.
pub(crate) const LIST_KEYS_MAX: usize = 1 << 20;

/// The largest file that is read: the maximum number of keys, and as many bytes again in comments.
pub(super) const FILE_LEN_MAX: usize = 160 << 20;

/// An unreadable file is tried again after this long, because a fix such as `chmod` does not show as a change.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A list is wholly or partly unusable. The message never quotes a line, which may hold a misplaced private key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListError {
    /// The file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A line is not a valid key.
    #[error(
        "{}, line {line}: expected a client's public key (`nodekey:` and 64 hex digits) or a comment starting with `#`{}",
        path.display(),
        hint(*.why, *.more)
    )]
    Line {
        /// The file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// Why the line is not a key.
        why: TypedKeyError,
        /// The number of further invalid lines.
        more: usize,
    },
    /// The file is not text.
    #[error("{}: {source}", path.display())]
    NotText {
        /// The file.
        path: PathBuf,
        /// What the file contains instead.
        source: NotText,
    },
    /// A list that had entries is now empty, without a comment to confirm it.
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
pub(crate) enum ListKind {
    /// Listed keys are admitted.
    Allow,
    /// Listed keys are refused.
    Deny,
}

/// A list of keys, and the file that it was read from.
pub(crate) struct KeyList {
    path: PathBuf,
    kind: ListKind,
    keys: ArcSwap<HashSet<NodePublic>>,
    apps: ArcSwap<HashSet<String>>,
    digest: Mutex<u64>,
    /// The names that the file gives beside its keys.
    pub(super) names: SharedRoster,
    /// The file's stamp when it was last checked for changes. `None` for a list that the fleet's policy embeds, which has no
    /// file.
    seen: Option<Mutex<FileStamp>>,
    /// What was wrong with the file when it was last read, and the effect.
    warning: Mutex<Option<String>>,
    remarks: Mutex<Remarks>,
    /// When to read the file again. Set only while it is unreadable.
    retry_at: Mutex<Option<Instant>>,
    /// Whether the file had neither a key nor a comment when it was loaded.
    was_vacant: bool,
    /// Where the node keeps its copy of a deny file.
    copy: OnceLock<PathBuf>,
}

impl fmt::Debug for KeyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyList").field("path", &self.path).field("keys", &self.len()).finish_non_exhaustive()
    }
}

impl KeyList {
    /// Reads a file as a deny list: every line must be valid, and only `#` comments a key out.
    ///
    /// # Errors
    /// [`ListError`].
    #[cfg(test)]
    pub(crate) fn load(path: &Path) -> Result<Self, ListError> {
        Self::load_as(path, ListKind::Deny)
    }

    /// Reads a file when the node starts. There is no previous version to show which key an invalid line was meant to name. In a
    /// deny list such a line is an error, because that client would be admitted. An allow list skips the line if it has any valid
    /// key, because otherwise all other clients would be locked out.
    ///
    /// # Errors
    /// [`ListError`].
    pub(crate) fn load_as(path: &Path, kind: ListKind) -> Result<Self, ListError> {
        // Take the stamp before reading, so that a file that changes meanwhile is read again.
        let seen = FileStamp::of(path);
        Self::of(path, kind, read(path, kind)?, Some(seen))
    }

    /// Reads a list of the policy. Any invalid line is an error, because the operator can correct it at once.
    pub(super) fn embedded(name: &Path, bytes: &[u8], kind: ListKind) -> Result<Self, ListError> {
        Self::of(name, kind, parse(name, bytes, kind, Origin::Policy)?, None)
    }

    fn of(path: &Path, kind: ListKind, content: Content, seen: Option<FileStamp>) -> Result<Self, ListError> {
        let Content { keys, apps, roster, bad, remarks, has_content } = content;
        let emptied = (kind == ListKind::Allow && !has_content).then(|| ListError::Emptied { path: path.to_owned() });
        let warning = match bad.map(|bad| bad.error(path)).or(emptied) {
            Some(error) if kind == ListKind::Deny || seen.is_none() || (has_content && keys.is_empty()) => return Err(error),
            Some(error) if keys.is_empty() => Some(format!("{error}; no client can log in")),
            Some(error) => Some(format!("{error}; the other lines apply")),
            None => None,
        };
        let digest = Mutex::new(digest_of(&keys, &apps));
        let (keys, apps) = (ArcSwap::from_pointee(keys), ArcSwap::from_pointee(apps));
        let names = SharedRoster::default();
        names.replace(roster);
        Ok(Self {
            path: path.to_owned(),
            kind,
            keys,
            apps,
            digest,
            names,
            seen: seen.map(Mutex::new),
            warning: Mutex::new(warning),
            remarks: Mutex::new(remarks),
            retry_at: Mutex::default(),
            was_vacant: !has_content,
            copy: OnceLock::new(),
        })
    }

    pub(super) fn is_same_file(&self, other: &Self) -> bool {
        self.seen.is_some() && other.seen.is_some() && (self.kind, &self.path) == (other.kind, &other.path)
    }

    /// A digest of the entries, independent of their order.
    pub(super) fn digest(&self) -> u64 {
        *self.digest.lock()
    }

    /// Whether the key is in the list.
    #[must_use]
    pub(crate) fn contains(&self, key: &NodePublic) -> bool {
        self.keys.load().contains(key)
    }

    /// Whether the list has a line `app:NAME`.
    pub(super) fn has_app(&self, name: &str) -> bool {
        self.apps.load().contains(name)
    }

    /// The number of keys.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.keys.load().len()
    }

    /// Whether the list has no keys.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The file.
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the file and returns its error, if any. Blocks.
    pub(super) fn fault(&self) -> Option<ListError> {
        self.seen.as_ref()?;
        match read(&self.path, self.kind) {
            Ok(Content { bad, .. }) => bad.map(|bad| bad.error(&self.path)),
            Err(error) => Some(error),
        }
    }

    /// What was wrong with the file when it was last read, and the effect.
    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.lock().clone()
    }

    /// Remarks on valid lines that may not do what their author meant, such as keys in comments.
    pub(crate) fn remarks(&self) -> Vec<String> {
        self.with_path(&self.remarks.lock().sentences())
    }

    /// Remarks on keys for which it is unclear whether the author meant to comment them out.
    pub(super) fn doubts(&self) -> Vec<String> {
        self.with_path(&self.remarks.lock().doubts())
    }

    fn with_path(&self, sentences: &[String]) -> Vec<String> {
        sentences.iter().map(|sentence| format!("{}: {sentence}", self.path.display())).collect()
    }

    /// Whether the file has changed since the last call, or may have become readable.
    pub(super) fn has_changed(&self) -> bool {
        let Some(seen) = &self.seen else { return false };
        let now = FileStamp::of(&self.path);
        std::mem::replace(&mut *seen.lock(), now) != now || self.retry_at.lock().take_if(|at| *at <= Instant::now()).is_some()
    }

    /// Reads the file again; returns whether that changed the list, and what is wrong with the file. Blocks.
    pub(super) fn reload(&self) -> (bool, Result<(), ListError>) {
        let (has_changed, kept, result) = self.apply_file();
        if has_changed {
            self.store_copy();
        }
        self.set_warning(&result, kept);
        *self.retry_at.lock() = matches!(result, Err(ListError::Read { .. })).then(|| Instant::now() + RETRY_PAUSE);
        (has_changed, result)
    }

    /// Records the `result` of reading the file. `kept` keys stay listed only because of its error.
    fn set_warning(&self, result: &Result<(), ListError>, kept: usize) {
        let kept =
            if kept == 0 { String::new() } else { format!(", of which {kept} are not in the file and stay until it is valid") };
        *self.warning.lock() =
            result.as_ref().err().map(|error| format!("{error}; keys that remain listed: {}{kept}", self.len()));
    }

    /// As [`Self::reload`], and also returns how many keys stay listed only because of the error.
    fn apply_file(&self) -> (bool, usize, Result<(), ListError>) {
        let Content { mut keys, mut apps, roster, bad, remarks, has_content } = match read(&self.path, self.kind) {
            Ok(content) => content,
            Err(error) => return (false, self.len(), Err(error)),
        };
        let (before, apps_before) = (self.keys.load_full(), self.apps.load_full());
        // An empty file is probably the work of a failed script, so keep the old entries. The exception is an allow list with a
        // single key, which emptying the file revokes.
        if !has_content && before.len() + apps_before.len() > usize::from(self.kind == ListKind::Allow) {
            return (false, self.len(), Err(ListError::Emptied { path: self.path.clone() }));
        }
        let in_file = keys.len();
        if let Some(bad) = &bad {
            // If it is unclear which key a line names, err towards refusing. An allow list without any valid key keeps its old
            // keys.
            let keeps_all = bad.is_truncated || (bad.is_vague && (self.kind == ListKind::Deny || keys.is_empty()));
            let kept: Vec<NodePublic> =
                before.iter().filter(|key| !keys.contains(*key) && (keeps_all || bad.resembles(key))).copied().collect();
            keys.extend(kept);
            apps.extend(apps_before.iter().cloned());
        }
        let has_changed = keys != *before || apps != *apps_before;
        self.set_entries(keys, apps);
        self.names.replace(roster);
        *self.remarks.lock() = remarks;
        (has_changed, self.len() - in_file, bad.map_or(Ok(()), |bad| Err(bad.error(&self.path))))
    }

    fn set_entries(&self, keys: HashSet<NodePublic>, apps: HashSet<String>) {
        *self.digest.lock() = digest_of(&keys, &apps);
        self.keys.store(Arc::new(keys));
        self.apps.store(Arc::new(apps));
    }
}

fn digest_of(keys: &HashSet<NodePublic>, apps: &HashSet<String>) -> u64 {
    // Keys are random, so they are summed without hashing.
    let words = keys.iter().flat_map(|key| key.as_bytes().as_chunks().0).map(|word| u64::from_be_bytes(*word));
    words.chain(apps.iter().map(|app| super::digest([app]))).fold(0, u64::wrapping_add)
}

/// The parsed contents of a file.
#[derive(Default)]
struct Content {
    keys: HashSet<NodePublic>,
    apps: HashSet<String>,
    roster: Roster,
    bad: Option<BadLines>,
    remarks: Remarks,
    /// Whether the file has any key or comment.
    has_content: bool,
}

/// Where a list comes from. A stored policy keeps admitting the keys that it admitted when it was applied.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    File,
    Policy,
}

fn read(path: &Path, kind: ListKind) -> Result<Content, ListError> {
    let failed = |source| ListError::Read { path: path.to_owned(), source };
    parse(path, &input::read(path, FILE_LEN_MAX).map_err(failed)?, kind, Origin::File)
}

fn parse(path: &Path, bytes: &[u8], kind: ListKind, origin: Origin) -> Result<Content, ListError> {
    let text = key_list::decode(bytes).map_err(|source| ListError::NotText { path: path.to_owned(), source })?;
    let purpose = if kind == ListKind::Allow { Purpose::Allow } else { Purpose::Deny };
    let mut content = Content { has_content: !key_list::is_vacant(&text), ..Content::default() };
    for entry in key_list::entries(&text, purpose) {
        let entry = if origin == Origin::File { entry.in_file(purpose) } else { entry };
        content.remarks.add(&entry);
        let Some(row) = entry.into_row() else { continue };
        let app = row.app().filter(|_| kind == ListKind::Deny).map(str::to_owned);
        let Row { line, text, key, names: [name, user], is_last } = row;
        let entry = text.split('#').next().unwrap_or_default().trim();
        match (app, key) {
            (Some(name), _) => drop(content.apps.insert(name)),
            (None, Ok(key)) => {
                content.keys.insert(key);
                // Text beside a denied key is a reason rather than a name.
                let is_named = kind == ListKind::Allow && !(name.is_empty() && user.is_empty());
                content.roster.extend(is_named.then(|| (key, Machine::new("", &name, &user))));
            }
            (None, Err(why)) => content.bad.get_or_insert_with(|| BadLines::first(line, why)).add(entry, why, is_last),
        }
        if content.keys.len() > LIST_KEYS_MAX {
            return Err(ListError::TooLong { path: path.to_owned() });
        }
    }
    Ok(content)
}

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz(data: &[u8]) {
    for kind in [ListKind::Allow, ListKind::Deny] {
        drop(
            parse(Path::new("list"), data, kind, Origin::File)
                .map(|content| content.bad.map(|bad| bad.error(Path::new("list")).to_string())),
        );
    }
}

#[cfg(test)]
mod tests;

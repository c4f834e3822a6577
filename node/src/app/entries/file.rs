//! The file in which the node stores its DERP map entries. The node still runs if the file is lost or damaged.

use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};

use causeway_client::probe::{PORT_CHANGE_LOCK_FILE, reverse_proxy};
use causeway_control::on_disk;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use serde::{Deserialize, Serialize};

use super::kept::Kept;
use super::served::Served;
use crate::base::lifecycle::job::Job;

const NAME: &str = "entries.json";
const VERSION: u32 = 1;
/// The most previous entries. Beyond this, the oldest is dropped.
pub(super) const PREVIOUS_MAX: usize = 8;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    version: u32,
    /// The configured entry. `None` while it cannot be published yet, or after a restored backup has replaced its keys.
    pub(super) current: Option<Served>,
    /// The previous entries, newest first.
    pub(super) previous: Vec<Served>,
    /// The old ports from a change by `causeway init` or `causeway join`. `None` in a file from release 0.4.0, which neither
    /// reads nor writes this field.
    pub(super) confirmed: Option<Kept>,
}

pub(super) struct File {
    pub(super) path: PathBuf,
    saved: Option<Content>,
    pub(super) saving: Job,
}

impl File {
    pub(super) fn open(data_dir: &Path) -> (Self, Content) {
        let path = data_dir.join(NAME);
        let read = input::read(&path, input::SMALL).and_then(|bytes| parse(&bytes));
        if let Err(error) = &read
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(file = %path.display(), %error, "failed to read the node's previous entries; serving only the current one");
        }
        let saved = read.ok();
        (Self { saving: Job::saving(&path), path, saved: saved.clone() }, saved.unwrap_or_default())
    }

    /// Whether `causeway init` or `causeway join` is testing the proxy of the configured entry.
    pub(super) fn is_proxy_on_trial(&self) -> bool {
        self.is_locked(reverse_proxy::LOCK_FILE)
    }

    /// Whether `causeway init` or `causeway join` is changing the ports.
    pub(super) fn is_port_change_confirmed(&self) -> bool {
        self.is_locked(PORT_CHANGE_LOCK_FILE)
    }

    fn is_locked(&self, name: &str) -> bool {
        let lock = input::open(self.path.with_file_name(name), input::SMALL);
        lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// Whether the file has been deleted. Returns true once for each deletion.
    pub(super) fn notice_deletion(&mut self) -> bool {
        matches!(self.path.try_exists(), Ok(false)) && self.saved.take().is_some()
    }

    /// Writes the file if its content has changed.
    pub(super) fn save(&mut self, current: Option<Served>, previous: Vec<Served>, confirmed: Kept) {
        let content = Content { version: VERSION, current, previous, confirmed: Some(confirmed) };
        if self.saved.as_ref() == Some(&content) {
            self.saving.succeeded();
            return;
        }
        let written = on_disk(|| atomic_file::replace(&self.path, &serde_json::to_vec(&content)?, Mode::Masked(0o600)));
        match &written {
            Ok(()) => self.saved = Some(content),
            Err(_) if self.saving.is_failing() => {}
            Err(error) => tracing::warn!(file = %self.path.display(), %error, "failed to save the node's entry; retrying"),
        }
        self.saving.record(&written);
    }
}

fn parse(bytes: &[u8]) -> io::Result<Content> {
    let content: Content = serde_json::from_slice(bytes)?;
    if content.version != VERSION {
        return Err(io::Error::other(format!("unknown version {}", content.version)));
    }
    if !content.current.iter().chain(&content.previous).all(Served::is_valid) {
        return Err(io::Error::other("an entry has an invalid name or port"));
    }
    Ok(content)
}

#[cfg(any(test, feature = "fuzzing"))]
pub(in crate::app) fn fuzz(data: &[u8]) {
    let Ok(content) = parse(data) else { return };
    let written = serde_json::to_vec(&content).unwrap_or_default();
    assert!(parse(&written).is_ok_and(|again| again == content));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FIRST_VERSION: &str = include_str!("../../../fuzz/corpus/entries_file/version-1");

    proptest! {
        #[test]
        fn only_a_known_version_with_valid_ports_is_read(version in 0..3_u32, port in -9..99_999_i32) {
            let text = FIRST_VERSION.replace("\"version\":1", &format!("\"version\":{version}")).replace("9443", &port.to_string());
            prop_assert_eq!(parse(text.as_bytes()).is_ok(), version == VERSION && u16::try_from(port).is_ok());
            fuzz(text.as_bytes());
        }
    }
}

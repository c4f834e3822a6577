//! The state of a transfer, which its threads update and the meter shows.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use causeway_proto::transfer::Offer;
use causeway_proto::transfer::manifest::Manifest;

use super::and_more;
use super::notice::{Notice, Notices};
use crate::base::output::{bytes, count, note, one_line};

/// Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Progress(Arc<Mutex<(Snapshot, Vec<Report>)>>);

#[derive(Clone, Copy, Default)]
pub(super) struct Snapshot {
    /// The offset in the content, and its length, which is 0 for a stream.
    pub(super) bytes: u64,
    pub(super) of: u64,
    /// How many bytes this process has sent or received.
    pub(super) moved: u64,
    pub(super) began: Option<Instant>,
    pub(super) is_direct: bool,
    pub(super) transport: &'static str,
    /// What the transfer is doing or waiting for, which is shown if it stalls. Empty while there is no connection.
    pub(super) activity: &'static str,
}

pub(super) enum Report {
    Notice(Notice),
    /// Why the connection has ended, and what happens next.
    Interrupted(String, &'static str),
}

impl Progress {
    fn lock(&self) -> MutexGuard<'_, (Snapshot, Vec<Report>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        self.lock().0
    }

    pub(super) fn take_reports(&self) -> Vec<Report> {
        std::mem::take(&mut self.lock().1)
    }

    /// Records a new connection over `transport`. Every connection starts on the relayed path.
    pub(super) fn connected(&self, transport: &'static str) {
        let now = &mut self.lock().0;
        (now.transport, now.is_direct) = (transport, false);
    }

    pub(super) fn set_direct(&self, address: Option<SocketAddr>) {
        self.lock().0.is_direct = address.is_some();
    }

    pub(super) fn set_activity(&self, activity: &'static str) {
        self.lock().0.activity = activity;
    }

    /// Records that a connection starts at `offset`, in content of `len` bytes.
    pub(super) fn begin(&self, offset: u64, len: u64) {
        let now = &mut self.lock().0;
        (now.bytes, now.of) = (offset, len);
        now.began.get_or_insert_with(Instant::now);
    }

    /// Advances the progress by `len` bytes. `moved` is true if they crossed the network, and false if they were kept or skipped.
    pub(super) fn add(&self, len: u64, moved: bool) {
        let now = &mut self.lock().0;
        now.bytes += len;
        now.moved += if moved { len } else { 0 };
    }

    pub(super) fn report(&self, notices: &Notices) {
        self.lock().1.extend(notices.iter().cloned().map(Report::Notice));
    }

    pub(super) fn interrupted(&self, why: String, then: &'static str) {
        self.set_activity("");
        self.lock().1.push(Report::Interrupted(why, then));
    }
}

/// Shows a user at a terminal what is about to be written.
pub(super) fn show_offer(offer: &Offer, manifest: &Manifest) {
    if !io::stderr().is_terminal() {
        return;
    }
    let name = one_line(&and_more(&manifest.roots().map(|root| &root.path).collect::<Vec<_>>()));
    let size = if offer.is_stream { "unknown size".to_owned() } else { bytes(offer.bytes) };
    let entries = offer.entries.map(|entries| format!(", entries: {}", count(entries))).unwrap_or_default();
    let links = manifest.entries().iter().filter(|entry| entry.leads_outside()).count();
    let links = if links > 0 { format!(", symbolic links that may lead outside: {links}") } else { String::new() };
    note(&format!("receiving {name}: {size}{entries}{links}"));
}

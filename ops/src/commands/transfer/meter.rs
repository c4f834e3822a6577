//! How far a transfer is: a line that changes on a terminal, lines now and then elsewhere, and JSON for programs.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use causeway_proto::text::printable;
use causeway_proto::time::whole_ms;
use causeway_proto::transfer::Offer;
use serde::Serialize;

use crate::output::{Format, Output, bytes, milliseconds};

/// How often it is said.
const ON_TERMINAL: Duration = Duration::from_millis(200);
const FOR_PROGRAMS: Duration = Duration::from_secs(1);
const ELSEWHERE: Duration = Duration::from_secs(10);

/// What programs are told, a line each. Fields are only ever added.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum Said<'a> {
    /// The other end may come.
    Ready { code: &'a str, file: &'a str, bytes: u64 },
    /// So many bytes are there. They take this path now: `relay` or `direct`.
    Progress { bytes: u64, of: u64, path: &'a str },
    /// The transfer goes on as soon as there is a connection again.
    Interrupted { why: &'a str },
    /// All has arrived, and is what it was. `transport` is `quic` or `tcp`.
    Done { file: &'a str, bytes: u64, sha256: &'a str, ms: u64, path: &'a str, transport: &'a str },
}

/// Counts, while others look.
#[derive(Default)]
pub(super) struct Counted {
    /// Of the file that are there, and of all of it.
    bytes: AtomicU64,
    of: AtomicU64,
    /// When the first connection was there, and how many bytes there were before it.
    began: OnceLock<(Instant, u64)>,
    /// Where the other end is reached directly.
    direct: Mutex<Option<SocketAddr>>,
    transport: Mutex<&'static str>,
}

impl Counted {
    /// A new connection goes through the relay, over `transport`.
    pub(super) fn connected(&self, transport: &'static str) {
        *self.transport.lock().unwrap_or_else(PoisonError::into_inner) = transport;
        self.go(None);
    }

    /// A connection is there: `kept` bytes of so many are there already.
    pub(super) fn begin(&self, kept: u64, of: u64) {
        self.bytes.store(kept, Ordering::Relaxed);
        self.of.store(of, Ordering::Relaxed);
        self.began.get_or_init(|| (Instant::now(), kept));
    }

    /// So many more are there.
    pub(super) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The other end is reached there from now on, or by the relay.
    pub(super) fn go(&self, direct: Option<SocketAddr>) {
        *self.direct.lock().unwrap_or_else(PoisonError::into_inner) = direct;
    }

    fn path(&self) -> (&'static str, &'static str) {
        match *self.direct.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(_) => ("direct", "directly"),
            None => ("relay", "via the relay"),
        }
    }

    fn now(&self) -> (u64, u64) {
        (self.bytes.load(Ordering::Relaxed), self.of.load(Ordering::Relaxed))
    }
}

/// Shows it.
pub(super) struct Meter<'a, 'out> {
    output: &'a mut Output<'out>,
    counted: Arc<Counted>,
    on_terminal: bool,
}

impl<'a, 'out> Meter<'a, 'out> {
    pub(super) fn new(output: &'a mut Output<'out>) -> Self {
        let on_terminal = output.format() == Format::Table && io::stderr().is_terminal();
        Self { output, counted: Arc::default(), on_terminal }
    }

    /// What others count.
    pub(super) fn counted(&self) -> Arc<Counted> {
        Arc::clone(&self.counted)
    }

    /// How often [`Self::show`] is worth while.
    pub(super) fn pace(&self) -> Duration {
        match self.output.format() {
            Format::Table if self.on_terminal => ON_TERMINAL,
            Format::Table => ELSEWHERE,
            Format::Json | Format::Jsonl => FOR_PROGRAMS,
        }
    }

    /// The other end may come: `command` is typed there.
    pub(super) fn ready(&mut self, code: &str, offer: &Offer, command: &str) -> io::Result<()> {
        if self.output.format() == Format::Table {
            self.note("ready; anyone who runs this command receives the file:");
        }
        self.output.event(&Said::Ready { code, file: &offer.name, bytes: offer.bytes }, || command.to_owned())
    }

    /// Says how far it is.
    pub(super) fn show(&mut self) -> io::Result<()> {
        let Some((began, before)) = self.counted.began.get() else { return Ok(()) };
        let ((done, of), (path, by)) = (self.counted.now(), self.counted.path());
        if self.output.format() != Format::Table {
            return self.output.event(&Said::Progress { bytes: done, of, path }, String::new);
        }
        let amount = match (u128::from(done) * 100).checked_div(of.into()) {
            Some(percent) => format!("{percent:3} %  {} of {}", bytes(done), bytes(of)),
            // The length of standard input is not known.
            None => bytes(done),
        };
        let rate = done.saturating_sub(*before) as f64 / began.elapsed().as_secs_f64().max(0.001);
        let text = format!("{amount}  {}/s  {by}", bytes(rate as u64));
        let line = if self.on_terminal { format!("\r{text}\x1b[K") } else { format!("{text}\n") };
        // Nobody looking is no reason to fail.
        drop(io::stderr().lock().write_all(line.as_bytes()));
        Ok(())
    }

    /// Tells something beside it.
    pub(super) fn note(&mut self, text: &str) {
        self.clear();
        crate::commands::note(&printable(text));
    }

    /// The connection is lost, and that is not the end.
    pub(super) fn interrupted(&mut self, why: &str, then: &str) -> io::Result<()> {
        self.note(&format!("{why}: {then}"));
        if self.output.format() == Format::Table { Ok(()) } else { self.output.event(&Said::Interrupted { why }, String::new) }
    }

    /// All is there. `did` says what happened to the file.
    pub(super) fn done(self, file: &str, did: &str, hash: super::Hash) -> io::Result<()> {
        self.clear();
        let (took, before) = self.counted.began.get().map_or((Duration::ZERO, 0), |(began, before)| (began.elapsed(), *before));
        let ((of, _), (path, by)) = (self.counted.now(), self.counted.path());
        let transport = *self.counted.transport.lock().unwrap_or_else(PoisonError::into_inner);
        let ms = whole_ms(took);
        let sha256 = data_encoding::HEXLOWER.encode(&hash);
        self.output.event(&Said::Done { file, bytes: of, sha256: &sha256, ms, path, transport }, || {
            let kept = if before > 0 { format!(", resumed at {}", bytes(before)) } else { String::new() };
            format!("{file} {did}: {}{kept}, in {}, {by}", bytes(of), milliseconds(ms))
        })
    }

    fn clear(&self) {
        if self.on_terminal {
            drop(io::stderr().lock().write_all(b"\r\x1b[K"));
        }
    }
}

//! Shows the progress of a transfer: an updating line on a terminal, occasional lines on other outputs, or JSON events.
//!
//! Once the transfer code is printed, write errors are ignored, so that the transfer continues if the output is closed.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use causeway_proto::time::whole_ms;
use causeway_proto::transfer::Offer;
use serde::Serialize;
use terminal_size::terminal_size_of;
use tokio::time::sleep;

use super::notice::{Notices, Stored};
use super::progress::{Progress, Report, Snapshot};
use crate::base::failure::Failure;
use crate::base::output::{Format, Output, byte_rate, bytes, milliseconds, one_line};

/// The intervals between progress updates: on a terminal, in JSON output, and otherwise.
const ON_TERMINAL: Duration = Duration::from_millis(200);
const FOR_PROGRAMS: Duration = Duration::from_secs(1);
const ELSEWHERE: Duration = Duration::from_secs(10);

/// The rate is the average over this time.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// After this long without progress, the meter prints what the transfer is waiting for.
const STALL: Duration = Duration::from_secs(3);
/// The width to assume if the terminal does not report one.
const WIDTH_DEFAULT: usize = 80;

/// The events of `-o jsonl`, besides notices. Fields are only ever added.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Event<'a> {
    Ready {
        code: &'a str,
        file: &'a str,
        bytes: u64,
    },
    /// `path` is `relay` or `direct`.
    Progress {
        bytes: u64,
        of: u64,
        path: &'a str,
    },
    /// The transfer goes on as soon as there is a connection again.
    Interrupted {
        why: &'a str,
    },
    /// Everything has arrived. `transport` is `quic` or `tcp`.
    Done {
        file: &'a str,
        bytes: u64,
        sha256: &'a str,
        ms: u64,
        path: &'a str,
        transport: &'a str,
    },
    /// Everything has arrived, except for this many entries.
    Incomplete {
        file: &'a str,
        entries: usize,
    },
}

pub(super) struct Meter<'a, 'out> {
    output: &'a mut Output<'out>,
    pub(super) progress: Progress,
    shown: Notices,
}

/// Prints a message in place of the progress line.
pub(super) fn note(text: &str) {
    clear_line();
    crate::base::output::note(&one_line(text));
}

fn clear_line() {
    if io::stderr().is_terminal() {
        drop(io::stderr().write_all(b"\r\x1b[K"));
    }
}

/// Describes the network path (direct or relayed): as a JSON value, and as text for the user.
const fn path(now: &Snapshot) -> (&'static str, &'static str) {
    if now.is_direct { ("direct", "directly") } else { ("relay", "via the relay") }
}

impl<'a, 'out> Meter<'a, 'out> {
    pub(super) fn new(output: &'a mut Output<'out>) -> Self {
        Self { output, progress: Progress::default(), shown: Notices::new() }
    }

    /// Prints the `command` to type at the other end.
    pub(super) fn ready(&mut self, code: &str, offer: &Offer, command: &str) -> io::Result<()> {
        if self.output.format() == Format::Table {
            // In text output, print the notices first, so that the code is the last line. In JSON, the code must come first.
            self.show_reports();
            note(&format!("ready; `{command}` asks for this code, and anyone who has it receives the data:"));
        }
        self.output.event(&Event::Ready { code, file: &offer.name, bytes: offer.bytes }, || code.to_owned())
    }

    /// Shows the progress until it is dropped.
    pub(super) async fn run<T>(&mut self) -> T {
        let interval = match self.output.format() {
            Format::Table if io::stderr().is_terminal() => ON_TERMINAL,
            Format::Table => ELSEWHERE,
            Format::Json | Format::Jsonl => FOR_PROGRAMS,
        };
        let (mut history, mut shown_at, mut announced) = (VecDeque::<(Instant, Snapshot)>::new(), Instant::now(), "");
        loop {
            self.show_reports();
            let now = self.progress.snapshot();
            history.retain(|(at, _)| at.elapsed() < RATE_WINDOW);
            history.push_back((Instant::now(), now));
            let before = history.iter().rfind(|(at, _)| at.elapsed() >= STALL);
            let is_stalled = before.is_some_and(|(_, before)| (before.bytes, before.activity) == (now.bytes, now.activity));
            if is_stalled && std::mem::replace(&mut announced, now.activity) != now.activity && !now.activity.is_empty() {
                note(now.activity);
            }
            if let Some((at, first)) = history.iter().find(|(_, then)| then.began.is_some())
                && !now.activity.is_empty()
                && shown_at.elapsed() >= interval
            {
                shown_at = Instant::now();
                self.show_progress(&now, (now.moved - first.moved) as f64 / at.elapsed().max(ON_TERMINAL).as_secs_f64());
            }
            sleep(ON_TERMINAL).await;
        }
    }

    fn show_progress(&mut self, now: &Snapshot, rate: f64) {
        if self.output.format() != Format::Table {
            return self.for_programs(&Event::Progress { bytes: now.bytes, of: now.of, path: path(now).0 });
        }
        let text = if io::stderr().is_terminal() {
            let width = terminal_size_of(io::stderr()).map_or(WIDTH_DEFAULT, |(width, _)| width.0.into());
            format!("\r{}\x1b[K", line(now, rate, width))
        } else {
            line(now, rate, usize::MAX) + "\n"
        };
        drop(io::stderr().write_all(text.as_bytes()));
    }

    fn show_reports(&mut self) {
        for report in self.progress.take_reports() {
            match report {
                Report::Notice(notice) if self.shown.contains(&notice) => {}
                Report::Notice(notice) => {
                    note(&notice.to_string());
                    self.for_programs(&notice);
                    self.shown.insert(notice);
                }
                Report::Interrupted(why, then) => {
                    note(&format!("{why}: {then}"));
                    self.for_programs(&Event::Interrupted { why: &why });
                }
            }
        }
    }

    fn for_programs(&mut self, event: &impl Serialize) {
        if self.output.format() != Format::Table {
            drop(self.output.event(event, String::new));
        }
    }

    /// Reports the outcome: the transfer's name and result. Fails if an entry was skipped or changed. `verb` is "sent" or
    /// "received".
    pub(super) fn finish(mut self, verb: &str, outcome: Result<(String, Stored), Failure>) -> Result<(), Failure> {
        outcome.iter().for_each(|(_, stored)| self.progress.report(&stored.notices));
        self.show_reports();
        clear_line();
        let ((file, Stored { hash, notices }), now) = (&outcome?, self.progress.snapshot());
        let name = one_line(file);
        if let entries @ 1.. = notices.iter().filter(|notice| notice.is_failure()).count() {
            self.for_programs(&Event::Incomplete { file, entries });
            let what = if entries == 1 { "1 entry that was".to_owned() } else { format!("{entries} entries that were") };
            let advice = "`causeway send --exclude` leaves entries out on purpose";
            return Err(Failure::Failed(anyhow::anyhow!("{name} {verb}, except for {what} skipped or changed; {advice}")));
        }
        let (ms, (path, by)) = (now.began.map_or(0, |began| whole_ms(began.elapsed())), path(&now));
        let sha256 = &data_encoding::HEXLOWER.encode(hash);
        drop(self.output.event(&Event::Done { file, bytes: now.bytes, sha256, ms, path, transport: now.transport }, || {
            let kept =
                if now.bytes > now.moved { format!(", resumed at {}", bytes(now.bytes - now.moved)) } else { String::new() };
            format!("{name} {verb}: {}{kept}, in {}, {by}", bytes(now.bytes), milliseconds(ms))
        }));
        Ok(())
    }
}

/// Formats the progress line with as many fields as fit in `width`, the most useful first. The last column stays empty, because
/// writing there may wrap the line.
fn line(now: &Snapshot, rate: f64, width: usize) -> String {
    let mut fields = match (u128::from(now.bytes) * 100).checked_div(now.of.into()) {
        // The last megabytes may still be in buffers along the path.
        Some(100..) => vec!["finishing".to_owned(), bytes(now.bytes)],
        Some(percent) => {
            let left = match (now.of.saturating_sub(now.bytes) as f64 / rate).ceil() {
                seconds if !seconds.is_finite() => "? s".to_owned(),
                seconds if seconds < 60.0 => format!("{seconds} s"),
                seconds => milliseconds((seconds * 1000.0) as u64),
            };
            vec![format!("{percent:3} %"), format!("{left} left"), format!("{} of {}", bytes(now.bytes), bytes(now.of))]
        }
        None => vec![bytes(now.bytes)],
    };
    fields.extend([byte_rate(rate), path(now).1.to_owned()]);
    (0..=fields.len()).rev().map(|count| fields[..count].join("  ")).find(|line| line.len() < width).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_fits_the_window_and_keeps_the_time_left() {
        let now = Snapshot { bytes: 25_000_000, of: 100_000_000, ..Snapshot::default() };
        assert_eq!(line(&now, 1e6, 80), " 25 %  1 min 15 s left  25.0 MB of 100.0 MB  1.0 MB/s  via the relay");
        assert_eq!(line(&now, 1e6, 40), " 25 %  1 min 15 s left");
        assert!((1..80).all(|width| line(&now, 0.0, width).len() < width));
    }
}

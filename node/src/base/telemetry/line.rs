//! Writes each log event as one line on standard error, with a syslog priority prefix if that is the systemd journal.

use std::io::{self, Write};
use std::sync::LazyLock;

use causeway_proto::text::{printable, printable_json};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::config::LogFormat;
use super::stderr::StandardError;

/// Whether standard error is connected to the systemd journal.
///
/// systemd puts the device and inode of that stream in `JOURNAL_STREAM`. They are compared with those of standard error, because
/// a child process inherits the variable even if its standard error is redirected to a file.
pub(crate) static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let stream = rustix::fs::fstat(io::stderr()).map(|stream| format!("{}:{}", stream.st_dev, stream.st_ino));
    stream.is_ok_and(|stream| std::env::var("JOURNAL_STREAM") == Ok(stream))
});

/// A writer that treats each call of `write` as one log event, of the given format and level.
pub(super) struct Line(pub(super) LogFormat, pub(super) Level);

impl MakeWriter<'_> for Line {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self(self.0, self.1)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(self.0, *event.level())
    }
}

impl Write for Line {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        // The journal's priority prefixes, as defined in sd-daemon(3).
        let priority = match self.1 {
            _ if !*IS_JOURNAL => "",
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            _ => "<7>",
        };
        let text = String::from_utf8_lossy(event.trim_ascii_end());
        let text = match self.0 {
            LogFormat::Text => printable(&text).replace('\n', "\\n"),
            LogFormat::Json => printable_json(text.into_owned()),
        };
        StandardError.write_all(format!("{priority}{text}\n").as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        StandardError.flush()
    }
}

/// Writes a warning or an error of the program itself, whatever the log filter is, and waits until it is written.
pub(crate) fn report(format: LogFormat, level: Level, message: &str) {
    let (mut out, mut timestamp) = (Line(format, level), String::new());
    let label = if level == Level::ERROR { "error" } else { "warning" };
    let written = match format {
        LogFormat::Text => message.lines().try_for_each(|line| out.write_all(format!("causewayd: {label}: {line}").as_bytes())),
        LogFormat::Json => {
            SystemTime.format_time(&mut Writer::new(&mut timestamp)).ok();
            let event =
                serde_json::json!({ "timestamp": timestamp, "level": level.as_str(), "message": message, "target": "causewayd" });
            out.write_all(event.to_string().as_bytes())
        }
    };
    // There is nowhere else to report a failed write.
    drop(written.and_then(|()| out.flush()));
}

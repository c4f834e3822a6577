//! Log lines on standard error, as text or JSON, and the layer that hands spans to the trace exporter.

use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use super::config::LogFormat;
use super::line::Line;
use super::traces::Traces;

/// The log filter or the process's subscriber cannot be set.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogsError {
    /// `log.filter` does not parse.
    #[error("log.filter: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    /// A subscriber is already installed.
    #[error(transparent)]
    Taken(#[from] TryInitError),
}

/// Silences libraries whose logs help only their own authors. The control plane logs the important Raft events itself. The
/// configured filter is applied later, and can override this.
const QUIETER: &str = "openraft=off,chunked_wal=warn,raft_log=warn,opentelemetry-otlp=off";

/// Changes the log filter at run time.
#[derive(Debug, Clone)]
pub(crate) struct LogFilter {
    handle: reload::Handle<EnvFilter, Registry>,
}

impl LogFilter {
    /// Replaces the filter.
    ///
    /// # Errors
    /// [`LogsError::Filter`].
    pub(crate) fn set(&self, filter: &str) -> Result<(), LogsError> {
        // This fails only if the subscriber is gone, and it lives as long as the process.
        drop(self.handle.reload(self::filter(filter)?));
        log_fault(filter);
        Ok(())
    }
}

/// Installs the process's subscriber, which also exports spans if `traces` is given.
///
/// # Errors
/// [`LogsError`].
pub(crate) fn init(filter_text: &str, format: LogFormat, traces: Option<&Traces>) -> Result<LogFilter, LogsError> {
    let lines = tracing_subscriber::fmt::layer().with_writer(Line(format, tracing::Level::INFO));
    let lines = match format {
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let (filter, handle) = reload::Layer::new(filter(filter_text)?);
    tracing_subscriber::registry().with(lines.with_filter(filter)).with(traces.map(Traces::layer)).try_init()?;
    log_fault(filter_text);
    Ok(LogFilter { handle })
}

/// The fallback for a mistyped filter, which would suppress all of the node's logs.
const INSTEAD: &str = "info";

/// Describes the mistake if `filter` has a word that was meant as a level but is not one.
#[must_use]
pub(crate) fn fault(filter: &str) -> Option<String> {
    let word = no_level(filter)?;
    Some(format!(
        "invalid log level `{word}`, which would disable all logging: expected off, error, warn, info, debug or trace; \
         using `{INSTEAD}` instead"
    ))
}

fn no_level(filter: &str) -> Option<&str> {
    let directives = || filter.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let is_level = |directive: &str| directive.parse::<LevelFilter>().is_ok();
    let says_something = directives().any(|directive| is_level(directive) || directive.contains("causeway"));
    directives().find(|directive| !says_something && directive.bytes().all(|byte| byte.is_ascii_alphabetic()))
}

fn log_fault(configured: &str) {
    if let Some(fault) = fault(configured) {
        tracing::warn!("log.filter: {fault}");
    }
}

fn filter(configured: &str) -> Result<EnvFilter, LogsError> {
    let configured = if fault(configured).is_some() { INSTEAD } else { configured };
    Ok(EnvFilter::builder().parse(format!("{QUIETER},{configured}"))?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    fn logged(configured: &str) -> String {
        let written = Arc::new(Mutex::new(Vec::new()));
        let writer = Arc::clone(&written);
        let lines = tracing_subscriber::fmt::layer().with_writer(move || Buffer(Arc::clone(&writer)));
        let subscriber = tracing_subscriber::registry().with(lines.with_filter(filter(configured).expect("directives")));
        tracing::subscriber::with_default(subscriber, || {
            tracing::error!(target: "openraft::raft::raft_inner", "of the library");
            tracing::info!("of ours");
        });
        let bytes = std::mem::take(&mut *written.lock());
        String::from_utf8(bytes).expect("text")
    }

    struct Buffer(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Buffer {
        fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend_from_slice(line);
            Ok(line.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn libraries_are_quiet_unless_the_configuration_says_otherwise() {
        let default = logged("info");
        assert!(default.contains("of ours") && !default.contains("of the library"), "{default}");
        assert!(logged("info,openraft=error").contains("of the library"));
    }

    #[test]
    fn a_word_that_is_no_level_does_not_silence_the_node() {
        assert!(logged("warning").contains("of ours") && fault("warning").is_some_and(|fault| fault.contains("`warning`")));
        for meant in ["off", "ERROR", "hyper=debug", "warn,verbose", "causeway_node=info", ""] {
            assert_eq!(fault(meant), None, "{meant}");
        }
    }
}

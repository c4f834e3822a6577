//! The metrics registry and its Prometheus text.

use std::sync::Arc;

use parking_lot::RwLock;
use prometheus_client::encoding::text;
use prometheus_client::registry::Registry;

use super::process::ProcessMetrics;

/// `Content-Type` of [`Exporter::text`].
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A registry that holds the process's own metrics. The node's components add theirs at startup.
#[must_use]
pub(crate) fn registry() -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessMetrics));
    registry
}

/// The metrics that the node exports. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Exporter {
    registry: Arc<RwLock<Registry>>,
}

impl Exporter {
    /// Exports everything registered so far.
    #[must_use]
    pub(crate) fn new(registry: Registry) -> Self {
        Self { registry: Arc::new(RwLock::new(registry)) }
    }

    /// Registers further metrics, such as those of a protocol.
    pub(crate) fn add(&self, register: impl FnOnce(&mut Registry)) {
        register(&mut self.registry.write());
    }

    /// All metrics as text.
    ///
    /// # Errors
    /// A collector failed to write its metric.
    pub(crate) fn text(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::with_capacity(16 * 1024);
        text::encode(&mut text, &self.registry.read())?;
        Ok(text)
    }
}

/// Converts [`Exporter::text`] to Prometheus's own format, in which the comments of a counter use its full name.
pub(crate) fn in_prometheus_format(text: &str) -> String {
    let (mut converted, mut help) = (String::with_capacity(text.len()), "");
    for line in text.lines() {
        let comment = |kind| line.strip_prefix(kind).and_then(|rest| rest.split_once(' '));
        if let Some((_, text)) = comment("# HELP ") {
            help = text;
        } else if let Some((name, kind)) = comment("# TYPE ") {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            converted += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
        } else if comment("# UNIT ").is_none() {
            converted.extend([line, "\n"]);
        }
    }
    converted
}

//! The `[metrics]`, `[otlp]` and `[log]` sections.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use socket2::Type;
use tracing_subscriber::EnvFilter;

use crate::base::config::{Check, Cidr, Section, has_authority, section, without_credentials};

/// The default metrics address. Headscale and Prometheus have the same default, so the node falls back to another port
/// if it is taken.
pub(crate) const METRICS_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9090);

section! {
    pub struct MetricsSection {
        /// HTTP address for /metrics (Prometheus), /healthz and /readyz. Empty: off. If the default port is
        /// in use, or Headscale on this machine needs it, the node falls back to 19090 or any free port and
        /// logs a warning. Unless this key is set, it keeps that port at later starts.
        listen: String = METRICS_LISTEN.to_string();
        /// Networks that may read the metrics there. Other addresses get only the results of the health
        /// checks, unless they may access the debug pages.
        allow: Vec<String> = vec!["0.0.0.0/0".into(), "::/0".into()];
    }
}

/// The metrics port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Metrics {
    /// The address, or `None` if the port is disabled.
    pub listen: Option<SocketAddr>,
    /// The networks that may read the metrics.
    pub allow: Vec<Cidr>,
}

impl Section for MetricsSection {
    type Settings = Metrics;

    fn settings(&self, check: &mut Check) -> Metrics {
        Metrics {
            listen: check.optional_listener("metrics.listen", Type::STREAM, &self.listen),
            allow: check.networks("metrics.allow", &self.allow),
        }
    }
}

section! {
    pub struct OtlpSection {
        /// OTLP receiver (gRPC) for traces, such as "http://127.0.0.1:4317" or an https URL. Empty: off.
        endpoint: String;
        /// Fraction of packets and calls that start a trace, 0.0 to 1.0.
        sample_ratio: f64 = 0.0;
    }
}

/// Trace export.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Otlp {
    /// URL of a gRPC receiver.
    pub endpoint: String,
    /// Share of traces that are sampled, 0 to 1.
    pub sample_ratio: f64,
}

impl Otlp {
    pub(super) fn is_https(&self) -> bool {
        self.endpoint.starts_with("https://")
    }
}

impl Section for OtlpSection {
    /// `None` if trace export is disabled.
    type Settings = Option<Otlp>;

    fn settings(&self, check: &mut Check) -> Option<Otlp> {
        if !(0.0..=1.0).contains(&self.sample_ratio) {
            check.wrong("otlp.sample_ratio", "expected a ratio from 0.0 to 1.0");
        }
        if self.endpoint.is_empty() {
            return None;
        }
        let otlp = Otlp { endpoint: self.endpoint.clone(), sample_ratio: self.sample_ratio };
        if !(self.endpoint.starts_with("http://") || otlp.is_https()) || !has_authority(&self.endpoint) {
            let examples = "http://127.0.0.1:4317 or https://otlp.example.com:4317";
            check.wrong("otlp.endpoint", format!("expected the URL of a gRPC receiver, such as {examples}"));
        } else if otlp.is_https() && self.endpoint.contains(['@', '?']) {
            check.wrong("otlp.endpoint", "expected a URL without a user or query: put credentials in OTEL_EXPORTER_OTLP_HEADERS");
        }
        Some(otlp)
    }

    fn redact(&mut self) {
        self.endpoint = without_credentials(&self.endpoint);
    }
}

section! {
    pub struct Log {
        /// Comma-separated directives of the form level or target=level.
        filter: String = "info".into(), live: true;
        /// "text" or "json" (one object per line). Logs go to standard error.
        format: LogFormat = LogFormat::Text;
    }
}

/// How log lines look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Section for Log {
    type Settings = Self;

    fn settings(&self, check: &mut Check) -> Self {
        if let Err(error) = EnvFilter::builder().parse(&self.filter) {
            let message = format!("`{}`: {error}; expected directives such as info,causeway_node=debug", self.filter);
            check.wrong("log.filter", message);
        }
        self.clone()
    }
}

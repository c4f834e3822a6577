//! A span exporter that logs each cause of an outage once, and logs the recovery. The OpenTelemetry SDK would log every failed
//! batch.

use std::sync::{LazyLock, Once};
use std::time::Duration;

use causeway_proto::checks::Code;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::rejections::Rejections;
use crate::base::lifecycle::job::Job;

/// Tracks whether trace export is failing. It is global, because a process has one exporter, which starts before the node.
pub(crate) static EXPORTING_TRACES: LazyLock<Job> =
    LazyLock::new(|| Job::remote(Code::JobFailing, "export traces to otlp.endpoint"));

/// The most causes that are logged per outage, in case every error has a different text.
const CAUSES_MAX: usize = 8;

/// Forwards spans to another exporter. A batch that fails is lost.
#[derive(Debug)]
pub(super) struct OutageLogger<E> {
    exporter: E,
    endpoint: String,
    /// The causes logged during the current outage.
    causes: Mutex<Vec<String>>,
    /// Cancelled when the exiting process stops waiting for the export. A failure after that is not the collector's fault.
    abandoned: CancellationToken,
    rejections: Rejections,
    first_rejection: Once,
}

impl<E> OutageLogger<E> {
    /// `endpoint` is named in the log.
    pub(super) fn new(exporter: E, endpoint: &str, abandoned: CancellationToken, rejections: Rejections) -> Self {
        Self {
            exporter,
            endpoint: endpoint.to_owned(),
            causes: Mutex::default(),
            abandoned,
            rejections,
            first_rejection: Once::new(),
        }
    }
}

impl<E: SpanExporter> SpanExporter for OutageLogger<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let exported = self.exporter.export(batch).await;
        if self.abandoned.is_cancelled() {
            return Ok(());
        }
        EXPORTING_TRACES.record(&exported.as_ref().map_err(|_| "see the node's log"));
        if let Some(reason) = self.rejections.take() {
            self.first_rejection.call_once(|| {
                tracing::warn!(endpoint = self.endpoint, %reason, "otlp.endpoint reports only partial success, so spans may be missing; this is logged once");
            });
        }
        let mut causes = self.causes.lock();
        match exported.map_err(|error| error.to_string()) {
            Err(error) if causes.len() < CAUSES_MAX && !causes.contains(&error) => {
                tracing::warn!(
                    endpoint = self.endpoint,
                    %error,
                    "failed to export traces to otlp.endpoint; traces are dropped until it recovers. Check that it is an OTLP/gRPC \
                     port (usually 4317, not 4318), that its scheme is right, and that OTEL_EXPORTER_OTLP_* gives the CA, headers \
                     or client certificate that it needs"
                );
                causes.push(error);
            }
            Ok(()) if !causes.is_empty() => {
                tracing::info!(endpoint = self.endpoint, "exporting traces to otlp.endpoint again");
                causes.clear();
            }
            Ok(()) | Err(_) => {}
        }
        // The failure has been logged already.
        Ok(())
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

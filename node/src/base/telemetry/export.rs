//! An exporter that says once that its receiver is gone, and once that it is back; the library would say it with every batch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};

/// Hands spans on to another exporter. A batch that is not taken is lost.
#[derive(Debug)]
pub(super) struct ToldOnce<E> {
    exporter: E,
    endpoint: String,
    is_failing: AtomicBool,
}

impl<E> ToldOnce<E> {
    /// `endpoint` is named in the log.
    pub(super) fn new(exporter: E, endpoint: &str) -> Self {
        Self { exporter, endpoint: endpoint.to_owned(), is_failing: AtomicBool::new(false) }
    }
}

impl<E: SpanExporter> SpanExporter for ToldOnce<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let exported = self.exporter.export(batch).await;
        let was_failing = self.is_failing.swap(exported.is_err(), Ordering::Relaxed);
        match exported {
            Err(error) if !was_failing => {
                let endpoint = &self.endpoint;
                tracing::warn!(endpoint, %error, "failed to export traces to otlp.endpoint; traces are dropped until it recovers");
            }
            Ok(()) if was_failing => tracing::info!(endpoint = self.endpoint, "exporting traces to otlp.endpoint again"),
            Ok(()) | Err(_) => {}
        }
        // It has been told.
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

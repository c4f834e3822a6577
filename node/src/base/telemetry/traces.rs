//! Trace export over OTLP: span selection, sampling, and the propagation of context over gRPC.
//!
//! Only spans of target [`TARGET`] are exported. Code that starts a trace calls [`sample`] first, so an unsampled packet costs
//! one comparison. A span that continues a trace inherits its parent's decision.

use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::{Span as _, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, Span, SpanData, SpanProcessor,
};
use tokio_util::sync::CancellationToken;
use tracing::Subscriber;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::registry::LookupSpan;

use super::collector::Collector;
use super::config::Otlp;
use super::export::OutageLogger;
use super::rejections::{self, Rejections};
use crate::base::config::{Problem, without_credentials};

/// Target of spans that are exported: `info_span!(target: TARGET, ..)`.
pub(crate) const TARGET: &str = "causeway_trace";

/// The limit both on open spans of queued packets and on spans that await export. The two are equal, because a connection that
/// closes ends all of its spans at once.
pub(crate) const SPANS_MAX: usize = 8_192;

/// How long a flush at exit may take. This is shorter than the OpenTelemetry SDK's own timeout of 5 s.
const FLUSH: Duration = Duration::from_secs(4);

/// How long a flush may take while clients wait for a restart. This is enough to write a batch to an open connection.
const BRIEF_FLUSH: Duration = Duration::from_millis(100);

/// Sampling threshold on a 32-bit random number; unset: nothing is traced.
static THRESHOLD: OnceLock<u64> = OnceLock::new();

/// Decides whether a new trace is sampled.
#[must_use]
pub(crate) fn sample() -> bool {
    THRESHOLD.get().is_some_and(|threshold| *threshold > 0 && u64::from(rand::random::<u32>()) < *threshold)
}

/// The exporter cannot be created.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TracesError(Problem);

impl From<ExporterBuildError> for TracesError {
    fn from(error: ExporterBuildError) -> Self {
        Self(Problem::new("otlp.endpoint", error.to_string()))
    }
}

/// Adds attributes to every span. Some viewers neither show nor search those of the resource.
#[derive(Debug)]
struct AddAttributes([KeyValue; 2]);

impl SpanProcessor for AddAttributes {
    fn on_start(&self, span: &mut Span, _: &Context) {
        span.set_attributes(self.0.clone());
    }

    fn on_end(&self, _: SpanData) {}

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// The trace exporter. Spans are sent in batches in the background.
#[derive(Debug)]
pub(crate) struct Traces {
    provider: SdkTracerProvider,
    abandoned: CancellationToken,
    rejections: Rejections,
}

impl Traces {
    /// Starts exporting for this process. Needs a runtime; does not wait for the receiver.
    ///
    /// # Errors
    /// [`TracesError`] if the endpoint or an `OTEL_EXPORTER_OTLP_*` variable is invalid.
    pub(crate) fn start(otlp: &Otlp, node: &str, region: &str) -> Result<Self, TracesError> {
        let exporter = Collector::load(otlp).map_err(TracesError)?.exporter()?;
        let place = [KeyValue::new("causeway.node", node.to_owned()), KeyValue::new("causeway.region", region.to_owned())];
        let resource = Resource::builder()
            .with_service_name("causewayd")
            .with_attributes([
                KeyValue::new("service.version", crate::VERSION),
                KeyValue::new("service.instance.id", node.to_owned()),
            ])
            .with_attributes(place.clone())
            .build();
        let abandoned = CancellationToken::new();
        let rejections = Rejections::default();
        let exporter = OutageLogger::new(exporter, &without_credentials(&otlp.endpoint), abandoned.clone(), rejections.clone());
        let mut batches = BatchConfigBuilder::default();
        if std::env::var_os("OTEL_BSP_MAX_QUEUE_SIZE").is_none() {
            batches = batches.with_max_queue_size(SPANS_MAX);
        }
        let provider = SdkTracerProvider::builder()
            .with_span_processor(AddAttributes(place))
            .with_span_processor(BatchSpanProcessor::builder(exporter).with_batch_config(batches.build()).build())
            .with_resource(resource)
            // Always keep root spans: `sample` has made the sampling decision before they are created.
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::AlwaysOn)))
            .build();
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the ratio is 0 to 1")]
        let threshold = (otlp.sample_ratio * (f64::from(u32::MAX) + 1.0)) as u64;
        THRESHOLD.get_or_init(|| threshold);
        Ok(Self { provider, abandoned, rejections })
    }

    /// The layer that feeds the exporter.
    pub(crate) fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'span> LookupSpan<'span>,
    {
        tracing_opentelemetry::layer()
            .with_tracer(self.provider.tracer("causewayd"))
            .with_filter(filter_fn(|metadata| metadata.target() == TARGET))
            .and_then(self.rejections.clone().with_filter(filter_fn(|metadata| metadata.name() == rejections::EVENT)))
    }

    /// Exports the pending spans. Blocks for at most a few seconds.
    ///
    /// # Errors
    /// The exporter's error.
    pub(crate) fn flush(&self) -> Result<(), OTelSdkError> {
        self.flush_within(FLUSH)
    }

    /// As [`Self::flush`], but with a short timeout, for when clients are waiting for the next process.
    pub(crate) fn flush_briefly(&self) -> Result<(), OTelSdkError> {
        self.flush_within(BRIEF_FLUSH)
    }

    fn flush_within(&self, timeout: Duration) -> Result<(), OTelSdkError> {
        // Wait with our own timeout, because the SDK's would log an error about a stuck thread.
        let provider = self.provider.clone();
        let (sender, result) = mpsc::sync_channel(1);
        let _detached = std::thread::Builder::new().spawn(move || sender.send(provider.shutdown()));
        let _abandons = self.abandoned.drop_guard_ref();
        result.recv_timeout(timeout).unwrap_or(Err(OTelSdkError::Timeout(timeout)))
    }
}

/// A span for a Raft proposal. It starts a new trace if the sampler picks it, and is disabled otherwise.
#[must_use]
pub(crate) fn proposal() -> tracing::Span {
    if sample() {
        tracing::info_span!(target: TARGET, "propose", otel.status_description = tracing::field::Empty)
    } else {
        tracing::Span::none()
    }
}

/// Writes the context of the current span into the headers of a gRPC request (W3C `traceparent`); nothing if it is not exported.
pub(crate) fn inject(headers: &mut http::HeaderMap) {
    TraceContextPropagator::new().inject_context(&tracing::Span::current().context(), &mut HeaderInjector(headers));
}

/// Reads the context of a gRPC or HTTP request; an empty one if there is none.
#[must_use]
pub(crate) fn extract(headers: &http::HeaderMap) -> Context {
    TraceContextPropagator::new().extract_with_context(&Context::new(), &HeaderExtractor(headers))
}

struct HeaderInjector<'a>(&'a mut http::HeaderMap);

impl Injector for HeaderInjector<'_> {
    fn set(&mut self, key: &str, value: String) {
        // Omit an empty `tracestate` header.
        if value.is_empty() {
            return;
        }
        if let (Ok(key), Ok(value)) = (http::HeaderName::from_bytes(key.as_bytes()), value.parse()) {
            self.0.insert(key, value);
        }
    }
}

struct HeaderExtractor<'a>(&'a http::HeaderMap);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).and_then(|value| value.to_str().ok())
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

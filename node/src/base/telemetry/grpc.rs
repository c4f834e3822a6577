//! A span for each traced gRPC request, in the trace of its caller.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::Request;
use opentelemetry::trace::TraceContextExt;
use tonic::service::Routes;
use tower::{Layer, Service};
use tracing::Instrument;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::grpc_status::RecordStatusLayer;
use super::traces::{TARGET, extract, sample};

/// A Tower layer that opens a span for each traced gRPC request.
#[derive(Clone, Copy, Debug)]
pub struct TraceLayer {
    starts: bool,
}

impl TraceLayer {
    /// Lets a request without a trace start one. Used for operators' requests.
    pub const STARTS: Self = Self { starts: true };
    /// Creates spans only for requests in a sampled trace. Used between nodes, which make calls constantly.
    pub const CONTINUES: Self = Self { starts: false };

    /// Applies the layer to all services of `routes`.
    #[must_use]
    pub fn on(self, routes: Routes) -> Routes {
        Routes::from(routes.into_axum_router().layer(RecordStatusLayer).layer(self))
    }
}

impl<S> Layer<S> for TraceLayer {
    type Service = Trace<S>;

    fn layer(&self, inner: S) -> Trace<S> {
        Trace { inner, starts: self.starts }
    }
}

/// A service whose traced requests have a span.
#[derive(Clone, Debug)]
pub struct Trace<S> {
    inner: S,
    starts: bool,
}

/// The span of a request. It joins the caller's trace if that is sampled. Otherwise it starts a new trace, if `starts` is set
/// and the sampler agrees.
fn span_of<B>(request: &Request<B>, starts: bool) -> Option<tracing::Span> {
    let parent = extract(request.headers());
    let is_traced = parent.span().span_context().is_sampled();
    let begins = !is_traced && starts && sample();
    if !is_traced && !begins {
        return None;
    }
    let span = tracing::info_span!(target: TARGET, "rpc", otel.name = request.uri().path(), otel.kind = "server");
    if is_traced {
        // An error means that this process exports no traces.
        let _not_exported = span.set_parent(parent);
    }
    Some(span)
}

impl<S, B> Service<Request<B>> for Trace<S>
where
    S: Service<Request<B>, Future: Send + 'static>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        match span_of(&request, self.starts) {
            Some(span) => Box::pin(span.in_scope(|| self.inner.call(request)).instrument(span.clone())),
            None => Box::pin(self.inner.call(request)),
        }
    }
}

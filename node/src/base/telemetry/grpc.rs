//! A span for each traced gRPC request, in the trace of its caller. It records the status, and ends with the response.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use opentelemetry::trace::{Status, TraceContextExt};
use tonic::Code;
use tonic::body::Body;
use tonic::service::Routes;
use tower::{BoxError, Layer, Service};
use tracing::Instrument;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::traces::{TARGET, extract, sample};

/// A Tower layer that opens a span for each traced gRPC request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TraceLayer {
    starts: bool,
}

impl TraceLayer {
    /// Lets a request without a trace start one. Used for operators' requests.
    pub(crate) const STARTS: Self = Self { starts: true };
    /// Creates spans only for requests in a sampled trace. Used between nodes, which make calls constantly.
    pub(crate) const CONTINUES: Self = Self { starts: false };

    /// Applies the layer to all services of `routes`.
    #[must_use]
    pub(crate) fn on(self, routes: Routes) -> Routes {
        Routes::from(routes.into_axum_router().layer(self))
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
pub(crate) struct Trace<S> {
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
    let path = request.uri().path();
    let method = path.trim_start_matches('/');
    let span = tracing::info_span!(target: TARGET, "rpc", otel.name = path, otel.kind = "server", rpc.system.name = "grpc", rpc.method = method);
    if is_traced {
        // An error means that this process exports no traces.
        let _not_exported = span.set_parent(parent);
    }
    Some(span)
}

fn record_status(span: &tracing::Span, status: &tonic::Status) {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    const NAMES: &str = "OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS PERMISSION_DENIED \
        RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL UNAVAILABLE DATA_LOSS UNAUTHENTICATED";
    span.set_attribute("rpc.grpc.status_code", status.code() as i64);
    span.set_attribute("rpc.status_code", NAMES.split(' ').nth(status.code() as usize).unwrap_or_default());
    // By OpenTelemetry's conventions, the other codes are the caller's doing.
    if matches!(status.code(), Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss) {
        // Omit the message, which may quote a client's whole key or an operator's input.
        span.set_status(Status::error(format!("{:?}", status.code())));
    }
}

fn record_headers(span: &tracing::Span, headers: &HeaderMap) {
    if let Some(status) = tonic::Status::from_header_map(headers) {
        record_status(span, &status);
    }
}

/// Holds the span of a request that has no response yet. If it is dropped because the caller gives up or the deadline passes, it
/// records the request as cancelled.
struct Unanswered(Option<tracing::Span>);

impl Unanswered {
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some(span) = &self.0 {
            record_status(span, &tonic::Status::cancelled(""));
        }
    }
}

/// The status is in the headers if the call fails at once, and in the trailers otherwise.
fn traced(response: Response<Body>, span: tracing::Span) -> Response<Body> {
    record_headers(&span, response.headers());
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(trailers) = frame.trailers_ref() {
                record_headers(&span, trailers);
            }
            frame
        }))
    })
}

impl<S, B, R> Service<Request<B>> for Trace<S>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send + 'static>,
    R: hyper::body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Some(span) = span_of(&request, self.starts) else {
            return Box::pin(self.inner.call(request).map_ok(|response| response.map(Body::new)));
        };
        let call = span.in_scope(|| self.inner.call(request)).instrument(span.clone());
        let mut unanswered = Unanswered(Some(span.clone()));
        Box::pin(call.map_ok(move |response| {
            unanswered.disarm();
            traced(response.map(Body::new), span)
        }))
    }
}

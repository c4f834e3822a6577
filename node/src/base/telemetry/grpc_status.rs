//! Records how a gRPC request has ended in its span, and keeps that span open until the response has ended.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, Response};
use http_body_util::BodyExt as _;
use opentelemetry::trace::Status;
use tonic::Code;
use tonic::body::Body;
use tower::{BoxError, Layer, Service};
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::traces::TARGET;

/// A layer that records the gRPC status in the request's span.
///
/// It must be applied directly inside the layer that opens the span. That layer's released API is generic over the response, so
/// it cannot record the status itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordStatusLayer;

impl<S> Layer<S> for RecordStatusLayer {
    type Service = RecordStatus<S>;

    fn layer(&self, inner: S) -> RecordStatus<S> {
        RecordStatus(inner)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct RecordStatus<S>(S);

fn record_status(span: &tracing::Span, status: &tonic::Status) {
    span.set_attribute("rpc.grpc.status_code", status.code() as i64);
    if status.code() != Code::Ok {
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

impl<S, Request, R> Service<Request> for RecordStatus<S>
where
    S: Service<Request, Response = Response<R>, Future: Send + 'static>,
    R: hyper::body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let call = self.0.call(request).map_ok(|response| response.map(Body::new));
        let span = tracing::Span::current();
        if span.metadata().is_none_or(|metadata| metadata.target() != TARGET) {
            return Box::pin(call);
        }
        let mut unanswered = Unanswered(Some(span.clone()));
        Box::pin(call.map_ok(move |response| {
            unanswered.disarm();
            traced(response, span)
        }))
    }
}

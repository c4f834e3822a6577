//! Decides for each request whether its caller may make it now, and ends the calls of a caller whose access has ended.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use causeway_control::AUDIT_TARGET;
use causeway_control::identity::Role;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use hyper::body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};

use super::access::Access;
use super::caller::Caller;
use super::connection::Peer;
use super::limits::{Holder, Limits};
use super::roles::{can_carry_change, role_needed};
use crate::dataplane::limits::slots::Slot;

#[derive(Clone)]
pub(super) struct AuthorizeLayer {
    pub(super) limits: Arc<Limits>,
}

impl<S> Layer<S> for AuthorizeLayer {
    type Service = Authorize<S>;

    fn layer(&self, inner: S) -> Authorize<S> {
        Authorize { inner, limits: Arc::clone(&self.limits) }
    }
}

#[derive(Clone)]
pub(super) struct Authorize<S> {
    inner: S,
    limits: Arc<Limits>,
}

impl<S> Service<Request<Body>> for Authorize<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error: Send + 'static, Future: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let called = match request.extensions_mut().remove::<Peer>() {
            Some(Peer { caller, access: Some(access) }) => self.call_remote(request, caller, access),
            Some(Peer { caller, access: None }) => {
                let caller = caller.with_claim(request.headers());
                request.extensions_mut().insert(caller);
                Ok(self.inner.call(request).boxed())
            }
            None => Err(Status::internal("the connection has no authenticated caller")),
        };
        called.unwrap_or_else(|refusal| std::future::ready(Ok(refusal.into_http())).boxed())
    }
}

impl<S> Authorize<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error: Send + 'static, Future: Send + 'static>,
{
    fn call_remote(
        &mut self,
        mut request: Request<Body>,
        caller: Caller,
        access: Arc<Access>,
    ) -> Result<<Self as Service<Request<Body>>>::Future, Status> {
        if let Some(reason) = access.ended() {
            return Err(reason);
        }
        let slot = self.limits.admit_call(access.holder())?;
        let method = request.uri().path();
        let needed = role_needed(method);
        let needed = needed.ok_or_else(|| Status::permission_denied(format!("{method} cannot be called on this port")))?;
        let role = if needed == Role::Operator {
            may_change(&caller, &access, method).inspect_err(|_| {
                tracing::info!(target: AUDIT_TARGET, who = %caller.who, action = method, result = "denied", "an operator's action");
            })?;
            Role::Operator
        } else if can_carry_change(method) && may_change(&caller, &access, method).is_ok() {
            Role::Operator
        } else {
            Role::Viewer
        };
        request.extensions_mut().insert(Caller { role, ..caller });
        if role == Role::Operator {
            request = request.map(|body| Body::new(VerifiedAtEnd { body, access: Arc::clone(&access) }));
        }
        let response = self.inner.call(request);
        let mut ended = access.until_ended().boxed();
        Ok(Box::pin(async move {
            let response = tokio::select! {
                biased;
                response = response => response?,
                // A change that is under way may still take effect, so it must not be reported as refused.
                reason = &mut ended, if needed == Role::Viewer => return Ok(reason.into_http()),
            };
            Ok(response.map(|body| Body::new(EndsWithAccess { body, ended, _slot: slot })))
        }))
    }
}

/// Checks that the caller may make a change.
///
/// Changes are refused as soon as the certificate is no longer valid. With any delay, the holder of a certificate from a removed
/// CA could restore that CA.
fn may_change(caller: &Caller, access: &Access, method: &str) -> Result<(), Status> {
    if caller.role != Role::Operator {
        return Err(Status::permission_denied(format!("{method} requires a certificate with the role operator")));
    }
    access.verify()
}

/// A request body that verifies the caller's certificate again when it ends.
///
/// Methods act only on a complete body, which the caller can delay for any time after sending the headers.
struct VerifiedAtEnd {
    body: Body,
    access: Arc<Access>,
}

impl HttpBody for VerifiedAtEnd {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        // For tonic, trailers and a cancellation complete a request too.
        if !matches!(&frame, Some(Ok(frame)) if frame.is_data()) {
            self.access.verify()?;
        }
        Poll::Ready(frame)
    }
}

/// The body of a response. A stream that is still open when the caller's access ends gets the reason as its status.
struct EndsWithAccess {
    body: Body,
    ended: BoxFuture<'static, Status>,
    _slot: Slot<Holder>,
}

impl HttpBody for EndsWithAccess {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let frame @ Poll::Ready(_) = Pin::new(&mut self.body).poll_frame(cx) {
            return frame;
        }
        let reason = ready!(self.ended.poll_unpin(cx));
        self.body = Body::empty();
        let mut trailers = HeaderMap::new();
        reason.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

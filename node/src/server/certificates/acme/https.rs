//! The HTTPS client for ACME, with a time limit on each request and a size limit on each response.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::RETRY_AFTER;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, Response};
use instant_acme::{BodyWrapper, BytesResponse};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::polling::retry_after;
use crate::base::http_client::{HttpClient, Transport};
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::tasks::Tasks;

/// The time limit from the DNS lookup to the last byte of the response.
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);

/// The largest response. A certificate chain takes a few KiB.
const BODY_LEN_MAX: usize = 256 * 1024;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The `Retry-After` of the server's last response, if that was a refusal.
pub(super) type RetryAfter = Arc<Mutex<Option<Duration>>>;

/// The HTTP client that `instant_acme` uses.
#[derive(Clone)]
pub(super) struct Https {
    client: HttpClient,
    retry_pause: RetryAfter,
}

impl Https {
    /// Verifies the server with `config`. Connections run as tasks on the caller's runtime.
    pub(super) fn new(config: Arc<ClientConfig>, tasks: &Tasks, retry_pause: RetryAfter) -> Self {
        Self { client: HttpClient::new(Transport::Tcp(Some(config)), Handle::current(), tasks.clone()), retry_pause }
    }

    async fn exchange(self, request: Request<BodyWrapper<Bytes>>) -> Result<Response<Full<Bytes>>, BoxError> {
        if request.uri().scheme_str() != Some("https") {
            return Err("not an https URL".into());
        }
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
        let (head, body) = self.client.ask(request).await?.into_parts();
        let refused = !head.status.is_success();
        let told = head.headers.get(RETRY_AFTER).filter(|_| refused).and_then(|value| value.to_str().ok());
        *self.retry_pause.lock() = told.and_then(|value| retry_after(value, wall_clock()));
        let body = Limited::new(body, BODY_LEN_MAX).collect().await?.to_bytes();
        Ok(Response::from_parts(head, Full::new(body)))
    }
}

impl instant_acme::HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let host = request.uri().host().unwrap_or_default().to_owned();
            let answered = timeout(REQUEST_DEADLINE, client.exchange(request)).await;
            let answered = answered.unwrap_or_else(|_| Err(format!("no response within {REQUEST_DEADLINE:?}").into()));
            answered
                .map(BytesResponse::from)
                .map_err(|why| instant_acme::Error::Other(format!("cannot reach {host}: {why}").into()))
        })
    }
}

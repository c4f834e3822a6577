//! The admission URL: one POST request per client, in derper's format (`derp.md` section 10).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::derp::admit::{ADMIT_ANSWER_LEN_MAX, AdmitAnswer, admit_request, is_clear_no, read_admit_answer};
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use rustls::ClientConfig;
use tokio::runtime::Handle;

use super::retry_after::RetryAfter;
use super::source::{Failure, Source};
use super::{Applicant, Decision, Denial, STRANGER};
use crate::base::http_client::{AskError, HttpClient, Transport, drain, read_body};
use crate::base::lifecycle::tasks::Tasks;

/// The time limit for a query, including connection setup.
pub(crate) const VERIFY_URL_DEADLINE: Duration = Duration::from_secs(5);

const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// An admission source that queries a URL.
#[derive(Debug)]
pub(crate) struct VerifyUrl {
    url: Uri,
    fail_open: bool,
    client: HttpClient,
    /// Whether the latest query was answered with HTTP 401 or 403.
    is_forbidding: AtomicBool,
    /// Whether the service has answered for an unknown key with status 200, now or before a restart.
    conforms: AtomicBool,
    retry_after: RetryAfter,
}

impl VerifyUrl {
    /// `tls` is used for `https`. With `fail_open`, clients are admitted while the URL is unreachable.
    #[must_use]
    pub(crate) fn new(url: Uri, fail_open: bool, tls: Arc<ClientConfig>, runtime: Handle, tasks: Tasks) -> Self {
        Self {
            url,
            fail_open,
            client: HttpClient::new(Transport::Tcp(Some(tls)), runtime, tasks),
            is_forbidding: AtomicBool::new(false),
            conforms: AtomicBool::new(false),
            retry_after: RetryAfter::up_to(RETRY_AFTER_MAX),
        }
    }

    /// Whether the latest response was a 401 or 403 that may be the service's way of refusing a key. It is not if the service is
    /// known to answer for unknown keys with status 200.
    pub(super) fn is_forbidding(&self) -> bool {
        self.is_forbidding.load(Ordering::Relaxed) && !self.conforms.load(Ordering::Relaxed)
    }

    /// Returns whether the service answers for unknown keys with status 200. If `stored` lists its scheme, host and port, it
    /// counts as doing so from now on.
    pub(super) fn conforms(&self, stored: &BTreeSet<String>) -> bool {
        let is_stored = stored.contains(&self.origin());
        self.conforms.fetch_or(is_stored, Ordering::Relaxed) || is_stored
    }

    /// The URL without its path and query, which may hold a secret.
    pub(super) fn origin(&self) -> String {
        let port = self.url.port().map(|port| format!(":{port}")).unwrap_or_default();
        format!("{}://{}{port}", self.url.scheme_str().unwrap_or_default(), self.url.host().unwrap_or_default())
    }

    pub(super) const fn url(&self) -> &Uri {
        &self.url
    }

    /// Requests another page of the same server. `None` if it does not answer, or has asked for a pause.
    pub(super) async fn get(&self, url: Uri) -> Option<Response<Incoming>> {
        if self.retry_after.pause().is_some() {
            return None;
        }
        let mut request = Request::new(Full::default());
        *request.uri_mut() = url;
        self.client.ask(request).await.ok()
    }

    async fn post(&self, applicant: Applicant) -> Result<Result<Decision, Failure>, AskError> {
        if let Some((_, status)) = self.retry_after.pause() {
            return Ok(Err(failure_of(status)));
        }
        let mut request = Request::new(Full::new(Bytes::from(admit_request(&applicant.key, applicant.source))));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        let response = self.client.ask(request).await?;
        self.retry_after.observe(&response);
        let status = response.status();
        self.is_forbidding.store(matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), Ordering::Relaxed);
        if status != StatusCode::OK {
            drain(response.into_body()).await;
            return Ok(Err(failure_of(status)));
        }
        let enough = |read: &[u8]| read_admit_answer(read) != AdmitAnswer::Incomplete;
        let body = read_body(response.into_body(), ADMIT_ANSWER_LEN_MAX, enough).await?;
        let answer = read_admit_answer(&body);
        self.conforms.fetch_or(answer == AdmitAnswer::Deny || applicant == *STRANGER, Ordering::Relaxed);
        Ok(match answer {
            AdmitAnswer::Allow => Ok(Decision::Allow),
            AdmitAnswer::Deny if is_clear_no(&body) => Ok(Decision::Deny(Denial::UrlDenied)),
            AdmitAnswer::Deny | AdmitAnswer::Incomplete | AdmitAnswer::Malformed => {
                Err(Failure::unclear(Denial::UrlAnswer, "the response neither allows nor denies the client".to_owned()))
            }
        })
    }
}

fn failure_of(status: StatusCode) -> Failure {
    if status.is_server_error() {
        Failure::unclear(Denial::UrlFailing, format!("status {status}"))
    } else {
        Failure::unclear(Denial::UrlStatus, format!("unexpected HTTP status {status}"))
    }
}

impl Source for VerifyUrl {
    fn ask(&self, applicant: Applicant) -> BoxFuture<'_, Result<Decision, Failure>> {
        Box::pin(async move {
            let failed = |error: AskError| Err(Failure { otherwise: self.unreachable(), why: error.to_string() });
            self.post(applicant).await.unwrap_or_else(failed)
        })
    }

    fn deadline(&self) -> Duration {
        VERIFY_URL_DEADLINE
    }

    fn unreachable(&self) -> Decision {
        if self.fail_open { Decision::Allow } else { Decision::Deny(Denial::UrlUnreachable) }
    }

    fn label(&self) -> &'static str {
        "verify_url"
    }
}

//! Tailscale's device API: the devices of a tailnet may log in. It needs an OAuth client with the scope `devices:core:read`.
//!
//! The API has no lookup by key and no notifications, so the node keeps the whole list. It fetches it periodically, and again
//! when an unknown key logs in.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_proto::network::clean_name;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode};
use http_body_util::Full;
use parking_lot::Mutex;
use rustls::ClientConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zeroize::Zeroizing;

use super::approvals::SourceAnswers;
use super::cache::Lifetimes;
use super::retry_after::RetryAfter;
use super::source::{Failure, Source};
use super::{Applicant, Decision, Denial};
use crate::base::config::Files;
use crate::base::http_client::{HttpClient, Transport, read_body};
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::tasks::{Tasks, spawn_blocking};
use crate::dataplane::networks::{Expiry, Machine, Roster, SharedRoster};

/// The minimum interval between two fetches, however many unknown keys log in.
const FETCH_PAUSE: Duration = Duration::from_secs(3);

/// The longest pause after a failed fetch.
const RETRY_PAUSE: Duration = Duration::from_secs(15);

const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long an unknown key waits for a fetch. It is below the login deadline.
const DECISION_DEADLINE: Duration = Duration::from_secs(8);

const RESPONSE_LEN_MAX: usize = 256 << 20;

/// A token is renewed this long before it expires.
const TOKEN_MARGIN: Duration = Duration::from_secs(120);

/// The address of Tailscale's API, and the OAuth client's credentials.
#[derive(Debug, Clone)]
pub(crate) struct DeviceApi {
    /// The API's URL, without a trailing slash.
    pub(super) base_url: String,
    pub(super) client_id: String,
    pub(super) secret: ClientSecret,
    pub(super) tls: Arc<ClientConfig>,
}

#[derive(Clone)]
pub(super) enum ClientSecret {
    /// The file is read for each new access token, so that the secret can be replaced without a reload.
    File(PathBuf),
    Embedded(Zeroizing<String>),
}

impl std::fmt::Debug for ClientSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientSecret(redacted)")
    }
}

impl ClientSecret {
    pub(super) fn read(&self, files: Files) -> Result<Zeroizing<String>, String> {
        let (place, secret) = match self {
            Self::File(file) => (format!("{}: ", file.display()), files.secret(file)),
            Self::Embedded(secret) => (String::new(), Ok(secret.clone())),
        };
        let secret = secret.map_err(|why| format!("{place}{why}"))?;
        if secret.trim().is_empty() { Err(format!("{place}is empty: expected the OAuth client's secret")) } else { Ok(secret) }
    }
}

/// The last completed fetch.
#[derive(Clone, Debug)]
struct Fetched {
    started_at: Instant,
    result: Result<(), String>,
}

struct FetchError {
    why: String,
    /// The HTTP status, if the API responded with an error.
    status: Option<StatusCode>,
}

impl From<String> for FetchError {
    fn from(why: String) -> Self {
        Self { why, status: None }
    }
}

#[derive(Debug)]
pub(super) struct Devices {
    api: DeviceApi,
    lifetimes: Lifetimes,
    client: HttpClient,
    /// The devices that may log in.
    pub(super) roster: SharedRoster,
    /// The roster plus the expired devices, which operators still look up by name.
    pub(super) names: SharedRoster,
    /// When the roster was fetched.
    valid_at: Mutex<Option<Instant>>,
    fetched: watch::Sender<Option<Fetched>>,
    /// When the fetch in progress started.
    fetching_since: Mutex<Option<Instant>>,
    /// Whether the latest failure was HTTP 429.
    is_rate_limited: AtomicBool,
    retry_after: RetryAfter,
    wanted: Notify,
    stored: SourceAnswers,
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: String,
    #[serde(default)]
    expires_in: u32,
}

struct Token {
    header: Zeroizing<String>,
    renew_at: Instant,
}

/// The API's list of devices. `devices` has no default, so that an unrelated JSON object is not mistaken for an empty tailnet.
#[derive(Deserialize)]
struct DeviceList {
    devices: Vec<Device>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    node_id: Option<String>,
    node_key: Option<String>,
    name: Option<String>,
    hostname: Option<String>,
    user: Option<String>,
    addresses: Option<Vec<String>>,
    authorized: Option<bool>,
    expires: Option<String>,
    key_expiry_disabled: Option<bool>,
}

impl Device {
    /// Converts the device to a roster entry. Returns `None` if it is not authorised or has no valid key.
    fn into_entry(self, now: SystemTime) -> Option<(NodePublic, Machine)> {
        // A key without an expiry has an empty time or one in year 1, and neither parses.
        let expiry = self.expires.and_then(|expires| humantime::parse_rfc3339_weak(&expires).ok());
        let has_expired = self.key_expiry_disabled != Some(true) && expiry.is_some_and(|expiry| expiry <= now);
        let key = self.node_key?.parse().ok().filter(|_| self.authorized != Some(false))?;
        let [id, name, hostname, user] = [self.node_id, self.name, self.hostname, self.user].map(Option::unwrap_or_default);
        let expiry = Some(if has_expired { Expiry::PassedInTailscale } else { Expiry::NotDue });
        Some((
            key,
            Machine { expiry, ..Machine::of_tailscale(&id, &name, &hostname, &user).at(&self.addresses.unwrap_or_default()) },
        ))
    }
}

impl Devices {
    /// Creates the source. It knows no device until [`Self::keep_fetching`] runs.
    pub(super) fn new(api: DeviceApi, lifetimes: Lifetimes, stored: SourceAnswers, runtime: Handle, tasks: Tasks) -> Self {
        let client = HttpClient::new(Transport::Tcp(Some(Arc::clone(&api.tls))), runtime, tasks);
        let (roster, valid_at, fetched, fetching_since, is_rate_limited, wanted) = Default::default();
        Self {
            api,
            lifetimes,
            client,
            roster,
            names: SharedRoster::default(),
            valid_at,
            fetched,
            fetching_since,
            is_rate_limited,
            retry_after: RetryAfter::up_to(RETRY_AFTER_MAX),
            wanted,
            stored,
        }
    }

    /// Decides from the last fetched list. If that list is too old, the API counts as unreachable.
    pub(super) fn decide_by_list(&self, key: &NodePublic) -> Decision {
        match self.has_list() {
            true if self.roster.load().contains_key(key) && !self.stored.is_revoked(key) => Decision::Allow,
            true => Decision::Deny(Denial::NotListed),
            false => self.unreachable(),
        }
    }

    /// Whether the last fetched list is recent enough to decide from.
    pub(super) fn has_list(&self) -> bool {
        let age_max = self.lifetimes.stale.max(self.lifetimes.allow.max(FETCH_PAUSE) + RETRY_PAUSE);
        self.valid_at.lock().is_some_and(|at| at.elapsed() < age_max)
    }

    pub(super) fn is_rate_limited(&self) -> bool {
        self.is_rate_limited.load(Ordering::Relaxed)
    }

    /// Fails if the latest fetch has failed, or is taking longer than a login can wait.
    pub(super) async fn latest_fetch(&self) -> Result<(), Failure> {
        drop(timeout(DECISION_DEADLINE, self.fetched.subscribe().wait_for(Option::is_some)).await);
        let is_overdue = self.fetching_since.lock().is_some_and(|since| since.elapsed() >= DECISION_DEADLINE);
        let why = self.failure().or_else(|| is_overdue.then(|| format!("no response within {} s", DECISION_DEADLINE.as_secs())));
        why.map_or(Ok(()), |why| Err(Failure { otherwise: self.unreachable(), why }))
    }

    /// Why the last fetch failed, if it did.
    fn failure(&self) -> Option<String> {
        self.fetched.borrow().as_ref()?.result.clone().err()
    }

    /// Fetches the list for as long as it is polled, and calls `changed` whenever the list changes.
    pub(super) async fn keep_fetching(&self, changed: impl Fn()) {
        let (mut token, mut backoff) = (None, Duration::ZERO);
        loop {
            if let Some((end, _)) = self.retry_after.pause() {
                sleep_until(end).await;
            }
            let started_at = Instant::now();
            *self.fetching_since.lock() = Some(started_at);
            let timed_out = |_| Err(format!("no response within {} s", FETCH_TIMEOUT.as_secs()).into());
            let result = timeout(FETCH_TIMEOUT, self.fetch(&mut token)).await.unwrap_or_else(timed_out).map(|mut roster| {
                self.names.replace(roster.clone());
                roster.retain(|_, machine| machine.expiry != Some(Expiry::PassedInTailscale));
                self.stored.replace(&roster);
                let has_changed = self.roster.replace(roster);
                *self.valid_at.lock() = Some(Instant::now());
                if has_changed {
                    changed();
                }
            });
            *self.fetching_since.lock() = None;
            let result = result.map_err(|FetchError { why, status }| {
                self.is_rate_limited.store(status == Some(StatusCode::TOO_MANY_REQUESTS), Ordering::Relaxed);
                why
            });
            backoff = if result.is_ok() { Duration::ZERO } else { (backoff * 2).clamp(FETCH_PAUSE, RETRY_PAUSE) };
            let period = if result.is_ok() { self.lifetimes.allow } else { self.lifetimes.allow.min(backoff) };
            self.fetched.send_replace(Some(Fetched { started_at, result }));
            sleep(FETCH_PAUSE).await;
            drop(timeout(period.saturating_sub(FETCH_PAUSE), self.wanted.notified()).await);
        }
    }

    /// Fetches the device list. Discards `token` if the API rejects the request, because the token may have been revoked.
    async fn fetch(&self, token: &mut Option<Token>) -> Result<Roster, FetchError> {
        let current = match token.take().filter(|token| Instant::now() < token.renew_at) {
            Some(current) => current,
            None => self.log_in().await?,
        };
        let request =
            Request::get(format!("{}/api/v2/tailnet/-/devices", self.api.base_url)).header(AUTHORIZATION, &**current.header);
        let listed = self.send(request.body(Full::default()), "list the devices").await;
        let is_rejection = |status: StatusCode| status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS;
        *token = Some(current).filter(|_| !listed.as_ref().is_err_and(|error| error.status.is_some_and(is_rejection)));
        let DeviceList { devices } = listed?;
        let now = wall_clock();
        Ok(devices.into_iter().filter_map(|device| device.into_entry(now)).collect())
    }

    async fn log_in(&self) -> Result<Token, FetchError> {
        let secret = self.api.secret.read(Files::Here)?;
        let fields = [("grant_type", "client_credentials"), ("client_id", &self.api.client_id), ("client_secret", secret.trim())];
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = Request::post(format!("{}/api/v2/oauth/token", self.api.base_url));
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(Full::from(form));
        let TokenResponse { access_token, expires_in } = self.send(request, "log in").await?;
        let life = Duration::from_secs(expires_in.into()).saturating_sub(TOKEN_MARGIN);
        Ok(Token { header: Zeroizing::new(format!("Bearer {access_token}")), renew_at: Instant::now() + life })
    }

    async fn send<T>(&self, request: http::Result<Request<Full<Bytes>>>, action: &str) -> Result<T, FetchError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let failed = |why: &dyn std::fmt::Display| FetchError::from(format!("failed to {action}: {why}"));
        let response = self.client.ask(request.map_err(|error| failed(&error))?).await.map_err(|error| failed(&error))?;
        self.retry_after.observe(&response);
        let status = response.status();
        let body = read_body(response.into_body(), RESPONSE_LEN_MAX, |_| false).await.map_err(|error| failed(&error))?;
        if status != StatusCode::OK {
            return Err(FetchError { status: Some(status), ..failed(&refusal(status, &body)) });
        }
        // Parsing a long list would block the runtime. The parser's error is left out, because it can quote a token.
        let parsed = spawn_blocking(move || serde_json::from_slice(&body).ok()).await;
        parsed.ok().flatten().ok_or_else(|| failed(&"the response is not the JSON of Tailscale's API"))
    }
}

fn refusal(status: StatusCode, body: &[u8]) -> String {
    let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let message = body["message"].as_str().map(|message| format!(": {}", clean_name(message))).unwrap_or_default();
    let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
    let remedy = if is_denied { "; check the OAuth client's ID and secret, and its scope devices:core:read" } else { "" };
    format!("HTTP {status}{message}{remedy}")
}

impl Source for Devices {
    /// Waits for a fetch that starts after this call, so that a device that has just been added is admitted at its first login.
    fn ask(&self, applicant: Applicant) -> BoxFuture<'_, Result<Decision, Failure>> {
        Box::pin(async move {
            let (asked_at, mut fetches) = (Instant::now(), self.fetched.subscribe());
            self.wanted.notify_one();
            let is_later = |fetched: &Option<Fetched>| fetched.as_ref().is_some_and(|fetched| fetched.started_at >= asked_at);
            let is_paused = || self.retry_after.pause().is_some();
            let has_failed = |fetched: &Option<Fetched>| fetched.as_ref().is_some_and(|fetched| fetched.result.is_err());
            // The sender is `self`, so this cannot fail.
            drop(fetches.wait_for(|fetched| is_later(fetched) || (has_failed(fetched) && is_paused())).await);
            match self.failure() {
                Some(why) => Err(Failure { otherwise: self.unreachable(), why }),
                None => Ok(self.decide_by_list(&applicant.key)),
            }
        })
    }

    fn deadline(&self) -> Duration {
        DECISION_DEADLINE
    }

    fn unreachable(&self) -> Decision {
        Decision::Deny(Denial::UrlUnreachable)
    }

    fn label(&self) -> &'static str {
        "tailscale_api"
    }
}

//! A client for Tailscale's API, which Headscale 0.30 and later serve too. Its credential can rewrite the access rules, so only the
//! CLI holds it, never a node.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use causeway_client::Trust;
use reqwest::header::{ACCEPT, CONTENT_TYPE, ETAG, HeaderValue, IF_MATCH};
use reqwest::{Client, Method, RequestBuilder, StatusCode, Url};
use serde_json::Value;
use tokio::sync::Mutex;
use zeroize::Zeroizing;

use super::headscale_url::HeadscaleUrl;
use crate::base::failure::Failure;
use crate::base::web;
use crate::client::token::IN_CONTAINER_VARIABLE;

const BASE_URL: &str = "https://api.tailscale.com";
/// Stands for the tailnet of the credential.
const OWN_TAILNET: &str = "-";
const HUJSON: &str = "application/hujson";
const RESPONSE_LEN_MAX: usize = 16 << 20;
/// How long an access token is reused. It lasts an hour.
const TOKEN_REUSE: Duration = Duration::from_secs(1800);

/// Holds an API key of Headscale, or the secret of an OAuth client.
pub(crate) const KEY_VARIABLE: &str = "HEADSCALE_API_KEY";
const NEW_KEY: &str = "a key from `headscale apikeys create --expiration 3650d`, or since Headscale 0.30 from `headscale api \
    oauth-clients create policy_file,devices:core:read`";
/// The choices of an operator whose Headscale cannot take the map through its API.
pub(crate) const POLICY_IN_FILE: &str = "Headscale reads its policy from a file, which its API cannot change. For fast failover \
    without restarts, set `policy.mode: database`, restart it, load the policy with `headscale policy set FILE`, and run `causeway \
    link --policy`; you then change the policy through Headscale. To keep the file, run `causeway link --manage`, whose service \
    restarts Headscale as root for each new map. In Headscale's container, omit --policy for that";

enum Credentials {
    ApiKey(Zeroizing<String>),
    OAuth { id: String, secret: Zeroizing<String> },
}

pub(crate) enum Provider {
    Tailscale { base: Url, tailnet: String },
    Headscale(HeadscaleUrl),
}

impl std::fmt::Display for Provider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Tailscale { .. } => "Tailscale",
            Self::Headscale(_) => "Headscale",
        })
    }
}

pub(crate) struct Api {
    pub(crate) provider: Provider,
    client: Client,
    credentials: Credentials,
    /// The last OAuth token, and when it was issued.
    token: Mutex<Option<(String, Instant)>>,
}

/// An [`Api`] with an access token, which lasts an hour.
pub(crate) struct Session<'a> {
    api: &'a Api,
    token: String,
}

/// A version of the policy file.
pub(crate) struct Policy {
    pub(crate) text: String,
    etag: HeaderValue,
}

struct Response {
    status: StatusCode,
    etag: Option<HeaderValue>,
    body: String,
}

/// The ID of the OAuth client whose secret is `key`. `None` for an API key.
pub(crate) fn client_id_in(key: &str) -> Option<&str> {
    Some(key.strip_prefix("hskey-client-")?.split_once('-')?.0)
}

impl Api {
    /// Reads the variables of Tailscale's Terraform provider.
    pub(crate) fn tailscale(timeout: Duration) -> Result<Self, Failure> {
        let variable = |name| std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        let oauth = variable("TAILSCALE_OAUTH_CLIENT_ID").zip(variable("TAILSCALE_OAUTH_CLIENT_SECRET"));
        let credentials = match (variable("TAILSCALE_API_KEY"), oauth) {
            (Some(key), None) => Credentials::ApiKey(key.into()),
            (None, Some((id, secret))) => Credentials::OAuth { id, secret: secret.into() },
            _ => {
                let expected = "set either TAILSCALE_API_KEY, or TAILSCALE_OAUTH_CLIENT_ID and TAILSCALE_OAUTH_CLIENT_SECRET";
                return Err(Failure::Usage(format!("--tailscale: {expected}")));
            }
        };
        let base = web::secure_url(&variable("TAILSCALE_BASE_URL").unwrap_or(BASE_URL.to_owned()));
        let base =
            base.ok_or_else(|| Failure::Usage(format!("TAILSCALE_BASE_URL: expected an https URL, such as {BASE_URL}")))?;
        let (client, tailnet) =
            (web::client(&base, None, timeout)?, variable("TAILSCALE_TAILNET").unwrap_or(OWN_TAILNET.to_owned()));
        Ok(Self { provider: Provider::Tailscale { base, tailnet }, client, credentials, token: Mutex::default() })
    }

    pub(crate) fn headscale(url: HeadscaleUrl, key: &str, trust: Option<Trust>, timeout: Duration) -> Result<Self, Failure> {
        let key = Zeroizing::new(key.trim().to_owned());
        let credentials = match client_id_in(&key).map(str::to_owned) {
            _ if key.is_empty() => return Err(Failure::Usage(format!("{}: set {KEY_VARIABLE} to {NEW_KEY}", url.flag))),
            Some(id) => Credentials::OAuth { id, secret: key },
            None => Credentials::ApiKey(key),
        };
        let client = if url.is_plain() { web::direct_client(timeout)? } else { web::client(&url.base, trust, timeout)? };
        Ok(Self { provider: Provider::Headscale(url), client, credentials, token: Mutex::default() })
    }

    pub(super) const fn is_headscale(&self) -> bool {
        matches!(self.provider, Provider::Headscale(_))
    }

    pub(crate) async fn log_in(&self) -> Result<Session<'_>, Failure> {
        if let Provider::Headscale(url) = &self.provider {
            // The machine's addresses can change.
            url.check_address()?;
        }
        let mut cached = self.token.lock().await;
        let token = match (&self.credentials, cached.clone().filter(|(_, issued)| issued.elapsed() < TOKEN_REUSE)) {
            (Credentials::ApiKey(key), _) => key.to_string(),
            (_, Some((token, _))) => token,
            (Credentials::OAuth { id, secret }, None) => {
                let form = [("grant_type", "client_credentials"), ("client_id", id), ("client_secret", secret)];
                let response = self.send(self.request(Method::POST, &["v2", "oauth", "token"]).form(&form)).await?;
                let token = self.success(response, "log in")?.field("access_token");
                let token = token.with_context(|| format!("{}'s API returned no access token", self.provider))?;
                *cached = Some((token.clone(), Instant::now()));
                token
            }
        };
        Ok(Session { api: self, token })
    }

    /// Makes the next login ask for a new token.
    pub(crate) fn log_out(&self) {
        // A login in progress gets a new token anyway.
        drop(self.token.try_lock().map(|mut token| token.take()));
    }

    /// The error for a credential that the server does not accept.
    pub(super) fn rejection(&self, failed: &str) -> Failure {
        Failure::Usage(match self.provider {
            Provider::Tailscale { .. } => format!(
                "{failed}. Check the credentials; an OAuth client needs the scopes policy_file, devices:core:read and \
                 devices:posture_attributes"
            ),
            Provider::Headscale(_) if std::env::var_os(IN_CONTAINER_VARIABLE).is_some() => {
                "Headscale's API rejects the link's key: restart Headscale's container for a new one, or renew HEADSCALE_API_KEY if \
                 you set that"
                    .to_owned()
            }
            Provider::Headscale(_) => format!(
                "Headscale's API rejects {KEY_VARIABLE}: it may have expired, or lack a scope. On Headscale's server, `causeway \
                 link` creates a new one. Otherwise set it to {NEW_KEY}, and repeat the command"
            ),
        })
    }

    fn request(&self, method: Method, path: &[&str]) -> RequestBuilder {
        let (Provider::Tailscale { base, .. } | Provider::Headscale(HeadscaleUrl { base, .. })) = &self.provider;
        self.client.request(method, web::below(base, ["api"].iter().chain(path).copied()))
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let name = format!("{}'s API", self.provider);
        let (status, headers, body) = web::send(&name, request, RESPONSE_LEN_MAX).await?;
        let body = String::from_utf8(body).with_context(|| format!("{name}: the response is not UTF-8"))?;
        Ok(Response { status, etag: headers.get(ETAG).cloned(), body })
    }

    fn success(&self, response: Response, action: &str) -> Result<Response, Failure> {
        let message = response.field("message").map(|message| format!(": {message}")).unwrap_or_default();
        let failed = format!("failed to {action} at {}: HTTP {}{message}", self.provider, response.status);
        match response.status {
            status if status.is_success() => Ok(response),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(self.rejection(&failed)),
            // That is how Headscale answers a token without the scope. A proxy's own 404 has no such message.
            StatusCode::NOT_FOUND if self.is_headscale() && message == ": not found" => Err(self.rejection(&failed)),
            StatusCode::BAD_REQUEST if message.contains("update is disabled") => Err(anyhow!(POLICY_IN_FILE).into()),
            _ => Err(Failure::Failed(anyhow!(failed))),
        }
    }
}

impl Session<'_> {
    pub(crate) async fn policy(&self) -> Result<Policy, Failure> {
        let response = self.api.send(self.request(Method::GET, &["acl"]).header(ACCEPT, HUJSON)).await?;
        let Response { etag, body, .. } = self.api.success(response, "read the policy")?;
        let missing =
            || format!("{}'s API returned the policy without an ETag, so it cannot be updated safely", self.api.provider);
        Ok(Policy { text: body, etag: etag.with_context(missing)? })
    }

    /// Returns the warnings about a policy that can be saved.
    pub(crate) async fn validate(&self, text: &str) -> Result<Vec<String>, Failure> {
        let request = self.request(Method::POST, &["acl", "validate"]).header(CONTENT_TYPE, HUJSON).body(text.to_owned());
        // An invalid policy also has status 200.
        let warnings = warnings_in(&self.api.success(self.api.send(request).await?, "validate the policy")?.body);
        Ok(warnings.map_err(|why| anyhow!("{} rejects the policy, so no new map can be saved: {why}", self.api.provider))?)
    }

    /// Replaces `old`. Returns false if the policy has changed since `old` was read.
    pub(crate) async fn replace(&self, old: &Policy, text: &str) -> Result<bool, Failure> {
        let request = self.request(Method::POST, &["acl"]).header(CONTENT_TYPE, HUJSON).header(IF_MATCH, &old.etag);
        match self.api.send(request.body(text.to_owned())).await? {
            response if response.status == StatusCode::PRECONDITION_FAILED => Ok(false),
            response => self.api.success(response, "update the policy").map(|_| true),
        }
    }

    /// The request for Headscale's machines. Its older API, the only one before 0.30, accepts no OAuth token.
    pub(super) fn machines_request(&self) -> RequestBuilder {
        match self.api.credentials {
            Credentials::ApiKey(_) => self.api.request(Method::GET, &["v1", "node"]).bearer_auth(&self.token),
            Credentials::OAuth { .. } => self.request(Method::GET, &["devices"]),
        }
    }

    fn request(&self, method: Method, path: &[&str]) -> RequestBuilder {
        let tailnet = match &self.api.provider {
            Provider::Tailscale { tailnet, .. } => tailnet,
            Provider::Headscale(_) => OWN_TAILNET,
        };
        self.api.request(method, &[&["v2", "tailnet", tailnet], path].concat()).bearer_auth(&self.token)
    }
}

impl Response {
    fn field(&self, name: &str) -> Option<String> {
        serde_json::from_str::<Value>(&self.body).ok()?.get(name)?.as_str().map(str::to_owned)
    }
}

/// The warnings in an answer of `acl/validate`, with which a policy can still be saved, or else its errors.
fn warnings_in(body: &str) -> Result<Vec<String>, String> {
    let answer: Value = serde_json::from_str(body).unwrap_or_default();
    let [errors, warnings] = ["errors", "warnings"].map(|kind| {
        let of_entry = |entry: &Value| {
            let texts = entry[kind].as_array().into_iter().flatten().filter_map(Value::as_str);
            texts.map(|text| format!("{}: {text}", entry["user"].as_str().unwrap_or("policy"))).collect::<Vec<_>>()
        };
        answer["data"].as_array().into_iter().flatten().flat_map(of_entry).collect::<Vec<_>>()
    });
    match answer["message"].as_str().unwrap_or_default() {
        message if errors.is_empty() && (message.is_empty() || !warnings.is_empty()) => Ok(warnings),
        message => Err([vec![message.to_owned()], errors].concat().join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_passes_and_an_error_names_its_cause() {
        let answer =
            |kind: &str| warnings_in(&format!(r#"{{"message": "found", "data": [{{"user": "group:a", "{kind}": ["why"]}}]}}"#));
        assert_eq!(answer("warnings"), Ok(vec!["group:a: why".to_owned()]));
        assert_eq!(answer("errors"), Err("found; group:a: why".to_owned()));
        assert_eq!((warnings_in("{}"), answer("other")), (Ok(Vec::new()), Err("found".to_owned())));
    }
}

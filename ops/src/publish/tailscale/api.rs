//! The policy file endpoints of Tailscale's API. The variables are those of Tailscale's Terraform provider.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use reqwest::header::{ACCEPT, CONTENT_TYPE, ETAG, HeaderValue, IF_MATCH};
use reqwest::{Client, Method, RequestBuilder, StatusCode, Url};
use serde_json::Value;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::web;

const BASE_URL: &str = "https://api.tailscale.com";
const HUJSON: &str = "application/hujson";
const RESPONSE_LEN_MAX: usize = 16 << 20;
/// How long an access token is reused. It lasts an hour.
const TOKEN_REUSE: Duration = Duration::from_secs(1800);

enum Credentials {
    ApiKey(String),
    OAuth { id: String, secret: String },
}

pub(crate) struct Api {
    client: Client,
    base: Url,
    tailnet: String,
    credentials: Credentials,
    /// The last OAuth token, and when it was issued.
    token: Option<(String, Instant)>,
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

impl Api {
    pub(crate) fn from_environment(timeout: Duration) -> Result<Self, Failure> {
        let variable = |name| std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        let oauth = variable("TAILSCALE_OAUTH_CLIENT_ID").zip(variable("TAILSCALE_OAUTH_CLIENT_SECRET"));
        let credentials = match (variable("TAILSCALE_API_KEY"), oauth) {
            (Some(key), None) => Credentials::ApiKey(key),
            (None, Some((id, secret))) => Credentials::OAuth { id, secret },
            _ => {
                let expected = "set either TAILSCALE_API_KEY, or TAILSCALE_OAUTH_CLIENT_ID and TAILSCALE_OAUTH_CLIENT_SECRET";
                return Err(Failure::Usage(format!("--tailscale: {expected}")));
            }
        };
        let base = web::secure_url(&variable("TAILSCALE_BASE_URL").unwrap_or(BASE_URL.to_owned()));
        let base =
            base.ok_or_else(|| Failure::Usage(format!("TAILSCALE_BASE_URL: expected an https URL, such as {BASE_URL}")))?;
        let tailnet = variable("TAILSCALE_TAILNET").unwrap_or("-".to_owned());
        Ok(Self { client: web::client(&base, None, timeout)?, base, tailnet, credentials, token: None })
    }

    pub(crate) async fn log_in(&mut self) -> Result<Session<'_>, Failure> {
        let token = match (&self.credentials, &self.token) {
            (Credentials::ApiKey(key), _) => key.clone(),
            (_, Some((token, issued))) if issued.elapsed() < TOKEN_REUSE => token.clone(),
            (Credentials::OAuth { id, secret }, _) => {
                let form = [("grant_type", "client_credentials"), ("client_id", id), ("client_secret", secret)];
                let response = send(self.request(Method::POST, &["oauth", "token"]).form(&form)).await?.success("log in")?;
                let token = response.field("access_token").context("Tailscale's API returned no access token")?;
                self.token = Some((token.clone(), Instant::now()));
                token
            }
        };
        Ok(Session { api: self, token })
    }

    /// Makes the next login ask for a new token.
    pub(crate) fn log_out(&mut self) {
        self.token = None;
    }

    fn request(&self, method: Method, path: &[&str]) -> RequestBuilder {
        self.client.request(method, web::below(&self.base, ["api", "v2"].iter().chain(path).copied()))
    }
}

impl Session<'_> {
    pub(crate) async fn policy(&self) -> Result<Policy, Failure> {
        let response = send(self.request(Method::GET, &[]).header(ACCEPT, HUJSON)).await?.success("read the policy")?;
        let etag =
            response.etag.context("Tailscale's API returned the policy without an ETag, so it cannot be updated safely")?;
        Ok(Policy { text: response.body, etag })
    }

    pub(crate) async fn validate(&self, text: &str) -> Result<(), Failure> {
        let request = self.request(Method::POST, &["validate"]).header(CONTENT_TYPE, HUJSON).body(text.to_owned());
        // An invalid policy also has status 200.
        let warnings = warnings_in(&send(request).await?.success("validate the policy")?.body);
        let warnings = warnings.map_err(|why| anyhow!("Tailscale rejects the new policy: {why}"))?;
        warnings.iter().for_each(|warning| note(&format!("warning from Tailscale: {warning}")));
        Ok(())
    }

    /// Replaces `old`. Returns false if the policy has changed since `old` was read.
    pub(crate) async fn replace(&self, old: &Policy, text: &str) -> Result<bool, Failure> {
        let request = self.request(Method::POST, &[]).header(CONTENT_TYPE, HUJSON).header(IF_MATCH, &old.etag);
        match send(request.body(text.to_owned())).await? {
            response if response.status == StatusCode::PRECONDITION_FAILED => Ok(false),
            response => response.success("update the policy").map(|_| true),
        }
    }

    fn request(&self, method: Method, below_acl: &[&str]) -> RequestBuilder {
        self.api.request(method, &[&["tailnet", &self.api.tailnet, "acl"], below_acl].concat()).bearer_auth(&self.token)
    }
}

impl Response {
    fn field(&self, name: &str) -> Option<String> {
        serde_json::from_str::<Value>(&self.body).ok()?.get(name)?.as_str().map(str::to_owned)
    }

    fn success(self, action: &str) -> Result<Self, Failure> {
        let message = self.field("message").map(|message| format!(": {message}")).unwrap_or_default();
        let failed = format!("failed to {action} at Tailscale: HTTP {}{message}", self.status);
        match self.status {
            status if status.is_success() => Ok(self),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Failure::Usage(format!(
                "{failed}. Check the credentials; an OAuth client needs the scopes policy_file, devices:core:read and \
                 devices:posture_attributes"
            ))),
            _ => Err(Failure::Failed(anyhow!(failed))),
        }
    }
}

async fn send(request: RequestBuilder) -> Result<Response, Failure> {
    let (status, headers, body) = web::send("Tailscale's API", request, RESPONSE_LEN_MAX).await?;
    let body = String::from_utf8(body).context("Tailscale's API: the response is not UTF-8")?;
    Ok(Response { status, etag: headers.get(ETAG).cloned(), body })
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

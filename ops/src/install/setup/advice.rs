//! Adds advice about Headscale's URL and Let's Encrypt's rate limits to the error of a failed setup.

use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::text::abridged;
use reqwest::header::LOCATION;
use url::Url;

use crate::base::failure::Failure;
use crate::base::{text, web};
use crate::install::config::{Config, key};

const REDIRECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Adds the admission URL to `failure`, with its redirect target if it has one. The node omits this URL from its own messages.
pub(super) async fn with_verify_url(failure: Failure, url: &Url) -> Failure {
    let advice = match redirect_of(url).await {
        Some(target) => format!(
            "which redirects to {}. The relay follows no redirect: give Headscale's final URL, or exempt /verify in its proxy",
            without_secrets(&target)
        ),
        None => "which must reach Headscale: check the URL, and that any proxy passes /verify".to_owned(),
    };
    anyhow!("{failure}\n--headscale: the relay asks {}, {advice}.", without_secrets(url)).into()
}

async fn redirect_of(url: &Url) -> Option<Url> {
    let response = web::client(url, None, REDIRECT_TIMEOUT).ok()?.post(url.clone()).body("{}").send().await.ok()?;
    if !response.status().is_redirection() {
        return None;
    }
    url.join(response.headers().get(LOCATION)?.to_str().ok()?).ok()
}

fn without_secrets(url: &Url) -> String {
    abridged(&web::without_secrets(url))
}

/// A line to append to a failure. Empty unless the configuration in `file` orders a certificate.
pub(super) fn on_acme_retries(file: &Path) -> String {
    let config: Config = text::read(file).unwrap_or_default().parse().unwrap_or_default();
    let Some(challenge) = config.get(key::TLS_ACME_CHALLENGE) else { return String::new() };
    let port = if challenge == "http-01" { 80 } else { 443 };
    format!(
        "\nIf the certificate was not issued, first check the DNS record and open {port}/tcp: Let's Encrypt limits a name to five \
         failed validations an hour, and one run can use two."
    )
}

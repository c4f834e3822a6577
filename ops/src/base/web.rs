//! HTTP to the APIs of control planes, which get credentials.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use causeway_client::Trust;
use causeway_proto::text::with_causes;
use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{Client, RequestBuilder, StatusCode, Url, redirect};

use super::failure::Failure;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// As in Go.
const FETCH_REQUESTS_MAX: usize = 10;

/// Parses the URL of an API. Plain HTTP is accepted only on this machine.
pub(crate) fn secure_url(text: &str) -> Option<Url> {
    Url::parse(text)
        .ok()
        .filter(|url| url.scheme() == "https" || url.scheme() == "http" && url.host_str().is_some_and(is_loopback))
}

/// `base` with `path` appended.
pub(crate) fn below<'a>(base: &Url, path: impl IntoIterator<Item = &'a str>) -> Url {
    let mut url = base.clone();
    // Every http or https URL has path segments.
    if let Ok(mut segments) = url.path_segments_mut() {
        segments.pop_if_empty().extend(path);
    }
    url
}

/// A client for the API at `base` that follows no redirect. Without `trust`, it uses the system's roots.
pub(crate) fn client(base: &Url, trust: Option<Trust>, timeout: Duration) -> Result<Client, Failure> {
    build_client(base.host_str().is_some_and(is_loopback), trust, timeout)
}

/// As [`client`], but it never uses a proxy.
pub(crate) fn direct_client(timeout: Duration) -> Result<Client, Failure> {
    build_client(true, None, timeout)
}

fn build_client(is_direct: bool, trust: Option<Trust>, timeout: Duration) -> Result<Client, Failure> {
    let trust = trust.map_or_else(Trust::system, Ok).context("failed to load the system's root certificates")?;
    let mut client = Client::builder().tls_backend_preconfigured(rustls::ClientConfig::clone(&trust.client_config()));
    if is_direct {
        client = client.no_proxy();
    }
    let client = client.redirect(redirect::Policy::none()).timeout(timeout).user_agent(format!("causeway/{}", crate::VERSION));
    Ok(client.build().context("failed to create an HTTP client")?)
}

/// Sends a request to the API called `api`, and reads at most `len_max` bytes of its response.
pub(crate) async fn send(
    api: &str,
    request: RequestBuilder,
    len_max: usize,
) -> Result<(StatusCode, HeaderMap, Vec<u8>), Failure> {
    let unreachable = |error: reqwest::Error| Failure::Unreachable(format!("{api}: {}", with_causes(&error)));
    let mut response = request.send().await.map_err(unreachable)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
        body.extend_from_slice(&chunk);
        if body.len() > len_max {
            return Err(Failure::Failed(anyhow!("{api}: the response exceeds {len_max} bytes")));
        }
    }
    Ok((response.status(), std::mem::take(response.headers_mut()), body))
}

/// Fetches a document as Headscale would: without credentials, and following redirects.
pub(crate) async fn fetch(mut url: Url, len_max: usize) -> anyhow::Result<Vec<u8>> {
    for _ in 0..FETCH_REQUESTS_MAX {
        let request = client(&url, None, FETCH_TIMEOUT)?.get(url.clone());
        let (status, headers, body) = match send("", request, len_max).await {
            Ok(response) => response,
            // The error would quote the whole URL.
            Err(Failure::Unreachable(_)) => bail!("it is unreachable"),
            Err(_) => bail!("its response exceeds {len_max} bytes"),
        };
        match headers.get(LOCATION) {
            Some(location) if status.is_redirection() => url = url.join(location.to_str()?)?,
            _ if status.is_success() => return Ok(body),
            _ => bail!("it answers with HTTP status {status}"),
        }
    }
    bail!("it redirects too often")
}

/// The origin and the path. The other parts may hold a secret.
pub(crate) fn without_secrets(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

/// Whether the host of a URL, or of a `Host` header, is this machine.
pub(crate) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

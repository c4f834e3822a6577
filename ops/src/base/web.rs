//! An HTTP client for the APIs of control servers, to which it sends credentials.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use causeway_client::Trust;
use causeway_dial::{resolve, shortcut};
use causeway_proto::text::with_causes;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{Client, ClientBuilder, RequestBuilder, StatusCode, Url, redirect};

use super::failure::Failure;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on redirects, as in Go's HTTP client.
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
    let host = base.host_str().unwrap_or_default();
    match base.port_or_known_default().and_then(|port| Some(Shortcut { direct: shortcut::to(host, port)?, public_port: port })) {
        Some(shortcut) => build_client(Client::builder().no_proxy(), Some(shortcut), trust, timeout),
        None if is_loopback(host) => build_client(Client::builder().no_proxy(), None, trust, timeout),
        None => build_client(Client::builder(), None, trust, timeout),
    }
}

/// A container's direct address (from `CAUSEWAY_CONNECT_TO`). It is tried before its public addresses, which may not work from
/// another container on the same server.
#[derive(Clone, Copy)]
struct Shortcut {
    direct: (&'static str, u16),
    public_port: u16,
}

struct Resolver(Option<Shortcut>);

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let shortcut = self.0;
        Box::pin(async move {
            let Some(Shortcut { direct: (host, port), public_port }) = shortcut else {
                return Ok(Box::new(resolve(name.as_str(), 0).await?.into_iter()) as Addrs);
            };
            let addresses: Addrs = match tokio::join!(resolve(host, port), resolve(name.as_str(), public_port)) {
                (Ok(direct), public) => Box::new(direct.into_iter().chain(public.into_iter().flatten())),
                (Err(_), public) => Box::new(public?.into_iter()),
            };
            Ok(addresses)
        })
    }
}

/// As [`client`], but it never uses a proxy.
pub(crate) fn direct_client(timeout: Duration) -> Result<Client, Failure> {
    build_client(Client::builder().no_proxy(), None, None, timeout)
}

fn build_client(
    builder: ClientBuilder,
    shortcut: Option<Shortcut>,
    trust: Option<Trust>,
    timeout: Duration,
) -> Result<Client, Failure> {
    let trust = trust.map_or_else(Trust::system, Ok).context("failed to load the system's root certificates")?;
    let client =
        builder.dns_resolver(Resolver(shortcut)).tls_backend_preconfigured(rustls::ClientConfig::clone(&trust.client_config()));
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
            // Replace the original error, because it quotes the whole URL, which may contain a secret.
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

/// Formats a URL's scheme, host, port and path. The other parts are omitted, because they may contain a secret.
pub(crate) fn without_secrets(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

/// Whether the host of a URL, or of a `Host` header, is this machine.
pub(crate) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

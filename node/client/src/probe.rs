//! The steps of a connection one by one, for `causeway doctor`. They use the proxy and the trust of a [`ClientBuilder`].

use std::path::Path;

use causeway_proto::key::NodePrivate;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use zeroize::Zeroizing;

use crate::error::{ConfigError, ConnectError, MapError};
use crate::transport::secure;
use crate::{ClientBuilder, Endpoint, derpmap, private_file};

/// What a `CertName` that pins a certificate starts with.
pub const PIN_PREFIX: &str = crate::tls::PIN_PREFIX;

/// The proxy through which `client` reaches `endpoint`, as `HOST:PORT`.
#[must_use]
pub fn proxy_for<'a>(client: &'a ClientBuilder, endpoint: &Endpoint) -> Option<&'a str> {
    client.login.route.proxy_for(endpoint).map(|proxy| proxy.endpoint().name.as_str())
}

/// Opens a TLS connection, and returns it with the server's certificate. The caller sets the time limit.
///
/// # Errors
///
/// Returns a [`ConnectError`] if the connection or the handshake fails.
pub async fn open(
    client: &ClientBuilder,
    endpoint: &Endpoint,
) -> Result<(impl AsyncRead + AsyncWrite + Unpin + use<>, Option<CertificateDer<'static>>), ConnectError> {
    let route = &client.login.route;
    let stream = secure(route.reach(endpoint).await?.socket, endpoint, route.trust.as_ref()).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
    Ok((stream, certificate))
}

/// Requests `path`, and returns the status and the body. `url` names the request in errors.
///
/// # Errors
///
/// Returns a [`MapError`] if there is no complete response.
pub async fn get(client: &ClientBuilder, endpoint: &Endpoint, path: &str, url: &str) -> Result<(u16, Vec<u8>), MapError> {
    derpmap::get_by(&client.login.route, endpoint, path, url).await
}

/// Reads a client key from a private file, which is created if it does not exist.
///
/// # Errors
///
/// Returns [`ConfigError::KeyFile`] if the file is invalid, or cannot be read or created.
pub fn load_or_make_key(path: &Path) -> Result<NodePrivate, ConfigError> {
    let text = private_file::load_or_make(path, || Zeroizing::new(NodePrivate::generate().expose_text() + "\n"))?;
    let invalid = |_| ConfigError::KeyFile { path: path.to_owned(), why: "expected `privkey:` and 64 hex digits".to_owned() };
    text.trim_start_matches('\u{feff}').trim().parse().map_err(invalid)
}

/// The `Host` header of a request to `endpoint`.
#[must_use]
pub fn host_header(endpoint: &Endpoint) -> String {
    endpoint.host_header()
}

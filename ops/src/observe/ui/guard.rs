//! Keeps other local users, and other sites in the operator's browser, out of the console.

use std::sync::Arc;

use anyhow::Context;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use data_encoding::{BASE64, HEXLOWER};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::api::ApiError;
use super::assets;
use crate::base::web;

/// The secret that authorises API requests. Each run of the console generates a new one.
#[derive(Clone)]
pub(super) struct Token(Arc<str>);

impl Token {
    pub(super) fn generate() -> Self {
        Self(HEXLOWER.encode(&rand::random::<[u8; 16]>()).into())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Rejects requests without the token. It is sent in a header rather than a cookie, because browsers send cookies to every port
/// of a host.
pub(super) async fn require_token(State(token): State<Token>, request: Request, next: Next) -> Response {
    let given = request.headers().get(header::AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    if given.is_some_and(|given| given.ct_eq(token.0.as_bytes()).into()) {
        return next.run(request).await;
    }
    let error = ApiError::new(StatusCode::UNAUTHORIZED, "missing or wrong token: open the URL that `causeway ui` printed");
    ([(header::WWW_AUTHENTICATE, "Bearer")], error).into_response()
}

/// Defeats DNS rebinding. Any port is accepted, because `ssh -L` may forward from another one.
pub(super) async fn require_loopback_host(request: Request, next: Next) -> Response {
    if request.headers().get(header::HOST).is_some_and(|host| is_loopback(host.as_bytes())) {
        return next.run(request).await;
    }
    (StatusCode::FORBIDDEN, "invalid Host header: expected localhost, 127.0.0.1 or [::1]\n").into_response()
}

fn is_loopback(host: &[u8]) -> bool {
    Authority::try_from(host).is_ok_and(|authority| web::is_loopback(authority.host()))
}

/// The headers of every response.
pub(super) fn security_headers() -> anyhow::Result<HeaderMap> {
    let import_map = BASE64.encode(&Sha256::digest(assets::import_map().context("the console's page has no import map")?));
    let policy = format!(
        "default-src 'none'; script-src 'self' 'sha256-{import_map}'; style-src 'self'; img-src 'self'; font-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    );
    let fixed = [
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        ("x-content-type-options", "nosniff"),
    ];
    let fixed = fixed.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
    Ok(fixed.into_iter().chain([(header::CONTENT_SECURITY_POLICY, policy.try_into()?)]).collect())
}

pub(super) async fn add_headers(State(headers): State<HeaderMap>, request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    response.headers_mut().extend(headers);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_hosts_are_accepted_on_any_port() {
        for host in ["localhost", "LOCALHOST:9000", "127.0.0.1:1", "127.8.9.1", "[::1]:8080"] {
            assert!(is_loopback(host.as_bytes()), "{host}");
        }
        for host in ["", "example.com", "localhost.example.com", "127.0.0.1.example.com:80", "localhost@example.com", "0.0.0.0"] {
            assert!(!is_loopback(host.as_bytes()), "{host}");
        }
    }
}

//! Checks a DERP server's certificate, the HTTP upgrade through any reverse proxy, and the server's clock.

use std::io;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use causeway_proto::checks::Code;
use causeway_proto::derp::upgrade::{ResponseHead, UpgradeRequest};
use humantime::{format_duration, format_rfc3339_seconds};
use rustls::CertificateError;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use super::addresses::{self, within_time};
use super::{Check, STEP_TIMEOUT, Step, proxy_for};
use crate::tls::{PIN_PREFIX, server_name};
use crate::transport::secure;
use crate::{ClientBuilder, ConfigError, ConnectError, Endpoint, Phase, Trust, http};

/// The largest clock difference that passes. It allows for the `Date` header's resolution of one second, and for the response
/// time.
const SKEW_MAX: Duration = Duration::from_secs(10);

/// A certificate is overdue once it has less than this left, and less than a sixth of its life. ACME renews with a third left.
const VALIDITY_LEFT_MIN: Duration = Duration::from_secs(14 * 24 * 3600);

pub(super) struct Certificate {
    issuer: String,
    valid: Range<SystemTime>,
}

impl Certificate {
    fn parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let time = |time: ASN1Time| UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0));
        Some(Self {
            issuer: parsed.issuer().to_string(),
            valid: time(parsed.validity().not_before)..time(parsed.validity().not_after),
        })
    }

    fn is_overdue(&self) -> bool {
        let [left, life] =
            [SystemTime::now(), self.valid.start].map(|from| self.valid.end.duration_since(from).unwrap_or_default());
        left < VALIDITY_LEFT_MIN.min(life / 6)
    }

    fn text(&self) -> String {
        let [from, until] = [self.valid.start, self.valid.end].map(format_rfc3339_seconds);
        format!("valid from {from:.10} until {until}, issued by {}", self.issuer, from = from.to_string())
    }
}

/// Checks the certificate, the upgrade and the clock. The server sees a connection that closes before its login.
pub async fn check_https(client: &ClientBuilder, endpoint: &Endpoint) -> Vec<Check> {
    let opened = open(client, endpoint).await;
    let mut checks = Vec::new();
    if let Some(proxy) = proxy_for(client, endpoint) {
        match &opened {
            Err(error) if !is_handshake(error) => return vec![Step::Port.found(Code::HttpsProxyFailed, error)],
            _ => checks.push(Step::Port.ok(format_args!("through the proxy {proxy}"))),
        }
    }
    match opened {
        Err(error) => checks.push(explain(client, endpoint, &error).await),
        Ok((stream, certificate)) => {
            checks.push(check_validity(certificate, endpoint));
            checks.push(check_upgrade(stream, endpoint).await);
            checks.push(check_clock(visit(client, endpoint).await.and_then(|(_, date)| date)));
        }
    }
    checks
}

/// Checks the port and the certificate with one complete request.
///
/// The certificate is verified after the handshake, so that the server does not count a failure as a real client rejecting its
/// certificate.
pub async fn check_certificate(client: &ClientBuilder, endpoint: &Endpoint) -> Check {
    let (lenient, unverified) = without_verification(client, endpoint);
    let checked = async {
        let (stream, certificate) = open(&lenient, &unverified).await?;
        let verified = verify(client, endpoint, stream.get_ref().1.peer_certificates().unwrap_or_default());
        drop(request_probe(stream, endpoint).await);
        verified.map(|()| check_validity(certificate, endpoint))
    };
    match checked.await {
        Ok(check) => check,
        Err(error) => explain(client, endpoint, &error).await,
    }
}

/// The server's certificate, unverified, if it completes a handshake.
#[doc(hidden)]
pub async fn presented_certificate(client: &ClientBuilder, endpoint: &Endpoint) -> Option<CertificateDer<'static>> {
    let (lenient, unverified) = without_verification(client, endpoint);
    let (stream, _) = open(&lenient, &unverified).await.ok()?;
    let certificate = stream.get_ref().1.peer_certificates()?.first()?.clone().into_owned();
    drop(request_probe(stream, endpoint).await);
    Some(certificate)
}

/// The same client and server, with any certificate accepted.
#[must_use]
pub fn without_verification(client: &ClientBuilder, endpoint: &Endpoint) -> (ClientBuilder, Endpoint) {
    let mut client = client.clone();
    client.login.route.trust = Trust::insecure_for_tests().ok();
    (client, Endpoint { cert_name: String::new(), ..endpoint.clone() })
}

/// Whether clients verify the server's certificate against their root certificates.
#[must_use]
pub fn needs_trusted_ca(endpoint: &Endpoint) -> bool {
    !endpoint.insecure_for_tests && !endpoint.cert_name.starts_with(PIN_PREFIX)
}

/// Verifies `chain` after the handshake, with the result that `client` would have got during it.
fn verify(client: &ClientBuilder, endpoint: &Endpoint, chain: &[CertificateDer<'_>]) -> Result<(), ConnectError> {
    let trust = match &client.login.route.trust {
        // A pinned certificate is checked against its hash whatever the trust, so no roots are needed.
        _ if !needs_trusted_ca(endpoint) => Trust::insecure_for_tests()?,
        Some(trust) => trust.clone(),
        None => Trust::system()?,
    };
    let (verifier, name) = (trust.verifier_for(&endpoint.name, &endpoint.cert_name)?, server_name(&endpoint.host_name)?);
    let leaf = chain.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    let chain = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented);
    let verified = chain.and_then(|(leaf, rest)| verifier.verify_server_cert(leaf, rest, &name, &[], UnixTime::now()));
    // The verifier stops at an unknown CA, before it checks the name. Report a wrong name in preference: other clients may trust
    // that CA, but none accepts a wrong name.
    let expected = if endpoint.cert_name.is_empty() { Ok(name) } else { server_name(&endpoint.cert_name) };
    let verified = verified.map_err(|error| match (leaf, expected) {
        (Some(leaf), Ok(name)) if needs_trusted_ca(endpoint) => verify_server_name(&leaf, &name).err().unwrap_or(error),
        _ => error,
    });
    verified
        .map(drop)
        .map_err(|error| ConnectError::Tls { server_name: endpoint.host_name.clone(), source: io::Error::other(error) })
}

fn check_validity(certificate: Option<Certificate>, endpoint: &Endpoint) -> Check {
    match certificate {
        _ if endpoint.insecure_for_tests => Step::Certificate.skipped("the map turns verification off"),
        Some(certificate) if certificate.is_overdue() => Step::Certificate.found(Code::CertificateExpiring, certificate.text()),
        certificate => Step::Certificate.ok(certificate.as_ref().map(Certificate::text).unwrap_or_default()),
    }
}

pub(super) async fn open(
    client: &ClientBuilder,
    endpoint: &Endpoint,
) -> Result<(TlsStream<impl AsyncRead + AsyncWrite + Unpin + use<>>, Option<Certificate>), ConnectError> {
    let late = ConnectError::Timeout { limit: STEP_TIMEOUT, phase: Phase::Tls };
    let route = &client.login.route;
    let connect = async { secure(route.reach(endpoint).await?.socket, endpoint, route.trust.as_ref()).await };
    let stream = timeout(STEP_TIMEOUT, connect).await.unwrap_or(Err(late))?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).and_then(|der| Certificate::parse(der));
    Ok((stream, certificate))
}

/// Fetches the server's certificate and its time. This needs a separate connection, because the response to an upgrade has no
/// `Date` header.
async fn visit(client: &ClientBuilder, endpoint: &Endpoint) -> Option<(Option<Certificate>, Option<SystemTime>)> {
    let (stream, certificate) = open(client, endpoint).await.ok()?;
    let response = request_probe(stream, endpoint).await.ok();
    Some((certificate, response.and_then(|response| httpdate::parse_http_date(response.header("Date")?).ok())))
}

async fn request_probe(stream: impl AsyncRead + AsyncWrite + Unpin, endpoint: &Endpoint) -> io::Result<ResponseHead> {
    let request = format!("GET /derp/probe HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", endpoint.host_header());
    exchange(stream, request.as_bytes()).await
}

pub(super) async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &[u8]) -> io::Result<ResponseHead> {
    Ok(within_time(http::exchange(&mut stream, request)).await?.0)
}

/// Looks at a rejected certificate without verifying it, to describe it, and to tell its expiry from a wrong clock.
async fn explain(client: &ClientBuilder, endpoint: &Endpoint, error: &ConnectError) -> Check {
    let code = classify(error, endpoint);
    let (lenient, unverified) = without_verification(client, endpoint);
    let is_described = matches!(code, Code::CertificateExpired | Code::CertificateUntrusted | Code::CertificateNotPinned);
    let visited = if is_described { visit(&lenient, &unverified).await } else { None };
    match visited {
        Some((Some(certificate), Some(date))) if code == Code::CertificateExpired && certificate.valid.contains(&date) => {
            Step::Certificate.found(Code::ClockWrong, skew(date).1)
        }
        Some((Some(certificate), _)) => Step::Certificate.found(code, certificate.text()),
        _ => Step::Certificate.found(code, error),
    }
}

const fn is_handshake(error: &ConnectError) -> bool {
    matches!(error, ConnectError::Tls { .. } | ConnectError::Config(_))
}

/// Why a connection failed before its first request.
#[must_use]
pub fn classify(error: &ConnectError, endpoint: &Endpoint) -> Code {
    use CertificateError::{Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet, NotValidYetContext};
    match error {
        ConnectError::Resolve { .. } => Code::DnsNoAddress,
        ConnectError::Dial { source, .. } => addresses::classify(source),
        ConnectError::DialTimeout { .. } | ConnectError::Timeout { phase: Phase::Dial, .. } => Code::PortUnreachable,
        ConnectError::Proxy { .. } => Code::HttpsProxyFailed,
        ConnectError::PlainNotLoopback(_) => Code::MapUnavailable,
        ConnectError::Config(ConfigError::NoSystemRoots(_)) => Code::CertificateUntrusted,
        ConnectError::Tls { source, .. } => match source.get_ref().and_then(|source| source.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(error)) => match error {
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => Code::CertificateExpired,
                NotValidForName | NotValidForNameContext { .. } => Code::CertificateWrongName,
                _ if endpoint.cert_name.starts_with(PIN_PREFIX) => Code::CertificateNotPinned,
                _ => Code::CertificateUntrusted,
            },
            _ => Code::TlsFailed,
        },
        _ => Code::TlsFailed,
    }
}

async fn check_upgrade(stream: impl AsyncRead + AsyncWrite + Unpin, endpoint: &Endpoint) -> Check {
    let request = UpgradeRequest { host: &endpoint.host_header(), fast_start: false, ideal_node: None }.to_bytes();
    let response = match exchange(stream, &request.unwrap_or_default()).await {
        Ok(response) => response,
        Err(error) => return Step::Proxy.found(Code::NotDerp, format_args!("no HTTP response: {error}")),
    };
    let code = match response.status {
        101 => return Step::Proxy.ok("the upgrade to DERP passes"),
        426 => Code::UpgradeDropped,
        300..400 => Code::Redirected,
        500.. => Code::ServerUnavailable,
        _ => Code::NotDerp,
    };
    let header = |name: &str, label: &str| response.header(name).map(|value| format!(" {label} {value}")).unwrap_or_default();
    Step::Proxy
        .found(code, format_args!("HTTP status {}{}{}", response.status, header("Server", "from"), header("Location", "to")))
}

fn check_clock(date: Option<SystemTime>) -> Check {
    match date.map(skew) {
        None => Step::Clock.skipped("the server sends no date"),
        Some((skew, text)) if skew > SKEW_MAX => Step::Clock.found(Code::ClockSkew, text),
        Some(_) => Step::Clock.ok(format_args!("within {SKEW_MAX:?} of this machine's")),
    }
}

/// How far the server's `date` is from now, and that as text.
fn skew(date: SystemTime) -> (Duration, String) {
    let (skew, side) =
        date.duration_since(SystemTime::now()).map_or_else(|past| (past.duration(), "behind"), |skew| (skew, "ahead of"));
    (skew, format!("the server is {} {side} this machine", format_duration(Duration::from_secs(skew.as_secs()))))
}

//! Connects to the OpenTelemetry collector at `otlp.endpoint`, with headers and TLS settings from the standard
//! `OTEL_EXPORTER_OTLP_*` environment variables.

use std::ffi::OsString;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::Trust;
use causeway_proto::text;
use causeway_secret_file::input;
use http::HeaderMap;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig, WithTonicConfig};
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tonic::transport::Endpoint;
use zeroize::Zeroizing;

use super::config::Otlp;
use super::headers;
use crate::base::config::Problem;
use crate::base::http_client::{Connector, Transport};

/// How long one export may take.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Collector {
    endpoint: Endpoint,
    headers: HeaderMap,
    tls: Option<Arc<ClientConfig>>,
}

impl Collector {
    /// Reads the environment variables, and the files that they name.
    pub(crate) fn load(otlp: &Otlp) -> Result<Self, Problem> {
        let endpoint = Endpoint::from_shared(otlp.endpoint.clone())
            .map_err(|_| Problem::new("otlp.endpoint", "invalid URL: expected one such as https://otlp.example.com:4317"))?
            .timeout(EXPORT_TIMEOUT)
            .connect_timeout(EXPORT_TIMEOUT);
        Ok(Self { endpoint, headers: read_headers()?, tls: otlp.is_https().then(read_tls).transpose()?.map(Arc::new) })
    }

    /// Builds the span exporter, which connects at its first export. Must be called within a Tokio runtime.
    pub(super) fn exporter(self) -> Result<SpanExporter, ExporterBuildError> {
        let Self { endpoint, headers, tls } = self;
        let channel = endpoint.connect_with_connector_lazy(Connector::new(Transport::Tcp(tls)));
        // `opentelemetry-otlp` reads the same headers from the environment, but does not mark them as sensitive. Overwrite them
        // with our copies, which are marked, so that their values are never printed.
        let set_headers = move |mut request: tonic::Request<()>| {
            request.metadata_mut().as_mut().extend(headers.clone());
            Ok(request)
        };
        SpanExporter::builder()
            .with_tonic()
            .with_channel(channel)
            .with_interceptor(set_headers)
            .with_timeout(EXPORT_TIMEOUT)
            .build()
    }
}

/// Warnings about `OTEL_EXPORTER_OTLP_*` variables that are set but ignored.
pub(crate) fn warnings(otlp: Option<&Otlp>) -> Vec<Problem> {
    let mut warnings = Vec::new();
    if let Some(endpoint) = Variable::find("ENDPOINT")
        && otlp.is_none_or(|otlp| endpoint.value != *otlp.endpoint)
    {
        warnings.push(endpoint.problem("is ignored: only otlp.endpoint turns tracing on and selects the collector"));
    }
    let Some(otlp) = otlp else { return warnings };
    if let Some(protocol) = Variable::find("PROTOCOL")
        && protocol.value != "grpc"
    {
        warnings.push(protocol.problem("is ignored: traces are always sent over gRPC"));
    }
    if !otlp.is_https() {
        for file in ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"].into_iter().filter_map(Variable::find) {
            warnings.push(file.problem("is ignored: traces are not encrypted unless otlp.endpoint starts with https://"));
        }
    }
    warnings
}

struct Variable {
    name: String,
    value: OsString,
}

impl Variable {
    /// Reads `OTEL_EXPORTER_OTLP_TRACES_{suffix}`, or else `OTEL_EXPORTER_OTLP_{suffix}`. An empty variable counts as unset.
    fn find(suffix: &str) -> Option<Self> {
        for name in [format!("OTEL_EXPORTER_OTLP_TRACES_{suffix}"), format!("OTEL_EXPORTER_OTLP_{suffix}")] {
            let value = std::env::var_os(&name).unwrap_or_default();
            if !value.is_empty() {
                return Some(Self { name, value });
            }
        }
        None
    }

    fn problem(&self, message: impl Display) -> Problem {
        Problem::new(&self.name, message.to_string())
    }

    /// A problem with a file's contents. The file has been read, so its name is not a secret and
    /// can be shown.
    fn expected(&self, content: &str) -> Problem {
        self.problem(format!("{}: expected {content}", self.value.display()))
    }

    /// Reads the file that the variable names. The error omits the value, which may be a key that
    /// was given in place of a path.
    fn read_file(&self) -> Result<Vec<u8>, Problem> {
        input::read(&self.value, input::BUNDLE)
            .map_err(|error| self.problem(format!("failed to read the file: {error}; expected the path of a PEM file")))
    }
}

fn read_headers() -> Result<HeaderMap, Problem> {
    let Some(list) = Variable::find("HEADERS") else { return Ok(HeaderMap::new()) };
    headers::parse(list.value.as_encoded_bytes()).map_err(|error| list.problem(error))
}

fn read_tls() -> Result<ClientConfig, Problem> {
    let trust = match Variable::find("CERTIFICATE") {
        Some(ca) => Trust::ca_pem(Path::new(&ca.value), ca.read_file()?).map_err(|_| ca.expected("PEM certificates"))?,
        None => Trust::system().map_err(|_| {
            let remedy = "install ca-certificates, or set OTEL_EXPORTER_OTLP_CERTIFICATE to a CA file";
            Problem::new("otlp.endpoint", format!("this system has no root certificates: {remedy}"))
        })?,
    };
    let mut config = Arc::unwrap_or_clone(trust.client_config());
    config.alpn_protocols = vec![b"h2".to_vec()];
    match (Variable::find("CLIENT_CERTIFICATE"), Variable::find("CLIENT_KEY")) {
        (Some(certificate), Some(key)) => {
            let identity = read_identity(&certificate, &key, config.crypto_provider())?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        }
        (Some(certificate), None) => return Err(certificate.problem("also requires OTEL_EXPORTER_OTLP_CLIENT_KEY")),
        (None, Some(key)) => return Err(key.problem("also requires OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE")),
        (None, None) => {}
    }
    Ok(config)
}

fn read_identity(certificate: &Variable, key: &Variable, provider: &CryptoProvider) -> Result<CertifiedKey, Problem> {
    let chain_pem = text::pem(certificate.read_file()?);
    let chain = CertificateDer::pem_slice_iter(&chain_pem).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if chain.is_empty() {
        return Err(certificate.expected("PEM certificates"));
    }
    let key_pem = Zeroizing::new(text::pem(key.read_file()?));
    let key_der = PrivateKeyDer::from_pem_slice(&key_pem).map_err(|_| key.expected("an unencrypted PEM private key"))?;
    let supported = "a key for RSA with 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519";
    let signer = provider.key_provider.load_private_key(key_der).map_err(|_| key.expected(supported))?;
    let identity = CertifiedKey::new(chain, signer);
    match identity.keys_match() {
        Ok(()) => Ok(identity),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err(certificate.expected(&format!("the first certificate to match {}", key.name)))
        }
        Err(_) => Err(certificate.expected("a valid X.509 version 3 certificate")),
    }
}

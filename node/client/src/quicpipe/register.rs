//! Registers at a relay with one HTTP/3 request, from the socket that will receive the peer's
//! packets.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use causeway_proto::quicpipe::registration::{PATH, REQUEST_LEN_MAX, Registered, Registration};
use causeway_proto::text::{self, printable};
use causeway_secret_file::input;
use http::header::{ACCEPT, AUTHORIZATION};
use http::{Method, Request, StatusCode};
use quinn::crypto::rustls::{NoInitialCipherSuite, QuicClientConfig};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::error::ConfigError;
use crate::tls::Trust;

/// Timeout for registering.
const DEADLINE: Duration = Duration::from_secs(5);

/// Timeout for unregistering.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(1);

/// Registration at a relay failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegisterError {
    /// The peer's configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The relay's name could not be resolved, or the local socket failed.
    #[error("relay {relay}: {source}")]
    Socket {
        /// The relay's name or address, as configured.
        relay: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The relay did not respond correctly, or its certificate is not trusted.
    #[error("relay at {relay}: {why}")]
    Unreachable {
        /// The relay's address.
        relay: SocketAddr,
        /// A description of the failure.
        why: String,
    },
    /// The relay rejected the registration.
    #[error("the relay at {relay} rejected the registration ({status}): {why}")]
    Refused {
        /// The relay's address.
        relay: SocketAddr,
        /// The HTTP status of the response.
        status: u16,
        /// The reason that the relay gave.
        why: String,
    },
}

/// Loads a certificate chain and its key from two PEM files.
pub(super) fn certified(certificate: &Path, key: &Path) -> Result<CertifiedKey, ConfigError> {
    let wrong = |path: &Path, why: String| ConfigError::KeyFile { path: path.to_owned(), why };
    let read = |path: &Path| input::read(path, input::SMALL).map(text::pem).map_err(|error| wrong(path, error.to_string()));
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(certificate)?).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| wrong(certificate, "no PEM certificate found".to_owned()))?;
    let pem = Zeroizing::new(read(key)?);
    let private = PrivateKeyDer::from_pem_slice(&pem);
    let private = private.map_err(|_| wrong(key, "no unencrypted PEM private key found".to_owned()))?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    CertifiedKey::from_der(chain, private, &provider)
        .map_err(|error| wrong(key, format!("{error}: expected the key of the certificate in {}", certificate.display())))
}

/// Sends a peer's registration requests.
#[derive(Clone, Debug)]
pub(super) struct Registrar {
    /// The QUIC endpoint for connections to relays.
    pub(super) endpoint: quinn::Endpoint,
    config: quinn::ClientConfig,
    token: Option<String>,
}

impl Registrar {
    pub(super) fn new(
        endpoint: quinn::Endpoint,
        trust: &Trust,
        token: Option<String>,
        certificate: Option<Arc<CertifiedKey>>,
    ) -> Result<Self, ConfigError> {
        let mut tls = trust.client_config().as_ref().clone();
        if let Some(certificate) = certificate {
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certificate));
        }
        tls.alpn_protocols = vec![b"h3".to_vec()];
        let tls = QuicClientConfig::try_from(tls).map_err(|NoInitialCipherSuite { .. }| {
            ConfigError::Tls(rustls::Error::General("QUIC needs TLS 1.3 with AES-128".to_owned()))
        })?;
        Ok(Self { endpoint, config: quinn::ClientConfig::new(Arc::new(tls)), token })
    }

    /// Removes a registration.
    pub(super) async fn leave(&self, relay: SocketAddr, name: &str, asked: &Registration) {
        // If this fails, the registration expires by itself.
        drop(timeout(UNREGISTER_TIMEOUT, self.ask(Method::DELETE, relay, name, asked)).await);
    }

    /// Registers at a relay whose certificate carries `name`.
    pub(super) async fn register(
        &self,
        relay: SocketAddr,
        name: &str,
        asked: &Registration,
    ) -> Result<Registered, RegisterError> {
        let unreachable = |why: String| RegisterError::Unreachable { relay, why };
        let (status, answer) = match timeout(DEADLINE, self.ask(Method::POST, relay, name, asked)).await {
            Ok(answered) => answered.map_err(|error| unreachable(error.to_string()))?,
            Err(_) => return Err(unreachable(format!("no response within {} s", DEADLINE.as_secs()))),
        };
        if status.is_success() {
            return Registered::from_json(&answer).ok_or_else(|| unreachable("invalid registration response".to_owned()));
        }
        let why = printable(String::from_utf8_lossy(&answer).trim()).into_owned();
        Err(RegisterError::Refused { relay, status: status.as_u16(), why })
    }

    async fn ask(
        &self,
        method: Method,
        relay: SocketAddr,
        name: &str,
        asked: &Registration,
    ) -> Result<(StatusCode, Vec<u8>), Box<dyn std::error::Error + Send + Sync>> {
        let connection = self.endpoint.connect_with(self.config.clone(), relay, name)?.await?;
        let (mut driver, mut requests) = h3::client::new(h3_quinn::Connection::new(connection.clone())).await?;
        let mut request =
            Request::builder().method(method).uri(format!("https://{relay}{PATH}")).header(ACCEPT, "application/json");
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(())?;
        let answered = async {
            let mut stream = requests.send_request(request).await?;
            stream.send_data(Bytes::from(asked.to_json())).await?;
            stream.finish().await?;
            let status = stream.recv_response().await?.status();
            let mut answer = Vec::new();
            while let Some(mut part) = stream.recv_data().await? {
                let room = REQUEST_LEN_MAX - answer.len();
                answer.extend_from_slice(&part.copy_to_bytes(part.remaining().min(room)));
                if answer.len() == REQUEST_LEN_MAX {
                    break;
                }
            }
            Ok((status, answer))
        };
        let answered = tokio::select! {
            answered = answered => answered,
            closed = driver.wait_idle() => Err(closed.into()),
        };
        connection.close(H3_NO_ERROR.into(), b"");
        answered
    }
}

/// The HTTP/3 error code for a graceful close (RFC 9114, section 8.1).
const H3_NO_ERROR: u32 = 0x100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_comes_with_its_own_key_or_the_file_is_named() {
        let dir = tempfile::tempdir().expect("a directory");
        let made = |name: &str| {
            let made = rcgen::generate_simple_self_signed([name.to_owned()]).expect("a certificate");
            let files = [format!("{name}.pem"), format!("{name}.key")].map(|file| dir.path().join(file));
            std::fs::write(&files[0], made.cert.pem()).expect("written");
            std::fs::write(&files[1], made.signing_key.serialize_pem()).expect("written");
            files
        };
        let ([certificate, key], [_, other]) = (made("a"), made("b"));
        certified(&certificate, &key).expect("a pair");
        for (files, named, why) in [
            ([&certificate, &other], "b.key", "expected the key of the certificate"),
            ([&key, &key], "a.key", "no PEM certificate"),
            ([&certificate, &certificate], "a.pem", "no unencrypted PEM private key"),
            ([&dir.path().join("none"), &key], "none", "No such file"),
        ] {
            let said = certified(files[0], files[1]).expect_err(named).to_string();
            assert!(said.contains(named) && said.contains(why), "{said}");
        }
    }
}

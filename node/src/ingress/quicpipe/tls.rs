//! TLS for registration connections: the node's certificate, and the CAs that verify client certificates.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use causeway_proto::text;
use causeway_secret_file::input;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Endpoint, TransportConfig};
use rustls::RootCertStore;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tokio::time::{MissedTickBehavior, interval};

use crate::base::lifecycle::file_stamp::FileStamp;
use crate::base::lifecycle::job::Job;

/// Time limit for a whole registration connection, from its first packet to its last response.
pub(super) const CONNECTION_TIME: Duration = Duration::from_secs(10);

/// The flow control window of a connection, in bytes.
const WINDOW: u32 = 32 * 1024;

/// How often the CA file is checked for changes.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The relay's certificate, and the CAs that it trusts for client certificates.
#[derive(Debug)]
pub(super) struct Tls {
    pub(super) certificate: Arc<dyn ResolvesServerCert>,
    /// `quicpipe.client_ca_file`.
    pub(super) client_ca_file: Option<PathBuf>,
}

impl Tls {
    pub(super) fn config(&self) -> anyhow::Result<quinn::ServerConfig> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13])?;
        let config = match &self.client_ca_file {
            Some(file) => config.with_client_cert_verifier(clients(file)?),
            None => config.with_no_client_auth(),
        };
        let mut config = config.with_cert_resolver(Arc::clone(&self.certificate));
        config.alpn_protocols = vec![b"h3".to_vec()];
        let mut transport = TransportConfig::default();
        transport.mtu_discovery_config(None).max_idle_timeout(Some(CONNECTION_TIME.try_into()?));
        // HTTP/3 needs three unidirectional streams, and some clients open a fourth of a reserved type.
        transport.max_concurrent_bidi_streams(4_u8.into()).max_concurrent_uni_streams(8_u8.into());
        transport.stream_receive_window(WINDOW.into()).receive_window(WINDOW.into()).datagram_receive_buffer_size(None);
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(config)?));
        server.transport_config(Arc::new(transport)).incoming_buffer_size(WINDOW.into());
        Ok(server)
    }

    /// Reloads the CA file whenever it changes. `read` is the version already loaded. Existing registrations stay
    /// until they expire.
    pub(super) async fn follow(self, endpoint: Endpoint, mut read: Option<FileStamp>, job: Job) {
        let mut ticks = interval(CHECK_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let now = self.stamp();
            let has_changed = std::mem::replace(&mut read, now) != now;
            // Retry a failed reload even if the file seems unchanged: `chown` or `chmod` can fix it without changing its stamp.
            if !has_changed && !job.is_failing() {
                continue;
            }
            let config = self.config();
            job.record(&config);
            match config {
                Ok(config) => {
                    endpoint.set_server_config(Some(config));
                    tracing::info!("reloaded quicpipe.client_ca_file");
                }
                Err(_) if !has_changed => {}
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(error, "failed to reload quicpipe.client_ca_file; keeping the current CAs");
                }
            }
        }
    }

    /// The current version of the CA file.
    pub(super) fn stamp(&self) -> Option<FileStamp> {
        self.client_ca_file.as_deref().map(FileStamp::of)
    }
}

/// Builds a verifier that accepts certificates from the CAs in this file, and clients without a certificate.
pub(super) fn clients(file: &Path) -> anyhow::Result<Arc<dyn ClientCertVerifier>> {
    const WANTED: &str = "expected PEM CA certificates";
    let pem = input::read(file, input::BUNDLE).map(text::pem).with_context(|| format!("{}: cannot read", file.display()))?;
    let verifier = || {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(&pem) {
            roots.add(certificate?)?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        anyhow::Ok(verifier.allow_unauthenticated().build()?)
    };
    verifier().with_context(|| format!("{}: {WANTED}", file.display()))
}

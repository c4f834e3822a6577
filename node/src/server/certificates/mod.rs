//! The TLS certificate of the DERP listener. It comes from files, which are reloaded when they change, or from an ACME server, or
//! is self-signed and pinned.
//!
//! Every chain ends with the MetaCert, an extra certificate in which DERP announces the server's public key.
//!
//! `files` reads and writes PEM, `generate` creates the certificates that the node signs, and `self_signed` stores one of them.
//! `acme` orders a certificate when `renewal` says that it is due, and `challenges` holds the responses for validation. `leaf`
//! parses a certificate, `client_checks` predicts whether clients accept it, `status` describes the result, and `expiry` warns
//! before it expires.

pub(crate) mod acme;
pub(crate) mod challenges;
mod client_checks;
pub(crate) mod config;
mod expiry;
mod files;
mod generate;
mod leaf;
pub(crate) mod previous;
pub(crate) mod rejections;
mod reload;
mod renewal;
pub(crate) mod selection;
pub(crate) mod self_signed;
pub(crate) mod status;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use causeway_proto::checks::Code;
use causeway_proto::key::NodePublic;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, ServerConfig, version};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};

use crate::base::lifecycle::file_stamp::FileStamp;
use crate::base::lifecycle::job::Job;
use crate::base::lifecycle::tasks::Tasks;
use crate::server::listener::metrics::IngressMetrics;
use acme::records::Records;
use acme::{AcmeClient, AcmeError};
use challenges::{ACME_TLS, Challenges};
pub(crate) use client_checks::Expected;
use client_checks::{PIN_PREFIX, Trial};
use config::Tls;
use expiry::ExpiryAlarm;
use files::Files;
use leaf::{Issuer, Leaf};
use renewal::Renewal;
use selection::Selection;
pub(crate) use status::{CertificateStatus, Fault};

/// ALPN name of HTTP/2.
pub(crate) const HTTP2: &[u8] = b"h2";

/// How often the files and the validity dates are checked.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// How long a certificate that does not match the DERP map is served, to see whether clients accept it anyway. Disconnected
/// clients reconnect within 5 s.
const TRIAL: Duration = Duration::from_secs(6);

/// The time limit for an order. Some CAs require manual approval.
const ORDER_DEADLINE: Duration = Duration::from_secs(6 * 3600);

/// For how many checks after startup a fault is not logged while there is no DERP map. The map may show that clients verify a
/// load balancer's name instead.
const CHECKS_WITHOUT_MAP: u32 = 5;

/// The certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    /// A file cannot be read.
    #[error("{field}: {}: {source}", path.display())]
    Read {
        /// The field that names it.
        field: &'static str,
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file cannot be written.
    #[error("{field}: {}: failed to write: {source}", path.display())]
    Write {
        /// The field that names it or its directory.
        field: &'static str,
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file has unexpected contents.
    #[error("{field}: {}: expected {wanted}", path.display())]
    Content {
        /// The field that names it.
        field: &'static str,
        /// The file.
        path: PathBuf,
        /// What was expected.
        wanted: &'static str,
    },
    /// The certificate and the key do not match, or are of an unsupported kind.
    #[error("tls.cert_file and tls.key_file: {0}: expected a valid certificate and its matching private key")]
    Pair(#[from] rustls::Error),
    /// A certificate could not be generated.
    #[error("failed to generate a certificate: {0}")]
    Make(#[from] rcgen::Error),
    /// The root certificates for the ACME server could not be loaded.
    #[error("tls.acme.ca_file: {0}")]
    Trust(#[from] causeway_client::ConfigError),
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(causeway_control::identity::tls_provider())
}

/// Chain and key of one certificate, without the MetaCert.
#[derive(Debug)]
struct Pair {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

/// Checks that the key is the leaf's.
fn certified(pair: &Pair) -> Result<CertifiedKey, CertificateError> {
    Ok(CertifiedKey::from_der(pair.chain.clone(), pair.key.clone_key(), &provider())?)
}

/// As [`certified`], for a challenge certificate. It skips the key check, because rustls cannot parse the critical extension that
/// makes clients reject such a certificate.
fn certified_challenge(pair: &Pair) -> Result<CertifiedKey, CertificateError> {
    Ok(CertifiedKey::new(pair.chain.clone(), provider().key_provider.load_private_key(pair.key.clone_key())?))
}

/// Where the certificate comes from.
#[derive(Debug)]
enum Source {
    /// The operator's files, with their stamps from the first load.
    Files(Files, [FileStamp; 2]),
    SelfSigned(PathBuf),
    Acme(Box<AcmeClient>),
}

/// The DERP listener's certificate. The current chain is replaced atomically.
#[derive(Debug)]
pub(crate) struct ServerCertificate {
    current: ArcSwap<CertifiedKey>,
    meta: CertificateDer<'static>,
    source: Source,
    challenges: Arc<Challenges>,
    /// Whether the current certificate is a placeholder until the ACME server issues the first one.
    placeholder: AtomicBool,
    /// An operator asked for a failed order to be retried.
    is_retry_requested: AtomicBool,
    /// Why the last order failed.
    problem: Mutex<Option<String>>,
    /// The background job that reloads the files or renews the certificate by ACME. Its failures are reported in the node's
    /// health.
    pub(crate) update: Job,
    expected: Mutex<Expected>,
    shown: Mutex<Reception>,
    selection: Selection,
    rejections: Mutex<rejections::Rejections>,
    standing: watch::Sender<CertificateStatus>,
}

/// How clients have responded to the current certificate.
#[derive(Debug, Clone, Copy)]
struct Reception {
    since: SystemTime,
    /// Whether a client has accepted this certificate, or a previous one with the same names.
    taken: bool,
    /// The clients' response to this exact certificate.
    response: ClientResponse,
}

/// The clients' response to a certificate. One acceptance outweighs any number of rejections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientResponse {
    Nothing,
    Refused,
    Taken,
}

impl Reception {
    const fn new(since: SystemTime) -> Self {
        Self { since, taken: false, response: ClientResponse::Nothing }
    }

    fn trial(&self, now: SystemTime) -> Trial {
        match now.duration_since(self.since) {
            _ if self.taken => Trial::Passed,
            Ok(age) if age < TRIAL => Trial::UnderWay,
            Ok(_) | Err(_) => Trial::Failed,
        }
    }
}

impl ServerCertificate {
    /// Loads or generates the certificate; `names` are those of a self-signed one.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub(crate) fn load(
        tls: &Tls,
        names: &[String],
        server_key: &NodePublic,
        now: SystemTime,
    ) -> Result<Arc<Self>, CertificateError> {
        let meta = generate::meta_cert(server_key, now)?;
        let mut placeholder = false;
        let (pair, source) = match tls {
            Tls::Files { cert, key } => {
                let files = Files::of_operator(cert, key);
                let stamp = files.stamp();
                (files.load()?, Source::Files(files, stamp))
            }
            Tls::SelfSigned { file } => (self_signed::kept(file, names, now)?, Source::SelfSigned(file.clone())),
            Tls::Acme(settings) => {
                let client = Box::new(AcmeClient::new(settings)?);
                let cached = client.cached();
                placeholder = cached.is_none();
                (
                    cached.map_or_else(|| generate::self_signed(names).map(generate::Generated::into_pair), Ok)?,
                    Source::Acme(client),
                )
            }
        };
        let certificate = Self {
            current: ArcSwap::from(with_meta_cert(pair, &meta)?),
            meta,
            update: match source {
                Source::Acme(_) => Job::remote(Code::CertificateRenewalFailing, "renew its certificate"),
                Source::Files(..) | Source::SelfSigned(_) => {
                    Job::local("load its changed certificate, and serves the previous one")
                }
            },
            source,
            challenges: Arc::default(),
            placeholder: AtomicBool::new(placeholder),
            is_retry_requested: AtomicBool::new(false),
            problem: Mutex::new(None),
            expected: Mutex::default(),
            shown: Mutex::new(Reception::new(now)),
            selection: Selection::default(),
            rejections: Mutex::default(),
            standing: watch::Sender::default(),
        };
        certificate.look(now);
        Ok(Arc::new(certificate))
    }

    /// Sets what clients expect of the certificate, beyond valid dates.
    pub(crate) fn expect(&self, expected: Expected, now: SystemTime) {
        *self.expected.lock() = expected;
        *self.shown.lock() = Reception::new(now);
        self.look(now);
    }

    /// Retries a failed ACME order without waiting for its backoff.
    pub(crate) fn retry_order(&self) {
        self.is_retry_requested.store(true, Ordering::Relaxed);
    }

    /// Records that a client speaks DERP over TLS to this node, and so has accepted the certificate.
    pub(crate) fn note_taken(&self) {
        let mut shown = self.shown.lock();
        (shown.taken, shown.response) = (true, ClientResponse::Taken);
    }

    /// Records a failed handshake. It counts as a rejection if the client's alert blames the certificate.
    pub(crate) fn note_failed(&self, error: &io::Error) {
        let mut shown = self.shown.lock();
        if is_about_certificate(error) && shown.response == ClientResponse::Nothing {
            shown.response = ClientResponse::Refused;
        }
    }

    /// Records a failed handshake of a DERP client at `source`, if its alert blames the certificate, in order to detect repeated
    /// rejections.
    pub(crate) fn note_derp_client_failed(&self, error: &io::Error, source: std::net::IpAddr) {
        if is_about_certificate(error) {
            self.rejections.lock().record(source.to_canonical(), crate::base::lifecycle::clock::now());
        }
    }

    /// The address of a DERP client that keeps rejecting the certificate.
    pub(crate) fn rejecting_client(&self) -> Option<std::net::IpAddr> {
        self.rejections.lock().persistent(crate::base::lifecycle::clock::now())
    }

    /// Warns if clients reject a certificate that appears valid, since only they know which CAs they trust. Anyone can send such
    /// an alert, so it causes only a warning, which ends once a client accepts the certificate.
    #[must_use]
    pub(crate) fn warnings(&self) -> Vec<String> {
        let is_refused =
            self.shown.lock().response == ClientResponse::Refused && *self.standing.borrow() == CertificateStatus::Usable;
        let Some(leaf) = self.leaf().filter(|_| is_refused) else { return Vec::new() };
        let why = match leaf.issuer {
            None => "because it is self-signed: add it to their trust store, or pin it in the DERP map".to_owned(),
            Some(Issuer { name, shown: None, .. }) => format!(
                "because they do not know its issuer `{name}`: if that is an intermediate CA, append its certificate to \
                 the node's certificate file; otherwise add it to their trust store"
            ),
            Some(Issuer { name, .. }) => format!("because they do not trust the root CA above its issuer `{name}`"),
        };
        vec![format!("clients reject the DERP certificate and none has accepted it yet, most likely {why}")]
    }

    /// Watches the certificate's status, which changes with the files, the date, ACME orders and the name in the DERP map.
    #[must_use]
    pub(crate) fn standing(&self) -> watch::Receiver<CertificateStatus> {
        self.standing.subscribe()
    }

    /// The TLS configuration of the DERP listener.
    ///
    /// # Errors
    /// The crypto provider lacks a TLS version. This does not happen with the built-in provider.
    pub(crate) fn server_config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, rustls::Error> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13, &version::TLS12])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::<Self>::clone(self));
        // The server's preference applies: only clients that offer nothing else get HTTP/2, which cannot carry DERP.
        config.alpn_protocols = vec![b"http/1.1".to_vec(), HTTP2.to_vec()];
        if matches!(self.source, Source::Acme(_)) {
            // A handshake with this protocol succeeds only for a pending challenge, because there is no certificate for it
            // otherwise.
            config.alpn_protocols.push(ACME_TLS.to_vec());
        }
        // Tailscale's clients do not resume sessions, so tickets would only cost memory and time.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.max_early_data_size = 0;
        Ok(Arc::new(config))
    }

    /// The responses to pending ACME challenges, for the listeners.
    #[must_use]
    pub(crate) fn challenges(&self) -> Arc<Challenges> {
        Arc::clone(&self.challenges)
    }

    /// The DERP map's `CertName` for a self-signed certificate: clients then accept only this certificate (`derp.md` section 11).
    #[must_use]
    pub(crate) fn pin(&self) -> Option<String> {
        let current = self.current.load();
        let leaf = Leaf::of(&current.cert).filter(|_| matches!(self.source, Source::SelfSigned(_)))?;
        Some(format!("{PIN_PREFIX}{}", leaf.digest))
    }

    /// As [`Self::pin`], but also for a self-signed certificate in `tls.cert_file`.
    pub(crate) fn pin_if_self_signed(&self) -> Option<String> {
        let current = self.current.load();
        let leaf = Leaf::of(&current.cert).filter(|leaf| leaf.issuer.is_none())?;
        // Clients refuse a pinned certificate that comes with a chain.
        let is_pinnable = matches!(&current.cert[..], [only, _meta] if leaf::is_self_signed(only));
        is_pinnable.then(|| format!("{PIN_PREFIX}{}", leaf.digest))
    }

    pub(crate) fn is_in_use(&self, certificate: &CertificateDer<'_>) -> bool {
        self.current.load().cert.first() == Some(certificate)
    }

    /// Why clients cannot verify this node now; empty if they can.
    #[must_use]
    pub(crate) fn not_ready_because(&self, now: SystemTime) -> Vec<String> {
        self.look(now);
        self.standing.borrow().fault().map(|(fault, _)| fault.to_string()).into_iter().collect()
    }

    /// When the certificate in use expires.
    pub(crate) fn expires(&self) -> Option<SystemTime> {
        self.leaf().map(|leaf| leaf.validity.not_after)
    }

    fn leaf(&self) -> Option<Leaf> {
        Leaf::of(&self.current.load().cert)
    }

    /// Evaluates the current certificate, and notifies the watchers if its status has changed.
    fn look(&self, now: SystemTime) {
        let expected = self.expected.lock();
        let fault = self.fault(&expected, now);
        let trial = self.shown.lock().trial(now);
        self.standing.send_if_modified(|standing| {
            let since = standing.fault().map_or(now, |(_, since)| since);
            let changed = expected.standing(fault, since, trial);
            let differs = *standing != changed;
            *standing = changed;
            differs
        });
    }

    /// What is wrong with the certificate in use.
    fn fault(&self, expected: &Expected, now: SystemTime) -> Option<Fault> {
        let problem = || self.problem.lock().clone();
        if self.placeholder.load(Ordering::Acquire) && expected.is_checked() {
            return Some(Fault::Pending { problem: problem() });
        }
        let trial = self.shown.lock().trial(now);
        match expected.fault_in_use(&self.leaf()?, now, trial)? {
            Fault::Expired { at, .. } => Some(Fault::Expired { at, problem: problem() }),
            fault => Some(fault),
        }
    }

    /// Describes where the certificate comes from, for the log: the configuration field and its value.
    fn place(&self) -> String {
        match &self.source {
            Source::Files(files, _) => format!("tls.cert_file: {}", files.cert.display()),
            Source::SelfSigned(file) => format!("tls.self_signed: {}", file.display()),
            Source::Acme(client) => format!("tls.acme.directory: {}", client.directory()),
        }
    }

    /// Keeps the certificate up to date until `tasks` are cancelled. If a new one is unusable, the node reports it and keeps the
    /// current one.
    pub(crate) async fn keep(self: Arc<Self>, tasks: Tasks, metrics: IngressMetrics, clock: fn() -> SystemTime) {
        let work = async {
            // These run concurrently, because the certificate may expire during an order, which can take minutes.
            tokio::join!(self.watch(&metrics, clock), self.bring_up_to_date(&tasks, &metrics, clock));
        };
        tasks.cancel.run_until_cancelled(work).await;
    }

    /// Evaluates the current certificate periodically, and logs when clients cannot verify it.
    async fn watch(&self, metrics: &IngressMetrics, clock: fn() -> SystemTime) {
        let mut expiry = ExpiryAlarm::default();
        let mut told = None;
        let mut ticks = check_interval();
        for look in 0u32.. {
            ticks.tick().await;
            let now = clock();
            if let Some(leaf) = self.leaf() {
                expiry.look(&leaf.validity, now, metrics);
            }
            let settled = self.expected.lock().follow_map() || look >= CHECKS_WITHOUT_MAP;
            self.look(now);
            let fault = self.fault(&self.expected.lock(), now);
            let judged = fault.as_ref().map(|fault| (fault.reason(), *self.standing.borrow() == CertificateStatus::Usable));
            if judged != told && settled && !self.is_change_postponed() {
                told = judged;
                self.log_status(fault.as_ref());
            }
        }
    }

    fn log_status(&self, fault: Option<&Fault>) {
        let place = self.place();
        match fault {
            None => tracing::info!(%place, "clients can verify this node's certificate again"),
            // Each failed order is logged separately.
            Some(Fault::Pending { .. }) => tracing::info!(%place, "clients cannot verify this node until it has a certificate"),
            Some(fault) if *self.standing.borrow() == CertificateStatus::Usable => {
                tracing::warn!(%place, %fault, "clients accept this certificate, or a proxy's, under a name that differs from the DERP map");
            }
            Some(fault) => tracing::error!(%place, %fault, "no client can verify this node"),
        }
    }

    async fn bring_up_to_date(&self, tasks: &Tasks, metrics: &IngressMetrics, clock: fn() -> SystemTime) {
        let (mut renewal, mut records) = (Renewal::default(), Records::default());
        let mut seen = None;
        let mut ticks = check_interval();
        loop {
            ticks.tick().await;
            match &self.source {
                Source::Files(files, first) => {
                    self.reload(files, seen.get_or_insert(*first), metrics, clock());
                }
                Source::Acme(client) => {
                    let is_requested = self.is_retry_requested.swap(false, Ordering::Relaxed);
                    if !renewal.is_failing() {
                        records = Records::default();
                    } else if is_requested || records.have_changed(client.domains()).await {
                        renewal.skip_backoff();
                    }
                    self.renew(client, tasks, &mut renewal, metrics, clock).await;
                }
                Source::SelfSigned(_) => return,
            }
        }
    }

    fn take_up(&self, pair: Arc<CertifiedKey>, now: SystemTime) {
        let names = || self.leaf().map(|leaf| leaf.names());
        let before = names();
        self.current.store(pair);
        let mut shown = self.shown.lock();
        *shown = if names() == before { Reception { response: ClientResponse::Nothing, ..*shown } } else { Reception::new(now) };
        drop(shown);
        self.look(now);
    }

    /// Orders a new certificate if one is due.
    async fn renew(
        &self,
        client: &AcmeClient,
        tasks: &Tasks,
        renewal: &mut Renewal,
        metrics: &IngressMetrics,
        clock: fn() -> SystemTime,
    ) {
        if !renewal.is_due(clock(), || self.renewal_due(client)) {
            return;
        }
        let obtained = tokio::time::timeout(ORDER_DEADLINE, client.obtain(tasks, &self.challenges, clock())).await;
        self.challenges.clear();
        let obtained = obtained.unwrap_or(Err(AcmeError::Timeout(ORDER_DEADLINE)));
        match obtained.and_then(|pair| Ok(with_meta_cert(pair, &self.meta)?)) {
            Ok(pair) => {
                self.placeholder.store(false, Ordering::Release);
                *self.problem.lock() = None;
                self.update.succeeded();
                self.take_up(pair, clock());
                renewal.succeeded(clock(), self.leaf().map(|leaf| leaf.validity));
                metrics.certificate_renewed("ok");
                tracing::info!(directory = client.directory(), domains = ?client.domains(), "installed a new certificate");
            }
            Err(error) => {
                renewal.failed(clock());
                let wait = renewal.apply_retry_after(client.take_retry_after());
                *self.problem.lock() = Some(error.to_string());
                // Report only a failed renewal here. The lack of a first certificate has its own health finding.
                if !self.placeholder.load(Ordering::Acquire) {
                    self.update.failed(&error);
                }
                metrics.certificate_renewed("failed");
                tracing::warn!(%error, retry_s = wait.as_secs(), "failed to obtain a new certificate; keeping the current one");
            }
        }
    }

    /// When to order the next certificate: before it expires, or at once if there is none or it lacks a domain.
    /// Additional names that the CA included are ignored.
    fn renewal_due(&self, client: &AcmeClient) -> SystemTime {
        let leaf = self.leaf().filter(|_| !self.placeholder.load(Ordering::Acquire));
        let leaf = leaf.filter(|leaf| client.domains().iter().all(|domain| leaf.is_for(domain)));
        leaf.map_or(SystemTime::UNIX_EPOCH, |leaf| renewal::due(&leaf.validity))
    }
}

fn check_interval() -> Interval {
    let mut ticks = tokio::time::interval(CHECK_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Whether a client has ended the handshake with an alert about the certificate.
fn is_about_certificate(error: &io::Error) -> bool {
    use AlertDescription as Alert;
    let told = error.get_ref().and_then(|error| error.downcast_ref());
    let Some(rustls::Error::AlertReceived(alert)) = told else { return false };
    matches!(
        alert,
        Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::DecryptError
            | Alert::UnknownCA
            | Alert::UnsupportedCertificate
    )
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        rejections::note_hello(&hello);
        if is_challenge(&hello) {
            return self.challenges.certificate(&hello.server_name()?.to_ascii_lowercase());
        }
        Some(self.current.load_full())
    }
}

fn is_challenge(hello: &ClientHello<'_>) -> bool {
    hello.alpn().is_some_and(|mut offered| offered.any(|protocol| protocol == ACME_TLS))
}

fn with_meta_cert(mut pair: Pair, meta: &CertificateDer<'static>) -> Result<Arc<CertifiedKey>, CertificateError> {
    // Append the MetaCert first, so that the key is checked against the same chain that clients receive.
    pair.chain.push(meta.clone());
    Ok(Arc::new(certified(&pair)?))
}

#[cfg(test)]
mod tests;

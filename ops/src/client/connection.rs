//! Connects to a node's operator API, over a Unix socket or mutual TLS. The target comes from flags, the environment or
//! the configuration file.

use std::ffi::OsString;
use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, PermissionDenied};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::Context;
use causeway_proto::id::NodeId;
use causeway_rpc::v1::operator_client::OperatorClient;
use clap::Args;
use hyper_util::rt::TokioIo;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use serde::Deserialize;
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;
use x509_parser::time::ASN1Time;

use super::api::{ANSWER_LEN_MAX, Operator as Client, identity};
use super::person;
use crate::base::failure::{Failure, certificate_error, innermost};
use crate::base::output::{Format, note};
use crate::base::values::parse_duration;
use crate::base::{ca, text};

/// Where a node's packages put its operator socket.
pub(crate) const DEFAULT_SOCKET: &str = "/var/lib/causeway/operator.sock";
/// The default timeout of a call.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a call that the caller retries.
pub(crate) const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Extra timeout for calls over SSH, where the first call also waits for a session and a process to start on the server.
const SSH_SESSION_TIME: Duration = Duration::from_secs(8);
/// The timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection from `open_monitored` may be idle during a call before an HTTP/2 ping is sent.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the reply to an HTTP/2 ping.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The TLS server name. Node certificates have no DNS name, so only their chain to the fleet CA is verified.
pub(crate) const SERVER_NAME: &str = "node.causeway.internal";

/// Options that every command accepts. A flag overrides the environment, which overrides the configuration file.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Global {
    /// Output format [default: table].
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT")]
    pub(crate) output: Option<Format>,
    /// Connect to the node on this server, with your own ssh; needs access to its socket, or passwordless sudo.
    #[arg(long, global = true, value_name = "[USER@]HOST", conflicts_with = "endpoint")]
    pub(crate) ssh: Option<String>,
    /// Operator socket of a node on this machine [env: CAUSEWAY_SOCKET] [default: /var/lib/causeway/operator.sock].
    #[arg(long, global = true, value_name = "PATH", conflicts_with = "endpoint")]
    pub(crate) socket: Option<PathBuf>,
    /// Operator port of a remote node; requires --cert, --key and --ca [env: CAUSEWAY_ENDPOINT].
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub(crate) endpoint: Option<String>,
    /// Operator certificate (PEM) from `causeway operator-ca issue`; with --key, it also signs changes to the fleet
    /// [env: CAUSEWAY_CERT].
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key (PEM) of the operator certificate [env: CAUSEWAY_KEY].
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Fleet CA certificate (PEM) from `causeway cluster ca` [env: CAUSEWAY_CA].
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Time to wait for a response, and to retry a change that was not applied, such as 500ms, 30s or 1h30m [env: CAUSEWAY_TIMEOUT] [default: 30s].
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

/// Where a node's operator API is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// A Unix socket on this machine, guarded by file permissions.
    Socket(PathBuf),
    /// A node's operator port, with operator credentials.
    Endpoint {
        /// HOST:PORT.
        address: String,
        /// The operator's certificate, PEM file.
        cert: PathBuf,
        /// Its private key, PEM file.
        key: PathBuf,
        /// The fleet CA's certificate, PEM file.
        ca: PathBuf,
    },
}

/// The settings that result from flags, environment variables and the configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The node to connect to, or an error for the commands that need one.
    pub(crate) target: Result<Target, String>,
    /// The certificate and key from the flags, to sign changes at a socket.
    pub(crate) signing: Option<(PathBuf, PathBuf)>,
    /// How long an answer may take.
    pub(crate) timeout: Duration,
    /// `--timeout`, if given. It also limits the total time of commands that wait.
    pub(crate) limit: Option<Duration>,
    /// How results are printed.
    pub(crate) format: Format,
    /// The relay of `causeway tx3 expose`, unparsed.
    pub(crate) tx3_relay: Option<String>,
    /// The relays of `causeway send`, unparsed.
    pub(crate) relay: Option<String>,
    /// The CA certificates that verify relays.
    pub(crate) tls_ca: Option<PathBuf>,
    /// The directory of the configuration file and the user's keys; `None` without a home directory.
    pub(crate) config_dir: Option<PathBuf>,
}

/// The configuration file, `~/.config/causeway/config.toml`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct FileSettings {
    socket: Option<PathBuf>,
    endpoint: Option<String>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    ca: Option<PathBuf>,
    timeout: Option<String>,
    output: Option<Format>,
    tx3_relay: Option<String>,
    relay: Option<String>,
    tls_ca: Option<PathBuf>,
}

impl Settings {
    /// Returns the path of one of the user's files: `named` if it was given, or else `name` in the configuration directory.
    /// `what` and `flag` describe the file and its option in the error.
    ///
    /// # Errors
    /// [`Failure::Usage`] if no path is given and there is no home directory.
    pub(crate) fn own_file(&self, named: Option<&Path>, name: &str, what: &str, flag: &str) -> Result<PathBuf, Failure> {
        let file = named.map(Path::to_owned).or_else(|| Some(self.config_dir.as_ref()?.join(name)));
        file.ok_or_else(|| Failure::Usage(format!("no home directory in which to store your {what}: specify a file with {flag}")))
    }

    /// Resolves each setting from its flag, environment variable, the configuration file or its default, in that order.
    ///
    /// The target is resolved as a whole: a socket or endpoint from one source overrides both in all later sources.
    ///
    /// # Errors
    /// [`Failure::Usage`], which names the flag, variable or file and the expected value.
    pub(crate) fn resolve(global: &Global, environment: &dyn Fn(&str) -> Option<OsString>) -> Result<Self, Failure> {
        let file = read_file(environment)?;
        let from_environment = variable_text(environment, "CAUSEWAY_TIMEOUT").map_err(Failure::Usage)?;
        let timeout = match (global.timeout, from_environment, &file.timeout) {
            (Some(timeout), _, _) => timeout,
            (None, Some(from_environment), _) => {
                parse_duration(&from_environment).map_err(|why| Failure::Usage(format!("CAUSEWAY_TIMEOUT: {why}")))?
            }
            (None, None, Some(from_file)) => {
                parse_duration(from_file).map_err(|why| Failure::Usage(format!("configuration file: timeout: {why}")))?
            }
            (None, None, None) => DEFAULT_TIMEOUT,
        };
        let target = resolve_target(global, &file, environment);
        let tx3_relay = variable_text(environment, "CAUSEWAY_TX3_RELAY").map_err(Failure::Usage)?;
        let relay = variable_text(environment, "CAUSEWAY_RELAY").map_err(Failure::Usage)?;
        Ok(Self {
            target,
            // Only flags count here, because the credentials in the file may be for another fleet than the socket's.
            signing: global.cert.clone().zip(global.key.clone()),
            timeout,
            limit: global.timeout,
            format: global.output.or(file.output).unwrap_or_default(),
            tx3_relay: tx3_relay.or(file.tx3_relay),
            relay: relay.or(file.relay),
            tls_ca: variable_path(environment, "CAUSEWAY_TLS_CA").or(file.tls_ca),
            config_dir: config_file(environment).and_then(|(file, _)| Some(file.parent()?.to_owned())),
        })
    }

    /// Connects to the node.
    ///
    /// # Errors
    /// [`Failure::Unreachable`] if nothing answers there, [`Failure::Usage`] for unusable credentials.
    pub(crate) async fn open(&self) -> Result<Client, Failure> {
        let target = self.target.as_ref().map_err(|why| Failure::Usage(why.clone()))?;
        let operator = open(target, self.timeout).await?;
        match (target, &self.signing) {
            (Target::Socket(_), Some((cert, key))) => Ok(operator.signing(identity(cert, key).map_err(Failure::usage)?)),
            _ => Ok(operator),
        }
    }

    /// The target, if it is a socket.
    pub(crate) fn socket(&self) -> Option<&Path> {
        match &self.target {
            Ok(Target::Socket(path)) => Some(path),
            _ => None,
        }
    }

    /// As [`Self::open`], for calls that replicate megabytes. A node that does not respond still fails within the usual time.
    pub(crate) async fn open_for_replication(&self) -> Result<Client, Failure> {
        self.open().await?.cluster_status().await?;
        let patient = Self { timeout: self.limit.unwrap_or(causeway_rpc::policy::REPLICATION_TIMEOUT), ..self.clone() };
        Ok(patient.open().await?.retrying_for(self.timeout))
    }
}

fn variable_path(environment: &dyn Fn(&str) -> Option<OsString>, variable: &str) -> Option<PathBuf> {
    environment(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn variable_text(environment: &dyn Fn(&str) -> Option<OsString>, variable: &str) -> Result<Option<String>, String> {
    let value = environment(variable).filter(|value| !value.is_empty());
    value.map(|value| value.into_string().map_err(|_| format!("{variable}: not valid UTF-8"))).transpose()
}

fn resolve_target(
    global: &Global,
    file: &FileSettings,
    environment: &dyn Fn(&str) -> Option<OsString>,
) -> Result<Target, String> {
    let sources = [
        (global.socket.clone(), global.endpoint.clone(), "the flags specify"),
        (
            variable_path(environment, "CAUSEWAY_SOCKET"),
            variable_text(environment, "CAUSEWAY_ENDPOINT")?,
            "CAUSEWAY_SOCKET and CAUSEWAY_ENDPOINT specify",
        ),
        (file.socket.clone(), file.endpoint.clone(), "the configuration file specifies"),
    ];
    let credential = |from_flag: &Option<PathBuf>, from_file: &Option<PathBuf>, flag: &str, variable: &str| {
        let path = from_flag.clone().or_else(|| variable_path(environment, variable)).or_else(|| from_file.clone());
        path.ok_or_else(|| format!("an endpoint needs operator credentials: --{flag} FILE (or {variable}) is missing"))
    };
    match sources.into_iter().find(|(socket, endpoint, _)| socket.is_some() || endpoint.is_some()) {
        Some((Some(_), Some(_), source)) => Err(format!("{source} both a socket and an endpoint: use only one")),
        Some((Some(socket), None, _)) => Ok(Target::Socket(socket)),
        Some((None, Some(address), _)) => Ok(Target::Endpoint {
            address,
            cert: credential(&global.cert, &file.cert, "cert", "CAUSEWAY_CERT")?,
            key: credential(&global.key, &file.key, "key", "CAUSEWAY_KEY")?,
            ca: credential(&global.ca, &file.ca, "ca", "CAUSEWAY_CA")?,
        }),
        Some((None, None, _)) | None => Ok(Target::Socket(DEFAULT_SOCKET.into())),
    }
}

/// The configuration file, and whether it must be there.
fn config_file(environment: &dyn Fn(&str) -> Option<OsString>) -> Option<(PathBuf, bool)> {
    let home = environment("HOME").or_else(|| environment("USERPROFILE").filter(|_| cfg!(windows)));
    match (environment("CAUSEWAY_CONFIG"), environment("XDG_CONFIG_HOME"), home) {
        (Some(file), _, _) => Some((PathBuf::from(file), true)),
        (None, Some(base), _) if !base.is_empty() => Some((Path::new(&base).join("causeway/config.toml"), false)),
        (None, _, Some(home)) => Some((Path::new(&home).join(".config/causeway/config.toml"), false)),
        (None, _, None) => None,
    }
}

fn read_file(environment: &dyn Fn(&str) -> Option<OsString>) -> Result<FileSettings, Failure> {
    let Some((file, required)) = config_file(environment) else { return Ok(FileSettings::default()) };
    match text::read(&file) {
        Ok(text) => text::parse_toml(&text).map_err(|error| Failure::Usage(format!("{}: {error}", file.display()))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && !required => Ok(FileSettings::default()),
        Err(error) => Err(Failure::Usage(format!("{}: {error}", file.display()))),
    }
}

/// Connects to the operator API at `target`. Each call may take `timeout`, and a change that was not applied is repeated for as long.
///
/// At a socket, `CAUSEWAY_CERT` and `CAUSEWAY_KEY` sign changes if the fleet requires signatures.
///
/// # Errors
/// [`Failure::Unreachable`] if nothing answers there, [`Failure::Usage`] for unusable credentials.
pub(crate) async fn open(target: &Target, timeout: Duration) -> Result<Client, Failure> {
    connect_with(target, endpoint(timeout), usize::MAX).await.map(|client| client.retrying_for(timeout))
}

/// As [`open`], but HTTP/2 pings make calls fail within seconds if the node hangs. The client never reconnects, because another
/// fleet's node may have taken over the address.
pub(crate) async fn open_monitored(target: &Target, timeout: Duration) -> Result<Client, Failure> {
    connect_with(target, endpoint(timeout).http2_keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT), 1).await
}

fn endpoint(timeout: Duration) -> Endpoint {
    // The authority is never resolved: the connectors know where to go.
    Endpoint::from_static("http://operator.causeway.internal").timeout(timeout).connect_timeout(CONNECT_TIMEOUT.min(timeout))
}

async fn connect_with(target: &Target, endpoint: Endpoint, connections_max: usize) -> Result<Client, Failure> {
    let mut connections = 0..connections_max;
    let mut permit = move || connections.next().ok_or(std::io::ErrorKind::NotConnected);
    let mut signs = None;
    let (channel, place) = match target {
        Target::Socket(path) => {
            let place = format!("the operator socket {}", path.display());
            let endpoint = match person::user_agent(path) {
                Some(user_agent) => endpoint.user_agent(user_agent).context("invalid user name or SSH destination")?,
                None => endpoint,
            };
            let path = path.clone();
            let connector = tower::service_fn(move |_: http::Uri| {
                let (path, permit) = (path.clone(), permit());
                async move {
                    permit?;
                    connect_socket(path).await.map(TokioIo::new)
                }
            });
            (endpoint.connect_with_connector(connector).await, place)
        }
        Target::Endpoint { address, cert, key, ca } => {
            let place = format!("the operator port {address}");
            let identity = identity(cert, key).map_err(Failure::usage)?;
            warn_if_expired(&identity, cert);
            let tls = TlsConnector::from(Arc::new(client_config(identity.clone(), ca).map_err(Failure::usage)?));
            signs = Some(Arc::new(identity));
            let address = address.clone();
            let connector = tower::service_fn(move |_: http::Uri| {
                let (address, tls, permit) = (address.clone(), tls.clone(), permit());
                async move {
                    permit?;
                    let stream = causeway_dial::connect(&address).await?;
                    stream.set_nodelay(true)?;
                    let name = ServerName::try_from(SERVER_NAME).map_err(std::io::Error::other)?;
                    tls.connect(name, stream).await.map(TokioIo::new)
                }
            });
            (endpoint.connect_with_connector(connector).await, place)
        }
    };
    match channel {
        Ok(channel) => {
            let client = OperatorClient::new(channel.clone()).max_decoding_message_size(ANSWER_LEN_MAX);
            Ok(Client::new(client, signs).with_channel(channel).signing_if_required(credentials_from_environment()))
        }
        Err(error) if is_untrusted(innermost(&error)) => Err(Failure::Unreachable(format!(
            "the certificate of {place} was not issued by the CA in --ca ({}): the fleet CA changes with the mesh key, so after a \
             key rotation export it again with `causeway cluster ca` on a node; otherwise the node belongs to another fleet",
            innermost(&error)
        ))),
        Err(error) if matches!(target, Target::Socket(_)) && is_io(&error, &[PermissionDenied]) => {
            Err(Failure::Unreachable(format!(
                "permission denied for {place}: run this as root or as the node's user, or use --endpoint with an operator \
             certificate"
            )))
        }
        Err(error) if is_io(&error, &[BrokenPipe, ConnectionAborted, ConnectionReset]) => Err(Failure::broken_connection(&error)),
        Err(error) => Err(Failure::Unreachable(format!("failed to connect to {place}: {}", innermost(&error)))),
    }
}

/// Warns if the certificate has expired, because the node's refusal often arrives only as a broken connection. It is
/// not an error, since the node's clock decides.
fn warn_if_expired(identity: &CertifiedKey, file: &Path) {
    static WARNING: Once = Once::new();
    let Some(Ok((_, certificate))) = identity.cert.first().map(|der| x509_parser::parse_x509_certificate(der)) else { return };
    let expiry = certificate.validity().not_after;
    if expiry < ASN1Time::now() {
        let remedy = "get a new one from `causeway operator-ca issue`";
        WARNING.call_once(|| note(&format!("warning: the certificate {} expired on {expiry}: {remedy}", file.display())));
    }
}

/// Whether no node listens at `socket`. The file alone proves nothing, because a killed node leaves it behind.
pub(crate) async fn is_vacant(socket: &Path) -> bool {
    let connected = connect_socket(socket.to_owned()).await;
    connected.is_err_and(|error| matches!(error.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::ConnectionRefused))
}

#[cfg(unix)]
async fn connect_socket(path: PathBuf) -> std::io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(path).await
}

#[cfg(not(unix))]
fn connect_socket(_: PathBuf) -> std::future::Ready<std::io::Result<tokio::net::TcpStream>> {
    std::future::ready(Err(std::io::Error::other("nodes run only on Linux: connect to one with --endpoint")))
}

/// The certificate and key files named in the environment. They may belong to another fleet, so at a Unix socket they are used
/// only if an unsigned change would be refused.
fn credentials_from_environment() -> Option<(PathBuf, PathBuf)> {
    let path = |variable| variable_path(&|name| std::env::var_os(name), variable);
    path("CAUSEWAY_CERT").zip(path("CAUSEWAY_KEY"))
}

/// Whether the node's certificate does not chain to the given CA.
fn is_untrusted(error: &(dyn std::error::Error + 'static)) -> bool {
    let cause = error.downcast_ref().and_then(certificate_error);
    matches!(cause, Some(CertificateError::UnknownIssuer | CertificateError::BadSignature))
}

fn is_io(error: &(dyn std::error::Error + 'static), kinds: &[std::io::ErrorKind]) -> bool {
    innermost(error).downcast_ref::<std::io::Error>().is_some_and(|error| kinds.contains(&error.kind()))
}

fn client_config(identity: CertifiedKey, ca: &Path) -> anyhow::Result<ClientConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    roots
        .add(ca::read_certificate(ca).context("--ca")?)
        .with_context(|| format!("--ca {}: not a CA certificate", ca.display()))?;
    let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build()?;
    let verifier = FleetVerifier { chain, algorithms: provider.signature_verification_algorithms };
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Accepts any node of the fleet: the certificate must chain to the fleet's CA and be valid now; which node it is does not matter.
#[derive(Debug)]
struct FleetVerifier {
    chain: Arc<WebPkiServerVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for FleetVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            // The name is checked last, after the chain, validity and key usage, so ignoring this error skips no other check.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            other => other,
        }
    }

    causeway_client::verify_signatures!();
}

/// A node to query.
#[derive(Debug, Clone)]
pub(crate) struct Asked {
    /// Its name.
    pub name: String,
    /// Its operator socket.
    pub socket: PathBuf,
}

impl Asked {
    /// Connects to it. Each call may take `timeout`.
    pub(crate) async fn open(&self, timeout: Duration) -> Result<Client, Failure> {
        let session = if person::is_forwarded(&self.socket) { SSH_SESSION_TIME } else { Duration::ZERO };
        open(&Target::Socket(self.socket.clone()), timeout + session).await
    }

    pub(crate) async fn id(&self) -> Result<NodeId, Failure> {
        Ok(NodeId(self.open(DEFAULT_TIMEOUT).await?.node_status().await?.node.unwrap_or_default().node_id))
    }
}

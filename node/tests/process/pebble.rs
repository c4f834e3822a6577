//! Pebble, the ACME directory that Let's Encrypt makes for tests, where Go is installed to build it.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Child, Command};
use std::sync::Arc;

use bytes::Bytes;
use causeway_client::Trust;
use causeway_control::testing::DnsServer;
use causeway_test_support::{fixture, own_loopback};
use http::Request;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use instant_acme::{Account, BodyWrapper, BytesResponse};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::task::TaskTracker;

use crate::harness::DEADLINE;

/// The domain that resolves to this machine.
pub(crate) const DOMAIN: &str = "relay.test";
/// Directory refuses this one.
pub(crate) const BLOCKED_DOMAIN: &str = "blocked.test";
/// Its certificates live so many seconds.
pub(crate) const BRIEF_PROFILE: &str = "brief";
pub(crate) const BRIEF_LIFETIME_S: u64 = 15;
pub(crate) const KEY_ID: &str = "kid-1";
pub(crate) const KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";

/// A port that others cannot be given while this lives, though a listener that reuses addresses can take it.
pub(crate) struct Port {
    addr: SocketAddr,
    _held: Socket,
}

impl Port {
    pub(crate) fn reserve() -> Self {
        let held = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        held.set_reuse_address(true).unwrap();
        held.bind(&SocketAddr::from((own_loopback(), 0)).into()).unwrap();
        Self { addr: held.local_addr().unwrap().as_socket().unwrap(), _held: held }
    }

    pub(crate) const fn addr(&self) -> SocketAddr {
        self.addr
    }
}

/// A running directory, and the ports that it asks a node on. It is ended on drop.
pub(crate) struct Pebble {
    process: Child,
    dir: TempDir,
    directory: Port,
    management: Port,
    pub(crate) http: Port,
    pub(crate) tls: Port,
    pub(crate) dns: DnsServer,
}

impl Pebble {
    /// `None`, with a message, where the program cannot be had.
    pub(crate) async fn start(external_account_required: bool) -> Option<Self> {
        let program = fixture("pebble")?;
        let dns = DnsServer::start((own_loopback(), 0).into()).await.unwrap();
        dns.set_addresses(&format!("{DOMAIN}."), 0, &[own_loopback().into()]).await;
        let [directory, management, http, tls] = std::array::from_fn(|_| Port::reserve());
        let dir = tempfile::tempdir().unwrap();
        write_certificate(dir.path());
        let at = |name: &str| dir.path().join(name).display().to_string();
        let config = serde_json::json!({ "pebble": {
            "listenAddress": directory.addr().to_string(),
            "managementListenAddress": management.addr().to_string(),
            "certificate": at("cert.pem"),
            "privateKey": at("key.pem"),
            "httpPort": http.addr().port(),
            "tlsPort": tls.addr().port(),
            "externalAccountBindingRequired": external_account_required,
            "externalAccountMACKeys": if external_account_required { serde_json::json!({ KEY_ID: KEY }) } else { serde_json::json!({}) },
            "domainBlocklist": [BLOCKED_DOMAIN],
            "retryAfter": { "authz": 1, "order": 1 },
            "keyAlgorithm": "ecdsa",
            "profiles": {
                "default": { "description": "for months", "validityPeriod": 90 * 24 * 3600 },
                BRIEF_PROFILE: { "description": "for a test", "validityPeriod": BRIEF_LIFETIME_S },
            },
        } });
        fs::write(dir.path().join("pebble.json"), config.to_string()).unwrap();
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let process = Command::new(program)
            .args(["-config", &at("pebble.json"), "-dnsserver", &dns.addr().to_string()])
            // Challenges are looked at at once, one good nonce in five is refused, and proven domains must be proven again.
            .envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "20"), ("PEBBLE_AUTHZREUSE", "0")])
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut pebble = Self { process, dir, directory, management, http, tls, dns };
        pebble.until_serving().await;
        Some(pebble)
    }

    async fn until_serving(&mut self) {
        let serving = async {
            for addr in [self.directory.addr(), self.management.addr()] {
                while TcpStream::connect(addr).await.is_err() {
                    assert!(self.process.try_wait().unwrap().is_none(), "{}", self.log());
                    sleep(std::time::Duration::from_millis(10)).await;
                }
            }
        };
        timeout(DEADLINE, serving).await.expect("Pebble serves");
    }

    pub(crate) fn directory(&self) -> String {
        format!("https://{}/dir", self.directory.addr())
    }

    /// Whom to trust to be the directory.
    pub(crate) fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Closes an account for good, as its owner.
    pub(crate) async fn close_account(&self, kept: &serde_json::Value) {
        let tls = Trust::ca_file(self.ca_file()).unwrap().client_config();
        let credentials = serde_json::from_value(kept["credentials"].clone()).unwrap();
        let account = Account::builder_with_http(Box::new(Https(tls))).from_credentials(credentials).await.unwrap();
        // It refuses one good nonce in five. The library retries only a few times, and `deactivate` then ignores the refusal.
        loop {
            drop(account.clone().deactivate().await);
            if account.update_contacts(&[]).await.is_err_and(|error| error.to_string().contains("deactivated")) {
                return;
            }
        }
    }

    /// Ends the directory; the rest stays.
    pub(crate) fn kill(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }

    /// Trusts the certificates that this directory issues, and nothing else.
    pub(crate) async fn issued(&self) -> Trust {
        let trust = Trust::ca_file(self.ca_file()).unwrap();
        let tcp = TcpStream::connect(self.management.addr()).await.unwrap();
        let name = ServerName::from(std::net::IpAddr::from(own_loopback()));
        let mut stream = TlsConnector::from(trust.client_config()).connect(name, tcp).await.unwrap();
        stream.write_all(b"GET /roots/0 HTTP/1.0\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        timeout(DEADLINE, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
        let root = self.dir.path().join("root.pem");
        fs::write(&root, answer.split_once("\r\n\r\n").unwrap().1).unwrap();
        Trust::ca_file(root).unwrap()
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Asks the directory, with a connection for each request.
struct Https(Arc<ClientConfig>);

impl instant_acme::HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let connector = TlsConnector::from(Arc::clone(&self.0));
        Box::pin(async move {
            let authority = request.uri().authority().unwrap().to_string();
            let tcp = TcpStream::connect(&authority).await.unwrap();
            let tls = connector.connect(ServerName::from(std::net::IpAddr::from(own_loopback())), tcp).await.unwrap();
            let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tls)).await.unwrap();
            TaskTracker::new().spawn(connection);
            let (mut head, body) = request.into_parts();
            head.headers.insert(http::header::HOST, authority.parse().unwrap());
            head.uri = head.uri.path().parse().unwrap();
            let body = Full::new(body.collect().await.unwrap().to_bytes());
            let (head, body) = sender.send_request(Request::from_parts(head, body)).await.unwrap().into_parts();
            let body = Full::new(body.collect().await.unwrap().to_bytes());
            Ok(BytesResponse::from(http::Response::from_parts(head, body)))
        })
    }
}

/// The directory's own certificate, and the CA that a node must be told of.
fn write_certificate(dir: &Path) {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let leaf = CertificateParams::new([own_loopback().to_string()]).unwrap().signed_by(&key, &ca).unwrap();
    for (name, text) in [("ca.pem", ca.pem()), ("cert.pem", leaf.pem()), ("key.pem", key.serialize_pem())] {
        fs::write(dir.join(name), text).unwrap();
    }
}

/// The chain that a server shows, if `trust` takes it for [`DOMAIN`].
pub(crate) async fn chain(addr: &str, trust: &Trust) -> std::io::Result<Vec<CertificateDer<'static>>> {
    let tcp = TcpStream::connect(addr).await?;
    let connector = TlsConnector::from(Arc::clone(&trust.client_config()));
    let stream = connector.connect(ServerName::try_from(DOMAIN).unwrap(), tcp).await?;
    Ok(stream.get_ref().1.peer_certificates().unwrap().to_vec())
}

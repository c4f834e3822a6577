//! Tests of certificate verification.

use std::fmt::Write as _;
use std::sync::Arc;

use causeway_client::{ClientBuilder, ConfigError, ConnectError, Endpoint, Trust};
use causeway_proto::key::NodePrivate;
use data_encoding::{BASE64, HEXLOWER};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::{HandshakeKind, NamedGroup, ServerConfig};
use sha2::{Digest, Sha256};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::server::{Ca, HOST_NAME, Options, Server};

async fn connect(endpoint: Endpoint, trust: Trust) -> Result<(), ConnectError> {
    let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
    ClientBuilder::new(NodePrivate::generate()).endpoint(endpoint).trust(trust).connect(&tasks, &cancel).await.map(drop)
}

fn tls_error(result: Result<(), ConnectError>) -> String {
    match result {
        Err(ConnectError::Tls { server_name, source }) => {
            assert_eq!(server_name, HOST_NAME);
            source.to_string()
        }
        other => panic!("{other:?}"),
    }
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in BASE64.encode(der).as_bytes().chunks(64) {
        writeln!(text, "{}", std::str::from_utf8(line).unwrap()).unwrap();
    }
    writeln!(text, "-----END {label}-----").unwrap();
    text
}

#[tokio::test]
async fn another_ca_and_another_name_are_refused_and_named() {
    let ca = Ca::new();
    let server = Server::start(&ca, Options::default()).await;
    connect(server.endpoint(), ca.trust()).await.expect("right CA, right name");
    let why = tls_error(connect(server.endpoint(), Ca::new().trust()).await);
    assert!(why.contains("UnknownIssuer") || why.contains("BadSignature"), "{why}");

    let elsewhere = Server::start(&ca, Options { host_name: "other.test", ..Options::default() }).await;
    let why = tls_error(connect(elsewhere.endpoint(), ca.trust()).await);
    assert!(why.contains("not valid for name"), "{why}");
    connect(elsewhere.endpoint().cert_name("other.test"), ca.trust()).await.expect("expected under that name");
    tls_error(connect(elsewhere.endpoint().cert_name("third.test"), ca.trust()).await);
}

#[tokio::test]
async fn a_pinned_certificate_needs_no_ca_but_hash_name_and_being_alone() {
    let ca = Ca::new();
    let server = Server::start(&ca, Options::default()).await;
    let pin = |der: &[u8]| format!("sha256-raw:{}", HEXLOWER.encode(&Sha256::digest(der)));
    let nobody = || Ca::new().trust();
    connect(server.endpoint().cert_name(&pin(&server.leaf)), nobody()).await.expect("the pinned one, MetaCert or not");
    let why = tls_error(connect(server.endpoint().cert_name(&pin(b"another")), nobody()).await);
    assert!(why.contains("does not match the pinned hash"), "{why}");
    // A pin is enforced even if verification is otherwise disabled.
    tls_error(connect(server.endpoint().cert_name(&pin(b"another")), Trust::insecure_for_tests().unwrap()).await);

    let elsewhere = Server::start(&ca, Options { host_name: "other.test", ..Options::default() }).await;
    tls_error(connect(elsewhere.endpoint().cert_name(&pin(&elsewhere.leaf)), nobody()).await);

    for malformed in ["sha256-raw:", "sha256-raw:zz", &format!("sha256-raw:{}", "é".repeat(32))] {
        let error = connect(server.endpoint().cert_name(malformed), nobody()).await.expect_err("malformed");
        assert!(matches!(error, ConnectError::Config(ConfigError::Pin { .. })), "{error}");
    }
}

#[tokio::test]
async fn insecure_trusts_anybody() {
    let server = Server::start(&Ca::new(), Options::default()).await;
    connect(server.endpoint(), Trust::insecure_for_tests().unwrap()).await.expect("anybody");
    let mut endpoint = server.endpoint();
    endpoint.insecure_for_tests = true;
    connect(endpoint, Ca::new().trust()).await.expect("as the map says");
}

#[tokio::test]
async fn a_post_quantum_key_exchange_is_offered_and_servers_without_it_are_served_as_well() {
    let ca = Ca::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for group in [NamedGroup::X25519MLKEM768, NamedGroup::X25519, NamedGroup::secp256r1] {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        provider.kx_groups.retain(|offered| offered.name() == group);
        let (leaf, key) = ca.issue(HOST_NAME);
        let config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![leaf], key.serialize_der().try_into().unwrap())
            .unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let client = TlsConnector::from(ca.trust().client_config()).connect(HOST_NAME.try_into().unwrap(), tcp);
        let server = async { TlsAcceptor::from(Arc::new(config)).accept(listener.accept().await.unwrap().0).await };
        let (client, server) = tokio::join!(client, server);
        let (client, server) = (client.unwrap(), server.unwrap());
        assert_eq!(client.get_ref().1.negotiated_key_exchange_group().unwrap().name(), group);
        // The key share is in the first message, so no round trip is lost.
        let kind = server.get_ref().1.handshake_kind();
        assert_eq!(kind == Some(HandshakeKind::Full), group != NamedGroup::secp256r1, "{group:?}: {kind:?}");
    }
}

#[tokio::test]
async fn a_ca_file_is_read_and_what_is_wrong_with_it_is_named() {
    let ca = Ca::new();
    let server = Server::start(&ca, Options::default()).await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("ca.pem");
    std::fs::write(&path, pem("CERTIFICATE", &ca.der())).unwrap();
    connect(server.endpoint(), Trust::ca_file(&path).unwrap()).await.expect("by the file");
    let saved_by_an_editor = format!("\u{feff}{}", std::fs::read_to_string(&path).unwrap());
    std::fs::write(&path, saved_by_an_editor.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    connect(server.endpoint(), Trust::ca_file(&path).unwrap()).await.expect("by the same as UTF-16");

    std::fs::write(&path, "not PEM").unwrap();
    let error = Trust::ca_file(&path).expect_err("no certificate");
    assert!(error.to_string().contains("ca.pem") && error.to_string().contains("no certificate"), "{error}");
    std::fs::write(&path, pem("CERTIFICATE", b"no certificate")).unwrap();
    let error = Trust::ca_file(&path).expect_err("no DER");
    assert!(matches!(error, ConfigError::CaFileContent { .. }), "{error}");
    let error = Trust::ca_file(dir.path().join("absent.pem")).expect_err("absent");
    assert!(error.to_string().contains("absent.pem"), "{error}");
}

/// As `openssl req -x509` makes one: it signs itself, and may sign others.
fn own_root(name: &str, not_after: i32, key: &KeyPair) -> CertificateDer<'static> {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(not_after, 1, 1);
    params.self_signed(key).unwrap().der().clone()
}

#[tokio::test]
async fn a_server_certificate_that_is_its_own_root_is_taken_from_the_file_for_its_names_and_time() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("server.pem");
    let key = KeyPair::generate().unwrap();
    let outcome = async |shown: CertificateDer<'static>, in_file: &CertificateDer<'_>| {
        std::fs::write(&path, pem("CERTIFICATE", in_file)).unwrap();
        let certificate = Some((shown, KeyPair::try_from(key.serialize_der()).unwrap()));
        let server = Server::start(&Ca::new(), Options { certificate, ..Options::default() }).await;
        connect(server.endpoint(), Trust::ca_file(&path).unwrap()).await
    };
    let good = own_root(HOST_NAME, 4000, &key);
    outcome(good.clone(), &good).await.expect("the very certificate of the file");

    // Neither a certificate that it could have signed nor another one with its key is accepted.
    let why = tls_error(outcome(own_root(HOST_NAME, 4001, &key), &good).await);
    assert!(why.contains("CA:TRUE") && why.contains("CA:FALSE"), "{why}");
    let other = own_root("other.test", 4000, &key);
    let why = tls_error(outcome(other.clone(), &other).await);
    assert!(why.contains("not valid for name"), "{why}");
    let over = own_root(HOST_NAME, 2001, &key);
    let why = tls_error(outcome(over.clone(), &over).await);
    assert!(why.contains("expired") || why.contains("Expired"), "{why}");
}

#[test]
fn addresses_are_parsed_or_named() {
    for good in ["relay.example.com:443", "192.0.2.1:443", "[2001:db8::1]:443"] {
        Endpoint::new(good).expect(good);
    }
    for bad in ["relay.example.com", "relay.example.com:", ":443", "2001:db8::1:443", "a:70000", "[]:1", ""] {
        let error = Endpoint::new(bad).expect_err(bad);
        assert!(error.to_string().contains(bad) && error.to_string().contains("HOST:PORT"), "{error}");
    }
}

#![allow(clippy::disallowed_methods, reason = "tests read their own files")]
#![allow(clippy::unwrap_used, clippy::unwrap_in_result, reason = "tests")]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Mutex;

use causeway_proto::key::NodePrivate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::{ServerName, UnixTime};
use sha2::{Digest, Sha256};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::task::TaskTracker;
use x509_parser::prelude::*;

use super::leaf::Validity;
use super::*;
use crate::base::lifecycle::clock::wall_clock;

/// Accepts any chain and records it.
#[derive(Debug, Default)]
struct Remember(Mutex<Vec<CertificateDer<'static>>>);

impl ServerCertVerifier for Remember {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let chain = std::iter::once(end_entity).chain(intermediates).map(|cert| cert.clone().into_owned()).collect();
        *self.0.lock().unwrap() = chain;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, cert, dss, &provider().signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // The rustls client cannot parse a challenge certificate either. Checking its signature is the ACME server's job.
        let (_, parsed) = parse_x509_certificate(cert).unwrap();
        if parsed.extensions().iter().any(|extension| extension.oid.to_id_string() == "1.3.6.1.5.5.7.1.31") {
            return Ok(HandshakeSignatureValid::assertion());
        }
        rustls::crypto::verify_tls13_signature(message, cert, dss, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// What a client saw in one handshake.
struct Seen {
    chain: Vec<CertificateDer<'static>>,
    alpn: Option<Vec<u8>>,
    tls13: bool,
}

type ClientStream = tokio_rustls::client::TlsStream<tokio::io::DuplexStream>;
type ServerStream = tokio_rustls::server::TlsStream<tokio::io::DuplexStream>;

/// Runs a real TLS handshake over an in-memory stream, and leaves both sides open.
async fn connect(
    config: &Arc<ServerConfig>,
    alpn: &[&[u8]],
    tls12_only: bool,
) -> Result<(Seen, ClientStream, ServerStream), io::Error> {
    let verifier = Arc::new(Remember::default());
    let versions: &[&rustls::SupportedProtocolVersion] = if tls12_only { &[&version::TLS12] } else { rustls::ALL_VERSIONS };
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&verifier) as Arc<dyn ServerCertVerifier>)
        .with_no_client_auth();
    client.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    let (near, far) = tokio::io::duplex(64 * 1024);
    let acceptor = TlsAcceptor::from(Arc::clone(config));
    let accepted = TaskTracker::new().spawn(acceptor.accept(far));
    let stream = TlsConnector::from(Arc::new(client)).connect(ServerName::try_from("node.example").unwrap(), near).await?;
    let accepted = accepted.await.unwrap()?;
    let (_, connection) = stream.get_ref();
    let chain = verifier.0.lock().unwrap().clone();
    let seen = Seen {
        chain,
        alpn: connection.alpn_protocol().map(<[u8]>::to_vec),
        tls13: connection.protocol_version() == Some(rustls::ProtocolVersion::TLSv1_3),
    };
    Ok((seen, stream, accepted))
}

async fn handshake(config: &Arc<ServerConfig>, alpn: &[&[u8]], tls12_only: bool) -> Result<Seen, io::Error> {
    Ok(connect(config, alpn, tls12_only).await?.0)
}

fn write_pair(dir: &Path, name: &str) {
    let minted = generate::self_signed(&[name.to_owned()]).unwrap();
    fs::write(dir.join("key.pem"), minted.key.serialize_pem()).unwrap();
    fs::write(dir.join("cert.pem"), minted.certificate.pem()).unwrap();
}

fn self_signed(dir: &Path) -> Tls {
    Tls::SelfSigned { file: dir.join("tls/node.example.pem") }
}

fn load(tls: &Tls, names: &[&str]) -> Result<Arc<ServerCertificate>, CertificateError> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    ServerCertificate::load(tls, &names, &NodePrivate::generate().public(), wall_clock())
}

fn files(dir: &Path) -> Tls {
    Tls::Files { cert: dir.join("cert.pem"), key: dir.join("key.pem") }
}

fn subject(cert: &CertificateDer<'_>) -> String {
    let (_, cert) = parse_x509_certificate(cert).unwrap();
    cert.subject().iter_common_name().next().unwrap().as_str().unwrap().to_owned()
}

#[tokio::test]
async fn every_chain_ends_with_a_meta_cert_of_exactly_the_stock_shape() {
    let dir = tempfile::tempdir().unwrap();
    let key = NodePrivate::generate().public();
    let certificate = ServerCertificate::load(&self_signed(dir.path()), &["node.example".into()], &key, wall_clock()).unwrap();
    let config = certificate.server_config().unwrap();
    for tls12_only in [false, true] {
        let seen = handshake(&config, &[], tls12_only).await.unwrap();
        assert_eq!((seen.chain.len(), seen.tls13, seen.alpn), (2, !tls12_only, None));
        let der = seen.chain.last().unwrap();
        let (rest, meta) = parse_x509_certificate(der).unwrap();
        assert!(rest.is_empty());
        assert_eq!(subject(der), format!("derpkey{}", key.to_untyped_hex()));
        assert_eq!(meta.issuer(), meta.subject());
        assert_eq!(meta.raw_serial(), [2]);
        assert_eq!(meta.version(), X509Version::V3);
        assert_eq!(meta.public_key().algorithm.algorithm.to_id_string(), "1.2.840.10045.2.1", "Windows refuses Ed25519");
        let [extension] = meta.extensions() else { panic!("extensions: {:?}", meta.extensions()) };
        assert!(extension.critical && extension.value == [0x30, 0x00], "BasicConstraints, not a CA: {extension:?}");
        assert_eq!(extension.oid.to_id_string(), "2.5.29.19");
        let days = (meta.validity().not_after.timestamp() - meta.validity().not_before.timestamp()) / (24 * 3600);
        assert_eq!(days, 60);
    }
}

#[tokio::test]
async fn http_1_1_is_chosen_when_offered_and_http_2_when_nothing_else_is() {
    let dir = tempfile::tempdir().unwrap();
    let certificate = load(&self_signed(dir.path()), &["n"]).unwrap();
    let config = certificate.server_config().unwrap();
    assert_eq!(handshake(&config, &[b"h2", b"http/1.1"], false).await.unwrap().alpn.as_deref(), Some(&b"http/1.1"[..]));
    assert_eq!(handshake(&config, &[b"h2"], false).await.unwrap().alpn.as_deref(), Some(HTTP2));
    assert!(handshake(&config, &[b"spdy/3"], false).await.is_err());
}

/// A certificate that is kept up to date on paused time.
struct Kept {
    config: Arc<ServerConfig>,
    metrics: IngressMetrics,
    tasks: Tasks,
}

impl Kept {
    fn new(tls: &Tls) -> Self {
        Self::following(load(tls, &["node.example"]).unwrap(), wall_clock)
    }

    fn following(certificate: Arc<ServerCertificate>, clock: fn() -> SystemTime) -> Self {
        let config = certificate.server_config().unwrap();
        let (metrics, tasks) = (IngressMetrics::default(), Tasks::default());
        tasks.tracker.spawn(certificate.keep(tasks.clone(), metrics.clone(), clock));
        Self { config, metrics, tasks }
    }

    /// Waits for the next check. Paused time advances automatically while all tasks are idle.
    async fn next_check(&self) {
        tokio::time::sleep(2 * CHECK_PERIOD).await;
    }

    async fn served(&self) -> String {
        let seen = handshake(&self.config, &[], false).await.unwrap();
        assert!(subject(&seen.chain[seen.chain.len() - 1]).starts_with("derpkey"), "the MetaCert is last");
        subject(&seen.chain[0])
    }

    async fn end(self) {
        self.tasks.end(CHECK_PERIOD).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn changed_files_are_taken_up_and_bad_ones_leave_the_old_pair_in_use() {
    let dir = tempfile::tempdir().unwrap();
    write_pair(dir.path(), "first.example");
    let kept = Kept::new(&files(dir.path()));
    kept.next_check().await;

    write_pair(dir.path(), "second.example.longer");
    kept.next_check().await;
    assert_eq!(kept.served().await, "second.example.longer");

    fs::write(dir.path().join("cert.pem"), "not a certificate").unwrap();
    kept.next_check().await;
    assert_eq!(kept.served().await, "second.example.longer");
    assert_eq!(kept.metrics.certificate_reloads("refused"), 1, "looked at once, not every second");

    fs::remove_file(dir.path().join("cert.pem")).unwrap();
    kept.next_check().await;
    assert_eq!(kept.served().await, "second.example.longer");
    write_pair(dir.path(), "third.example");
    kept.next_check().await;
    assert_eq!(kept.served().await, "third.example");
    kept.end().await;
}

#[tokio::test(start_paused = true)]
async fn files_that_stay_unusable_are_a_finding_until_they_load_even_with_the_same_stamp() {
    let dir = tempfile::tempdir().unwrap();
    write_pair(dir.path(), "first.example");
    let certificate = load(&files(dir.path()), &[]).unwrap();
    let job = certificate.update.clone();
    let kept = Kept::following(certificate, SystemTime::now);
    write_pair(dir.path(), "second.example");
    let key_file = dir.path().join("key.pem");
    let key = fs::read(&key_file).unwrap();
    // As with `chown`, the time, the length and the inode stay.
    let replace_key = |content: &[u8]| {
        fs::write(&key_file, content).unwrap();
        fs::File::open(&key_file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    };
    replace_key(&vec![b'x'; key.len()]);
    kept.next_check().await;
    assert_eq!(job.finding(), None);
    tokio::time::sleep(causeway_proto::outage::LOCAL_GRACE).await;
    assert!(job.finding().unwrap().message.contains("tls.key_file"));

    replace_key(&key);
    kept.next_check().await;
    assert_eq!((job.finding(), &*kept.served().await), (None, "second.example"));
    kept.end().await;
}

/// A certificate for `name` that is valid from one day of 2030 to another.
fn write_dated(dir: &Path, name: &str, days: std::ops::Range<u8>) {
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::CommonName, format!("{name} {}", days.start));
    (params.not_before, params.not_after) = (rcgen::date_time_ymd(2030, 1, days.start), rcgen::date_time_ymd(2030, 1, days.end));
    let key = rcgen::KeyPair::generate().unwrap();
    fs::write(dir.join("cert.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_certificate_that_clients_can_do_more_with_is_served_at_every_moment() {
    static DAY: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(10);
    let clock: fn() -> SystemTime = || rcgen::date_time_ymd(2030, 1, DAY.load(Ordering::Relaxed)).into();
    let dir = tempfile::tempdir().unwrap();
    write_dated(dir.path(), "relay.example", 1..20);
    let certificate = load(&files(dir.path()), &[]).unwrap();
    certificate.expect(Expected::by_name("relay.example"), clock());
    let standing = certificate.standing();
    let kept = Kept::following(certificate, clock);
    let shown = async || {
        kept.next_check().await;
        let reason = standing.borrow().fault().map_or("usable", |(fault, _)| fault.reason());
        (kept.served().await, reason)
    };
    let are = |name: &str, reason: &'static str| (name.to_owned(), reason);
    assert_eq!(shown().await, are("relay.example 1", "usable"));

    for (name, days) in [("www.example", 1..20), ("relay.example", 2..5), ("relay.example", 12..30)] {
        write_dated(dir.path(), name, days);
        assert_eq!(shown().await, are("relay.example 1", "usable"), "the good one stays");
    }
    assert_eq!(kept.metrics.certificate_reloads("refused"), 3);
    DAY.store(13, Ordering::Relaxed);
    assert_eq!(shown().await, are("relay.example 12", "usable"), "the new one's time has come");

    DAY.store(30, Ordering::Relaxed);
    assert_eq!(shown().await, are("relay.example 12", "expired"));
    assert!(standing.borrow().must_step_aside());
    write_dated(dir.path(), "relay.example", 29..31);
    assert_eq!(shown().await, are("relay.example 29", "usable"));
    kept.end().await;
}

#[tokio::test(start_paused = true)]
async fn two_files_that_change_at_different_moments_are_taken_up_together() {
    let (dir, next) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    write_pair(dir.path(), "first.example");
    write_pair(next.path(), "second.example");
    let kept = Kept::new(&files(dir.path()));
    for (first, second) in [("cert.pem", "key.pem"), ("key.pem", "cert.pem")] {
        let before = kept.served().await;
        fs::copy(next.path().join(first), dir.path().join(first)).unwrap();
        kept.next_check().await;
        assert_eq!(kept.served().await, before, "a certificate is never served with another one's key");
        fs::copy(next.path().join(second), dir.path().join(second)).unwrap();
        kept.next_check().await;
        assert_eq!(kept.served().await, "second.example");
        write_pair(dir.path(), "first.example");
        kept.next_check().await;
    }
    kept.end().await;
}

#[tokio::test(start_paused = true)]
async fn links_that_are_turned_to_a_new_pair_are_followed_and_connections_stay() {
    use std::os::unix::fs::symlink;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    // As certbot does: live/cert.pem -> ../archive/N/cert.pem. The old pair stays where it was.
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    fs::create_dir(&live).unwrap();
    let turn_to = |version: &str| {
        for name in ["cert.pem", "key.pem"] {
            let aside = live.join("aside");
            symlink(dir.path().join(version).join(name), &aside).unwrap();
            fs::rename(aside, live.join(name)).unwrap();
        }
    };
    for (version, name) in [("1", "first.example"), ("2", "second.example")] {
        fs::create_dir(dir.path().join(version)).unwrap();
        write_pair(&dir.path().join(version), name);
    }
    turn_to("1");
    let kept = Kept::new(&files(&live));
    let (seen, mut client, mut server) = connect(&kept.config, &[], false).await.unwrap();
    assert_eq!(subject(&seen.chain[0]), "first.example");
    turn_to("2");
    kept.next_check().await;
    assert_eq!(kept.served().await, "second.example");

    let mut received = [0; 5];
    client.write_all(b"still").await.unwrap();
    client.flush().await.unwrap();
    server.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"still", "a connection under the old certificate goes on");

    // As an orchestrator does: the directory itself is a link.
    let whole = dir.path().join("whole");
    symlink(dir.path().join("1"), &whole).unwrap();
    let through = Kept::new(&files(&whole));
    assert_eq!(through.served().await, "first.example");
    symlink(dir.path().join("2"), dir.path().join("aside")).unwrap();
    fs::rename(dir.path().join("aside"), &whole).unwrap();
    through.next_check().await;
    assert_eq!(through.served().await, "second.example");
    through.end().await;
    kept.end().await;
}

#[test]
fn a_pair_is_read_in_whatever_form_it_was_saved_or_named_with_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    let (own, other) =
        (generate::self_signed(&["own".to_owned()]).unwrap(), generate::self_signed(&["other".to_owned()]).unwrap());
    let (cert, key, issuer) = (own.certificate.pem(), own.key.serialize_pem(), other.certificate.pem());
    let utf16 = |text: &str| -> Vec<u8> { format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect() };
    let bytes = |text: &str| text.as_bytes().to_vec();
    let marked = |text: &str| bytes(&format!("\u{feff}{}", text.replace('\n', "\r\n")));
    for (cert_file, key_file, expected) in [
        (bytes(&cert), bytes(&key), Ok(1)),
        (marked(&cert), marked(&key), Ok(1)),
        (utf16(&cert), utf16(&key), Ok(1)),
        ([b"M\xfcller\n", cert.as_bytes()].concat(), bytes(&key), Ok(1)),
        (bytes(&(issuer.clone() + &cert)), bytes(&key), Ok(2)),
        (bytes(&(issuer.clone() + &issuer + &cert + &issuer)), bytes(&(cert.clone() + &key)), Ok(4)),
        (bytes(&issuer), bytes(&key), Err("tls.cert_file: ")),
        (bytes(&issuer), bytes(&key), Err("matches the private key")),
        (own.certificate.der().to_vec(), bytes(&key), Err("openssl x509 -inform der")),
        (bytes(&key), bytes(&cert), Err("at least one PEM certificate")),
        (bytes(&cert), bytes(&cert), Err("swapped")),
        (bytes(&cert), bytes(&key.replace("PRIVATE", "ENCRYPTED PRIVATE")), Err("openssl pkey")),
        (
            bytes(&cert),
            bytes("-----BEGIN PRIVATE KEY-----\nMAA=\n-----END PRIVATE KEY-----\n"),
            Err("RSA with 2048 to 8192 bits"),
        ),
    ] {
        fs::write(dir.path().join("cert.pem"), cert_file).unwrap();
        fs::write(dir.path().join("key.pem"), key_file).unwrap();
        match (Files::of_operator(&dir.path().join("cert.pem"), &dir.path().join("key.pem")).load(), expected) {
            (Ok(Pair { chain, .. }), Ok(len)) => {
                assert_eq!((chain.len(), subject(&chain[0])), (len, "own".to_owned()), "its own comes first");
            }
            (Err(error), Err(told)) => assert!(error.to_string().contains(told), "{error}, not {told}"),
            (loaded, expected) => panic!("{loaded:?}, not {expected:?}"),
        }
    }
}

#[test]
fn who_vouches_for_a_certificate_is_found_in_its_chain() {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, IsCa, KeyPair};

    let params = |name: &str, is_ca| {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
        params.use_authority_key_identifier_extension = true;
        params
    };
    let root = CertifiedIssuer::self_signed(params("root", true), KeyPair::generate().unwrap()).unwrap();
    let middle = |until| {
        let mut params = params("middle", true);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &root).unwrap()
    };
    let (signer, namesake) = (middle(2040), middle(2041));
    let signed = |extensions: Vec<CustomExtension>| {
        let mut params = params("relay.example", false);
        params.custom_extensions = extensions;
        params.signed_by(&KeyPair::generate().unwrap(), &signer).unwrap().der().clone()
    };
    let leaf = |chain: &[&CertificateDer<'static>]| {
        let chain: Vec<_> = chain.iter().map(|der| (*der).clone()).collect();
        Leaf::of(&chain).unwrap()
    };
    let issuer = |chain: &[&CertificateDer<'static>]| leaf(chain).issuer.unwrap();
    assert_eq!(leaf(&[root.der()]).issuer, None);
    let (private, receipts) =
        (signed(Vec::new()), CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 11129, 2, 4, 2], vec![4, 0]));
    let until = |issuer: Issuer| issuer.shown.map(|shown| shown.not_after);
    assert_eq!(until(issuer(&[&private, root.der(), signer.der()])), Some(rcgen::date_time_ymd(2040, 1, 1).into()));
    assert_eq!(until(issuer(&[&private, root.der(), namesake.der()])), None, "another key under the same name");
    assert_eq!((issuer(&[&private]).name.as_str(), issuer(&[&private]).is_intermediate), ("CN=middle", false));
    assert!(issuer(&[&signed(vec![receipts])]).is_intermediate, "roots that all trust sign no servers");

    let name = CustomExtension::from_oid_content(&[2, 5, 29, 17], [&[0x30, 10, 0x82, 8][..], "münchen".as_bytes()].concat());
    let mut params = params("relay.example", false);
    (params.subject_alt_names, params.custom_extensions) = (Vec::new(), vec![name]);
    let unread = params.signed_by(&KeyPair::generate().unwrap(), &signer).unwrap();
    assert!(leaf(&[unread.der()]).malformed.unwrap().contains("xn--"));
}

#[test]
fn files_that_cannot_be_used_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let error = || load(&files(dir.path()), &[]).unwrap_err().to_string();
    assert!(error().contains("tls.cert_file: ") && error().contains("cert.pem"), "{}", error());
    write_pair(dir.path(), "one.example");
    fs::write(dir.path().join("key.pem"), "").unwrap();
    assert!(error().contains("tls.key_file: ") && error().contains("PEM private key"), "{}", error());
    let own = fs::read(dir.path().join("cert.pem")).unwrap();
    write_pair(dir.path(), "other.example");
    fs::write(dir.path().join("cert.pem"), own).unwrap();
    assert!(error().contains("matches the private key"), "{}", error());
}

#[tokio::test]
async fn a_self_signed_certificate_is_kept_and_pinned_as_clients_count_it() {
    let dir = tempfile::tempdir().unwrap();
    let tls = self_signed(dir.path());
    let names = ["node.example", "192.0.2.1", "2001:DB8::0:1"];
    let first = load(&tls, &names).unwrap();
    let pin = first.pin().unwrap();

    // What a client sees: one certificate beside the MetaCert, with this hash, for every name that may be dialled, valid now.
    let seen = handshake(&first.server_config().unwrap(), &[], false).await.unwrap();
    let shown: Vec<_> = seen.chain.iter().filter(|cert| !subject(cert).starts_with("derpkey")).collect();
    let [leaf] = shown[..] else { panic!("{} certificates", shown.len()) };
    assert_eq!(pin, format!("sha256-raw:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(leaf))));
    let wanted: BTreeSet<String> = ["node.example", "192.0.2.1", "2001:db8::1"].map(str::to_owned).into();
    assert_eq!(Leaf::of(std::slice::from_ref(leaf)).unwrap().names(), wanted);
    let Validity { not_before, not_after } = Leaf::of(std::slice::from_ref(leaf)).unwrap().validity;
    assert!(not_before < wall_clock() && not_after > wall_clock() + Duration::from_secs(9 * 365 * 24 * 3600));
    assert!(first.not_ready_because(wall_clock()).is_empty());
    assert!(first.not_ready_because(not_after)[0].contains("has expired"));

    // The next process has the same one.
    assert_eq!(load(&tls, &names).unwrap().pin().unwrap(), pin);
    let Tls::SelfSigned { file } = &tls else { unreachable!() };
    let mode = |path: &Path| std::os::unix::fs::PermissionsExt::mode(&fs::metadata(path).unwrap().permissions()) & 0o777;
    assert_eq!((mode(file), mode(file.parent().unwrap())), (0o600, 0o700));

    assert_eq!(load(&tls, &["node.example", "192.0.2.9"]).unwrap().pin().unwrap(), pin);

    // Another host name, or little time left: a new one. A file that holds something else is not overwritten.
    let renamed = load(&tls, &["other.example", "node.example"]).unwrap().pin().unwrap();
    assert_ne!(renamed, pin);
    let late = not_after - self_signed::LEFT_MIN + Duration::from_secs(60);
    let key = NodePrivate::generate().public();
    let later = ServerCertificate::load(&tls, &["node.example".to_owned()], &key, late).unwrap().pin().unwrap();
    assert_ne!(later, renamed);
    fs::write(file, "something else").unwrap();
    let error = load(&tls, &["node.example"]).unwrap_err().to_string();
    assert!(error.contains("tls.self_signed: ") && error.contains("node.example.pem"), "{error}");
    assert_eq!(fs::read_to_string(file).unwrap(), "something else");
}

#[test]
fn files_of_the_operator_have_no_pin() {
    let dir = tempfile::tempdir().unwrap();
    write_pair(dir.path(), "one.example");
    assert_eq!(load(&files(dir.path()), &[]).unwrap().pin(), None);
}

fn acme(dir: &Path) -> Tls {
    let ca = generate::self_signed(&["directory.example".to_owned()]).unwrap();
    fs::write(dir.join("ca.pem"), ca.certificate.pem()).unwrap();
    Tls::Acme(config::Acme {
        directory: "https://directory.example/dir".to_owned(),
        contact: String::new(),
        domains: vec!["node.example".to_owned()],
        challenge: config::AcmeChallenge::TlsAlpn01,
        profile: None,
        cache_dir: dir.join("acme"),
        ca_file: Some(dir.join("ca.pem")),
        external_account: None,
    })
}

#[tokio::test]
async fn an_acme_handshake_gets_through_only_while_its_challenge_is_under_way() {
    let dir = tempfile::tempdir().unwrap();
    let certificate = load(&acme(dir.path()), &["node.example"]).unwrap();
    let config = certificate.server_config().unwrap();
    assert!(certificate.not_ready_because(wall_clock())[0].contains("has not issued a certificate yet"));
    assert!(handshake(&config, &[ACME_TLS], false).await.is_err());

    let minted = generate::challenge("node.example", &[7; 32], wall_clock()).unwrap().into_pair();
    certificate.challenges.expect_handshake("Node.example", Arc::new(certified_challenge(&minted).unwrap()));
    let seen = handshake(&config, &[ACME_TLS], false).await.unwrap();
    assert_eq!(seen.alpn.as_deref(), Some(ACME_TLS));
    assert_eq!(seen.chain, minted.chain, "and nothing else: no MetaCert");
    // Clients notice nothing of it.
    let seen = handshake(&config, &[b"http/1.1"], false).await.unwrap();
    assert!(subject(&seen.chain[1]).starts_with("derpkey"));

    certificate.challenges.clear();
    assert!(handshake(&config, &[ACME_TLS], false).await.is_err());
}

#[test]
fn certificates_are_renewed_with_a_third_of_their_life_left_and_failures_wait_ever_longer() {
    let dir = tempfile::tempdir().unwrap();
    let tls = acme(dir.path());
    let certificate = load(&tls, &["node.example"]).unwrap();
    let Source::Acme(client) = &certificate.source else { unreachable!() };
    assert_eq!(certificate.renewal_due(client), SystemTime::UNIX_EPOCH, "there is none yet: at once");

    certificate.placeholder.store(false, Ordering::Release);
    let Validity { not_before, not_after } = certificate.leaf().unwrap().validity;
    let lifetime = not_after.duration_since(not_before).unwrap();
    for _ in 0..100 {
        let due = certificate.renewal_due(client).duration_since(not_before).unwrap();
        assert!(due <= lifetime * 2 / 3 + Duration::from_secs(1) && due > lifetime.mul_f64(0.63), "{due:?}");
    }
    let other = load(&tls, &["other.example"]).unwrap();
    other.placeholder.store(false, Ordering::Release);
    assert_eq!(other.renewal_due(client), SystemTime::UNIX_EPOCH, "one for other domains: at once");

    let (mut renewal, mut now) = (Renewal::default(), SystemTime::UNIX_EPOCH);
    assert!(renewal.is_due(now, || now));
    for minutes in [1, 2, 4, 8, 16, 32, 60, 60] {
        let wait = renewal.failed(now);
        let middle = Duration::from_secs(60 * minutes);
        assert!(wait >= middle.mul_f64(0.75) && wait <= middle.mul_f64(1.25), "{wait:?} for {middle:?}");
        assert!(!renewal.is_due(now + wait - Duration::from_secs(1), || now));
        now += wait;
        assert!(renewal.is_due(now, || SystemTime::UNIX_EPOCH));
    }
}

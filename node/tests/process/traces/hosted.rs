//! A collector that requires TLS and credentials, and the `OTEL_EXPORTER_OTLP_*` variables.

use std::sync::Arc;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::TraceServiceServer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;
use tonic::{Request, Status};

use super::Receiver;
use crate::harness::{DEADLINE, Home, write_secret};
use crate::relay::{client, packet};

/// A variable's name after `OTEL_EXPORTER_OTLP_`, and its value.
type Variable<'a> = (&'a str, &'a str);

const SECRET: &str = "hunter2";
const HEADERS: Variable<'_> = ("HEADERS", "x-tenant=a, Authorization=Basic%20hunter2+/==");
const CA: Variable<'_> = ("CERTIFICATE", "collector.crt");
const CERTIFICATE: Variable<'_> = ("CLIENT_CERTIFICATE", "client.crt");
const KEY: Variable<'_> = ("CLIENT_KEY", "client.key");

struct Setup {
    home: Home,
    endpoint: String,
    exports: mpsc::Receiver<ExportTraceServiceRequest>,
}

fn certificate(home: &Home, name: &str) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    write_secret(&home.path(&format!("{name}.crt")), &pair.cert.pem());
    write_secret(&home.path(&format!("{name}.key")), &pair.signing_key.serialize_pem());
    (pair.cert.der().clone(), PrivateKeyDer::Pkcs8(pair.signing_key.serialize_der().into()))
}

fn acceptor(home: &Home, is_mutual: bool) -> TlsAcceptor {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut clients = RootCertStore::empty();
    clients.add(certificate(home, "client").0).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(clients), Arc::clone(&provider)).build().unwrap();
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let builder = if is_mutual { builder.with_client_cert_verifier(verifier) } else { builder.with_no_client_auth() };
    let (own, key) = certificate(home, "collector");
    let mut config = builder.with_single_cert(vec![own], key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config).into()
}

/// A refusal quotes the credentials, as some services do.
fn authorize(request: Request<()>) -> Result<Request<()>, Status> {
    let values: Vec<_> = request.metadata().get_all("authorization").iter().map(|value| value.to_str().unwrap()).collect();
    if values == ["Basic hunter2+/=="] { Ok(request) } else { Err(Status::unauthenticated(values.concat())) }
}

impl Setup {
    async fn new(is_mutual: bool) -> Self {
        let home = Home::new();
        let acceptor = acceptor(&home, is_mutual);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        let (sender, exports) = mpsc::channel(64);
        let (connections, incoming) = mpsc::channel(1);
        let service = TraceServiceServer::with_interceptor(Receiver(sender), authorize);
        let tasks = TaskTracker::new();
        tasks.spawn(tonic::transport::Server::builder().add_service(service).serve_with_incoming(ReceiverStream::new(incoming)));
        tasks.spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let Ok(mut tls) = acceptor.accept(tcp).await else { continue };
                assert_eq!(tls.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
                let (mut near, far) = tokio::io::duplex(4096);
                connections.send(std::io::Result::Ok(far)).await.unwrap();
                drop(tokio::io::copy_bidirectional(&mut tls, &mut near).await);
            }
        });
        Self { home, endpoint, exports }
    }

    fn command(&self, variables: &[Variable<'_>]) -> Command {
        let endpoint = format!("otlp.endpoint='{}'", self.endpoint);
        let mut command = self.home.command(&["--set", &endpoint, "--set", "otlp.sample_ratio=1.0", "--set", "log.filter=trace"]);
        command.current_dir(self.home.dir.path()).env("SSL_CERT_FILE", "collector.crt");
        command.envs(variables.iter().map(|(name, value)| (format!("OTEL_EXPORTER_OTLP_{name}"), value)));
        command
    }

    /// Runs a node for one packet. Returns its warnings, after checking whether the collector got a trace.
    async fn relay(&mut self, variables: &[Variable<'_>], is_exported: bool) -> String {
        let mut node = self.home.start_command(self.command(variables)).await;
        let (mut connection, key) = client(&node, false).await;
        connection.sender().send(&key, b"traced").await.unwrap();
        packet(&mut connection).await;
        drop(connection);
        // With a client connected, the node would exit without waiting for the collector.
        node.until_metric("causeway_clients_connections", |connections| connections == 0.0).await;
        node.signal(rustix::process::Signal::TERM);
        assert_eq!(node.ended().await.code(), Some(0));
        let log = node.log();
        assert_eq!(log.lines().find(|line| line.contains(SECRET)), None);
        let warnings = log.lines().filter(|line| line.contains(" WARN ")).collect::<Vec<_>>().join("\n");
        let exports = std::iter::from_fn(|| self.exports.try_recv().ok()).count();
        assert_eq!(exports > 0, is_exported, "{variables:?}: {warnings}");
        warnings
    }

    /// Both `--check` and a start must fail with this message.
    async fn assert_refused(&self, variables: &[Variable<'_>], message: &str) {
        for arguments in [&["--check"][..], &[]] {
            let output = timeout(DEADLINE, self.command(variables).args(arguments).output()).await.unwrap().unwrap();
            let error = String::from_utf8(output.stderr).unwrap();
            assert!(!output.status.success() && error.contains(message) && !error.contains(SECRET), "{message}: {error}");
        }
    }
}

#[tokio::test]
async fn the_system_roots_and_a_header_suffice() {
    Setup::new(false).await.relay(&[HEADERS, ("TRACES_HEADERS", ""), ("COMPRESSION", "gzip")], true).await;
}

#[tokio::test]
async fn a_client_certificate_is_presented_and_the_variables_for_traces_take_precedence() {
    let mut setup = Setup::new(true).await;
    setup.relay(&[HEADERS, CA], false).await;
    let general = [HEADERS, CA, CERTIFICATE, KEY];
    setup.relay(&general, true).await;
    let specific = [
        ("TRACES_HEADERS", HEADERS.1),
        ("TRACES_CERTIFICATE", CA.1),
        ("TRACES_CLIENT_CERTIFICATE", CERTIFICATE.1),
        ("TRACES_CLIENT_KEY", KEY.1),
    ];
    setup.relay(&[general.map(|(name, _)| (name, "wrong")), specific].concat(), true).await;
}

#[tokio::test]
async fn a_failed_export_is_logged_with_its_cause() {
    let mut setup = Setup::new(false).await;
    let warnings = setup.relay(&[("HEADERS", "authorization=old-hunter2")], false).await;
    assert!(warnings.contains("Unauthenticated"), "{warnings}");
    let warnings = setup.relay(&[HEADERS, ("CERTIFICATE", "client.crt"), ("INSECURE", "true")], false).await;
    assert!(warnings.contains("invalid peer certificate"), "{warnings}");
    setup.endpoint = setup.endpoint.replace("127.0.0.1", "localhost");
    let warnings = setup.relay(&[HEADERS], false).await;
    assert!(warnings.contains("not valid for name"), "{warnings}");
}

#[tokio::test]
async fn variables_alone_neither_turn_tracing_on_nor_stop_a_node() {
    let mut setup = Setup::new(false).await;
    let endpoint = std::mem::take(&mut setup.endpoint);
    let warnings = setup.relay(&[("ENDPOINT", &endpoint), HEADERS, KEY], false).await;
    assert!(warnings.contains("OTEL_EXPORTER_OTLP_ENDPOINT: is ignored"), "{warnings}");
    setup.endpoint = endpoint.replace("https", "http");
    let warnings = setup.relay(&[KEY, ("PROTOCOL", "http/protobuf")], false).await;
    for expected in ["_CLIENT_KEY: is ignored", "_PROTOCOL: is ignored"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
}

#[tokio::test]
async fn an_invalid_variable_is_named_without_its_secret() {
    let mut setup = Setup::new(false).await;
    let cases: [(&[Variable<'_>], &str); 12] = [
        (&[("HEADERS", "a=b,hunter2")], "OTEL_EXPORTER_OTLP_HEADERS: entry 2 is invalid"),
        (&[("TRACES_HEADERS", "Authorization: Basic hunter2==")], "OTLP_TRACES_HEADERS: entry 1 is invalid"),
        (&[("HEADERS", "hunter2=")], "entry 1 has an empty value"),
        (&[("HEADERS", "a=hunter2%0A")], "entry 1 has an invalid value"),
        (&[("CERTIFICATE", "missing")], "OTLP_CERTIFICATE: failed to read"),
        (&[("CERTIFICATE", "client.key")], "OTLP_CERTIFICATE: client.key: expected PEM certificates"),
        (&[CERTIFICATE], "requires OTEL_EXPORTER_OTLP_CLIENT_KEY"),
        (&[KEY], "requires OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"),
        (&[KEY, ("CLIENT_CERTIFICATE", "client.key")], "CLIENT_CERTIFICATE: client.key: expected PEM certificates"),
        (&[CERTIFICATE, ("CLIENT_KEY", SECRET)], "CLIENT_KEY: failed to read"),
        (&[CERTIFICATE, ("CLIENT_KEY", "client.crt")], "CLIENT_KEY: client.crt: expected an unencrypted PEM private key"),
        (&[CERTIFICATE, ("CLIENT_KEY", "collector.key")], "to match OTEL_EXPORTER_OTLP_CLIENT_KEY"),
    ];
    for (variables, message) in cases {
        setup.assert_refused(variables, message).await;
    }
    let https = setup.endpoint.clone();
    setup.endpoint = https.replace("https", "http");
    setup.assert_refused(&[("HEADERS", SECRET)], "OTLP_HEADERS: entry 1").await;
    setup.endpoint = https.replace("//", "//user:hunter2@");
    setup.assert_refused(&[], "put credentials in OTEL_EXPORTER_OTLP_HEADERS").await;
}

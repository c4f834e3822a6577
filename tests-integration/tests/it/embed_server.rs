//! `causeway_node::embed`: a node without files, behind the program's own HTTP server.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytes::BytesMut;
use causeway_client::{ClientBuilder, ConnectError, Connection, Endpoint, Event};
use causeway_node::embed::{Config, DerpHandler, Error, Node, NodePrivate};
use causeway_proto::derp::upgrade::RequestHead;
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::metrics::{Scrape, http_get, http_status};
use causeway_tests_integration::programs::{self, Programs};
use causeway_tests_integration::talking::Talking;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls_pki_types::PrivateKeyDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

fn open_config() -> Config {
    Config::standalone("localhost").set("admission.open", true)
}

fn client(address: SocketAddr, key: &NodePrivate) -> ClientBuilder {
    ClientBuilder::new(key.clone()).endpoint(Endpoint::at(address, "localhost").plain())
}

async fn connect(client: ClientBuilder) -> Result<Connection, ConnectError> {
    client.connect(&TaskTracker::new(), &CancellationToken::new()).await
}

/// Connects a client without fast start and one with it, and sends a packet from the first to the second.
async fn exchange(address: SocketAddr) -> anyhow::Result<[Connection; 2]> {
    let (a, b) = (NodePrivate::generate(), NodePrivate::generate());
    let first = connect(client(address, &a)).await?;
    let mut second = connect(client(address, &b).server_key(first.info().server_key)).await?;
    assert!(!first.info().fast_start && second.info().fast_start);
    first.sender().send(&b.public(), b"hello").await?;
    assert_eq!(timeout(DEADLINE, second.recv()).await??, Event::Packet { src: a.public(), payload: "hello".into() });
    Ok([first, second])
}

async fn closed(mut connection: Connection) -> anyhow::Result<()> {
    Ok(timeout(DEADLINE, async { while connection.recv().await.is_ok() {} }).await?)
}

/// Runs `serve` for each connection, until the returned set is dropped.
fn serve_each<F>(listener: TcpListener, serve: impl Fn(TcpStream, SocketAddr) -> F + Send + 'static) -> JoinSet<()>
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let mut server = JoinSet::new();
    server.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((socket, remote)) = listener.accept().await {
            connections.spawn(serve(socket, remote));
        }
    });
    server
}

async fn with_hyper(
    derp: DerpHandler,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    remote: SocketAddr,
) -> anyhow::Result<()> {
    let service = service_fn(move |request| std::future::ready(Ok::<_, Infallible>(derp.handle(request, remote))));
    Ok(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades().await?)
}

/// An HTTP server that owns its socket, and so can omit the response.
async fn without_hyper(derp: DerpHandler, mut socket: TcpStream, remote: SocketAddr) -> anyhow::Result<()> {
    let mut buffered = BytesMut::new();
    let head = loop {
        ensure!(socket.read_buf(&mut buffered).await? > 0, "the request is incomplete");
        if let Some(head) = RequestHead::take(&mut buffered)? {
            break head;
        }
    };
    let headers = head.headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
    let response = derp.upgrade_response(&headers);
    assert_eq!(response.is_none(), head.fast_start());
    if let Some(response) = response {
        let headers = response.headers().iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()));
        socket.write_all(format!("HTTP/1.1 {}\r\n{}\r\n", response.status(), headers.collect::<String>()).as_bytes()).await?;
    }
    let (reading, writing) = socket.into_split();
    Ok(derp.accept(tokio::io::join(std::io::Cursor::new(buffered).chain(reading), writing), remote)?)
}

async fn causeway(node: &Node, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new(Programs::get()?.causeway());
    let output = command.arg("--socket").arg(&node.ready().listeners.operator_socket).args(arguments).output().await?;
    ensure!(output.status.success(), "causeway {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_axum_example_relays_beside_its_own_routes() -> anyhow::Result<()> {
    let mut command = Command::new(programs::example("embed_axum")?);
    command.arg("127.0.0.1:0");
    let example = Talking::start(command, "listening on ")?;
    let address: SocketAddr = example.said().rsplit(' ').next().context("an address")?.parse()?;
    assert_eq!(http_get(&format!("http://{address}/")).await?, "my application\n");
    assert_eq!(http_status(&format!("http://{address}/derp")).await?, (426, "DERP requires connection upgrade\n".to_owned()));
    let [first, second] = exchange(address).await?;
    let (exit, first, second) = tokio::join!(tokio::task::spawn_blocking(|| example.interrupt()), closed(first), closed(second));
    exit?.and(first).and(second)
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_streams_are_admitted_limited_counted_and_drained() -> anyhow::Result<()> {
    let invalid = Node::start_with(open_config().set("region.id", 0)).await.unwrap_err();
    assert!(invalid.to_string().starts_with("region.id: "), "{invalid}");
    let undecided = Node::start_with(Config::standalone("localhost")).await.unwrap_err();
    assert!(undecided.to_string().contains("admission.open = true"), "{undecided}");

    let (dir, denied, server_key) = (tempfile::tempdir()?, NodePrivate::generate(), NodePrivate::generate());
    let deny_file = dir.path().join("denied");
    std::fs::write(&deny_file, denied.public().to_text())?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let config = open_config()
        .external_listener(address)
        .server_key(server_key.clone())
        .set("metrics.listen", "127.0.0.1:0")
        .set("limits.connections", 3)
        .set("admission.sources", "deny_file")
        .set("admission.deny_file", deny_file.display());
    let node = Node::start_with(config).await?;
    let (derp, ready) = (node.derp_handler(), node.ready());
    assert_eq!(ready.listeners.derp, address.to_string());
    let handler = derp.clone();
    let _server = serve_each(listener, move |socket, remote| without_hyper(handler.clone(), socket, remote));
    let accept = || derp.accept(tokio::io::duplex(1024).0, address);

    assert!(matches!(connect(client(address, &denied)).await, Err(ConnectError::Closed { .. })));
    let [first, second] = exchange(address).await?;
    assert_eq!(first.info().server_key, server_key.public());
    let third = connect(client(address, &NodePrivate::generate())).await?;
    assert_eq!((derp.is_accepting(), accept()), (false, Err(Error::NotAccepting)));
    let scrape = Scrape::read(&ready.listeners.metrics).await?;
    assert_eq!(scrape.sum("causeway_derp_logins_total", &[]), Some(3.0));
    assert_eq!(scrape.sum("causeway_ingress_refused_connections_total", &[]), Some(1.0));

    causeway(&node, &["node", "reload"]).await?;
    let map = wait_for("the DERP map", DEADLINE, async || Ok(causeway(&node, &["-o", "json", "derpmap"]).await.ok())).await?;
    assert!(map.contains(&address.port().to_string()) && !map.contains("sha256-raw"), "{map}");

    let drain = causeway(&node, &["node", "drain", "embedded", "--even-if-crowded"]);
    tokio::try_join!(drain, closed(first), closed(second), closed(third))?;
    assert_eq!((derp.is_accepting(), accept()), (false, Err(Error::NotAccepting)));
    causeway(&node, &["node", "undrain", "embedded"]).await?;
    let [first, second] = exchange(address).await?;

    let data_dir = Path::new(&ready.listeners.operator_socket).parent().context("a directory")?;
    assert!(data_dir.exists());
    tokio::try_join!(node.shutdown(), closed(first), closed(second))?;
    assert!(!data_dir.exists());
    assert_eq!(accept(), Err(Error::Stopped));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_handler_upgrades_to_derp_or_to_a_websocket() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let node = Node::start_with(open_config().external_listener(address)).await?;
    let derp = node.derp_handler();
    let _server = serve_each(listener, move |socket, remote| with_hyper(derp.clone(), socket, remote));
    let answer = async |headers: &str| {
        let (mut socket, mut head) = (TcpStream::connect(address).await?, String::new());
        socket
            .write_all(format!("GET /derp HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n{headers}\r\n").as_bytes())
            .await?;
        while !head.ends_with("\r\n\r\n") {
            head.push(socket.read_u8().await?.into());
        }
        anyhow::Ok((head, socket.read_u8().await?))
    };

    let (head, first_byte) = answer("Upgrade: DERP\r\n").await?;
    let key = format!("derp-public-key: {}", node.ready().derp_public_key);
    assert!(["HTTP/1.1 101", "upgrade: DERP", "derp-version: 2", &key].iter().all(|part| head.contains(part)), "{head}");
    assert_eq!(first_byte, 0x01, "a ServerKey frame");
    // The key and its answer are those of RFC 6455 section 1.3.
    let websocket = "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let (head, first_byte) = answer(&format!("{websocket}Sec-WebSocket-Protocol: derp\r\n")).await?;
    assert!(head.contains("sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{head}");
    assert_eq!(first_byte, 0x82, "a binary message");
    assert!(answer(&format!("{websocket}Sec-WebSocket-Protocol: derpy\r\n")).await?.0.starts_with("HTTP/1.1 400"));
    node.shutdown().await?;
    assert!(answer("Upgrade: DERP\r\n").await?.0.starts_with("HTTP/1.1 503"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_clients_work_behind_the_programs_tls() -> anyhow::Result<()> {
    let Some(program) = fixture("derp-go") else { return Ok(()) };
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let tls = rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(vec![certified.cert.der().clone()], key)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let config = open_config().set("advertise.ipv4", "127.0.0.1").set("advertise.ipv6", "none");
    let node = Node::start_with(config.external_listener(listener.local_addr()?)).await?;
    let (derp, tls) = (node.derp_handler(), TlsAcceptor::from(Arc::new(tls)));
    let _server = serve_each(listener, move |socket, remote| {
        let (derp, handshake) = (derp.clone(), tls.accept(socket));
        async move { with_hyper(derp, handshake.await?, remote).await }
    });

    let dir = tempfile::tempdir()?;
    let (map_file, ca_file) = (dir.path().join("map.json"), dir.path().join("ca.pem"));
    let map = wait_for("the DERP map", DEADLINE, async || Ok(causeway(&node, &["-o", "json", "derpmap"]).await.ok())).await?;
    std::fs::write(&map_file, map)?;
    std::fs::write(&ca_file, certified.cert.pem())?;
    let mut command = tokio::process::Command::new(program);
    command.arg("-map").arg(map_file).arg("-ca").arg(ca_file);
    let output = command.args(["one-node", "ping", "packet-64k", "peer-gone-on-leave"]).output().await?;
    ensure!(output.status.success(), "{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    node.shutdown().await
}

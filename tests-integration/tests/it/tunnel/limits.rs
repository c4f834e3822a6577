//! A peer that has not authenticated cannot make a node buffer much: the limits of `docs/limits.md`, under a memory cap.

use causeway_client::Trust;
use causeway_client::quicpipe::Ids;
use causeway_client::quicpipe::quinn::crypto::rustls::QuicClientConfig;
use causeway_client::quicpipe::quinn::{ClientConfig, ConnectionError, Endpoint, TokioRuntime};
use causeway_tests_integration::files::write_program;
use futures::future::try_join_all;
use tokio::io::AsyncWrite;

use super::*;

/// The node's heap and stacks may take this much.
const MEMORY_MAX: usize = 256 << 20;
/// What each peer offers. Together they exceed [`MEMORY_MAX`].
const OFFERED: usize = 64 << 20;
const PEERS: usize = 8;
/// Socket buffers take a few megabytes that the node never reads.
const ACCEPTED_MAX: usize = 16 << 20;

/// Sends `head`, and then `filler` again and again. Fails unless the peer closes early.
async fn flood(mut to: impl AsyncWrite + Unpin, head: &[u8], filler: &[u8]) -> anyhow::Result<()> {
    let (mut sent, mut next) = (0, head);
    while sent < OFFERED && timeout(DEADLINE, to.write_all(next)).await.context("the node neither reads nor closes")?.is_ok() {
        (sent, next) = (sent + next.len(), filler);
    }
    ensure!(sent < ACCEPTED_MAX, "the node has taken {sent} bytes");
    Ok(())
}

fn upgrade(path: &str, headers: &str, frame: &[u8]) -> Vec<u8> {
    [format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\n{headers}\r\n\r\n").as_bytes(), frame].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_listener_closes_on_an_endless_message() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let capped = dir.path().join("capped");
    write_program(
        &capped,
        &format!("#!/bin/sh\nexec prlimit --data={MEMORY_MAX} '{}' \"$@\"\n", Programs::get()?.causewayd().display()),
    )?;
    let sets = ["tx3.listen=127.0.0.1:0", "turbo.listen=127.0.0.1:0", "turbo.on_derp_port=true", "quicpipe.listen=127.0.0.1:0"];
    let sets = sets.into_iter().chain(["quicpipe.allow_anonymous=true"]).flat_map(|set| ["--set", set]);
    let arguments: Vec<_> = ["--regions", "1", "--nodes-per-region", "1"].into_iter().chain(sets).map(str::to_owned).collect();
    let cluster = Cluster::start_as(Some(&capped), &arguments).await?;
    let user = User::new(cluster.dir(), "user")?;
    user.login(&invite(&cluster, "user", None).await?).await?;
    let (node, listeners) = (cluster.node("a-1"), &cluster.node("a-1").listeners);
    let [tx3, metrics] = [&node.tx3, &listeners.metrics].map(|url| url.split('/').nth(2).unwrap_or_default());

    // TLS records that hold a ClientHello of 16 MiB.
    let record = |head: &[u8]| [&b"\x16\x03\x01\x40\x00"[..], head, &vec![0; 0x4000 - head.len()]].concat();
    let tls = (record(b"\x01\xff\xff\xff"), record(b""));
    let text = vec![b'a'; 0x4000];
    let header = (b"GET / HTTP/1.1\r\nX: ".to_vec(), text.clone());
    let body = (b"POST /generate_204 HTTP/1.1\r\nHost: x\r\nContent-Length: 4000000000\r\n\r\n".to_vec(), text.clone());
    let login = (upgrade("/derp", "Upgrade: DERP", &[2, 0xff, 0xff, 0xff, 0xff]), text.clone());
    let websocket = |path| {
        let headers = "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: derp\r\n\
                       Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==";
        (upgrade(path, headers, &[0x82, 0xff, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]), text.clone())
    };
    let mut cases: Vec<(&str, _)> = [&listeners.derp, &listeners.mesh, &node.turbotunnel, tx3].map(|at| (at, tls.clone())).into();
    cases.push((metrics, header.clone()));
    let requests = [header, body, login, websocket("/derp"), websocket("/tx3"), websocket("/turbo")];
    cases.extend(requests.map(|request| (listeners.plain_http.as_str(), request)));
    for (at, (head, filler)) in cases {
        let floods = (0..PEERS).map(async |_| flood(TcpStream::connect(at).await?, &head, &filler).await);
        try_join_all(floods).await.with_context(|| format!("{at}: {}", head[..head.len().min(24)].escape_ascii()))?;
    }

    let mut tls = Trust::ca_file(&cluster.ready().ca_file)?.client_config().as_ref().clone();
    tls.alpn_protocols = vec![b"h3".to_vec()];
    let client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    let endless_headers = async |_| {
        let endpoint =
            Endpoint::new(Ids::for_relay().endpoint(), None, std::net::UdpSocket::bind(ANY_PORT)?, Arc::new(TokioRuntime))?;
        let connection = endpoint.connect_with(client.clone(), node.quicpipe.parse()?, "a-1.causeway.test")?.await?;
        // A HEADERS frame of 4 GiB.
        flood(connection.open_bi().await?.0, &[1, 0xc0, 0, 0, 1, 0, 0, 0, 0], &text).await?;
        let closed = connection.closed().await;
        ensure!(matches!(&closed, ConnectionError::ApplicationClosed(close) if close.reason == "request too large"), "{closed}");
        Ok(())
    };
    try_join_all((0..PEERS).map(endless_headers)).await.context("quicpipe")?;

    let service = Service::start().await?;
    let (_exposed, address) = user.start(&["expose", &service.address]).await?;
    user.reaches(&address).await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

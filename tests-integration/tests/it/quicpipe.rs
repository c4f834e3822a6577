//! QUIC between two programs that know no more of each other than a relay. Items are those of the protocol's checklist.

mod certificates;
mod datagrams;
mod direct;
mod interop;
mod kernel;
mod nodes;
mod refusals;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::quicpipe::quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use causeway_client::quicpipe::quinn::{ClientConfig, Connection, ServerConfig, TransportConfig};
use causeway_client::quicpipe::{Claims, Peer, PeerBuilder, PeerKey, TokenKey};
use causeway_client::{CancellationToken, ClientBuilder, Endpoint, Event, NodePrivate, TaskTracker, Trust};
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use data_encoding::{BASE64, HEXLOWER};
use rustls::pki_types::PrivateKeyDer;
use tempfile::TempDir;
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(60);

/// The key that signs tokens.
const TOKEN_KEY: &str = "tokens.key";

/// A fleet whose relays take peers of this machine, and those who have a token.
async fn fleet(regions: u32, nodes_per_region: u32, sets: &[&str]) -> anyhow::Result<(Cluster, Peers)> {
    let dir = tempfile::tempdir()?;
    let tokens = TokenKey::load_or_make(&dir.path().join(TOKEN_KEY))?;
    let keys = format!("quicpipe.token_keys=['{}']", tokens.public());
    let common = ["quicpipe.listen=127.0.0.1:0", "quicpipe.allow_private=true", &keys];
    let cluster = Cluster::start(regions, nodes_per_region, &[&common[..], sets].concat()).await?;
    let peers = Peers::new(&cluster, tokens, dir)?;
    Ok((cluster, peers))
}

/// The certificate by which those who are called are known, and its key, in the fleet's directory.
const CERTIFICATE: &str = "peer.pem";
const KEY: &str = "peer-key.pem";

/// The relay of a node, by an address without a name.
fn relay(cluster: &Cluster, node: &str) -> anyhow::Result<Endpoint> {
    let address: SocketAddr = cluster.node(node).quicpipe.parse().context("nodes[].quicpipe of the ready file")?;
    Ok(Endpoint::at(address, &format!("{node}.causeway.test")))
}

/// Peers of a fleet, and what ends them.
struct Peers {
    tasks: TaskTracker,
    cancel: CancellationToken,
    trust: Trust,
    tokens: TokenKey,
    /// Has the key of the tokens.
    dir: TempDir,
    /// How the one who calls trusts the one who is called.
    client: ClientConfig,
    server: ServerConfig,
}

impl Peers {
    fn new(cluster: &Cluster, tokens: TokenKey, dir: TempDir) -> anyhow::Result<Self> {
        let own = rcgen::generate_simple_self_signed(["peer".to_owned()])?;
        std::fs::write(cluster.dir().join(CERTIFICATE), own.cert.pem())?;
        std::fs::write(cluster.dir().join(KEY), own.signing_key.serialize_pem())?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(own.cert.der().clone())?;
        let mut client = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_no_client_auth();
        client.alpn_protocols = vec![b"test".to_vec()];
        let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
        let mut server = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key)?;
        server.alpn_protocols = vec![b"test".to_vec()];
        let mut transport = TransportConfig::default();
        transport.keep_alive_interval(Some(Duration::from_millis(300)));
        let transport = Arc::new(transport);
        let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(client)?));
        client.transport_config(Arc::clone(&transport));
        let mut server = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server)?));
        server.transport_config(transport);
        let trust = Trust::ca_file(&cluster.ready().ca_file)?;
        Ok(Self { tasks: TaskTracker::new(), cancel: CancellationToken::new(), trust, tokens, dir, client, server })
    }

    /// For an hour.
    fn claims(subject: &str) -> Claims {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Claims::new(subject, now.as_secs() + 3600)
    }

    fn token(&self, subject: &str) -> String {
        self.tokens.sign(&Self::claims(subject))
    }

    async fn register(&self, peer: PeerBuilder) -> anyhow::Result<Peer> {
        let peer = peer.trust(self.trust.clone()).token(self.token("somebody"));
        Ok(peer.register(&self.tasks, &self.cancel).await?)
    }

    /// Lets one call the other, whose first datagrams it carries itself.
    async fn join(&self, caller: &Peer, called: &Peer) -> anyhow::Result<(Connection, Connection)> {
        called.serve(self.server.clone());
        let carry = async |datagram: bytes::Bytes| called.take_first(&datagram);
        let call = caller.connect(self.client.clone(), "peer", carry);
        let answer = async { Ok::<_, anyhow::Error>(called.accept().await.context("the peer has ended")?.await?) };
        let (called, answered) = timeout(DEADLINE, async { tokio::join!(call, answer) }).await?;
        Ok((called?, answered?))
    }

    async fn end(self) {
        self.cancel.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

fn random(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rand::fill(&mut bytes[..]);
    bytes
}

/// Sends `len` bytes and wants them back.
async fn there_and_back(connection: &Connection, len: usize) -> anyhow::Result<()> {
    let data = random(len);
    let (mut send, mut receive) = connection.open_bi().await?;
    let write = async {
        send.write_all(&data).await?;
        Ok::<_, anyhow::Error>(send.finish()?)
    };
    let (written, read) = tokio::join!(write, receive.read_to_end(len));
    written?;
    ensure!(read? == data, "other bytes came back");
    Ok(())
}

/// Returns what comes, up to `len` bytes.
async fn echo(connection: &Connection, len: usize) -> anyhow::Result<()> {
    let (mut send, mut receive) = connection.accept_bi().await?;
    send.write_all(&receive.read_to_end(len).await?).await?;
    Ok(send.finish()?)
}

async fn exchange(from: &Connection, to: &Connection, len: usize) -> anyhow::Result<()> {
    let exchange = async { tokio::join!(there_and_back(from, len), echo(to, len)) };
    let (sent, echoed) = timeout(DEADLINE, exchange).await.context("no exchange in time")?;
    sent.and(echoed)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_programs_hold_a_connection_that_the_relay_cannot_read() -> anyhow::Result<()> {
    let (mut cluster, peers) = fleet(1, 1, &[]).await?;
    let relay = relay(&cluster, "a-1")?;
    let key = PeerKey::generate();
    cluster.guard_secret(&BASE64.encode(key.expose_bytes()));
    cluster.guard_secret(&HEXLOWER.encode(key.expose_bytes()));
    let (caller, called) =
        (peers.register(Peer::at(relay.clone())).await?, peers.register(Peer::at(relay.clone()).key(key)).await?);
    ensure!(caller.registered().node == "a-1.causeway.test", "{:?}", caller.registered());
    let (there, here) = peers.join(&caller, &called).await?;
    exchange(&there, &here, 3_000_000).await?;
    exchange(&here, &there, 1000).await?;

    // Both may call, and several connections go side by side.
    let (back, forth) = peers.join(&called, &caller).await?;
    exchange(&back, &forth, 100_000).await?;
    exchange(&there, &here, 100_000).await?;
    let mut others = Vec::new();
    for _ in 0..6 {
        others.push(peers.join(&caller, &called).await?);
    }
    for (there, here) in others.iter().chain([&(there, here)]) {
        exchange(there, here, 10_000).await?;
    }

    // A fleet that has just been formed does not take such claims at once.
    wait_for("both peers are listed", DEADLINE, async || {
        let said = cluster.causeway_json("a-1", &["quicpipe", "ls"]).await?;
        Ok(said.as_array().filter(|listed| listed.len() == 2).map(|_| ()))
    })
    .await?;
    let name = called.registration().to_string();
    let said = cluster.causeway_json("a-1", &["quicpipe", "get", &name]).await?;
    let address = called.registered().observed.context("an address")?.to_string();
    ensure!(said["registration"] == name.as_str() && said["node"] == "a-1" && said["address"] == address.as_str(), "{said}");
    ensure!(said["subject"] == "somebody", "{said}");
    let key_file = peers.dir.path().join(TOKEN_KEY);
    let key_file = key_file.to_str().context("a path")?;
    let said = cluster.causeway_json("a-1", &["quicpipe", "token", "a guest", "--key-file", key_file]).await?;
    let token = said["token"].as_str().context("a token")?;
    let guest = Peer::at(relay.clone()).trust(peers.trust.clone()).token(token).register(&peers.tasks, &peers.cancel).await?;
    ensure!(guest.registered().ok && said["public_key"] == peers.tokens.public().as_str(), "{said}");
    drop(guest);
    wait_for("who ends is not registered any more", DEADLINE, async || {
        let said = cluster.causeway_json("a-1", &["quicpipe", "stats"]).await?;
        Ok((said["registrations"] == 2).then_some(()))
    })
    .await?;
    let said = cluster.causeway_json("a-1", &["quicpipe", "stats"]).await?;
    ensure!(said["registrations"] == 2 && said["datagrams"]["forwarded"].as_u64() > Some(2000), "{said}");
    let nobody = cluster.causeway("a-1", &["quicpipe", "get", &"00".repeat(16)]).await?;
    ensure!(nobody.status.code() == Some(3), "{nobody:?}");

    let metrics = cluster.metrics("a-1").await?;
    let forwarded = metrics.sum("causeway_quicpipe_datagrams_total", &[("outcome", "forwarded")]).unwrap_or_default();
    ensure!(forwarded > 2000.0 && metrics.sum("causeway_quicpipe_registrations", &[]) == Some(2.0), "{forwarded}");
    peers.end().await;
    cluster.finish(&["a-1"], &Expected::default()).await
}

/// Item 4, and 32: both first datagrams come by DERP.
#[tokio::test(flavor = "multi_thread")]
async fn whoever_is_connected_by_derp_can_be_called() -> anyhow::Result<()> {
    let (cluster, peers) = fleet(1, 1, &[]).await?;
    let door: SocketAddr = cluster.node("a-1").listeners.derp.parse()?;
    let login = async |key: NodePrivate| {
        let client = ClientBuilder::new(key).endpoint(Endpoint::at(door, "a-1.causeway.test")).trust(peers.trust.clone());
        client.connect(&peers.tasks, &peers.cancel).await
    };
    let key = NodePrivate::generate();
    let (caller_derp, mut called_derp) = (login(NodePrivate::generate()).await?, login(key.clone()).await?);
    let (caller, called) =
        (peers.register(Peer::at(relay(&cluster, "a-1")?)).await?, peers.register(Peer::at(relay(&cluster, "a-1")?)).await?);
    called.serve(peers.server.clone());
    let (sender, to) = (caller_derp.sender(), key.public());
    let call = caller.connect_by_derp(peers.client.clone(), "peer", sender, &to);
    let answer = async {
        let mut first = 0;
        let incoming = loop {
            tokio::select! {
                incoming = called.accept() => break incoming.context("the peer has ended")?,
                event = called_derp.recv() => if let Event::Packet { payload, .. } = event? {
                    first += usize::from(called.take_first_of_derp(&payload));
                },
            }
        };
        Ok::<_, anyhow::Error>((incoming.await?, first))
    };
    let began = tokio::time::Instant::now();
    let (there, here) = timeout(DEADLINE, async { tokio::join!(call, answer) }).await?;
    let ((here, first), there) = (here?, there?);
    ensure!(first >= 1 && began.elapsed() < Duration::from_secs(1), "{first} datagrams, {:?}", began.elapsed());
    exchange(&there, &here, 100_000).await?;
    peers.end().await;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_the_network_of_its_name() -> anyhow::Result<()> {
    let (cluster, peers) = fleet(1, 1, &["admission.networks=[{ name = 'acme', connections = 2 }]"]).await?;
    let register = async |subject: &str| {
        let mut claims = Peers::claims(subject);
        "acme".clone_into(&mut claims.tenant);
        let peer = Peer::at(relay(&cluster, "a-1")?).trust(peers.trust.clone()).token(peers.tokens.sign(&claims));
        anyhow::Ok(peer.register(&peers.tasks, &peers.cancel).await?)
    };
    let (caller, called) = (register("laptop").await?, register("nas").await?);
    ensure!(register("third").await.is_err(), "the network has three registrations");
    let (there, here) = peers.join(&caller, &called).await?;
    exchange(&there, &here, 1_000_000).await?;

    // With QUIC's headers, acknowledgements and retransmissions.
    let used = crate::networks::used_by(&cluster, "acme", "nas").await?;
    let sent = [&here, &there].map(|end| end.stats().udp_tx.bytes);
    ensure!(used.iter().zip(sent).all(|(bytes, sent)| (1_000_000..=sent).contains(bytes)), "{used:?} of {sent:?}");
    peers.end().await;
    cluster.finish(&["a-1"], &Expected::default()).await
}

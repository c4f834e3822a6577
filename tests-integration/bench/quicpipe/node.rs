//! A node with a quicpipe listener, and pairs of peers that are registered there.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use causeway_client::Trust;
use causeway_client::quicpipe::socket::Port;
use causeway_client::quicpipe::{Claims, PeerKey, TokenKey};
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::registering::Relay;

use super::traffic::{PAIRS, Pair, Way};
use crate::relay::fleet_with;

pub(super) struct Node {
    pub(super) cluster: Cluster,
    pub(super) at: SocketAddr,
    relay: Relay,
    tokens: TokenKey,
}

impl Node {
    /// Starts a node at this address, with the additional options in `sets`.
    pub(super) async fn start(at: Ipv4Addr, sets: &[&str]) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let tokens = TokenKey::load_or_make(&dir.path().join("tokens.key"))?;
        let (listen, keys) = (format!("quicpipe.listen={at}:0"), format!("quicpipe.token_keys=['{}']", tokens.public()));
        let cluster = fleet_with(1, 1, &[&[&listen, &keys, "quicpipe.allow_private=true"], sets].concat()).await?;
        let (_, port) = cluster.node("a-1").quicpipe.rsplit_once(':').context("nodes[].quicpipe of the ready file")?;
        let at = SocketAddr::from((at, port.parse()?));
        let relay = Relay::new(at, "a-1.causeway.test", &Trust::ca_file(&cluster.ready().ca_file)?)?;
        Ok(Self { cluster, at, relay, tokens })
    }

    pub(super) fn pid(&self) -> u32 {
        self.cluster.node("a-1").pid
    }

    /// Registers these keys for `subject`, and returns their socket.
    pub(super) async fn register(&self, subject: &str, socket: UdpSocket, keys: &[PeerKey]) -> anyhow::Result<Arc<Port>> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let token = self.tokens.sign(&Claims::new(subject, now.as_secs() + 3600));
        self.relay.register(&token, socket, keys).await.with_context(|| subject.to_owned())
    }

    /// Registers a pair of peers for each sender's and receiver's socket in `ends`.
    pub(super) async fn pairs(&self, ends: impl IntoIterator<Item = (UdpSocket, UdpSocket)>) -> anyhow::Result<Vec<Pair>> {
        let mut pairs = Vec::new();
        for (number, (from, to)) in ends.into_iter().enumerate() {
            let key = PeerKey::generate();
            let from = self.register(&format!("sender {number}"), from, &[PeerKey::generate()]).await?;
            let to = self.register(&format!("receiver {number}"), to, std::slice::from_ref(&key)).await?;
            pairs.push(Pair { from, to, key });
        }
        Ok(pairs)
    }

    /// The route to this node, for every pair.
    pub(super) fn ways(&self) -> [Way; PAIRS] {
        [Way { to: self.at, channel: None }; PAIRS]
    }
}

//! A listener for tests only. "Pigeon post" is the smallest protocol that reaches a client on another node.
//!
//! A datagram consists of a 32-byte key and a message. A datagram without a message registers its sender under the key,
//! and is echoed once the node has claimed the key. Any other datagram is delivered to the key's holder, on any node.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use causeway_control::Alpn;
use causeway_control::presence::{OwnerLog, PresenceView};
use causeway_proto::presence::ClaimKey;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

use crate::dataplane::mesh::streams::Streams;
use crate::server::listener::tcp::BindError;
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::contract::Door;

/// The mesh protocol between nodes. Each stream carries one datagram.
const FLIGHT: Alpn = Alpn("causeway-pigeon/1");

const KEY_LEN: usize = 32;
const DATAGRAM_LEN_MAX: usize = 1500;

/// The listener, bound but not yet serving.
#[derive(Debug)]
pub(crate) struct PigeonLoft(UdpSocket);

impl Door for PigeonLoft {
    type Settings = SocketAddr;
    type Open = ();

    fn bind(listen: SocketAddr) -> Result<Self, BindError> {
        let bind = || {
            let socket = std::net::UdpSocket::bind(listen)?;
            socket.set_nonblocking(true)?;
            UdpSocket::from_std(socket)
        };
        bind().map(Self).map_err(|source| BindError::new("pigeon.listen", listen, source))
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        self.0.local_addr().map(|address| ("pigeon", address)).into_iter().collect()
    }

    fn open(self, node: &mut NodeContext) -> anyhow::Result<()> {
        let post = Arc::new(Post {
            socket: self.0,
            holders: Mutex::default(),
            claims: node.claims.clone(),
            view: Arc::clone(&node.view),
            streams: Arc::clone(&node.streams),
        });
        let (landing, tasks, runtime) = (Arc::clone(&post), node.tasks.clone(), node.control.clone());
        node.protocols.add_streams(FLIGHT, move |mut stream, _| {
            let post = Arc::clone(&landing);
            tasks.spawn_on(&runtime, async move {
                let mut datagram = Vec::new();
                if stream.read_to_end(&mut datagram).await.is_ok() {
                    post.deliver(&datagram).await;
                }
            });
        })?;
        node.tasks.spawn_on(&node.control, post.run(node.tasks.cancel.clone()));
        Ok(())
    }
}

struct Post {
    socket: UdpSocket,
    holders: Mutex<HashMap<ClaimKey, SocketAddr>>,
    claims: OwnerLog,
    view: Arc<PresenceView>,
    streams: Arc<Streams>,
}

impl Post {
    async fn run(self: Arc<Self>, cancel: CancellationToken) {
        let mut buffer = [0; DATAGRAM_LEN_MAX];
        while let Some(Ok((len, from))) = cancel.run_until_cancelled(self.socket.recv_from(&mut buffer)).await {
            // Errors are ignored, because tests resend a datagram that gets no answer.
            drop(self.take(&buffer[..len], from).await);
        }
    }

    async fn take(&self, datagram: &[u8], from: SocketAddr) -> io::Result<()> {
        let Some((key, message)) = parse(datagram) else { return Ok(()) };
        if message.is_empty() {
            let now_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
            self.claims.claim(key, false, now_us).map_err(io::Error::other)?;
            self.holders.lock().insert(key, from);
            self.socket.send_to(datagram, from).await?;
        } else if !self.deliver(datagram).await
            && let Some(holder) = self.view.prefer(&key, &|_| false)
        {
            let mut stream = self.streams.open(holder.rank.node, FLIGHT).await.map_err(io::Error::other)?;
            stream.write_all(datagram).await?;
            stream.shutdown().await?;
        }
        Ok(())
    }

    /// Delivers a datagram to the local holder of its key. Returns whether it was sent.
    async fn deliver(&self, datagram: &[u8]) -> bool {
        let holder = parse(datagram).and_then(|(key, _)| self.holders.lock().get(&key).copied());
        let Some(holder) = holder else { return false };
        self.socket.send_to(datagram, holder).await.is_ok()
    }
}

fn parse(datagram: &[u8]) -> Option<(ClaimKey, &[u8])> {
    let (key, message) = datagram.split_first_chunk::<KEY_LEN>()?;
    Some((ClaimKey::session(*key), message))
}

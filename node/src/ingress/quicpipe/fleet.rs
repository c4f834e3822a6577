//! Locates peers on other nodes, and forwards datagrams between nodes (`quicpipe.md` section 5).
//!
//! As in every protocol, a presence claim records which node holds a registration. A peer's connection ids can be
//! derived only from its key, which is sent only to nodes that have datagrams for the peer.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use causeway_client::quicpipe::socket::{Port, Run};
use causeway_control::PeerStream;
use causeway_proto::id::NodeId;
use causeway_proto::quicpipe::mesh::{NameId, Party, Record, encode_datagrams};
use causeway_proto::quicpipe::{Destination, PeerKey, RegistrationId, destination};
use quinn::udp::Transmit;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::claims::Claims;
use super::links::{Links, MESH};
use super::metrics::{Outcome, QuicpipeMetrics};
use super::registrations::{Registrations, Route};
use super::verdict::{Lost, Refusal};
use super::xdp::Xdp;
use crate::dataplane::mesh::streams::Streams;

/// How long a registration request waits for the peer's previous node to hand it over.
const TAKE_TIME: Duration = Duration::from_secs(1);

/// Bytes read from another node at once.
const READ_LEN: usize = 64 << 10;

/// The relay's shared state: its registrations, its presence claims and its mesh streams to other nodes.
pub(super) struct Fleet {
    pub(super) claims: Claims,
    pub(super) streams: Arc<Streams>,
    pub(super) links: Links,
    pub(super) registrations: Registrations,
    /// The socket that delivers datagrams from other nodes to local peers.
    pub(super) port: Arc<Port>,
    /// The XDP program, which forwards datagrams before they reach user space.
    pub(super) xdp: Xdp,
    pub(super) metrics: QuicpipeMetrics,
}

impl std::fmt::Debug for Fleet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fleet").field("claims", &self.claims).finish_non_exhaustive()
    }
}

impl Fleet {
    /// Updates the claim on a peer to match whether it is currently registered here.
    pub(super) fn sync_claim(&self, id: &RegistrationId) {
        self.claims.sync_claim(id, || self.registrations.is_here(id));
        self.metrics.registrations.set(self.registrations.count() as i64);
    }

    /// Adds the traffic that XDP has forwarded to the metrics and the egress count.
    pub(super) fn count_kernel(&self) {
        let [datagrams, bytes] = self.xdp.take_new_traffic();
        self.metrics.count_kernel(datagrams, bytes);
        self.registrations.account_for_xdp(datagrams, bytes);
    }

    /// Removes expired registrations, and retries failed claims.
    pub(super) fn sweep(&self, now: Instant) {
        self.count_kernel();
        let mut changed = self.registrations.expire(now);
        if self.claims.take_behind() {
            changed.extend(self.registrations.here().into_iter().filter(|id| !self.claims.is_made(id)));
        }
        changed.iter().for_each(|id| self.sync_claim(id));
    }

    /// Drops the peers that registered at another node while this node was unreachable.
    pub(super) fn follow(&self, now: Instant) {
        let left = self.registrations.leave(|id| self.claims.is_made(id) && self.claims.elsewhere(id).is_some(), now);
        left.iter().for_each(|id| self.sync_claim(id));
    }

    /// Asks the previous node of a peer that is registering here to hand it over. The reply includes the peer's newest connection
    /// id.
    pub(super) async fn fetch(&self, key: &PeerKey, subject: &str) -> Result<(), Refusal> {
        let registration = key.registration();
        let Some(holder) = self.claims.elsewhere(&registration) else { return Ok(()) };
        let take = Record::Take { registration, subject: NameId::of(subject) };
        match timeout(TAKE_TIME, self.ask(holder.node, &take)).await {
            Ok(Ok(Record::Refused)) => return Err(Refusal::Owned),
            Ok(Ok(Record::Taken { newest: 0 })) => self.claims.hide(&registration, holder),
            Ok(Ok(Record::Taken { newest })) => self.registrations.learn(key.clone(), newest, Instant::now()),
            // Without an answer, the newest registration wins.
            _ => tracing::debug!(node = %holder.node, "the previous node of a quicpipe peer did not respond"),
        }
        Ok(())
    }

    async fn ask(&self, node: NodeId, question: &Record) -> io::Result<Record> {
        let mut stream = self.streams.open(node, MESH).await.map_err(io::Error::other)?;
        let mut buf = BytesMut::new();
        question.encode(&mut buf);
        stream.write_all_buf(&mut buf).await?;
        stream.flush().await?;
        loop {
            if stream.read_buf(&mut buf).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(answer) = Record::decode(&mut buf).map_err(io::Error::other)? {
                return Ok(answer);
            }
        }
    }

    /// Sends datagrams to the node that holds their receiver.
    pub(super) fn forward(&self, run: &Run<'_>, to: &RegistrationId, from: &Party) -> Outcome {
        self.send(to, records(run, false, from))
    }

    /// Sends datagrams with an unknown id to every node. The node that holds the receiver delivers them, and replies
    /// with the receiver's key.
    pub(super) fn seek(&self, run: &Run<'_>, from: &Party) -> Outcome {
        let records = records(run, true, from);
        let asked = self.claims.nodes().filter(|node| self.links.push(*node, records.clone())).count();
        if asked == 0 { Lost::UnknownId.into() } else { Outcome::Sought }
    }

    fn send(&self, to: &RegistrationId, records: Bytes) -> Outcome {
        match self.claims.elsewhere(to) {
            Some(holder) if self.links.push(holder.node, records) => Outcome::ToNode,
            Some(_) => Outcome::Busy,
            None => Lost::UnknownId.into(),
        }
    }

    /// Handles the records that another node sends, until its stream closes.
    pub(super) async fn serve(&self, mut stream: PeerStream, node: NodeId) -> io::Result<()> {
        let (mut buf, mut answer) = (BytesMut::new(), BytesMut::new());
        loop {
            buf.reserve(READ_LEN);
            if stream.read_buf(&mut buf).await? == 0 {
                return Ok(());
            }
            let now = Instant::now();
            while let Some(record) = Record::decode(&mut buf).map_err(io::Error::other)? {
                match record {
                    Record::Datagrams { is_sought, hops, each, from, bytes } => {
                        let datagrams = Datagrams { each: each.into(), bytes: &bytes, from, hops };
                        let outcome = self.arrive(&datagrams, is_sought.then_some(node), now);
                        self.metrics.count(outcome, datagrams.count(), bytes.len());
                    }
                    Record::Found { key, newest } => self.registrations.learn(key, newest, now),
                    Record::Take { registration, subject } => {
                        self.registrations.give(&registration, subject, now).encode(&mut answer);
                        self.sync_claim(&registration);
                    }
                    Record::Taken { .. } | Record::Refused => {}
                }
            }
            if !answer.is_empty() {
                stream.write_all_buf(&mut answer).await?;
                stream.flush().await?;
            }
        }
    }

    /// Forwards datagrams that came from another node. `asking` is set to that node if it sent them to all nodes in search of
    /// their receiver.
    fn arrive(&self, datagrams: &Datagrams<'_>, asking: Option<NodeId>, now: Instant) -> Outcome {
        let Datagrams { each, bytes, from, hops } = datagrams;
        let id = match destination(&bytes[..(*each).min(bytes.len())]) {
            Ok(Destination::Peer(id)) => id,
            Ok(Destination::Relay) => return Lost::UnknownId.into(),
            Err(why) => return why.into(),
        };
        match self.registrations.arrive(from, &id, datagrams.count(), bytes.len(), *hops, now) {
            Ok(Route::Here(location)) => {
                if let Some((node, found)) = asking.zip(self.registrations.search_reply(&id)) {
                    let mut records = BytesMut::new();
                    found.encode(&mut records);
                    self.links.push(node, records.freeze());
                }
                let (destination, src_ip) = (location.address, location.ours);
                let sent = Transmit { destination, ecn: None, contents: bytes, segment_size: Some(*each), src_ip };
                if self.port.send(&sent).is_ok() { Outcome::FromNode } else { Outcome::Unsent }
            }
            // Every node received a copy, and only the one that holds the peer answers.
            Ok(_) | Err(Lost::UnknownId) if asking.is_some() => Outcome::Sought,
            Ok(Route::Node(to, _)) => {
                let mut records = BytesMut::new();
                encode_datagrams(false, hops.saturating_add(1), from, *each, bytes, &mut records);
                self.send(&to, records.freeze())
            }
            Ok(Route::Anywhere(_)) => Lost::UnknownId.into(),
            Err(why) => why.into(),
        }
    }
}

/// A batch of datagrams from another node, with the same sender and receiver.
struct Datagrams<'a> {
    each: usize,
    bytes: &'a [u8],
    from: Party,
    hops: u8,
}

impl Datagrams<'_> {
    const fn count(&self) -> usize {
        self.bytes.len().div_ceil(self.each)
    }
}

fn records(run: &Run<'_>, is_sought: bool, from: &Party) -> Bytes {
    let mut records = BytesMut::new();
    encode_datagrams(is_sought, 1, from, run.each, run.bytes, &mut records);
    records.freeze()
}

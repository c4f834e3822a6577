//! Peers at other nodes: who is where, and the datagrams between the two (`quicpipe.md` section 5).
//!
//! Which node has a registration is claimed, as at every door. Which ids belong to it says its key alone, and only nodes that have something
//! for it are told that.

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

/// How long another node may take to give a peer away: who registers waits for it.
const TAKE_TIME: Duration = Duration::from_secs(1);

/// What is read from a node at once.
const READ_LEN: usize = 64 << 10;

/// What the fleet is made of for this door.
pub(super) struct Fleet {
    pub(super) claims: Claims,
    pub(super) streams: Arc<Streams>,
    pub(super) links: Links,
    pub(super) registrations: Registrations,
    /// By which peers are sent what comes from other nodes.
    pub(super) port: Arc<Port>,
    /// What passes on datagrams before this program sees them.
    pub(super) xdp: Xdp,
    pub(super) metrics: QuicpipeMetrics,
}

impl std::fmt::Debug for Fleet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fleet").field("claims", &self.claims).finish_non_exhaustive()
    }
}

impl Fleet {
    /// Tells the fleet whether a peer is registered here, as it is now.
    pub(super) fn tell(&self, id: &RegistrationId) {
        self.claims.tell(id, || self.registrations.is_here(id));
        self.metrics.registrations.set(self.registrations.count() as i64);
    }

    /// Counts what the kernel has passed on by itself.
    pub(super) fn count_kernel(&self) {
        let [datagrams, bytes] = self.xdp.news();
        self.metrics.count_kernel(datagrams, bytes);
        self.registrations.account_for_xdp(datagrams, bytes);
    }

    /// Ends what is over, and tells what could not be told before.
    pub(super) fn tidy(&self, now: Instant) {
        self.count_kernel();
        let mut news = self.registrations.expire(now);
        if self.claims.take_behind() {
            news.extend(self.registrations.here().into_iter().filter(|id| !self.claims.is_made(id)));
        }
        news.iter().for_each(|id| self.tell(id));
    }

    /// Lets peers go that have registered elsewhere while this node did not answer.
    pub(super) fn follow(&self, now: Instant) {
        let left = self.registrations.leave(|id| self.claims.is_made(id) && self.claims.elsewhere(id).is_some(), now);
        left.iter().for_each(|id| self.tell(id));
    }

    /// Lets the node that had a peer let it go, since it registers here. What it knows of the peer's ids comes along.
    pub(super) async fn fetch(&self, key: &PeerKey, subject: &str) -> Result<(), Refusal> {
        let registration = key.registration();
        let Some(holder) = self.claims.elsewhere(&registration) else { return Ok(()) };
        let take = Record::Take { registration, subject: NameId::of(subject) };
        match timeout(TAKE_TIME, self.ask(holder.node, &take)).await {
            Ok(Ok(Record::Refused)) => return Err(Refusal::Owned),
            Ok(Ok(Record::Taken { newest: 0 })) => self.claims.hide(&registration, holder),
            Ok(Ok(Record::Taken { newest })) => self.registrations.learn(key.clone(), newest, Instant::now()),
            // The newest registration counts.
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

    /// Sends datagrams to the node where their peer is.
    pub(super) fn forward(&self, run: &Run<'_>, to: &RegistrationId, from: &Party) -> Outcome {
        self.send(to, records(run, false, from))
    }

    /// Offers datagrams to every node: the one that has their peer passes them on, and tells whose they are.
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

    /// Takes what another node sends, until its stream ends.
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
                        self.tell(&registration);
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

    /// Passes on datagrams of another node's peer. `asking` is the node that does not know where they belong.
    fn arrive(&self, datagrams: &Datagrams<'_>, asking: Option<NodeId>, now: Instant) -> Outcome {
        let Datagrams { each, bytes, from, hops } = datagrams;
        let id = match destination(&bytes[..(*each).min(bytes.len())]) {
            Ok(Destination::Peer(id)) => id,
            Ok(Destination::Relay) => return Lost::UnknownId.into(),
            Err(why) => return why.into(),
        };
        match self.registrations.arrive(from, &id, datagrams.count(), bytes.len(), *hops, now) {
            Ok(Route::Here(place)) => {
                if let Some((node, found)) = asking.zip(self.registrations.tell(&id)) {
                    let mut records = BytesMut::new();
                    found.encode(&mut records);
                    self.links.push(node, records.freeze());
                }
                let (destination, src_ip) = (place.address, place.ours);
                let sent = Transmit { destination, ecn: None, contents: bytes, segment_size: Some(*each), src_ip };
                if self.port.send(&sent).is_ok() { Outcome::FromNode } else { Outcome::Unsent }
            }
            // Every node was asked: whoever has the peer answers.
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

/// Datagrams of another node's peer, which go the same way.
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

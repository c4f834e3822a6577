//! Migrates sessions to other nodes during a drain or shutdown (`turbo.md` section 6). Connections to services stay on
//! this node until the drain deadline, and the session's new node reaches them over the mesh.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use causeway_client::turbo::{Restored, Session, Stream};
use causeway_control::{Alpn, PeerStream};
use causeway_proto::id::NodeId;
use causeway_proto::turbo::mesh::{Answer, LEFT_LEN, Left, OFFER_LEN, Offer, SessionName};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy, copy_bidirectional, sink, split};
use tokio::time::{Instant, timeout, timeout_at};

use super::config::Dialect;
use super::elsewhere::{ANSWER_DEADLINE, ask, read_message, send_flushed};
use super::metrics::Refused;
use super::services::join_stock;
use super::sessions::{Sessions, key};
use crate::dataplane::mesh::streams::STREAMS_PER_NODE_MAX;

/// The mesh protocols that migrate a session, and that reconnect its streams to their services on the old node.
pub(super) const SESSION: Alpn = Alpn("causeway-turbo-session/1");
pub(super) const STREAM: Alpn = Alpn("causeway-turbo-stream/1");

/// Maximum concurrent migrations to one node.
const AT_ONCE_MAX: usize = 8;

/// Maximum size of a migrating session's state. Only a raised `turbo.session_buffer_bytes` lets a session exceed it.
const STATE_LEN_MAX: usize = 32 << 20;

/// The progress of a migration.
struct Leaving {
    waiting: Mutex<Vec<SessionName>>,
    /// The number of streams in the sessions offered so far.
    streams: AtomicUsize,
    by: Instant,
}

impl Sessions {
    /// Migrates every session that another node accepts, preferring nodes in this region.
    pub(super) async fn move_away(&self, by: Instant) {
        let leaving = Leaving { waiting: Mutex::new(self.names()), streams: AtomicUsize::new(0), by };
        for mut nodes in self.fleet.others() {
            while !nodes.is_empty() && !leaving.waiting.lock().is_empty() {
                let at_once = AT_ONCE_MAX.min(leaving.waiting.lock().len());
                let ways = nodes.iter().flat_map(|node| std::iter::repeat_n(*node, at_once));
                let done = join_all(ways.map(|node| self.move_to(node, &leaving))).await;
                // Drop the nodes that failed, and offer the remaining sessions to the others.
                nodes.retain(|node| !done.contains(&Err(*node)));
            }
        }
    }

    /// Migrates sessions to one node. Returns that node as the error if it accepts no more, or if the deadline has
    /// passed.
    async fn move_to(&self, node: NodeId, leaving: &Leaving) -> Result<(), NodeId> {
        let opened = timeout_at(leaving.by, self.fleet.streams.open(node, SESSION)).await;
        let mut stream = opened.map_err(|_| node)?.map_err(|_| node)?;
        while Instant::now() < leaving.by {
            let Some(session) = leaving.waiting.lock().pop() else { return Ok(()) };
            if self.offer(&mut stream, session, leaving).await.is_none() {
                leaving.waiting.lock().push(session);
                break;
            }
        }
        Err(node)
    }

    /// Offers one session, which continues here if it is refused. Returns `None` if the other node does not answer.
    async fn offer(&self, stream: &mut PeerStream, session: SessionName, leaving: &Leaving) -> Option<()> {
        let known = self.table.lock().get(&session).and_then(|entry| Some((entry.carriers.clone(), entry.hello, entry.claim?)));
        // Skip a session that has ended or has no claim. Without a claim, its carriers could not find it on another
        // node.
        let Some((carriers, hello, claim)) = known else { return Some(()) };
        let Some(standing) = carriers.stand_still().await else { return Some(()) };
        let (state, streams) = (standing.state(), standing.streams());
        let is_too_much = leaving.streams.fetch_add(streams, Ordering::Relaxed) + streams > STREAMS_PER_NODE_MAX;
        if is_too_much || state.len() > STATE_LEN_MAX {
            return Some(());
        }
        let offer = Offer { hello, claimed_us: claim.clock_us, len: state.len() as u32 };
        if ask(stream, &[&offer.to_bytes(), state].concat()).await? == Answer::Refused {
            return Some(());
        }
        let Some(away) = standing.give_away() else { return send_flushed(stream, &[Answer::Refused as u8]).await };
        // From here on, the session either continues on the other node or is lost.
        self.away.lock().insert(session, away);
        self.table.lock().remove(&session);
        let confirmed = timeout(ANSWER_DEADLINE, send_flushed(stream, &[Answer::Taken as u8])).await.ok().flatten();
        self.fleet.release(key(&session), claim);
        if confirmed.is_none() {
            tracing::info!(%session, "failed to migrate a turbo session to another node; the session is lost");
            self.away.lock().remove(&session);
        }
        Some(())
    }

    /// Accepts sessions that migrate from the node `from`.
    pub(super) fn take_sessions(self: &Arc<Self>, mut stream: PeerStream, from: NodeId) {
        let sessions = Arc::clone(self);
        self.spawn(async move { while sessions.take_session(&mut stream, from).await.is_some() {} });
    }

    async fn take_session(self: &Arc<Self>, stream: &mut PeerStream, from: NodeId) -> Option<()> {
        let offer = Offer::from_bytes(&read_message::<OFFER_LEN>(stream).await?)?;
        let len = Some(offer.len as usize).filter(|len| *len <= STATE_LEN_MAX)?;
        let mut state = Vec::new();
        timeout(ANSWER_DEADLINE, (&mut *stream).take(len as u64).read_to_end(&mut state)).await.ok()?.ok()?;
        let slot = self.slot(&self.table.lock(), &offer.hello);
        let prepared = slot.and_then(|slot| match Session::restore(&state, self.config()) {
            Ok(restored) if offer.hello.client.is_none() == (self.dialect == Dialect::Stock) => Ok((slot, restored)),
            _ => Err(Refused::State),
        });
        let (slot, Restored { session, driver, streams, .. }) = match prepared {
            Ok(prepared) => prepared,
            Err(Refused::Ending) => return None,
            Err(why) => {
                self.metrics().refused(why);
                return send_flushed(stream, &[Answer::Refused as u8]).await;
            }
        };
        send_flushed(stream, &[Answer::Taken as u8]).await?;
        if read_message(stream).await? != [Answer::Taken as u8] {
            return Some(());
        }
        self.fleet.view.clock().observe(offer.claimed_us);
        self.metrics().session_begun(true);
        self.begin(self.table.lock(), &offer.hello, session, driver, slot);
        for (id, stream) in streams {
            let left = Left { session: offer.hello.session, stream: id };
            self.spawn(self.streams.track_future(Arc::clone(self).join_left(stream, left, from)));
        }
        Some(())
    }

    /// Reconnects a migrated stream to its service through the session's previous node.
    async fn join_left(self: Arc<Self>, mut stream: Stream, left: Left, from: NodeId) {
        let Ok(mut service) = self.fleet.streams.open(from, STREAM).await else { return };
        if ask(&mut service, &left.to_bytes()).await != Some(Answer::Taken) {
            return;
        }
        // Copy the bytes unchanged. If the stream is framed and acknowledges its end (`Channel::Checked`), its two endpoints
        // detect a truncation themselves.
        match self.dialect {
            Dialect::Causeway => drop(copy_bidirectional(&mut stream, &mut service).await),
            Dialect::Stock => drop(join_stock(stream, service).await),
        }
    }

    /// Accepts a mesh stream from a migrated session's new node, and connects it to the service connection that stayed
    /// here.
    pub(super) fn take_stream(self: &Arc<Self>, mut stream: PeerStream) {
        let sessions = Arc::clone(self);
        self.spawn(async move {
            let Some(left) = read_message::<LEFT_LEN>(&mut stream).await.as_ref().and_then(Left::from_bytes) else { return };
            let here = sessions.away.lock().get(&left.session).and_then(|away| away.go_on(left.stream));
            let answer = if here.is_some() { Answer::Taken } else { Answer::Refused };
            if let (Some(()), Some(here)) = (send_flushed(&mut stream, &[answer as u8]).await, here) {
                sessions.pass(here, stream).await;
            }
        });
    }

    /// Copies between a local service and a migrated session. The service's output is delivered in full even if the
    /// service has closed or the drain deadline has passed.
    async fn pass(&self, here: DuplexStream, session: PeerStream) {
        let ((mut from_service, mut to_service), (mut from_session, mut to_session)) = (split(here), split(session));
        let forth = async {
            let ending = self.ending.load_full();
            let copied = ending.run_until_cancelled(copy(&mut from_session, &mut to_service)).await;
            drop(to_service.shutdown().await);
            if !matches!(copied, Some(Ok(_))) {
                // Closing with unread data would send a reset, which could overtake the service's last output.
                drop(copy(&mut from_session, &mut sink()).await);
            }
        };
        let back = async {
            drop(copy(&mut from_service, &mut to_session).await);
            drop(to_session.shutdown().await);
        };
        tokio::join!(forth, back);
    }
}

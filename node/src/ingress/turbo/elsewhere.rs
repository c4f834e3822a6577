//! Forwards a carrier (a client connection that carries a Turbo Tunnel session) to the node that holds its session (`turbo.md`
//! section 6).

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use causeway_client::turbo::{Io, SessionEnd};
use causeway_control::presence::PresenceEvent;
use causeway_control::{Alpn, PeerStream};
use causeway_proto::presence::KeySpace;
use causeway_proto::turbo::mesh::{Answer, Hello, SessionName};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, split};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{interval, timeout};

use super::metrics::Refused;
use super::sessions::{Sessions, key};

/// The mesh protocol that forwards carriers.
pub(super) const CARRIER: Alpn = Alpn("causeway-turbo-carrier/1");

/// How long another node may take to send a request or to answer one.
pub(super) const ANSWER_DEADLINE: Duration = Duration::from_secs(5);

/// Interval between attempts to claim sessions while the fleet does not yet accept such claims.
const CLAIM_PAUSE: Duration = Duration::from_millis(500);

impl Sessions {
    /// Opens a stream to the session on the node that holds it. Returns `None` if no reachable node has the session.
    pub(super) async fn reach(&self, hello: &Hello) -> Option<PeerStream> {
        let key = key(&hello.session);
        while let Some(owner) = self.fleet.elsewhere(&key) {
            let mut stream = match self.fleet.streams.open(owner.node, CARRIER).await {
                Ok(stream) => stream,
                Err(error) => {
                    tracing::debug!(session = ?hello.session, %error, "failed to reach the node that holds a turbo session");
                    return None;
                }
            };
            match ask(&mut stream, &hello.to_bytes()).await? {
                Answer::Taken => return Some(stream),
                // That node no longer has the session. Hide its stale claim and try the next claim.
                Answer::Refused => self.fleet.view.hide(key, owner),
            }
        }
        None
    }

    /// Accepts a carrier that another node forwards.
    pub(super) fn take_carrier(self: &Arc<Self>, mut stream: PeerStream) {
        let sessions = Arc::clone(self);
        self.tasks.spawn_on(&self.packet, async move {
            let carried = async {
                let hello = read_message(&mut stream).await.as_ref().and_then(Hello::from_bytes).ok_or(Refused::Silent)?;
                let here = sessions.find(&hello.session);
                let answer = if here.is_some() { Answer::Taken } else { Answer::Refused };
                send_flushed(&mut stream, &[answer as u8]).await.ok_or(Refused::Silent)?;
                sessions.carry(here.ok_or(Refused::UnknownSession)?, Box::new(stream), BytesMut::new(), &hello).await
            };
            if let Some(Err(why)) = sessions.tasks.cancel.run_until_cancelled(carried).await {
                sessions.metrics().refused(why);
            }
        });
    }

    /// Follows presence changes. Aborts local sessions that were since opened on another node, and wakes the carriers
    /// that are waiting for their session.
    pub(super) async fn follow(self: Arc<Self>) {
        let (mut events, mut pause) = (self.fleet.view.subscribe(), interval(CLAIM_PAUSE));
        loop {
            let claimed = tokio::select! {
                () = self.tasks.cancel.cancelled() => return,
                _ = pause.tick() => {
                    self.claim_rest();
                    None
                }
                batch = events.recv() => match batch {
                    Ok(batch) => self.claimed_in(&batch),
                    Err(RecvError::Lagged(_)) => Some(self.names()),
                    Err(RecvError::Closed) => return,
                },
            };
            let Some(claimed) = claimed else { continue };
            for session in claimed.iter().filter(|session| self.fleet.elsewhere(&key(session)).is_some()) {
                if let Some(carriers) = self.find(session) {
                    tracing::debug!(?session, "a turbo session was opened on another node");
                    carriers.abort(SessionEnd::Replaced);
                }
            }
            self.claims_changed.notify_waiters();
        }
    }

    /// Returns the sessions that other nodes may have claimed in `events`, or `None` if the events concern no session.
    fn claimed_in(&self, events: &[PresenceEvent]) -> Option<Vec<SessionName>> {
        if events.iter().any(|event| matches!(event, PresenceEvent::OwnerBack { .. })) {
            return Some(self.names());
        }
        let claimed = events.iter().filter_map(|event| match event {
            PresenceEvent::Claimed { key, rank, .. } if rank.node != self.fleet.view.own() => Some(key),
            _ => None,
        });
        let sessions = claimed.filter(|key| key.space() == KeySpace::Session);
        let sessions: Vec<_> = sessions.map(|key| SessionName::from_bytes(*key.bytes())).collect();
        (!sessions.is_empty()).then_some(sessions)
    }
}

/// Sends a request to another node. Returns `None` unless a valid answer arrives in time.
pub(super) async fn ask(stream: &mut PeerStream, question: &[u8]) -> Option<Answer> {
    let asked = async {
        send_flushed(stream, question).await?;
        Answer::from_byte(stream.read_u8().await.ok()?)
    };
    timeout(ANSWER_DEADLINE, asked).await.ok()?
}

/// Reads another node's request. Returns `None` if it does not arrive in time.
pub(super) async fn read_message<const N: usize>(stream: &mut PeerStream) -> Option<[u8; N]> {
    let mut question = [0; N];
    timeout(ANSWER_DEADLINE, stream.read_exact(&mut question)).await.ok()?.ok()?;
    Some(question)
}

pub(super) async fn send_flushed(stream: &mut PeerStream, bytes: &[u8]) -> Option<()> {
    stream.write_all(bytes).await.ok()?;
    stream.flush().await.ok()
}

/// Copies bytes between a carrier and its session's node. Stops as soon as either side closes, since a half-open
/// carrier is useless.
pub(super) async fn pass_on(carrier: Box<dyn Io>, received: BytesMut, mut stream: PeerStream) {
    if send_flushed(&mut stream, &received).await.is_none() {
        return;
    }
    drop(received);
    let ((mut from_client, mut to_client), (mut from_owner, mut to_owner)) = (split(carrier), split(stream));
    tokio::select! {
        _ = copy(&mut from_client, &mut to_owner) => {}
        _ = copy(&mut from_owner, &mut to_client) => {}
    }
}

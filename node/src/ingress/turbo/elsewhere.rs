//! Sessions and carriers at different nodes (`turbo.md` section 6).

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

/// The protocol of the mesh port by which carriers are passed on.
pub(super) const CARRIER: Alpn = Alpn("causeway-turbo-carrier/1");

/// How long another node may take to say whose its carrier is, and whether it has the session.
pub(super) const ANSWER_DEADLINE: Duration = Duration::from_secs(5);

/// Between attempts to tell the fleet of sessions that it takes no claims on yet.
const CLAIM_PAUSE: Duration = Duration::from_millis(500);

impl Sessions {
    /// A way to the session at the node that has it: what is written there, the session hears. `None`: no node that answers has it.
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
                // Perhaps another one has it.
                Answer::Refused => self.fleet.view.hide(key, owner),
            }
        }
        None
    }

    /// Takes a carrier that ended at another node.
    pub(super) fn take_carrier(self: &Arc<Self>, mut stream: PeerStream) {
        let sessions = Arc::clone(self);
        self.tasks.spawn_on(&self.packet, async move {
            let carried = async {
                let hello = listen(&mut stream).await.as_ref().and_then(Hello::from_bytes).ok_or(Refused::Silent)?;
                let here = sessions.find(&hello.session);
                let answer = if here.is_some() { Answer::Taken } else { Answer::Refused };
                say(&mut stream, &[answer as u8]).await.ok_or(Refused::Silent)?;
                sessions.carry(here.ok_or(Refused::UnknownSession)?, Box::new(stream), BytesMut::new(), &hello).await
            };
            if let Some(Err(why)) = sessions.tasks.cancel.run_until_cancelled(carried).await {
                sessions.metrics().refused(why);
            }
        });
    }

    /// Keeps up with the other nodes: a session that was opened elsewhere later is theirs, and carriers may wait for one.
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
            self.news.notify_waiters();
        }
    }

    /// Sessions that others may have claimed; `None` if it is not about any.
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

/// Asks another node; `None` if nothing that makes sense comes back in time.
pub(super) async fn ask(stream: &mut PeerStream, question: &[u8]) -> Option<Answer> {
    let asked = async {
        say(stream, question).await?;
        Answer::from_byte(stream.read_u8().await.ok()?)
    };
    timeout(ANSWER_DEADLINE, asked).await.ok()?
}

/// What another node asks; `None` if it does not come in time.
pub(super) async fn listen<const N: usize>(stream: &mut PeerStream) -> Option<[u8; N]> {
    let mut question = [0; N];
    timeout(ANSWER_DEADLINE, stream.read_exact(&mut question)).await.ok()?.ok()?;
    Some(question)
}

pub(super) async fn say(stream: &mut PeerStream, bytes: &[u8]) -> Option<()> {
    stream.write_all(bytes).await.ok()?;
    stream.flush().await.ok()
}

/// Passes on what a carrier brings, and what it gets, until either side ends: then it is worth nothing to the other.
pub(super) async fn pass_on(carrier: Box<dyn Io>, received: BytesMut, mut stream: PeerStream) {
    if say(&mut stream, &received).await.is_none() {
        return;
    }
    drop(received);
    let ((mut from_client, mut to_client), (mut from_owner, mut to_owner)) = (split(carrier), split(stream));
    tokio::select! {
        _ = copy(&mut from_client, &mut to_owner) => {}
        _ = copy(&mut from_owner, &mut to_client) => {}
    }
}

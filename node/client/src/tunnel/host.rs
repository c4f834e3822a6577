//! The `causeway expose` end of a tunnel, which accepts streams from guests. Each guest authenticates with its own secret.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::{Arc, Mutex};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::BytesMut;
use causeway_proto::tunnel::ticket::SECRET_LEN;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use zeroize::Zeroizing;

use super::protocol::{ACCEPTED, REJECTED, SESSIONS_MAX, TOO_MANY_SESSIONS, UNKNOWN_SESSION, WRONG_SECRET, config};
use crate::channel::Channel;
use crate::session::{ATTEMPT_TIMEOUT, Abort, Session};
use crate::sync::lock;
use crate::turbo::{self, Carriers, SessionEnd};
use crate::tx3::{self, CertDigest, Peer};

/// The guests of an exposed service, and their tunnels.
pub struct Host {
    peer: Mutex<Peer>,
    guests: Mutex<Vec<Arc<Guest>>>,
    tunnels: Mutex<HashMap<u128, Tunnel>>,
    announce: fn(&str),
    tasks: TaskTracker,
}

struct Guest {
    name: String,
    secret: Zeroizing<[u8; SECRET_LEN]>,
    /// Shared by all tunnels of the guest.
    session: Session,
}

struct Tunnel {
    guest: Arc<Guest>,
    /// Identifies the process at the other end.
    initiator: CertDigest,
    carriers: Carriers,
}

/// The result of adding a data connection to a new or existing tunnel.
#[derive(Debug)]
pub struct Accepted {
    /// The name of its guest.
    pub guest: String,
    /// The tunnel's stream multiplexer, if the tunnel is new. The caller must accept its streams, and answer each.
    pub streams: Option<turbo::Session>,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

impl Host {
    /// Creates a host without guests, for the target `peer`.
    #[must_use]
    pub fn new(peer: Peer, announce: fn(&str), tasks: &TaskTracker) -> Self {
        Self { peer: Mutex::new(peer), guests: Mutex::default(), tunnels: Mutex::default(), announce, tasks: tasks.clone() }
    }

    /// Replaces the peer whose relays are sent to guests. Call this after the target has registered again with other options.
    pub fn set_peer(&self, peer: Peer) {
        *lock(&self.peer) = peer;
    }

    /// Replaces the guests with those in `secrets`, and closes the tunnels of guests whose secret was removed or changed.
    pub fn set_guests(&self, mut secrets: BTreeMap<String, [u8; SECRET_LEN]>) {
        let mut guests = lock(&self.guests);
        for removed in guests.extract_if(.., |guest| secrets.get(&guest.name) != Some(&guest.secret)) {
            (self.announce)(&format!("the guest {} no longer has access", removed.name));
            removed.session.abort(Abort::Here("this address was removed or has expired".to_owned()));
            self.cut(|tunnel| Arc::ptr_eq(&tunnel.guest, &removed));
        }
        for kept in guests.iter() {
            secrets.remove(&kept.name);
        }
        for (name, secret) in secrets {
            guests.push(Arc::new(Guest { name, secret: Zeroizing::new(secret), session: Session::new(self.announce) }));
        }
    }

    /// Hands a data connection to its tunnel.
    ///
    /// # Errors
    /// The peer was refused, or did not greet in time.
    pub async fn accept(&self, mut stream: tx3::Stream) -> io::Result<Accepted> {
        let greeting = async {
            let guest = self.authenticate(&mut stream).await?;
            let (id, conversation, resumes) = (stream.read_u128().await?, stream.read_u32().await?, stream.read_u8().await? != 0);
            let found = self.find(guest, stream.peer(), id, (!resumes).then_some(conversation));
            stream.write_u8(found.as_ref().map_or_else(|(reply, _)| *reply, |_| ACCEPTED)).await?;
            stream.flush().await?;
            found.map_err(|(_, reason)| io::Error::other(reason))
        };
        let (carriers, accepted) = timeout(ATTEMPT_TIMEOUT, greeting).await??;
        // The tunnel's driver owns the connection from here.
        drop(carriers.carry(stream, BytesMut::new(), BytesMut::new()));
        Ok(accepted)
    }

    /// Serves a side connection. If the peer gives up, cuts its tunnel and returns the reason.
    pub async fn serve_side(&self, mut stream: tx3::Stream) -> Option<String> {
        let Some(guest) = timeout(ATTEMPT_TIMEOUT, self.authenticate(&mut stream)).await.ok()?.ok()? else {
            Channel::Supervised(stream).reset(REJECTED).await;
            return None;
        };
        let initiator = stream.peer();
        let peer = lock(&self.peer).clone();
        let reason = guest.session.serve_side(stream, &peer).await;
        if reason.is_some() || guest.session.failure().is_some() {
            self.cut(|tunnel| tunnel.initiator == initiator);
        }
        reason
    }

    /// Ends all tunnels, so that their peers do not try to resume.
    pub async fn close(&self, reason: &str) {
        let guests = lock(&self.guests).clone();
        join_all(guests.iter().map(|guest| guest.session.close(reason))).await;
        // Close the data connections too, to reach peers that have no side connection.
        lock(&self.tunnels).values().for_each(|tunnel| tunnel.carriers.close());
    }

    async fn authenticate(&self, stream: &mut tx3::Stream) -> io::Result<Option<Arc<Guest>>> {
        let mut secret = Zeroizing::new([0; SECRET_LEN]);
        stream.read_exact(&mut *secret).await?;
        Ok(lock(&self.guests).iter().find(|guest| verify_slices_are_equal(&*secret, &*guest.secret).is_ok()).cloned())
    }

    /// Resumes the tunnel `id`, or, if `new` is set, starts it with that KCP conversation ID.
    fn find(
        &self,
        guest: Option<Arc<Guest>>,
        initiator: CertDigest,
        id: u128,
        new: Option<u32>,
    ) -> Result<(Carriers, Accepted), (u8, &'static str)> {
        let mut tunnels = lock(&self.tunnels);
        // The guest may have been removed during its greeting.
        let guest = guest.filter(|guest| guest.session.failure().is_none()).ok_or((WRONG_SECRET, "wrong secret"))?;
        tunnels.retain(|_, tunnel| tunnel.carriers.end().is_none());
        let (known, name) = (tunnels.get(&id).map(|tunnel| &tunnel.carriers), guest.name.clone());
        let Some(conversation) = new else {
            return Ok((
                known.ok_or((UNKNOWN_SESSION, "its session has ended"))?.clone(),
                Accepted { guest: name, streams: None },
            ));
        };
        match known {
            // The peer has received nothing from the earlier session, which may already be closing for
            // lack of a first connection.
            Some(carriers) => carriers.abort(SessionEnd::Replaced),
            None if tunnels.len() >= SESSIONS_MAX => return Err((TOO_MANY_SESSIONS, "too many sessions")),
            None => {}
        }
        let (streams, driver) = turbo::Session::server(conversation, config());
        self.tasks.spawn(driver);
        tunnels.insert(id, Tunnel { guest, initiator, carriers: streams.carriers() });
        Ok((streams.carriers(), Accepted { guest: name, streams: Some(streams) }))
    }

    fn cut(&self, which: impl Fn(&Tunnel) -> bool) {
        lock(&self.tunnels).values().filter(|tunnel| which(tunnel)).for_each(|tunnel| tunnel.carriers.abort(SessionEnd::Closed));
    }
}

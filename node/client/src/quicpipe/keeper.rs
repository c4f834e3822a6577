//! Renews a peer's registration before it expires, and at once when the peer's packets go
//! unanswered.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use causeway_proto::backoff::Backoff;
use causeway_proto::quicpipe::registration::{ANONYMOUS_IDS_MAX, IDS_MAX, Registered, Registration};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::builder::PeerBuilder;
use super::ids::Ids;
use super::register::{RegisterError, Registrar};
use super::way::{RelaySocket, mapped};
use crate::dial::resolve;
use crate::endpoint::Endpoint;

/// Connection ids that QUIC issues for each connection.
const IDS_PER_CONNECTION: u32 = 8;

/// How often a peer checks whether it must register again.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Bounds of the backoff between registrations while the peer's packets go unanswered.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Keeps a peer registered.
pub(super) struct Keeper {
    pub(super) registrar: Registrar,
    pub(super) ids: Ids,
    pub(super) setup: PeerBuilder,
    /// The index of the relay in use.
    pub(super) at: usize,
}

impl Keeper {
    /// Registers at the current relay, or else at the next one that accepts.
    pub(super) async fn register(&mut self) -> Result<(SocketAddr, Registered), RegisterError> {
        let (count, mut failure) = (self.setup.relays.len(), None);
        for at in (self.at..self.at + count).map(|at| at % count) {
            match self.register_at(&self.setup.relays[at]).await {
                Ok(registered) => {
                    self.at = at;
                    return Ok(registered);
                }
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        Err(failure.expect("there is a relay"))
    }

    async fn register_at(&self, relay: &Endpoint) -> Result<(SocketAddr, Registered), RegisterError> {
        let socket = |source| RegisterError::Socket { relay: relay.name.clone(), source };
        let own = self.registrar.endpoint.local_addr().map_err(socket)?;
        let most = if self.setup.is_named() { IDS_MAX } else { ANONYMOUS_IDS_MAX };
        let ids = self.setup.connections.saturating_mul(IDS_PER_CONNECTION).clamp(1, most);
        let mut asked = Registration::new(self.setup.key.clone(), ids);
        // Tell the relay which ids are in use, in case it has lost or never had the registration.
        asked.first = self.ids.made().saturating_sub(ids) + 1;
        asked.peer = self.setup.only;
        let mut failure = socket(io::ErrorKind::NotFound.into());
        for address in resolve(relay).await.map_err(|error| socket(io::Error::other(error)))? {
            let address = mapped(address, own);
            match self.registrar.register(address, &relay.host_name, &asked).await {
                Ok(told) => return Ok((address, told)),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    pub(super) async fn leave(&self, relay_socket: &RelaySocket) {
        let asked = Registration::new(self.setup.key.clone(), 1);
        self.registrar.leave(relay_socket.relay(), &self.setup.relays[self.at].host_name, &asked).await;
    }

    /// Renews the registration after half of its lifetime, and sooner if packets go unanswered.
    pub(super) async fn keep(&mut self, relay_socket: &RelaySocket, told: watch::Sender<Registered>) -> Infallible {
        let half_life = |told: &Registered| Duration::from_secs(told.ttl.into()) / 2;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let (mut last, mut due) = (Instant::now(), half_life(&told.borrow()));
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_silent = relay_socket.is_silent();
            if last.elapsed() < if is_silent { backoff.delay() } else { due } {
                continue;
            }
            match self.register().await {
                Ok((relay, now)) => {
                    relay_socket.set_relay(relay);
                    due = half_life(&now);
                    told.send_replace(now);
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to renew the registration; retrying");
                    due = backoff.delay();
                }
            }
            last = Instant::now();
            // Back off, because the other peer may be gone permanently.
            if relay_socket.is_silent() {
                backoff.advance();
            } else {
                backoff.reset();
            }
        }
    }
}

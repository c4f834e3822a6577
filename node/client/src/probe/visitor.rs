//! Logs in at a server, and checks that it relays packets.

use std::time::Duration;

use causeway_proto::checks::Code;
use tokio::time::{Instant, timeout};
use tokio_util::sync::DropGuard;

use super::STEP_TIMEOUT;
use crate::{CancellationToken, ClientBuilder, ConnectError, Connection, Event, NodePublic, Phase, TaskTracker};

/// The size of a test packet, which is that of a full WireGuard packet.
pub const PACKET_LEN: usize = 1_400;

/// The interval at which a test packet is resent, because the sender's node may not have learned yet where the receiver is.
pub const RESEND_PAUSE: Duration = Duration::from_millis(500);

/// A client that is logged in until it is dropped.
#[derive(Debug)]
pub struct Visitor {
    /// The client's public key.
    pub key: NodePublic,
    /// The server's last Health frame.
    pub problem: String,
    connection: Connection,
    _stop: DropGuard,
}

impl Visitor {
    /// Logs in with the key and at the endpoint of `client`.
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`], which [`classify_login`] turns into a code.
    pub async fn log_in(client: &ClientBuilder) -> Result<Self, ConnectError> {
        let stop = CancellationToken::new();
        let connection = client.connect(&TaskTracker::new(), &stop).await?;
        Ok(Self { key: client.login.key.public(), problem: String::new(), connection, _stop: stop.drop_guard() })
    }

    /// Sends a packet of `len` bytes that starts with `number`. Errors are ignored, because the caller sees them as a lost
    /// packet.
    pub async fn send(&self, to: NodePublic, number: u64, len: usize) {
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(len, 0);
        drop(timeout(STEP_TIMEOUT, self.connection.sender().send(&to, &payload)).await);
    }

    /// The number of the next packet from `sender`, or `None` if none comes within `patience`.
    ///
    /// # Errors
    ///
    /// Says why the connection has ended.
    pub async fn receive(&mut self, sender: NodePublic, patience: Duration) -> Result<Option<u64>, String> {
        let next = async {
            loop {
                match self.connection.recv().await.map_err(|error| error.to_string())? {
                    Event::Packet { src, payload } if src == sender => {
                        return Ok(payload.first_chunk().copied().map(u64::from_be_bytes));
                    }
                    Event::Health { problem } => self.problem = problem,
                    _ => {}
                }
            }
        };
        timeout(patience, next).await.unwrap_or(Ok(None))
    }

    /// How long a packet from `sender` takes to arrive.
    ///
    /// # Errors
    ///
    /// Says why none has arrived.
    pub async fn packet_from(&mut self, sender: &Self) -> Result<Duration, String> {
        self.time_packet(Some(sender), self.key, sender.key).await
    }

    /// How long a packet takes to come back from `echo`, which may be this client's own key.
    ///
    /// # Errors
    ///
    /// Says why none has arrived.
    pub async fn round_trip(&mut self, echo: NodePublic) -> Result<Duration, String> {
        self.time_packet(None, echo, echo).await
    }

    /// Sends packets for `to` through `sender`, or else through this connection, until one arrives here from `from`.
    async fn time_packet(&mut self, sender: Option<&Self>, to: NodePublic, from: NodePublic) -> Result<Duration, String> {
        let mut sent = vec![Instant::now()];
        while sent[0].elapsed() < STEP_TIMEOUT {
            sender.unwrap_or(self).send(to, sent.len() as u64 - 1, PACKET_LEN).await;
            let number = self.receive(from, RESEND_PAUSE).await?;
            if let Some(at) = number.and_then(|number| sent.get(usize::try_from(number).ok()?)) {
                return Ok(at.elapsed());
            }
            sent.push(Instant::now());
        }
        Err(format!("nothing arrived within {STEP_TIMEOUT:?}"))
    }
}

/// Why a login failed at a server whose port, certificate and upgrade work.
#[must_use]
pub const fn classify_login(error: &ConnectError) -> Code {
    match error {
        ConnectError::Closed { phase: Phase::Login, .. } => Code::LoginRefused,
        ConnectError::Handshake { .. } => Code::NotDerp,
        _ => Code::ServerUnavailable,
    }
}

//! Logins, relayed packets and throughput.

use std::time::Duration;

use causeway_client::{
    CancellationToken, ConnectError, Connection, Endpoint, Event, NodePrivate, NodePublic, Phase, TaskTracker,
};
use tokio::time::{Instant, timeout};
use tokio_util::sync::DropGuard;

use super::{Check, Code, Doctor, STEP_TIMEOUT, Step};

/// A full WireGuard packet.
const PACKET_LEN: usize = 1_400;

/// A packet is sent again after this long: another node may not have known its receiver yet.
const RESEND_PAUSE: Duration = Duration::from_millis(500);

const SPEED_TIME: Duration = Duration::from_secs(3);
const SPEED_PACKET_LEN: usize = 32_000;
const SPEED_PACKETS_MAX: u64 = 100_000_000 / SPEED_PACKET_LEN as u64;

/// Packets in flight. derper queues 32 for a client.
const SPEED_WINDOW: u64 = 24;

/// A client that is logged in until it is dropped.
struct Visitor {
    key: NodePublic,
    connection: Connection,
    /// The server's last Health frame.
    problem: String,
    _stop: DropGuard,
}

impl Visitor {
    /// Sends a packet that starts with `number`. A failure shows as its loss.
    async fn send(&self, to: NodePublic, number: u64, len: usize) {
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(len, 0);
        drop(timeout(STEP_TIMEOUT, self.connection.sender().send(&to, &payload)).await);
    }

    /// The number of the next packet from `sender`, or `None` if none comes within `patience`.
    async fn receive(&mut self, sender: NodePublic, patience: Duration) -> Result<Option<u64>, String> {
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

    /// How long a packet from `sender`, or else from itself, takes to arrive.
    async fn packet_from(&mut self, sender: Option<&Self>) -> Result<Duration, String> {
        let mut sent = vec![Instant::now()];
        while sent[0].elapsed() < STEP_TIMEOUT {
            let from = sender.unwrap_or(self);
            from.send(self.key, sent.len() as u64 - 1, PACKET_LEN).await;
            let number = self.receive(from.key, RESEND_PAUSE).await?;
            if let Some(at) = number.and_then(|number| sent.get(usize::try_from(number).ok()?)) {
                return Ok(at.elapsed());
            }
            sent.push(Instant::now());
        }
        Err(format!("nothing arrived within {STEP_TIMEOUT:?}"))
    }

    /// Sends packets to itself, and returns how many arrived.
    async fn circulate(&mut self, started: Instant) -> Result<u64, String> {
        let (mut sent, mut settled, mut arrived) = (0, 0, 0);
        while started.elapsed() < SPEED_TIME && settled < SPEED_PACKETS_MAX {
            while sent < SPEED_PACKETS_MAX.min(settled + SPEED_WINDOW) && started.elapsed() < SPEED_TIME {
                self.send(self.key, sent, SPEED_PACKET_LEN).await;
                sent += 1;
            }
            // Packets arrive in order, so those before one that arrives are lost, and after a silence all are.
            let number = self.receive(self.key, RESEND_PAUSE).await?;
            arrived += u64::from(number.is_some());
            settled = number.map_or(sent, |number| number.saturating_add(1).clamp(settled, sent));
        }
        Ok(arrived)
    }
}

impl Doctor {
    async fn log_in(&self, endpoint: &Endpoint) -> Result<Visitor, ConnectError> {
        let (key, stop) = (self.key.clone().unwrap_or_else(NodePrivate::generate), CancellationToken::new());
        let connection =
            self.client.clone().key(key.clone()).endpoint(endpoint.clone()).connect(&TaskTracker::new(), &stop).await?;
        Ok(Visitor { key: key.public(), connection, problem: String::new(), _stop: stop.drop_guard() })
    }

    pub(super) async fn check_relaying(&self, endpoint: &Endpoint) -> Vec<Check> {
        let who = self.key.as_ref().map_or_else(|| "a random key".to_owned(), |key| key.public().to_text());
        let mut visitor = match (self.log_in(endpoint).await, self.expects_refusal) {
            (Ok(visitor), false) => visitor,
            (Ok(_), true) => return vec![Step::Login.found(Code::LoginOpen, format_args!("it admits {who}"))],
            (Err(ConnectError::Closed { phase: Phase::Login, .. }), true) => {
                return vec![Step::Login.ok(format_args!("it refuses {who}"))];
            }
            (Err(ConnectError::Closed { phase: Phase::Login, .. }), false) => {
                return vec![Step::Login.found(Code::LoginRefused, format_args!("it refuses {who}"))];
            }
            (Err(error @ ConnectError::Handshake { .. }), _) => return vec![Step::Login.found(Code::NotDerp, error)],
            (Err(error), _) => return vec![Step::Login.found(Code::ServerUnavailable, error)],
        };
        let relay = match visitor.packet_from(None).await {
            Ok(_) if !visitor.problem.is_empty() => Step::Relay.found(Code::ServerUnhealthy, &visitor.problem),
            Ok(rtt) => Step::Relay.ok_in(rtt, format_args!("{PACKET_LEN} bytes")),
            Err(why) => Step::Relay.found(Code::PacketLost, why),
        };
        vec![Step::Login.ok(format_args!("it admits {who}")), relay]
    }

    /// Clients take any node of a region, so each must reach the clients of the others.
    pub(super) async fn check_mesh(&self, from: &Endpoint, to: &Endpoint) -> Check {
        if self.key.is_some() {
            return Step::Mesh.skipped("this needs two keys");
        }
        match tokio::try_join!(self.log_in(from), self.log_in(to)) {
            Ok((sender, mut receiver)) => match receiver.packet_from(Some(&sender)).await {
                Ok(_) => Step::Mesh.ok(format_args!("it forwards to {to}")),
                Err(why) => Step::Mesh.found(Code::RegionNotMeshed, format_args!("at {to}, {why}")),
            },
            Err(error) => Step::Mesh.found(Code::ServerUnavailable, error),
        }
    }

    pub(super) async fn measure_speed(&self, endpoint: &Endpoint) -> Check {
        let mut visitor = match self.log_in(endpoint).await {
            Ok(visitor) => visitor,
            Err(error) => return Step::Speed.found(Code::ServerUnavailable, error),
        };
        let started = Instant::now();
        match visitor.circulate(started).await {
            Ok(0) => Step::Speed.found(Code::PacketLost, "no large packet arrived"),
            Ok(packets) => {
                let bits = u128::from(packets) * SPEED_PACKET_LEN as u128 * 8 * 1_000_000 / started.elapsed().as_micros().max(1);
                let detail = format!("{}.{} Mbit/s in each direction", bits / 1_000_000, bits / 100_000 % 10);
                Check { bits_per_second: Some(bits), ..Step::Speed.ok(detail) }
            }
            Err(why) => Step::Speed.found(Code::PacketLost, why),
        }
    }
}

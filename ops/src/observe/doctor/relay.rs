//! Logins, relayed packets and throughput.

use std::time::Duration;

use causeway_client::probe::{Check, PACKET_LEN, RESEND_PAUSE, Step, Visitor, classify_login};
use causeway_client::{ConnectError, Endpoint, NodePrivate};
use causeway_proto::checks::Code;
use tokio::time::Instant;

use super::Doctor;

const SPEED_TIME: Duration = Duration::from_secs(3);
const SPEED_PACKET_LEN: usize = 32_000;
const SPEED_PACKETS_MAX: u64 = 100_000_000 / SPEED_PACKET_LEN as u64;

/// Packets in flight. derper queues 32 for a client.
const SPEED_WINDOW: u64 = 24;

/// Sends packets to itself, and returns how many arrived.
async fn circulate(visitor: &mut Visitor, started: Instant) -> Result<u64, String> {
    let (mut sent, mut settled, mut arrived) = (0, 0, 0);
    while started.elapsed() < SPEED_TIME && settled < SPEED_PACKETS_MAX {
        while sent < SPEED_PACKETS_MAX.min(settled + SPEED_WINDOW) && started.elapsed() < SPEED_TIME {
            visitor.send(visitor.key, sent, SPEED_PACKET_LEN).await;
            sent += 1;
        }
        // Packets arrive in order, so those before one that arrives are lost, and after a silence all are.
        let number = visitor.receive(visitor.key, RESEND_PAUSE).await?;
        arrived += u64::from(number.is_some());
        settled = number.map_or(sent, |number| number.saturating_add(1).clamp(settled, sent));
    }
    Ok(arrived)
}

impl Doctor {
    async fn log_in(&self, endpoint: &Endpoint) -> Result<Visitor, ConnectError> {
        let key = self.key.clone().unwrap_or_else(NodePrivate::generate);
        Visitor::log_in(&self.client.clone().key(key).endpoint(endpoint.clone())).await
    }

    pub(super) async fn check_relaying(&self, endpoint: &Endpoint) -> Vec<Check> {
        let who = self.key.as_ref().map_or_else(|| "a random key".to_owned(), |key| key.public().to_text());
        let login = self.log_in(endpoint).await.map_err(|error| (classify_login(&error), error));
        let mut visitor = match (login, self.expects_refusal) {
            (Ok(visitor), false) => visitor,
            (Ok(_), true) => return vec![Step::Login.found(Code::LoginOpen, format_args!("it admits {who}"))],
            (Err((Code::LoginRefused, _)), true) => {
                return vec![Step::Login.ok(format_args!("it refuses {who}")), Step::Relay.skipped("this needs an admitted key")];
            }
            (Err((Code::LoginRefused, _)), false) if self.key.is_none() && !self.is_strict => {
                return vec![Step::Login.skipped("it refuses a random key"), Step::Relay.skipped("this needs an admitted key")];
            }
            (Err((Code::LoginRefused, _)), false) => {
                return vec![Step::Login.found(Code::LoginRefused, format_args!("it refuses {who}"))];
            }
            (Err((code, error)), _) => return vec![Step::Login.found(code, error)],
        };
        let relay = match visitor.round_trip(visitor.key).await {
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
            Ok((sender, mut receiver)) => match receiver.packet_from(&sender).await {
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
        match circulate(&mut visitor, started).await {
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

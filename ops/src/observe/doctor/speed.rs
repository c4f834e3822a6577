//! Throughput between this machine and each server.

use std::time::Duration;

use causeway_client::probe::{Check, RESEND_PAUSE, Status, Step, Visitor, classify_login};
use causeway_client::{ConnectError, Endpoint};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::Node;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::Doctor;
use super::admission::{Admission, Fleet};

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
        // Packets arrive in order. When one arrives, all earlier outstanding packets are lost. After a timeout, all outstanding
        // ones are.
        let number = visitor.receive(visitor.key, RESEND_PAUSE).await?;
        arrived += u64::from(number.is_some());
        settled = number.map_or(sent, |number| number.saturating_add(1).clamp(settled, sent));
    }
    Ok(arrived)
}

impl Doctor {
    /// Adds a speed check to each relay's `checks`. The relays are measured one by one, so that they do not share this machine's
    /// bandwidth.
    pub(super) async fn measure_speeds(&self, fleet: &Fleet, nodes: &[&Node], checks: &mut [Vec<Check>]) {
        let admission = OnceCell::new();
        for (node, checks) in nodes.iter().zip(checks) {
            let Some(endpoint) = Endpoint::of_node(node) else { continue };
            let relaying = checks.iter().find(|check| check.step == Step::Relay).map(|check| check.status);
            checks.push(match relaying {
                Some(Status::Ok | Status::Warning) => measure(self.log_in(&endpoint).await).await,
                Some(Status::Skipped) => match admission.get_or_init(|| fleet.admit(nodes.len())).await {
                    Ok(admission) => self.measure_closed(&endpoint, admission).await,
                    Err(why) => closed(&why.to_string()),
                },
                _ => Step::Speed.skipped("an earlier check has failed"),
            });
        }
    }

    async fn measure_closed(&self, endpoint: &Endpoint, admission: &Admission) -> Check {
        match self.log_in_as(admission.key.clone(), endpoint).await {
            Err(error) if classify_login(&error) == Code::LoginRefused => closed(&admission.explain_refusal()),
            login => measure(login).await,
        }
    }
}

fn closed(why: &str) -> Check {
    Step::Speed.skipped(format_args!("the relay is closed; {why}"))
}

async fn measure(login: Result<Visitor, ConnectError>) -> Check {
    let mut visitor = match login {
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

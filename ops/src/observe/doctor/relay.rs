//! The doctor's checks that a server accepts a login, relays packets and forwards them within its region.

use causeway_client::probe::{Check, PACKET_LEN, Step, Visitor, classify_login};
use causeway_client::{ConnectError, Endpoint, NodePrivate};
use causeway_proto::checks::Code;

use super::Doctor;

impl Doctor {
    pub(super) async fn log_in(&self, endpoint: &Endpoint) -> Result<Visitor, ConnectError> {
        self.log_in_as(self.key.clone().unwrap_or_else(NodePrivate::generate), endpoint).await
    }

    pub(super) async fn log_in_as(&self, key: NodePrivate, endpoint: &Endpoint) -> Result<Visitor, ConnectError> {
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

    /// Checks that `from` forwards a packet to a client of `to`. Clients may use any node of a region, so each must reach the
    /// others' clients.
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
}

//! Creates join and link tokens.

use std::time::Duration;

use anyhow::Context;
use causeway_proto::time::whole_us;
use causeway_proto::tunnel::ticket::{Kind, SECRET_LEN, Ticket, secret_hash, token_id};
use causeway_proto::tx3::CertDigest;
use causeway_rpc::v1::NodeRecord;
use causeway_rpc::wire::tokens::token_change::Action;
use causeway_rpc::wire::tokens::{Token, Use};
use serde::Serialize;

use super::invitations::derp_ports;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::web;
use crate::client::api::Operator;

/// The defaults of a join token.
pub(crate) const JOIN_TTL: &str = "1h";
pub(crate) const JOIN_USES: u32 = 5;

/// How long `causeway token ls` shows the token of [`approve`].
const APPROVAL_TTL: Duration = Duration::from_hours(1);
const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Serialize)]
pub(crate) struct Created {
    pub(crate) id: String,
    pub(crate) token: String,
}

pub(crate) async fn create_join(operator: &mut Operator, ttl: Duration, uses_max: u32) -> Result<Created, Failure> {
    if ttl > TTL_MAX {
        return Err(Failure::Usage("--ttl: a join token lasts at most 30d".to_owned()));
    }
    // Compute the expiry from the fleet's clock, not from this machine's.
    let expires_at_us = operator.tokens().await?.now_us + whole_us(ttl);
    create(operator, Kind::Join, Token { expires_at_us, uses_max, ..Token::default() }).await
}

/// Lets a closed fleet admit the running node `record`, with a join token whose only use is recorded for it from the start.
pub(crate) async fn approve(operator: &mut Operator, record: &NodeRecord) -> Result<(), Failure> {
    let now_us = operator.tokens().await?.now_us;
    let host = record.relay.as_ref().map(|relay| relay.host_name.clone()).unwrap_or_default();
    let used = Use { node_id: record.node_id, node: record.name.clone(), host, at_us: now_us, ..Use::default() };
    let token = Token { expires_at_us: now_us + whole_us(APPROVAL_TTL), uses_max: 1, uses: vec![used], ..Token::default() };
    store(operator, &rand::random(), token).await.map(drop)
}

pub(crate) async fn create_link(operator: &mut Operator, network: &str) -> Result<Created, Failure> {
    if network.is_empty() {
        return Err(Failure::Usage("--network: expected the name of a network".to_owned()));
    }
    let network = operator.tunnels(false).await?.network_ids.remove(network).unwrap_or_else(|| network.to_owned());
    create(operator, Kind::Link, Token { network, ..Token::default() }).await
}

async fn create(operator: &mut Operator, kind: Kind, token: Token) -> Result<Created, Failure> {
    let secret: [u8; SECRET_LEN] = rand::random();
    let ticket = ticket(operator, kind, secret).await?;
    if ticket.address().places().iter().all(|relay| web::is_loopback(relay.host())) {
        note(
            "warning: the token works only on this machine: set `advertise.host_name`, or a container's DERP_HOST, to a public address",
        );
    }
    Ok(Created { id: store(operator, &secret, token).await?, token: ticket.expose_text() })
}

/// Adds `token` to the fleet, and returns its ID.
async fn store(operator: &mut Operator, secret: &[u8; SECRET_LEN], token: Token) -> Result<String, Failure> {
    let hash = secret_hash(secret);
    let id = token_id(&hash);
    operator.change_tokens(Action::Create(Token { id: id.clone(), secret_hash: hash.to_vec().into(), ..token })).await?;
    Ok(id)
}

/// A token with this secret, and the fleet's current addresses.
pub(crate) async fn ticket(operator: &mut Operator, kind: Kind, secret: [u8; SECRET_LEN]) -> Result<Ticket, Failure> {
    let fleet = CertDigest::of(operator.cluster_status().await?.fleet_id.as_bytes());
    Ok(Ticket::new(kind, secret, fleet, &derp_ports(operator).await?).context("the fleet has no DERP port")?)
}

//! `causeway token`.

use std::time::Duration;

use anyhow::Context;
use causeway_proto::time::whole_us;
use causeway_proto::tunnel::ticket::{Kind, SECRET_LEN, Ticket, secret_hash, token_id};
use causeway_proto::tx3::CertDigest;
use causeway_rpc::wire::tokens::Token;
use causeway_rpc::wire::tokens::token_change::Action;
use serde::Serialize;

use super::tunnel::fleet::derp_ports;
use crate::base::failure::Failure;
use crate::base::output::{Output, Table, note, timestamp};
use crate::base::web;
use crate::cli::args::TokenCommand;
use crate::client::api::Operator;
use crate::client::connection::Settings;

const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Serialize)]
pub(super) struct Created {
    id: String,
    pub(super) token: String,
}

#[derive(Serialize)]
struct Listed {
    id: String,
    kind: &'static str,
    network: Option<String>,
    expires: Option<String>,
    uses_left: Option<usize>,
    used_by: Vec<String>,
}

pub(super) async fn run(command: TokenCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let operator = &mut settings.open().await?;
    let (created, next) = match command {
        TokenCommand::Join { ttl, uses } => {
            (create_join(operator, ttl, uses).await?, "on each new server, run `causeway join TOKEN --region CODE`")
        }
        TokenCommand::Link { network } => (
            create_link(operator, &network).await?,
            "on the Headscale server, run `causeway link TOKEN`; for Tailscale, add --tailscale",
        ),
        TokenCommand::Ls => {
            return Ok(output.list(&operator.tokens().await?.tokens.into_iter().map(listed).collect::<Vec<_>>(), table)?);
        }
        TokenCommand::Revoke { id } => {
            let ticket = [Kind::Join, Kind::Link].into_iter().find_map(|kind| Ticket::parse(kind, &id).ok());
            let id = ticket.map_or(id, |ticket| token_id(&secret_hash(ticket.secret())));
            operator.change_tokens(Action::Revoke(id.clone())).await?;
            return Ok(output.one(&serde_json::json!({ "revoked": id }), || format!("the token {id} is revoked"))?);
        }
    };
    output.one(&created, || created.token.clone())?;
    note(&format!("this is the token {}, which cannot be shown again; {next}", created.id));
    Ok(())
}

pub(super) async fn create_join(operator: &mut Operator, ttl: Duration, uses_max: u32) -> Result<Created, Failure> {
    if ttl > TTL_MAX {
        return Err(Failure::Usage("--ttl: a join token lasts at most 30d".to_owned()));
    }
    // The fleet's clock counts, not this machine's.
    let expires_at_us = operator.tokens().await?.now_us + whole_us(ttl);
    create(operator, Kind::Join, Token { expires_at_us, uses_max, ..Token::default() }).await
}

pub(super) async fn create_link(operator: &mut Operator, network: &str) -> Result<Created, Failure> {
    if network.is_empty() {
        return Err(Failure::Usage("--network: expected the name of a network".to_owned()));
    }
    let network = operator.tunnels(false).await?.network_ids.remove(network).unwrap_or_else(|| network.to_owned());
    create(operator, Kind::Link, Token { network, ..Token::default() }).await
}

async fn create(operator: &mut Operator, kind: Kind, token: Token) -> Result<Created, Failure> {
    let secret: [u8; SECRET_LEN] = rand::random();
    let fleet = CertDigest::of(operator.cluster_status().await?.fleet_id.as_bytes());
    let ticket = Ticket::new(kind, secret, fleet, &derp_ports(operator).await?).context("the fleet has no DERP port")?;
    if ticket.address().places().iter().all(|relay| web::is_loopback(relay.host())) {
        note(
            "warning: the token works only on this machine: set `advertise.host_name`, or a container's DERP_HOST, to a public address",
        );
    }
    let hash = secret_hash(&secret);
    let id = token_id(&hash);
    operator.change_tokens(Action::Create(Token { id: id.clone(), secret_hash: hash.to_vec().into(), ..token })).await?;
    Ok(Created { id, token: ticket.expose_text() })
}

fn listed(Token { id, network, expires_at_us, uses_max, uses, .. }: Token) -> Listed {
    let is_join = network.is_empty();
    Listed {
        id,
        kind: if is_join { "join" } else { "link" },
        network: (!is_join).then_some(network),
        expires: (expires_at_us > 0).then(|| timestamp(expires_at_us)),
        uses_left: is_join.then(|| (uses_max as usize).saturating_sub(uses.len())),
        used_by: uses.into_iter().map(|used| format!("{} ({})", used.node, used.host)).collect(),
    }
}

fn table(tokens: &[Listed]) -> Table {
    let mut table = Table::new(["ID", "KIND", "NETWORK", "EXPIRES", "USES LEFT", "USED BY"]);
    for token in tokens {
        let [network, expires, left] =
            [token.network.clone(), token.expires.clone(), token.uses_left.map(|left| left.to_string())]
                .map(Option::unwrap_or_default);
        table.row([token.id.clone(), token.kind.to_owned(), network, expires, left, token.used_by.join(", ")]);
    }
    table
}

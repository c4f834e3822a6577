//! `causeway token`: creates, lists and revokes the tokens for `causeway join` and `causeway link`.

use std::collections::BTreeMap;

use causeway_proto::tunnel::ticket::{Kind, Ticket, secret_hash, token_id};
use causeway_rpc::wire::tokens::Token;
use causeway_rpc::wire::tokens::token_change::Action;
use serde::Serialize;

use super::tunnel::check_applied;
use crate::base::failure::Failure;
use crate::base::output::{Output, Table, note, timestamp};
use crate::cli::args::TokenCommand;
use crate::client::connection::Settings;
use crate::operate::tokens::{create_join, create_link};

#[derive(Serialize)]
struct Listed {
    id: String,
    kind: &'static str,
    network: Option<String>,
    expires: Option<String>,
    uses_left: Option<usize>,
    used_by: Vec<String>,
    last_used: Option<String>,
}

pub(super) async fn run(command: TokenCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let operator = &mut settings.open().await?;
    let (created, next) = match command {
        TokenCommand::Join { ttl, uses } => {
            (create_join(operator, ttl, uses).await?, "on each new server, run `causeway join --region CODE`, which asks for it")
        }
        TokenCommand::Link { network } => (
            create_link(operator, &network).await?,
            "on the Headscale server, run `causeway link - --manage`, which asks for it; for Tailscale, pass --tailscale instead",
        ),
        TokenCommand::Ls => {
            let list = operator.tokens().await?;
            let tokens: Vec<Listed> = list.tokens.into_iter().map(|token| listed(token, &list.fetched_at_us)).collect();
            return Ok(output.list(&tokens, table)?);
        }
        TokenCommand::Revoke { id } => {
            let ticket = [Kind::Join, Kind::Link].into_iter().find_map(|kind| Ticket::parse(kind, &id).ok());
            let id = ticket.map_or(id, |ticket| token_id(&secret_hash(ticket.secret())));
            operator.change_tokens(Action::Revoke(id.clone())).await?;
            output.one(&serde_json::json!({ "revoked": id }), || format!("the token {id} is revoked"))?;
            return check_applied(operator, true).await;
        }
    };
    output.one(&created, || created.token.clone())?;
    note(&format!("this is the token {}, which cannot be shown again; {next}", created.id));
    Ok(())
}

fn listed(Token { id, network, expires_at_us, uses_max, uses, .. }: Token, fetched_at_us: &BTreeMap<String, u64>) -> Listed {
    let is_join = network.is_empty();
    let last_used_us = if is_join { uses.last().map(|used| used.at_us) } else { fetched_at_us.get(&id).copied() };
    Listed {
        id,
        kind: if is_join { "join" } else { "link" },
        network: (!is_join).then_some(network),
        expires: (expires_at_us > 0).then(|| timestamp(expires_at_us)),
        uses_left: is_join.then(|| (uses_max as usize).saturating_sub(uses.len())),
        used_by: uses.into_iter().map(|used| format!("{} ({})", used.node, used.host)).collect(),
        last_used: last_used_us.map(timestamp),
    }
}

fn table(tokens: &[Listed]) -> Table {
    let mut table = Table::new(["ID", "KIND", "NETWORK", "EXPIRES", "USES LEFT", "USED BY", "LAST USED"]);
    for token in tokens {
        let [network, expires, left] =
            [token.network.clone(), token.expires.clone(), token.uses_left.map(|left| left.to_string())]
                .map(Option::unwrap_or_default);
        table.row([
            token.id.clone(),
            token.kind.to_owned(),
            network,
            expires,
            left,
            token.used_by.join(", "),
            token.last_used.clone().unwrap_or_default(),
        ]);
    }
    table
}

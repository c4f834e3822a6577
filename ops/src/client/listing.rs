//! Lists any number of the fleet's clients or refusals.
//!
//! A node returns only the first [`ROWS_MAX`] rows of a search. A longer list is therefore split by the start of the key, which
//! unlike a row's rank does not change between requests.

use std::cmp::Reverse;
use std::time::Duration;

use causeway_rpc::wire::monitor::{Client, ClientPage, ListClientsRequest, RefusalPage, Unanswered};
use tokio::time::sleep;

use super::monitor::{FleetClient, ROWS_MAX};
use crate::base::failure::Failure;

const KEY_PREFIX: &str = "nodekey:";
const KEY_DIGITS: usize = 64;
/// After this many requests, a pause before each keeps them below the request limit of the operator port.
const BURST: usize = 50;
const PAUSE: Duration = Duration::from_millis(125);

/// Some rows, the number of all that match, and the nodes whose rows are missing.
type Part<Row> = (Vec<Row>, u64, Vec<Unanswered>);

/// The `limit` busiest clients, or all for 0.
pub(crate) async fn clients(client: &FleetClient, limit: u32) -> Result<ClientPage, Failure> {
    let fetch = async |request| client.clients(request).await.map(|page| (page.clients, page.total, page.unanswered));
    let (mut clients, total, unanswered) = collect(client, limit, fetch, |row| &row.key).await?;
    let rate = |row: &Client| row.sent_bytes_per_second + row.received_bytes_per_second;
    let volume = |row: &Client| row.sent_bytes.saturating_add(row.received_bytes);
    clients.sort_by(|a, b| rate(b).total_cmp(&rate(a)).then(volume(b).cmp(&volume(a))));
    Ok(ClientPage { clients: first(limit, clients), total, unanswered })
}

/// The first `limit` refusals, or all for 0: those of clients that keep retrying, and then the most recent.
pub(crate) async fn refusals(client: &FleetClient, limit: u32) -> Result<RefusalPage, Failure> {
    let fetch = async |request| {
        let page = client.refusals(request).await?;
        Ok::<_, Failure>((page.refusals, page.total, page.unanswered))
    };
    let (mut refusals, total, unanswered) = collect(client, limit, fetch, |row| &row.key).await?;
    refusals.sort_by_key(|row| Reverse((row.retrying, row.last_us)));
    Ok(RefusalPage { refusals: first(limit, refusals), total, unanswered })
}

/// Fetches rows that include the first `limit`, in any order.
async fn collect<Row>(
    client: &FleetClient,
    limit: u32,
    fetch: impl AsyncFn(ListClientsRequest) -> Result<Part<Row>, Failure>,
    key_of: fn(&Row) -> &String,
) -> Result<Part<Row>, Failure> {
    if (1..=ROWS_MAX).contains(&limit) {
        return fetch(ListClientsRequest { limit, ..ListClientsRequest::default() }).await;
    }
    let (mut all, mut unanswered, mut prefixes) = (Vec::new(), Vec::new(), vec![KEY_PREFIX.to_owned()]);
    for sent in 0.. {
        let Some(prefix) = prefixes.pop() else { break };
        if sent >= BURST && client.uses_operator_port() {
            sleep(PAUSE).await;
        }
        let request = ListClientsRequest { search: prefix.clone(), limit: ROWS_MAX, ..ListClientsRequest::default() };
        let (rows, total, silent) = fetch(request).await?;
        if total > ROWS_MAX.into() && prefix.len() < KEY_PREFIX.len() + KEY_DIGITS {
            prefixes.extend((0..16).rev().map(|digit| format!("{prefix}{digit:x}")));
        } else {
            // The search also matches machine names, which clients choose.
            all.extend(rows.into_iter().filter(|row| key_of(row).starts_with(&prefix)));
            unanswered.extend(silent);
        }
    }
    unanswered.sort_by(|a, b| a.node.cmp(&b.node));
    unanswered.dedup_by(|a, b| a.node == b.node);
    let total = all.len() as u64;
    Ok((all, total, unanswered))
}

fn first<Row>(limit: u32, mut rows: Vec<Row>) -> Vec<Row> {
    if limit > 0 {
        rows.truncate(limit as usize);
    }
    rows
}

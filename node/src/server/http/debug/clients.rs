//! Renders `/debug/clients/` as JSON or HTML.

use crate::server::debug::DebugPages;
use crate::server::debug::clients::{Client, Listing};
use crate::server::http::reply::{escape, guarded};
use crate::server::http::response::{HTML, Response};

const COLUMNS: [&str; 13] =
    ["conn", "key", "network", "machine", "user", "ip", "connected", "home", "app", "rxpkts", "rx", "txpkts", "tx"];

pub(super) fn page(pages: &DebugPages, query: &str) -> Response {
    let format = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "format").map(|(_, format)| format);
    match (pages.clients(query), format.as_deref()) {
        (Err(why), _) => Response::error(400, &why),
        (Ok(listing), None | Some("" | "html")) => guarded(Response::new(200, HTML, html(&listing))),
        (Ok(listing), Some("json")) => match serde_json::to_vec(&listing) {
            Ok(json) => Response::new(200, "application/json", json),
            Err(_) => Response::error(500, "failed to encode the clients"),
        },
        (Ok(_), Some(_)) => Response::error(400, "invalid format: expected json or html"),
    }
}

fn html(listing: &Listing) -> String {
    let Listing { conns, keys, remaining, .. } = listing;
    let header = COLUMNS.map(|column| format!("<th>{column}</th>")).concat();
    let rows: String = listing.clients.iter().map(row).collect();
    let next = listing.next.as_ref().map(|next| format!("<p><a href=\"{}\">{remaining} more</a></p>", escape(next)));
    format!(
        "<!DOCTYPE html>\n<html><head><title>Clients</title></head><body><h1>{}</h1>\n<p>{conns} connections of {keys} keys. \
         Parameters: ip, cidr, key, app, sort, limit, format=json.</p>\n<table><tr>{header}</tr>\n{rows}</table>{}</body></html>\n",
        escape(&listing.query),
        next.unwrap_or_default()
    )
}

fn row(client: &Client) -> String {
    let cells: [&dyn ToString; COLUMNS.len()] = [
        &client.conn_num,
        &client.key,
        &client.network,
        &client.machine,
        &client.user,
        &client.remote,
        &client.connected_at,
        &client.home,
        &client.app_name,
        &client.rx_pkts,
        &client.rx_bytes,
        &client.tx_pkts,
        &client.tx_bytes,
    ];
    format!("<tr>{}</tr>\n", cells.map(|cell| format!("<td>{}</td>", escape(&cell.to_string()))).concat())
}

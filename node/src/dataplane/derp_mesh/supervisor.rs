//! Maintains the link to one upstream derper: dials, logs in, and redials when it closes.

use std::time::Duration;

use causeway_client::{ClientBuilder, ConnectError, Endpoint, LoggedIn, WATCH_RETRY};
use causeway_control::NodeSet;
use causeway_proto::derpmap::NodeAddress;
use causeway_proto::key::NodePublic;
use tokio::time::sleep;

use super::DerpMeshParts;
use super::config::Derper;
use super::connection::{self, LinkEnd};

/// The redial interval, in place of [`WATCH_RETRY`], for a host that turned out to be a node of this fleet. It is still
/// redialled, because it may become a derper again.
const SIBLING_RETRY: Duration = Duration::from_secs(60);

/// Maintains the link until cancelled, or until the address turns out to be this node's.
pub(super) async fn keep(parts: DerpMeshParts, derper: Derper) {
    let name = derper.endpoint.name.clone();
    let mut last = String::new();
    loop {
        let linked = tokio::select! {
            () = parts.cancel.cancelled() => return,
            linked = link(&parts, &derper) => linked,
        };
        let (why, retry) = match linked {
            Ok(LinkEnd::Own) => {
                tracing::info!(derper = %name, "skipping a derper address that points to this node");
                return;
            }
            Ok(LinkEnd::Sibling) => ("the address belongs to a node of this fleet".to_owned(), SIBLING_RETRY),
            Ok(end) => (end.to_string(), WATCH_RETRY),
            Err(error) => {
                parts.derpers.metrics().dials_failed.inc();
                (error.to_string(), WATCH_RETRY)
            }
        };
        if why != last {
            tracing::info!(derper = %name, %why, "not linked to a derper");
            last = why;
        }
        tokio::select! {
            () = parts.cancel.cancelled() => return,
            () = sleep(retry) => {}
        }
    }
}

/// Logs in, and runs the link until it closes.
async fn link(parts: &DerpMeshParts, derper: &Derper) -> Result<LinkEnd, ConnectError> {
    let logged_in = log_in(parts, derper).await?;
    let server_key = logged_in.info().server_key;
    if server_key == parts.server_key.public() {
        return Ok(LinkEnd::Own);
    }
    let mut nodes = parts.nodes.clone();
    if is_node(&nodes.borrow_and_update(), &server_key) {
        return Ok(LinkEnd::Sibling);
    }
    let metrics = parts.derpers.metrics();
    tracing::info!(derper = %derper.endpoint.name, remote = %logged_in.info().remote_addr, key = %server_key, "linked to a derper");
    metrics.up.inc();
    let sibling = async {
        while nodes.changed().await.is_ok() {
            if is_node(&nodes.borrow_and_update(), &server_key) {
                return;
            }
        }
        std::future::pending().await
    };
    // If the other branch wins, dropping the future closes the link.
    let end = tokio::select! {
        end = connection::run(logged_in, parts) => end,
        () = sibling => LinkEnd::Sibling,
    };
    metrics.up.dec();
    metrics.ended(end.reason());
    Ok(end)
}

/// Whether a node of the fleet has this server key.
fn is_node(nodes: &NodeSet, key: &NodePublic) -> bool {
    nodes.iter().any(|node| node.record.relay.as_ref().is_some_and(|relay| relay.derp_public_key == key.as_bytes()[..]))
}

async fn log_in(parts: &DerpMeshParts, derper: &Derper) -> Result<LoggedIn, ConnectError> {
    let endpoint = match &derper.dial_host {
        Some(dial_host) => elsewhere(&derper.endpoint, dial_host).await?,
        None => derper.endpoint.clone(),
    };
    let mut client = ClientBuilder::new(parts.server_key.clone())
        .endpoint(endpoint)
        .mesh_key(parts.mesh_key.clone())
        .can_ack_pings(false)
        .preferred(false);
    if let Some(trust) = &parts.trust {
        client = client.trust(trust.clone());
    }
    client.log_in().await
}

/// Returns `endpoint` with the addresses of `dial_host`.
async fn elsewhere(endpoint: &Endpoint, dial_host: &str) -> Result<Endpoint, ConnectError> {
    let resolve = |source| ConnectError::Resolve { host: dial_host.to_owned(), source };
    let found = causeway_dial::resolve(dial_host, endpoint.port).await.map_err(resolve)?;
    let mut endpoint = Endpoint { ipv4: NodeAddress::Disabled, ipv6: NodeAddress::Disabled, ..endpoint.clone() };
    for address in found.iter().rev() {
        match address.ip() {
            std::net::IpAddr::V4(ip) => endpoint.ipv4 = NodeAddress::Fixed(ip),
            std::net::IpAddr::V6(ip) => endpoint.ipv6 = NodeAddress::Fixed(ip),
        }
    }
    Ok(endpoint)
}

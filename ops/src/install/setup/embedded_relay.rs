//! Conflicts with Headscale's embedded relay: it needs `/derp` on Headscale's site, and a STUN port.
//!
//! If a proxy passes that path to a node, the node serves the embedded relay's region, which has no substitutes. Headscale keeps
//! answering STUN for that region, so clients stay in it while the node is down.

use causeway_client::probe::reverse_proxy::{self, Outcome};
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::derp::upgrade::DERP_PATH;
use causeway_rpc::v1::RelayEndpoint;
use futures::future::join_all;

use super::options::{PublicPorts, STUN_PORT};
use super::proxy::{self, is_proxied, is_site_of};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::config::{Config, key};
use crate::observe::doctor;
use crate::publish::headscale::{embedded, local};

const ENABLED: &str = "derp.server.enabled";
const STUN_ADDRESS: &str = "derp.server.stun_listen_addr";

/// Warns if `config` puts the node at `host` behind the proxy of an embedded relay, unless the `installed` node is there already.
pub(crate) async fn check_site(installed: Option<&Config>, config: &Config, host: &str) -> Result<(), Failure> {
    let relay = RelayEndpoint { host_name: host.to_owned(), ..proxy::entry(config) };
    let is_there = |old: &Config| {
        let entry = proxy::entry(old);
        is_proxied(old) && entry.host_name == relay.host_name && entry.derp_port == relay.derp_port
    };
    if !is_proxied(config) || installed.is_some_and(is_there) {
        return Ok(());
    }
    if let Some(conflict) = conflict(&doctor::client(None)?, &relay).await {
        note(&format!("warning: {conflict}"));
    }
    Ok(())
}

/// Describes the conflict and its remedy, if an embedded relay has the name and port of `relay`.
pub(super) async fn conflict(client: &ClientBuilder, relay: &RelayEndpoint) -> Option<String> {
    // A node with a pinned certificate terminates TLS itself.
    if !relay.cert_name.is_empty() {
        return None;
    }
    let headscale = local::Config::read(None);
    let file = if u16::try_from(relay.derp_port).is_ok_and(|port| embedded::is_at(&headscale, &relay.host_name, port)) {
        headscale.file.display().to_string()
    } else if join_all(proxy::endpoints(relay).iter().map(|at| answers(client, at, &relay.host_name))).await.contains(&true) {
        "Headscale's configuration".to_owned()
    } else {
        return None;
    };
    Some(format!(
        "Headscale's embedded relay is on at https://{}:{}{DERP_PATH}. If the proxy passes that path to this node, clients stay in the \
         embedded relay's region while the node is down, and cannot fail over. Set `{ENABLED}: false` in {file}, and restart \
         Headscale. It does not start without a relay: if it has no other, add https://controlplane.tailscale.com/derpmap/default \
         to `derp.urls` until `causeway link` has run. To keep the embedded relay, give this node a name with its own site in the \
         proxy, or a port of its own without --proxy",
        relay.host_name, relay.derp_port
    ))
}

/// Whether the site of `host` is a Headscale with its embedded relay.
async fn answers(client: &ClientBuilder, endpoint: &Endpoint, host: &str) -> bool {
    let status = async |path| match reverse_proxy::check(client, endpoint, path).await {
        Outcome::Other(status) => Some(status),
        _ => None,
    };
    // Headscale rejects a request for its key that names no version.
    if status("/key").await != Some(400) || !is_site_of(client, endpoint, host).await {
        return false;
    }
    // Headscale serves this path only with the embedded relay, and the proxy configuration that `--proxy` prints does not
    // redirect it. The DNS lookups behind it may time out, so fall back to `/derp`.
    match status("/bootstrap-dns").await {
        Some(200) => true,
        Some(404) => false,
        _ => status(DERP_PATH).await == Some(101),
    }
}

/// Reports if `config` newly takes the STUN port of the embedded relay of a Headscale on this machine.
pub(crate) fn note_stun_port(installed: Option<&Config>, config: &Config) {
    let port = PublicPorts::of(config).stun;
    if config.get(key::STUN_LISTEN).is_none() || installed.is_some_and(|old| PublicPorts::of(old).stun == port) {
        return;
    }
    let headscale = local::Config::read(None);
    let needed = headscale.text(STUN_ADDRESS).and_then(|address| address.rsplit_once(':')?.1.parse().ok());
    if headscale.address().is_none() || needed.unwrap_or(STUN_PORT) != port {
        return;
    }
    let file = headscale.file.display();
    note(&if headscale.flag(ENABLED) == Some(true) {
        format!(
            "warning: Headscale's embedded relay needs {port}/udp too, and only one program can have it: change `stun.listen`, or \
             `{STUN_ADDRESS}` in {file}"
        )
    } else {
        format!(
            "the node takes {port}/udp for STUN. Before you turn on Headscale's embedded relay, give `{STUN_ADDRESS}` in {file} \
             another port, or Headscale will not start"
        )
    });
}

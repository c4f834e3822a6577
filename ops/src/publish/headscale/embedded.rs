//! Detects conflicts between the fleet and Headscale's embedded relay. The `other_regions` module detects a shared region ID.

use reqwest::Url;

use super::local::Config;
use crate::base::text;
use crate::publish::map::Map;

const ENABLED: &str = "derp.server.enabled";

/// Whether the embedded relay is on, and clients dial it at this address, which is that of `server_url`.
pub(crate) fn is_at(config: &Config, host: &str, port: u16) -> bool {
    let bare = |host: &str| host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let Some(Ok(url)) = config.text("server_url").map(Url::parse) else { return false };
    config.flag(ENABLED) == Some(true)
        && url.host_str().map(bare) == Some(bare(host))
        && url.port_or_known_default() == Some(port)
}

/// A warning if a node of `map` has the embedded relay's address. A proxy then sends that relay's clients to the node.
pub(crate) fn shared_address(config: &Config, map: &Map) -> Option<String> {
    let (host, port) = map
        .entries()
        .map(|entry| &entry.node)
        .filter(|node| !node.stun_only)
        .filter_map(|node| Some((&node.host_name, node.derp_port()?)))
        .find(|(host, port)| is_at(config, host, *port))?;
    Some(format!(
        "Headscale's embedded relay has the same address as a relay of the fleet ({host}:{port}), so its clients cannot fail over \
         when that relay stops: set `{ENABLED}: false` in {}, and restart Headscale",
        config.origin(ENABLED)
    ))
}

/// A warning if the embedded relay is on: its clients are stranded if Headscale's server fails, whatever the fleet does.
pub(crate) fn lack_of_failover(config: &Config) -> Option<String> {
    (config.flag(ENABLED) == Some(true)).then(|| {
        format!(
            "the clients of Headscale's embedded relay have no other if its server fails: to move them to the fleet, set \
             `{ENABLED}: false` in {}, and restart Headscale",
            config.origin(ENABLED)
        )
    })
}

/// The embedded relay's STUN port, or `None` if that relay is off.
fn stun_port(config: &Config) -> Option<u16> {
    let address = config.text("derp.server.stun_listen_addr").filter(|_| config.flag(ENABLED) == Some(true))?;
    address.rsplit_once(':')?.1.parse().ok()
}

/// Describes the conflict if a program other than the `running` server has the STUN port of `config`. Headscale would then exit
/// at its start.
pub(crate) fn taken_stun_port(config: &Config, running: Option<&Config>) -> Option<String> {
    let port = stun_port(config).filter(|port| Some(*port) != running.and_then(stun_port))?;
    // Binding the port as a test could take it from a Headscale that is starting.
    let suffix = format!(":{port:04X}");
    let is_taken = ["/proc/net/udp", "/proc/net/udp6"].into_iter().any(|file| {
        let table = text::read_at_most(file.as_ref(), 16 << 20).unwrap_or_default();
        table.lines().filter_map(|line| line.split_whitespace().nth(1)).any(|local| local.ends_with(&suffix))
    });
    is_taken.then(|| {
        format!(
            "Headscale cannot start its embedded relay, because another program, such as a Causeway node, has {port}/udp: set \
             `{ENABLED}: false`, or another port in `derp.server.stun_listen_addr`, in {}",
            config.file.display()
        )
    })
}

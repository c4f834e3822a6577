//! Lists a relay that is behind a reverse proxy twice: at its own port as `NAME`, and at the proxy as `NAME@proxy`.
//!
//! A proxy accepts connections for a dead relay, and a client tries no other entry once a port has accepted it. The proxy therefore
//! comes last, for clients that can reach nothing else. The rest of the link sees an ordinary relay at the own port.

use std::collections::BTreeMap;

use causeway_proto::derpmap::entry_name::{EntryName, PROXY_ENDING};
use causeway_proto::derpmap::{DerpMap, Node, is_cert_name};
use causeway_rpc::wire::v1::RelayEndpoint;
use futures::future::join_all;

use super::source::Fetched;
use super::suffix::{base_name, relay_name};
use super::verify::{nodes, server};
use crate::publish::roots::Roots;
use crate::publish::verify::own_port_obstacle;

/// A client waits 1.5 s for each entry that its firewall drops, and gives up after 10 s.
const ENTRIES_BEFORE_PROXY_MAX: usize = 5;

pub(crate) fn is_proxy(entry: &Node) -> bool {
    EntryName::parse(base_name(entry)).is_proxy
}

/// Whether `map` lists a proxy beside `entry`.
pub(crate) fn is_own_port(entry: &Node, map: &DerpMap) -> bool {
    !is_proxy(entry) && proxies(map).contains_key(relay_name(entry))
}

/// `entry`, but leading to the port of `other`.
fn with_port_of(entry: &Node, other: &Node) -> Node {
    Node { derp_port: other.derp_port, cert_name: other.cert_name.clone(), ..entry.clone() }
}

fn proxy_entry(entry: &Node, proxy: &Node) -> Node {
    Node { name: format!("{}{PROXY_ENDING}", entry.name), stun_port: -1, ..with_port_of(entry, proxy) }
}

/// By the name of their relay.
fn proxies(map: &DerpMap) -> BTreeMap<&str, &Node> {
    nodes(map).filter(|entry| is_proxy(entry)).map(|entry| (relay_name(entry), entry)).collect()
}

/// `map` with the entries that the fleet has in its own.
pub(crate) fn without_own_ports(map: &DerpMap) -> DerpMap {
    let proxies = proxies(map);
    let mut plain = map.clone();
    for region in plain.regions.values_mut() {
        region.nodes.retain(|entry| !is_proxy(entry));
        for entry in &mut region.nodes {
            if let Some(proxy) = proxies.get(relay_name(entry)) {
                *entry = with_port_of(entry, proxy);
            }
        }
    }
    plain
}

/// Adds the own ports that the fleet has verified to its map. One that is not in `known` must pass from here too, unless `roots` is
/// `None`.
pub(crate) async fn add_own_ports(fetched: &mut Fetched, known: &DerpMap, roots: Option<&Roots>) {
    let mut own_ports = offered(fetched, known);
    let check = async |(name, (proxy, own)): (&String, &(Node, Node))| {
        let (proxy, own) = (server(proxy)?, server(own)?);
        if nodes(known).any(|entry| server(entry).as_ref() == Some(&own)) {
            return None;
        }
        let why = own_port_obstacle(roots?, &own, &proxy).await?;
        Some((name.clone(), format!("{own}, the own port of {name}, is held back, so clients use only its proxy: {why}")))
    };
    for (name, problem) in join_all(own_ports.iter().map(check)).await.into_iter().flatten() {
        own_ports.remove(&name);
        fetched.held_back.push(problem);
    }
    for region in fetched.map.regions.values_mut() {
        let mut added = Vec::new();
        for entry in &mut region.nodes {
            if let Some((proxy, own)) = own_ports.get(relay_name(entry)) {
                added.push(proxy_entry(entry, proxy));
                *entry = with_port_of(entry, own);
            }
        }
        region.nodes.extend(added);
    }
}

/// The entries of the proxy and of the own port, for each relay that has both.
fn offered(fetched: &Fetched, known: &DerpMap) -> BTreeMap<String, (Node, Node)> {
    let known_proxies = proxies(known);
    let own_port = |proxy: &Node| match fetched.facts_of(&proxy.name) {
        Some(facts) => verified(proxy, facts.second_entry.as_ref()?),
        // The answering node is of an earlier release, or has not heard from this relay since it started.
        None if known_proxies.get(proxy.name.as_str()).is_some_and(|before| server(before) == server(proxy)) => {
            nodes(known).find(|entry| entry.name == proxy.name).map(|own| with_port_of(proxy, own))
        }
        None => None,
    };
    let relays = nodes(&fetched.map).filter(|entry| !entry.stun_only && relay_name(entry) == entry.name);
    relays.filter_map(|proxy| Some((proxy.name.clone(), (proxy.clone(), own_port(proxy)?)))).collect()
}

/// A relay marks its own port `stun_only` until another node has reached it. After a change, its report may precede its entry.
fn verified(proxy: &Node, own: &RelayEndpoint) -> Option<Node> {
    let port = u16::try_from(own.derp_port).ok()?;
    let is_same_host = (&own.host_name, &own.ipv4, &own.ipv6) == (&proxy.host_name, &proxy.ipv4, &proxy.ipv6);
    let is_usable = !own.stun_only && is_same_host && proxy.derp_port() != Some(port) && is_cert_name(&own.cert_name);
    is_usable.then(|| Node { derp_port: port.into(), cert_name: own.cert_name.clone(), ..proxy.clone() })
}

/// Ends each region of `map` with the proxies of the relays that it lists. `fleet` has passed [`add_own_ports`].
pub(crate) fn list_proxies_last(map: &mut DerpMap, fleet: &DerpMap) {
    let proxies = proxies(fleet);
    for region in map.regions.values_mut() {
        region.nodes.retain(|entry| !is_proxy(entry));
        let relays = || region.nodes.iter().enumerate().filter(|(_, entry)| !entry.stun_only);
        let added: Vec<Node> =
            relays().filter_map(|(_, entry)| Some(proxy_entry(entry, proxies.get(relay_name(entry))?))).collect();
        let at = relays().nth(ENTRIES_BEFORE_PROXY_MAX).map_or(region.nodes.len(), |(index, _)| index);
        region.nodes.splice(at..at, added);
    }
}

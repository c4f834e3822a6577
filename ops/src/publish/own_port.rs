//! Finds the relays behind a reverse proxy that clients can also reach at a port of their own.
//!
//! Such a relay gets two entries: an ordinary one at the own port, and one for the [proxy](super::map::Role::Proxy).

use std::collections::BTreeMap;

use causeway_proto::derpmap::is_cert_name;
use causeway_rpc::v1::RelayEndpoint;
use futures::future::join_all;

use super::fleet::Fleet;
use super::map::{Entry, Map};
use super::roots::Roots;
use super::verify::own_port_obstacle;

/// Adds the direct ports (`--own-port`) that the fleet has verified to its map. A port that is not in `known` must also pass a
/// check from this machine, unless `roots` is `None`.
pub(super) async fn add_own_ports(fleet: &mut Fleet, known: &Map, roots: Option<&Roots>) {
    let mut own_ports = offered(fleet, known);
    let check = async |(name, (proxy, own)): (&String, &(Entry, Entry))| {
        let (proxy, own) = (proxy.server()?, own.server()?);
        if known.entries().any(|entry| entry.server().as_ref() == Some(&own)) {
            return None;
        }
        let why = own_port_obstacle(roots?, &own, &proxy).await?;
        Some((name.clone(), format!("{own}, the own port of {name}, is held back, so clients use only its proxy: {why}")))
    };
    for (name, problem) in join_all(own_ports.iter().map(check)).await.into_iter().flatten() {
        own_ports.remove(&name);
        fleet.held_back.push(problem);
    }
    for region in fleet.map.regions.values_mut() {
        let mut proxies = Vec::new();
        for entry in &mut region.entries {
            if let Some((proxy, own)) = own_ports.get(&entry.relay) {
                proxies.push(entry.through_proxy(proxy));
                *entry = entry.with_port_of(own);
            }
        }
        region.entries.extend(proxies);
    }
}

/// The entries of the proxy and of the own port, for each relay that has both.
fn offered(fleet: &Fleet, known: &Map) -> BTreeMap<String, (Entry, Entry)> {
    let own_port = |proxy: &Entry| match fleet.facts_of(&proxy.relay) {
        Some(facts) => verified(proxy, facts.second_entry.as_ref()?),
        // Keep the published port: the answering node has had no report from this relay since it started.
        None if known.proxy_of(&proxy.relay).is_some_and(|before| before.server() == proxy.server()) => {
            known.own_entries().find(|own| own.relay == proxy.relay).map(|own| proxy.with_port_of(own))
        }
        None => None,
    };
    let relays = fleet.map.own_entries().filter(|entry| !entry.node.stun_only);
    relays.filter_map(|proxy| Some((proxy.relay.clone(), (proxy.clone(), own_port(proxy)?)))).collect()
}

/// The entry for a relay's direct port (`--own-port`), once it is verified.
///
/// A relay marks that port `stun_only` until another node has reached it. After a change, its report may arrive before its new
/// map entry, so both must name the same host.
fn verified(proxy: &Entry, own: &RelayEndpoint) -> Option<Entry> {
    let port = u16::try_from(own.derp_port).ok()?;
    let is_same_host = (&own.host_name, &own.ipv4, &own.ipv6) == (&proxy.node.host_name, &proxy.node.ipv4, &proxy.node.ipv6);
    if own.stun_only || !is_same_host || proxy.node.derp_port() == Some(port) || !is_cert_name(&own.cert_name) {
        return None;
    }
    let mut entry = proxy.clone();
    entry.node.derp_port = port.into();
    entry.node.cert_name.clone_from(&own.cert_name);
    Some(entry)
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::tokens::{NetworkClients, RelayFacts};

    use super::*;
    use crate::publish::plan::Failover;
    use crate::publish::testing::{entries, map, planned};

    /// What the relay `a` reports.
    fn facts(is_verified: bool) -> RelayFacts {
        let second_entry = RelayEndpoint {
            host_name: "a.example".to_owned(),
            derp_port: 8443,
            cert_name: format!("sha256-raw:{}", "0".repeat(64)),
            stun_only: !is_verified,
            ..RelayEndpoint::default()
        };
        RelayFacts { second_entry: Some(second_entry), ..RelayFacts::default() }
    }

    async fn fetch(fleet: Map, facts: Option<RelayFacts>, known: &Map) -> Fleet {
        let reported = facts.map(|facts| RelayFacts { clients: vec![NetworkClients::default()], ..facts });
        let relays = [("a".to_owned(), reported.unwrap_or_default())].into();
        let mut fetched = Fleet { map: fleet, relays, ..Fleet::default() };
        add_own_ports(&mut fetched, known, None).await;
        fetched
    }

    #[tokio::test]
    async fn the_proxy_follows_the_other_relays_but_stays_within_a_clients_patience() {
        for (fleet, with_failover, without) in [
            ("a", "a a@proxy", "a a@proxy"),
            ("a | b", "a b@901 a@proxy | b a@902 a@902@proxy", "a a@proxy | b"),
            ("a | a@902", "a a@proxy | a@902 a@902@proxy", "a a@proxy | a@902 a@902@proxy"),
            ("a b c d e f", "a b c d e a@proxy f", "a b c d e a@proxy f"),
        ] {
            let fetched = fetch(map(fleet), Some(facts(true)), &Map::default()).await;
            assert!(fetched.map.advertised_endpoints().eq(map(fleet).advertised_endpoints()));
            for (failover, expected) in [(Failover::On, with_failover), (Failover::Impossible, without)] {
                let map = planned(&fetched, &Map::default(), failover);
                assert_eq!((entries(&map).as_str(), map.render().validate()), (expected, Ok(())));
                for entry in map.entries().filter(|entry| !entry.is_copy()) {
                    let is_own_port = entry.relay == "a" && !entry.is_proxy();
                    let node = &entry.node;
                    assert_eq!((node.derp_port == 8443, node.cert_name.is_empty()), (is_own_port, !is_own_port), "{entry:?}");
                }
            }
        }
    }

    #[tokio::test]
    async fn a_listed_port_stays_until_its_relay_says_otherwise() {
        let listed = fetch(map("a"), Some(facts(true)), &Map::default()).await.map;
        assert_eq!(fetch(map("a"), None, &listed).await.map, listed);
        for facts in [facts(false), RelayFacts::default()] {
            assert_eq!(fetch(map("a"), Some(facts), &listed).await.map, map("a"));
        }
        let mut moved = map("a");
        moved.regions.values_mut().for_each(|region| region.entries[0].node.ipv4 = "192.0.2.1".to_owned());
        for facts in [None, Some(facts(true))] {
            assert_eq!(fetch(moved.clone(), facts, &listed).await.map, moved);
        }
    }
}

//! Chooses the addresses that a new node publishes beside its name (`addresses.md`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use causeway_client::is_private;
use causeway_client::probe::{dns, is_own_address, udp_socket_to};

use super::options::{Certificate, Options, PublicPorts};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::web;
use crate::install::config::{Config, key};

/// How many addresses of each family are tried.
const CANDIDATES_MAX: usize = 4;
/// Addresses for testing whether this machine has a default route. They are reserved for documentation, so no other route covers
/// them.
const ELSEWHERE: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), ELSEWHERE_IPV6];
pub(super) const ELSEWHERE_IPV6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1));

pub(super) fn published(config: &Config) -> Vec<IpAddr> {
    [key::ADVERTISE_IPV4, key::ADVERTISE_IPV6].into_iter().filter_map(|family| config.get(family)?.parse().ok()).collect()
}

pub(super) async fn check_resolves(host: &str) -> Result<(), Failure> {
    let advice = "create its DNS record first, or give the server's IP address";
    causeway_dial::resolve(host, 0)
        .await
        .map(drop)
        .map_err(|error| Failure::Usage(format!("{host} has no address ({error}): {advice}")))
}

/// Adds those addresses of the host name in `config` that pass `leads_here`, unless the operator has decided otherwise.
pub(super) async fn publish(
    config: &mut Config,
    node: &Options,
    leads_here: impl AsyncFn(IpAddr, &Config) -> bool,
) -> Result<(), Failure> {
    let name = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let keys = [key::ADVERTISE_HOST_NAME, key::ADVERTISE_IPV4, key::ADVERTISE_IPV6];
    let has_address = keys.into_iter().filter_map(|key| config.get(key)).any(|host| host.parse::<IpAddr>().is_ok());
    if node.has_dynamic_dns {
        if has_address {
            return Err(Failure::Usage("--dynamic-dns needs a DNS name as HOST, and no address in --set".to_owned()));
        }
        config.explain(key::PROBER_CHECK_ADDRESSES, false, "dynamic DNS: only the name is published");
        return Ok(());
    }
    if has_address || web::is_loopback(&name) {
        return Ok(());
    }

    let mut candidates = dns::publishable_addresses(&name).await;
    // A family that `--set` names stays as it is.
    candidates.retain(|address| !config.contains(key::advertised(*address).name));
    if may_have_split_dns(&name).await {
        for address in candidates.extract_if(.., |address| is_private(*address)) {
            note(&format!("{address} is not published: it is private, and {name} may have another address elsewhere"));
        }
    }
    let (ipv4_candidates, ipv6_candidates): (Vec<_>, Vec<_>) = candidates.into_iter().partition(IpAddr::is_ipv4);
    let first_verified = async |candidates: &[IpAddr]| {
        for address in candidates.iter().copied().take(CANDIDATES_MAX) {
            if leads_here(address, config).await {
                return Some(address);
            }
            note(&format!("{address} is not published: {name} has that address, but a test did not reach this server there"));
        }
        None
    };
    let ipv4 = first_verified(&ipv4_candidates).await;
    let ipv6 = first_verified(&ipv6_candidates).await;
    if ipv4.is_none() && ipv6.is_none() {
        note(&format!("no address of {name} is verified, so the DERP map has only the name"));
        return Ok(());
    }

    for address in ipv4.into_iter().chain(ipv6) {
        config.explain(key::advertised(address), address.to_string(), "clients dial this without DNS");
        note(&format!("clients will dial {name} at {address}; an address that changes needs --dynamic-dns"));
    }
    let is_aaaa_stale = ipv6.is_none() && !ipv6_candidates.is_empty() && !ipv6_candidates.into_iter().any(is_own_address);
    // Disable IPv6 only for a stale AAAA record. Otherwise a family without a verified address is left to DNS, which clients
    // behind NAT64 need; clients dial both families at once. In a container, a failed test proves nothing, because Docker's
    // default network has no IPv6.
    if is_aaaa_stale && node.certificate != Certificate::Proxy && !node.is_bridged {
        config.explain(key::ADVERTISE_IPV6, "none", "the name's AAAA record does not lead here");
    }
    let mesh_port = PublicPorts::of(config).mesh;
    if ipv6.is_some() && mesh_port != 0 && !config.contains(key::ADVERTISE_MESH.name) {
        config.explain(key::ADVERTISE_MESH, format!("{name}:{mesh_port}"), "other nodes may have only one address family");
    }
    Ok(())
}

/// Whether clients on the internet may get another answer for `name` than this machine does.
async fn may_have_split_dns(name: &str) -> bool {
    if !dns::is_public_name(name) {
        return false;
    }
    for address in ELSEWHERE {
        if udp_socket_to((address, 9).into()).await.is_some() {
            return true;
        }
    }
    false
}

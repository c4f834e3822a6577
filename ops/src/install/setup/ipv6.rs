//! Publishes the IPv6 address of a new dual-stack node that has no name. Without it, clients that have only IPv6 cannot use the node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use causeway_client::is_private;
use causeway_client::probe::{dns, udp_socket_to};
use causeway_secret_file::input;

use super::addresses::ELSEWHERE_IPV6;
use super::check::overridden_keys;
use super::options::Options;
use crate::base::output::note;
use crate::base::web;
use crate::install::config::{Config, key};

/// The kernel's list of IPv6 addresses.
const ADDRESSES_FILE: &str = "/proc/net/if_inet6";
/// `IFA_F_TEMPORARY`, `IFA_F_DADFAILED`, `IFA_F_DEPRECATED` and `IFA_F_TENTATIVE`.
const UNSTABLE_FLAGS: u32 = 0x01 | 0x08 | 0x20 | 0x40;

/// Does nothing unless the host in `config` is an IPv4 address. A proxy or a container's host may not forward IPv6.
pub(super) async fn publish(config: &mut Config, node: &Options, leads_here: impl AsyncFn(IpAddr, &Config) -> bool) {
    let host = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let Ok(ipv4) = host.parse::<Ipv4Addr>() else { return };
    let is_chosen = overridden_keys(&node.set).any(|given| given == key::ADVERTISE_IPV6.name);
    if is_chosen || web::is_loopback(&host) || node.is_proxied() || node.is_bridged {
        return;
    }
    let Some(address) = own_address().await.map(IpAddr::V6) else { return };
    if !dns::is_publishable(address) || (is_private(address) && !is_private(ipv4.into())) {
        return;
    }
    if leads_here(address, config).await {
        config.explain(key::ADVERTISE_IPV6, address.to_string(), "\"none\" if it changes, or a firewall blocks it");
        note(&format!("clients will also dial {address}: open the same ports for IPv6, or add --set advertise.ipv6=none"));
    } else {
        note(&format!("{address} is not published: a test did not reach this server there, so clients need IPv4"));
    }
}

/// The address from which this machine reaches the internet. Needs a default route, and sends nothing.
async fn own_address() -> Option<Ipv6Addr> {
    let socket = udp_socket_to((ELSEWHERE_IPV6, 9).into()).await?;
    let IpAddr::V6(source) = socket.local_addr().ok()?.ip() else { return None };
    stable_address(source, &input::read_string(ADDRESSES_FILE).ok()?)
}

/// Returns `source` if it is a stable address, or else another stable address in its /64.
pub(crate) fn stable_address(source: Ipv6Addr, listed: &str) -> Option<Ipv6Addr> {
    let stable = listed.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let address = Ipv6Addr::from_bits(u128::from_str_radix(fields.first()?, 16).ok()?);
        (u32::from_str_radix(fields.get(4)?, 16).ok()? & UNSTABLE_FLAGS == 0).then_some(address)
    });
    stable
        .filter(|address| address.segments()[..4] == source.segments()[..4])
        .min_by_key(|address| (*address != source, *address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_address_is_replaced_by_the_stable_one_of_its_network() {
        let listed = "20010db800000001000000000000abcd 02 40 00 01     eth0\n\
                      20010db8000000010000000000000002 02 40 00 80     eth0\n\
                      20010db8000000010000000000000003 02 40 00 00     eth0\n\
                      20010db8000000020000000000000001 03 40 00 20     eth1\n";
        for (source, expected) in [
            ("2001:db8:0:1::abcd", Some("2001:db8:0:1::2")),
            ("2001:db8:0:1::3", Some("2001:db8:0:1::3")),
            ("2001:db8:0:2::1", None),
        ] {
            let found = stable_address(source.parse().expect("an address"), listed);
            assert_eq!(found.map(|address| address.to_string()).as_deref(), expected);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_list_yields_only_an_address_of_the_same_network(source: u128, listed in "([0-9a-f]{0,33} ){0,6}\n?.*") {
            let found = stable_address(Ipv6Addr::from_bits(source), &listed);
            assert!(found.is_none_or(|address| address.to_bits() >> 64 == source >> 64));
        }
    }
}

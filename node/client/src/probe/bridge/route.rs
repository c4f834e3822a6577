//! Parses `/proc/net/route` and `/proc/net/ipv6_route`. `node/src/app/fuzz.rs` includes this file, so it uses only `std`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The gateway and the device, if this line of either routing table is a default route.
pub(super) fn parse_default(line: &str) -> Option<(IpAddr, &str)> {
    match *line.split_whitespace().collect::<Vec<_>>() {
        [device, "00000000", gateway, _, _, _, _, "00000000", ..] => {
            Some((Ipv4Addr::from(u32::from_str_radix(gateway, 16).ok()?.to_ne_bytes()).into(), device))
        }
        [_, "00", _, _, gateway, .., device] => {
            Some((Ipv6Addr::from_bits(u128::from_str_radix(gateway, 16).ok()?).into(), device))
        }
        _ => None,
    }
}

//! Networks, by which hosts are told apart.

use std::net::IpAddr;

/// A network in CIDR notation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cidr {
    /// First address.
    pub address: IpAddr,
    /// Length of the prefix in bits.
    pub prefix_len: u8,
}

impl Cidr {
    /// Whether `address` is inside; an IPv4-mapped address counts as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        use IpAddr::{V4, V6};
        let host_bits = |width: u32| width - u32::from(self.prefix_len);
        match (self.address, address.to_canonical()) {
            (V4(net), V4(ip)) => {
                let mask = u32::MAX.checked_shl(host_bits(32)).unwrap_or(0);
                (u32::from(net) ^ u32::from(ip)) & mask == 0
            }
            (V6(net), V6(ip)) => {
                let mask = u128::MAX.checked_shl(host_bits(128)).unwrap_or(0);
                (u128::from(net) ^ u128::from(ip)) & mask == 0
            }
            (V4(_), V6(_)) | (V6(_), V4(_)) => false,
        }
    }
}

impl std::str::FromStr for Cidr {
    type Err = &'static str;

    /// Parses `ADDRESS/BITS`; an address alone is a network of one.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WANTED: &str = "invalid network: expected ADDRESS/BITS, such as 10.0.0.0/8 or fd00::/8";
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address: IpAddr = address.parse().map_err(|_| WANTED)?;
        let width = if address.is_ipv4() { 32 } else { 128 };
        let prefix_len = bits.map_or(Ok(width), str::parse).map_err(|_| WANTED)?;
        if prefix_len > width { Err(WANTED) } else { Ok(Self { address, prefix_len }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_hold_what_is_inside_and_treat_mapped_addresses_as_ipv4() {
        let contains = |network: &str, address: &str| {
            network.parse::<Cidr>().expect("a network").contains(address.parse::<IpAddr>().expect("an address"))
        };
        assert!(contains("10.0.0.0/8", "10.255.0.1") && contains("10.0.0.0/8", "::ffff:10.1.1.1"));
        assert!(!contains("10.0.0.0/8", "11.0.0.1") && !contains("10.0.0.0/8", "fd00::1"));
        assert!(contains("0.0.0.0/0", "192.0.2.1") && contains("::/0", "2001:db8::1") && !contains("::/0", "192.0.2.1"));
        assert!(contains("fd00::/8", "fdff::1") && contains("192.0.2.7", "192.0.2.7") && !contains("192.0.2.7", "192.0.2.8"));
    }
}

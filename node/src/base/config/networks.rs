//! IP networks in CIDR notation, for matching peer addresses.

use std::net::IpAddr;

use ipnet::IpNet;

/// A network in CIDR notation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cidr(pub(crate) IpNet);

impl Cidr {
    /// Whether `address` is inside; an IPv4-mapped address counts as IPv4.
    #[must_use]
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl std::str::FromStr for Cidr {
    type Err = &'static str;

    /// Parses `ADDRESS/BITS`; a bare address is a single-host network.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WANTED: &str = "invalid network: expected ADDRESS/BITS, such as 10.0.0.0/8 or fd00::/8";
        // `IpNet`'s own parser accepts 010.0.0.0, which other programs read as octal.
        let network = match text.split_once('/') {
            Some((address, bits)) => {
                let address = address.parse().map_err(|_| WANTED)?;
                IpNet::new(address, bits.parse().map_err(|_| WANTED)?).map_err(|_| WANTED)?
            }
            None => IpNet::from(text.parse::<IpAddr>().map_err(|_| WANTED)?),
        };
        Ok(Self(network))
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

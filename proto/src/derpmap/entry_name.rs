//! The names that a relay has in a published map: `NAME[@REGION][@proxy]`.

use super::Region;
use super::cross_listing::SUFFIX_SEPARATOR;
use crate::id::RegionId;

/// Ends the name of a link's copy of one of Tailscale's public relays.
pub const PUBLIC_ENDING: &str = "@public";
/// Ends the name of an entry that has no address, and only takes up a position.
pub const PLACEHOLDER_ENDING: &str = "@placeholder";
/// The code of a link's region that has the ID of a public one, and lists relays of the fleet.
pub const ALIAS_CODE: &str = "former";
/// The name of such a region.
pub const ALIAS_NAME: &str = "Former public region";

/// Whether a link has added `region` in place of one of Tailscale's.
#[must_use]
pub fn replaces_public_region(region: &Region) -> bool {
    let is_public = |name: &str| name.split(SUFFIX_SEPARATOR).next().is_some_and(|name| name.ends_with(PUBLIC_ENDING));
    (region.region_code == ALIAS_CODE && region.region_name == ALIAS_NAME)
        || region.nodes.iter().any(|node| is_public(&node.name))
}

/// Ends the name of a proxy that is listed beside its relay's own port.
pub const PROXY_ENDING: &str = "@proxy";

/// The parts of an entry's name, without a link's [suffix](super::cross_listing::SUFFIX_SEPARATOR).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryName<'a> {
    /// The name by which the fleet knows the relay.
    pub relay: &'a str,
    /// The region that lists the relay as a substitute.
    pub region: Option<RegionId>,
    /// Whether the entry leads to the relay's proxy, and another one to its own port.
    pub is_proxy: bool,
}

impl<'a> EntryName<'a> {
    /// Accepts any text, because clients choose the name that they send in `Ideal-Node`.
    #[must_use]
    pub fn parse(name: &'a str) -> Self {
        let mut parts = name.split('@');
        let relay = parts.next().unwrap_or_default();
        let region = parts.next().and_then(|id| id.parse().ok()).map(RegionId);
        Self { relay, region, is_proxy: name.ends_with(PROXY_ENDING) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_published_name_yields_its_parts(relay in "[a-z0-9.-]{1,20}", region: Option<u64>, is_proxy: bool) {
            let listed_in = region.map(|id| format!("@{id}")).unwrap_or_default();
            let name = format!("{relay}{listed_in}{}", if is_proxy { PROXY_ENDING } else { "" });
            prop_assert_eq!(EntryName::parse(&name), EntryName { relay: &relay, region: region.map(RegionId), is_proxy });
        }

        #[test]
        fn any_text_yields_a_part_of_it(name in ".*") {
            prop_assert!(name.starts_with(EntryName::parse(&name).relay));
        }
    }
}

//! The names that a relay has in a published map: `NAME[@REGION][@proxy]`.

use super::Region;
use super::cross_listing::SUFFIX_SEPARATOR;
use crate::id::RegionId;

/// The name suffix of an entry that `causeway link` has copied from one of Tailscale's public relays.
pub const PUBLIC_ENDING: &str = "@public";
/// The name suffix of an entry that has no address, and only occupies a position in a region's node list.
pub const PLACEHOLDER_ENDING: &str = "@placeholder";
/// The code of a region that `causeway link` publishes under the ID of one of Tailscale's public regions, but with the fleet's
/// relays.
pub const ALIAS_CODE: &str = "former";
/// The display name of a region with the code `ALIAS_CODE`.
pub const ALIAS_NAME: &str = "Former public region";

/// Whether `causeway link` has added `region` in place of one of Tailscale's public regions.
#[must_use]
pub fn replaces_public_region(region: &Region) -> bool {
    let is_public = |name: &str| name.split(SUFFIX_SEPARATOR).next().is_some_and(|name| name.ends_with(PUBLIC_ENDING));
    (region.region_code == ALIAS_CODE && region.region_name == ALIAS_NAME)
        || region.nodes.iter().any(|node| is_public(&node.name))
}

/// The name suffix of an entry for a relay's proxy, which is listed in addition to the entry for the relay's own port.
pub const PROXY_ENDING: &str = "@proxy";

/// The name suffix of an entry that has a relay's host name but none of its addresses.
#[doc(hidden)]
pub const BY_NAME_ENDING: &str = "@name";

/// The parts of an entry's name, without the [suffix](super::cross_listing::SUFFIX_SEPARATOR) that `causeway link` may append.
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

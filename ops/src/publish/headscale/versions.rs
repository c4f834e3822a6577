//! Finds out which version of each entry Headscale serves.

use causeway_proto::id::RegionId;
use causeway_rpc::wire::tokens::Delivery;

use crate::publish::map::{Entry, Map};

/// The entries that this process has seen in the file, for as long as Headscale may serve them.
#[derive(Default)]
pub(super) struct Versions(Vec<Entry>);

impl Versions {
    pub(super) fn update(&mut self, file: &Map, page: &Map) {
        self.0.retain(|known| {
            !entries_beside(known, file).contains(known) && entries_beside(known, page).contains(&known.visible())
        });
        self.0.extend(file.entries().cloned());
    }

    pub(super) fn has_region(&self, id: RegionId) -> bool {
        self.0.iter().any(|known| known.node.region_id == id)
    }

    /// Compares the page with the file. Also returns the served entries of the fleet, unless one of them cannot be identified.
    pub(super) fn delivery(&self, file: &Map, page: &Map) -> (Delivery, Option<Map>) {
        let mut served = Map::default();
        let mut is_complete = true;
        for (id, region) in &page.regions {
            for shown in &region.entries {
                let mut known = entries_beside(shown, file).iter().chain(&self.0);
                if let Some(entry) = known.find(|known| known.visible() == *shown) {
                    let empty = || file.regions.get(id).unwrap_or(region).with_entries(Vec::new());
                    served.regions.entry(*id).or_insert_with(empty).entries.push(entry.clone());
                } else if file.entries().any(|ours| may_be_version_of(shown, ours)) {
                    is_complete = false;
                }
            }
        }
        // Ignore the order, because Headscale shuffles each region.
        let is_current = served.regions.keys().eq(file.regions.keys())
            && file.entries().all(|entry| {
                entries_beside(entry, &served).iter().any(|served| served.is_same_as(entry))
                    && entries_beside(entry, page).len() == entries_beside(entry, file).len()
            });
        if is_current { (Delivery::Current, Some(served)) } else { (Delivery::Behind, is_complete.then_some(served)) }
    }
}

/// Whether `shown` may be another version of `ours`. A node keeps its name when its address changes, and a reinstalled server
/// keeps its address.
fn may_be_version_of(shown: &Entry, ours: &Entry) -> bool {
    shown.is_version_of(ours) || (ours.node.host_name == shown.node.host_name && ours.node.derp_port() == shown.node.derp_port())
}

/// The entries that `map` has in the region of `entry`.
fn entries_beside<'a>(entry: &Entry, map: &'a Map) -> &'a [Entry] {
    map.entries_of(entry.node.region_id)
}

#[cfg(test)]
mod tests {
    use causeway_proto::derpmap::Node;

    use super::*;
    use crate::publish::fleet::Fleet;
    use crate::publish::plan::{self, Facts, Failover};
    use crate::publish::testing::{entries, facts, map};

    fn changed(map: &Map, change: impl Fn(&Node) -> Node) -> Map {
        let mut map = map.clone();
        map.regions.values_mut().flat_map(|region| &mut region.entries).for_each(|entry| entry.node = change(&entry.node));
        map
    }

    fn shown(map: &Map) -> Map {
        changed(map, |node| Entry::parse(node).visible().node)
    }

    fn next_file(map: Map, file: &Map, page: Option<&Map>) -> Map {
        let fleet = Fleet { map, ..Fleet::default() };
        plan::plan(&Facts { delivery: plan::Delivery::Observed(page), ..facts(&fleet, file, Failover::Off) }).map
    }

    #[test]
    fn a_map_is_served_once_the_page_has_exactly_its_entries() {
        for (file, page, delivery, served) in [
            ("a b", "b a | other", Delivery::Current, "b a"),
            ("a b", "a", Delivery::Behind, "a"),
            ("a | b", "a", Delivery::Behind, "a"),
            ("b", "a b", Delivery::Behind, "b"),
            ("b", "a", Delivery::Behind, ""),
        ] {
            let found = Versions::default().delivery(&map(file), &map(page));
            assert_eq!((found.0, found.1.as_ref().map(entries)), (delivery, Some(served.to_owned())), "{file}; {page}");
        }
    }

    #[test]
    fn a_restarted_link_does_not_take_a_previous_port_for_another_relay() {
        let file = changed(&map("a"), |node| Node { derp_port: 9443, ..node.clone() });
        assert_eq!(Versions::default().delivery(&file, &map("a")), (Delivery::Behind, None));
    }

    #[test]
    fn a_new_pin_is_not_mistaken_for_the_served_one() {
        let pinned = |pin: &str| changed(&map("a"), |node| Node { cert_name: pin.to_owned(), ..node.clone() });
        let page = shown(&pinned("old"));
        let mut versions = Versions::default();
        versions.update(&pinned("old"), &page);

        let file = next_file(pinned("new"), &pinned("old"), None);
        versions.update(&file, &page);
        assert_eq!(versions.delivery(&file, &page), (Delivery::Behind, Some(pinned("old"))));
        assert_eq!(Versions::default().delivery(&file, &page), (Delivery::Behind, None), "after a restart of the link");
        assert_eq!(versions.delivery(&file, &shown(&file)), (Delivery::Current, Some(file.clone())));

        // The name is stable, and the same if the server was removed and then installed again.
        for before in [&file, &map("b")] {
            assert_eq!(next_file(pinned("new"), before, Some(&page)), file);
        }
    }
}

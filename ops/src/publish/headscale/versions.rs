//! Finds out which version of each entry Headscale serves.
//!
//! Its debug page shows neither addresses nor pins. If only those change, the entry therefore gets a new name, `NAME~DIGEST`.

use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;
use causeway_rpc::wire::tokens::Delivery;
use sha2::{Digest, Sha256};

use super::debug_page::visible;
use crate::publish::suffix::{add_suffix, without_suffix};
use crate::publish::verify::nodes;

/// The entries that this process has seen in the file, for as long as Headscale may serve them.
#[derive(Default)]
pub(super) struct Versions(Vec<Node>);

impl Versions {
    pub(super) fn update(&mut self, file: &DerpMap, page: &DerpMap) {
        self.0.retain(|known| {
            !entries_beside(known, file).contains(known) && entries_beside(known, page).contains(&visible(known))
        });
        self.0.extend(nodes(file).cloned());
    }

    pub(super) fn has_region(&self, id: RegionId) -> bool {
        self.0.iter().any(|known| known.region_id == id)
    }

    /// Compares the page with the file. Also returns the served entries of the fleet, unless one of them cannot be identified.
    pub(super) fn delivery(&self, file: &DerpMap, page: &DerpMap) -> (Delivery, Option<DerpMap>) {
        let mut served = DerpMap::default();
        let mut is_complete = true;
        for (id, region) in &page.regions {
            for shown in &region.nodes {
                let mut known = entries_beside(shown, file).iter().chain(&self.0);
                if let Some(entry) = known.find(|known| known.name == shown.name && visible(known) == *shown) {
                    let empty = || Region { nodes: Vec::new(), ..file.regions.get(id).unwrap_or(region).clone() };
                    served.regions.entry(*id).or_insert_with(empty).nodes.push(without_suffix(entry));
                } else if nodes(file).any(|ours| may_be_version_of(shown, ours)) {
                    is_complete = false;
                }
            }
        }
        // Headscale shuffles each region.
        let is_current = served.regions.keys().eq(file.regions.keys())
            && nodes(file).all(|entry| {
                entries_beside(entry, &served).contains(&without_suffix(entry))
                    && entries_beside(entry, page).len() == entries_beside(entry, file).len()
            });
        if is_current { (Delivery::Current, Some(served)) } else { (Delivery::Behind, is_complete.then_some(served)) }
    }
}

/// A node keeps its name when its address changes, and a reinstalled server keeps its address.
fn may_be_version_of(shown: &Node, ours: &Node) -> bool {
    without_suffix(shown).name == without_suffix(ours).name
        || (ours.host_name == shown.host_name && ours.derp_port() == shown.derp_port())
}

/// Names the entries of `map` so that the page can tell them from their earlier versions in `file` and `page`.
pub(super) fn add_digests(map: &mut DerpMap, file: &DerpMap, page: Option<&DerpMap>) {
    for entry in map.regions.values_mut().flat_map(|region| &mut region.nodes) {
        let written = entries_beside(entry, file);
        let shown = page.map_or(&[][..], |page| entries_beside(entry, page));
        if let Some(same) = written.iter().find(|old| without_suffix(old) == *entry) {
            entry.name.clone_from(&same.name);
        } else if written.iter().chain(shown).any(|old| visible(&without_suffix(old)) == visible(entry)) {
            let digest = Sha256::digest(serde_json::json!(entry).to_string());
            add_suffix(entry, &data_encoding::HEXLOWER.encode(&digest[..4]));
        }
    }
}

/// The entries that `map` has in the region of `entry`.
fn entries_beside<'a>(entry: &Node, map: &'a DerpMap) -> &'a [Node] {
    map.regions.get(&entry.region_id).map_or(&[], |region| &region.nodes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::{entries, map};

    fn changed(map: &DerpMap, change: impl Fn(&Node) -> Node) -> DerpMap {
        let mut map = map.clone();
        map.regions.values_mut().flat_map(|region| &mut region.nodes).for_each(|node| *node = change(node));
        map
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
        let page = changed(&pinned("old"), visible);
        let mut versions = Versions::default();
        versions.update(&pinned("old"), &page);

        let mut file = pinned("new");
        add_digests(&mut file, &pinned("old"), None);
        versions.update(&file, &page);
        assert_eq!(versions.delivery(&file, &page), (Delivery::Behind, Some(pinned("old"))));
        assert_eq!(Versions::default().delivery(&file, &page), (Delivery::Behind, None), "after a restart of the link");
        assert_eq!(versions.delivery(&file, &changed(&file, visible)), (Delivery::Current, Some(pinned("new"))));

        // The name is stable, and the same if the server was removed and then installed again.
        for before in [&file, &map("b")] {
            let mut again = pinned("new");
            add_digests(&mut again, before, Some(&page));
            assert_eq!(again, file);
        }
    }
}

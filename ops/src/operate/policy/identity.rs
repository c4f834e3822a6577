//! Keeps a network's `id` from one revision to the next, so that a rename keeps its usage and its connections.

use std::collections::{HashMap, HashSet};

use causeway_proto::key::NodePublic;
use causeway_proto::key_list::{self, Entry, Purpose};
use toml_edit::TableLike;

use super::{Document, id_of, named_networks, set_text, text_of};

/// The keys in a list.
pub(crate) fn keys_in(list: &str, purpose: Purpose) -> HashSet<NodePublic> {
    key_list::entries(list, purpose).filter_map(Entry::into_row).filter_map(|row| row.key.ok()).collect()
}

/// Where a network's services are, without secrets.
fn services(network: &dyn TableLike) -> [Option<&str>; 3] {
    ["verify_url", "tailscale_client_id", "tailscaled_socket"].map(|key| text_of(network, key).split('?').next())
}

/// The allow lists of the networks that may have been renamed. Each is parsed once.
#[derive(Default)]
struct Lists {
    /// The ID of each network, and how many keys it has.
    networks: Vec<(String, usize)>,
    /// Indices into `networks`.
    owners: HashMap<NodePublic, Vec<usize>>,
}

impl Lists {
    fn of(networks: &[&mut dyn TableLike], document: &Document) -> Self {
        let mut lists = Self::default();
        for network in networks {
            let Some(list) = document.file(text_of(&**network, "allow_file")) else { continue };
            let keys = keys_in(list, Purpose::Allow);
            for key in &keys {
                lists.owners.entry(*key).or_default().push(lists.networks.len());
            }
            lists.networks.push((id_of(&**network), keys.len()));
        }
        lists
    }

    /// The IDs of the networks whose allow list overlaps `list` in more than half of the shorter list's keys.
    fn resembling(&self, list: &str) -> HashSet<&String> {
        let (keys, mut shared) = (keys_in(list, Purpose::Allow), HashMap::<usize, usize>::new());
        for owner in keys.iter().filter_map(|key| self.owners.get(key)).flatten() {
            *shared.entry(*owner).or_default() += 1;
        }
        shared.retain(|owner, count| *count * 2 > keys.len().min(self.networks[*owner].1));
        shared.keys().map(|owner| &self.networks[*owner].0).collect()
    }
}

/// What shows that two networks are the same.
#[derive(Clone, Copy)]
enum Evidence {
    Id,
    Name,
    Clients,
}

/// Matches the networks of `new` to those of `old`, and sets `id` where a network's name does not imply the right one. Returns
/// remarks for the operator.
pub(super) fn carry_over(new: &mut Document, old: &Document) -> Vec<String> {
    let (mut toml, mut old_toml, mut remarks) = (new.toml.clone(), old.toml.clone(), Vec::new());
    let (mut added, mut removed) = (named_networks(&mut toml), named_networks(&mut old_toml));
    let mut taken: HashSet<String> = removed.iter().map(|network| id_of(&**network)).collect();

    let same_name = |new: &dyn TableLike, old: &dyn TableLike| text_of(new, "name") == text_of(old, "name");
    let mut lists = None;
    for evidence in [Evidence::Id, Evidence::Name, Evidence::Clients] {
        added.retain_mut(|network| {
            let (id, list) = (text_of(&**network, "id"), text_of(&**network, "allow_file"));
            let index = match evidence {
                Evidence::Id if !id.is_empty() => removed.iter().position(|old| id_of(&**old) == id),
                Evidence::Id => None,
                _ if !id.is_empty() || removed.is_empty() => None,
                Evidence::Name => removed.iter().position(|old| same_name(&**network, &**old)),
                Evidence::Clients if list.is_empty() => {
                    let ours = services(&**network);
                    removed.iter().position(|old| ours != [Some(""); 3] && services(&**old) == ours)
                }
                Evidence::Clients => {
                    let list = new.file(list).or_else(|| old.file(list)).map_or("", String::as_str);
                    let similar = lists.get_or_insert_with(|| Lists::of(&removed, old)).resembling(list);
                    removed.iter().position(|old| !similar.is_empty() && similar.contains(&id_of(&**old)))
                }
            };
            let Some(before) = index.map(|index| removed.remove(index)) else {
                return true;
            };
            if !same_name(&**network, before) {
                remarks.push(format!(
                    "network {} is renamed to {}, and keeps its usage",
                    text_of(before, "name"),
                    text_of(&**network, "name")
                ));
            }
            if id_of(&**network) != id_of(before) {
                let (name, id) = (text_of(&**network, "name"), id_of(before));
                remarks.push(format!(
                    "network {name} has `id = \"{id}\"`: add that to your file, in case you apply it to a rebuilt fleet"
                ));
                set_text(&mut **network, "id", id);
            }
            false
        });
    }
    for network in removed.iter().filter(|_| !added.is_empty()) {
        let (name, id) = (text_of(&**network, "name"), id_of(&**network));
        remarks.push(format!("network {name} is removed; if it is only renamed, add `id = \"{id}\"` under its new name"));
    }
    // A new network may take the former name of another, but not its usage.
    for network in added {
        let name = id_of(network);
        if text_of(network, "id").is_empty() && taken.contains(&name) {
            let free = (2_u32..u32::MAX).map(|number| format!("{name}-{number}")).find(|id| taken.insert(id.clone()));
            set_text(network, "id", free.unwrap_or_default());
        }
    }
    new.toml = toml;
    remarks
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// Parsing both lists for each pair of networks would take minutes.
    #[test]
    fn a_renamed_network_is_found_among_many_replaced_ones() {
        let document = |prefix: &str, numbers: std::ops::Range<u32>| {
            let table = |number| format!("[[admission.networks]]\nname = '{prefix}{number}'\nallow_file = '{number}'\n");
            let list = |number: u32| (0..40).map(|key| format!("nodekey:{number:032x}{key:032x}")).collect::<Vec<_>>().join("\n");
            let files = numbers.clone().map(|number| (number.to_string(), list(number))).collect();
            Document { files, ..Document::parse(&numbers.map(table).collect::<String>()).unwrap() }
        };
        let mut remarks = carry_over(&mut document("new", 249..499), &document("old", 0..250));
        remarks.retain(|remark| remark.contains("is renamed"));
        assert_eq!(remarks, ["network old249 is renamed to new249, and keeps its usage"]);
    }

    #[test]
    fn ids_follow_names_and_then_sources() {
        let parse =
            |networks: &str| Document::parse(&format!("admission.networks = [{networks}]").replace("url", "verify_url")).unwrap();
        let old = parse("{ name = 'b', id = 'a', url = 'u' }, { name = 'c', url = 'v' }");
        for (networks, ids) in [
            ("{ name = 'b', url = 'x' }, { name = 'c', url = 'u' }", ["a", "c"]),
            ("{ name = 'd', url = 'v?token' }, { name = 'e', url = 'x' }", ["c", "e"]),
            ("{ name = 'a', url = 'x' }, { name = 'b', url = 'u' }", ["a-2", "a"]),
            ("{ name = 'a', url = 'u' }, { name = 'd', id = 'd', url = 'v' }", ["a", "d"]),
        ] {
            let mut new = parse(networks);
            carry_over(&mut new, &old);
            assert_eq!(
                named_networks(&mut new.toml).into_iter().map(|network| id_of(network)).collect::<Vec<_>>(),
                ids,
                "{networks}"
            );
        }
    }
}

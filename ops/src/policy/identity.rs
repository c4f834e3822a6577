//! Keeps a network's `id` from one revision to the next, so that a rename keeps its usage and its connections.

use std::collections::HashSet;

use causeway_proto::key::NodePublic;
use causeway_proto::key_list;
use toml_edit::TableLike;

use super::{Document, id_of, named_networks, set_text, text_of};

/// The keys in a list.
pub(crate) fn keys_in(list: &str) -> HashSet<NodePublic> {
    key_list::rows(list).filter_map(|row| row.key.ok()).collect()
}

/// Where a network's services are, without secrets.
fn services(network: &dyn TableLike) -> [Option<&str>; 3] {
    ["verify_url", "tailscale_client_id", "tailscaled_socket"].map(|key| text_of(network, key).split('?').next())
}

/// Sets `id` where a network's name does not imply the right one. Returns remarks for the operator.
pub(super) fn carry_over(new: &mut Document, old: &Document) -> Vec<String> {
    let (mut toml, mut old_toml, mut remarks) = (new.toml.clone(), old.toml.clone(), Vec::new());
    let (mut added, mut removed) = (named_networks(&mut toml), named_networks(&mut old_toml));
    let mut taken: HashSet<String> = removed.iter().map(|network| id_of(&**network)).collect();

    let same_id = |new: &dyn TableLike, old: &dyn TableLike| text_of(new, "id") == id_of(old);
    let same_name = |new: &dyn TableLike, old: &dyn TableLike| text_of(new, "name") == text_of(old, "name");
    let same_clients = |ours: &dyn TableLike, theirs: &dyn TableLike| {
        let (list, old_list) = (text_of(ours, "allow_file"), text_of(theirs, "allow_file"));
        let [keys, old_keys] =
            [new.file(list).or_else(|| old.file(list)), old.file(old_list)].map(|list| keys_in(list.map_or("", |list| list)));
        let shares_most = keys.intersection(&old_keys).count() * 2 > keys.len().min(old_keys.len());
        shares_most || (list.is_empty() && services(ours) == services(theirs) && services(ours) != [Some(""); 3])
    };
    for is_same in [&same_id as &dyn Fn(&dyn TableLike, &dyn TableLike) -> bool, &same_name, &same_clients] {
        added.retain_mut(|network| {
            let matches = |old: &dyn TableLike| {
                (text_of(&**network, "id").is_empty() || same_id(&**network, old)) && is_same(&**network, old)
            };
            let Some(before) = removed.iter().position(|old| matches(&**old)).map(|index| removed.remove(index)) else {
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

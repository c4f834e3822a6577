//! Adds keys and apps to the deny lists of a policy.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::key_list::Purpose;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::policy::EMBEDDED;
use causeway_rpc::wire::policy::{Content, File};
use toml_edit::{Array, DocumentMut, TableLike, value};

use super::access::{for_each_network, rows, text_of};

const DENY_FILE: &str = "deny_file";

/// `content` with the `additions` in the deny list of each network, by ID. `None` if it has no `[admission]`, or is invalid.
pub(super) fn extend(content: &Content, additions: &BTreeMap<&str, BTreeSet<String>>) -> Option<Content> {
    let mut toml: DocumentMut = content.toml.parse().ok()?;
    let (mut files, mut is_valid) = (content.files.clone(), true);
    for_each_network(&mut toml, |id, table| {
        if let Some(names) = additions.get(id) {
            is_valid &= extend_list(id, table, &mut files, names).is_some();
        }
    })?;
    is_valid.then(|| Content { toml: toml.to_string(), files })
}

fn extend_list(id: &str, table: &mut dyn TableLike, files: &mut Vec<File>, names: &BTreeSet<String>) -> Option<()> {
    if text_of(table, DENY_FILE).is_empty() {
        if id == DEFAULT_NETWORK {
            table.entry("sources").or_insert(value(Array::new())).as_array_mut()?.insert(0, DENY_FILE);
        }
        table.insert(DENY_FILE, value(format!("{EMBEDDED}{id}.deny")));
        files.push(File { name: format!("{id}.deny"), ..File::default() });
    }
    let name = text_of(table, DENY_FILE).strip_prefix(EMBEDDED)?;
    let file = files.iter_mut().find(|file| file.name == name)?;
    // The list is rewritten, because a bare key is not a valid row of every table.
    let mut list = String::new();
    for row in rows(&String::from_utf8_lossy(&file.data), Purpose::Deny) {
        list.extend([&*row?.name(), "\n"]);
    }
    list += "# Removed earlier, and not readmitted by name:\n";
    list.extend(names.iter().flat_map(|name| [name.as_str(), "\n"]));
    file.data = list.into();
    Some(())
}

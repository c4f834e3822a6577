//! Detects configurations that were copied between sites or machines: regions that share a number or a code, and running nodes
//! that share a name. The functions here do no I/O.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::id::{NodeId, RegionId};
use causeway_rpc::v1;

/// The ID and code of a node's region.
fn region(record: &v1::NodeRecord) -> Option<(RegionId, &str)> {
    record.region.as_ref().map(|region| (RegionId(region.id), region.code.as_str()))
}

/// The refusal for a new node whose region number or code belongs to a different region among `others`.
pub(super) fn other_region<'a>(new: &v1::NodeRecord, others: impl IntoIterator<Item = &'a v1::NodeRecord>) -> Option<String> {
    let (id, code) = region(new)?;
    others.into_iter().find_map(|other| match region(other)? {
        (known, known_code) if known == id && known_code != code => Some(format!(
            "region number {id} is `{known_code}` here (node `{}`), not `{code}`: give `{code}` a number of its own (`region.id`)",
            other.name
        )),
        (known, known_code) if known != id && known_code == code => Some(format!(
            "region `{code}` has number {known} here (node `{}`), not {id}: correct `region.id`, or give the other region a code of its own",
            other.name
        )),
        _ => None,
    })
}

/// Describes each conflict among the running nodes in one sentence.
pub(crate) fn among<'a>(alive: impl IntoIterator<Item = &'a v1::NodeRecord>) -> Vec<String> {
    let mut codes: BTreeMap<RegionId, BTreeMap<&str, &str>> = BTreeMap::new();
    let mut numbers: BTreeMap<&str, BTreeMap<RegionId, &str>> = BTreeMap::new();
    let mut names: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for record in alive {
        names.entry(&record.name).or_default().insert(NodeId(record.node_id));
        let Some((id, code)) = region(record) else { continue };
        codes.entry(id).or_default().entry(code).or_insert(&record.name);
        numbers.entry(code).or_default().entry(id).or_insert(&record.name);
    }
    let codes = codes.iter().filter(|(_, codes)| codes.len() > 1).map(|(id, codes)| {
        let each: Vec<String> = codes.iter().map(|(code, node)| format!("`{code}` (node `{node}`)")).collect();
        format!(
            "region number {id} has {} codes, {}: clients treat them as one region; to finish renaming it, rerun `causeway init` or \
             `causeway join` with the new --region on its other nodes, or else give each region a number of its own (`region.id`)",
            codes.len(),
            each.join(" and ")
        )
    });
    let numbers = numbers.iter().filter(|(_, numbers)| numbers.len() > 1).map(|(code, numbers)| {
        let each: Vec<String> = numbers.iter().map(|(id, node)| format!("{id} (node `{node}`)")).collect();
        format!(
            "region `{code}` has {} numbers, {}: clients treat them as two regions; correct `region.id` or `region.code`",
            numbers.len(),
            each.join(" and ")
        )
    });
    let names = names.iter().filter(|(_, ids)| ids.len() > 1).map(|(name, ids)| {
        let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
        format!(
            "{} running nodes have the name `{name}` ({}), and only one of them is listed for clients: give each a name of its own",
            ids.len(),
            ids.join(", ")
        )
    });
    codes.chain(numbers).chain(names).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fleet_state::sample_record;

    fn node(name: &str, id: u64, code: &str) -> v1::NodeRecord {
        let mut record = sample_record(name, id);
        record.region = Some(v1::Region { id, code: code.to_owned(), ..Default::default() });
        record
    }

    #[test]
    fn a_region_that_shares_its_number_or_its_code_is_named() {
        let fleet = [node("fra-1", 901, "fra"), node("nyc-1", 902, "nyc")];
        assert_eq!(other_region(&node("fra-2", 901, "fra"), &fleet), None);
        assert_eq!(other_region(&node("sin-1", 903, "sin"), &fleet), None);
        let copied = other_region(&node("sin-1", 901, "sin"), &fleet).expect("a copied number");
        assert!(copied.contains("901 is `fra` here (node `fra-1`), not `sin`"), "{copied}");
        let copied = other_region(&node("sin-1", 903, "nyc"), &fleet).expect("a copied code");
        assert!(copied.contains("`nyc` has number 902 here (node `nyc-1`), not 903"), "{copied}");
    }

    #[test]
    fn what_a_fleet_has_already_is_told() {
        let fleet = [node("fra-1", 901, "fra"), node("nyc-1", 902, "nyc")];
        assert_eq!(among(fleet.iter()), Vec::<String>::new());
        let namesake = v1::NodeRecord { name: "fra-1".to_owned(), ..node("x", 901, "fra") };
        let merged = [&fleet[..], &[node("sin-1", 901, "sin"), node("lon-1", 904, "nyc"), namesake]].concat();
        let told = among(merged.iter());
        assert_eq!(told.len(), 3, "{told:?}");
        assert!(told[0].contains("901 has 2 codes, `fra` (node `fra-1`) and `sin` (node `sin-1`)"), "{told:?}");
        assert!(told[1].contains("`nyc` has 2 numbers, 902 (node `nyc-1`) and 904 (node `lon-1`)"), "{told:?}");
        assert!(told[2].contains("have the name `fra-1`"), "{told:?}");
    }
}

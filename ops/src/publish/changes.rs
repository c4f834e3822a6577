//! Describes how two published maps differ, for `causeway status` and `causeway events`. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::id::RegionId;

use super::fault::{Fault, Symptom, fault_of};
use super::map::{Entry, Map, Role};

/// How many recent map changes, and how many restarts of Headscale, are reported.
pub(super) const KEPT: usize = 8;

/// Describes the change from `old` to `new` in a short sentence, and names its cause if that is one of `faults`.
pub(super) fn describe(old: &Map, new: &Map, faults: &[Fault]) -> String {
    if old.regions.is_empty() {
        return "published the first map".to_owned();
    }
    let mut edits: BTreeMap<String, BTreeSet<RegionId>> = BTreeMap::new();
    let (before, after) = (relay_names(old), relay_names(new));
    let mut parts: Vec<String> = after.difference(&before).map(|name| format!("added {name}")).collect();
    parts.extend(before.difference(&after).map(|name| format!("removed {name}")));
    // Adding or removing a relay changes every region, so the regions' other edits are not listed in that case.
    let has_same_relays = parts.is_empty();
    for id in old.regions.keys().chain(new.regions.keys()).filter(|id| old.regions.get(id) != new.regions.get(id)) {
        let (old_entries, new_entries) = (relays_in(old, *id), relays_in(new, *id));
        let mut found: Vec<String> =
            (0..new_entries.len()).filter_map(|at| fault_edit(&old_entries, &new_entries, at, faults)).collect();
        if found.is_empty() && has_same_relays {
            found.push(other_edit(&old_entries, &new_entries));
        }
        for edit in found {
            edits.entry(edit).or_default().insert(*id);
        }
    }
    for (edit, ids) in edits {
        let plural = if ids.len() == 1 { "" } else { "s" };
        parts.push(format!("{edit} region{plural} {}", ids.iter().map(RegionId::to_string).collect::<Vec<_>>().join(", ")));
    }
    if parts.is_empty() { "the map is unchanged".to_owned() } else { parts.join("; ") }
}

fn relay_names(map: &Map) -> BTreeSet<&str> {
    map.entries().filter(|entry| entry.role != Role::Placeholder).map(|entry| entry.relay.as_str()).collect()
}

fn relays_in(map: &Map, id: RegionId) -> Vec<&Entry> {
    map.entries_of(id).iter().filter(|entry| !entry.is_copy()).collect()
}

/// Describes how a fault has changed the entry `new[at]`.
fn fault_edit(old: &[&Entry], new: &[&Entry], at: usize, faults: &[Fault]) -> Option<String> {
    let (entry, name) = (new[at], &new[at].relay);
    let old_at = old.iter().position(|old| old.is_version_of(entry))?;
    let is_renamed = entry.outage() > old[old_at].outage();
    let is_moved = old.len() == new.len() && at > old_at;
    let cause = match fault_of(entry, faults).map(|fault| fault.symptom) {
        Some(Symptom::Silent) if is_renamed || is_moved => "does not answer",
        Some(Symptom::Failing) if is_renamed || is_moved => "fails its clients",
        _ if is_renamed => "has failed",
        _ => return None,
    };
    Some(format!("{name} {cause}: {} in", if is_moved { "moved it last" } else { "made its clients reconnect" }))
}

fn other_edit(old: &[&Entry], new: &[&Entry]) -> String {
    let moved_up = old.iter().zip(new).find(|(old, new)| !old.is_version_of(new));
    match moved_up {
        _ if new.is_empty() => "removed".to_owned(),
        _ if old.is_empty() => "added".to_owned(),
        Some((_, entry)) if old.len() == new.len() => format!("moved {} forward in", entry.relay),
        _ => "updated".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::testing::{fault, map};

    #[test]
    fn a_change_is_described_with_its_cause() {
        for (old, new, symptom, expected) in [
            (
                "a b@901 | b a@902",
                "a~1 b@901 | b a@902",
                Some(Symptom::Silent),
                "a does not answer: made its clients reconnect in region 901",
            ),
            ("a | a@902", "a~2 | a@902~2", None, "a has failed: made its clients reconnect in regions 901, 902"),
            ("a b@901", "b@901 a~1", Some(Symptom::Failing), "a fails its clients: moved it last in region 901"),
            ("b@901 a~1", "a~1 b@901", None, "moved a forward in region 901"),
            ("a c", "a b@901 | b a@902", None, "added b; removed c"),
            ("a | a@902", "a", None, "removed region 902"),
            ("a~silent", "a", None, "updated region 901"),
        ] {
            let faults = Vec::from_iter(symptom.map(|symptom| fault("a", symptom)));
            assert_eq!(describe(&map(old), &map(new), &faults), expected);
        }
    }
}

//! The digests of the mesh keys that a fleet has had, oldest first. Every server has a copy, so that no checkout with an outdated
//! key file can rotate back.

use causeway_proto::key::MeshKey;
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::found::Found;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Stale {
    #[error("is a mesh key that this fleet has retired")]
    Retired,
    #[error(
        "is not the fleet's mesh key, and may be a retired one: the fleet has no record of its keys until one apply has succeeded"
    )]
    Unknown,
}

pub(super) struct Keys {
    /// The key for new nodes. `None` for a new fleet without a key file.
    pub(super) current: Option<MeshKey>,
    pub(super) needs_rotation: bool,
    /// Whether only some nodes have the declared key. They cannot reach the other nodes until the rotation is complete.
    pub(super) is_split: bool,
    /// The key digests, oldest first, ending with the key that the fleet has after this apply.
    pub(super) history: Vec<String>,
}

pub(super) fn digest(key: &MeshKey) -> String {
    HEXLOWER.encode(&Sha256::new_with_prefix("causeway mesh key history").chain_update(key.expose_bytes()).finalize())
}

impl Keys {
    pub(super) fn compare(servers: &[&Found], wanted: Option<&MeshKey>) -> Result<Self, Stale> {
        let keys: Vec<&MeshKey> = servers.iter().filter_map(|found| found.key.as_ref()).collect();
        let digests: Vec<String> = keys.iter().map(|key| digest(key)).collect();
        let most_common = keys.iter().max_by_key(|key| digests.iter().filter(|other| **other == digest(key)).count());
        let current = most_common.copied().or(wanted).cloned();

        let mut history =
            servers.iter().map(|found| &found.key_history).max_by_key(|history| history.len()).cloned().unwrap_or_default();
        let has_no_record = history.is_empty() && servers.iter().any(|found| found.key.is_some() && found.owner().is_some());
        // An operator may have rotated the key without Terraform.
        history.extend(current.as_ref().map(digest).filter(|current| !history.contains(current)));
        let Some(wanted) = wanted.map(digest) else {
            return Ok(Self { current, needs_rotation: false, is_split: false, history });
        };

        let is_lacking = digests.iter().any(|key| *key != wanted);
        let is_split = is_lacking && digests.contains(&wanted);
        if history.last() != Some(&wanted) {
            if is_lacking && history.contains(&wanted) {
                return Err(Stale::Retired);
            }
            if is_lacking && !is_split && has_no_record {
                return Err(Stale::Unknown);
            }
            history.push(wanted);
        }
        Ok(Self { current, needs_rotation: is_lacking || servers.iter().any(|found| found.has_next_key), is_split, history })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(digit: char) -> MeshKey {
        MeshKey::from_typed(&digit.to_string().repeat(64)).expect("a key")
    }

    /// Each digit is a key. Returns whether it rotates, and the new history.
    fn compare(keys: &str, history: &str, wanted: char) -> Result<(bool, String), Stale> {
        let key_history: Vec<String> = history.chars().map(|digit| digest(&key(digit))).collect();
        let server =
            |digit| Found { birth: "a-1 1".into(), key: Some(key(digit)), key_history: key_history.clone(), ..Found::default() };
        let servers: Vec<Found> = keys.chars().map(server).collect();
        let keys = Keys::compare(&servers.iter().collect::<Vec<_>>(), Some(&key(wanted)))?;
        let digit = |recorded: &String| "123".chars().find(|digit| digest(&key(*digit)) == *recorded);
        Ok((keys.needs_rotation, keys.history.iter().filter_map(digit).collect()))
    }

    #[test]
    fn a_fleet_rotates_only_to_a_key_that_it_has_not_retired() {
        for (case, keys, history, wanted, expected) in [
            ("new fleet", "", "", '1', Ok((false, "1"))),
            ("unchanged", "11", "1", '1', Ok((false, "1"))),
            ("rotation", "11", "1", '2', Ok((true, "12"))),
            ("interrupted early", "11", "12", '2', Ok((true, "12"))),
            ("interrupted late", "12", "12", '2', Ok((true, "12"))),
            ("given up before it took effect", "11", "12", '1', Ok((false, "121"))),
            ("stale file", "22", "12", '1', Err(Stale::Retired)),
            ("stale file during a rotation", "112", "12", '1', Err(Stale::Retired)),
            ("rotated by hand", "22", "1", '1', Err(Stale::Retired)),
            ("earlier release", "22", "", '2', Ok((false, "2"))),
            ("earlier release, another key", "22", "", '1', Err(Stale::Unknown)),
        ] {
            assert_eq!(
                compare(keys, history, wanted),
                expected.map(|(rotates, history)| (rotates, history.to_owned())),
                "{case}"
            );
        }
    }
}

//! The revisions of the fleet's policy in the replicated state. Pure and deterministic.
//!
//! A revision arrives in parts, so that no log entry holds up the others for long. It is encrypted with a key of its own, which is
//! one of the fleet's secrets: a mesh key rotation reseals only that key.

use causeway_rpc::v1;

/// The kind of the secrets that decrypt revisions.
pub(crate) const KEY_KIND: &str = "policy";
/// The number of revisions kept: the current one, and the previous one for a rollback.
const REVISIONS_KEPT: usize = 2;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PolicyState {
    /// The committed revisions, newest first.
    pub(crate) revisions: Vec<v1::PolicyRevision>,
    /// The parts of the one revision that is being uploaded.
    pub(crate) parts: Vec<v1::PolicyPart>,
}

/// The secret for a revision's key, without its value.
pub(crate) fn key_secret(revision_id: u64) -> v1::Secret {
    v1::Secret { kind: KEY_KIND.to_owned(), name: format!("{revision_id:016x}"), ..v1::Secret::default() }
}

impl PolicyState {
    /// The number of the current revision, or 0.
    pub(crate) fn number(&self) -> u64 {
        self.revisions.first().map_or(0, |revision| revision.number)
    }

    pub(super) fn put_part(&mut self, part: v1::PolicyPart) {
        self.parts.retain(|other| other.revision_id == part.revision_id && other.index != part.index);
        self.parts.insert(self.parts.partition_point(|other| other.index < part.index), part);
    }

    /// Makes the uploaded parts the current revision. Returns false, and changes nothing, if a part is missing.
    pub(super) fn commit(&mut self, commit: v1::CommitPolicy, secrets: &mut Vec<v1::Secret>) -> bool {
        let id = commit.revision_id;
        if !self.parts.iter().map(|part| (part.revision_id, part.index)).eq((0..commit.parts).map(|index| (id, index))) {
            return false;
        }
        let parts = self.parts.drain(..).map(|part| part.data).collect();
        self.revisions.insert(0, v1::PolicyRevision { number: self.number() + 1, id, parts });
        self.revisions.truncate(REVISIONS_KEPT);
        secrets.retain(|secret| {
            secret.kind != KEY_KIND || self.revisions.iter().any(|kept| key_secret(kept.id).name == secret.name)
        });
        secrets.push(v1::Secret { sealed: commit.sealed_key, ..key_secret(id) });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_uploads_commit_and_two_revisions_are_kept() {
        let (mut state, mut secrets) = (PolicyState::default(), Vec::new());
        let part = |revision_id, index: u8| v1::PolicyPart { revision_id, index: index.into(), data: vec![index].into() };
        let commit = |revision_id| v1::CommitPolicy { revision_id, parts: 2, ..Default::default() };
        for id in 1..=3 {
            state.put_part(part(id, 0));
            // Another leader's upload has intervened.
            state.put_part(part(9, 0));
            state.put_part(part(id, 1));
            assert!(!state.commit(commit(id), &mut secrets));
            state.put_part(part(id, 0));
            assert!(state.commit(commit(id), &mut secrets));
            assert_eq!((state.number(), state.revisions[0].parts.concat()), (id, vec![0, 1]));
        }
        assert_eq!((state.revisions.len(), secrets), (2, vec![key_secret(2), key_secret(3)]));
    }
}

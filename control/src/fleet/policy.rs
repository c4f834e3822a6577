//! Commits and decrypts revisions of the fleet's policy. The content is opaque here: the rest of the node interprets it.

use bytes::Bytes;
use causeway_rpc::policy::{EMBEDDED, check_len};
use causeway_rpc::wire::policy::{Content, Draft, File, Revision};
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::raft_command::Command as Kind;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use zeroize::Zeroizing;

use super::Fleet;
use super::change::Proposed;
use crate::base::identity::SealingKey;
use crate::base::level::Feature;
use crate::fleet::error::AdminError;
use crate::fleet::records::record;
use crate::raft::policy_state::{KEY_KIND, key_secret};
use crate::raft::types::Command;

const PART_LEN: usize = 256 << 10;
/// Maximum number of parts that are replicated concurrently.
const PARTS_IN_FLIGHT: usize = 4;

impl Fleet {
    /// The revision `steps_back` before the current one. One that does not exist has the number 0 and sets nothing.
    pub(crate) fn policy(&self, steps_back: usize) -> Result<Revision, String> {
        let state = self.consensus.machine().read(|state| state.fleet.clone());
        let Some(v1::PolicyRevision { number, id, parts }) = state.policy.revisions.get(steps_back) else {
            return Ok(Revision { fleet_id: state.fleet_id, ..Revision::default() });
        };
        let decrypt = || {
            let name = key_secret(*id).name;
            let key = self.records.unseal(record::find(&state, KEY_KIND, &name)?)?;
            let plain = SealingKey::from_bytes(key[..].try_into().ok()?).open(KEY_KIND, &parts.concat())?;
            Content::decode(&plain[..]).ok()
        };
        let content = decrypt().ok_or_else(|| {
            format!("revision {number} of the policy was sealed with another mesh key: run `causeway policy apply FILE` again")
        })?;
        Ok(Revision { number: *number, id: *id, fleet_id: state.fleet_id, content: Some(content) })
    }

    pub(crate) fn policy_number(&self) -> u64 {
        self.consensus.machine().read(|state| state.fleet.policy.number())
    }

    fn concurrent_edit(&self, base: u64) -> Option<String> {
        let current = self.policy_number();
        (current != base).then(|| {
            format!(
                "the policy is at revision {current}, but this change is based on revision {base}: check `causeway policy get`, and try again"
            )
        })
    }

    /// Resolves `draft` to the full policy content. A draft without content reverts to the previous revision, and a file with
    /// `copy_of` is copied from the current one.
    pub(crate) fn resolve_policy(&self, draft: &Draft) -> Result<Content, AdminError> {
        if let Some(conflict) = self.concurrent_edit(draft.base) {
            return Err(AdminError::Refused(conflict));
        }
        let stored = |steps_back| Ok(self.policy(steps_back).map_err(AdminError::Refused)?.content.unwrap_or_default());
        let Some(mut content) = draft.content.clone() else { return stored(1) };
        let is_copy = |file: &File| !file.copy_of.is_empty();
        let base = if content.files.iter().any(is_copy) { stored(0)? } else { Content::default() };
        for file in content.files.iter_mut().filter(|file| is_copy(file)) {
            let name = std::mem::take(&mut file.copy_of);
            // The `secret` flags must match, so that a secret file cannot be copied into one whose content is displayed.
            let original = base.file(&name).filter(|original| original.secret == file.secret);
            let unknown =
                || AdminError::Invalid(format!("the fleet's policy has no such file as {EMBEDDED}{name}: name a local file"));
            file.data = original.ok_or_else(unknown)?.data.clone();
        }
        check_len(content.encoded_len()).map_err(AdminError::Invalid)?;
        Ok(content)
    }

    /// Commits `draft` as the next revision, if this node leads.
    pub(super) async fn commit_policy(&self, draft: &Draft) -> Result<Proposed, AdminError> {
        let _uploading = self.policy_upload.lock().await;
        let conflict = || self.concurrent_edit(draft.base);
        let raise = Kind::RaiseLevel(v1::RaiseLevel { feature_level: Feature::Policy.level() });
        if let Proposed::NotLeader(leader) = self.commit(&conflict, raise).await? {
            return Ok(Proposed::NotLeader(leader));
        }
        let (revision_id, key) = (rand::random(), Zeroizing::new(rand::random()));
        let encrypted = Bytes::from(SealingKey::from_bytes(&key).seal(KEY_KIND, &self.resolve_policy(draft)?.encode_to_vec()));
        let part = |(index, data)| v1::PolicyPart { revision_id, index, data: encrypted.slice_ref(data) };
        let parts: Vec<v1::PolicyPart> = (0..).zip(encrypted.chunks(PART_LEN)).map(part).collect();
        let uploads = stream::iter(parts).map(|part| self.consensus.propose(Command::new(Kind::PutPolicyPart(part))));
        let uploaded = uploads.buffered(PARTS_IN_FLIGHT).try_fold(0, |count, _| std::future::ready(Ok(count + 1))).await;
        let parts = uploaded.map_err(|error| {
            AdminError::NotApplied(format!(
                "the policy is unchanged, because its replication failed ({error}): check `causeway cluster status`"
            ))
        })?;
        let sealed_key = self.records.seal(KEY_KIND, &key_secret(revision_id).name, &*key).sealed;
        self.commit(&conflict, Kind::CommitPolicy(v1::CommitPolicy { revision_id, parts, sealed_key })).await
    }
}

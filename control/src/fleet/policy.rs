//! Commits and decrypts revisions of the fleet's policy. The rest of the node validates and enforces their content.

use bytes::Bytes;
use causeway_rpc::policy::{EMBEDDED, check_len};
use causeway_rpc::v1;
use causeway_rpc::v1::raft_command::Command as Kind;
use causeway_rpc::wire::policy::{Content, Draft, File, Revision};
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use zeroize::Zeroizing;

use super::Fleet;
use super::change::Proposed;
use super::removals::{Ledger, Resolution};
use crate::base::identity::SealingKey;
use crate::base::level::Feature;
use crate::base::platform::on_disk;
use crate::fleet::error::AdminError;
use crate::fleet::records::record;
use crate::raft::fleet_state::FleetState;
use crate::raft::policy_state::{KEY_KIND, key_secret};
use crate::raft::types::Command;

const PART_LEN: usize = 256 << 10;
/// Maximum number of parts that are replicated concurrently.
const PARTS_IN_FLIGHT: usize = 4;

impl Fleet {
    /// The revision `steps_back` before the current one. One that does not exist has the number 0 and sets nothing.
    pub(crate) fn policy(&self, steps_back: usize) -> Result<Revision, String> {
        let state = self.consensus.machine().read(|state| state.fleet.clone());
        let Some(revision @ v1::PolicyRevision { number, id, .. }) = state.policy.revisions.get(steps_back) else {
            return Ok(Revision { fleet_id: state.fleet_id.clone(), ..Revision::default() });
        };
        let (content, _) = self.decrypt_policy(&state, revision)?;
        Ok(Revision { number: *number, id: *id, fleet_id: state.fleet_id.clone(), content: Some(content) })
    }

    /// The current policy, and the removals that it does not show. Blocks.
    pub(super) fn policy_with_ledger(&self) -> Result<(Content, Ledger), String> {
        let state = self.consensus.machine().read(|state| state.fleet.clone());
        let mut revisions = state.policy.revisions.iter().map(|revision| self.decrypt_policy(&state, revision));
        let Some((content, stored)) = revisions.next().transpose()? else { return Ok(Default::default()) };
        // A revision that an earlier release has committed has no ledger, but the one before it shows what it has removed.
        let derive = || {
            let (previous, stored) = revisions.next()?.ok()?;
            Some(Resolution::new((&previous, Ledger::decode(&stored).unwrap_or_default()), content.clone(), false).ledger)
        };
        let ledger = Ledger::decode(&stored).or_else(derive).unwrap_or_default();
        Ok((content, ledger))
    }

    /// The content of a revision, and all of its plain text.
    fn decrypt_policy(&self, state: &FleetState, revision: &v1::PolicyRevision) -> Result<(Content, Zeroizing<Vec<u8>>), String> {
        let v1::PolicyRevision { number, id, parts } = revision;
        let decrypt = || {
            let name = key_secret(*id).name;
            let key = self.records.unseal(record::find(state, KEY_KIND, &name)?)?;
            let plain = SealingKey::from_bytes(key[..].try_into().ok()?).open(KEY_KIND, &parts.concat())?;
            Some((Content::decode(&plain[..]).ok()?, plain))
        };
        decrypt().ok_or_else(|| {
            format!("revision {number} of the policy was sealed with another mesh key: run `causeway policy apply FILE` again")
        })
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
    /// `copy_of` is copied from the current one. Blocks while it compares the key lists.
    pub(crate) fn resolve_policy(&self, draft: &Draft) -> Result<Resolution, AdminError> {
        let content = self.full_content(draft)?;
        // A policy that cannot be decrypted must remain replaceable.
        let (current, ledger) = self.policy_with_ledger().unwrap_or_default();
        let resolution = Resolution::new((&current, ledger), content, draft.keep_removals);
        check_len(resolution.content.encoded_len()).map_err(AdminError::Invalid)?;
        Ok(resolution)
    }

    fn full_content(&self, draft: &Draft) -> Result<Content, AdminError> {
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
        Ok(content)
    }

    /// Commits `draft` as the next revision, if this node leads and the draft names each removal that it undoes. The revision
    /// also keeps the `inherited` removals.
    pub(super) async fn commit_policy(&self, draft: &Draft, inherited: Ledger) -> Result<Proposed, AdminError> {
        let _uploading = self.policy_upload.lock().await;
        let conflict = || self.concurrent_edit(draft.base);
        let raise = Kind::RaiseLevel(v1::RaiseLevel { feature_level: Feature::Policy.level() });
        if let Proposed::NotLeader(leader) = self.commit(&conflict, raise).await? {
            return Ok(Proposed::NotLeader(leader));
        }
        let stored = on_disk(|| {
            let mut resolution = self.resolve_policy(draft)?;
            resolution.check(draft)?;
            resolution.ledger.inherit(inherited);
            Ok::<_, AdminError>(resolution.ledger.encode_after(&resolution.content))
        })?;
        let (revision_id, key) = (rand::random(), Zeroizing::new(rand::random()));
        let encrypted = Bytes::from(SealingKey::from_bytes(&key).seal(KEY_KIND, &stored));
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

//! Gives the node access to the fleet's policy: the revisions committed in Raft, and an encrypted copy of the enforced revision
//! in a file outside the Raft log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use causeway_rpc::v1::change_request::Change;
use causeway_rpc::wire::policy::{Draft, Revision};
use causeway_secret_file::input;
use parking_lot::Mutex;
use prost::Message;

use super::Admin;
use crate::base::durable::write_durably;
use crate::base::level::Feature;
use crate::fleet::Fleet;
use crate::fleet::error::AdminError;
use crate::fleet::removals::Resolution;

/// The prefix that identifies the file's format: a sealed [`Revision`].
const MAGIC: &str = "CWPOLICY1";

/// Where a node keeps the revision that it enforces.
#[must_use]
pub fn policy_file(data_dir: &Path) -> PathBuf {
    data_dir.join("policy")
}

/// Reads the committed revisions of the policy, and maintains the on-disk copy of the enforced one.
#[derive(Debug)]
pub struct PolicyStore {
    fleet: Arc<Fleet>,
    /// The ID of the revision in the file, and that of the key that sealed it.
    stored: Mutex<Option<(u64, [u8; 32])>>,
}

impl Admin {
    #[must_use]
    pub fn policy_store(&self) -> PolicyStore {
        PolicyStore { fleet: Arc::clone(&self.fleet), stored: Mutex::default() }
    }

    /// Commits the next revision of the policy.
    ///
    /// # Errors
    /// [`AdminError`], as for any change of the fleet.
    pub async fn apply_policy(&self, draft: Draft) -> Result<(), AdminError> {
        self.change(Change::Policy(draft)).await
    }
}

impl PolicyStore {
    /// The revision `steps_back` before the current one. One that does not exist has the number 0.
    ///
    /// # Errors
    /// The revision cannot be unsealed.
    pub fn committed(&self, steps_back: usize) -> Result<Revision, String> {
        self.fleet.policy(steps_back)
    }

    /// The number of the current revision, or 0.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.fleet.policy_number()
    }

    /// Resolves `draft` to the full policy content, filling in what it references from committed revisions, and finds
    /// the removals that it would undo. Blocks.
    ///
    /// # Errors
    /// The draft is out of date, too large, or refers to an unknown file.
    pub fn resolve(&self, draft: &Draft) -> Result<Resolution, AdminError> {
        self.fleet.resolve_policy(draft)
    }

    /// Whether committing a policy would raise the fleet's feature level.
    #[must_use]
    pub fn raises_level(&self) -> bool {
        !self.fleet.may(Feature::Policy)
    }

    /// The ID of the committed revision, if it should replace `in_force`, the revision that the node currently enforces.
    ///
    /// A node that replays its log passes through old revisions. It therefore returns to an older revision, as it must after a
    /// recovery, only once it has caught up with a leader.
    #[must_use]
    pub fn successor(&self, in_force: &Revision) -> Option<u64> {
        let is_caught_up = self.fleet.is_caught_up();
        self.fleet.consensus.machine().read(|state| {
            let committed = state.fleet.policy.revisions.first().filter(|committed| committed.id != in_force.id)?;
            let is_later =
                committed.number > in_force.number && (in_force.number == 0 || in_force.fleet_id == state.fleet.fleet_id);
            (is_later || is_caught_up).then_some(committed.id)
        })
    }

    /// Whether `in_force` is known to be the latest revision.
    #[must_use]
    pub fn is_latest(&self, in_force: &Revision) -> bool {
        self.fleet.is_caught_up() && self.successor(in_force).is_none()
    }

    /// Whether the fleet is known to have no policy.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.fleet.is_caught_up() && self.number() == 0
    }

    /// Waits until the current revision's number differs from `number`.
    pub async fn changed_from(&self, number: u64) {
        drop(self.fleet.consensus.machine().subscribe().wait_for(|view| view.fleet.policy.number() != number).await);
    }

    /// Reads the on-disk copy. Returns a revision with the number 0 if there is no copy. Blocks on the disk.
    ///
    /// # Errors
    /// Names the file and the cause.
    pub fn load(&self) -> Result<Revision, String> {
        let (file, keyring) = (policy_file(self.fleet.dir.path()), self.fleet.records.keyring());
        let bytes = match input::read(&file, input::STORED) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Revision::default()),
            read => read.map_err(|error| format!("{}: {error}", file.display()))?,
        };
        let unseal = || {
            let (plain, is_current_key) = keyring.unseal(MAGIC, bytes.strip_prefix(MAGIC.as_bytes())?)?;
            let revision = Revision::decode(&plain[..]).ok()?;
            *self.stored.lock() = is_current_key.then(|| (revision.id, keyring.key_id()));
            Some(revision)
        };
        unseal().ok_or_else(|| format!("{} is damaged, or was sealed with another mesh key", file.display()))
    }

    /// Whether the on-disk copy holds `revision` and is sealed with the current mesh key.
    #[must_use]
    pub fn is_stored(&self, revision: &Revision) -> bool {
        revision.number == 0 || *self.stored.lock() == Some((revision.id, self.fleet.records.keyring().key_id()))
    }

    /// Replaces the on-disk copy with `revision`. Blocks on the disk.
    ///
    /// # Errors
    /// Any I/O error. The old copy stays.
    pub fn store(&self, revision: &Revision) -> io::Result<()> {
        let keyring = self.fleet.records.keyring();
        let (key_id, sealed) = (keyring.key_id(), keyring.seal(MAGIC, &revision.encode_to_vec()));
        write_durably(&policy_file(self.fleet.dir.path()), &[MAGIC.as_bytes(), &sealed].concat())?;
        *self.stored.lock() = Some((revision.id, key_id));
        Ok(())
    }
}

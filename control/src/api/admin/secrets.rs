//! Reads and changes the fleet's secrets of one kind, such as tx3 certificates. They are stored encrypted in the Raft state.

use std::sync::Arc;

use causeway_rpc::v1;
use causeway_rpc::v1::change_request::Change;
use zeroize::Zeroizing;

use crate::fleet::Fleet;
use crate::fleet::error::AdminError;
use crate::fleet::records::{RecordWatch, record};

/// A named value that only the fleet's nodes can read.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    /// Distinguishes the secret from others of its kind. The name is not confidential.
    pub name: String,
    /// The plaintext.
    pub value: Zeroizing<Vec<u8>>,
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The fleet's secrets of one kind.
#[derive(Debug, Clone)]
pub struct Secrets {
    fleet: Arc<Fleet>,
    kind: &'static str,
    changes: RecordWatch,
}

impl super::Admin {
    /// The URL that is notified of failures.
    #[must_use]
    pub fn webhook(&self) -> Secrets {
        Secrets::new(Arc::clone(&self.fleet), record::WEBHOOK)
    }
}

impl Secrets {
    pub(crate) fn new(fleet: Arc<Fleet>, kind: &'static str) -> Self {
        let changes = fleet.records.watch();
        Self { fleet, kind, changes }
    }

    /// The secrets that this node can decrypt, in order of creation. `None` until the node is in a fleet.
    #[must_use]
    pub fn known(&self) -> Option<Vec<Secret>> {
        let state = self.changes.current()?;
        let mut known = Vec::new();
        for record in record::of_kind(&state, self.kind) {
            if let Some(value) = self.fleet.records.unseal(record) {
                known.push(Secret { name: record.name.clone(), value });
            }
        }
        Some(known)
    }

    /// The names of all secrets of this kind, in order of creation.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        record::of_kind(&self.fleet.records.state(), self.kind).map(|record| record.name.clone()).collect()
    }

    /// Waits until the secrets may have changed. Cancel safe.
    pub async fn changed(&mut self) {
        self.changes.changed().await;
    }

    /// Stores a secret, unless one of this kind exists. Any node may call this.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if one exists, otherwise as [`Self::store`].
    pub async fn put_first(&self, secret: &Secret) -> Result<(), AdminError> {
        self.fleet.change(Change::FirstSecret(self.sealed(secret)), None).await
    }

    /// Stores a secret, replacing any of the same name, and waits briefly for this node to apply the change.
    ///
    /// # Errors
    /// [`AdminError`], as for any change of the fleet.
    pub async fn store(&self, secret: &Secret, signed: Option<&v1::SignedOrder>) -> Result<(), AdminError> {
        let sealed = self.sealed(secret);
        self.fleet.change(Change::Secret(sealed.clone()), signed).await?;
        self.fleet.records.watch().wait_until(&|state| state.secrets.contains(&sealed)).await;
        Ok(())
    }

    /// Deletes the secret with this name.
    ///
    /// # Errors
    /// As [`Self::store`].
    pub async fn delete(&self, name: &str, signed: Option<&v1::SignedOrder>) -> Result<(), AdminError> {
        self.fleet.change(Change::DropSecret(record::removal(self.kind, name)), signed).await?;
        self.fleet.records.watch().wait_until(&|state| record::find(state, self.kind, name).is_none()).await;
        Ok(())
    }

    fn sealed(&self, Secret { name, value }: &Secret) -> v1::Secret {
        self.fleet.records.seal(self.kind, name, value)
    }
}

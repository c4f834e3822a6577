//! Gives access to the records that Raft has applied on this node, and encrypts and decrypts their values.

use std::sync::Arc;

use causeway_proto::key::MeshKey;
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::record::{self, Record, TX3};
use super::watch::RecordWatch;
use crate::base::identity::{Keyring, SealingKey};
use crate::raft::fleet_state::FleetState;
use crate::raft::state_machine::FleetView;

#[derive(Debug)]
pub(crate) struct RecordStore {
    /// Raft publishes a state before its entry counts as applied, so the leader can check a change against this.
    applied: watch::Receiver<Arc<FleetView>>,
    keyring: Keyring,
}

/// The associated data for encrypting a value, which binds the value to its record.
fn purpose(kind: &str, name: &str) -> String {
    format!("{kind}/{name}")
}

fn is_sealed_with(record: &Record, key: &SealingKey) -> bool {
    key.open(&purpose(&record.kind, &record.name), &record.sealed).is_some()
}

impl RecordStore {
    pub(crate) const fn new(applied: watch::Receiver<Arc<FleetView>>, keyring: Keyring) -> Self {
        Self { applied, keyring }
    }

    pub(crate) const fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub(crate) fn state(&self) -> Arc<FleetState> {
        Arc::clone(&self.applied.borrow().fleet)
    }

    pub(crate) fn watch(&self) -> RecordWatch {
        RecordWatch::new(self.applied.clone())
    }

    pub(crate) fn seal(&self, kind: &str, name: &str, value: &[u8]) -> Record {
        record::new(kind, name, self.keyring.seal(&purpose(kind, name), value).into())
    }

    pub(crate) fn unseal(&self, record: &Record) -> Option<Zeroizing<Vec<u8>>> {
        let (value, _) = self.keyring.unseal(&purpose(&record.kind, &record.name), &record.sealed)?;
        Some(value)
    }

    /// Re-encrypts `record` with the current mesh key. Returns `None` unless an earlier key sealed it.
    pub(crate) fn reseal(&self, record: &Record, next_key: Option<&SealingKey>) -> Option<Record> {
        if !record::is_sealed(record) {
            return None;
        }
        let (value, is_current) = self.keyring.unseal(&purpose(&record.kind, &record.name), &record.sealed)?;
        // Leave a record that is already sealed with the next key: an earlier leader may have been further along in the rotation
        // than this one.
        if is_current || next_key.is_some_and(|key| is_sealed_with(record, key)) {
            return None;
        }
        Some(self.seal(&record.kind, &record.name, &value))
    }

    /// Whether any record that this node can decrypt is still sealed with a mesh key other than `key`.
    pub(crate) fn needs_resealing(&self, key: &MeshKey) -> bool {
        let key = SealingKey::derive(key);
        let state = self.state();
        state
            .secrets
            .iter()
            .any(|record| record::is_sealed(record) && self.unseal(record).is_some() && !is_sealed_with(record, &key))
    }

    /// Describes each tx3 certificate that this node cannot decrypt. An unreadable policy is reported elsewhere.
    pub(crate) fn unreadable(&self) -> Vec<String> {
        let state = self.state();
        let unreadable = record::of_kind(&state, TX3).filter(|record| self.unseal(record).is_none());
        let problem = |record: &Record| {
            format!(
                "this node cannot unseal the {} certificate {}, which another mesh key sealed: start the leader once with that key as `mesh_key_file` and the current key as its next key, or remove the certificate (`causeway tx3 certificates --help`)",
                record.kind, record.name
            )
        };
        unreadable.map(problem).collect()
    }
}

//! Exports and restores the encrypted items of a fleet backup, for the operator API.

use causeway_proto::id::NodeId;
use causeway_rpc::v1::change_request::Change;
use causeway_rpc::wire::backup::{Exported, Item, Restoration};
use zeroize::Zeroizing;

use super::Admin;
use crate::fleet::error::AdminError;

impl Admin {
    /// Exports the fleet's policy, tunnel settings and link tokens as encrypted backup items.
    #[must_use]
    pub fn export(&self) -> Exported {
        self.fleet.export()
    }

    /// Encrypts the contents of one of this node's key files as a backup item.
    #[must_use]
    pub fn seal_item(&self, kind: &str, value: &[u8]) -> Item {
        self.fleet.seal_item(kind, &self.fleet.own.record.name, value)
    }

    /// Decrypts the items of a backup. Returns `None` if any of them cannot be decrypted.
    #[must_use]
    pub fn unseal_items(&self, Restoration { items, mesh_key }: &Restoration) -> Option<Vec<Zeroizing<Vec<u8>>>> {
        items.iter().map(|item| self.fleet.unseal_item(item, mesh_key)).collect()
    }

    /// Restores the fleet's state from backup items by committing them through Raft.
    ///
    /// # Errors
    /// [`AdminError`], as for any change of the fleet.
    pub async fn restore(&self, restoration: Restoration) -> Result<(), AdminError> {
        self.change(Change::Restore(restoration)).await
    }

    /// Checks that the node `from` is authorised to replace this node's key files with those of a backup.
    ///
    /// # Errors
    /// [`AdminError::Refused`].
    pub fn authorise_restoration(&self, restoration: &Restoration, from: NodeId) -> Result<(), AdminError> {
        self.fleet.authorise_restoration(restoration, self.signed.as_deref(), from)
    }
}

//! The sealed items of a backup, for the operator API.

use causeway_proto::id::NodeId;
use causeway_rpc::wire::backup::{Exported, Item, Restoration};
use causeway_rpc::wire::v1::change_request::Change;
use zeroize::Zeroizing;

use super::Admin;
use crate::fleet::error::AdminError;

#[doc(hidden)]
impl Admin {
    /// The items of the fleet's state.
    #[must_use]
    pub fn export(&self) -> Exported {
        self.fleet.export()
    }

    /// Seals a key file of this node.
    #[must_use]
    pub fn seal_item(&self, kind: &str, value: &[u8]) -> Item {
        self.fleet.seal_item(kind, &self.fleet.own.record.name, value)
    }

    /// The value of each item, or `None` if one cannot be unsealed.
    #[must_use]
    pub fn unseal_items(&self, Restoration { items, mesh_key }: &Restoration) -> Option<Vec<Zeroizing<Vec<u8>>>> {
        items.iter().map(|item| self.fleet.unseal_item(item, mesh_key)).collect()
    }

    /// Commits items of the fleet's state.
    ///
    /// # Errors
    /// [`AdminError`], as for any change of the fleet.
    pub async fn restore(&self, restoration: Restoration) -> Result<(), AdminError> {
        self.change(Change::Restore(restoration)).await
    }

    /// Checks that the node `from` may have this node's key files replaced.
    ///
    /// # Errors
    /// [`AdminError::Refused`].
    pub fn authorise_restoration(&self, restoration: &Restoration, from: NodeId) -> Result<(), AdminError> {
        self.fleet.authorise_restoration(restoration, self.signed.as_deref(), from)
    }
}

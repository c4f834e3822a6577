//! Reads and changes the fleet's tunnel settings for operators.

use causeway_rpc::wire::tunnels::tunnel_change::Action;

use super::Admin;
use crate::error::AdminError;
use crate::records::tunnels::{TunnelWatch, change_for};

#[doc(hidden)]
impl Admin {
    /// The tunnel settings, as applied on this node.
    #[must_use]
    pub fn tunnels(&self) -> TunnelWatch {
        TunnelWatch(self.fleet.records.watch())
    }

    /// Commits a change of the tunnel settings, and waits briefly for this node to apply it.
    ///
    /// # Errors
    /// [`AdminError`], as for any change of the fleet.
    pub async fn change_tunnels(&self, action: &Action) -> Result<(), AdminError> {
        self.change(change_for(action)).await?;
        self.tunnels().wait_until_applied(action).await;
        Ok(())
    }
}

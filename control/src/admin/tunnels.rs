//! Reads and changes the fleet's tunnel settings for operators.

use causeway_rpc::wire::tunnels::tunnel_change::Action;

use super::Admin;
use crate::error::AdminError;
use crate::fleet::tunnels::{TunnelWatch, change_for};

#[doc(hidden)]
impl Admin {
    /// The tunnel settings, as applied on this node.
    #[must_use]
    pub fn tunnels(&self) -> TunnelWatch {
        TunnelWatch::new(&self.fleet)
    }

    /// Commits a change of the tunnel settings, and waits briefly for this node to apply it.
    ///
    /// # Errors
    /// [`AdminError`], as for any change of the fleet.
    pub async fn change_tunnels(&self, action: &Action) -> Result<(), AdminError> {
        self.change(change_for(action)).await?;
        // The change is committed even if this node lags.
        self.tunnels().wait_until_applied(action).await;
        Ok(())
    }
}

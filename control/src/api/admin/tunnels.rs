//! Reads and changes the fleet's tunnel settings for operators.

use causeway_rpc::v1::change_request::Change;
use causeway_rpc::wire::tunnels::Invitation;
use causeway_rpc::wire::tunnels::tunnel_change::Action;

use super::Admin;
use crate::fleet::error::AdminError;
use crate::fleet::records::tunnels::{TunnelWatch, change_for, record_of};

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

    /// Sets the expiry of the invitation with this name and hash. The record keeps its position in the list of records, which
    /// determines the relay key that the invitation pins.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if it has been revoked; otherwise as for any change of the fleet.
    pub async fn set_expiry(&self, invitation: &Invitation) -> Result<(), AdminError> {
        self.change(Change::InvitationExpiry(record_of(invitation))).await?;
        self.tunnels().wait_until_applied(&Action::Invite(invitation.clone())).await;
        Ok(())
    }

    /// Like [`Self::set_expiry`], but for a change that the fleet makes itself, without an operator. Changes nothing and returns
    /// false unless this node is the leader.
    ///
    /// # Errors
    /// Those of [`Self::set_expiry`].
    pub async fn set_expiry_as_leader(&self, invitation: &Invitation) -> Result<bool, AdminError> {
        self.fleet.change_as_leader(Change::InvitationExpiry(record_of(invitation))).await
    }
}

//! Reads, changes and redeems tokens: join tokens for new nodes, and link tokens for `causeway link`.

use causeway_proto::id::NodeId;
use causeway_rpc::v1::change_request::Change;
use causeway_rpc::wire::tokens::token_change::Action;
use causeway_rpc::wire::tokens::{Redemption, Token, TokenChange, Use};

use super::Admin;
use crate::fleet::error::AdminError;
use crate::fleet::records::tokens::has_expired;

impl Admin {
    /// The tokens that have not expired.
    #[must_use]
    pub fn tokens(&self) -> Vec<Token> {
        let now_us = self.fleet.now_us();
        self.fleet.records.tokens().into_iter().filter(|token| !has_expired(token, now_us)).collect()
    }

    /// The token with this ID, even if it has expired.
    #[must_use]
    pub fn token(&self, id: &str) -> Option<Token> {
        self.fleet.records.token(id)
    }

    /// Commits a change, and waits briefly for this node to apply it.
    ///
    /// # Errors
    /// [`AdminError`], as for any change of the fleet.
    pub async fn change_tokens(&self, action: &Action) -> Result<(), AdminError> {
        self.change(Change::Tokens(TokenChange { action: Some(action.clone()) })).await?;
        let is_applied = || match action {
            Action::Create(token) => self.token(&token.id).is_some(),
            Action::Revoke(id) => self.token(id).is_none(),
            Action::Redeem(redemption) => self.fleet.records.recorded_use(redemption).is_some(),
        };
        self.fleet.records.watch().wait_until(&|_| is_applied()).await;
        Ok(())
    }

    /// The name and region that [`Self::redeem`] would assign.
    ///
    /// # Errors
    /// [`AdminError::Refused`] says why it would fail.
    pub fn plan_redemption(&self, redemption: &Redemption) -> Result<Use, AdminError> {
        self.fleet.records.plan_redemption(redemption, self.fleet.now_us()).map(|(_, place)| place)
    }

    /// Commits a use of a join token, through any node.
    ///
    /// # Errors
    /// As [`Self::plan_redemption`], or the fleet has no quorum.
    pub async fn redeem(&self, redemption: &Redemption) -> Result<Use, AdminError> {
        self.change_tokens(&Action::Redeem(redemption.clone())).await?;
        let place = self.fleet.records.recorded_use(redemption);
        place.ok_or_else(|| AdminError::Unavailable("this node lags behind the fleet's log".to_owned()))
    }

    /// Whether the fleet would refuse `node` for want of a join token.
    #[must_use]
    pub fn lacks_token(&self, node: NodeId) -> bool {
        self.fleet.lacks_token(node)
    }

    /// Checks that this node could return after [`Self::rejoin`]. The operator has a join token of `token_fleet_id`, unless that
    /// is empty.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if there is nothing to rejoin, or that side needs a token.
    pub async fn check_rejoin_token(&self, token_fleet_id: &str) -> Result<(), AdminError> {
        self.fleet.check_rejoin_token(token_fleet_id).await
    }

    /// Publishes the address of a mesh port that was opened after the start.
    pub fn set_mesh_addr(&self, mesh_addr: String) {
        self.fleet.directory.change_own_record(|record| record.mesh_addr = mesh_addr);
    }
}

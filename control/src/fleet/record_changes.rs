//! Commits token changes and reseals secrets after a mesh key change, while this node is the leader. The record store builds the
//! commands.

use std::sync::Arc;
use std::time::Duration;

use causeway_rpc::wire::tokens::token_change::Action;
use causeway_rpc::wire::tokens::{Redemption, TokenChange};
use tokio_util::sync::CancellationToken;

use super::Fleet;
use super::change::Proposed;
use crate::base::identity::SealingKey;
use crate::fleet::error::AdminError;
use crate::fleet::records::{record, tokens};

/// Maximum number of attempts to redeem a token. An attempt fails if another redemption is committed first.
const REDEEM_ATTEMPTS: u32 = tokens::USES_MAX;
/// Interval between checks for records that are sealed with an earlier mesh key.
const RESEAL_INTERVAL: Duration = Duration::from_secs(1);

/// While this node is the leader, reseals the records that are sealed with an earlier mesh key.
pub(crate) async fn keep_records_readable(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let work = async {
        loop {
            // Retry a failed write of the sealing keys. `Keyring::set` has already logged the failure.
            drop(fleet.records.keyring().store());
            if fleet.consensus.is_leader() {
                fleet.reseal().await;
            }
            fleet.ticker.tick(RESEAL_INTERVAL).await;
        }
    };
    cancel.run_until_cancelled(work).await;
}

impl Fleet {
    pub(super) async fn commit_tokens(&self, change: TokenChange) -> Result<Proposed, AdminError> {
        match change.action {
            Some(Action::Create(token)) => self.commit_all(self.records.commands_to_create(&token, self.now_us())?).await,
            Some(Action::Revoke(id)) => self.commit(&|| None, self.records.command_to_revoke(id)).await,
            Some(Action::Redeem(redemption)) => self.redeem(&redemption).await,
            None => Err(AdminError::Invalid("field action: must be set".to_owned())),
        }
    }

    async fn redeem(&self, redemption: &Redemption) -> Result<Proposed, AdminError> {
        const CONFLICT: &str = "other machines are joining at the same time: try again";
        for _ in 0..REDEEM_ATTEMPTS {
            let before = self.records.token_records();
            let command = self.records.command_to_redeem(redemption, self.now_us())?;
            let conflict = || (self.records.token_records() != before).then(|| CONFLICT.to_owned());
            match self.commit(&conflict, command).await {
                Err(AdminError::Refused(_)) => {}
                done => return done,
            }
        }
        Err(AdminError::NotApplied(CONFLICT.to_owned()))
    }

    async fn reseal(&self) {
        let next_key = self.rotation.keys().given().1.map(|next| SealingKey::derive(&next));
        for old in &self.records.state().secrets {
            let Some(new) = self.records.reseal(old, next_key.as_ref()) else { continue };
            let gone = || (!self.records.state().secrets.contains(old)).then(|| "it was removed or replaced".to_owned());
            if let Err(error) = self.propose_unless(&gone, record::put(new)).await {
                tracing::debug!(%error, "failed to reseal a secret; retrying");
            }
        }
    }
}

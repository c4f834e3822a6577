//! The lock that lets one rollout run at a time.
//!
//! Every node keeps a copy in memory, so the lock survives the restarts that a rollout causes and needs no feature level. It expires soon after
//! its holder is killed.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::anyhow;
use causeway_rpc::v1;
use causeway_rpc::v1::maintenance_options::Action;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::base::failure::Failure;
use crate::base::output::{News, one_line};
use crate::client::api::Operator;

const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the lock. It is long enough for the lock of a killed rollout to expire.
const ACQUIRE_WAIT: Duration = v1::RolloutLock::TTL.saturating_add(Duration::from_secs(3));

#[derive(Clone)]
pub(super) struct Lock {
    operator: Operator,
    own: v1::RolloutLock,
    is_held: bool,
}

impl Lock {
    pub(super) fn new(operator: Operator, version: &str) -> Self {
        let own = v1::RolloutLock { id: rand::random(), version: version.to_owned(), operator: String::new() };
        Self { operator, own, is_held: false }
    }

    /// Takes the lock, or confirms that this rollout still holds it.
    pub(super) async fn acquire(&mut self) -> Result<(), Failure> {
        let (deadline, mut news) = (Instant::now() + ACQUIRE_WAIT, News::default());
        loop {
            let is_last_try = Instant::now() >= deadline;
            let obstacle = match self.request().await {
                Ok(None) => break,
                Err(status) if status.code() == Code::Unavailable => status.into(),
                Err(status) => return Err(status.into()),
                Ok(Some(other)) => {
                    // Two rollouts that start together may each have locked some nodes, so release those before retrying.
                    if !self.is_held {
                        self.release().await;
                    }
                    news.tell("waiting for the lock of another rollout".to_owned());
                    Failure::Failed(anyhow!(
                        "another rollout (to {}, started by {}) is in progress: wait until it has finished",
                        one_line(&other.version),
                        one_line(&other.operator)
                    ))
                }
            };
            if is_last_try {
                return Err(obstacle);
            }
            sleep(RENEW_INTERVAL.mul_f64(rand::random_range(0.5..1.5))).await;
        }
        self.is_held = true;
        Ok(())
    }

    /// Renews the lock until the future is dropped.
    pub(super) async fn keep(mut self) -> Infallible {
        loop {
            sleep(RENEW_INTERVAL).await;
            // Ignore a failure, because the connected node may be restarting. `acquire` checks the lock again before the next
            // node.
            drop(self.request().await);
        }
    }

    /// Releases the lock. If that fails, it expires.
    pub(super) async fn release(&mut self) {
        drop(self.operator.coordinate_rollout(Action::UnlockRollout(self.own.id)).await);
    }

    /// Requests the lock, and returns that of another rollout if there is one.
    async fn request(&mut self) -> Result<Option<v1::RolloutLock>, tonic::Status> {
        let holder = self.operator.coordinate_rollout(Action::LockRollout(self.own.clone())).await?;
        Ok(holder.filter(|holder| holder.id != self.own.id))
    }
}

//! Moves DERP clients away from a node whose egress budget is spent, for as long as its region has a node with budget.
//!
//! The node withdraws as a full one does. It stays in the DERP map, so that clients can return at once if the others fail.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::Code;
use causeway_proto::id::NodeId;
use tokio::time::Instant;

use super::drain::time_to_move;
use super::takeover::Takeover;
use crate::admin::usage::Usage;
use crate::base::lifecycle::health::Health;
use crate::server::listener::gate::Gate;

/// How often a spent node looks at the state of the others.
const CHECK_PERIOD: Duration = Duration::from_millis(500);

/// The pause before nodes that could not take over are probed again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// A new policy can spend all budgets at once. The others have reported that within this time.
const REPORT_DELAY: Duration = Duration::from_secs(2);
const REASON: &str = "it has spent its monthly egress budget, so clients use the other nodes of its region";

pub(super) struct SpentNode {
    pub(super) usage: Arc<Usage>,
    pub(super) takeover: Takeover,
    pub(super) gate: Arc<Gate>,
    pub(super) health: Health,
}

impl SpentNode {
    /// Never returns.
    pub(super) async fn run(self) {
        let budget = &self.usage.budget;
        loop {
            budget.defer_throttle(true);
            budget.until_spent(true).await;
            self.usage.copy_soon();
            tokio::select! { () = budget.until_spent(false) => {}, () = self.while_spent() => {} }
            self.health.set_standby(None);
        }
    }

    async fn while_spent(&self) {
        if !self.with_budget().is_empty() {
            tokio::time::sleep(REPORT_DELAY).await;
        }
        let (status, mut retry_at) = (&self.takeover.status, Instant::now());
        let mut logged = String::new();
        loop {
            let others = self.with_budget();
            if !others.is_empty() && Instant::now() >= retry_at {
                match self.obstacle(&others).await {
                    None => self.withdraw(others).await,
                    Some(why) if why != logged => {
                        tracing::info!(why, "the budget is spent, but clients stay on this node, under the throttle");
                        logged = why;
                    }
                    Some(_) => {}
                }
                retry_at = Instant::now() + RETRY_PAUSE;
            }
            self.usage.budget.defer_throttle(false);
            status.tick(CHECK_PERIOD).await;
        }
    }

    /// Why clients cannot be left to `others`.
    async fn obstacle(&self, others: &[NodeId]) -> Option<String> {
        if let Some(dependent) = self.takeover.first_dependent(others).await {
            return Some(dependent.problem());
        }
        match self.takeover.check_room(others.to_vec()).await {
            Ok(warnings) => warnings.into_iter().next(),
            Err(refused) => Some(refused.to_string()),
        }
    }

    /// Returns when `others` have no budget left, or a network depends on this node.
    async fn until_needed(&self, mut others: Vec<NodeId>) {
        loop {
            let recheck_at = Instant::now() + RETRY_PAUSE;
            while Instant::now() < recheck_at && self.with_budget() == others {
                self.takeover.status.tick(CHECK_PERIOD).await;
            }
            others = self.with_budget();
            if others.is_empty() || self.takeover.first_dependent(&others).await.is_some() {
                return;
            }
        }
    }

    /// Refuses and disconnects clients. Returns when no other node can serve them any more.
    async fn withdraw(&self, others: Vec<NodeId>) {
        self.health.set_standby(Some(REASON));
        self.gate.set_for_clients(false);
        let moving = async {
            self.gate.settled().await;
            self.takeover.clients.let_go(time_to_move(self.takeover.clients.key_count())).await;
            self.usage.budget.defer_throttle(false);
            std::future::pending().await
        };
        tokio::select! { () = moving => {}, () = self.until_needed(others) => {} }
        tracing::info!("no other node of the region can take clients; accepting them again, under the throttle");
        self.health.set_standby(None);
    }

    /// The other relays of this region that accept clients and have budget left.
    fn with_budget(&self) -> Vec<NodeId> {
        let status = &self.takeover.status;
        let [mut near, _] = self.takeover.fleet.others();
        if near.is_empty() {
            return near;
        }
        let (targets, unusable, (_, findings)) =
            (status.probe_targets(), status.unusable_nodes(), status.cluster_with_findings());
        near.retain(|node| {
            targets.iter().any(|target| target.node == *node && target.is_open && !target.entry.stun_only)
                && !unusable.contains(node)
                && !findings.iter().any(|finding| finding.node == Some(*node) && finding.code == Code::EgressBudgetSpent)
        });
        near
    }
}

//! Decides whether a node should withdraw from service because it is full, has spent its egress budget, or has the wrong
//! mesh key.
//!
//! The node stays in the DERP map either way, so that clients can return at once if the other nodes fail.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::v1::Availability;
use tokio::time::{Instant, sleep};

use super::decide::{Decision, Intent, Obstacle};
use super::slot::Slot;
use super::snapshot::Snapshot;
use super::survey::Surveyor;
use super::time_to_move;
use crate::admin::usage::Usage;
use crate::base::lifecycle::health::{Health, Stance};
use crate::server::listener::gate::Gate;
use crate::server::protocol::context::NodeContext;

/// The longest time between two reviews. A change of another node's availability starts one at once.
const REVIEW_PERIOD: Duration = Duration::from_secs(10);

/// The delay before reviewing a newly spent budget. A new policy can exhaust all nodes' budgets at once, and the other nodes
/// report that within this time.
const REPORT_DELAY: Duration = Duration::from_secs(2);

const STANDBY: Stance = Stance::Standby("it has spent its monthly egress budget, so clients use the other nodes of its region");

pub(super) struct Pressure {
    gate: Arc<Gate>,
    health: Health,
    surveyor: Surveyor,
    usage: Arc<Usage>,
    stance: Stance,
    /// The inputs of the latest review, and when it is repeated.
    intents: Vec<Intent>,
    candidates: Vec<(NodeId, Availability)>,
    review_at: Instant,
    review: Slot<Vec<(Intent, Decision)>>,
    /// The obstacles as last logged.
    obstacles: Vec<(Intent, Obstacle)>,
    moving: Slot<()>,
}

impl Pressure {
    pub(super) fn new(node: &NodeContext, surveyor: Surveyor, usage: Arc<Usage>) -> Self {
        // Defer the throttle, so that clients that can move to another node are never throttled.
        usage.budget.defer_throttle(true);
        Self {
            gate: Arc::clone(&node.gate),
            health: node.health.clone(),
            surveyor,
            usage,
            stance: Stance::Normal,
            intents: Vec::new(),
            candidates: Vec::new(),
            review_at: Instant::now(),
            review: Slot::default(),
            obstacles: Vec::new(),
            moving: Slot::default(),
        }
    }

    pub(super) const fn stance(&self) -> Stance {
        self.stance
    }

    fn is_spent(&self) -> bool {
        self.intents.contains(&Intent::SaveBudget)
    }

    fn current_intents(&self) -> Vec<Intent> {
        let conditions = [
            (Intent::WrongMeshKey, self.surveyor.status.wrong_mesh_key().is_some()),
            (Intent::SaveBudget, self.usage.budget.is_spent()),
            (Intent::Full, self.health.is_full()),
        ];
        conditions.into_iter().filter(|(_, holds)| *holds).map(|(intent, _)| intent).collect()
    }

    pub(super) fn review_if_due(&mut self) {
        let was_spent = self.is_spent();
        let intents = self.current_intents();
        let has_changed = intents != self.intents;
        self.intents = intents;
        if was_spent && !self.is_spent() {
            self.usage.budget.defer_throttle(true);
        }
        if self.intents.is_empty() {
            self.review.cancel();
            self.moving.cancel();
            self.stance = Stance::Normal;
            return;
        }
        if !has_changed && !self.review.is_idle() {
            return;
        }
        let fleet = Snapshot::of(&self.surveyor.status);
        let relays = self.intents.iter().flat_map(|intent| self.surveyor.candidates(*intent, &fleet));
        let candidates: Vec<_> = relays.map(|relay| (relay.peer.node, relay.peer.availability)).collect();
        if !has_changed && candidates == self.candidates && Instant::now() < self.review_at {
            return;
        }
        let is_newly_spent = self.is_spent() && !was_spent;
        if is_newly_spent {
            self.usage.copy_soon();
        }
        let delay = if is_newly_spent && !candidates.is_empty() { REPORT_DELAY } else { Duration::ZERO };
        self.candidates = candidates;
        let (surveyor, intents) = (self.surveyor.clone(), self.intents.clone());
        self.review.start(async move {
            sleep(delay).await;
            let mut decisions = Vec::new();
            for intent in intents {
                decisions.push((intent, surveyor.decide(intent).await));
            }
            decisions
        });
    }

    /// Returns when something has changed. Cancel safe.
    pub(super) async fn advance(&mut self) {
        let is_spent = self.is_spent();
        tokio::select! {
            () = self.usage.budget.until_spent(!is_spent) => {}
            decisions = self.review.finished() => self.conclude(decisions),
            () = self.moving.finished() => self.usage.budget.defer_throttle(false),
        }
    }

    fn conclude(&mut self, decisions: Vec<(Intent, Decision)>) {
        self.review_at = Instant::now() + REVIEW_PERIOD;
        let before = std::mem::replace(&mut self.stance, stance_after(&decisions));
        if self.stance != STANDBY {
            self.moving.cancel();
            self.usage.budget.defer_throttle(!self.is_spent());
        } else if before != STANDBY {
            let (gate, clients) = (Arc::clone(&self.gate), Arc::clone(&self.surveyor.clients));
            self.moving.start(async move {
                gate.settled().await;
                clients.let_go(time_to_move(clients.key_count())).await;
            });
        }

        let mut obstacles = Vec::new();
        for (intent, decision) in decisions {
            let Decision::Serve(obstacle) = decision else { continue };
            let found = (intent, obstacle);
            if !self.obstacles.contains(&found) {
                let why = found.1.to_string();
                if intent == Intent::SaveBudget {
                    tracing::info!(why, "the budget is spent, but clients stay on this node, under the throttle");
                } else {
                    tracing::info!(why, "this node accepts as many clients as it can, instead of withdrawing");
                }
            }
            obstacles.push(found);
        }
        self.obstacles = obstacles;
    }
}

/// The first decision that departs from the default wins. By default a node with a spent budget keeps serving, while one
/// that is full or has the wrong key refuses new clients.
fn stance_after(decisions: &[(Intent, Decision)]) -> Stance {
    let departure = |(intent, decision): &(Intent, Decision)| match (intent, decision) {
        (Intent::SaveBudget, Decision::Move) => Some(STANDBY),
        (Intent::Full | Intent::WrongMeshKey, Decision::Serve(_)) => Some(Stance::LastResort),
        _ => None,
    };
    decisions.iter().find_map(departure).unwrap_or_default()
}

//! Carries out operators' drains, one request after the other.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::{Admin, AdminError};
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use causeway_rpc::v1::DrainStage;
use causeway_rpc::v1::drain_call::Wish;
use tokio::sync::oneshot;

use super::decide::{Decision, Intent, Obstacle, decide};
use super::facts::NetworkFacts;
use super::slot::Slot;
use super::survey::Surveyor;
use super::trial::Trial;
use super::{room, time_to_move};
use crate::admin::operator::{DrainDesk, DrainOrders};
use crate::admin::usage::Handover;
use crate::app::doors::OpenDoors;
use crate::server::protocol::contract::DrainPlan;

/// The minimum time that open tunnel streams get to finish.
const STREAM_GRACE: Duration = Duration::from_secs(30);

pub(super) struct Drainer {
    admin: Admin,
    desk: DrainDesk,
    doors: Arc<OpenDoors>,
    handover: Handover,
    orders: DrainOrders,
    surveyor: Surveyor,
    trial: Trial,
    /// The part of the current request that waits for other nodes.
    request: Slot<Result<Step, AdminError>>,
    reply: Option<oneshot::Sender<Result<(), AdminError>>>,
    /// The running trial (see `Trial`) or drain, or the wait for a restart.
    work: Slot<Outcome>,
    /// The drain that follows the running trial.
    pending: Option<DrainPlan>,
}

/// What is left to do once a request has passed its checks and has its maintenance lease.
enum Step {
    Nothing,
    /// Keep the maintenance lease until the rollout ends. The lease is held for as long as this value lives.
    HoldLease(Box<dyn Send>),
    Begin {
        drain: v1::Drain,
        warnings: Vec<String>,
        /// The networks whose clients take part in a trial first.
        to_try: Vec<NetworkFacts>,
    },
    /// The request applies to a drain that is already under way.
    Continue(v1::Drain),
}

enum Outcome {
    /// The rollout has ended without restarting this node.
    NotRestarted,
    TrialPassed,
    TrialFailed(String),
    Drained {
        cut_streams: usize,
    },
}

impl Drainer {
    pub(super) fn new(
        admin: Admin,
        desk: DrainDesk,
        doors: Arc<OpenDoors>,
        handover: Handover,
        orders: DrainOrders,
        surveyor: Surveyor,
        trial: Trial,
    ) -> Self {
        let (request, work) = (Slot::default(), Slot::default());
        Self { admin, desk, doors, handover, orders, surveyor, trial, request, reply: None, work, pending: None }
    }

    /// Whether the listeners must be closed.
    pub(super) fn is_draining(&self) -> bool {
        self.orders.stage.borrow().0 != DrainStage::Serving
    }

    /// Returns when something has changed. Cancel safe.
    pub(super) async fn advance(&mut self) {
        // Finish the current request first, so that the drain stage on which it was based does not change under it.
        if !self.request.is_idle() {
            let result = self.request.finished().await.map(|step| self.take(step));
            // If the operator has stopped waiting, the request can be repeated.
            drop(self.reply.take().map(|reply| reply.send(result)));
            return;
        }
        tokio::select! {
            Some((wish, reply)) = self.orders.asked.recv() => {
                self.reply = Some(reply);
                match wish {
                    Wish::Drain(drain) if self.is_draining() => self.request.start(renew_lease(self.admin.clone(), drain)),
                    Wish::Drain(drain) if drain.keep_serving => self.request.start(take_lease_only(self.admin.clone(), drain)),
                    Wish::Drain(drain) => self.request.start(check(self.admin.clone(), self.surveyor.clone(), drain)),
                    Wish::Undrain(v1::Undrain {}) => self.undrain(),
                }
            }
            outcome = self.work.finished() => self.finish(outcome),
        }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Nothing => {}
            Step::HoldLease(hold) => {
                let desk = self.desk.clone();
                self.work.start(async move {
                    desk.rollout_ended().await;
                    drop(hold);
                    Outcome::NotRestarted
                });
            }
            Step::Begin { drain, warnings, to_try } => self.begin(drain, warnings, to_try),
            Step::Continue(drain) => {
                self.note_successor(&drain);
                // An explicit drain is never undone. A request with another reason is from another operator, who must wait for
                // this drain to end.
                let continues = drain.reason().is_permanent() || drain.why == self.orders.stage.borrow().1;
                if continues && !drain.on_trial {
                    self.commit();
                }
            }
        }
    }

    fn begin(&mut self, drain: v1::Drain, warnings: Vec<String>, to_try: Vec<NetworkFacts>) {
        self.note_successor(&drain);
        let clients = self.surveyor.clients.key_count();
        let over = if drain.over_ms == 0 { time_to_move(clients) } else { Duration::from_millis(drain.over_ms) };
        tracing::info!(clients, ?over, "draining the node");
        self.desk.set_warnings(warnings);
        self.desk.set_undone(None);
        self.orders.stage.send_replace((DrainStage::Draining, drain.why));
        self.pending = Some(DrainPlan { over, grace: STREAM_GRACE });
        if to_try.is_empty() {
            self.commit();
        } else {
            let trial = self.trial.clone();
            self.work.start(async move { trial.run(&to_try).await.map_or_else(Outcome::TrialFailed, |()| Outcome::TrialPassed) });
        }
    }

    /// Starts to move all clients, unless they are already being moved.
    fn commit(&mut self) {
        let Some(plan) = self.pending.take() else { return };
        let (doors, admin, handover) = (Arc::clone(&self.doors), self.admin.clone(), self.handover.clone());
        self.work.start(async move {
            let ((), cut_streams) = tokio::join!(admin.hand_over_leadership(), doors.drain(plan));
            handover.after_drain().await;
            Outcome::Drained { cut_streams }
        });
    }

    fn finish(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::NotRestarted => self.request.start(release_lease(self.admin.clone())),
            Outcome::TrialPassed => self.commit(),
            Outcome::TrialFailed(why) => {
                tracing::warn!(why, "the node does not leave, because its clients need it");
                self.desk.set_undone(Some(why));
                self.undrain();
            }
            Outcome::Drained { cut_streams } => {
                tracing::info!(cut_streams, "the node is drained");
                self.desk.set_cut_streams(cut_streams);
                self.orders.stage.send_modify(|(stage, _)| *stage = DrainStage::Drained);
            }
        }
    }

    fn note_successor(&self, drain: &v1::Drain) {
        if matches!(drain.reason(), Reason::Replace) {
            self.handover.expect_successor();
        }
    }

    fn undrain(&mut self) {
        self.work.cancel();
        self.pending = None;
        if self.orders.stage.send_replace((DrainStage::Serving, String::new())).0 == DrainStage::Serving {
            self.request.start(std::future::ready(Ok(Step::Nothing)));
            return;
        }
        tracing::info!("the node accepts clients again");
        self.handover.reopen();
        self.doors.take_again();
        self.request.start(release_lease(self.admin.clone()));
    }
}

/// Decides whether a new drain may begin, and takes its maintenance lease.
async fn check(admin: Admin, surveyor: Surveyor, drain: v1::Drain) -> Result<Step, AdminError> {
    let intent = Intent::Drain { even_if_crowded: drain.even_if_crowded, on_trial: drain.on_trial };
    let facts = surveyor.facts(intent).await;
    let to_try = match decide(intent, &facts) {
        Decision::Serve(Obstacle::Shortage(shortage)) => {
            return Err(AdminError::Refused(shortage.refusal(&admin.maintenance_elsewhere())));
        }
        Decision::Serve(obstacle) => return Err(AdminError::Refused(obstacle.to_string())),
        Decision::Try => facts.clients_at_risk().cloned().collect(),
        Decision::Move | Decision::Refuse => Vec::new(),
    };
    let mut warnings: Vec<String> = room::stranded(&facts).iter().map(ToString::to_string).collect();
    warnings.extend(facts.clients_at_risk().map(|network| network.warning(drain.reason().is_permanent())));
    if !drain.without_lease {
        let reason = if drain.why.is_empty() { Reason::Maintenance("drained") } else { drain.reason() };
        admin.signed(drain.signed.clone()).take_lease_for(reason).await?;
    }
    Ok(Step::Begin { drain, warnings, to_try })
}

/// Notifies the fleet if a node that is already draining will not return.
async fn renew_lease(admin: Admin, drain: v1::Drain) -> Result<Step, AdminError> {
    if drain.reason().is_permanent() && !drain.without_lease {
        admin.signed(drain.signed.clone()).take_lease_for(drain.reason()).await?;
    }
    Ok(Step::Continue(drain))
}

/// Takes a lease without draining, for a restart in place. Only a rollout's lease is held while the node serves: any other
/// expires after a few seconds.
async fn take_lease_only(admin: Admin, drain: v1::Drain) -> Result<Step, AdminError> {
    if drain.reason().is_permanent() {
        let expected = "field keep_serving: expected the kind LEASE_KIND_ROLLOUT or LEASE_KIND_MAINTENANCE";
        return Err(AdminError::Refused(expected.to_owned()));
    }
    if drain.without_lease {
        return Ok(Step::Nothing);
    }
    admin.signed(drain.signed.clone()).take_lease_for(drain.reason()).await?;
    Ok(if drain.reason().is_rollout() { Step::HoldLease(Box::new(admin.hold_lease(drain.reason()))) } else { Step::Nothing })
}

/// Releases the lease. This can fail only for a node that was about to leave the fleet.
async fn release_lease(admin: Admin) -> Result<Step, AdminError> {
    if let Err(error) = admin.release_lease().await {
        tracing::warn!(%error, "failed to cancel the removal of this node; keep it running until its maintenance lease has ended");
    }
    Ok(Step::Nothing)
}

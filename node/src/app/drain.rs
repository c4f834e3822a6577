//! Empties the node at an operator's wish, and lets it serve again.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::{Admin, AdminError};
use causeway_rpc::reason::Reason;
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::DrainStage;
use causeway_rpc::wire::v1::drain_call::Wish;
use futures::FutureExt;
use futures::future::{BoxFuture, Fuse};

use super::doors::OpenDoors;
use super::substitutes::Answer;
use super::takeover::Takeover;
use super::trial;
use crate::admin::operator::{DrainDesk, DrainOrders};
use crate::admin::usage::Handover;
use crate::server::protocol::contract::DrainPlan;

/// Clients that others take in a second beside those that come to them anyway.
const LOGINS_PER_SECOND: u64 = 200;

/// The least time that open tunnel streams get to finish.
const STREAM_GRACE: Duration = Duration::from_secs(30);

/// Does what operators wish, one after the other.
pub(super) struct Drainer {
    pub(super) doors: Arc<OpenDoors>,
    pub(super) admin: Admin,
    pub(super) orders: DrainOrders,
    pub(super) desk: DrainDesk,
    pub(super) takeover: Takeover,
    pub(super) handover: Handover,
    /// The drain that follows the running trial.
    pub(super) pending: Option<DrainPlan>,
}

/// The running trial or drain, or the wait for a restart.
type Work = Fuse<BoxFuture<'static, Outcome>>;

enum Outcome {
    /// The rollout has ended without restarting this node.
    NotRestarted,
    TrialPassed,
    TrialFailed(String),
    Drained {
        cut_streams: usize,
    },
}

/// The time in which other nodes can accept this many clients.
pub(super) const fn time_to_move(clients: usize) -> Duration {
    Duration::from_millis(clients as u64 * 1000 / LOGINS_PER_SECOND)
}

impl Drainer {
    /// Never ends.
    pub(super) async fn run(mut self) {
        let mut work: Work = Fuse::terminated();
        loop {
            tokio::select! {
                Some((wish, answer)) = self.orders.asked.recv() => {
                    let done = match wish {
                        Wish::Drain(drain) => self.drain(drain, &mut work).await,
                        Wish::Undrain(v1::Undrain {}) => {
                            work = Fuse::terminated();
                            self.undrain().await;
                            Ok(())
                        }
                    };
                    // Who does not wait any more asks again.
                    drop(answer.send(done));
                }
                outcome = &mut work => match outcome {
                    // Only the lease of a node that leaves can fail to be released.
                    Outcome::NotRestarted => drop(self.admin.release_lease().await),
                    Outcome::TrialPassed => self.commit(&mut work),
                    Outcome::TrialFailed(why) => {
                        tracing::warn!(why, "the node does not leave, because its clients need it");
                        self.desk.set_undone(Some(why));
                        self.undrain().await;
                    }
                    Outcome::Drained { cut_streams } => {
                        tracing::info!(cut_streams, "the node is drained");
                        self.desk.set_cut_streams(cut_streams);
                        self.orders.stage.send_modify(|(stage, _)| *stage = DrainStage::Drained);
                    }
                }
            }
        }
    }

    /// Starts the drain or its trial, if that has not begun before.
    async fn drain(&mut self, drain: v1::Drain, work: &mut Work) -> Result<(), AdminError> {
        if self.orders.stage.borrow().0 != DrainStage::Serving {
            // The fleet must know that it shall not wait for this node any more.
            if drain.reason().is_permanent() && !drain.without_lease {
                self.admin.signed(drain.signed.clone()).take_lease_for(drain.reason()).await?;
            }
            self.note_successor(&drain);
            // An explicit drain is never undone. One with another reason is another operator's, who waits for this one to end.
            let continues = drain.reason().is_permanent() || drain.why == self.orders.stage.borrow().1;
            if continues && !drain.on_trial {
                self.commit(work);
            }
            return Ok(());
        }
        if drain.keep_serving {
            return self.await_restart(&drain, work).await;
        }
        let clients = self.takeover.clients.key_count();
        let room = async {
            if drain.even_if_crowded { Ok(Vec::new()) } else { self.takeover.check_room(self.takeover.destinations()).await }
        };
        let (room, risks) = tokio::join!(room, self.takeover.risks());
        let mut warnings = room?;
        warnings.extend(risks.iter().map(|risk| risk.warning(drain.reason().is_permanent())));
        if !drain.without_lease {
            let reason = if drain.why.is_empty() { Reason::Maintenance("drained") } else { drain.reason() };
            self.admin.signed(drain.signed.clone()).take_lease_for(reason).await?;
        }
        self.note_successor(&drain);
        let over = if drain.over_ms == 0 { time_to_move(clients) } else { Duration::from_millis(drain.over_ms) };
        self.desk.set_warnings(warnings);
        tracing::info!(clients, ?over, "draining the node");
        self.orders.stage.send_replace((DrainStage::Draining, drain.why));
        self.desk.set_undone(None);
        self.pending = Some(DrainPlan { over, grace: STREAM_GRACE });
        if drain.on_trial && !risks.is_empty() {
            *work = self.trial(risks);
        } else {
            self.commit(work);
        }
        Ok(())
    }

    /// Takes the lease, and holds it for as long as the rollout runs.
    async fn await_restart(&mut self, drain: &v1::Drain, work: &mut Work) -> Result<(), AdminError> {
        if !drain.reason().is_rollout() {
            return Err(AdminError::Refused("field keep_serving: expected the kind LEASE_KIND_ROLLOUT".to_owned()));
        }
        if drain.without_lease {
            return Ok(());
        }
        self.admin.signed(drain.signed.clone()).take_lease_for(drain.reason()).await?;
        let hold = self.admin.hold_lease(drain.reason());
        let desk = self.desk.clone();
        let waiting = async move {
            desk.rollout_ended().await;
            drop(hold);
            Outcome::NotRestarted
        };
        *work = waiting.boxed().fuse();
        Ok(())
    }

    fn trial(&self, risks: Vec<Answer>) -> Work {
        let takeover = self.takeover.clone();
        let doors = Arc::clone(&self.doors);
        let trying = async move {
            match trial::run(&takeover, &doors, risks).await {
                Ok(()) => Outcome::TrialPassed,
                Err(why) => Outcome::TrialFailed(why),
            }
        };
        trying.boxed().fuse()
    }

    /// Starts to move all clients, unless that has begun.
    fn commit(&mut self, work: &mut Work) {
        let Some(plan) = self.pending.take() else { return };
        let (doors, admin, handover) = (Arc::clone(&self.doors), self.admin.clone(), self.handover.clone());
        let leaving = async move {
            let ((), cut_streams) = tokio::join!(admin.hand_over_leadership(), doors.drain(plan));
            handover.after_drain().await;
            Outcome::Drained { cut_streams }
        };
        *work = leaving.boxed().fuse();
    }

    fn note_successor(&self, drain: &v1::Drain) {
        if matches!(drain.reason(), Reason::Replace) {
            self.handover.expect_successor();
        }
    }

    async fn undrain(&mut self) {
        self.pending = None;
        if self.orders.stage.send_replace((DrainStage::Serving, String::new())).0 != DrainStage::Serving {
            tracing::info!("the node accepts clients again");
            self.handover.reopen();
            self.doors.take_again();
            if let Err(error) = self.admin.release_lease().await {
                tracing::warn!(%error, "failed to cancel the removal of this node; keep it running until its maintenance lease has ended");
            }
        }
    }
}

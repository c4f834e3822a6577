//! Empties the node at an operator's wish, and lets it serve again. Its end is the same at full speed, and asks nobody.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use causeway_control::{Admin, AdminError, PeerChannels, Status};
use causeway_proto::checks::{Code, Finding};
use causeway_proto::id::NodeId;
use causeway_rpc::reason::Reason;
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::DrainStage;
use causeway_rpc::wire::v1::drain_call::Wish;
use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, join_all};

use super::doors::OpenDoors;
use crate::admin::operator::{CLIENTS_CHECKED, DrainDesk, DrainOrders, ask_other};
use crate::admin::prober::Probes;
use crate::admin::usage::Handover;
use crate::dataplane::clients::{ClientConnection, Registry};
use crate::server::protocol::claims::Fleet;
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
}

/// The time in which other nodes can accept this many clients.
pub(super) const fn time_to_move(clients: usize) -> Duration {
    Duration::from_millis(clients as u64 * 1000 / LOGINS_PER_SECOND)
}

/// Checks whether other nodes can take over this node's clients.
#[derive(Clone)]
pub(super) struct Takeover {
    pub(super) admin: Admin,
    pub(super) clients: Arc<Registry>,
    pub(super) fleet: Fleet,
    pub(super) peers: PeerChannels,
    pub(super) status: Status,
    pub(super) probes: Probes,
}

impl Drainer {
    /// Never ends.
    pub(super) async fn run(mut self) {
        let mut leaving: Fuse<BoxFuture<'static, usize>> = Fuse::terminated();
        loop {
            tokio::select! {
                Some((wish, answer)) = self.orders.asked.recv() => {
                    let done = match wish {
                        Wish::Drain(drain) => match self.drain(drain).await {
                            Ok(Some(begun)) => {
                                leaving = begun.fuse();
                                Ok(())
                            }
                            Ok(None) => Ok(()),
                            Err(refused) => Err(refused),
                        },
                        Wish::Undrain(v1::Undrain {}) => {
                            leaving = Fuse::terminated();
                            self.undrain().await;
                            Ok(())
                        }
                    };
                    // Who does not wait any more asks again.
                    drop(answer.send(done));
                }
                cut_streams = &mut leaving => {
                    tracing::info!(cut_streams, "the node is drained");
                    self.desk.set_cut_streams(cut_streams);
                    self.orders.stage.send_modify(|(stage, _)| *stage = DrainStage::Drained);
                }
            }
        }
    }

    /// What lets all clients go, if that has not begun before.
    async fn drain(&self, drain: v1::Drain) -> Result<Option<BoxFuture<'static, usize>>, AdminError> {
        if self.orders.stage.borrow().0 != DrainStage::Serving {
            // The fleet must know that it shall not wait for this node any more.
            if drain.reason().is_permanent() && !drain.without_lease {
                self.admin.signed(drain.signed.clone()).take_lease_for(drain.reason()).await?;
            }
            self.note_successor(&drain);
            return Ok(None);
        }
        let clients = self.takeover.clients.key_count();
        if !drain.even_if_crowded {
            // Clients go to this region or, if it has no other node, anywhere.
            let [near, far] = self.takeover.fleet.others();
            self.takeover.check_room(if near.is_empty() { far } else { near }).await?;
        }
        if !drain.without_lease {
            let reason = if drain.why.is_empty() { Reason::Maintenance("drained") } else { drain.reason() };
            self.admin.signed(drain.signed.clone()).take_lease_for(reason).await?;
        }
        self.note_successor(&drain);
        let over = if drain.over_ms == 0 { time_to_move(clients) } else { Duration::from_millis(drain.over_ms) };
        tracing::info!(clients, ?over, "draining the node");
        self.orders.stage.send_replace((DrainStage::Draining, drain.why));
        let (doors, admin, handover) = (Arc::clone(&self.doors), self.admin.clone(), self.handover.clone());
        let plan = DrainPlan { over, grace: STREAM_GRACE };
        let leaving = async move {
            let ((), cut_streams) = tokio::join!(admin.hand_over_leadership(), doors.drain(plan));
            handover.after_drain().await;
            cut_streams
        };
        Ok(Some(leaving.boxed()))
    }

    fn note_successor(&self, drain: &v1::Drain) {
        if matches!(drain.reason(), Reason::Replace) {
            self.handover.expect_successor();
        }
    }

    async fn undrain(&self) {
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

impl Takeover {
    /// Checks that those of `others` that work have room for the clients.
    pub(super) async fn check_room(&self, others: Vec<NodeId>) -> Result<(), AdminError> {
        let clients = self.clients.key_count() as u64;
        let (unusable, summaries) = (self.status.unusable_nodes(), self.status.node_summaries());
        let summary = |node: NodeId| {
            let is_it = |summary: &&v1::NodeSummary| summary.node.as_ref().is_some_and(|record| record.node_id == node.0);
            summaries.iter().find(is_it).cloned().unwrap_or_default()
        };
        let moving = |connection: &Arc<ClientConnection>| v1::MovingClient {
            key: connection.facts().key.as_bytes().to_vec().into(),
            address: connection.facts().remote.ip().to_canonical().to_string(),
        };
        let sample: Vec<_> = self.clients.connections().iter().take(CLIENTS_CHECKED).map(moving).collect();
        // Its own fault may make its probes fail.
        let is_broken = unusable.contains(&self.status.own());
        let is_cause = |finding: &Finding| {
            finding.code == Code::AdmissionUnavailable
                && finding.node.is_some_and(|node| others.contains(&node) && unusable.contains(&node))
        };
        let is_admission_failing = AtomicBool::new(self.status.cluster_with_findings().1.iter().any(is_cause));
        // The verdict may be half a minute old.
        let room_at = async |node: NodeId| {
            let (is_usable, own) = (!unusable.contains(&node), summary(self.status.own()));
            let asked = ask_other(
                &self.peers,
                node,
                v1::DrainCall { check_admission: is_usable, clients: sample.clone(), ..Default::default() },
            );
            let (answer, passes) =
                tokio::join!(asked, async { is_usable && (is_broken || !self.probes.fails_now(&summary(node), &own).await) });
            let answer = answer.unwrap_or_default();
            is_admission_failing.fetch_or(answer.admission_failed, Ordering::Relaxed);
            // A node that has just been drained fails the probe before its report arrives.
            ((passes && !answer.admission_failed) || answer.stage() != DrainStage::Serving).then_some(answer.room)
        };
        let rooms = join_all(others.iter().copied().map(room_at)).await;
        let failing = others.iter().zip(&rooms).filter(|(_, room)| room.is_none()).filter_map(|(node, _)| summary(*node).node);
        let cause = if is_admission_failing.load(Ordering::Relaxed) { ": admission fails for new clients" } else { "" };
        let failing = Vec::from_iter(failing.map(|record| record.name)).join(", ") + cause;
        if !rooms.is_empty() && rooms.iter().all(Option::is_none) && !is_broken {
            return Err(AdminError::Refused(format!(
                "clients cannot use any of the nodes that would take over ({failing}): repair one (`causeway cluster status` shows \
                 the cause within a minute, unless their admission rules differ from this node's), or accept the outage (--even-if-crowded)"
            )));
        }
        let room: u64 = rooms.iter().flatten().sum();
        if room >= clients {
            return Ok(());
        }
        let remedy = match self.admin.maintenance_elsewhere().as_slice() {
            [] if rooms.contains(&None) => {
                format!("repair those that clients cannot use ({failing}; see `causeway cluster status`)")
            }
            [] => "add a node, raise `limits.connections` on the others".to_owned(),
            others => format!("{}; wait until that has ended", others.join(", and ")),
        };
        Err(AdminError::Refused(format!(
            "the node has {clients} clients, but the nodes that they would move to have capacity for {room}: {remedy}, or accept \
             that some are refused (--even-if-crowded)"
        )))
    }
}

//! How a node stops. Its clients either move to another node, or wait for the next process.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::Admin;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::decide::{Decision, Intent};
use super::survey::Surveyor;
use crate::admin::usage::Handover;
use crate::app::doors::OpenDoors;
use crate::server::protocol::contract::DrainPlan;

/// How long a shutdown waits to learn whether other nodes accept clients. The node serves meanwhile.
const DECISION_DEADLINE: Duration = Duration::from_millis(500);

pub(in crate::app) struct Stopper {
    pub(super) admin: Admin,
    pub(super) doors: Arc<OpenDoors>,
    pub(super) handover: Handover,
    pub(super) surveyor: Surveyor,
    /// Asks the task to close the listeners.
    pub(super) close: CancellationToken,
    pub(super) closed: CancellationToken,
}

impl Stopper {
    /// Disconnects all clients. If they will wait for the next process, `hurry` is cancelled, and DERP clients are served until the
    /// last moment. Without `hurry` they are always sent away first.
    pub(in crate::app) async fn stop(self, hurry: Option<&CancellationToken>) {
        self.admin.announce_shutdown();
        let hurry = match hurry {
            Some(hurry) if self.would_clients_wait().await => Some(hurry),
            _ => None,
        };
        self.close.cancel();
        self.closed.cancelled().await;
        // The fleet must not be without a leader while clients reconnect.
        let hand_over = self.admin.hand_over_leadership();
        if let Some(hurry) = hurry {
            hurry.cancel();
            tokio::join!(hand_over, self.doors.drain_all_but_derp());
            self.handover.before_exit().await;
            self.admin.expect_restart();
            self.surveyor.clients.let_go(Duration::ZERO).await;
            self.surveyor.clients.all_arrived(Duration::ZERO).await;
        } else {
            tokio::join!(hand_over, self.doors.drain(DrainPlan::default()));
            self.handover.before_exit().await;
        }
    }

    async fn would_clients_wait(&self) -> bool {
        !self.surveyor.clients.real_connections().is_empty()
            && timeout(DECISION_DEADLINE, self.surveyor.decide(Intent::Restart)).await != Ok(Decision::Move)
    }
}

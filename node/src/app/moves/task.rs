//! The one task that sends clients away.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::{Admin, Status};
use futures::FutureExt;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::drain::Drainer;
use super::listeners::Listeners;
use super::pressure::Pressure;
use super::returns::Returns;
use super::stop::Stopper;
use super::survey::Surveyor;
use super::trial::Trial;
use crate::admin::operator::{DrainDesk, ListDependents};
use crate::admin::usage::{Handover, Usage};
use crate::app::doors::OpenDoors;
use crate::server::certificates::CertificateStatus;
use crate::server::protocol::context::NodeContext;

/// How often conditions are checked: nothing signals that a certificate has expired, or that the node is full.
const CHECK_PERIOD: Duration = Duration::from_millis(500);

pub(in crate::app) struct Parts {
    pub(in crate::app) admin: Admin,
    pub(in crate::app) desk: DrainDesk,
    pub(in crate::app) doors: Arc<OpenDoors>,
    pub(in crate::app) handover: Handover,
    pub(in crate::app) listeners: Listeners,
    pub(in crate::app) surveyor: Surveyor,
    pub(in crate::app) usage: Arc<Usage>,
}

impl Parts {
    /// Starts the task, and accepts operators' drains from then on.
    pub(in crate::app) fn start(self, node: &NodeContext) -> Stopper {
        let Self { admin, desk, doors, handover, listeners, surveyor, usage } = self;
        let orders = desk.open(node.handles.get(), Arc::clone(&node.clients));
        let for_desk = surveyor.clone();
        desk.set_dependents(ListDependents(Box::new(move || for_desk.clone().dependents().boxed())));
        desk.set_admission(Arc::clone(&surveyor.admission));

        let stopper = Stopper {
            admin: admin.clone(),
            doors: Arc::clone(&doors),
            handover: handover.clone(),
            surveyor: surveyor.clone(),
            close: CancellationToken::new(),
            closed: CancellationToken::new(),
        };
        let task = Task {
            certificate: node.certificate.standing(),
            status: node.status.clone(),
            drainer: Drainer::new(admin, desk, doors, handover, orders, surveyor.clone(), Trial::new(node)),
            pressure: Pressure::new(node, surveyor.clone(), usage),
            returns: Returns::new(surveyor),
            listeners,
        };
        let run = task.run(stopper.close.clone(), stopper.closed.clone().drop_guard());
        node.tasks.spawn_on(&node.control, node.tasks.cancel.clone().run_until_cancelled_owned(run).map(drop));
        stopper
    }
}

struct Task {
    certificate: watch::Receiver<CertificateStatus>,
    status: Status,
    drainer: Drainer,
    pressure: Pressure,
    returns: Returns,
    listeners: Listeners,
}

impl Task {
    /// Serves until `close` is cancelled. Then closes the listeners, drops `closed`, and keeps reporting the node's health. Never
    /// returns.
    async fn run(mut self, close: CancellationToken, closed: DropGuard) {
        close.run_until_cancelled(self.serve()).await;
        self.listeners.operate(true, self.pressure.stance());
        drop(closed);
        loop {
            self.status.tick(CHECK_PERIOD).await;
            self.listeners.report();
        }
    }

    /// The main loop. Futures that an iteration starts are first polled in the `select!`, and so only after the listeners have
    /// been opened or closed.
    async fn serve(&mut self) {
        loop {
            self.pressure.review_if_due();
            if !self.drainer.is_draining() {
                self.returns.check_if_due();
            }
            self.listeners.operate(self.drainer.is_draining(), self.pressure.stance());
            self.listeners.report();
            tokio::select! {
                () = self.status.tick(CHECK_PERIOD) => {}
                Ok(()) = self.certificate.changed() => {}
                () = self.drainer.advance() => {}
                () = self.pressure.advance() => {}
                () = self.returns.advance() => {}
            }
        }
    }
}

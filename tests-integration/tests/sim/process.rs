//! A node's process: the production control plane, started on a simulated machine.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::testing::sim;
use causeway_control::{Config, ControlPlane, Deps, Fatal, Handles, StartError, Tracing};
use causeway_proto::checks::Finding;
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use tokio::io::DuplexStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc;
use tokio::task::LocalSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::hardware::Hardware;

/// A running node.
pub(crate) struct Process {
    pub(crate) handles: Handles,
    pub(crate) runtime: Handle,
    pub(crate) started_at: Duration,
    pub(crate) cancel: CancellationToken,
    /// The position of the checkpoint, if it started without Raft.
    checkpoint: Option<sim::Applied>,
}

impl Process {
    pub(crate) fn id(&self) -> NodeId {
        self.handles.identity.node_id
    }

    pub(crate) fn status(&self) -> v1::ClusterStatus {
        let _clock = self.runtime.enter();
        self.handles.status.cluster_status()
    }

    pub(crate) fn unseen(&self) -> Vec<v1::UnseenNode> {
        let _clock = self.runtime.enter();
        self.handles.status.unseen()
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let _clock = self.runtime.enter();
        self.handles.status.cluster_with_findings().1
    }

    pub(crate) fn replica(&self) -> sim::Replica {
        sim::replica(&self.handles)
    }

    pub(crate) fn raft(&self) -> v1::RaftStatus {
        let _clock = self.runtime.enter();
        self.handles.status.raft_status()
    }

    /// Whether its state is still that of its checkpoint, which has no claims.
    pub(crate) fn is_on_checkpoint(&self) -> bool {
        self.checkpoint == Some(self.applied())
    }

    pub(crate) fn applied(&self) -> sim::Applied {
        sim::applied(&self.handles)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Exit {
    #[error("{0}")]
    AtStart(StartError),
    #[error("{0}")]
    Fatal(Fatal),
}

impl Exit {
    pub(crate) const fn is_eviction(&self) -> bool {
        matches!(self, Self::AtStart(StartError::Evicted) | Self::Fatal(Fatal::Evicted))
    }
}

/// What the machine's runtime and the simulation share.
pub(crate) struct Slot {
    pub(crate) config: Config,
    /// `enrolment.bootstrap_expect`.
    pub(crate) bootstrap_expect: Option<u32>,
    pub(crate) process: Option<Rc<Process>>,
    pub(crate) exit: Option<Exit>,
}

/// The runtime of a process. Its time passes only in [`Self::run_for`], and dropping it kills the process.
pub(crate) struct Executor {
    main: LocalSet,
    runtime: Runtime,
    pub(crate) is_paused: bool,
    /// The time that has passed during the pause.
    missed: Duration,
}

impl Executor {
    /// An exit of the node is left in the slot.
    pub(crate) fn start(machine: usize, hardware: Hardware, slot: Rc<RefCell<Slot>>) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (main, backlog) = (LocalSet::new(), hardware.listen(machine));
        main.spawn_local(async move {
            let exit = serve(machine, &hardware, backlog, &slot).await;
            slot.borrow_mut().exit = Some(exit);
        });
        Self { main, runtime, is_paused: false, missed: Duration::ZERO }
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        if self.is_paused {
            self.missed += time;
            return;
        }
        let missed = std::mem::take(&mut self.missed);
        self.main.block_on(&self.runtime, async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            tokio::time::sleep(time).await;
        });
    }
}

/// As `causewayd` does for `enrolment.bootstrap_expect`.
fn bootstrap(handles: &Handles, expected_nodes: u32) -> impl Future<Output = ()> + use<> {
    let (admin, status) = (handles.admin.clone(), handles.status.clone());
    async move {
        while status.fleet_id().is_empty() {
            drop(admin.form_fleet(v1::InitClusterRequest { expected_nodes, wait_ms: 10_000, ..Default::default() }).await);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn serve(machine: usize, hardware: &Hardware, mut backlog: mpsc::Receiver<DuplexStream>, slot: &RefCell<Slot>) -> Exit {
    let tracker = TaskTracker::new();
    tracker.spawn(hardware.boot(machine));
    let (cancel, clock) = (CancellationToken::new(), hardware.wall_clock(machine));
    let config = slot.borrow().config.clone();
    let handles = match ControlPlane::start(
        config,
        Deps { tracker: tracker.clone(), cancel: cancel.clone(), clock, tracing: Tracing::OFF },
    )
    .await
    {
        Ok(handles) => handles,
        Err(error) => return Exit::AtStart(error),
    };
    let (accepted, incoming) = mpsc::channel(64);
    tracker.spawn(sim::serve(&handles, incoming));
    let (tls, handshakes) = (Arc::clone(&handles.mesh_tls), tracker.clone());
    tracker.spawn(async move {
        while let Some(socket) = backlog.recv().await {
            let (handshake, accepted) = (sim::accept(Arc::clone(&tls), Box::new(socket)), accepted.clone());
            handshakes.spawn(async move { accepted.send(handshake.await?).await.ok() });
        }
    });
    let mut fatal = handles.fatal.clone();
    let started_at = hardware.lock().now;
    {
        let mut slot = slot.borrow_mut();
        // The key files may have changed during the start.
        let _changed = handles.mesh_keys.take_up(&slot.config.mesh_key, slot.config.mesh_key_next.as_ref());
        if let Some(expected_nodes) = slot.bootstrap_expect {
            tracker.spawn(bootstrap(&handles, expected_nodes));
        }
        let checkpoint = (!handles.status.raft_status().stopped_because.is_empty()).then(|| sim::applied(&handles));
        slot.process = Some(Rc::new(Process { handles, runtime: Handle::current(), started_at, cancel, checkpoint }));
    }
    Exit::Fatal(fatal.wait_for(Option::is_some).await.unwrap().clone().unwrap())
}

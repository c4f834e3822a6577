//! A node's process: the production control plane, started on a simulated machine.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::testing::sim;
use causeway_control::{Config, ControlPlane, Deps, Fatal, Handles, StartError, Tracing};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::v1;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::hardware::{Hardware, MESH_PORT};

/// A running node.
pub(crate) struct Process {
    pub(crate) handles: Handles,
    pub(crate) runtime: Handle,
    pub(crate) started_at: Duration,
}

impl Process {
    pub(crate) fn id(&self) -> NodeId {
        self.handles.identity.node_id
    }

    pub(crate) fn status(&self) -> v1::ClusterStatus {
        let _clock = self.runtime.enter();
        self.handles.status.cluster_status()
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
    /// Whether the process is meant to run.
    pub(crate) enabled: bool,
    pub(crate) process: Option<Rc<Process>>,
    pub(crate) exit: Option<Exit>,
}

/// Runs until the machine is crashed. An exit of the node is left in the slot.
pub(crate) async fn run(machine: usize, hardware: Hardware, slot: Rc<RefCell<Slot>>) -> turmoil::Result {
    if slot.borrow().enabled {
        let exit = serve(machine, &hardware, &slot).await;
        slot.borrow_mut().exit = Some(exit);
    }
    std::future::pending().await
}

async fn serve(machine: usize, hardware: &Hardware, slot: &RefCell<Slot>) -> Exit {
    let tracker = TaskTracker::new();
    tracker.spawn(hardware.boot(machine));
    let listener = turmoil::net::TcpListener::bind(("0.0.0.0", MESH_PORT)).await.unwrap();
    let (cancel, clock) = (CancellationToken::new(), hardware.wall_clock(machine));
    let config = slot.borrow().config.clone();
    let handles = match ControlPlane::start(config, Deps { tracker: tracker.clone(), cancel, clock, tracing: Tracing::OFF }).await
    {
        Ok(handles) => handles,
        Err(error) => return Exit::AtStart(error),
    };
    let (accepted, incoming) = mpsc::channel(64);
    tracker.spawn(sim::serve(&handles, incoming));
    let (tls, handshakes) = (Arc::clone(&handles.mesh_tls), tracker.clone());
    tracker.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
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
        slot.process = Some(Rc::new(Process { handles, runtime: Handle::current(), started_at }));
    }
    Exit::Fatal(fatal.wait_for(Option::is_some).await.unwrap().clone().unwrap())
}

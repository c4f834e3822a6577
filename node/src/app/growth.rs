//! Opens the mesh port of a running standalone node, so that others can join it.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use causeway_control::{Admin, MeshKeys, on_disk};
use causeway_secret_file::atomic_file::{self, Mode};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use zeroize::Zeroizing;

use super::mesh_port::{LABEL, MeshPort};
use super::record::mesh_addr;
use crate::admin::operator::OpenMeshPort;
use crate::base::lifecycle::tasks::Tasks;
use crate::server::listener::advertise::Advertise;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::tcp::Listener;

pub(super) struct ClosedMeshPort {
    /// The value of `mesh.listen`.
    pub(super) listen: String,
    pub(super) advertise: Advertise,
    /// Once this file exists, the node opens the port at every start.
    pub(super) key_file: PathBuf,
    pub(super) keys: MeshKeys,
    pub(super) admin: Admin,
    pub(super) port: Arc<MeshPort>,
    pub(super) runtime: Handle,
    pub(super) tasks: Tasks,
    pub(super) metrics: IngressMetrics,
}

impl ClosedMeshPort {
    /// Spawns a task that opens the port on request, and returns the handle for such requests.
    pub(super) fn spawn(self) -> OpenMeshPort {
        let (handle, mut requests) = mpsc::channel::<oneshot::Sender<_>>(1);
        let (tasks, runtime) = (self.tasks.clone(), self.runtime.clone());
        tasks.spawn_on(&runtime, async move {
            let mut is_open = false;
            while let Some(Some(reply)) = self.tasks.cancel.run_until_cancelled(requests.recv()).await {
                let opened = if is_open { Ok(()) } else { self.open() };
                is_open = opened.is_ok();
                drop(reply.send(opened));
            }
        });
        OpenMeshPort(handle)
    }

    fn open(&self) -> anyhow::Result<()> {
        let address = self.listen.parse().ok().context("mesh.listen is empty: set it, and restart the node")?;
        let (listener, key) = (Listener::bind("mesh.listen", address)?, Zeroizing::new(self.keys.given().0.expose_hex() + "\n"));
        on_disk(|| atomic_file::replace(&self.key_file, key.as_bytes(), Mode::Masked(0o600)))
            .with_context(|| format!("failed to write {}", self.key_file.display()))?;
        tracing::info!(address = %listener.local_addr(), key_file = %self.key_file.display(), "opened the mesh port");
        self.admin.set_mesh_addr(mesh_addr(&self.advertise, Some(listener.local_addr())));
        let port = Arc::clone(&self.port);
        let take = move |socket, remote| port.take(socket, remote);
        self.tasks.spawn_on(&self.runtime, listener.run(self.tasks.cancel.clone(), self.metrics.accept(LABEL), take));
        Ok(())
    }
}

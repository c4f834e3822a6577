//! Builds the operator API and the mesh port.

use std::sync::Arc;

use causeway_control::{Handles, incarnation, mesh_key_file};
use futures::FutureExt;
use tonic::service::Routes;

use super::Startup;
use super::foundation::Core;
use crate::admin::monitor::MonitorService;
use crate::admin::operator::server::{OperatorPort, OperatorServer, OperatorSocket, SocketError};
use crate::admin::operator::{
    BackupService, ConfigurationService, MaintenanceService, OperatorParts, OperatorService, TunnelsService, Tx3Service,
};
use crate::admin::policy::PolicySyncService;
use crate::app::disk;
use crate::app::growth::ClosedMeshPort;
use crate::app::mesh_port::{MeshPort, MeshPortParts};
use crate::base::telemetry::grpc::TraceLayer;
use crate::dataplane::mesh::protocols::Protocols;
use crate::dataplane::router::explain::RoutingService;
use crate::ingress::enrolment::responder::EnrolmentResponder;

impl Startup<'_> {
    /// Serves the operator API on its Unix socket, and returns the handler for its TCP port.
    pub(super) async fn operator_server(&self, parts: OperatorParts, control: &Handles) -> anyhow::Result<OperatorPort> {
        let (runtime, tasks) = (self.runtimes.control(), self.tasks);
        let routes = OperatorService::routes(parts).await?;
        let (server, serve) = OperatorServer::new(routes, self.metrics.clone(), tasks.cancel.clone(), self.hurry.clone());
        tasks.spawn_on(runtime, serve);
        let (path, cancel) = (self.config.operator.socket.clone(), tasks.cancel.clone());
        let socket = match OperatorSocket::bind(&path) {
            Err(error @ SocketError::Io { .. }) if disk::refuses_writes(&self.config.node.data_dir) => {
                tracing::warn!(%error, "failed to create the operator socket; retrying until the disk accepts writes");
                disk::retry(move || OperatorSocket::bind(&path)).left_future()
            }
            bound => std::future::ready(bound?).right_future(),
        };
        let local = Arc::clone(&server);
        tasks.spawn_on(runtime, async move {
            if let Some(socket) = cancel.run_until_cancelled(socket).await {
                socket.run(local, cancel).await;
            }
        });
        let (tls, status) = (Arc::clone(&control.mesh_tls), control.status.clone());
        Ok(OperatorPort { server, tls, status, runtime: runtime.clone(), tasks: tasks.clone() })
    }

    pub(super) fn mesh_port(&self, control: &Handles, routes: Routes, protocols: Protocols) -> anyhow::Result<Arc<MeshPort>> {
        let node = &self.config.node;
        Ok(MeshPort::open(
            MeshPortParts {
                tls: Arc::clone(&control.mesh_tls),
                enrolment: EnrolmentResponder::new(&node.name, incarnation(&node.data_dir), control.mesh_keys.clone())?,
                routes,
                protocols,
                control: self.runtimes.control().clone(),
                packet: self.runtimes.packet().clone(),
                tasks: self.tasks.clone(),
                metrics: self.metrics.clone(),
            },
            self.hurry.clone(),
        )?)
    }

    pub(super) fn closed_mesh_port(&self, control: &Handles, port: &Arc<MeshPort>) -> ClosedMeshPort {
        ClosedMeshPort {
            listen: self.file.mesh.listen.clone(),
            advertise: self.config.advertise.clone(),
            key_file: mesh_key_file(&self.config.node.data_dir),
            keys: control.mesh_keys.clone(),
            admin: control.admin.clone(),
            port: Arc::clone(port),
            runtime: self.runtimes.control().clone(),
            tasks: self.tasks.clone(),
            metrics: self.metrics.clone(),
        }
    }
}

/// The gRPC services for other nodes.
pub(super) fn mesh_routes(core: &Core, operator: &OperatorParts, monitor: MonitorService, backup: BackupService) -> Routes {
    let Core { control, packets, .. } = core;
    let routes = control
        .routes
        .clone()
        .add_service(RoutingService::new(Arc::clone(&packets.router), control.peers.clone()).live_server())
        .add_service(ConfigurationService::new(operator.reload.clone(), control.status.clone()).service())
        .add_service(MaintenanceService::new(operator.drain.clone(), control.status.clone()).server())
        .add_service(core.networks.mesh_server())
        .add_service(PolicySyncService(Arc::clone(&core.policy)).server())
        .add_service(backup.server(Arc::new(operator.clone()), true))
        .add_service(TunnelsService(Arc::new(operator.clone())).mesh_server())
        .add_service(Tx3Service::new(operator.handles.clone(), control.status.clone()).server());
    monitor.serve_peers(TraceLayer::CONTINUES.on(routes))
}

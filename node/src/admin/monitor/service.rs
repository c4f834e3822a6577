//! The `Monitor`, `EventSync` and `TrafficSync` services.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::PeerIdentity;
use causeway_proto::key::NodePublic;
use causeway_rpc::wire::monitor::event_sync_server::{EventSync, EventSyncServer};
use causeway_rpc::wire::monitor::monitor_server::{self, MonitorServer};
use causeway_rpc::wire::monitor::traffic_sync_server::{TrafficSync, TrafficSyncServer};
use causeway_rpc::wire::monitor::{
    ClientPage, EventPage, Fleet, GetFleetRequest, GetHealthRequest, Health, ListClientsRequest, ListEventsRequest, RefusalPage,
    ShareTrafficRequest, TrafficCopies,
};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::events::PAGE_LEN_MAX;
use super::health::Snapshot;
use super::{EventLog, Monitor, Start};

const WAIT_MAX: Duration = Duration::from_secs(30);

/// The gRPC service behind the monitoring commands. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct MonitorService {
    monitor: Arc<Monitor>,
    /// Whether answers cover the whole fleet. False on the mesh port, where a node answers only for itself.
    is_for_fleet: bool,
    cancel: CancellationToken,
}

impl MonitorService {
    pub(super) const fn new(monitor: Arc<Monitor>, cancel: CancellationToken) -> Self {
        Self { monitor, is_for_fleet: true, cancel }
    }

    pub(crate) fn events(&self) -> Arc<EventLog> {
        Arc::clone(&self.monitor.events)
    }

    /// Where a packet from `src` to `dst` enters the fleet.
    pub(crate) async fn start_of_path(&self, src: NodePublic, dst: NodePublic) -> Result<Start, Status> {
        self.monitor.start_of_path(src, dst).await
    }

    /// The service of the operator API.
    pub(crate) fn server(self) -> MonitorServer<Self> {
        MonitorServer::new(self)
    }

    /// Adds the services of the mesh port.
    pub(crate) fn serve_peers(self, routes: Routes) -> Routes {
        let sync = EventSyncServer::new(self.clone()).max_decoding_message_size(PAGE_LEN_MAX);
        routes
            .add_service(sync)
            .add_service(TrafficSyncServer::new(self.clone()))
            .add_service(Self { is_for_fleet: false, ..self }.server())
    }

    /// Checks that the caller is a member. A holder of the mesh key that the fleet has not admitted may neither read
    /// nor write its events.
    fn require_member<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let nodes = self.monitor.others.all();
        match request.extensions().get::<PeerIdentity>().and_then(|peer| nodes.get(peer.node_id)) {
            Some(peer) if peer.admitted => Ok(()),
            _ => Err(Status::permission_denied("only members of the fleet share its events")),
        }
    }
}

impl monitor_server::Monitor for MonitorService {
    async fn get_health(&self, _: Request<GetHealthRequest>) -> Result<Response<Health>, Status> {
        let Monitor { status, links, invitations, .. } = &*self.monitor;
        Ok(Response::new(Snapshot::complete(status, links, invitations.as_ref()).health()))
    }

    async fn get_fleet(&self, request: Request<GetFleetRequest>) -> Result<Response<Fleet>, Status> {
        let (monitor, request) = (&self.monitor, request.into_inner());
        Ok(Response::new(if self.is_for_fleet { monitor.fleet_report(request).await } else { monitor.own_report() }))
    }

    async fn list_clients(&self, request: Request<ListClientsRequest>) -> Result<Response<ClientPage>, Status> {
        let (monitor, request) = (&self.monitor, request.get_ref());
        let page = if self.is_for_fleet { monitor.fleet_clients(request).await } else { monitor.own_clients(request).await };
        page.map(Response::new)
    }

    async fn list_refusals(&self, request: Request<ListClientsRequest>) -> Result<Response<RefusalPage>, Status> {
        let (monitor, request) = (&self.monitor, request.get_ref());
        let page = if self.is_for_fleet { monitor.fleet_refusals(request).await } else { monitor.own_refusals(request).await };
        page.map(Response::new)
    }

    async fn list_events(&self, request: Request<ListEventsRequest>) -> Result<Response<EventPage>, Status> {
        if !self.is_for_fleet {
            self.require_member(&request)?;
        }
        let wait = Duration::from_millis(request.get_ref().wait_ms.into()).min(WAIT_MAX);
        let page = self.cancel.run_until_cancelled(self.monitor.events.list(request.get_ref(), wait)).await;
        page.map(Response::new).ok_or_else(|| Status::unavailable("the node is shutting down"))
    }
}

impl EventSync for MonitorService {
    async fn exchange(&self, request: Request<EventPage>) -> Result<Response<EventPage>, Status> {
        self.require_member(&request)?;
        let (log, EventPage { events, cursor }) = (&self.monitor.events, request.into_inner());
        log.merge(events);
        Ok(Response::new(log.after(&cursor.unwrap_or_default())))
    }
}

impl TrafficSync for MonitorService {
    async fn share(&self, request: Request<ShareTrafficRequest>) -> Result<Response<TrafficCopies>, Status> {
        let caller = self.monitor.others.member_behind(&request)?;
        Ok(Response::new(self.monitor.receive_traffic(caller, request.get_ref())))
    }
}

//! Reloads the configuration of this node or another one at an operator's request. The effect is the same as that of SIGHUP.

use std::time::Duration;

use causeway_control::{ChannelUse, Status as ControlStatus};
use causeway_rpc::v1;
use causeway_rpc::v1::configuration_client::ConfigurationClient;
use causeway_rpc::v1::configuration_server::{Configuration, ConfigurationServer};
use tokio::sync::{mpsc, oneshot};
use tonic::{Code, Request, Response, Status};

use super::server::Caller;
use super::{OperatorParts, audit, forwarded_caller};
use crate::base::config::ConfigError;

/// What a reload has changed, or why it failed.
pub(crate) type Reloaded = Result<Changes, ConfigError>;

/// The fields that a reload has changed.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) changed: Vec<String>,
    /// Those whose new value has no effect, because the fleet's policy sets them.
    pub(crate) overridden: Vec<String>,
}

/// The most reload requests that may queue behind the current one.
const WAITING_MAX: usize = 4;

/// How long another node may take.
const DEADLINE: Duration = Duration::from_secs(5);

/// Sends reload requests to the task that owns the configuration.
#[derive(Debug, Clone)]
pub(crate) struct ReloadHandle {
    asked: mpsc::Sender<oneshot::Sender<Reloaded>>,
}

impl ReloadHandle {
    /// Returns the handle, and the receiver of its requests.
    #[must_use]
    pub(crate) fn new() -> (Self, mpsc::Receiver<oneshot::Sender<Reloaded>>) {
        let (asked, asks) = mpsc::channel(WAITING_MAX);
        (Self { asked }, asks)
    }

    async fn reload(&self, status: &ControlStatus) -> Result<v1::ReloadOutcome, Status> {
        let (asked, answer) = oneshot::channel();
        self.asked.try_send(asked).map_err(|_| Status::unavailable("other reloads are in progress: try again"))?;
        let reloaded = answer.await.map_err(|_| Status::unavailable("the node is shutting down"))?;
        Ok(outcome(status, reloaded))
    }
}

fn outcome(status: &ControlStatus, reloaded: Reloaded) -> v1::ReloadOutcome {
    let (mesh_key, next_mesh_key) = status.mesh_key_fingerprints();
    let next_mesh_key = next_mesh_key.unwrap_or_default();
    let own = v1::ReloadOutcome { node_id: status.own().0, mesh_key, next_mesh_key, ..v1::ReloadOutcome::default() };
    match reloaded {
        Ok(Changes { changed, overridden }) => v1::ReloadOutcome { changed, overridden, ..own },
        Err(error) => v1::ReloadOutcome {
            file: error.file.display().to_string(),
            problems: error
                .problems
                .into_iter()
                .map(|problem| v1::ConfigurationProblem { field: problem.field, message: problem.message })
                .collect(),
            ..own
        },
    }
}

/// Reloads the configuration of `node`, or of this node if that is empty, and records it in the audit log.
pub(super) async fn reload(parts: &OperatorParts, caller: &Caller, node: &str) -> Result<v1::ReloadOutcome, Status> {
    recorded(&parts.name_of(node), caller, &format!("node={node:?}"), reload_node(parts, caller, node).await)
}

async fn reload_node(parts: &OperatorParts, caller: &Caller, node: &str) -> Result<v1::ReloadOutcome, Status> {
    let own = parts.status.own();
    let wanted = match node {
        "" => own,
        name => parts.admin.find(name)?,
    };
    if wanted == own {
        return parts.reload.reload(&parts.status).await;
    }
    let channel = parts.peers.channel(wanted, ChannelUse::Fleet).map_err(|error| Status::unavailable(error.to_string()))?;
    let mut other = ConfigurationClient::new(channel);
    let asked = other.reload(v1::ReloadRequest { who: caller.who.to_string() });
    match tokio::time::timeout(DEADLINE, asked).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        // Create new statuses without a source, because a source would suggest that this node was the unreachable one.
        Ok(Err(status)) if status.code() == Code::Unavailable => {
            Err(Status::unavailable(format!("node `{node}` is unreachable: {}", status.message())))
        }
        Ok(Err(status)) => Err(Status::new(status.code(), format!("node `{node}`: {}", status.message()))),
        Err(_) => Err(Status::unavailable(format!("node `{node}`: timed out"))),
    }
}

/// Records a reload in the audit log. A refused configuration is a normal response, but is logged as a failure.
fn recorded(
    name: &str,
    caller: &Caller,
    details: &str,
    done: Result<v1::ReloadOutcome, Status>,
) -> Result<v1::ReloadOutcome, Status> {
    let told = match &done {
        Ok(outcome) => match outcome.problems.first() {
            None => Ok(()),
            Some(problem) if problem.field.is_empty() => Err(format!("refused: {}", problem.message)),
            Some(problem) => Err(format!("refused: {}: {}", problem.field, problem.message)),
        },
        Err(status) => Err(status.message().to_owned()),
    };
    let details = match done.as_ref().map(|outcome| outcome.changed.join(", ")) {
        Ok(changed) if !changed.is_empty() => audit::Details::new(details.to_owned(), &[(true, &changed)]),
        _ => audit::Details::without_event(details.to_owned()),
    };
    drop(audit::record_for(name, caller, "reload_configuration", details, told));
    done
}

/// Handles the reload requests that other nodes forward for operators.
#[derive(Debug, Clone)]
pub(crate) struct ConfigurationService {
    reload: ReloadHandle,
    status: ControlStatus,
}

impl ConfigurationService {
    /// Reloads through `reload`. `status` identifies the voters, which alone may forward requests.
    #[must_use]
    pub(crate) const fn new(reload: ReloadHandle, status: ControlStatus) -> Self {
        Self { reload, status }
    }

    /// The service, to be added to the routes of the mesh port.
    #[must_use]
    pub(crate) fn service(self) -> ConfigurationServer<Self> {
        ConfigurationServer::new(self)
    }
}

impl Configuration for ConfigurationService {
    async fn reload(&self, request: Request<v1::ReloadRequest>) -> Result<Response<v1::ReloadOutcome>, Status> {
        let (caller, allowed) = forwarded_caller(&self.status, &request, &request.get_ref().who)?;
        let done = match allowed {
            Ok(()) => self.reload.reload(&self.status).await,
            Err(refused) => Err(refused),
        };
        recorded("", &caller, "", done).map(Response::new)
    }
}

//! The audit log: one line under the log target `audit` for each change that an operator requests, with the caller, the action
//! and the outcome.

use std::sync::Arc;

use tonic::service::Routes;
use tower::util::MapFutureLayer;

use super::server::{AUDIT_TARGET, Caller};
use crate::admin::monitor::EventLog;

tokio::task_local! {
    static EVENTS: Arc<EventLog>;
}

/// Also records the actions of these services as fleet events. The mesh port does not, because the node that received the
/// operator's request has already recorded it.
pub(super) fn with_events(events: Arc<EventLog>, routes: Routes) -> Routes {
    let layer = MapFutureLayer::new(move |call| EVENTS.scope(Arc::clone(&events), call));
    Routes::from(routes.into_axum_router().layer(layer))
}

/// As [`with_events`], for a request that does not arrive by gRPC.
pub(super) async fn in_events<T>(events: Arc<EventLog>, request: impl Future<Output = T>) -> T {
    EVENTS.scope(events, request).await
}

/// The parameters of an action.
pub(super) struct Details {
    /// All of them as `key=value`, for the audit log.
    fields: String,
    /// A short form, for the event. `None` if a success is not worth one.
    summary: Option<String>,
}

impl Details {
    /// The summary consists of those `remarks` that apply.
    pub(super) fn new(fields: String, remarks: &[(bool, &str)]) -> Self {
        let remarks: Vec<&str> = remarks.iter().filter_map(|&(applies, remark)| applies.then_some(remark)).collect();
        Self { fields, summary: Some(remarks.join(", ")) }
    }

    /// For an action that has changed nothing.
    pub(super) const fn without_event(fields: String) -> Self {
        Self { fields, summary: None }
    }
}

/// Uses the same text for the audit log and for the event.
impl<T: AsRef<str> + ?Sized> From<&T> for Details {
    fn from(fields: &T) -> Self {
        Self { fields: fields.as_ref().to_owned(), summary: Some(fields.as_ref().to_owned()) }
    }
}

/// Logs an action that has succeeded or failed, and returns its result.
pub(super) fn record<T, E: std::fmt::Display>(
    caller: &Caller,
    action: &str,
    details: impl Into<Details>,
    done: Result<T, E>,
) -> Result<T, E> {
    record_for("", caller, action, details, done)
}

/// As [`record`], for an action on the node of this name.
pub(super) fn record_for<T, E: std::fmt::Display>(
    node: &str,
    caller: &Caller,
    action: &str,
    details: impl Into<Details>,
    done: Result<T, E>,
) -> Result<T, E> {
    let Details { fields, summary } = details.into();
    let failure = done.as_ref().err().map(E::to_string);
    let result = failure.as_ref().map_or_else(|| "done".to_owned(), |error| format!("failed: {error}"));
    tracing::info!(target: AUDIT_TARGET, who = %caller.who, action, details = fields, result, "an operator's action");
    if let Some(summary) = summary.or_else(|| failure.as_ref().map(|_| String::new())) {
        EVENTS
            .try_with(|events| events.record_action(&caller.who, node, action, &summary, failure.as_deref()))
            .unwrap_or_default();
    }
    done
}

/// The action and details of an `InitCluster` request, which also changes the voters or the access settings.
pub(super) fn init_cluster(request: &causeway_rpc::v1::InitClusterRequest) -> (&'static str, Details) {
    let voters = format!("voters={:?}", request.voters.join(","));
    let join_policy = causeway_rpc::v1::JoinPolicy::told(request.joining, &request.join_policy);
    let operator_ca = if request.operator_ca_der.is_empty() { "none" } else { "given" };
    let access = format!("join_policy={join_policy:?} operator_ca={operator_ca}");
    let remarks = [
        (!request.voters.is_empty(), &*format!("voters {}", request.voters.join(" "))),
        (!join_policy.is_empty(), &*format!("join policy {join_policy}")),
        (!request.operator_ca_der.is_empty(), "with an operator CA"),
        (request.signed_changes == Some(true), "changes must be signed"),
        (request.signed_changes == Some(false), "changes need no signature"),
    ];
    let (action, fields) = if request.change_voters {
        ("change_voters", voters)
    } else if request.change_access {
        let signed = request.signed_changes.map_or_else(|| "unchanged".to_owned(), |signed| signed.to_string());
        ("change_access", format!("{access} keep_operator_ca={} signed_changes={signed}", request.keep_operator_ca))
    } else {
        ("init_cluster", format!("{voters} {access}"))
    };
    (action, Details::new(fields, &remarks))
}

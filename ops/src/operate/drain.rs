//! Starts a drain and follows it to completion, for every command that takes a node out of service.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use causeway_rpc::v1::maintenance_options::Action;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::base::failure::Failure;
use crate::base::output::{News, count, note, one_line};
use crate::base::quote;
use crate::base::reported::Reported;
use crate::client::api::Operator;

/// Interval between queries of a drain's progress.
pub(crate) const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between attempts to get the maintenance lease.
pub(crate) const TURN_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for another node's replacement machine before giving up.
///
/// This is shorter than the fleet's own limit, so that a waiting command fails before the lease is released. Otherwise a
/// Terraform apply that cannot create machines would remove one node after another.
const SUCCESSOR_OVERDUE: Duration = v1::Lease::SUCCESSOR_MAX.saturating_sub(Duration::from_secs(60));

pub(super) const FORCE_HINT: &str = "to cut them off instead, run `causeway node leave` with --force";

/// Starts to drain the node with that name and id. Until `deadline`, waits for the lease and for another operator's drain of the node to end.
pub(crate) async fn begin(
    operator: &mut Operator,
    name: &str,
    node: &str,
    drain: v1::Drain,
    deadline: Instant,
) -> Result<v1::DrainStatus, tonic::Status> {
    let request = v1::DrainNodeRequest { node: node.to_owned(), drain: Some(drain.clone()) };
    let (mut news, mut since) = (News::default(), Instant::now());
    loop {
        let refused = match operator.drain_node(request.clone()).await {
            Ok(answer) if may_continue(answer.get_ref().reason(), drain.reason()) => {
                for warning in &answer.get_ref().warnings {
                    note(&format!("warning: {name}: {}", one_line(warning)));
                }
                return Ok(answer.into_inner());
            }
            Ok(answer) => owned_by_another(name, answer.get_ref()),
            Err(refused) => refused,
        };
        let is_final = refused.code() != Code::FailedPrecondition || Reported::by_node(&refused) == Reported::Unauthorised;
        if is_final || Instant::now() >= deadline {
            return Err(refused);
        }
        if news.tell(format!("{name} is waiting: {}", refused.message())) {
            since = Instant::now();
        } else if since.elapsed() >= SUCCESSOR_OVERDUE && awaits_successor(operator).await {
            return Err(refused);
        }
        sleep(TURN_INTERVAL).await;
    }
}

/// Whether the fleet holds a lease for a machine that is being replaced.
async fn awaits_successor(operator: &mut Operator) -> bool {
    operator.cluster_status().await.is_ok_and(|status| status.leases.iter().any(|lease| lease.reason() == Reason::Replace))
}

/// Whether a command whose reason is `wanted` may continue a drain whose reason is `current`.
///
/// The reason identifies a drain, so that a command can be rerun at any node. A rollout may continue another rollout's drain: it
/// holds the rollout lock, so the earlier one has stopped.
fn may_continue(current: Reason<'_>, wanted: Reason<'_>) -> bool {
    current == Reason::Maintenance("")
        || current == wanted
        || wanted.is_permanent()
        || (current.is_rollout() && wanted.is_rollout())
}

fn owned_by_another(name: &str, status: &v1::DrainStatus) -> tonic::Status {
    let who = status.details.as_ref().map(|details| &*details.drained_by).filter(|who| !who.is_empty());
    let who = one_line(who.unwrap_or("another operator"));
    tonic::Status::failed_precondition(format!(
        "{name} is already in maintenance ({}), started by {who}: wait until that has ended, or end it with \
         `causeway node undrain {}`",
        one_line(&status.why),
        quote::operand(name)
    ))
}

/// Returns a node to service that an interrupted rollout left drained. Provisioning commands call this first: they would wait for that node,
/// and the rollout resumes only after them.
pub(crate) async fn end_abandoned(operator: &mut Operator) {
    // The lock of a rollout that was interrupted a moment ago has yet to expire.
    let deadline = Instant::now() + v1::RolloutLock::TTL;
    loop {
        let is_last_try = Instant::now() >= deadline;
        // Errors are ignored here, because the caller's own requests will report what is wrong.
        let is_locked = matches!(operator.coordinate_rollout(Action::EndAbandonedDrain(true)).await, Ok(Some(_)));
        if !is_locked || is_last_try {
            return;
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// The error for a trial drain that was undone, so that the node serves again.
pub(super) fn undone(name: &str, why: &str) -> Failure {
    anyhow::anyhow!("{name} serves again, because {}; {FORCE_HINT}", one_line(why)).into()
}

/// Returns the final status when all clients have left.
pub(crate) async fn follow(operator: &mut Operator, name: &str, begun: v1::DrainStatus) -> Result<v1::DrainStatus, Failure> {
    let (mut status, mut news) = (begun, News::default());
    while status.stage() != v1::DrainStage::Drained {
        if !status.undone.is_empty() {
            return Err(undone(name, &status.undone));
        }
        if status.stage() == v1::DrainStage::Serving {
            return Err(Failure::Failed(anyhow::anyhow!("{name} accepts clients again: it was undrained or restarted")));
        }
        news.tell(format!("{name}: {} clients remaining", count(status.clients)));
        sleep(ASK_INTERVAL).await;
        status = operator.drain_status(&NodeId(status.node_id).to_string()).await?;
    }
    if status.cut_streams > 0 {
        note(&format!(
            "{name}: cut {} tunnel streams that were still open at the deadline; --over extends it",
            count(status.cut_streams)
        ));
    }
    Ok(status)
}

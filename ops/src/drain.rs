//! Starting a drain and following it to its end, for every command that takes a node out of service.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::failure::Failure;
use crate::operator::Operator;
use crate::output::{News, count};

/// Between questions how far the node is.
pub(crate) const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// Between tries while it is not its turn.
pub(crate) const TURN_INTERVAL: Duration = Duration::from_secs(2);
/// A successor that is not there by then does not come. Whoever waits for it gives up before the fleet does, or an apply that cannot make machines
/// would take one after the other away.
const SUCCESSOR_OVERDUE: Duration = v1::Lease::SUCCESSOR_MAX.saturating_sub(Duration::from_secs(60));

/// In milliseconds, as requests have it.
pub(crate) fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Begins to empty the node of that name and id, once its turn has come.
pub(crate) async fn begin(
    operator: &mut Operator,
    name: &str,
    node: &str,
    drain: v1::Drain,
    deadline: Instant,
) -> Result<v1::DrainStatus, tonic::Status> {
    let request = v1::DrainNodeRequest { node: node.to_owned(), drain: Some(drain) };
    let (mut news, mut since) = (News::default(), Instant::now());
    loop {
        match operator.drain_node(request.clone()).await {
            Ok(status) => return Ok(status.into_inner()),
            Err(refused) if refused.code() == Code::FailedPrecondition && Instant::now() < deadline => {
                if news.tell(format!("{name} waits: {}", refused.message())) {
                    since = Instant::now();
                } else if refused.message().contains(v1::Lease::IS_REPLACED) && since.elapsed() >= SUCCESSOR_OVERDUE {
                    return Err(refused);
                }
                sleep(TURN_INTERVAL).await;
            }
            Err(refused) => return Err(refused),
        }
    }
}

/// Returns when nobody is left.
pub(crate) async fn follow(operator: &mut Operator, name: &str, begun: v1::DrainStatus) -> Result<v1::DrainStatus, Failure> {
    let (mut status, mut news) = (begun, News::default());
    while status.stage() != v1::DrainStage::Drained {
        if status.stage() == v1::DrainStage::Serving {
            return Err(Failure::Failed(anyhow::anyhow!("{name} takes clients again: somebody undrained or restarted it")));
        }
        news.tell(format!("{name}: {} clients are left", count(status.clients)));
        sleep(ASK_INTERVAL).await;
        status = operator.get_drain(v1::GetDrainRequest { node: NodeId(status.node_id).to_string() }).await?.into_inner();
    }
    Ok(status)
}

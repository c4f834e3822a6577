//! `causeway trace` and `causeway ping`: show a packet's route between two clients, and the round-trip time between two nodes.

use causeway_rpc::v1;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, microseconds, note};
use crate::base::values::ClientArg;
use crate::client::connection::Settings;
use crate::client::machines::{self, Identity};
use crate::client::names::node_id_text;
use crate::observe::trace::Trace;

/// A [`Trace`], with the reason why it starts at its first node, and the names of the sender and the receiver.
#[derive(Serialize)]
struct NamedTrace {
    #[serde(flatten)]
    trace: Trace,
    start: String,
    src_machine: Identity,
    dst_machine: Identity,
}

/// Prints the route of a packet. A packet that would not arrive is a result, not a failure.
pub(crate) async fn trace(src: ClientArg, dst: ClientArg, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let operator = &mut settings.open().await?;
    let (src, dst) = tokio::try_join!(machines::resolve(operator, src), machines::resolve(operator, dst))?;
    if src.space.or(dst.space).is_some() {
        return Err(Failure::Usage("only DERP packets can be traced: expected machine names or node keys".to_owned()));
    }
    let (src, dst) = (src.key, dst.key);
    let (trace, start) = Trace::fetch_with_start(operator, src, dst).await?;
    let keys = [src, dst].map(|key| bytes::Bytes::copy_from_slice(key.0.as_bytes()));
    let identities = machines::identify(operator, keys.to_vec()).await;
    let [src_machine, dst_machine] = keys.map(|key| identities.get(&key).cloned().unwrap_or_default());
    let ends = [("from", &src_machine), ("to", &dst_machine)].into_iter().filter(|(_, end)| !end.name.is_empty());
    let text = ends.map(|(label, end)| format!("{label} {}\n", end.text())).collect::<String>() + &trace.text(&start);
    let limit = if trace.delivered {
        "no packet was sent, so the clients' own lines are untested: `causeway client get NAME` measures one"
    } else {
        "this covers only the fleet: the two machines may still talk directly, or through other relays"
    };
    let counts = if trace.delivered { None } else { operator.count_presence(v1::CountPresenceRequest::default()).await.ok() };
    output.one(&NamedTrace { trace, start, src_machine, dst_machine }, || text)?;
    super::presence::warn_of(&counts.map(|counts| counts.into_inner().unseen).unwrap_or_default());
    note(limit);
    Ok(())
}

#[derive(Serialize)]
struct Pong {
    node: String,
    node_id: String,
    rtt_us: u64,
}

/// Measures round trips to a node.
pub(crate) async fn ping(node: &str, times: u32, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut operator = settings.open().await?;
    for _ in 0..times {
        let response = operator.ping(v1::PingRequest { node: node.to_owned() }).await?.into_inner();
        let pong = Pong { node: node.to_owned(), node_id: node_id_text(response.node_id), rtt_us: response.rtt_us };
        output.event(&pong, || format!("{node} ({}) answered in {}", pong.node_id, microseconds(pong.rtt_us)))?;
    }
    Ok(())
}

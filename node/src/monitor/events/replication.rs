//! Brings the copies of the event log into agreement.

use std::collections::VecDeque;
use std::time::Duration;

use causeway_control::NodeEntry;
use causeway_proto::id::NodeId;
use causeway_rpc::monitor::EventPage;
use causeway_rpc::monitor::event_sync_client::EventSyncClient;
use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::{EventLog, PAGE_LEN_MAX};
use crate::fanout::{LOOKUP, OtherNodes};

/// Between looks for peers that have come up, and between retries.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// One peer is compared this often, for the events of nodes that have no link to this one.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// A new node receives the whole log over a slow link within this time.
const EXCHANGE_DEADLINE: Duration = Duration::from_secs(10);
/// Also how many copies of the log a new node may receive.
const EXCHANGES_AT_ONCE: usize = 4;

/// Exchanges events with every peer when this node has recorded one, with each peer that comes up, and with the others in turn.
pub(in crate::monitor) async fn replicate(others: &OtherNodes, log: &EventLog) {
    let mut changes = log.events.subscribe();
    let (mut in_sync, mut sent, mut repaired) = (VecDeque::<NodeId>::new(), 0, Instant::now());
    loop {
        let own_sequence = changes.borrow_and_update().own_sequence;
        if std::mem::replace(&mut sent, own_sequence) != own_sequence {
            in_sync.clear();
        }
        if repaired.elapsed() >= REPAIR_INTERVAL {
            in_sync.pop_front();
            repaired = Instant::now();
        }
        let nodes = others.all();
        let is_member = nodes.get(nodes.own()).is_some_and(|own| own.admitted);
        let up: Vec<NodeId> =
            nodes.others().filter(|node| is_member && node.admitted && others.is_up(node)).map(NodeEntry::id).collect();
        in_sync.retain(|peer| up.contains(peer));
        let due: Vec<NodeId> = up.into_iter().filter(|peer| !in_sync.contains(peer)).collect();
        let exchanges = stream::iter(due).map(|peer| async move {
            let done = timeout(EXCHANGE_DEADLINE, exchange(others, peer, log)).await.ok()?;
            // An older release keeps no events.
            done.err().is_none_or(|status| status.code() == Code::Unimplemented).then_some(peer)
        });
        in_sync.extend(exchanges.buffer_unordered(EXCHANGES_AT_ONCE).collect::<Vec<_>>().await.into_iter().flatten());
        drop(timeout(CHECK_INTERVAL, changes.changed()).await);
    }
}

async fn exchange(others: &OtherNodes, peer: NodeId, log: &EventLog) -> Result<(), Status> {
    let channel = others.peers.channel(peer, LOOKUP.0).map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = EventSyncClient::new(channel).max_decoding_message_size(PAGE_LEN_MAX);
    let cursor = Some(log.events.borrow().cursor.clone());
    let theirs = client.exchange(EventPage { events: Vec::new(), cursor }).await?.into_inner();
    log.merge(theirs.events);
    let ours = log.after(&theirs.cursor.unwrap_or_default());
    if !ours.events.is_empty() {
        log.merge(client.exchange(ours).await?.into_inner().events);
    }
    Ok(())
}

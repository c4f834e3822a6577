//! Brings the copies of the event log into agreement.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_control::NodeEntry;
use causeway_proto::id::NodeId;
use causeway_rpc::wire::monitor::EventPage;
use causeway_rpc::wire::monitor::event_sync_client::EventSyncClient;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::{EventLog, PAGE_LEN_MAX};
use crate::admin::fanout::{LOOKUP, OtherNodes};

/// Between looks for peers that have come up, and between retries.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// One peer is compared this often, for the events of nodes that have no link to this one.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// A new node receives the whole log over a slow link within this time.
const EXCHANGE_DEADLINE: Duration = Duration::from_secs(10);
/// Also how many copies of the log a new node may receive.
const EXCHANGES_AT_ONCE: usize = 8;

/// The latest exchange with a peer.
enum Exchange {
    Running,
    /// The peer has this node's events up to `sequence`.
    Done {
        sequence: u64,
        at: Instant,
    },
    Failed {
        at: Instant,
    },
}

/// Exchanges events with every peer when this node has recorded one, with each peer that comes up, and with the others in turn.
/// A peer that hangs delays no other.
pub(in crate::admin::monitor) async fn replicate(others: &OtherNodes, log: &EventLog) {
    let (mut changes, mut running) = (log.events.subscribe(), FuturesUnordered::new());
    let (mut latest, mut repaired) = (BTreeMap::<NodeId, Exchange>::new(), Instant::now());
    loop {
        let (sequence, nodes) = (changes.borrow_and_update().own_sequence, others.all());
        let is_member = nodes.get(nodes.own()).is_some_and(|own| own.admitted);
        let is_up = |node: &NodeEntry| is_member && node.admitted && others.is_up(node);
        latest.retain(|peer, exchange| match exchange {
            Exchange::Running => true,
            Exchange::Done { sequence: sent, .. } => *sent == sequence && nodes.get(*peer).is_some_and(is_up),
            Exchange::Failed { at } => at.elapsed() < CHECK_INTERVAL,
        });
        if repaired.elapsed() >= REPAIR_INTERVAL {
            let done = |(peer, exchange): (&NodeId, &Exchange)| match exchange {
                Exchange::Done { at, .. } => Some((*at, *peer)),
                Exchange::Running | Exchange::Failed { .. } => None,
            };
            if let Some((_, oldest)) = latest.iter().filter_map(done).min() {
                latest.remove(&oldest);
            }
            repaired = Instant::now();
        }
        let due = nodes.others().filter(|node| !latest.contains_key(&node.id()) && is_up(node)).map(NodeEntry::id);
        for peer in due.take(EXCHANGES_AT_ONCE - running.len()).collect::<Vec<_>>() {
            latest.insert(peer, Exchange::Running);
            running.push(async move {
                let outcome = timeout(EXCHANGE_DEADLINE, exchange(others, peer, log)).await;
                // An older release keeps no events.
                let is_done = outcome.is_ok_and(|done| done.err().is_none_or(|status| status.code() == Code::Unimplemented));
                let at = Instant::now();
                (peer, if is_done { Exchange::Done { sequence, at } } else { Exchange::Failed { at } })
            });
        }
        tokio::select! {
            Some((peer, exchange)) = running.next() => drop(latest.insert(peer, exchange)),
            _ = timeout(CHECK_INTERVAL, changes.changed()) => {}
        }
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

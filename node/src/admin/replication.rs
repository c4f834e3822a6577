//! Schedules the peer-to-peer exchanges that replicate state outside Raft. Every node keeps a full copy of such state.

use std::collections::BTreeMap;
use std::time::Duration;

use causeway_control::{NodeEntry, PeerChannel};
use causeway_proto::id::NodeId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use crate::admin::fanout::{LOOKUP, OtherNodes};

/// The interval between checks for peers that have come up, and between retries.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between repair exchanges, each with the next peer in turn. They pick up the changes of nodes that have no mesh
/// link to this one.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of one exchange. It is long enough for a new node to receive the whole state over a slow connection.
const EXCHANGE_DEADLINE: Duration = Duration::from_secs(10);
/// The most concurrent exchanges, and so the most copies of the state that a new node may receive.
const EXCHANGES_AT_ONCE: usize = 8;

/// The latest exchange with a peer.
enum Exchange {
    Running,
    /// The peer has this node's changes up to `sequence`.
    Done {
        sequence: u64,
        at: Instant,
    },
    Failed {
        at: Instant,
    },
}

/// Calls `exchange` for every peer when `own_sequence` has changed, for each peer that comes up, and periodically for one peer at
/// a time. A peer that hangs does not delay the others.
pub(super) async fn run<T, F>(
    others: &OtherNodes,
    mut changes: watch::Receiver<T>,
    own_sequence: fn(&T) -> u64,
    exchange: impl Fn(NodeId, PeerChannel) -> F,
) where
    F: Future<Output = Result<(), Status>>,
{
    let mut running = FuturesUnordered::new();
    let (mut latest, mut repaired) = (BTreeMap::<NodeId, Exchange>::new(), Instant::now());
    loop {
        let sequence = own_sequence(&changes.borrow_and_update());
        let nodes = others.all();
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
            let call = others.peers.channel(peer, LOOKUP.0).map(|channel| exchange(peer, channel));
            running.push(async move {
                let call = async { call.map_err(|error| Status::unavailable(error.to_string()))?.await };
                let outcome = timeout(EXCHANGE_DEADLINE, call).await;
                // Release 0.5.0 lacks `TrafficSync` and keeps no copy, so `Unimplemented` counts as success.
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

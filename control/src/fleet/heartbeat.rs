//! Heartbeats to the Raft leader. Every node sends one every 2 s, and the leader fences nodes whose heartbeats stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::id::{Epoch, NodeId};
use causeway_rpc::v1;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{CALL_TIMEOUT, Fleet, within};
use crate::fleet::error::Fatal;
use crate::presence::fence::{FenceMonitor, HEARTBEAT_INTERVAL, Member};
use crate::raft::state_machine::FleetView;
use crate::raft::types::Command;

/// Interval between the leader's checks for missing heartbeats.
const FENCE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Collects the heartbeats from which [`drive_fences`] decides which nodes to fence.
#[derive(Debug, Default)]
pub(super) struct Fences(Mutex<FenceMonitor>);

impl Fences {
    /// Records that the process of `node` with this `epoch` was alive at `time`.
    pub(super) fn heartbeat(&self, node: NodeId, epoch: Epoch, time: Instant) {
        self.0.lock().heartbeat(node, epoch, time);
    }
}

/// Sends a heartbeat to the leader every [`HEARTBEAT_INTERVAL`], and immediately when the leader changes.
pub(crate) async fn send_heartbeats(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let work = async {
        loop {
            let leader = fleet.consensus.leader();
            let taken = match leader {
                Some(leader) if leader != fleet.own.id() => fleet.heartbeat_leader(leader).await,
                _ => false,
            };
            // No other node answered as leader, so this node is the leader or is cut off from it. Ask the voters, which would
            // report a clone that has replaced this node.
            if !taken {
                fleet.heartbeat_voters().await;
            }
            // Both futures are cancel safe: the next round looks up the leader again.
            tokio::select! {
                () = fleet.ticker.tick(HEARTBEAT_INTERVAL) => {}
                _ = fleet.consensus.leader_other_than(leader) => {}
            }
        }
    };
    cancel.run_until_cancelled(work).await;
}

impl Fleet {
    /// Sends one heartbeat.
    async fn send_heartbeat(&self, to: NodeId) -> Option<v1::FleetHeartbeatReply> {
        let heartbeat = v1::FleetHeartbeat {
            node_id: self.own.id().0,
            epoch: self.own.epoch.0,
            boot_id: self.own.boot_id.0.to_vec().into(),
            clock_us: self.now_us(),
            all_spaces_wanted: self.owner_log.wants_all_spaces(),
        };
        let answer = match self.client(to) {
            Ok(mut client) => within(CALL_TIMEOUT, client.heartbeat(heartbeat)).await,
            Err(status) => Err(status),
        };
        answer.inspect_err(|status| tracing::debug!(%to, reason = status.message(), "a heartbeat failed")).ok()
    }

    /// Sends one heartbeat. Returns whether `leader` answered as the leader.
    async fn heartbeat_leader(&self, leader: NodeId) -> bool {
        let Some(reply) = self.send_heartbeat(leader).await.filter(|reply| reply.is_leader) else { return false };
        self.incarnations.stop_if_superseded(leader, reply.caller_seen.as_ref(), false);
        true
    }

    async fn heartbeat_voters(&self) {
        let group = self.consensus.group();
        let others = group.voters.iter().filter(|voter| **voter != self.own.id());
        let beats = others.map(async |voter| Some((*voter, self.send_heartbeat(*voter).await?)));
        let replies: Vec<_> = futures::future::join_all(beats).await.into_iter().flatten().collect();
        for (voter, reply) in replies.iter().filter(|(_, reply)| reply.is_leader) {
            self.incarnations.stop_if_superseded(*voter, reply.caller_seen.as_ref(), true);
        }
        // If two clones of the leader both believe that they lead, no other node answers as leader. Most voters still
        // know the newer clone.
        let superseding = replies
            .iter()
            .filter_map(|(voter, reply)| Some((*voter, self.incarnations.superseding(reply.caller_seen.as_ref())?)));
        let seen: BTreeMap<NodeId, Epoch> = superseding.collect();
        if group.tally(|voter| seen.contains_key(&voter)).is_majority()
            && let Some(theirs) = seen.into_values().max()
        {
            self.fatal.raise(Fatal::OwnEpochSuperseded { ours: self.own.epoch, theirs });
        }
    }

    /// The nodes whose heartbeats the leader monitors: all admitted nodes, with their state from the presence table.
    fn watched(&self, view: &FleetView) -> Vec<Member> {
        let member = |node: &NodeId| {
            let applied = view.owners.get(node).copied();
            let mut member = applied.unwrap_or(Member { node: *node, epoch: Epoch(0), fenced: false, dropped: false });
            let seen = self.incarnations.epoch_of(*node);
            if seen > member.epoch && !member.fenced {
                member.epoch = seen;
            }
            member
        };
        view.fleet.nodes.keys().map(member).collect()
    }
}

/// While this node is the leader, proposes to fence nodes whose heartbeats have stopped, to lift fences, and to delete the claims
/// of nodes that stay fenced.
pub(crate) async fn drive_fences(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let mut changes = fleet.consensus.machine().subscribe();
    let mut leading = false;
    let mut watched = BTreeSet::new();
    let mut fenced = BTreeSet::new();
    while cancel.run_until_cancelled(fleet.ticker.tick(FENCE_CHECK_INTERVAL)).await.is_some() {
        let now = tokio::time::Instant::now().into_std();
        let leads = fleet.consensus.is_leader();
        let view = Arc::clone(&changes.borrow_and_update());
        {
            let mut fences = fleet.fences.0.lock();
            match (leading, leads) {
                (false, true) => fences.became_leader(fleet.watched(&view), now),
                (true, false) => fences.lost_leadership(),
                (true, true) => fleet.watched(&view).into_iter().for_each(|member| fences.applied(member, now)),
                (false, false) => {}
            }
            let present: BTreeSet<NodeId> = view.fleet.nodes.keys().copied().collect();
            watched.difference(&present).for_each(|gone| fences.forget(*gone));
            watched = present;
            fences.heartbeat(fleet.own.id(), fleet.own.epoch, now);
        }
        if leading && leads {
            for node in view.fenced.symmetric_difference(&fenced).filter(|node| watched.contains(node)) {
                let change = if view.fenced.contains(node) { "fenced" } else { "lifted the fence of" };
                tracing::info!("{change} {}", fleet.name_of(*node));
            }
        }
        fenced.clone_from(&view.fenced);
        leading = leads;
        if !leads {
            continue;
        }
        let commands = fleet.fences.0.lock().handle_timeout(now);
        for command in commands {
            if let Err(error) = fleet.consensus.propose(Command::presence(&command)).await {
                tracing::debug!(?command, %error, "a fence was not committed; retrying");
            }
        }
    }
}

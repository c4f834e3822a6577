//! Fetches the claims of a node that this one cannot dial. Requests follow the route that packets to that node take, and do not
//! involve the leader.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_rpc::wire::peer::{PullClaimsRequest, PulledClaims};
use tonic::Status;

use super::proposer::{Next, next_command};
use super::{Fleet, peer_client, within};
use crate::base::peers::{ChannelUse, MESSAGE_SIZE_MAX, transfer_time};
use crate::presence::Command;

/// The owner answers within this time even if nothing has changed, so that a dead route can be distinguished from an
/// idle log.
const LONG_POLL: Duration = Duration::from_secs(1);
/// Interval between checks of the route, and the delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Pause after a successful pull, which limits the rate of pulls per owner.
const BATCH_WAIT: Duration = Duration::from_millis(10);
/// Maximum number of intermediate nodes between the requester and the owner.
const HOPS_MAX: u32 = causeway_proto::packet::PATH_LEN_MAX as u32 - 2;

/// Feeds the view with the claims of `owner` whenever there is a route to it, but no watch stream.
pub(super) async fn keep_pulling(fleet: &Fleet, owner: NodeId) {
    let mut live = fleet.view.live_nodes();
    loop {
        if live.wait_for(|live| !live.contains(&owner)).await.is_err() {
            return;
        }
        let cursor = fleet.view.cursor(owner);
        let (epoch, boot_id, next_seq) = (cursor.epoch.0, cursor.boot_id.0.to_vec().into(), cursor.next_seq);
        let pulled = forward(fleet, PullClaimsRequest { owner: owner.0, epoch, boot_id, next_seq, hops_left: HOPS_MAX }).await;
        let taken = pulled.map_err(|status| status.message().to_owned()).and_then(|pulled| ingest(fleet, owner, &pulled));
        if let Err(reason) = &taken {
            tracing::trace!(%owner, reason, "failed to fetch claims through another node");
        }
        tokio::time::sleep(if taken.is_ok() { BATCH_WAIT } else { RETRY_INTERVAL }).await;
    }
}

fn ingest(fleet: &Fleet, owner: NodeId, pulled: &PulledClaims) -> Result<(), String> {
    let command = Command::decode(&pulled.command).map_err(|error| error.to_string())?;
    match &command {
        Command::Apply { node, ops, .. } | Command::Reset { node, ops, .. }
            if *node == owner && !fleet.view.clock().is_implausible(ops, fleet.now_us()) =>
        {
            fleet.view.ingest_relayed(&command).map_err(|error| error.to_string())
        }
        _ => Err("not a valid part of that node's log".to_owned()),
    }
}

/// Answers from this node's own log, or asks the next node on the route.
pub(super) async fn answer(fleet: &Fleet, request: PullClaimsRequest) -> Result<PulledClaims, Status> {
    if request.owner != fleet.own.id().0 {
        let hops_left = request.hops_left.min(HOPS_MAX).checked_sub(1).ok_or_else(|| Status::unavailable("hop limit reached"))?;
        return forward(fleet, PullClaimsRequest { hops_left, ..request }).await;
    }
    let resumes = request.epoch == fleet.own.epoch.0 && request.boot_id == fleet.own.boot_id.0.as_slice() && request.next_seq > 0;
    if resumes {
        let mut last_seq = fleet.owner_log.subscribe();
        drop(tokio::time::timeout(LONG_POLL, last_seq.wait_for(|last| *last >= request.next_seq)).await);
    }
    let (command, _) = next_command(fleet, if resumes { Next::From(request.next_seq) } else { Next::Reset(0) });
    Ok(PulledClaims { command: command.encode() })
}

async fn forward(fleet: &Fleet, request: PullClaimsRequest) -> Result<PulledClaims, Status> {
    let owner = NodeId(request.owner);
    let next_hops = || if fleet.view.hears(owner) { vec![owner] } else { fleet.view.transits(owner) };
    // Choose the next hop at random, so that a retry does not depend on one neighbour.
    let hop = rand::seq::IndexedRandom::choose(next_hops().as_slice(), &mut rand::rng()).copied();
    let hop = hop.ok_or_else(|| Status::unavailable("no route to that node"))?;
    let channel = fleet.peers.channel(hop, ChannelUse::Watch).map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = peer_client(channel);
    let route_lost = async {
        while next_hops().contains(&hop) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::select! {
        pulled = within(LONG_POLL + transfer_time(MESSAGE_SIZE_MAX), client.pull_claims(request)) => pulled,
        () = route_lost => Err(Status::unavailable("the route to that node has changed")),
    }
}

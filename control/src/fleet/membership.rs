//! While this node is the leader, keeps the Raft membership in line with the fleet, one change at a time. Admitted nodes become
//! learners, evicted nodes are removed, and [`votes`](super::votes) chooses the voters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::{NodeId, RegionId};
use causeway_rpc::v1;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use super::change::interrupted;
use super::conflicts::other_region;
use super::votes::{Member, Steadiness, next_voters};
use super::{Fleet, now};
use crate::base::identity::PeerIdentity;
use crate::fleet::error::AdminError;
use crate::fleet::verdict::{Liveness, Log, Reach};
use crate::raft::{Group, NotDone};

/// Interval between comparisons of the Raft membership with the admitted nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long the nodes that an operator names as voters have to catch up with the log.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(4);
/// The time within which all nodes notice and report that a node has become unreachable.
const SILENCE_AGREED: Duration = Duration::from_secs(5);

const NEEDS_TOKEN: &str = "joining is closed, so it needs a token: create one with `causeway token join` on a voter, and run \
                           `causeway node rejoin --accept-loss --token -` on this node";

/// The leader's state for changing Raft's members.
#[derive(Debug)]
pub(super) struct Membership {
    /// Held while the voters change, so that an operator's change and the leader's own do not interleave.
    changing_voters: tokio::sync::Mutex<()>,
    /// Which members may become voters.
    steadiness: Mutex<Steadiness>,
}

impl Membership {
    pub(super) fn new(settle_time: Duration) -> Self {
        Self { changing_voters: tokio::sync::Mutex::default(), steadiness: Mutex::new(Steadiness::new(settle_time)) }
    }
}

/// Keeps Raft's members in step with the admitted nodes, one change at a time.
pub(crate) async fn keep_members(fleet: Arc<Fleet>, cancel: CancellationToken) {
    while cancel.run_until_cancelled(fleet.ticker.tick(CHECK_INTERVAL)).await.is_some() {
        if fleet.consensus.is_leader() {
            fleet.reconcile_members().await;
        } else {
            fleet.membership.steadiness.lock().forget();
        }
    }
}

impl Fleet {
    /// Makes the most urgent change of Raft's members, if there is one.
    async fn reconcile_members(&self) {
        let members = self.observe_members();
        // If the lock is taken, an operator's change of voters is in progress.
        let Ok(_alone) = self.membership.changing_voters.try_lock() else { return };
        let group = self.consensus.group();
        if let Some(voters) = group.unfinished_voters().cloned().or_else(|| next_voters(&members, self.own.id())) {
            report(&voters, "change the voters", self.consensus.change_voters(&voters).await);
        } else if let Some(gone) = members.iter().find(|member| member.evicted && !member.votes) {
            report(&gone.id, "remove", self.consensus.remove_learner(gone.id).await);
        } else if let Some(new) = members.iter().find(|member| !member.evicted && !group.members.contains(&member.id)) {
            report(&new.id, "add as learner", self.consensus.add_learner(new.id).await);
        }
    }

    /// The admitted nodes, and the evicted ones that are still in Raft's group.
    pub(super) fn observe_members(&self) -> Vec<Member> {
        let (group, status, now) = (self.consensus.group(), self.consensus.status(), now());
        let view = Arc::clone(&self.consensus.machine().subscribe().borrow());
        let alive = |id: NodeId| self.liveness(id).is_available() && !view.fenced.contains(&id);
        let followed: Vec<(NodeId, bool, u64)> = status
            .members
            .iter()
            .map(|member| (NodeId(member.node_id), alive(NodeId(member.node_id)), member.matched_index))
            .collect();
        let leases = self.leases();
        let is_lost = |id: &NodeId| {
            let Liveness { reach, log } = self.liveness(*id);
            (reach == Reach::Down && view.fenced.contains(id)) || reach == Reach::Undialable || log < Log::Empty
        };
        let lost = group.members.iter().copied().filter(is_lost).collect();
        let mut steadiness = self.membership.steadiness.lock();
        steadiness.look(status.committed_index, &followed, &lost, now);
        let member = |(id, record, evicted): (&NodeId, &v1::NodeRecord, bool)| Member {
            id: *id,
            name: record.name.clone(),
            region: RegionId(record.region.as_ref().map_or(0, |region| region.id)),
            votes: group.voters.contains(id),
            may_vote: record.voter_eligible,
            evicted,
            leased: leases.contains_key(id),
            leaves: leases.get(id).is_some_and(|lease| lease.reason().is_permanent()),
            alive: !evicted && alive(*id),
            lost: lost.contains(id),
            gone: steadiness.is_gone(*id, now),
            steady: steadiness.is_steady(*id, now),
            settled: steadiness.is_settled(*id, now),
        };
        let evicted = view.fleet.evicted.iter().filter(|(id, _)| group.members.contains(id));
        let known = view.fleet.nodes.iter().map(|(id, record)| (id, record, false));
        known.chain(evicted.map(|(id, record)| (id, record, true))).map(member).collect()
    }

    /// Replaces the voters at an operator's request. Must be called on the leader.
    ///
    /// # Errors
    /// [`AdminError`], naming the node that cannot vote and why.
    pub(super) async fn set_voters(&self, wanted: &BTreeSet<NodeId>) -> Result<(), AdminError> {
        let deadline = Instant::now() + FOLLOW_TIMEOUT;
        loop {
            let alone = self.membership.changing_voters.lock().await;
            // This lock prevents an eviction between the check and the change.
            let evicting = self.changes.lock().await;
            let Some(why) = self.cannot_vote(wanted, &self.observe_members())? else {
                return match self.consensus.change_voters(wanted).await {
                    Ok(()) => Ok(()),
                    Err(NotDone::TimedOut) => Err(self.not_in_time()),
                    // Leadership was lost midway. The joint configuration may already be committed, in which case the next leader
                    // completes the change.
                    Err(NotDone::Forward(_)) => Err(interrupted()),
                    Err(NotDone::NotYet(why)) => Err(AdminError::NotApplied(why)),
                    Err(error) => Err(AdminError::Unavailable(error.to_string())),
                };
            };
            // A new node catches up only after `reconcile_members` has added it as a learner, so wait without the locks.
            drop((evicting, alone));
            if Instant::now() >= deadline {
                return Err(AdminError::NotApplied(why));
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Names a requested voter that has not caught up yet. `None` if all of them can vote now.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if a node is unsuitable for a reason that waiting does not fix.
    fn cannot_vote(&self, wanted: &BTreeSet<NodeId>, members: &[Member]) -> Result<Option<String>, AdminError> {
        let mut behind = None;
        for id in wanted {
            let name = self.name_of(*id);
            let member = members.iter().find(|member| member.id == *id && !member.evicted);
            let member = member.ok_or_else(|| AdminError::Refused(format!("{name} is not in the fleet")))?;
            if !member.may_vote {
                return Err(AdminError::Refused(format!("{name}: its configuration says `raft.voter_eligible = false`")));
            }
            if !member.alive {
                return Err(AdminError::Refused(format!("{name} is unavailable: start or repair it, or choose another node")));
            }
            if !member.votes && !member.steady {
                behind = Some(format!("{name} is in maintenance, or has only just caught up: try again"));
            }
        }
        Ok(behind)
    }

    /// Whether the fleet is closed to `node`: it was never a member, and no join token was used for it.
    pub(crate) fn lacks_token(&self, node: NodeId) -> bool {
        let state = self.records.state();
        let is_known = state.nodes.contains_key(&node) || state.evicted.contains_key(&node);
        state.join_closed && !is_known && !self.records.is_approved(node)
    }

    /// Refuses to reveal presence to a caller that has only the mesh key of a closed fleet.
    pub(crate) fn check_presence_reader<T>(&self, request: &Request<T>) -> Result<(), Status> {
        match request.extensions().get::<PeerIdentity>() {
            Some(peer) if self.lacks_token(peer.node_id) => Err(Status::permission_denied(NEEDS_TOKEN)),
            _ => Ok(()),
        }
    }

    /// Why the leader refuses to admit a new node. These checks do not apply to existing members.
    pub(super) fn admission_refusal(&self, record: &v1::NodeRecord) -> Option<String> {
        let view = Arc::clone(&self.consensus.machine().subscribe().borrow());
        let nodes = &view.fleet.nodes;
        if !self.consensus.is_leader() || nodes.contains_key(&NodeId(record.node_id)) {
            return None;
        }
        if self.lacks_token(NodeId(record.node_id)) {
            return Some(NEEDS_TOKEN.to_owned());
        }
        // The regions of fenced nodes do not count as conflicts.
        other_region(record, nodes.iter().filter(|(id, _)| !view.fenced.contains(id)).map(|(_, known)| known))
    }

    /// Describes the evidence that `node` is running, or returns `None` if it is down.
    ///
    /// Indirect evidence must last for `SILENCE_AGREED`, because peers may list a node for some seconds after it has died.
    pub(crate) async fn sign_of_life(&self, node: NodeId) -> Option<String> {
        let deadline = Instant::now() + SILENCE_AGREED;
        loop {
            match (self.reach(node), self.view.transits(node).first()) {
                (Reach::Direct, _) => return Some("is running".to_owned()),
                (Reach::Down, _) => return None,
                _ if Instant::now() < deadline => tokio::time::sleep(CHECK_INTERVAL).await,
                (_, Some(transit)) => {
                    return Some(format!("is running (reachable through {}, but not directly)", self.name_of(*transit)));
                }
                (_, None) => return Some("is running (its reports arrive, but no node can connect to it)".to_owned()),
            }
        }
    }
}

/// Explains, with numbers, why the voters have no quorum without `node`. `None` if enough of the others are reachable.
///
/// The vote of `node` counts until it is removed, and removing it needs a majority of the current voters.
pub(crate) fn majority_without(group: &Group, node: NodeId, is_heard: impl Fn(NodeId) -> bool) -> Option<String> {
    if !group.voters.contains(&node) {
        return None;
    }
    let tally = group.tally(|voter| voter != node && is_heard(voter));
    let (heard, all, needed) = (tally.able.len(), tally.total(), tally.needed());
    match all {
        _ if tally.is_majority() => None,
        1 => Some("it is the only voter".to_owned()),
        _ => Some(format!(
            "{needed} of the {all} voters are needed, and of the others {heard} {} available",
            if heard == 1 { "is" } else { "are" }
        )),
    }
}

fn report(node: &impl std::fmt::Debug, what: &str, done: Result<(), NotDone>) {
    match done {
        Ok(()) => tracing::info!(?node, what, "changed the Raft membership"),
        Err(error) => tracing::debug!(?node, what, %error, "failed to change the Raft membership; retrying"),
    }
}

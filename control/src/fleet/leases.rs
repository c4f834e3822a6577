//! Maintenance leases: at most one node of a region, and one voter, may be out of service at a time. A node with a fault of its
//! own counts too.
//!
//! The leader grants a lease and stores it in Raft. In a fleet below [`Feature::Leases`] that would raise the feature level and prevent a
//! rollback, so there a node checks the rule itself and reports the lease in its heartbeats. Two nodes may then get one at the same moment.
//!
//! A node that serves until a rollout restarts it also reports its lease, which keeps the leader from ending it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_proto::text::one_line;
use causeway_rpc::reason::Reason;
use causeway_rpc::v1;
use causeway_rpc::v1::change_request::Change;
use causeway_rpc::v1::raft_command::Command as Kind;
use tokio_util::sync::CancellationToken;

use super::change::Proposed;
use super::votes::{Member, Since, is_namesake};
use super::{Fleet, now};
use crate::base::level::Feature;
use crate::fleet::error::AdminError;
use crate::fleet::verdict::Reach;

/// Interval between checks of the current leases.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A lease ends once its holder has accepted clients for this long. A node that was just granted a lease starts
/// refusing clients sooner than that.
const SERVING_TIME: Duration = Duration::from_secs(5);
/// A lease ends once its holder has been unreachable for this long, so that it no longer blocks other nodes.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(600);

type Leases = BTreeMap<NodeId, v1::Lease>;

/// Why `node` may not go out of service now. `None` if it may, or already holds a lease.
fn lease_refusal(node: NodeId, members: &[Member], leases: &Leases) -> Option<String> {
    let Some(own) = members.iter().find(|member| member.id == node && !member.evicted) else {
        return Some(format!("node {node} is not in the fleet"));
    };
    if own.leased {
        return None;
    }
    let others = || members.iter().filter(|other| other.id != node && !other.evicted && (other.leased || !other.alive));
    // A node that is gone permanently no longer blocks its region. A voter that is gone still blocks other voters, because
    // losing one more could lose quorum.
    let neighbour = others().find(|other| other.region == own.region && (other.leased || !other.gone));
    let voter = others().find(|other| other.votes && own.votes);
    let (other, rule) = match (neighbour, voter) {
        (Some(other), _) => (other, "at most one node of a region"),
        (None, Some(other)) => (other, "at most one voter"),
        (None, None) => return None,
    };
    let (name, id) = (&other.name, other.id);
    Some(match leases.get(&id) {
        Some(lease) => {
            format!(
                "{rule} may be out of service, and `{name}` is in maintenance ({}): wait until it is back",
                one_line(&lease.why)
            )
        }
        None => format!(
            "{rule} may be out of service, and `{name}` is unavailable: repair or start it, or evict it (`causeway node evict {id}`)"
        ),
    })
}

/// Finds two running members whose direct mesh link is broken, and which only `node` connects.
///
/// Raft traffic is not forwarded through other nodes, so between voters only another voter can replace `node`.
fn bridged_by<'a>(node: &Member, running: &[&'a Member], are_linked: impl Fn(NodeId, NodeId) -> bool) -> Option<[&'a Member; 2]> {
    let others = || running.iter().copied().filter(|other| other.id != node.id);
    let pairs = others().flat_map(|one| others().filter(|other| one.id < other.id).map(move |other| [one, other]));
    pairs.filter(|[one, other]| !are_linked(one.id, other.id)).find(|ends| {
        let connects = |via: &Member| ends.iter().all(|end| are_linked(via.id, end.id));
        let needs_vote = node.votes && ends.iter().all(|end| end.votes);
        connects(node) && !others().any(|via| connects(via) && (via.votes || !needs_vote))
    })
}

/// How long each lease holder has been serving or unreachable, as seen by the current leader.
#[derive(Debug, Default)]
struct Holders {
    serving: Since,
    silent: Since,
}

impl Holders {
    /// Returns the holders whose lease is over. `alive` lists the reachable nodes, and `aside` those that accept no clients.
    fn over(&mut self, leases: &Leases, alive: &BTreeSet<NodeId>, aside: &BTreeSet<NodeId>, now: Instant) -> Vec<NodeId> {
        let (here, silent): (BTreeSet<NodeId>, _) = leases.keys().partition(|holder| alive.contains(holder));
        self.serving.keep(&(&here - aside), now);
        self.silent.keep(&silent, now);
        let is_over =
            |holder: &&NodeId| self.serving.lasts(**holder, SERVING_TIME, now) || self.silent.lasts(**holder, SILENCE_MAX, now);
        leases.keys().filter(is_over).copied().collect()
    }
}

/// The nodes that have left permanently and can be evicted. A node that is being replaced qualifies once its successor (the new
/// node with the same name) serves, or is overdue. `aside` lists the nodes that accept no clients.
fn left(leases: &Leases, members: &[Member], aside: &BTreeSet<NodeId>, is_late: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let has_successor = |old: &Member| {
        let serves = |new: &Member| new.steady && !new.evicted && !aside.contains(&new.id);
        // Wait until a voter's vote has moved to its successor, which happens automatically.
        !old.votes && members.iter().any(|new| new.id != old.id && is_namesake(new, old) && serves(new))
    };
    let has_left = |old: &&Member| match leases.get(&old.id).map(v1::Lease::reason) {
        Some(Reason::Leave) => true,
        Some(Reason::Replace) => has_successor(old) || is_late(old.id),
        _ => false,
    };
    members.iter().filter(|old| !old.alive && !old.evicted).filter(has_left).map(|old| old.id).collect()
}

/// Ends the lease that this node reports once it is over. On the leader, also ends stored leases and evicts nodes that have left or were replaced.
pub(crate) async fn keep_leases(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let states = fleet.consensus.machine().subscribe();
    let (mut holders, mut own_holder) = (Holders::default(), Holders::default());
    let own = fleet.own.id();
    while cancel.run_until_cancelled(fleet.ticker.tick(CHECK_INTERVAL)).await.is_some() {
        let mut aside = fleet.usability.aside();
        if fleet.usability.is_lease_held() {
            aside.insert(own);
        }
        let reported = fleet.usability.of(own).lease.iter().map(|lease| (own, lease.clone())).collect();
        if !own_holder.over(&reported, &BTreeSet::from([own]), &aside, now()).is_empty() {
            fleet.usability.set_lease(None);
        }
        if !fleet.consensus.is_leader() {
            holders = Holders::default();
            continue;
        }
        let view = Arc::clone(&states.borrow());
        let leases = &fleet.leases();
        let refusing: BTreeSet<NodeId> =
            leases.keys().copied().filter(|holder| !fleet.service_report(*holder).faults.is_empty()).collect();
        // A node that serves clients again counts as back even if its mesh link is broken. Otherwise its lease would hide that
        // fault.
        let is_back = |holder: NodeId| fleet.still_reports(holder) && !refusing.contains(&holder);
        let is_alive =
            |holder: &NodeId| (fleet.reach(*holder) == Reach::Direct || is_back(*holder)) && !view.fenced.contains(holder);
        let alive = leases.keys().copied().filter(is_alive).collect();
        let is_needed = |holder: &NodeId| refusing.contains(holder) || fleet.usability.of(*holder).lease.is_some();
        let needed = leases.keys().copied().filter(is_needed).collect();
        for holder in
            holders.over(leases, &alive, &needed, now()).into_iter().filter(|holder| view.fleet.leases.contains_key(holder))
        {
            match fleet.propose(Kind::EndLease(v1::EndLease { node_id: holder.0 })).await {
                Ok(_) => tracing::info!(%holder, "maintenance lease ended"),
                Err(error) => tracing::debug!(%error, "failed to commit the end of a lease; retrying"),
            }
        }
        fleet.evict_replaced().await;
        if leases.values().any(|lease| lease.reason().is_permanent()) {
            let is_late = |node| holders.silent.lasts(node, v1::Lease::SUCCESSOR_MAX, now());
            for node in left(leases, &fleet.observe_members(), &aside, is_late) {
                let evict = Kind::EvictNode(v1::EvictNode { node_id: node.0, given_up: false });
                match fleet.commit(&|| fleet.majority_without(node), evict).await {
                    Ok(Proposed::Done) => tracing::info!(%node, "removed a node that has left the fleet"),
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "failed to remove a node that has left; retrying"),
                }
            }
        }
    }
}

impl Fleet {
    /// The leases in Raft, and those that members report.
    pub(crate) fn leases(&self) -> Leases {
        let reported = self.usability.leases(SILENCE_MAX);
        self.consensus.machine().read(|state| {
            // Reported leases are unsigned, so they do not count in a fleet that requires signed changes.
            let counts =
                |lease: &v1::Lease| !state.fleet.signed_changes && state.fleet.nodes.contains_key(&NodeId(lease.node_id));
            let with_kind = |mut lease: v1::Lease| {
                lease.normalise_reason();
                (NodeId(lease.node_id), lease)
            };
            reported.into_iter().filter(counts).chain(state.fleet.leases.values().cloned()).map(with_kind).collect()
        })
    }

    pub(crate) fn own_lease(&self, reason: Reason<'_>) -> v1::Lease {
        let own = self.own.id();
        let since_us = self.usability.of(own).lease.as_ref().map_or_else(|| self.now_us(), |held| held.since_us);
        v1::Lease { node_id: own.0, since_us, ..reason.into() }
    }

    /// Takes a lease for this node, or changes the reason of the one that it holds.
    pub(crate) async fn take_lease(&self, reason: Reason<'_>, signed: Option<&v1::SignedOrder>) -> Result<(), AdminError> {
        let lease = self.own_lease(reason);
        if self.may(Feature::Leases) || self.fleet_id().is_empty() {
            self.change(Change::Lease(lease), signed).await?;
            return self.await_other_voters().await;
        }
        if let Some(refusal) = self.lease_refusal(&lease) {
            return Err(AdminError::Refused(refusal));
        }
        self.usability.set_lease(Some(lease));
        Ok(())
    }

    /// Releases this node's lease.
    ///
    /// The leader ends a lease stored in Raft by itself a few seconds later. A lease for leaving the fleet is changed to plain
    /// maintenance, so that the node is not evicted meanwhile.
    pub(crate) async fn release_lease(&self) -> Result<(), AdminError> {
        self.usability.set_lease(None);
        if self.leases().get(&self.own.id()).is_some_and(|lease| lease.reason().is_permanent()) {
            self.take_lease(Reason::Maintenance("undrained"), None).await?;
        }
        Ok(())
    }

    /// Why this lease is not granted; `None` if it is.
    pub(super) fn lease_refusal(&self, lease: &v1::Lease) -> Option<String> {
        if lease.for_raft().why.len() > Reason::LEN_MAX {
            return Some(format!("field why: at most {} bytes", Reason::LEN_MAX));
        }
        let (node, mut members) = (NodeId(lease.node_id), self.observe_members());
        let sound: BTreeSet<NodeId> = self.verdicts().filter(|(_, verdict)| !verdict.has_own_fault).map(|(id, _)| id).collect();
        // Other nodes' faults block the lease only if the requester is healthy itself. Otherwise two failing nodes would block
        // each other's repair.
        if sound.contains(&node) {
            for member in &mut members {
                // A voter whose mesh link to the leader is broken cannot vote, unless it is the leader that goes out of service.
                let keeps_vote = node == self.own.id() && self.reach(member.id) == Reach::Indirect;
                let needs_vote = member.votes && self.is_voter(node);
                let serves_despite_link = self.still_reports(member.id) && (keeps_vote || !needs_vote);
                member.alive = sound.contains(&member.id) && (member.alive || serves_despite_link);
            }
        }
        self.only_route(node, &members).or_else(|| lease_refusal(node, &members, &self.leases()))
    }

    /// The reason to refuse a lease if `node` is the only route between two other members.
    fn only_route(&self, node: NodeId, members: &[Member]) -> Option<String> {
        let runs = |member: &&Member| !member.evicted && !member.leased && self.reach(member.id) > Reach::Down;
        let running: Vec<&Member> = members.iter().filter(runs).collect();
        let own = running.iter().find(|member| member.id == node)?;
        let [one, other] = bridged_by(own, &running, |one, other| self.are_linked(one, other))?;
        Some(format!(
            "the mesh link between `{}` and `{}` is down, so they depend on `{}`: repair that link first (see `causeway status`)",
            one.name, other.name, own.name
        ))
    }
}

#[cfg(test)]
mod tests {
    use causeway_proto::id::RegionId;

    use super::*;

    fn node(id: u64, region: u64, votes: bool) -> Member {
        let (id, region, name) = (NodeId(id), RegionId(region), format!("n{id}"));
        let (may_vote, alive, steady, settled) = (true, true, true, true);
        let (evicted, leased, leaves, lost, gone) = (false, false, false, false, false);
        Member { id, name, region, votes, may_vote, evicted, leased, leaves, alive, lost, gone, steady, settled }
    }

    fn dead(member: Member) -> Member {
        Member { alive: false, lost: true, ..member }
    }

    fn leases(holders: &[u64]) -> Leases {
        let lease =
            |node_id: &u64| (NodeId(*node_id), v1::Lease { node_id: *node_id, ..Reason::Maintenance("a new disk").into() });
        holders.iter().map(lease).collect()
    }

    fn refusal(node: u64, members: &[Member], holders: &[u64]) -> String {
        let leases = leases(holders);
        let leased = |member: &Member| Member { leased: leases.contains_key(&member.id), ..member.clone() };
        let members: Vec<Member> = members.iter().map(leased).collect();
        lease_refusal(NodeId(node), &members, &leases).unwrap_or_default()
    }

    #[test]
    fn one_node_of_a_region_and_one_voter_may_be_away() {
        let fleet = [node(1, 1, true), node(2, 1, false), node(3, 2, true), node(4, 2, false), node(5, 3, true)];
        assert!(fleet.iter().all(|member| refusal(member.id.0, &fleet, &[]).is_empty()));
        assert!(refusal(2, &fleet, &[1]).contains("one node of a region") && refusal(2, &fleet, &[1]).contains("(a new disk)"));
        assert!(refusal(3, &fleet, &[1]).contains("one voter"));
        assert_eq!(refusal(4, &fleet, &[1]), "", "a relay of another region");
        assert_eq!(refusal(1, &fleet, &[1]), "", "who has it may ask again");
        assert!(refusal(9, &fleet, &[]).contains("not in the fleet"));
    }

    #[test]
    fn a_broken_link_keeps_only_the_node_that_bridges_it() {
        let fleet = [node(1, 1, true), node(2, 2, true), node(3, 3, true), node(4, 4, false)];
        let needed = |size: usize, cut: [u64; 2]| -> Vec<u64> {
            let running = Vec::from_iter(&fleet[..size]);
            let are_linked = |one: NodeId, other: NodeId| [one.0.min(other.0), one.0.max(other.0)] != cut;
            running.iter().filter(|own| bridged_by(own, &running, are_linked).is_some()).map(|own| own.id.0).collect()
        };
        assert_eq!(needed(3, [1, 2]), [3]);
        assert_eq!(needed(4, [1, 2]), [3], "a learner forwards packets, but no votes");
        assert!(needed(4, [1, 4]).is_empty() && needed(2, [1, 2]).is_empty());
    }

    #[test]
    fn who_crashed_is_away_too_and_leaves_his_region_to_the_others_once_he_is_gone() {
        let fleet = |first: Member| [first, node(2, 1, false), node(3, 2, true), node(4, 2, false), node(5, 3, true)];
        let crashed = fleet(dead(node(1, 1, true)));
        assert!(refusal(2, &crashed, &[]).ends_with("start it, or evict it (`causeway node evict 0000000000000001`)"));
        assert!(refusal(3, &crashed, &[]).contains("one voter"));
        assert_eq!(refusal(4, &crashed, &[]), "");
        let gone = fleet(Member { gone: true, ..dead(node(1, 1, true)) });
        assert_eq!(refusal(2, &gone, &[]), "");
        assert!(refusal(2, &gone, &[1]).contains("in maintenance"), "he is expected back");
        assert!(refusal(3, &gone, &[]).contains("one voter"));
        let evicted = fleet(Member { evicted: true, ..dead(node(1, 1, true)) });
        assert_eq!(refusal(2, &evicted, &[]) + &refusal(3, &evicted, &[]), "");
    }

    #[test]
    fn who_has_left_is_removed_once_his_successor_is_there_or_does_not_come() {
        let held = |reason: Reason<'_>| Leases::from([(NodeId(1), reason.into())]);
        let (leaves, successor) = (held(Reason::Replace), Member { name: "n1".to_owned(), ..node(9, 1, false) });
        let (gone, other) = (dead(node(1, 1, false)), node(2, 1, false));
        let removed =
            |leases: &Leases, members: &[Member], late: bool| !left(leases, members, &BTreeSet::new(), |_| late).is_empty();
        assert!(!removed(&leaves, &[gone.clone(), other.clone()], false), "somebody of its name may come");
        assert!(removed(&leaves, &[gone.clone(), other.clone()], true));
        assert!(removed(&leaves, &[gone.clone(), successor.clone()], false));
        assert!(!removed(&leaves, &[gone.clone(), Member { steady: false, ..successor.clone() }], false));
        assert!(!removed(&leaves, &[dead(node(1, 1, true)), successor.clone()], false), "the vote comes first");
        assert!(!removed(&leaves, &[node(1, 1, false), successor.clone()], true), "it has not ended yet");
        let without_certificate = BTreeSet::from([successor.id]);
        assert_eq!(left(&leaves, &[gone.clone(), successor.clone()], &without_certificate, |_| false), []);
        assert!(removed(&held(Reason::Leave), &[gone.clone(), other], false), "nobody follows it");
        assert!(!removed(&held(Reason::Maintenance("a new disk")), &[gone, successor], true), "it comes back");
    }

    #[test]
    fn a_lease_is_over_when_its_holder_serves_again_or_has_been_silent_for_too_long() {
        let (leases, holder) = (leases(&[1, 2]), NodeId(1));
        let (nobody, both) = (BTreeSet::new(), BTreeSet::from([holder, NodeId(2)]));
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut holders = Holders::default();
        // The lease was just granted, and lasts for as long as the node is drained.
        assert_eq!(holders.over(&leases, &both, &nobody, start), []);
        assert_eq!(holders.over(&leases, &both, &both, start + second), []);
        let later = start + 10 * SILENCE_MAX;
        assert_eq!(holders.over(&leases, &both, &both, later), []);
        // The first node exits, comes back, and serves again.
        let other = BTreeSet::from([NodeId(2)]);
        assert_eq!(holders.over(&leases, &other, &both, later), []);
        assert_eq!(holders.over(&leases, &other, &both, later + SILENCE_MAX - second), []);
        let back = later + SILENCE_MAX;
        assert_eq!(holders.over(&leases, &both, &other, back), []);
        assert_eq!(holders.over(&leases, &both, &other, back + SERVING_TIME - second), []);
        assert_eq!(holders.over(&leases, &both, &other, back + SERVING_TIME), [holder]);
        // The node becomes unreachable.
        assert_eq!(holders.over(&leases, &other, &other, back + SERVING_TIME), []);
        assert_eq!(holders.over(&leases, &other, &other, back + SERVING_TIME + SILENCE_MAX), [holder]);
    }
}

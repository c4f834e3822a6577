//! Builds the findings of `cluster status`. A problem makes the fleet unhealthy. A warning is about something that works now, but
//! would not survive a failure.

use causeway_proto::checks::{Code, Finding};
use causeway_proto::id::NodeId;
use causeway_rpc::v1;

use super::{Seen, Status};
use crate::base::discovery::NodeEntry;
use crate::fleet::verdict::Reach;
use crate::fleet::{choose_voters, conflicts};
use crate::raft::Group;

impl Status {
    /// Failures of the fleet, and those of this node that it does not report to its peers.
    pub(super) fn problems(&self, seen: &Seen) -> Vec<Finding> {
        let of_this_node = |code: Code| move |message| code.of_node(self.own(), message);
        let mut problems = Vec::new();
        if self.fleet_id().is_empty() {
            problems.extend(self.why_in_no_fleet().into_iter().map(of_this_node(Code::NoFleet)));
        }
        problems.extend(self.wrong_mesh_key().map(of_this_node(Code::MeshKeyWrong)));
        problems.extend(self.fleet.splits().into_iter().map(|why| Code::FleetSplit.of_fleet(why)));
        problems.extend(self.quorum_problem(seen));
        problems.extend(self.stale_record().map(of_this_node(Code::NodeNotSynced)));
        problems.extend(self.fleet.records.unreadable().into_iter().map(of_this_node(Code::SecretUnreadable)));
        problems
    }

    pub(super) fn why_in_no_fleet(&self) -> Vec<String> {
        if let Some(outage) = self.fleet.consensus.outage() {
            return vec![format!("this node {outage}")];
        }
        let seeds = self.fleet.seed_failures();
        let reason = self.fleet.joining.problem().unwrap_or_else(|| {
            let advice = if seeds.is_empty() {
                "run `causeway cluster init` once, or give it the seeds of an existing fleet"
            } else {
                "not all of its seeds answer"
            };
            format!("this node is in no fleet yet: {advice}")
        });
        std::iter::once(reason).chain(seeds).collect()
    }

    /// The reason to refuse clients if this node has the wrong mesh key: several members have a different key, and it reaches no
    /// member.
    #[must_use]
    pub fn wrong_mesh_key(&self) -> Option<String> {
        let (others, nodes) = (self.fleet.members_with_other_key(), self.fleet.directory.nodes());
        let [(_, error), _, ..] = &others[..] else { return None };
        nodes.others().all(|node| self.fleet.reach(node.id()) < Reach::Direct).then(|| {
            format!(
                "this node is cut off from the fleet ({error}; ours is {}). If it missed a key rotation, keep a copy of its key, put the fleet's key into `mesh_key_file` and reload. If the other servers were reinstalled, it has the only copy of the fleet's key: stop their new nodes, and run `causeway status` here again",
                self.fleet.peers.fingerprint()
            )
        })
    }

    /// Describes a record of this node that the fleet has not stored yet. Until the fleet stores this node's new ports
    /// or addresses, the DERP map sends clients to the old ones.
    fn stale_record(&self) -> Option<String> {
        let without_key = |mut record: v1::NodeRecord| {
            record.relay.iter_mut().for_each(|relay| relay.derp_public_key.clear());
            record
        };
        // Ignore the DERP server key: it changes at every start, and the DERP map does not contain it.
        let only_awaits_leader = || {
            let stored = self.fleet.consensus.machine().read(|state| state.fleet.nodes.get(&self.own()).cloned());
            let seen = self.group();
            let gets_log = seen.quorum && seen.leader.is_some_and(|leader| self.fleet.are_linked(leader, self.own()));
            !gets_log && stored.map(without_key) == Some(without_key(self.fleet.directory.own_record()))
        };
        (self.fleet.is_own_record_stored() == Some(false) && !only_awaits_leader()).then(|| {
            let cause = self.fleet.joining.problem().map(|problem| format!(": {problem}")).unwrap_or_default();
            format!("the fleet and its DERP map do not have this node's changed configuration yet{cause}")
        })
    }

    pub(super) fn warnings(&self, group: &Group) -> Vec<Finding> {
        let nodes = self.fleet.directory.nodes();
        let alive: Vec<&NodeEntry> = nodes.iter().filter(|node| self.fleet.reach(node.id()) == Reach::Direct).collect();
        let conflicts = conflicts::among(alive.iter().map(|node| &node.record));
        let mut warnings: Vec<Finding> = conflicts.into_iter().map(|conflict| Code::NodesConflict.of_fleet(conflict)).collect();
        let waiting = self.fleet.key_space_obstacle().map(|why| format!("a tunnel protocol refuses its clients: {why}"));
        warnings.extend(waiting.map(|why| Code::TunnelsWaiting.of_fleet(why)));
        let rotation =
            self.fleet.rotation.progress().map(|rotation| rotation.progress).into_iter().chain(self.fleet.unfinished_rotation());
        warnings.extend(rotation.map(|state| Code::MeshKeyRotating.of_fleet(state)));
        let name = |id: &NodeId| nodes.get(*id).map_or_else(|| id.to_string(), |node| node.record.name.clone());
        let voters: Vec<String> = group.voters.iter().map(name).collect();
        let fragile = match voters.as_slice() {
            // A pair can do no better.
            [only] if nodes.len() > 2 => {
                let better = choose_voters(alive.into_iter().filter(|node| node.admitted));
                let remedy = match better.len() {
                    0 | 1 => "add servers until three can vote".to_owned(),
                    count => format!(
                        "{count} nodes will vote automatically once they have been up to date for `raft.settle_seconds` (a minute by \
                         default). If this warning stays, run `causeway cluster voters {}`",
                        nodes.typed(better.iter())
                    ),
                };
                Some(format!(
                    "`{only}` is the only voter: if it fails, membership, settings and the DERP map are frozen; {remedy}"
                ))
            }
            several if !several.is_empty() && several.len().is_multiple_of(2) => Some(format!(
                "{} nodes vote ({}), which tolerates no more failures than {}: the next eligible node that is up to date becomes a voter",
                several.len(),
                several.join(", "),
                several.len() - 1
            )),
            _ => None,
        };
        warnings.extend(fragile.map(|why| Code::VotersFragile.of_fleet(why)));
        warnings
    }
}

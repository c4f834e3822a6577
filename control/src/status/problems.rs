//! The findings of `cluster status`. A problem makes the fleet unhealthy; a warning is about what works, but would not survive a loss.

use std::time::Duration;

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::v1;

use super::{Seen, Status};
use crate::discovery::{NodeEntry, NodeSet};
use crate::fleet::{choose_voters, conflicts};
use crate::raft::Group;
use crate::raft::history::Branch;

impl Status {
    /// Failures, and nodes that are away for maintenance.
    pub(super) fn problems(&self, seen: &Seen, summaries: &[v1::NodeSummary]) -> Vec<Finding> {
        let of_this_node = |code: Code| move |message| code.of_node(self.own(), message);
        let mut problems = Vec::new();
        if self.fleet_id().is_empty() {
            problems.extend(self.why_in_no_fleet().into_iter().map(of_this_node(Code::NoFleet)));
        }
        problems.extend(self.wrong_mesh_key().map(of_this_node(Code::MeshKeyWrong)));
        problems.extend(self.split_fleet().into_iter().chain(self.replaced_fleet()).map(|why| Code::FleetSplit.of_fleet(why)));
        problems.extend(self.quorum_problem(seen));
        problems.extend(self.stale_record().map(of_this_node(Code::NodeNotSynced)));
        let nodes = self.fleet.directory.nodes();
        for summary in summaries {
            let Some(node) = summary.node.as_ref().and_then(|record| nodes.get(NodeId(record.node_id))) else { continue };
            let connection = if summary.heard {
                self.connected_node_problem(node, summary, seen)
            } else {
                Some(self.unreachable(node, &nodes, seen))
            };
            // A lease explains that a node goes away and comes back, but no fault that it reports.
            let is_planned = |code| seen.leased.contains(&node.id()) && code != Code::ReleaseTooOld;
            let connection = connection.map(|(code, fault)| (if is_planned(code) { Code::NodeMaintenance } else { code }, fault));
            let faults = connection.into_iter().chain(self.reported_faults(node));
            problems.extend(faults.map(|(code, fault)| code.of_node(node.id(), format!("node `{}` {fault}", node.record.name))));
        }
        problems.extend(self.fleet.secrets.unreadable().into_iter().map(of_this_node(Code::SecretUnreadable)));
        problems
    }

    pub(super) fn why_in_no_fleet(&self) -> Vec<String> {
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

    /// Why this node must not take clients, if it is the one with the wrong mesh key: several members say so, and it reaches none.
    #[must_use]
    pub fn wrong_mesh_key(&self) -> Option<String> {
        let (others, nodes) = (self.fleet.members_with_other_key(), self.fleet.directory.nodes());
        let [(_, error), _, ..] = &others[..] else { return None };
        nodes.others().all(|node| !self.fleet.is_heard(node.id())).then(|| {
            format!(
                "this node is cut off from the fleet ({error}; ours is {}). If it missed a key rotation, put the fleet's key into `mesh_key_file` and reload",
                self.fleet.peers.fingerprint()
            )
        })
    }

    /// Until the fleet stores this node's new ports or addresses, the DERP map sends clients to the old ones.
    fn stale_record(&self) -> Option<String> {
        (self.fleet.is_own_record_stored() == Some(false)).then(|| {
            let cause = self.fleet.joining.problem().map(|problem| format!(": {problem}")).unwrap_or_default();
            format!("the fleet and its DERP map do not have this node's changed configuration yet{cause}")
        })
    }

    fn unreachable(&self, node: &NodeEntry, nodes: &NodeSet, seen: &Seen) -> (Code, String) {
        let (id, address) = (node.id(), &node.record.mesh_addr);
        let role = if seen.group.voters.contains(&id) { "(a voter) " } else { "" };
        let cause = self.fleet.dial_failure(id).map_or_else(
            || format!("at {address}"),
            |(error, since)| {
                format!(
                    "at {address} for {} ({error})",
                    rounded(tokio::time::Instant::now().into_std().saturating_duration_since(since))
                )
            },
        );
        let has_successor = nodes.iter().any(|other| other.record.name == node.record.name && self.fleet.is_heard(other.id()));
        let remedy = match self.fleet.view.transits(id).first() {
            _ if has_successor => {
                format!("another node has its name. If its machine was rebuilt, evict the old one (`causeway node evict {id}`)")
            }
            Some(transit) => {
                format!("packets to it go through {}. Check the network between the two", self.fleet.name_of(*transit))
            }
            None if self.fleet.is_running(id) => {
                "it is running, but its clients get no packets from here. Check its firewall and `advertise.mesh`".to_owned()
            }
            None if seen.leased.contains(&id) => "it is in maintenance".to_owned(),
            None if !node.admitted => "it is not in the fleet yet".to_owned(),
            None => format!("start it, or if it is gone permanently, evict it (`causeway node evict {id}`)"),
        };
        let code = if self.fleet.is_reachable(id) { Code::LinkDown } else { Code::NodeUnreachable };
        (code, format!("{role}is unreachable {cause}: {remedy}"))
    }

    fn connected_node_problem(&self, node: &NodeEntry, summary: &v1::NodeSummary, seen: &Seen) -> Option<(Code, String)> {
        let (id, fleet) = (node.id(), &self.fleet);
        let failures = fleet.dial_failures_at_peers(id);
        let not_synced = |fault: &str| Some((Code::NodeNotSynced, fault.to_owned()));
        if let Some((_, error)) = failures.first() {
            let peers = fleet.names_of(&failures.iter().map(|(peer, _)| *peer).collect::<Vec<_>>());
            let address = &node.record.mesh_addr;
            let fault = format!("is unreachable from {peers} at {address} ({error}): check firewalls and `advertise.mesh`");
            Some((Code::LinkDown, fault))
        } else if summary.fenced {
            not_synced("is running but fenced: the leader has had no heartbeat from it")
        } else if (1..fleet.level()).contains(&summary.feature_level) {
            let fault = format!("runs a release that is too old for this fleet ({}): upgrade it", node.record.version);
            Some((Code::ReleaseTooOld, fault))
        } else if summary.role() == v1::RaftRole::None && !seen.group.voters.is_empty() {
            not_synced("is not in the fleet yet")
        } else if fleet.has_been_tried(id) {
            None
        } else {
            not_synced("has not reported its health yet")
        }
    }

    /// What a node knows to be wrong with itself.
    fn reported_faults(&self, node: &NodeEntry) -> Vec<(Code, String)> {
        let (id, fleet) = (node.id(), &self.fleet);
        if !fleet.is_running(id) {
            return Vec::new();
        }
        let mut faults = Vec::from_iter(fleet.raft_fault(id).filter(|_| node.admitted).map(|fault| (Code::RaftFault, fault)));
        if let Some(known) = fleet.report_of(id) {
            let clock_fault = &known.condition.clock_fault;
            faults.extend((!clock_fault.is_empty()).then(|| (Code::NodeClockWrong, clock_fault.clone())));
            let history = known.condition.history.as_ref().map(Branch::id);
            if node.admitted
                && id != fleet.own.id()
                && (history != Some(fleet.consensus.history().id()) || !known.progress.in_history)
            {
                faults.push((Code::NodeNotSynced, "has not caught up with the latest recovery yet".to_owned()));
            }
        }
        let usability = fleet.usability.of(id);
        let (codes, reasons): (Vec<Code>, Vec<&str>) =
            usability.faults.iter().map(|fault| (fault.code, fault.message.as_str())).unzip();
        if let Some(worst) = codes.into_iter().min_by_key(|code| code.entry().severity).filter(|_| fleet.is_heard(id)) {
            faults.push((worst, format!("takes no new clients: {}", reasons.join("; "))));
        }
        faults
    }

    pub(super) fn warnings(&self, group: &Group) -> Vec<Finding> {
        let nodes = self.fleet.directory.nodes();
        let alive: Vec<&NodeEntry> = nodes.iter().filter(|node| self.fleet.is_heard(node.id())).collect();
        let conflicts = conflicts::among(alive.iter().map(|node| &node.record));
        let mut warnings: Vec<Finding> = conflicts.into_iter().map(|conflict| Code::NodesConflict.of_fleet(conflict)).collect();
        for node in &alive {
            for Finding { code, message: warning, .. } in &self.fleet.usability.of(node.id()).warnings {
                let finding = code.of_node(node.id(), format!("node `{}`: {warning}", node.record.name));
                warnings.push(Finding { severity: Severity::Warning, ..finding });
            }
        }
        let waiting = self.fleet.doors_wait_because().map(|why| format!("a tunnel protocol refuses its clients: {why}"));
        warnings.extend(waiting.map(|why| Code::TunnelsWaiting.of_fleet(why)));
        let rotation =
            self.fleet.rotation.progress().map(|rotation| rotation.progress).into_iter().chain(self.fleet.unfinished_rotation());
        warnings.extend(rotation.map(|state| Code::MeshKeyRotating.of_fleet(state)));
        let name = |id: &NodeId| nodes.get(*id).map_or_else(|| id.to_string(), |node| node.record.name.clone());
        let voters: Vec<String> = group.voters.iter().map(name).collect();
        let fragile = match voters.as_slice() {
            [only] if nodes.len() > 1 => {
                let better = choose_voters(alive.into_iter());
                let remedy = match better.len() {
                    0 | 1 => "add nodes until three may vote (`raft.voter_eligible`)".to_owned(),
                    count => format!("let {count} nodes vote: `causeway cluster voters {}`", nodes.typed(better.iter())),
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

fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

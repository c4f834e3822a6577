//! Compares what nodes report and decide with the [facts](crate::facts). Invariant 4: truthful status.

use std::rc::Rc;
use std::time::Duration;

use causeway_control::testing::sim;
use causeway_control::{Fatal, StartError};
use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::NodeId;
use causeway_rpc::v1::{Accepting, Verdict};

use crate::clients::{BOUND, LOGIN_BOUND};
use crate::process::{Exit, Process};
use crate::world::{Checked, SETTLE_TIME, World, invariant};

/// An evicted node gets time to exit before it is reported as a split, which takes up to three rounds of introductions.
const EXIT_BOUND: Duration = Duration::from_secs(20);

/// A fault, and the codes of which a status must have one.
type Expected = (String, Vec<Code>);

impl World {
    pub(crate) fn check_status(&mut self) -> Checked {
        let voters = self.running().iter().map(|(_, process)| sim::voter_sets(&process.handles)).collect();
        if voters != self.voters.0 {
            self.voters = (voters, self.now());
        }
        if self.stable_for() < BOUND {
            return Ok(());
        }
        for (observer, process) in self.running() {
            self.check_findings(observer, &process)?;
            self.check_verdicts(observer, &process)?;
            self.check_presence(observer, &process)?;
            if self.stable_for() >= BOUND + SETTLE_TIME && self.voters.1 + BOUND <= self.now() {
                self.check_connected_majority(observer, &process)?;
            }
        }
        Ok(())
    }

    /// Every fault that the observer can know of is reported with its node and cause, and no node is blamed without a fault.
    fn check_findings(&self, observer: usize, process: &Process) -> Checked {
        let findings = process.findings();
        let of_members = process
            .replica()
            .members
            .into_iter()
            .flat_map(|id| self.faults_of(observer, id).into_iter().map(move |expected| (Some(id), expected)));
        let splits = (0..self.size()).filter_map(|other| Some((None, self.split_from(observer, other)?)));
        let expected: Vec<_> = of_members.chain(splits).collect();
        for (node, (fault, codes)) in &expected {
            let names_it = |finding: &Finding| {
                finding.node == *node && codes.contains(&finding.code) && finding.severity != Severity::Warning
            };
            invariant!(findings.iter().any(names_it), "truthful status: {fault}, but n{observer} does not report {codes:?}");
        }
        invariant!(
            expected.is_empty() || !process.status().healthy,
            "truthful status: n{observer} is healthy despite its findings"
        );
        let unfounded = findings.iter().find(|finding| !self.has_cause(observer, finding));
        invariant!(unfounded.is_none(), "truthful status: n{observer} reports without a cause: {}", unfounded.unwrap().message);
        Ok(())
    }

    /// No dead node is said to work, and a node that is cut off from all others calls none of them dead.
    fn check_verdicts(&self, observer: usize, process: &Process) -> Checked {
        let is_apart = |other: usize| {
            let hardware = self.hardware.lock();
            other == observer || !(hardware.can_dial(observer, other) || hardware.can_dial(other, observer))
        };
        let is_alone = (0..self.size()).all(is_apart);
        for summary in process.status().nodes {
            let (id, verdict, accepting) =
                (NodeId(summary.node.as_ref().unwrap().node_id), summary.verdict(), summary.accepting());
            let is_true = match self.host_of(id) {
                None => verdict < Verdict::Unverified && accepting <= Accepting::No,
                Some(machine) if is_alone && machine != observer && self.is_member_for(observer, machine) => {
                    self.operator.drained.contains(&id) || (verdict, accepting) == (Verdict::Unknown, Accepting::Unknown)
                }
                Some(_) => true,
            };
            invariant!(is_true, "truthful status: n{observer} calls {id} {verdict:?}, and accepting {accepting:?}");
        }
        Ok(())
    }

    /// A connected client is present, or its node is named as unseen.
    fn check_presence(&self, observer: usize, process: &Process) -> Checked {
        let unseen = process.unseen();
        for client in self.clients.connections.iter().flatten().filter(|client| client.since + LOGIN_BOUND <= self.now()) {
            let Some(holder) = self.holder(client).filter(|_| self.is_member_for(observer, client.machine)) else { continue };
            let is_admitted = unseen.iter().any(|node| node.node_id == holder.id().0);
            invariant!(
                is_admitted || process.handles.view.has_valid_claim(&client.key.into()),
                "truthful status: n{observer} says that a client of n{} is not connected",
                client.machine
            );
        }
        Ok(())
    }

    fn faults_of(&self, observer: usize, id: NodeId) -> Vec<Expected> {
        let planned = self.operator.drained.contains(&id).then_some(Code::NodeMaintenance);
        let absence = |fault: String, codes: &[Code]| (fault, codes.iter().copied().chain(planned).collect::<Vec<_>>());
        let Some(machine) = self.host_of(id) else { return vec![absence(format!("{id} is down"), &[Code::NodeUnreachable])] };
        if !self.hardware.lock().can_dial(observer, machine) {
            return vec![absence(format!("n{observer} cannot dial n{machine}"), &[Code::LinkDown, Code::NodeUnreachable])];
        }
        if !self.are_peers(observer, machine) {
            return Vec::new();
        }
        let is_cut_off = |other: &usize| {
            !self.hardware.lock().carries_packets(*other, machine)
                && self.are_peers(observer, *other)
                && self.is_member_for(*other, machine)
        };
        // A node that nobody can dial calls itself unreachable, as its peers do.
        let codes: &[Code] = if observer == machine { &[Code::LinkDown, Code::NodeUnreachable] } else { &[Code::LinkDown] };
        let link =
            (0..self.size()).find(is_cut_off).map(|other| absence(format!("no packet gets from n{other} to n{machine}"), codes));
        let storage =
            self.has_failed_storage(machine).then(|| (format!("n{machine} cannot store the log"), vec![Code::RaftFault]));
        let is_skewed = self.has_wrong_clock(machine) && self.peers_of(machine) > 0;
        let clock = is_skewed.then(|| (format!("the clock of n{machine} is wrong"), vec![Code::NodeClockWrong]));
        [link, storage, clock].into_iter().flatten().collect()
    }

    fn peers_of(&self, machine: usize) -> usize {
        (0..self.size()).filter(|other| *other != machine && self.are_peers(machine, *other)).count()
    }

    /// Two connected nodes are in different fleets, or one has removed the other.
    fn split_from(&self, observer: usize, other: usize) -> Option<Expected> {
        let (one, another) = (self.process(observer)?, self.process(other)?);
        let (ours, theirs) = (one.replica(), another.replica());
        // A later recovery undoes a removal, also for a node that has not received its log yet.
        let history = |node: &Process| node.replica().side.map(|side| side.history);
        let has_removed = |by: &Process, node: &Process| {
            let is_current = !sim::is_rebuilding(&by.handles) && !by.is_on_checkpoint();
            is_current && history(by) >= history(node) && by.replica().removed.contains(&node.id())
        };
        let may_exit = self.operator.has_evicted(another.id()) && self.stable_for() < EXIT_BOUND;
        let is_split = ours.side?.fleet_id != theirs.side?.fleet_id || has_removed(&one, &another) || has_removed(&another, &one);
        (is_split && !may_exit && self.can_connect(observer, other) && self.can_connect(other, observer))
            .then(|| (format!("n{other} is on another side"), vec![Code::FleetSplit]))
    }

    fn has_cause(&self, observer: usize, finding: &Finding) -> bool {
        let is_half_formed = |node: Rc<Process>| node.replica().side.is_none() && node.raft().leader == node.id().0;
        let has_sides =
            self.history.has_forked() || self.process(observer).is_some_and(is_half_formed) || !self.operator.removed.is_empty();
        let Some(machine) = finding.node.and_then(|id| self.host_of(id)).filter(|machine| self.is_member_for(observer, *machine))
        else {
            return finding.code != Code::FleetSplit || has_sides;
        };
        let is_cut_off = || {
            let is_linked = |other: usize| self.are_peers(other, machine) && self.hardware.lock().carries_packets(other, machine);
            !self.running().iter().all(|(other, _)| is_linked(*other))
        };
        match finding.code {
            Code::NodeUnreachable if observer == machine => is_cut_off(),
            Code::NodeUnreachable => !self.can_connect(observer, machine),
            Code::LinkDown => is_cut_off(),
            Code::RaftFault => {
                // Without a leader, a node cannot catch up.
                let has_stopped = |side| self.history.is_superseded(&side) || self.history.is_rewound(&side);
                !self.has_sound_storage(machine)
                    || is_cut_off()
                    || self
                        .running()
                        .iter()
                        .any(|(other, node)| self.machines[*other].reuses_epoch && node.raft().leader == node.id().0)
                    || self.history.last_replica(machine).side.is_none_or(has_stopped)
                    || self.connected_majority(observer, &self.process(observer).unwrap()).is_none()
            }
            // Of two clocks, either may be wrong.
            Code::NodeClockWrong => {
                self.has_wrong_clock(machine)
                    || (self.peers_of(machine) <= 1 && (0..self.size()).any(|other| self.has_wrong_clock(other)))
            }
            Code::NodeMaintenance => finding.node.is_some_and(|id| self.operator.drained.contains(&id)),
            _ => true,
        }
    }

    /// Sound voters that are fully connected, agree with `process` on the voters, and suffice for a quorum.
    fn connected_majority(&self, observer: usize, process: &Process) -> Option<Vec<usize>> {
        let sets = sim::voter_sets(&process.handles);
        let mut majority: Vec<usize> = Vec::new();
        for voter in (observer..self.size()).chain(0..observer).filter(|voter| self.is_member_for(observer, *voter)) {
            let node = self.process(voter)?;
            let votes = sets.iter().any(|set| set.contains(&node.id())) && sim::voter_sets(&node.handles) == sets;
            let is_connected = majority.iter().all(|other| self.are_peers(voter, *other) && self.are_peers(*other, voter));
            if votes && is_connected && self.has_sound_storage(voter) {
                majority.push(voter);
            }
        }
        // A change of voters that began after the last fault must not cost the old voters their quorum.
        let mut needed = sets.iter().take(if self.was_changing_voters { 2 } else { 1 });
        let is_able = |id: &&NodeId| self.host_of(**id).is_some_and(|voter| majority.contains(&voter));
        (!sets.is_empty() && needed.all(|set| set.iter().filter(is_able).count() * 2 > set.len())).then_some(majority)
    }

    /// A connected majority has quorum, and its map lists every node that all of its voters can reach.
    fn check_connected_majority(&self, observer: usize, process: &Process) -> Checked {
        let is_current =
            process.replica().side.is_some_and(|side| !self.history.is_superseded(&side) && !self.history.is_rewound(&side));
        let Some(majority) = self.connected_majority(observer, process).filter(|voters| is_current && voters.contains(&observer))
        else {
            return Ok(());
        };
        let with_quorum =
            majority.iter().map(|voter| (*voter, self.process(*voter).unwrap())).find(|(_, voter)| voter.status().quorum);
        invariant!(
            with_quorum.is_some(),
            "truthful status: the voters {majority:?} are a connected majority, but report no quorum"
        );
        let (voter, process) = with_quorum.unwrap();
        let map = process.handles.derp_map.borrow().clone().unwrap_or_default();
        for member in (0..self.size()).filter(|member| majority.iter().all(|voter| self.are_peers(*voter, *member))) {
            let is_listed = map.regions.values().flat_map(|region| &region.nodes).any(|node| node.name == format!("n{member}"));
            invariant!(is_listed, "truthful status: a majority can dial n{member}, but the map of n{voter} does not list it");
        }
        Ok(())
    }

    /// A node exits only on an operator's command that names it, or if it cannot be told from a clone. Only a new one needs its disk to start.
    pub(crate) fn check_exit(&self, machine: usize, exit: &Exit) -> Checked {
        let id = self.machines[machine].id;
        let justified = match exit {
            _ if machine == self.size() => true,
            Exit::AtStart(StartError::DataDir(_) | StartError::NodeKey(_)) => {
                self.hardware.lock().machines[machine].refuses_writes()
                    && !self.data_dir(machine).join("identity/node.key").exists()
            }
            Exit::Fatal(Fatal::OwnEpochSuperseded { .. }) => self.machines[machine].reuses_epoch,
            Exit::Fatal(Fatal::Rejoining) => id.is_some_and(|id| self.operator.rejoining.contains(&id)),
            exit => exit.is_eviction() && id.is_some_and(|id| self.operator.has_evicted(id)),
        };
        invariant!(justified, "availability: n{machine} exits although it is not at fault");
        Ok(())
    }
}

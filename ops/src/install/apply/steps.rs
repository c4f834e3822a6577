//! Turns the declared and the observed fleet into the ordered steps of an apply. No I/O.

use causeway_rpc::v1;

use super::desired::Desired;
use super::found::Found;
use super::host::programs::Comparison;
use super::inventory::Inventory;
use super::key_history::{self, Keys};
use super::observe::{Existing, Observed};
use super::plan::{Plan, State, Task};
use super::policy::OVERRIDE;
use super::server::Server;
use super::step::{Action, Step};
use super::{admission, membership, verify};

/// What an apply does, and what it cannot do.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    pub(crate) list: Vec<Step>,
    /// Mistakes in the declaration, each with its remedy. With one, the only step is the policy, so that nothing delays a
    /// revocation.
    pub(crate) refusals: Vec<String>,
    /// What is wrong although no step repairs it, and the steps that must wait for that. The apply fails after its steps.
    pub(crate) problems: Vec<String>,
    /// What `causeway status` reports as a failure, and the missing certificates. The apply waits for these.
    pub(crate) faults: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

impl Steps {
    pub(crate) fn new(desired: &Desired, observed: &Observed) -> Self {
        let plan = Plan::new(desired, &observed.survey, observed.key.as_ref());
        let mut steps = Self { refusals: plan.problems.clone(), ..Self::default() };
        steps.problems.extend(plan.unreached.iter().chain(&observed.failures).chain(&observed.link.problems).cloned());
        steps.refusals.extend(observed.link.refusal.clone());
        steps.refusals.extend(plan.tasks.iter().filter_map(|task| admission::undone_edit(desired, task, &observed.survey)));
        steps.warnings.extend(plan.tasks.iter().filter_map(verify::unused_acme));
        let mut builder = Builder { desired, observed, plan: &plan, steps, members: Vec::new(), voters: Vec::new() };
        builder.add_current_policy();
        builder.check_configurations();
        if let Some(keys) = plan.keys.as_ref().filter(|_| builder.steps.refusals.is_empty()) {
            builder.add_all(keys);
        }
        let mut steps = builder.steps;
        if steps.list.is_empty() && steps.problems.is_empty() && steps.refusals.is_empty() {
            let faults =
                |fleet: &v1::ClusterStatus| [fleet.problems.clone(), verify::missing_certificates(&plan, fleet)].concat();
            steps.faults = observed.survey.fleet().map(faults).unwrap_or_default();
        }
        steps
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.list.iter().map(Step::to_string).collect()
    }
}

struct Builder<'a> {
    desired: &'a Desired,
    observed: &'a Observed,
    plan: &'a Plan<'a>,
    steps: Steps,
    /// The fleet's members and voters after the steps so far.
    members: Vec<&'a str>,
    voters: Vec<String>,
}

impl<'a> Builder<'a> {
    fn staying(&self) -> Vec<(&'a Task<'a>, &'a Existing)> {
        self.plan.tasks.iter().filter_map(|task| Some((task, self.observed.nodes.get(task.name())?))).collect()
    }

    /// Whether a server that does not answer leaves the fleet without a voter that has a quorum.
    fn lacks_voter(&self) -> bool {
        self.observed.fleet.is_none() && !self.plan.unreached.is_empty() && self.plan.resuming().next().is_none()
    }

    /// Adds a step, or reports it if it must wait for a server that does not answer.
    fn add(&mut self, step: Step) {
        use Action::{
            ApplyPolicy, AwaitMap, Drain, Form, GiveUp, Link, Members, Restart, Rotate, SetMap, Uninstall, Unlink, Upgrade,
        };
        let is_blocked = match step.action {
            // Nothing is removed until all that is declared serves.
            Form | Rotate | Drain { .. } | Uninstall | GiveUp | Unlink => !self.plan.unreached.is_empty(),
            // The fleet grants no maintenance lease while a member is down.
            Restart | Upgrade => self.plan.has_silent_member(),
            ApplyPolicy | Members | SetMap | Link | AwaitMap => self.lacks_voter(),
            _ => false,
        };
        if is_blocked {
            self.steps.problems.push(format!("until then, no apply will {step}"))
        } else {
            self.steps.list.push(step)
        }
    }

    fn add_for(&mut self, action: Action, server: &Server, name: &str, detail: &str) {
        self.add(Step::new(action, name, &server.host.address(), detail));
    }

    fn add_current_policy(&mut self) {
        let change = self.observed.fleet.as_ref().and_then(|fleet| fleet.policy.as_ref());
        let (Some(change), Some(line)) = (change, &self.observed.first_policy) else { return };
        let tracks_removals = self.observed.survey.fleet().is_some_and(membership::runs_recent_release);
        if let Some(refusal) = change.refusal(self.desired) {
            self.steps.refusals.push(refusal);
        } else if change.replaces_policy() && !tracks_removals && !self.desired.overwrite_revocations {
            let why = "releases before 0.7.0 cannot tell whether the declared policy undoes a revocation";
            self.steps.problems.push(format!("{why}: apply it again once the fleet is upgraded, or {OVERRIDE}"));
        } else {
            let readmitted = change.readmitted().map(|names| format!(", which readmits {names}")).unwrap_or_default();
            self.add(Step::of_fleet(Action::ApplyPolicy, format!("{line}{readmitted}")));
            self.steps.warnings.extend(change.risks());
        }
    }

    /// Refuses a configuration that the installed release rejects, unless that is about to be replaced.
    fn check_configurations(&mut self) {
        let staying = self.staying().into_iter().map(|(_, existing)| &existing.differences);
        let mut current = staying.filter(|differences| differences.programs != Comparison::Other);
        self.steps.refusals.extend(current.find_map(|differences| differences.refusal.clone()));
    }

    fn add_all(&mut self, keys: &Keys) {
        let (plan, observed) = (self.plan, self.observed);
        let (fleet, has_quorum) = (observed.survey.fleet(), observed.fleet.is_some());
        (self.members, self.voters) = plan.members_and_voters();
        if self.lacks_voter() {
            self.steps
                .problems
                .push("no voter with a quorum answers. If the voters are gone, run `causeway raft recover` on a node".to_owned());
        }
        let inventory = plan.inventory(self.desired, &observed.link.former);
        observed.survey.unused.iter().for_each(|server| self.add_for(Action::Clean, server, server.name(), ""));
        self.add_records(&inventory, keys);
        self.add_repairs();
        let installs: Vec<&Task<'_>> = plan.tasks(&[State::Install]).collect();
        installs.iter().flat_map(|task| task.outgoing()).for_each(|old| self.add_removal(old, false));
        let installs: Vec<&Task<'_>> = installs.into_iter().filter(|task| self.may_install(task)).collect();
        installs.iter().for_each(|task| self.add_for(Action::Install, task.server, task.name(), ""));

        let rotation = observed.key.as_ref().map(|key| Step::of_fleet(Action::Rotate, &key_history::digest(key)[..8]));
        rotation.iter().filter(|_| keys.is_split).for_each(|step| self.add(step.clone()));
        // Until a lost member is evicted, it keeps the other nodes from getting the lease that they need to restart.
        let running = plan.tasks.iter().filter(|task| task.state != State::Replace && (!task.is_new() || self.may_install(task)));
        let evicted = plan.lost_members();
        let is_outside = |name: &&str| !self.members.contains(name) || evicted.contains(name);
        let joining: Vec<&str> = running.map(Task::name).filter(is_outside).collect();
        let is_early =
            |existing: &Existing| existing.differences.refusal.is_none() && (has_quorum || observed.first_policy.is_none());
        if fleet.is_some() && !evicted.is_empty() {
            self.add_members(&joining, &evicted);
        }
        self.add_configurations(is_early);
        if plan.forms_fleet() {
            self.add_formation(&joining);
        } else if fleet.is_none() || evicted.is_empty() {
            self.add_members(&joining, &[]);
        }
        if !has_quorum {
            self.add_first_policy();
        }

        let mut is_new_fleet = !has_quorum;
        for task in plan.tasks(&[State::Replace]) {
            is_new_fleet |= self.add_replacement(task);
        }
        rotation.into_iter().filter(|_| keys.needs_rotation && !keys.is_split).for_each(|step| self.add(step));
        self.add_upgrades();
        self.add_configurations(|existing| !is_early(existing));
        if let Some(settings) = &self.desired.derp_map_json
            && (is_new_fleet || observed.fleet.as_ref().is_some_and(|fleet| fleet.has_other_map))
        {
            self.add(Step::of_fleet(Action::SetMap, settings));
        }
        if let Some(machine) = self.desired.link_machine().filter(|_| observed.link.problems.is_empty())
            && let Some(detail) =
                observed.link.change.as_deref().or(is_new_fleet.then_some(", unless it is linked to this fleet"))
        {
            self.add(Step::new(Action::Link, "", &machine.ssh.host, detail));
        }
        self.add_retirements(&inventory);
    }

    /// Whether the node's predecessors can be removed in this apply.
    fn may_install(&self, task: &Task<'_>) -> bool {
        self.plan.unreached.is_empty() || task.outgoing().next().is_none()
    }

    fn add_records(&mut self, inventory: &Inventory, keys: &Keys) {
        let is_current = |found: &Found| {
            found.key_history == keys.history && found.inventory.as_ref().is_some_and(|found| found.says_the_same_as(inventory))
        };
        let outdated = self.observed.survey.all().filter(|server| !server.found.is_empty() && !is_current(&server.found));
        let names: Vec<&str> = outdated.map(Server::name).collect();
        if !names.is_empty() {
            self.add(Step::of_fleet(Action::Record, names.join(", ")));
        }
    }

    fn add_repairs(&mut self) {
        for task in self.plan.tasks(&[State::Adopt]) {
            self.add_for(Action::Adopt, task.server, task.name(), "");
        }
        for (task, Existing { differences, drain }) in self.staying() {
            let unrecorded = (differences.programs == Comparison::Unrecorded).then_some("record the release of");
            if let Some(what) = differences.unregistered.or(unrecorded).filter(|_| task.state != State::Start) {
                self.add_for(Action::Register, task.server, task.name(), what);
            }
            // A rollout continues with the node that it has drained.
            if drain.as_ref().is_some_and(|drain| !(drain.reason().is_rollout() && differences.programs == Comparison::Other)) {
                self.add_for(Action::Undrain, task.server, task.name(), "");
            }
        }
        for task in self.plan.tasks(&[State::Start]) {
            self.add_for(Action::Start, task.server, task.name(), "");
        }
    }

    fn add_configurations(&mut self, is_due: impl Fn(&Existing) -> bool) {
        for (task, existing) in self.staying().into_iter().filter(|(_, existing)| is_due(existing)) {
            let (differences, pending) = (&existing.differences, &task.server.found.pending);
            // A node starts with its whole configuration, unless that needs a policy which the fleet may lack.
            if task.state == State::Start && (self.observed.fleet.is_some() || self.observed.first_policy.is_none()) {
                continue;
            }
            let needs_restart = (differences.needs_restart && task.state != State::Start) || !pending.is_empty();
            let settings = if differences.settings.is_empty() { pending.clone() } else { differences.settings.join(", ") };
            if !settings.is_empty() {
                self.add_for(if needs_restart { Action::Restart } else { Action::Reload }, task.server, task.name(), &settings);
            }
        }
    }

    fn add_formation(&mut self, members: &[&'a str]) {
        (self.members, self.voters) = (members.to_vec(), membership::choose_voters(&self.desired.voters, &[], members));
        self.add(Step::of_fleet(Action::Form, self.voters.join(", ")));
    }

    fn add_first_policy(&mut self) {
        if let Some(line) = &self.observed.first_policy {
            self.add(Step::of_fleet(Action::ApplyPolicy, line));
        }
    }

    fn add_members(&mut self, joining: &[&'a str], evicted: &[&'a str]) {
        self.members.retain(|name| !evicted.contains(name));
        self.members.extend(joining);
        let voting: Vec<&str> = self.voters.iter().map(String::as_str).collect();
        let mut voters = membership::choose_voters(&self.desired.voters, &voting, &self.members);
        voters.sort();
        let parts = [
            (!evicted.is_empty()).then(|| format!("evict {}", evicted.join(", "))),
            (!joining.is_empty()).then(|| format!("let {} join", joining.join(", "))),
            (voters != self.voters).then(|| format!("make {} the voters", voters.join(", "))),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        self.voters = voters;
        if !parts.is_empty() {
            self.add(Step::of_fleet(Action::Members, parts.join("; ")));
        }
    }

    fn add_removal(&mut self, server: &Server, successor: bool) {
        let action = if server.found.is_running { Action::Drain { successor } } else { Action::Uninstall };
        self.add_for(action, server, server.name(), "");
    }

    /// Returns whether the fleet ends, because the node is its only member.
    fn add_replacement(&mut self, task: &'a Task<'a>) -> bool {
        let gone: Vec<&str> = task.outgoing().map(Server::name).collect();
        let is_last = self.members.iter().all(|name| gone.contains(name));
        // The successor cannot start first: it could not join under a name that is taken, and so would lack the policy.
        task.outgoing().for_each(|old| self.add_removal(old, old.name() == task.name()));
        if !self.may_install(task) {
            return false;
        }
        self.add_for(Action::Install, task.server, task.name(), "");
        self.members.retain(|name| !gone.contains(name));
        if is_last {
            self.add_formation(&[task.name()]);
            self.add_first_policy();
        } else {
            self.add_members(&[task.name()], &[]);
        }
        is_last
    }

    fn add_upgrades(&mut self) {
        for (task, existing) in self.staying() {
            let is_outdated = existing.differences.programs == Comparison::Other && task.state != State::Start;
            if let Some(release) = task.desired.release.as_ref().filter(|_| is_outdated) {
                let detail = format!("{} to {} (sha256 {:.8})", task.server.release(), release.version, release.sha256);
                self.add_for(Action::Upgrade, task.server, task.name(), &detail);
            }
        }
    }

    fn add_retirements(&mut self, inventory: &Inventory) {
        let (plan, observed) = (self.plan, self.observed);
        plan.retiring.iter().for_each(|server| self.add_removal(server, false));
        for server in &plan.given_up {
            self.add(Step::giving_up(&server.name, &server.host.address()));
        }
        for machine in &observed.link.former {
            self.add(Step::new(Action::Unlink, "", &machine.ssh.host, ""));
        }
        if plan.unreached.is_empty() {
            let names: Vec<&str> = plan.retiring.iter().map(|server| server.name()).collect();
            self.add_members(&[], &names.into_iter().filter(|name| self.members.contains(name)).collect::<Vec<_>>());
            if !self.desired.inventory(None).says_the_same_as(inventory) {
                self.add(Step::of_fleet(Action::Forget, ""));
            }
        }
        let is_linked = self.desired.link_machine().is_some() && observed.link.problems.is_empty();
        let after_link = self.steps.list.iter().rev().take_while(|step| step.action != Action::Link);
        if is_linked && after_link.into_iter().any(Step::changes_map) {
            self.add(Step::of_fleet(Action::AwaitMap, ""));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::desired::tests::desired;
    use super::super::server::Unreached;
    use super::super::server::tests::{empty, running};
    use super::super::survey::Survey;
    use super::*;
    use crate::base::failure::Failure;

    #[test]
    fn no_policy_is_promised_while_the_only_voter_does_not_answer() {
        let unreached =
            Unreached { name: "a-1".to_owned(), host: empty("a-1").host, failure: Failure::Unreachable("down".to_owned()) };
        let survey = Survey { servers: vec![running("b-1", "one", &["b-1"])], unreached: vec![unreached], ..Survey::default() };
        let observed = Observed { survey, first_policy: Some("apply the policy".to_owned()), ..Observed::default() };
        let steps = Steps::new(&desired(&["a-1", "b-1"]), &observed);
        assert!(steps.list.iter().all(|step| step.action != Action::ApplyPolicy), "{steps:?}");
        assert!(["raft recover", "no apply will apply the policy"].iter().all(|text| steps.problems.concat().contains(text)));
    }
}

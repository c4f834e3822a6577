//! Plans a `causeway machine apply`: decides the step for each server, and lists the problems that prevent the apply. No I/O.

use causeway_proto::key::MeshKey;
use causeway_rpc::v1;

use super::desired::{Desired, DesiredNode};
use super::key_history::Keys;
use super::server::Server;
use super::survey::{Survey, holds_fleet};
use super::{adoption, membership, ownership};
use crate::install::config::{Config, key};
use crate::install::machine::remote::birth;
use crate::install::machine::removal;
use crate::install::paths::MESH_KEY;
use crate::operate::{leave, members};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The declared node runs.
    Keep,
    /// A node that `causeway init` or `causeway join` has installed is running.
    Adopt,
    /// The declared node is there, but does not run.
    Start,
    /// A new node is wanted, and no running one is in its way.
    Install,
    /// A running node has the new node's name or its server, and must leave first.
    Replace,
}

/// What happens to one declared node.
pub(super) struct Task<'a> {
    pub(super) desired: &'a DesiredNode,
    /// The declared server.
    pub(super) server: &'a Server,
    /// The server that has a node of that name now, if it is another one.
    pub(super) previous: Option<&'a Server>,
    pub(super) step: Step,
}

impl<'a> Task<'a> {
    pub(super) fn name(&self) -> &'a str {
        self.desired.name()
    }

    pub(super) const fn is_new(&self) -> bool {
        matches!(self.step, Step::Install | Step::Replace)
    }

    /// The configuration that the node has after the apply. Empty if it is invalid, which the checks report.
    pub(super) fn final_config(&self) -> Config {
        self.config(true).ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Whether the apply adds `admission.open` to the configuration of a node that exists.
    pub(super) fn adds_open(&self) -> bool {
        let has_key = |config: Config| config.contains(key::ADMISSION_OPEN.name);
        !self.is_new() && has_key(self.final_config()) && !has_key(self.server.found.config.parse().unwrap_or_default())
    }

    /// The configuration file of the node. Without `has_policy`, a node that exists keeps its own rules of admission.
    pub(super) fn config(&self, has_policy: bool) -> anyhow::Result<String> {
        let (mut node, found) = (self.desired.node.clone(), &self.server.found);
        if self.is_new() {
            return node.config_toml();
        }
        // A file that is missing or broken has no rules to keep.
        if !has_policy && found.config.parse::<toml::Table>().is_ok_and(|config| !config.is_empty()) {
            node.keep_own_rules(&found.config)?;
        }
        let base = if self.step == Step::Adopt { &found.config } else { &found.adopted };
        if base.is_empty() { node.config_toml() } else { adoption::config(base, &node) }
    }

    /// The servers whose nodes must go before the new one is installed.
    pub(super) fn outgoing(&self) -> impl Iterator<Item = &'a Server> + use<'a> {
        let occupied = Some(self.server).filter(|server| self.is_new() && !server.found.is_empty());
        occupied.into_iter().chain(self.previous)
    }
}

pub(super) struct Plan<'a> {
    /// The tasks of the declared nodes that have no problem.
    pub(super) tasks: Vec<Task<'a>>,
    /// The servers that are no longer declared, and whose nodes have no successor. They are removed last.
    pub(super) retiring: Vec<&'a Server>,
    /// `None` if there is a problem with the key file.
    pub(super) keys: Option<Keys>,
    /// The problems that stop the apply. Each message includes its remedy.
    pub(super) problems: Vec<String>,
    pub(super) survey: &'a Survey,
}

impl<'a> Plan<'a> {
    pub(super) fn new(desired: &'a Desired, survey: &'a Survey, key: Option<&MeshKey>) -> Self {
        let retiring = survey.former.iter().filter(|server| !moves(desired, server)).collect();
        let mut plan = Self { tasks: Vec::new(), retiring, keys: None, problems: survey_problems(desired, survey), survey };
        for node in &desired.nodes {
            let Some(server) = survey.servers.iter().find(|server| server.machine.name == node.name()) else { continue };
            let previous = survey.former.iter().find(|former| former.found.owner() == Some(node.name()));
            match step(desired, node, server, previous) {
                Ok(step) => plan.tasks.push(Task { desired: node, server, previous, step }),
                Err(problem) => plan.problems.push(format!("{}: {problem}", node.name())),
            }
        }
        // Check for a lost fleet or quorum only if all servers are in order, because one with a problem may still have its node.
        if plan.problems.is_empty() {
            plan.problems.extend(plan.lost_fleet(desired).or_else(|| plan.lost_quorum()));
        }
        let new: Vec<&str> = plan.tasks.iter().filter(|task| task.is_new()).map(Task::name).collect();
        if !new.is_empty() && survey.all().filter_map(Server::fleet).any(membership::refuses_approvals) {
            plan.problems.push(members::kept_out(&new.join(", ")).to_string());
        }
        plan.problems.extend(plan.outage());

        let found: Vec<_> = plan.tasks.iter().map(|task| task.server).chain(&survey.former).map(|server| &server.found).collect();
        match Keys::compare(&found, key) {
            Ok(keys) => plan.keys = Some(keys),
            Err(stale) => plan.problems.push(format!(
                "{} {stale}. Replace it with {MESH_KEY} of a node, or in a cloud with /var/lib/causeway/mesh.key; to rotate, create a new key after that",
                desired.mesh_key_file.clone().unwrap_or_default().display()
            )),
        }
        plan
    }

    /// The running nodes through which the policy may be applied, even if the apply stops after that.
    pub(super) fn policy_servers(&self) -> Vec<&'a Server> {
        // A fleet that has not been adopted must not be changed.
        let is_ours = |server: &&Server| self.problems.is_empty() || server.found.owner().is_some();
        let servers: Vec<&Server> = self.survey.all().filter(|server| server.found.is_running).filter(is_ours).collect();
        if ownership::different_fleets(&servers).is_some() { Vec::new() } else { servers }
    }

    /// Whether the node on a retiring server takes part in the fleet until it is removed.
    pub(super) fn is_member(&self, server: &Server) -> bool {
        server.found.is_running && (server.fleet().is_some() || self.survey.witness_of(server.name()).is_some())
    }

    /// Whether the fleet has a member whose server is gone or was reinstalled, or that is stopped and will not start again.
    pub(super) fn has_lost_member(&self) -> bool {
        self.survey.all().filter_map(Server::fleet).flat_map(|fleet| &fleet.nodes).any(|member| self.is_lost(member))
    }

    fn is_lost(&self, member: &v1::NodeSummary) -> bool {
        let running = self.survey.all().filter(|server| server.found.is_running);
        let mut live = running.chain(self.tasks(&[Step::Start]).map(|task| task.server));
        !member.heard && !live.any(|server| member.node.as_ref().is_some_and(|record| record.name == server.name()))
    }

    /// Reports a problem if no declared server holds the existing fleet. Forming a new fleet would leave the old one running,
    /// with no known route to its servers.
    fn lost_fleet(&self, desired: &Desired) -> Option<String> {
        let scope = desired.scope();
        let is_held = self.survey.servers.iter().any(|server| holds_fleet(&scope, server) || !server.found.is_empty());
        (desired.expects_fleet && !is_held).then(|| {
            "no declared server holds the existing fleet, so its nodes cannot be found. Keep one of its servers in `hosts` until the \
             new ones have joined. A destroy with these hosts would only forget the fleet: do that if all of its servers are lost, and \
             then apply to start a new one"
                .to_owned()
        })
    }

    /// Reports a problem if the fleet has permanently lost its quorum, because new nodes then cannot join.
    fn lost_quorum(&self) -> Option<String> {
        let (server, fleet) = self.survey.all().find_map(|server| Some((server, server.fleet()?)))?;
        let votes = |member: &&v1::NodeSummary| member.node.as_ref().is_some_and(|record| fleet.voters.contains(&record.node_id));
        let lost: Vec<&str> = fleet
            .nodes
            .iter()
            .filter(votes)
            .filter(|member| self.is_lost(member))
            .filter_map(|member| Some(&*member.node.as_ref()?.name))
            .collect();
        (!lost.is_empty() && 2 * lost.len() >= fleet.voters.len()).then(|| {
            format!(
                "the fleet has no quorum without the voters that are gone ({}): run `causeway raft recover` on {}, and apply again",
                lost.join(", "),
                server.name()
            )
        })
    }

    /// Reports a problem if the plan replaces the only node of a fleet that `causeway link` publishes, leaving clients without a
    /// relay.
    fn outage(&self) -> Option<String> {
        let ([task], Some(fleet)) = (&self.tasks[..], self.survey.fleet()) else { return None };
        let is_linked = fleet.health.as_ref().is_some_and(|health| !health.map_links.is_empty());
        let leaves_none = task.step == Step::Replace && fleet.nodes.len() <= task.outgoing().count();
        (is_linked && leaves_none && !leave::is_teardown()).then(|| {
            format!(
                "{} is the only node, so its clients would have no relay while it is replaced. Add a second node first, or accept \
                 the outage and a new fleet ID with CAUSEWAY_TEARDOWN=1",
                task.name()
            )
        })
    }

    pub(super) fn tasks(&self, steps: &[Step]) -> impl Iterator<Item = &Task<'a>> {
        self.tasks.iter().filter(|task| steps.contains(&task.step))
    }
}

/// Whether the node on a former server is declared on another one.
fn moves(desired: &Desired, former: &Server) -> bool {
    former.found.owner().is_some_and(|name| desired.declares(name))
}

/// What keeps the survey from being complete.
fn survey_problems(desired: &Desired, survey: &Survey) -> Vec<String> {
    let unreached = survey.unreached.iter().map(|server| removal::with_remedy(&server.machine, &server.failure));
    let foreign = survey.foreign.iter().map(|(server, why)| format!("{}: {why}", server.machine.name));
    // Report nodes on unknown servers only if every declared server was read, because they could be on an unreachable one.
    let unaccounted = if survey.unreached.is_empty() { survey.unaccounted(&desired.scope()) } else { Vec::new() };
    let unaccounted = unaccounted.into_iter().map(|v1::NodeRecord { name, mesh_addr, .. }| {
        format!(
            "{name} still runs at {mesh_addr}, which is not a declared server, and no route to it is recorded: {}",
            ownership::route_remedy(name)
        )
    });
    let twice = desired.nodes.iter().enumerate().filter_map(|(index, node)| {
        let other = desired.nodes[..index].iter().find(|other| other.machine.has_address_of(&node.machine))?;
        Some(format!("{}: its server is also that of {}: correct {}", node.name(), other.name(), node.machine.variable()))
    });
    let split = ownership::different_fleets(&survey.all().collect::<Vec<_>>());
    unreached.chain(foreign).chain(unaccounted).chain(twice).chain(split).collect()
}

fn step(desired: &Desired, node: &DesiredNode, server: &Server, previous: Option<&Server>) -> Result<Step, String> {
    let (name, found) = (node.name(), &server.found);
    let is_declared = found.birth == birth(name, node.node.generation).trim() && previous.is_none();
    if let Some(other) = found.live_owner().filter(|owner| *owner != name && desired.declares(owner)) {
        return Err(format!(
            "its server runs {other}, which is still declared: correct {}, or move {other} away in an apply of its own",
            node.machine.variable()
        ));
    }
    if node.is_in_cloud() && !is_declared {
        return Err("its machine does not have the declared node: increment its `generation`".to_owned());
    }
    if found.owner().is_none() && !found.is_empty() {
        let adoptable = || {
            adoption::check(&found.config, &node.node)?;
            anyhow::ensure!(found.is_running, "it does not run");
            anyhow::ensure!(previous.is_none(), "the fleet has a node of that name already");
            desired.release.iter().try_for_each(|release| adoption::check_release(server.release(), &release.version))
        };
        let refusal = |why| format!("its server has a node that Terraform has not installed, and cannot adopt, because {why:#}");
        return adoptable().map(|()| Step::Adopt).map_err(refusal);
    }
    match (is_declared, found.is_running) {
        (true, true) => Ok(Step::Keep),
        (true, false) if found.is_evicted => {
            Err("it has left the fleet, or was evicted: remove it from the variables, or increment its `generation`".to_owned())
        }
        (true, false) => Ok(Step::Start),
        (false, false) if previous.is_none_or(|previous| !previous.found.is_running) => Ok(Step::Install),
        (false, _) => Ok(Step::Replace),
    }
}

#[cfg(test)]
mod tests {
    use super::super::desired::tests::desired;
    use super::super::found::Found;
    use super::super::server::tests::{empty, node_id, running, stopped};
    use super::*;

    /// Returns the step for `a-1`, or the first problem. The fleet also has a running `b-1`, which reaches the node named
    /// `heard`.
    fn decide(first: Server, former: Option<Server>, heard: &str) -> Result<Step, String> {
        let desired = desired(&["a-1", "b-1"]);
        let servers = vec![first, running("b-1", "one", &["b-1", heard])];
        let survey = Survey { servers, former: former.into_iter().collect(), ..Survey::default() };
        let plan = Plan::new(&desired, &survey, None);
        assert_eq!(plan.policy_servers().is_empty(), plan.problems.concat().contains("different fleets"));
        plan.problems.first().cloned().map_or_else(|| Ok(plan.tasks[0].step), Err)
    }

    fn with(found: Found) -> Server {
        Server { found, ..empty("a-1") }
    }

    #[test]
    fn a_reinstalled_server_gets_no_node_if_its_vote_was_the_majority() {
        let desired = desired(&["a-1", "b-1"]);
        for (voter, is_refused) in [("a-1", true), ("b-1", false)] {
            let mut other = running("b-1", "one", &["a-1", "b-1"]);
            let cluster = other.cluster.as_mut().expect("it runs");
            (cluster.nodes[0].heard, cluster.voters) = (false, vec![node_id(voter)]);
            let survey = Survey { servers: vec![empty("a-1"), other], ..Survey::default() };
            let plan = Plan::new(&desired, &survey, None);
            assert!(plan.has_lost_member());
            assert_eq!(plan.problems.concat().contains("(a-1): run `causeway raft recover` on b-1"), is_refused);
        }
    }

    #[test]
    fn the_files_on_a_server_decide_its_step() {
        let found = |birth: &str, is_running| Found { birth: birth.into(), is_running, ..Found::default() };
        for (birth, is_running, step) in [
            ("", false, Step::Install),
            ("a-1 2", true, Step::Keep),
            ("a-1 2", false, Step::Start),
            ("a-1 1", true, Step::Replace),
            ("a-1 1", false, Step::Install),
            ("c-1 2", true, Step::Replace),
            ("c-1 2", false, Step::Install),
        ] {
            assert_eq!(decide(with(found(birth, is_running)), None, "b-1"), Ok(step), "{birth}");
        }
        for (server, heard, problem) in [
            (with(found("b-1 2", true)), "b-1", "its server runs b-1"),
            (empty("a-1"), "a-1", "a-1 still runs at"),
            (stopped("a-1"), "c-1", "no route to it is recorded: declare c-1"),
            (with(Found { is_evicted: true, ..found("a-1 2", false) }), "b-1", "was evicted"),
            (with(Found { config: "name = 'c-1'".into(), ..found("", true) }), "b-1", "its name is c-1"),
            (running("a-1", "two", &["a-1"]), "b-1", "different fleets (a-1 in two, b-1 in one)"),
        ] {
            let refusal = decide(server, None, heard).expect_err(problem);
            assert!(refusal.contains(problem), "{refusal}");
        }
    }

    #[test]
    fn a_former_server_is_replaced_in_turn_if_its_node_moves_and_retires_otherwise() {
        assert_eq!(decide(empty("a-1"), Some(running("a-1", "one", &["a-1"])), "a-1"), Ok(Step::Replace));
        assert_eq!(decide(empty("a-1"), Some(stopped("a-1")), "b-1"), Ok(Step::Install));
        assert_eq!(decide(stopped("a-1"), Some(running("a-1", "one", &["a-1"])), "a-1"), Ok(Step::Replace), "it moves back");
        let leftover = with(Found { birth: "b-1 2".into(), is_evicted: true, ..Found::default() });
        assert_eq!(decide(leftover, None, "b-1"), Ok(Step::Install));

        let desired = desired(&["a-1", "b-1"]);
        let [second, third] = ["b-1", "c-1"].map(|name| running(name, "one", &["b-1", "c-1"]));
        let survey = Survey { servers: vec![empty("a-1"), second], former: vec![third], ..Survey::default() };
        let plan = Plan::new(&desired, &survey, None);
        assert!(plan.problems.is_empty() && plan.tasks[0].step == Step::Install && !plan.has_lost_member());
        assert!(matches!(plan.retiring[..], [server] if server.name() == "c-1" && plan.is_member(server)));
    }

    #[test]
    fn only_the_first_apply_starts_a_fleet() {
        let survey = Survey { servers: vec![empty("a-1")], ..Survey::default() };
        let mut desired = desired(&["a-1"]);
        assert!(Plan::new(&desired, &survey, None).problems.is_empty());
        desired.expects_fleet = true;
        assert!(Plan::new(&desired, &survey, None).problems[0].starts_with("no declared server holds the existing fleet"));
    }
}

//! Decides the state of each declared node, and lists the problems that prevent an apply. No I/O.

use causeway_proto::id::NodeId;
use causeway_proto::key::MeshKey;
use causeway_rpc::v1;

use super::desired::Desired;
use super::found::Found;
use super::host::Node;
use super::inventory::Inventory;
use super::key_history::Keys;
use super::server::{Server, Unreached};
use super::survey::Survey;
use super::{membership, ownership};
use crate::install::config::Config;
use crate::install::machine::remote::birth;
use crate::install::machine::removal;
use crate::install::machine::spec::Machine;
use crate::install::paths::{DATA, MESH_KEY};
use crate::operate::{leave, members};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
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
    pub(super) desired: &'a Node,
    /// The declared server.
    pub(super) server: &'a Server,
    /// The server that has a node of that name now, if it is another one.
    pub(super) previous: Option<&'a Server>,
    pub(super) state: State,
}

impl<'a> Task<'a> {
    pub(super) fn name(&self) -> &'a str {
        &self.desired.name
    }

    pub(super) const fn is_new(&self) -> bool {
        matches!(self.state, State::Install | State::Replace)
    }

    /// The configuration that the node has after the apply. Empty if it is invalid, which the checks report.
    pub(super) fn final_config(&self) -> Config {
        self.config(true).ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// What its server has of the node, unless that is new.
    pub(super) fn existing(&self) -> Option<&'a Found> {
        Some(&self.server.found).filter(|_| !self.is_new())
    }

    /// See [`super::host::Host::render`].
    pub(super) fn config(&self, has_policy: bool) -> anyhow::Result<String> {
        self.server.host.render(self.desired, self.existing(), has_policy)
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
    /// The servers that do not answer, each with the remedy. They block only some steps.
    pub(super) unreached: Vec<String>,
    /// The former servers that do not answer, and that the operator has given up.
    pub(super) given_up: Vec<&'a Unreached>,
    pub(super) survey: &'a Survey,
}

impl<'a> Plan<'a> {
    pub(super) fn new(desired: &'a Desired, survey: &'a Survey, key: Option<&MeshKey>) -> Self {
        let retiring = survey.former.iter().filter(|server| !moves(desired, server)).collect();
        let (problems, unreached) =
            (survey_problems(desired, survey), survey.unreached.iter().map(Unreached::with_remedy).collect());
        let mut plan = Self { tasks: Vec::new(), retiring, keys: None, problems, unreached, given_up: Vec::new(), survey };
        for server @ Unreached { name, failure, .. } in &survey.former_unreached {
            match survey.witness_of(name) {
                Some(witness) => plan.unreached.push(removal::still_reached(name, &failure.to_string(), witness).to_string()),
                None if desired.give_up.contains(name) => plan.given_up.push(server),
                None => plan.unreached.push(format!(
                    "{failure}\n{name} may still be installed there. If that server is gone, add {name:?} to the variable `give_up`."
                )),
            }
        }
        for node in &desired.nodes {
            let Some(server) = survey.servers.iter().find(|server| server.expected == node.name) else { continue };
            let is_held =
                |former: &Unreached| former.name == node.name && plan.given_up.iter().all(|other| other.name != node.name);
            if survey.former_unreached.iter().any(is_held) && server.fleet().is_none() {
                continue;
            }
            let previous = survey.former.iter().find(|former| former.found.owner() == Some(&node.name));
            match state(desired, node, server, previous) {
                Ok(state) => plan.tasks.push(Task { desired: node, server, previous, state }),
                Err(problem) => plan.problems.push(format!("{}: {problem}", node.name)),
            }
        }
        // Without a fleet to ask, a server that does not answer may hold one.
        if plan.forms_fleet() {
            plan.problems.append(&mut plan.unreached);
            plan.problems.extend(plan.lost_data(desired));
        }
        // Check for a lost quorum only if all servers are in order, because one with a problem may still have its node.
        if plan.problems.is_empty() && plan.unreached.is_empty() {
            plan.problems.extend(plan.lost_quorum());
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

    /// Whether no fleet is left. Stopped nodes may still be one, which only shows once they run.
    pub(super) fn forms_fleet(&self) -> bool {
        self.survey.fleet().is_none() && self.resuming().next().is_none()
    }

    /// The servers whose stopped node starts again with its data.
    pub(super) fn resuming(&self) -> impl Iterator<Item = &'a Server> {
        self.tasks(&[State::Start]).map(|task| task.server).filter(|server| server.found.has_data)
    }

    /// Reports a problem if a new fleet would take the place of one whose machines have lost only their data.
    fn lost_data(&self, desired: &Desired) -> Option<String> {
        let was_member = |task: &&Task<'_>| task.existing().is_some_and(|found| !found.roster.0.is_empty());
        let mut lost = self.tasks.iter().filter(|task| task.server.host.machine().is_some()).filter(was_member).map(Task::name);
        let name = lost.find(|name| !desired.give_up.iter().any(|other| other == name))?;
        Some(format!(
            "{name} has lost its data, and no other node has the fleet. Mount or restore {DATA}. For a new fleet, with new certificates \
             and without the revocations made by hand, add {name:?} to the variable `give_up`"
        ))
    }

    /// The running nodes through which the policy may be applied, even if the apply stops after that.
    pub(super) fn policy_servers(&self) -> Vec<&'a Server> {
        // A fleet that has not been adopted must not be changed.
        let is_ours = |server: &&Server| self.problems.is_empty() || server.found.owner().is_some();
        let servers: Vec<&Server> = self.survey.all().filter(|server| server.found.is_running).filter(is_ours).collect();
        if ownership::different_fleets(&servers).is_some() { Vec::new() } else { servers }
    }

    /// The inventory while the apply runs. It also lists what has yet to be removed, so that any later apply can finish or revert
    /// this one.
    pub(super) fn inventory(&self, desired: &Desired, former_links: &[Machine]) -> Inventory {
        let previous = &self.survey.inventory;
        let mut inventory = desired.inventory(previous.as_ref()).with_routes(self.survey.former_routes(), former_links);
        inventory.sources.extend(previous.iter().flat_map(|previous| previous.sources.clone()));
        // A server that does not answer keeps the route that it had, if any, because its declared one may be mistyped.
        let is_silent = |route: &Machine| {
            self.survey.unreached.iter().any(|server| server.host.machine().is_some_and(|own| own.has_address_of(route)))
        };
        inventory.servers.retain(|route| !is_silent(route));
        inventory
            .servers
            .extend(previous.iter().flat_map(|previous| &previous.servers).filter(|route| is_silent(route)).cloned());
        inventory
    }

    /// The fleet's members that Terraform has created, each with whether it can be reached.
    fn own_members(&self) -> impl Iterator<Item = (&'a v1::NodeRecord, &'a v1::NodeSummary)> {
        let members = self.survey.fleet().into_iter().flat_map(|fleet| &fleet.nodes);
        let is_own = |id: u64| self.survey.all().any(|server| server.found.roster.0.contains(&NodeId(id)));
        members.filter_map(|member| Some((member.node.as_ref()?, member))).filter(move |(record, _)| is_own(record.node_id))
    }

    /// The names of those members, and the sorted names of all voters.
    pub(super) fn members_and_voters(&self) -> (Vec<&'a str>, Vec<String>) {
        let members = self.own_members().map(|(record, _)| &*record.name).collect();
        let mut voters: Vec<String> =
            self.survey.fleet().map(membership::voters).unwrap_or_default().into_iter().map(str::to_owned).collect();
        voters.sort();
        (members, voters)
    }

    /// The members whose servers are gone or were reinstalled, or that are stopped and will not start again.
    pub(super) fn lost_members(&self) -> Vec<&'a str> {
        let lost = self.own_members().filter(|(_, member)| self.is_lost(member));
        lost.map(|(record, _)| &*record.name).collect()
    }

    /// The names of the nodes whose servers do not answer, and which therefore stay members.
    pub(super) fn absent(&self) -> impl Iterator<Item = &'a str> {
        let former =
            self.survey.former_unreached.iter().filter(|server| self.given_up.iter().all(|other| other.name != server.name));
        self.survey.unreached.iter().chain(former).map(|server| &*server.name)
    }

    /// Whether one of those is a member that is down.
    pub(super) fn has_silent_member(&self) -> bool {
        self.own_members().any(|(record, member)| !member.heard && self.absent().any(|name| name == record.name))
    }

    fn is_lost(&self, member: &v1::NodeSummary) -> bool {
        let running = self.survey.all().filter(|server| server.fleet().is_some());
        let mut live = running.chain(self.resuming()).map(Server::name).chain(self.absent());
        !member.heard && !live.any(|name| member.node.as_ref().is_some_and(|record| record.name == name))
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
        let leaves_none = task.state == State::Replace && fleet.nodes.len() <= task.outgoing().count();
        (is_linked && leaves_none && !leave::is_teardown()).then(|| {
            format!(
                "{} is the only node, so its clients would have no relay while it is replaced. Add a second node first, or accept \
                 the outage and a new fleet ID with CAUSEWAY_TEARDOWN=1",
                task.name()
            )
        })
    }

    pub(super) fn tasks(&self, states: &[State]) -> impl Iterator<Item = &Task<'a>> {
        self.tasks.iter().filter(|task| states.contains(&task.state))
    }
}

/// Whether the node on a former server is declared on another one.
fn moves(desired: &Desired, former: &Server) -> bool {
    former.found.owner().is_some_and(|name| desired.declares(name))
}

/// What keeps the survey from being complete.
fn survey_problems(desired: &Desired, survey: &Survey) -> Vec<String> {
    let foreign = survey.foreign.iter().map(|(server, why)| format!("{}: {why}", server.expected));
    // Report nodes on unknown servers only if every declared server was read, because they could be on an unreachable one.
    let scope = desired.scope().ok().filter(|_| survey.unreached.is_empty());
    let unaccounted = scope.map(|scope| survey.unaccounted(&scope)).unwrap_or_default();
    let unaccounted = unaccounted.into_iter().map(|v1::NodeRecord { name, mesh_addr, .. }| {
        format!(
            "{name} still runs at {mesh_addr}, which is not a declared server, and no route to it is recorded: {}",
            ownership::route_remedy(name)
        )
    });
    let twice = desired.nodes.iter().enumerate().filter_map(|(index, node)| {
        let other =
            desired.nodes[..index].iter().find(|other| node.host.machine().is_some_and(|machine| other.host.is_at(machine)))?;
        Some(format!("{}: its server is also that of {}: correct {}", node.name, other.name, node.host.variable()))
    });
    let split = ownership::different_fleets(&survey.all().collect::<Vec<_>>());
    foreign.chain(unaccounted).chain(twice).chain(split).collect()
}

fn state(desired: &Desired, node: &Node, server: &Server, previous: Option<&Server>) -> Result<State, String> {
    let (name, found) = (&*node.name, &server.found);
    let is_declared = found.birth == birth(name, node.wanted.generation).trim() && previous.is_none();
    if let Some(other) = found.live_owner().filter(|owner| *owner != name && desired.declares(owner)) {
        return Err(format!(
            "its server runs {other}, which is still declared: correct {}, or move {other} away in an apply of its own",
            node.host.variable()
        ));
    }
    if node.host.is_in_cloud() && !is_declared {
        return Err("its machine does not have the declared node: increment its `generation`".to_owned());
    }
    if found.owner().is_none() && !found.is_empty() {
        let adoptable = || {
            anyhow::ensure!(previous.is_none(), "the fleet has a node of that name already");
            node.host.check_adoption(node, found, server.release())
        };
        let refusal = |why| format!("its server has a node that Terraform has not installed, and cannot adopt, because {why:#}");
        return adoptable().map(|()| State::Adopt).map_err(refusal);
    }
    match (is_declared, found.is_running) {
        (true, true) => Ok(State::Keep),
        (true, false) if found.is_evicted => {
            Err("it has left the fleet, or was evicted: remove it from the variables, or increment its `generation`".to_owned())
        }
        (true, false) => Ok(State::Start),
        (false, false) if previous.is_none_or(|previous| !previous.found.is_running) => Ok(State::Install),
        (false, _) => Ok(State::Replace),
    }
}

#[cfg(test)]
mod tests {
    use super::super::desired::tests::desired;
    use super::super::server::tests::{empty, node_id, running, stopped};
    use super::*;

    /// Returns the step for `a-1`, or the first problem. The fleet also has a running `b-1`, which reaches the node named
    /// `heard`.
    fn decide(first: Server, former: Option<Server>, heard: &str) -> Result<State, String> {
        let desired = desired(&["a-1", "b-1"]);
        let servers = vec![first, running("b-1", "one", &["b-1", heard])];
        let survey = Survey { servers, former: former.into_iter().collect(), ..Survey::default() };
        let plan = Plan::new(&desired, &survey, None);
        assert_eq!(plan.policy_servers().is_empty(), plan.problems.concat().contains("different fleets"));
        plan.problems.first().cloned().map_or_else(|| Ok(plan.tasks[0].state), Err)
    }

    fn with(found: Found) -> Server {
        super::super::server::tests::with("a-1", found)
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
            assert_eq!(plan.lost_members(), ["a-1"]);
            assert_eq!(plan.problems.concat().contains("(a-1): run `causeway raft recover` on b-1"), is_refused);
        }
    }

    #[test]
    fn the_files_on_a_server_decide_its_step() {
        let found = |birth: &str, is_running| Found { birth: birth.into(), is_running, ..Found::default() };
        for (birth, is_running, step) in [
            ("", false, State::Install),
            ("a-1 2", true, State::Keep),
            ("a-1 2", false, State::Start),
            ("a-1 1", true, State::Replace),
            ("a-1 1", false, State::Install),
            ("c-1 2", true, State::Replace),
            ("c-1 2", false, State::Install),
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
        assert_eq!(decide(empty("a-1"), Some(running("a-1", "one", &["a-1"])), "a-1"), Ok(State::Replace));
        assert_eq!(decide(empty("a-1"), Some(stopped("a-1")), "b-1"), Ok(State::Install));
        assert_eq!(decide(stopped("a-1"), Some(running("a-1", "one", &["a-1"])), "a-1"), Ok(State::Replace), "it moves back");
        let leftover = with(Found { birth: "b-1 2".into(), is_evicted: true, ..Found::default() });
        assert_eq!(decide(leftover, None, "b-1"), Ok(State::Install));

        let desired = desired(&["a-1", "b-1"]);
        let [second, third] = ["b-1", "c-1"].map(|name| running(name, "one", &["b-1", "c-1"]));
        let survey = Survey { servers: vec![empty("a-1"), second], former: vec![third], ..Survey::default() };
        let plan = Plan::new(&desired, &survey, None);
        assert!(plan.problems.is_empty() && plan.tasks[0].state == State::Install && plan.lost_members().is_empty());
        assert!(matches!(plan.retiring[..], [server] if server.name() == "c-1"));
    }
}

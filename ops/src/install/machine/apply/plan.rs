//! Decides what happens to each server, and what stands in the way. No I/O.

use std::collections::BTreeSet;

use causeway_proto::key::MeshKey;
use causeway_rpc::wire::v1;

use super::adoption;
use super::desired::Desired;
use super::key_history::Keys;
use super::survey::{Server, Survey};
use crate::install::machine::remote::birth;
use crate::install::paths::MESH_KEY;
use crate::operate::{leave, members};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The declared node runs.
    Keep,
    /// A node of `init` or `join` runs.
    Adopt,
    /// The declared node is there, but does not run.
    Start,
    /// No node runs, and a new one is wanted.
    Install,
    /// A node runs that must leave for a new one.
    Replace,
}

pub(super) struct Plan<'a> {
    /// The servers that have a step.
    pub(super) steps: Vec<(&'a Server<'a>, Step)>,
    /// `None` if there is a problem with the key file.
    pub(super) keys: Option<Keys>,
    /// Any of these stops the apply. Each has its remedy.
    pub(super) problems: Vec<String>,
    is_one_fleet: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn new(desired: &Desired, survey: &'a Survey<'a>, key: Option<&MeshKey>) -> Self {
        let fleet_ids: BTreeSet<&str> = survey.servers.iter().filter_map(fleet_of).map(|fleet| &*fleet.fleet_id).collect();
        let is_one_fleet = fleet_ids.len() <= 1;
        let mut plan = Self { steps: Vec::new(), keys: None, problems: survey.unreachable.clone(), is_one_fleet };
        for server in &survey.servers {
            match step(desired, server, survey) {
                Ok(step) => plan.steps.push((server, step)),
                Err(problem) => plan.problems.push(format!("{}: {problem}", server.name())),
            }
        }
        if !is_one_fleet {
            let members =
                survey.servers.iter().filter_map(|server| Some(format!("{} in {}", server.name(), fleet_of(server)?.fleet_id)));
            let members = members.collect::<Vec<_>>().join(", ");
            plan.problems.push(format!("the nodes are in different fleets ({members}): merge them with `causeway join` first"));
        }
        // A server that has a problem may still have its node.
        if plan.problems.is_empty() {
            plan.problems.extend(plan.lost_quorum());
        }
        let new: Vec<&str> = plan.servers(&[Step::Install, Step::Replace]).map(Server::name).collect();
        if !new.is_empty() && survey.servers.iter().filter_map(fleet_of).any(members::is_closed) {
            plan.problems.push(members::kept_out(&new.join(", ")).to_string());
        }
        if let [(server, Step::Replace)] = plan.steps[..]
            && fleet_of(server).is_some_and(is_linked_and_alone)
            && !leave::is_teardown()
        {
            plan.problems.push(format!(
                "{} is the only node, so its clients would have no relay while it is replaced. Add a second node first, or accept \
                 the outage and a new fleet ID with CAUSEWAY_TEARDOWN=1",
                server.name()
            ));
        }
        let found: Vec<_> = plan.steps.iter().map(|(server, _)| &server.found).collect();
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
    pub(super) fn policy_servers(&self) -> Vec<&'a Server<'a>> {
        if self.problems.is_empty() {
            self.servers(&[Step::Keep, Step::Replace, Step::Adopt]).collect()
        } else if self.is_one_fleet {
            // A fleet that has not been adopted is not ours to change.
            self.servers(&[Step::Keep, Step::Replace]).collect()
        } else {
            Vec::new()
        }
    }

    /// Whether the fleet has a member whose server was removed or reinstalled.
    pub(super) fn has_lost_member(&self) -> bool {
        let mut members = self.steps.iter().filter_map(|(server, _)| fleet_of(server)).flat_map(|fleet| &fleet.nodes);
        members.any(|member| self.is_lost(member))
    }

    fn is_lost(&self, member: &v1::NodeSummary) -> bool {
        let is_its = |server: &Server<'_>| member.node.as_ref().is_some_and(|record| record.name == server.name());
        !member.heard && !self.servers(&[Step::Keep, Step::Adopt, Step::Start, Step::Replace]).any(is_its)
    }

    /// New nodes cannot join a fleet whose majority of voters is permanently lost.
    fn lost_quorum(&self) -> Option<String> {
        let (server, fleet) = self.steps.iter().find_map(|(server, _)| Some((server, fleet_of(server)?)))?;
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

    pub(super) fn servers(&self, steps: &[Step]) -> impl Iterator<Item = &'a Server<'a>> {
        self.steps.iter().filter(|(_, step)| steps.contains(step)).map(|(server, _)| *server)
    }
}

pub(super) fn fleet_of<'a>(server: &'a Server<'_>) -> Option<&'a v1::ClusterStatus> {
    server.cluster.as_ref().filter(|cluster| !cluster.fleet_id.is_empty())
}

fn is_linked_and_alone(fleet: &v1::ClusterStatus) -> bool {
    fleet.nodes.len() == 1 && fleet.health.as_ref().is_some_and(|health| !health.map_links.is_empty())
}

/// The record of a running node that has the name of the empty `server`.
pub(super) fn runs_elsewhere<'a>(server: &Server<'_>, survey: &'a Survey<'_>) -> Option<&'a v1::NodeRecord> {
    let heard = survey.servers.iter().filter_map(fleet_of).flat_map(|fleet| &fleet.nodes).filter(|summary| summary.heard);
    heard.filter_map(|summary| summary.node.as_ref()).find(|record| server.found.is_empty() && record.name == server.name())
}

fn step(desired: &Desired, server: &Server<'_>, survey: &Survey<'_>) -> Result<Step, String> {
    let Server { desired: node, found, .. } = server;
    let name = node.name();
    let is_declared = found.birth == birth(name, node.node.generation).trim() && !server.is_moving();
    if let Some(other) = found.owner().filter(|owner| *owner != name) {
        return Err(format!("its server runs {other}: correct the host"));
    }
    if node.is_in_cloud() && !is_declared {
        return Err("its machine does not have the declared node: increment its `generation`".to_owned());
    }
    if let Some(record) = runs_elsewhere(server, survey) {
        return Err(format!(
            "its server is empty, but the node still runs at {}. Correct the host; or to move the node, run `causeway node leave \
             {name}` on another one, and uninstall it from its old server",
            record.mesh_addr
        ));
    }
    if found.owner().is_none() && !found.is_empty() {
        let adoptable = || {
            adoption::check(&found.config, &node.node)?;
            anyhow::ensure!(found.is_running, "it does not run");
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
        (false, true) => Ok(Step::Replace),
        (false, false) => Ok(Step::Install),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::survey::Found;
    use super::*;

    fn desired() -> Desired {
        let node = |name: &str| {
            let machine = json!({ "name": name, "ssh": { "host": "192.0.2.1", "host_key": "ssh-ed25519 AAAA" } });
            json!({ "machine": machine, "node": { "generation": 2, "mesh_key_file": "k", "config": { "name": name } } })
        };
        let fleet = json!({ "name": "f", "nodes": [node("a-1"), node("b-1")], "voters": ["a-1"], "seeds": [], "wait": "1s", "watch": "1s" });
        Desired::parse(&fleet.to_string()).expect("valid")
    }

    fn fleet(id: &str, heard: &str) -> Option<v1::ClusterStatus> {
        let node = Some(v1::NodeRecord { name: heard.to_owned(), ..Default::default() });
        let nodes = vec![v1::NodeSummary { node, heard: true, ..Default::default() }];
        Some(v1::ClusterStatus { fleet_id: id.to_owned(), nodes, ..Default::default() })
    }

    /// The step of `a-1` or the first problem, beside a running `b-1` that hears `heard`.
    fn decide(found: Found, cluster: Option<v1::ClusterStatus>, heard: &str) -> Result<Step, String> {
        let desired = desired();
        let [a, b] = [&desired.nodes[0], &desired.nodes[1]];
        let other = Found { birth: "b-1 2".into(), is_running: true, ..Found::default() };
        let servers = vec![
            Server { desired: a, route: a.machine.clone(), found, cluster, tunnel: None },
            Server { desired: b, route: b.machine.clone(), found: other, cluster: fleet("one", heard), tunnel: None },
        ];
        let survey = Survey { servers, unreachable: Vec::new() };
        let plan = Plan::new(&desired, &survey, None);
        assert_eq!(plan.policy_servers().is_empty(), !plan.is_one_fleet);
        plan.problems.first().cloned().map_or_else(|| Ok(plan.steps[0].1), Err)
    }

    #[test]
    fn a_reinstalled_server_gets_no_node_if_its_vote_was_the_majority() {
        let desired = desired();
        for (voter, is_refused) in [(1, true), (2, false)] {
            let member = |node_id, name: &str| v1::NodeSummary {
                node: Some(v1::NodeRecord { node_id, name: name.to_owned(), ..Default::default() }),
                heard: name == "b-1",
                ..Default::default()
            };
            let cluster = v1::ClusterStatus {
                nodes: vec![member(1, "a-1"), member(2, "b-1")],
                voters: vec![voter],
                ..fleet("one", "").expect("some")
            };
            let other = Found { birth: "b-1 2".into(), is_running: true, ..Found::default() };
            let servers = desired.nodes.iter().zip([(Found::default(), None), (other, Some(cluster))]);
            let servers = servers.map(|(desired, (found, cluster))| Server {
                desired,
                route: desired.machine.clone(),
                found,
                cluster,
                tunnel: None,
            });
            let survey = Survey { servers: servers.collect(), unreachable: Vec::new() };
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
        ] {
            assert_eq!(decide(found(birth, is_running), None, "b-1"), Ok(step), "{birth}");
        }
        for (found, cluster, heard, problem) in [
            (found("b-1 2", true), None, "b-1", "its server runs b-1"),
            (found("", false), None, "a-1", "the node still runs at"),
            (Found { is_evicted: true, ..found("a-1 2", false) }, None, "b-1", "was evicted"),
            (Found { config: "name = 'c-1'".into(), ..found("", true) }, None, "b-1", "its name is c-1"),
            (found("a-1 2", true), fleet("two", "a-1"), "b-1", "different fleets (a-1 in two, b-1 in one)"),
        ] {
            let refusal = decide(found, cluster, heard).expect_err(problem);
            assert!(refusal.contains(problem), "{refusal}");
        }
    }
}

//! Finds the servers of a fleet, without changing anything: the declared ones, and those that only their inventory still lists.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use causeway_rpc::wire::v1;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::found::Found;
use super::inventory::Inventory;
use super::ownership::{self, Owner};
use crate::base::failure::Failure;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::install::machine::removal;
use crate::install::machine::spec::{Access, Machine};
use crate::install::machine::ssh::{Ssh, Tunnel};
use crate::operate::members::SILENCE_WAIT;

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// What is declared about a fleet's servers.
pub(super) struct Scope {
    pub(super) owner: Owner,
    pub(super) machines: Vec<Machine>,
    /// The mesh addresses of the nodes.
    pub(super) seeds: Vec<String>,
    /// Their DERP and mesh ports.
    pub(super) ports: Vec<u16>,
    /// Whether it may take over servers that another state of the same name has marked. A destroy may not.
    pub(super) may_take_over: bool,
    /// Their host names, if this state is known to have formed a fleet. A copy of the variables has not.
    pub(super) formed_host_names: Vec<String>,
}

impl Scope {
    pub(super) fn declares(&self, name: &str) -> bool {
        self.machines.iter().any(|machine| machine.name == name)
    }

    /// A route of the inventory, with the private key that is declared now.
    pub(super) fn with_key(&self, route: &Machine) -> Machine {
        let key_file: Option<PathBuf> = self.machines.iter().find_map(|machine| machine.ssh.key_file.clone());
        Machine { name: route.name.clone(), ssh: Access { key_file, ..route.ssh.clone() } }
    }
}

/// A server that was read.
pub(super) struct Server {
    pub(super) machine: Machine,
    pub(super) found: Found,
    /// The fleet as its node sees it, if that runs.
    pub(super) cluster: Option<v1::ClusterStatus>,
    pub(super) tunnel: Option<Tunnel>,
}

/// A server that could not be read.
pub(super) struct Unreached {
    pub(super) machine: Machine,
    pub(super) failure: Failure,
}

impl Server {
    async fn read(machine: Machine) -> Result<Self, Unreached> {
        let read = async {
            let found = Found::on(&machine).await?;
            if !found.is_running {
                return Ok((found, None, None));
            }
            let tunnel = Ssh::to(&machine).await?.operator().await?;
            let node = Asked { name: machine.name.clone(), socket: tunnel.socket.clone() };
            let status = async { Ok::<_, Failure>(node.open(DEFAULT_TIMEOUT).await?.cluster_status().await?) };
            let no_answer = |failure| anyhow!("{}: its node runs, but does not answer through SSH: {failure}", node.name);
            Ok((found, Some(status.await.map_err(no_answer)?), Some(tunnel)))
        };
        match read.await {
            Ok((found, cluster, tunnel)) => Ok(Self { machine, found, cluster, tunnel }),
            Err(failure) => Err(Unreached { machine, failure }),
        }
    }

    /// The name of the node that is there, or else of the declared one.
    pub(super) fn name(&self) -> &str {
        self.found.owner().unwrap_or(&self.machine.name)
    }

    /// The route to the server, under [`Self::name`].
    pub(super) fn route(&self) -> Machine {
        Machine { name: self.name().to_owned(), ssh: self.machine.ssh.clone() }
    }

    pub(super) fn asked(&self) -> Option<Asked> {
        Some(Asked { name: self.name().to_owned(), socket: self.tunnel.as_ref()?.socket.clone() })
    }

    /// The fleet of its node, if that runs and is in one.
    pub(super) fn fleet(&self) -> Option<&v1::ClusterStatus> {
        self.cluster.as_ref().filter(|cluster| !cluster.fleet_id.is_empty())
    }

    /// The members of that fleet that its node reaches.
    pub(super) fn heard(&self) -> impl Iterator<Item = &v1::NodeRecord> {
        let members = self.fleet().into_iter().flat_map(|fleet| &fleet.nodes);
        members.filter(|summary| summary.heard).filter_map(|summary| summary.node.as_ref())
    }

    /// The release of its running node, or else the installed one.
    pub(super) fn release(&self) -> &str {
        self.heard().find(|record| record.name == self.name()).map_or(&self.found.release, |record| &record.version)
    }
}

#[derive(Default)]
pub(super) struct Survey {
    /// The declared servers that are empty or this fleet's.
    pub(super) servers: Vec<Server>,
    /// The declared servers with a node that is not, and why.
    pub(super) foreign: Vec<(Server, String)>,
    pub(super) unreached: Vec<Unreached>,
    /// This fleet's servers that are no longer declared.
    pub(super) former: Vec<Server>,
    pub(super) former_unreached: Vec<Unreached>,
    /// The newest copy.
    pub(super) inventory: Option<Inventory>,
}

impl Survey {
    pub(super) async fn take(scope: &Scope) -> Self {
        let (declared, unreached) = read_all(scope.machines.iter().cloned()).await;
        let objections: Vec<_> =
            declared.iter().map(|server| ownership::objection(scope, server, &declared, &unreached)).collect();
        let mut survey = Self { unreached, ..Self::default() };
        for (server, objection) in declared.into_iter().zip(objections) {
            match objection {
                Some(why) => survey.foreign.push((server, why)),
                None => survey.servers.push(server),
            }
        }
        let copies = survey.servers.iter().filter(|server| holds_fleet(scope, server));
        survey.inventory = copies.filter_map(|server| server.found.inventory.clone()).max_by_key(|copy| copy.serial);

        // A declared server that has a route's node is that route's server under a new address, unless its node is a leftover.
        let holder = |name: &str| survey.servers.iter().find(|server| server.found.live_owner() == Some(name));
        let is_declared = |route: &&Machine| {
            scope.machines.iter().any(|machine| machine.has_address_of(route))
                || holder(&route.name).is_some_and(|server| server.found.is_running || survey.witness_of(&route.name).is_none())
        };
        let routes = survey.inventory.iter().flat_map(|inventory| &inventory.servers).filter(|route| !is_declared(route));
        let (mut former, former_unreached) = read_all(routes.map(|route| scope.with_key(route))).await;
        former.retain(|server| server.found.is_running || holder(&server.machine.name).is_none());
        // Since then it may have been reinstalled, or given to another fleet.
        former.retain(|server| {
            holds_fleet(scope, server)
                && server.name() == server.machine.name
                && ownership::objection(scope, server, &survey.servers, &survey.unreached).is_none()
        });
        Self { former, former_unreached, ..survey }
    }

    /// Repeats [`Self::take`] while a server that is to be removed may only be rebooting, or a dead node may still count as reachable.
    /// With `removes_all`, the declared servers are to be removed too.
    pub(super) async fn take_settled(scope: &Scope, removes_all: bool) -> Self {
        let began = Instant::now();
        loop {
            let survey = Self::take(scope).await;
            let declared = survey.unreached.iter().filter(|server| removes_all && !server.machine.is_in_cloud());
            let outgoing = survey.former_unreached.iter().chain(declared).map(|server| {
                let silence = if survey.witness_of(&server.machine.name).is_some() { SILENCE_WAIT } else { Duration::ZERO };
                silence.max(removal::patience(&server.machine, &server.failure))
            });
            let is_doubtful = !survey.foreign.is_empty() || !survey.unaccounted(scope).is_empty();
            if began.elapsed() >= outgoing.chain(is_doubtful.then_some(SILENCE_WAIT)).max().unwrap_or_default() {
                return survey;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// This fleet's servers, declared or not, and the empty ones.
    pub(super) fn all(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().chain(&self.former)
    }

    /// The fleet as one of its nodes sees it.
    pub(super) fn fleet(&self) -> Option<&v1::ClusterStatus> {
        self.all().find_map(Server::fleet)
    }

    /// The name of a node that reaches the node `name`.
    pub(super) fn witness_of(&self, name: &str) -> Option<&str> {
        // A node that is merely unreachable by SSH makes its fleet look like another one.
        let unmarked = self.foreign.iter().map(|(server, _)| server).filter(|server| server.found.inventory.is_none());
        self.all().chain(unmarked).find(|server| server.heard().any(|member| member.name == name)).map(Server::name)
    }

    /// The fleet's running nodes to whose servers no route is known.
    pub(super) fn unaccounted(&self, scope: &Scope) -> Vec<&v1::NodeRecord> {
        let mut members = ownership::unaccounted(scope, &self.all().collect::<Vec<_>>(), &self.unreached);
        members.retain(|member| self.former_unreached.iter().all(|server| server.machine.name != member.name));
        members
    }

    /// Fails unless a server that is to be removed, and that could not be read, is gone.
    pub(super) async fn check_gone(&self, scope: &Scope, Unreached { machine, failure }: &Unreached) -> Result<(), Failure> {
        let Failure::Unreachable(why) = failure else { return Err(anyhow!("{failure}").into()) };
        removal::check_gone(machine, why, self.witness_of(&machine.name), &scope.ports).await
    }
}

/// Whether an apply has put something on a server against which [`ownership::objection`] has nothing.
pub(super) fn holds_fleet(scope: &Scope, server: &Server) -> bool {
    server.found.owner().is_some() || (server.found.is_empty() && ownership::is_marked(scope, server))
}

async fn read_all(machines: impl Iterator<Item = Machine>) -> (Vec<Server>, Vec<Unreached>) {
    let (mut servers, mut unreached) = (Vec::new(), Vec::new());
    for outcome in join_all(machines.map(Server::read)).await {
        match outcome {
            Ok(server) => servers.push(server),
            Err(server) => unreached.push(server),
        }
    }
    (servers, unreached)
}

#[cfg(test)]
pub(super) mod tests {
    use causeway_proto::id::NodeId;

    use super::super::desired::tests::{desired, mesh_address};
    use super::*;
    use crate::operate::roster::Roster;

    pub(in super::super) fn node_id(name: &str) -> u64 {
        name.as_bytes()[0].into()
    }

    pub(in super::super) fn empty(name: &str) -> Server {
        Server { machine: desired(&[name]).nodes.remove(0).machine, found: Found::default(), cluster: None, tunnel: None }
    }

    /// With the declared node, and the mark of [`desired`].
    pub(in super::super) fn stopped(name: &str) -> Server {
        let inventory = Some(Inventory::of(&desired(&[name]), None));
        Server { found: Found { birth: format!("{name} 2"), inventory, ..Found::default() }, ..empty(name) }
    }

    /// As [`stopped`], but its node is in `fleet` and reaches `heard`, all of which Terraform has created.
    pub(in super::super) fn running(name: &str, fleet: &str, heard: &[&str]) -> Server {
        let member = |name: &&str| {
            let record = v1::NodeRecord {
                node_id: node_id(name),
                name: (*name).into(),
                mesh_addr: mesh_address(name),
                ..Default::default()
            };
            v1::NodeSummary { node: Some(record), heard: true, ..Default::default() }
        };
        let cluster =
            v1::ClusterStatus { fleet_id: fleet.into(), nodes: heard.iter().map(member).collect(), ..Default::default() };
        let mut server = Server { cluster: Some(cluster), ..stopped(name) };
        server.found.is_running = true;
        server.found.roster = Roster(heard.iter().map(|name| NodeId(node_id(name))).collect());
        server
    }
}

//! One server as a command has found it: its files, and the fleet as its node sees it.

use anyhow::anyhow;
use causeway_rpc::v1;
use futures::future::join_all;

use super::found::Found;
use crate::base::failure::Failure;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::install::machine::spec::Machine;
use crate::install::machine::ssh::{Ssh, Tunnel};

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

    /// The fleet members that this server's node can reach.
    pub(super) fn heard(&self) -> impl Iterator<Item = &v1::NodeRecord> {
        let members = self.fleet().into_iter().flat_map(|fleet| &fleet.nodes);
        members.filter(|summary| summary.heard).filter_map(|summary| summary.node.as_ref())
    }

    /// The release of its running node, or else the installed one.
    pub(super) fn release(&self) -> &str {
        self.heard().find(|record| record.name == self.name()).map_or(&self.found.release, |record| &record.version)
    }
}

pub(super) async fn read_all(machines: impl Iterator<Item = Machine>) -> (Vec<Server>, Vec<Unreached>) {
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
    use super::super::inventory::Inventory;
    use super::*;
    use crate::operate::roster::Roster;

    pub(in super::super) fn node_id(name: &str) -> u64 {
        name.as_bytes()[0].into()
    }

    pub(in super::super) fn empty(name: &str) -> Server {
        Server { machine: desired(&[name]).nodes.remove(0).machine, found: Found::default(), cluster: None, tunnel: None }
    }

    /// A server with the declared node, stopped, and the mark of [`desired`].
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

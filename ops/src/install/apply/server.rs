//! One server as a command has found it: its files, and the fleet as its node sees it.

use std::rc::Rc;

use anyhow::anyhow;
use causeway_rpc::v1;
use futures::future::join_all;

use super::found::Found;
use super::host::{Connection, Host};
use super::scope::Place;
use crate::base::failure::Failure;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::install::machine::removal;

/// A server that was read.
pub(super) struct Server {
    /// The name of the node that it should have.
    pub(super) expected: String,
    pub(super) host: Rc<dyn Host>,
    pub(super) found: Found,
    /// The fleet as its node sees it, if that runs.
    pub(super) cluster: Option<v1::ClusterStatus>,
    connection: Option<Connection>,
}

/// A server that could not be read.
pub(super) struct Unreached {
    pub(super) name: String,
    pub(super) host: Rc<dyn Host>,
    pub(super) failure: Failure,
}

impl Unreached {
    /// The failure, and the Terraform variable that the operator should check.
    pub(super) fn with_remedy(&self) -> String {
        self.host.machine().map_or_else(|| self.failure.to_string(), |machine| removal::with_remedy(machine, &self.failure))
    }
}

impl Server {
    async fn read((name, host): Place) -> Result<Self, Unreached> {
        let read = async {
            let found = host.read().await?;
            if !found.is_running {
                return Ok((found, None, None));
            }
            let connection = host.connect().await?;
            let node = Asked { name: name.clone(), socket: connection.socket.clone() };
            let status = async { Ok::<_, Failure>(node.open(DEFAULT_TIMEOUT).await?.cluster_status().await?) };
            let no_answer = |failure| anyhow!("{name}: its node runs, but does not answer: {failure}");
            Ok((found, Some(status.await.map_err(no_answer)?), Some(connection)))
        };
        let mut server = match read.await {
            Ok((found, cluster, connection)) => Self { expected: name, host, found, cluster, connection },
            Err(failure) => return Err(Unreached { name, host, failure }),
        };
        if server.found.release.is_empty() {
            server.found.release = server.release().to_owned();
        }
        Ok(server)
    }

    /// The name of the node that is there, or else of the expected one.
    pub(super) fn name(&self) -> &str {
        self.found.owner().unwrap_or(&self.expected)
    }

    pub(super) fn place(&self) -> Place {
        (self.name().to_owned(), Rc::clone(&self.host))
    }

    pub(super) fn asked(&self) -> Option<Asked> {
        Some(Asked { name: self.name().to_owned(), socket: self.connection.as_ref()?.socket.clone() })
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

pub(super) async fn read_all(places: impl Iterator<Item = Place>) -> (Vec<Server>, Vec<Unreached>) {
    let (mut servers, mut unreached) = (Vec::new(), Vec::new());
    for outcome in join_all(places.map(Server::read)).await {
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
        let host = desired(&[name]).nodes.remove(0).host;
        Server { expected: name.to_owned(), host, found: Found::default(), cluster: None, connection: None }
    }

    pub(in super::super) fn with(name: &str, found: Found) -> Server {
        Server { found, ..empty(name) }
    }

    pub(in super::super) fn unreached(name: &str) -> Unreached {
        Unreached { name: name.to_owned(), host: empty(name).host, failure: anyhow!("{name} is down").into() }
    }

    /// A server with the declared node, stopped, and the mark of [`desired`].
    pub(in super::super) fn stopped(name: &str) -> Server {
        let inventory = Some(desired(&[name]).inventory(None));
        Server { found: Found { birth: format!("{name} 2"), inventory, has_data: true, ..Found::default() }, ..empty(name) }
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

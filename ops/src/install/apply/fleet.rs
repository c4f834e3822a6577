//! Connects to the operator sockets of all nodes of a fleet, and runs fleet-wide operations through them.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use causeway_proto::key::MeshKey;
use causeway_proto::time::whole_ms;
use causeway_rpc::v1;
use futures::future::{join_all, try_join_all};
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use super::host::{Connection, Host};
use super::scope::Place;
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT, Settings};
use crate::install::machine::spec::Wanted;
use crate::install::paths::ROSTER;
use crate::observe::health::Summary;
use crate::operate::members::Members;
use crate::operate::mesh_key;
use crate::operate::release::Release;
use crate::operate::rollout::{self, RolloutArgs, Step};
use crate::operate::roster::{Removals, Roster, Store};
use crate::publish::headscale::for_headscale;

/// The hosts of a fleet, with open connections to their nodes.
pub(crate) struct Fleet {
    hosts: Vec<Rc<dyn Host>>,
    /// The name and operator socket of each node.
    pub asked: Vec<Asked>,
    _connections: Vec<Connection>,
}

/// The fleet's status: the JSON output of `machine status`.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Status {
    /// Whether the fleet has no problems.
    pub healthy: bool,
    /// One sentence for each problem.
    pub problems: Vec<String>,
    /// Empty until the fleet is formed.
    pub fleet_id: String,
    /// Name of the leader; empty while none is known.
    pub leader: String,
    /// Release of each node, by its name.
    pub nodes: std::collections::BTreeMap<String, String>,
    /// The map that the fleet serves; null until there is one.
    pub derp_map: Value,
    /// The same map as YAML, for Headscale.
    pub headscale_yaml: String,
}

/// The map that the fleet serves. Null until there is one.
pub(super) async fn served_map(operator: &mut Operator) -> Value {
    let map = operator.get_derp_map(v1::GetDerpMapRequest::default()).await;
    map.ok().and_then(|map| serde_json::from_str(&map.into_inner().json).ok()).unwrap_or_default()
}

impl Fleet {
    /// # Errors
    /// [`Failure::Unreachable`], naming a machine that does not answer.
    pub(crate) async fn reach(places: &[Place]) -> Result<Self, Failure> {
        let connections = try_join_all(places.iter().map(|(_, host)| host.connect())).await?;
        let asked = places.iter().zip(&connections);
        let asked =
            asked.map(|((name, _), connection)| Asked { name: name.clone(), socket: connection.socket.clone() }).collect();
        Ok(Self { hosts: places.iter().map(|(_, host)| Rc::clone(host)).collect(), asked, _connections: connections })
    }

    /// Runs `work` with the nodes whose machines answer, and reports the others: a machine that is down must not hold up a revocation.
    pub(crate) async fn with_reachable<T>(places: &[Place], work: impl AsyncFnOnce(&[Asked]) -> T) -> T {
        let reached = join_all(places.chunks(1).map(Self::reach)).await;
        reached.iter().filter_map(|fleet| fleet.as_ref().err()).for_each(|failure| note(&failure.to_string()));
        let nodes: Vec<Asked> = reached.iter().flatten().flat_map(|fleet| fleet.asked.clone()).collect();
        work(&nodes).await
    }

    /// The nodes of these machines, with the named ones as voters.
    ///
    /// # Errors
    /// If a node does not answer.
    pub(crate) async fn members(&self, voters: &[String]) -> Result<Members, Failure> {
        let mut members = Members::default();
        for (node, id) in self.asked.iter().zip(try_join_all(self.asked.iter().map(Asked::id)).await?) {
            members.present.insert(id);
            if voters.contains(&node.name) {
                members.voters.insert(id);
            }
        }
        Ok(members)
    }

    pub(crate) async fn status_of(&self, health: &Summary) -> Status {
        let mut derp_map = Value::Null;
        if let Some(node) = self.asked.first()
            && let Ok(mut operator) = node.open(DEFAULT_TIMEOUT).await
        {
            derp_map = served_map(&mut operator).await;
        }
        Status {
            healthy: health.is_healthy(),
            problems: health.problems.clone(),
            fleet_id: health.cluster.fleet_id.clone(),
            leader: health.leader().to_owned(),
            nodes: health.members().map(|record| (record.name.clone(), record.version.clone())).collect(),
            headscale_yaml: for_headscale(&derp_map),
            derp_map,
        }
    }

    /// Rotates the mesh key of all nodes to `key`: first adds it as the next key, then makes it the current one
    /// (`docs/operations/rotation.md`). Returns whether the key changed on any node.
    ///
    /// # Errors
    /// If the rotation has not finished within `wait`. The error names the obstacle.
    pub(crate) async fn change_mesh_key(&self, key: &MeshKey, wait: Duration) -> Result<bool, Failure> {
        let deadline = Instant::now() + wait;
        let key = key.expose_hex();
        let tell = async |wanted: &Wanted| try_join_all(self.hosts.iter().map(|host| host.settle(wanted))).await;
        let wait_ms = whole_ms(wait);
        let settled = tell(&Wanted { next_mesh_key: Some(key.clone()), wait_ms, ..Wanted::default() }).await?;
        let with_next = self.asked.iter().zip(settled).filter(|(_, settled)| settled.has_next_mesh_key);
        let behind: Vec<&Asked> = with_next.map(|(node, _)| node).collect();
        if behind.is_empty() {
            return Ok(false);
        }
        mesh_key::wait_next_in_use(behind, deadline).await?;
        tell(&Wanted { mesh_key: Some(key), wait_ms, ..Wanted::default() }).await?;
        Ok(true)
    }

    /// Installs `release` on the nodes that `args` selects, one at a time. `way_back` completes the advice "roll back with".
    pub(crate) async fn roll_out(
        &self,
        release: &Release,
        args: RolloutArgs,
        way_back: &str,
        settings: &Settings,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let install = async |name: &str, step| {
            let place = self.asked.iter().position(|node| node.name == name).context("it is not among the nodes")?;
            match step {
                Step::Await => self.hosts[place].await_installer(release).await,
                Step::Install => self.hosts[place].install(release, true).await,
            }
        };
        let args = RolloutArgs { to: Some(release.version.clone()), ..args };
        rollout::run_with(args, install, way_back, &crate::operate::members::through_voter(&self.asked, settings).await?, output)
            .await
    }
}

/// Stores a copy of the roster on every machine, so that it survives the loss of any machine or of the computer that runs
/// Terraform.
impl Store for Fleet {
    async fn load(&self) -> Result<Option<Roster>, Failure> {
        let copies = try_join_all(self.hosts.iter().map(|host| host.load(ROSTER))).await?;
        let mut roster: Option<Roster> = None;
        for (node, text) in self.asked.iter().zip(copies).filter(|(_, text)| !text.is_empty()) {
            let copy = Roster::parse(&text).with_context(|| format!("{}: {ROSTER}", node.name))?;
            roster.get_or_insert_default().0.extend(copy.0);
        }
        Ok(roster)
    }

    async fn save(&self, roster: &Roster) -> Result<(), Failure> {
        let text = roster.to_json();
        try_join_all(self.hosts.iter().map(|host| host.store(ROSTER, &text))).await.map(drop)
    }

    fn removals(&self) -> Removals {
        Removals::of_terraform()
    }
}

//! Reads all that the steps of an apply depend on, in parallel and without changing anything.

use std::collections::BTreeMap;

use anyhow::Context;
use causeway_proto::key::MeshKey;
use causeway_rpc::v1;
use futures::future::join_all;
use serde_json::Value;

use super::desired::Desired;
use super::fleet::served_map;
use super::host::Differences;
use super::inventory::{Inventory, Owner};
use super::plan::{Plan, Task};
use super::scope::{Covered, Kept};
use super::server::Server;
use super::survey::Survey;
use super::{link, policy};
use crate::base::failure::Failure;
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT, Settings};
use crate::install::machine::spec::Machine;
use crate::install::paths::INVENTORY;
use crate::operate::mesh_key;
use crate::publish::settings::MapSettings;

#[derive(Default)]
pub(crate) struct Observed {
    pub(super) survey: Survey,
    /// The key in `mesh_key_file`.
    pub(super) key: Option<MeshKey>,
    /// The nodes that stay, by name.
    pub(super) nodes: BTreeMap<String, Existing>,
    /// The fleet's settings. `None` unless a voter with a quorum has answered.
    pub(super) fleet: Option<FleetSettings>,
    /// The line of the step that applies the declared policy to a fleet that has none. `None` if none is declared.
    pub(super) first_policy: Option<String>,
    pub(super) link: link::Observed,
    /// What could not be compared.
    pub(super) failures: Vec<String>,
}

#[derive(Default)]
pub(super) struct Existing {
    pub(super) differences: Differences,
    pub(super) drain: Option<v1::DrainStatus>,
}

#[derive(Default)]
pub(super) struct FleetSettings {
    pub(super) policy: Option<policy::Change>,
    pub(super) has_other_map: bool,
    map: Value,
}

/// The Terraform state that has marked the declared servers last. A mark with the declared name comes first.
pub(crate) async fn marked_by(desired: &Desired) -> Option<Owner> {
    let marks = join_all(desired.nodes.iter().map(|node| node.host.load(INVENTORY))).await;
    let marks = marks.into_iter().filter_map(|text| Inventory::parse(&text.ok()?).ok()).filter(|mark| mark.owner.state.is_some());
    marks.max_by_key(|mark| (mark.owner.name == desired.name, mark.serial)).map(|mark| mark.owner)
}

impl Observed {
    /// # Errors
    /// If a local file is invalid, or a node is too old.
    pub(crate) async fn take(desired: &Desired, settings: &Settings) -> Result<Self, Failure> {
        let first_policy = policy::line(desired)?;
        let key = desired.mesh_key_file.as_deref().map(mesh_key::read).transpose().context("mesh_key_file")?;
        let survey = Survey::take_settled(&desired.scope()?).await;
        survey.all().filter_map(|server| server.cluster.as_ref()).try_for_each(v1::ClusterStatus::check_releases)?;

        let plan = Plan::new(desired, &survey, key.as_ref());
        let (mut nodes, mut failures) = (BTreeMap::new(), Vec::new());
        let staying: Vec<&Task<'_>> = plan.tasks.iter().filter(|task| !task.is_new()).collect();
        for (task, existing) in staying.iter().zip(join_all(staying.iter().map(|task| existing(task))).await) {
            match existing {
                Ok(existing) => drop(nodes.insert(task.name().to_owned(), existing)),
                Err(failure) => failures.push(failure.to_string()),
            }
        }
        let with_quorum = plan.policy_servers().into_iter().filter(|server| server.fleet().is_some_and(|fleet| fleet.quorum));
        let with_quorum: Vec<Asked> = with_quorum.filter_map(Server::asked).collect();
        let mut voter = policy::voter(&with_quorum, settings).await.ok();
        let fleet = match &mut voter {
            Some(voter) => Some(fleet_settings(desired, voter).await?),
            None => None,
        };
        let link = link::Observed::take(desired, &survey, voter.as_mut()).await;
        Ok(Self { survey, key, nodes, fleet, first_policy, link, failures })
    }

    /// The DERP map that the fleet serves, and the release of each node. `None` without a quorum.
    pub(crate) fn outputs(&self) -> Option<(String, BTreeMap<String, String>)> {
        let records = self.survey.fleet()?.nodes.iter().filter_map(|summary| summary.node.clone());
        Some((self.fleet.as_ref()?.map.to_string(), records.map(|record| (record.name, record.version)).collect()))
    }

    /// What a destroy needs while an apply is unfinished. A server that does not answer keeps its route from `before`, since its
    /// new one may be mistyped.
    pub(crate) fn servers(&self, desired: &Desired, before: &Kept) -> Kept {
        let is_silent = |route: &&Machine| self.survey.unreached.iter().any(|server| server.name == route.name);
        let reached = self.survey.servers.iter().filter_map(|server| server.host.machine());
        let machines = reached.chain(before.machines.iter().filter(is_silent)).cloned().collect();
        let link = if self.link.problems.is_empty() { desired.link_machine() } else { before.link.as_ref() };
        Kept { fleet_id: self.survey.fleet_id().to_owned(), machines, link: link.cloned(), ..desired.kept() }
    }

    pub(crate) fn covered(&self, desired: &Desired) -> Covered {
        let machines = desired.nodes.iter().filter_map(|node| node.host.machine()).chain(self.survey.former_routes());
        Covered {
            fleet_id: self.survey.fleet_id().to_owned(),
            machines: machines.map(Machine::without_key).collect(),
            state_dir: desired.kept().state_dir,
            has_nodes: self.survey.all().any(|server| !server.found.is_empty()),
        }
    }
}

async fn existing(task: &Task<'_>) -> Result<Existing, Failure> {
    let differences = task.server.host.compare(task.desired, &task.server.found).await?;
    let Some(node) = task.server.asked() else { return Ok(Existing { differences, drain: None }) };
    // An error counts as not draining.
    let drain = node.open(DEFAULT_TIMEOUT).await?.drain_status("").await.ok();
    Ok(Existing { differences, drain: drain.filter(|drain| drain.stage() != v1::DrainStage::Serving) })
}

async fn fleet_settings(desired: &Desired, voter: &mut Operator) -> Result<FleetSettings, Failure> {
    let current = MapSettings::from_message(voter.get_derp_map_settings(v1::GetDerpMapSettingsRequest {}).await?.into_inner());
    let has_other_map = desired.derp_map.as_ref().is_some_and(|wanted| current != MapSettings::from_message(wanted.to_message()));
    Ok(FleetSettings { policy: policy::compare(desired, voter).await?, has_other_map, map: served_map(voter).await })
}

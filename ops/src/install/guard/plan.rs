//! Parses the parts of `terraform show -json PLAN` that concern a fleet.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use crate::install::apply::step::Step;

/// The resource types of cloud machines.
const MACHINE_TYPES: [&str; 3] = ["aws_instance", "digitalocean_droplet", "hcloud_server"];
/// The type of the resource that stands for a node on an existing server or on this machine. The guard makes it up.
const OWN_MACHINE: &str = "causeway_node";
/// The part of a resource address with which a region module calls the module of one node.
const NODE_CALL: &str = ".module.node[\"";

/// Maximum number of nodes in a plan, far more than a fleet has. The rules walk the plan once for each region and each
/// removed node.
const NODES_MAX: usize = 1024;

/// A Terraform plan.
#[derive(Debug, Deserialize)]
pub(crate) struct Plan {
    #[serde(default)]
    pub(super) resource_changes: Vec<ResourceChange>,
    #[serde(default)]
    pub(super) output_changes: BTreeMap<String, Change>,
    #[serde(default)]
    variables: BTreeMap<String, Variable>,
    #[serde(default)]
    configuration: Value,
    #[serde(default)]
    errored: bool,
    /// Only a plan has this field, which distinguishes it from Terraform's other JSON output.
    #[serde(rename = "planned_values")]
    _planned_values: Value,
}

#[derive(Debug, Default, Deserialize)]
struct Variable {
    #[serde(default)]
    value: Value,
}

/// The planned change of one resource.
#[derive(Debug, Deserialize)]
pub(super) struct ResourceChange {
    pub(super) address: String,
    #[serde(default)]
    module_address: String,
    #[serde(default, rename = "type")]
    pub(super) kind: String,
    #[serde(default)]
    pub(super) name: String,
    pub(super) change: Change,
}

/// The actions on a resource, with its values before and after.
#[derive(Debug, Deserialize)]
pub(super) struct Change {
    #[serde(default)]
    actions: Vec<String>,
    #[serde(default)]
    pub(super) before: Value,
    #[serde(default)]
    pub(super) after: Value,
}

/// Why a file is not a plan.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoPlan {
    /// The file is not valid JSON.
    #[error("invalid JSON: {0}; create a plan with `terraform plan -out=PLAN`, and print it with `terraform show -json PLAN`")]
    Json(serde_json::Error),
    /// The file is a Terraform state, from `terraform show -json` without a plan file.
    #[error("this is a Terraform state, not a plan: pass the plan file to `terraform show -json PLAN`")]
    State,
    /// `terraform plan` has failed, so the plan is incomplete.
    #[error("this plan has ended in an error: fix that, and plan again")]
    Errored,
    /// The file is some other JSON.
    #[error("not a plan as printed by `terraform show -json PLAN`: {0}")]
    Other(serde_json::Error),
}

impl Plan {
    /// Reads a plan.
    ///
    /// # Errors
    /// [`NoPlan`] if the text is not a plan.
    pub(crate) fn read(text: &str) -> Result<Self, NoPlan> {
        let value: Value = serde_json::from_str(text).map_err(NoPlan::Json)?;
        let is_state = value.get("values").is_some() && value.get("planned_values").is_none();
        if is_state {
            return Err(NoPlan::State);
        }
        let mut plan = Self::deserialize(value).map_err(NoPlan::Other)?;
        if plan.errored {
            return Err(NoPlan::Errored);
        }
        plan.add_own_machines();
        let regions = plan.variable("regions").as_object().map_or(0, serde_json::Map::len);
        if regions.max(plan.lost().len()) > NODES_MAX {
            let why = format!("it has too many regions, or removes too many nodes: the limit is {NODES_MAX}");
            return Err(NoPlan::Other(serde::de::Error::custom(why)));
        }
        Ok(plan)
    }

    /// Adds a resource for each node that has no cloud machine, from the steps of the fleet.
    fn add_own_machines(&mut self) {
        let removed: BTreeSet<&str> = self.steps().filter_map(Step::removed_by).collect();
        let listed = self.declared().into_iter().filter_map(|[before, _]| before["nodes"].as_object()).flatten();
        let in_cloud: BTreeSet<&str> = self.machines().map(|(node, _)| node).collect();
        let nodes: BTreeSet<&str> = listed.map(|(node, _)| &**node).chain(removed.iter().copied()).collect();
        let machine = |node: &&str| {
            let stays = self.declared().is_some_and(|[_, after]| !after["nodes"][node].is_null());
            let actions = [("delete", removed.contains(node)), ("create", removed.contains(node) && stays)];
            let actions = actions.iter().filter(|(_, applies)| *applies).map(|(action, _)| (*action).to_owned()).collect();
            ResourceChange {
                address: (*node).to_owned(),
                module_address: format!("{NODE_CALL}{node}\"]"),
                kind: OWN_MACHINE.to_owned(),
                name: String::new(),
                change: Change { actions, before: Value::Bool(true), after: Value::Null },
            }
        };
        let machines: Vec<ResourceChange> = nodes.difference(&in_cloud).map(machine).collect();
        self.resource_changes.extend(machines);
    }

    pub(super) fn fleet(&self) -> Option<&Change> {
        Some(&self.resource_changes.iter().find(|resource| resource.kind == "causeway_fleet")?.change)
    }

    /// The lines of the fleet's steps. There are none while a new cloud machine makes them unknown.
    pub(super) fn steps(&self) -> impl Iterator<Item = &str> + Clone {
        self.fleet().and_then(|fleet| fleet.after["steps"].as_array()).into_iter().flatten().filter_map(Value::as_str)
    }

    /// The machine of every node, whether it changes or not.
    pub(super) fn machines(&self) -> impl Iterator<Item = (&str, &ResourceChange)> {
        let machines = self.resource_changes.iter().filter(|resource| resource.is_machine());
        machines.filter_map(|machine| Some((machine.node()?, machine)))
    }

    /// The nodes whose machine is destroyed or replaced.
    pub(super) fn lost(&self) -> BTreeMap<&str, &ResourceChange> {
        self.machines().filter(|(_, machine)| machine.change.deletes()).collect()
    }

    /// The nodes whose machine is replaced.
    pub(super) fn replaced(&self) -> BTreeMap<&str, &ResourceChange> {
        self.machines().filter(|(_, machine)| machine.change.deletes() && machine.change.creates()).collect()
    }

    /// Whether a node leaves gracefully when its machine is destroyed, which includes waiting for the maintenance lease.
    pub(super) fn leaves(&self, node: &str) -> bool {
        let is_hook = |resource: &ResourceChange| resource.kind == OWN_MACHINE || resource.name == "member";
        self.resource_changes
            .iter()
            .any(|resource| is_hook(resource) && resource.node() == Some(node) && resource.change.deletes())
    }

    /// The `-parallelism` that Terraform needs: one worker for each node that waits for the lease, plus the default of ten.
    #[must_use]
    pub(crate) fn parallelism(&self) -> usize {
        self.lost().values().filter(|machine| machine.kind != OWN_MACHINE).count() + 10
    }

    /// A variable of the root module, or null if it does not exist.
    pub(super) fn variable(&self, name: &str) -> &Value {
        self.variables.get(name).map_or(&Value::Null, |variable| &variable.value)
    }

    /// The configuration of a module, such as `module.region["fra"].module.node["fra-1"]`.
    pub(super) fn module(&self, address: &str) -> &Value {
        let (mut module, mut rest) = (&self.configuration["root_module"], address);
        while let Some((_, name)) = rest.split_once("module.") {
            let end = name.find(['.', '[']).unwrap_or(name.len());
            module = &module["module_calls"][&name[..end]]["module"];
            // Skip the instance key in brackets, which may contain any character, including dots.
            rest = name[end..].strip_prefix('[').map_or(&name[end..], |key| key.split_once("\"]").map_or("", |(_, rest)| rest));
        }
        module
    }

    /// The fleet's `summary` before and after the plan. `None` for a new fleet. Values that are not known yet are null.
    pub(super) fn declared(&self) -> Option<[&Value; 2]> {
        let fleet = self.fleet().filter(|fleet| !fleet.before["summary"].is_null())?;
        Some([&fleet.before["summary"], &fleet.after["summary"]])
    }

    /// The nodes for which a cloud machine is created.
    pub(super) fn created(&self) -> impl Iterator<Item = &str> {
        self.machines().filter(|(_, machine)| machine.change.creates() && machine.kind != OWN_MACHINE).map(|(node, _)| node)
    }

    /// The current and the planned voters.
    pub(super) fn voters(&self) -> BTreeSet<&str> {
        let nodes = self.declared().into_iter().flatten().filter_map(|fleet| fleet["nodes"].as_object()).flatten();
        nodes.filter(|(_, node)| node["voter"] == true).map(|(name, _)| &**name).collect()
    }
}

impl ResourceChange {
    fn is_machine(&self) -> bool {
        MACHINE_TYPES.contains(&&*self.kind) || self.kind == OWN_MACHINE
    }

    /// The node to which this resource belongs.
    pub(super) fn node(&self) -> Option<&str> {
        let (_, node) = self.module_address.split_once(NODE_CALL)?;
        node.split_once("\"]").map(|(node, _)| node)
    }

    /// The module of its node, and that of its region.
    pub(super) fn modules(&self) -> [&str; 2] {
        let region = self.module_address.split_once(NODE_CALL).map_or("", |(region, _)| region);
        [&self.module_address, region]
    }
}

impl Change {
    pub(super) fn deletes(&self) -> bool {
        self.has("delete")
    }

    pub(super) fn creates(&self) -> bool {
        self.has("create")
    }

    /// Whether an existing resource is updated, replaced or destroyed.
    pub(super) fn alters(&self) -> bool {
        self.deletes() || self.has("update")
    }

    fn has(&self, wanted: &str) -> bool {
        self.actions.iter().any(|action| action == wanted)
    }
}

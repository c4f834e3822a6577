//! Parses the parts of `terraform show -json PLAN` that concern a fleet.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

/// The resource types of cloud machines.
const MACHINE_TYPES: [&str; 3] = ["aws_instance", "digitalocean_droplet", "hcloud_server"];
/// The names of the `terraform_data` resources that represent machines in modules which use only the built-in provider.
const MACHINE_NAMES: [&str; 2] = ["machine", "process"];
/// The names of the `terraform_data` resources that make their node leave gracefully when they are destroyed.
const HOOK_NAMES: [&str; 2] = ["machine", "member"];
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
        plan.add_existing_servers();
        let regions = plan.variable("regions").as_object().map_or(0, serde_json::Map::len);
        if regions.max(plan.lost().len()) > NODES_MAX {
            let why = format!("it has too many regions, or removes too many nodes: the limit is {NODES_MAX}");
            return Err(NoPlan::Other(serde::de::Error::custom(why)));
        }
        Ok(plan)
    }

    /// Adds a synthetic machine resource for each node on an existing (non-cloud) server. Since 0.6.0 such a node has no resource
    /// of its own, and is listed only in the `converge` resource.
    fn add_existing_servers(&mut self) {
        let Some([before, after]) = self.converged().map(|fleets| fleets.map(|fleet| fleet["nodes"].clone())) else { return };
        // Ignore the per-node resource of an earlier release: the plan destroys it, but the node itself stays.
        let stays = |resource: &ResourceChange| resource.node().is_some_and(|node| !after[node]["server"].is_null());
        self.resource_changes.retain(|resource| !(resource.is_machine() && stays(resource)));
        for (node, was) in before.as_object().into_iter().flatten().filter(|(_, was)| !was["server"].is_null()) {
            let actions: &[&str] = match &after[node] {
                Value::Null => &["delete"],
                is if is["generation"] != was["generation"] => &["delete", "create"],
                _ => &[],
            };
            let actions = actions.iter().map(|action| (*action).to_owned()).collect();
            self.resource_changes.push(ResourceChange {
                address: node.clone(),
                module_address: format!("{NODE_CALL}{node}\"]"),
                kind: "terraform_data".to_owned(),
                name: "machine".to_owned(),
                change: Change { actions, before: was.clone(), after: after[node].clone() },
            });
        }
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
        let is_hook = |resource: &ResourceChange| resource.kind == "terraform_data" && HOOK_NAMES.contains(&&*resource.name);
        self.resource_changes
            .iter()
            .any(|resource| is_hook(resource) && resource.node() == Some(node) && resource.change.deletes())
    }

    /// The `-parallelism` that Terraform needs: one worker for each node that waits for the lease, plus the default of ten.
    #[must_use]
    pub(crate) fn parallelism(&self) -> usize {
        self.lost().len() + 10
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

    /// The fleet's declaration in the `converge` resource, before and after the plan. `None` for a new fleet. Values that are not
    /// known yet are null.
    pub(super) fn converged(&self) -> Option<[&Value; 2]> {
        let is_converge = |resource: &&ResourceChange| resource.kind == "terraform_data" && resource.name == "converge";
        let change = &self.resource_changes.iter().find(is_converge)?.change;
        (!change.before.is_null()).then(|| [&change.before["triggers_replace"], &change.after["triggers_replace"]])
    }

    /// The nodes for which a machine is created. `in_cloud_only` leaves out those that `causeway machine apply` installs.
    pub(super) fn created(&self, in_cloud_only: bool) -> impl Iterator<Item = &str> {
        let created = self.machines().filter(|(_, machine)| machine.change.creates());
        created.filter(move |(_, machine)| !in_cloud_only || MACHINE_TYPES.contains(&&*machine.kind)).map(|(node, _)| node)
    }

    /// The current and the planned voters.
    pub(super) fn voters(&self) -> BTreeSet<String> {
        // The `operate` module replaces its `initialise` resource when the voters change. They are the only list in that
        // resource.
        let formed =
            self.resource_changes.iter().filter(|resource| resource.kind == "terraform_data" && resource.name == "initialise");
        let triggers = formed.filter_map(|resource| resource.change.before["triggers_replace"].as_array()).flatten();
        let before = triggers.filter_map(Value::as_array).flatten().filter_map(Value::as_str).map(str::to_owned);
        let converged = self.converged().into_iter().filter_map(|[before, _]| before["voters"].as_array()).flatten();
        let before = before.chain(converged.filter_map(Value::as_str).map(str::to_owned));
        let nodes = self.converged().into_iter().filter_map(|[before, _]| before["nodes"].as_object()).flatten();
        let before = before.chain(nodes.filter(|(_, node)| node["voter"] == true).map(|(name, _)| name.clone()));
        let regions = self.variable("regions").as_object().into_iter().flatten();
        let wished = regions.flat_map(|(code, region)| {
            // Cap the untrusted number at the maximum number of voters.
            let voters = region["voters"].as_u64().unwrap_or_default().min(5);
            (1..=voters).map(move |ordinal| format!("{code}-{ordinal}"))
        });
        before.chain(wished).collect()
    }
}

impl ResourceChange {
    fn is_machine(&self) -> bool {
        MACHINE_TYPES.contains(&&*self.kind) || (self.kind == "terraform_data" && MACHINE_NAMES.contains(&&*self.name))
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

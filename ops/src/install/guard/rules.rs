//! The guard's rules. Each is a function that lists the violations in a plan.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Plan;
use super::plan::{Change, ResourceChange};
use crate::install::apply::step::{FORM, Step};

/// Public addresses that belong to a node's name and outlive its machines.
const ADDRESS_TYPES: [&str; 6] = [
    "aws_eip",
    "aws_network_interface",
    "digitalocean_reserved_ip",
    "digitalocean_reserved_ipv6",
    "hcloud_floating_ip",
    "hcloud_primary_ip",
];

/// Keys and certificates that Terraform itself may keep.
const AUTHORITY_TYPES: [&str; 3] = ["tls_locally_signed_cert", "tls_private_key", "tls_self_signed_cert"];

/// The name of the field that holds the fleet's CA, in any resource.
const CA_FIELD: &str = "ca_pem";

/// Maximum depth to which nested values are searched.
const DEPTH_MAX: usize = 16;

pub(super) fn voters(plan: &Plan) -> Vec<String> {
    let voters = plan.voters();
    let lost: Vec<&str> = plan.lost().into_keys().filter(|node| voters.contains(node) && !plan.leaves(node)).collect();
    let bearable = voters.len().saturating_sub(1) / 2;
    if lost.len() <= bearable {
        return Vec::new();
    }
    vec![format!(
        "{} of the {} voters would be removed at once ({}) without leaving gracefully, and the fleet can lose {bearable}: \
         change them one at a time",
        lost.len(),
        voters.len(),
        lost.join(", ")
    )]
}

pub(super) fn region_ids(plan: &Plan) -> Vec<String> {
    let Some([is, wished]) = plan.declared().map(|fleets| fleets.map(region_ids_in)) else { return Vec::new() };
    let changed = wished.iter().filter_map(|(code, wished)| {
        let before = is.get(code).filter(|before| *before != wished)?;
        Some(format!(
            "the id of region {code} would change from {before} to {wished}: clients store region ids, so never change one"
        ))
    });
    let moved = wished.iter().filter_map(|(code, number)| {
        let (other, _) = is.iter().find(|(other, before)| *before == number && *other != code)?;
        Some(format!("id {number} belongs to region {other} and would be reused for {code}: give a new region an unused id"))
    });
    changed.chain(moved).collect()
}

fn region_ids_in(fleet: &Value) -> BTreeMap<&str, u64> {
    let nodes = fleet["nodes"].as_object().into_iter().flatten();
    nodes.filter_map(|(name, node)| Some((name.rsplit_once('-')?.0, node["region_id"].as_u64()?))).collect()
}

pub(super) fn unlink(plan: &Plan) -> Vec<String> {
    Vec::from_iter(
        Step::unlink(plan.steps())
            .then(|| "Headscale would be unlinked, so its clients would lose the fleet's relays".to_owned()),
    )
}

pub(super) fn fleet(plan: &Plan) -> Vec<String> {
    let has_run = |fleet: &Change| fleet.before["releases"].as_object().is_some_and(|nodes| !nodes.is_empty());
    let ends = |fleet: &&Change| fleet.deletes() || (has_run(fleet) && plan.steps().any(|step| step.starts_with(FORM)));
    Vec::from_iter(plan.fleet().filter(ends).map(|_| "the whole fleet would be removed".to_owned()))
}

pub(super) fn addresses(plan: &Plan) -> Vec<String> {
    let given_back =
        plan.resource_changes.iter().filter(|resource| ADDRESS_TYPES.contains(&&*resource.kind) && resource.change.deletes());
    given_back
        .map(|address| {
            format!("{} would be released, which breaks DERP maps and firewall rules that contain this address", address.address)
        })
        .collect()
}

pub(super) fn rolling(plan: &Plan) -> Vec<String> {
    let replaced = plan.replaced();
    if replaced.len() < 2 {
        return Vec::new();
    }
    let names = replaced.keys().copied().collect::<Vec<_>>().join(", ");
    let mut reasons = Vec::new();
    if plan.variable("fleet")["join"] == "operator" {
        reasons.push(format!(
            "{names} would be replaced, and with `join = \"operator\"` none is enrolled until all exist: replace them one at \
             a time"
        ));
    }
    let rolls = |machine: &ResourceChange| {
        let [_, region] = machine.modules();
        plan.module(region)["outputs"]["rolls"]["expression"]["constant_value"] != false
    };
    let stuck: Vec<&str> = replaced.iter().filter(|(_, machine)| !rolls(machine)).map(|(node, _)| *node).collect();
    if stuck.len() > 1 {
        reasons.push(format!(
            "{} would be replaced together, and their target does not support rolling replacement: change them one at a time",
            stuck.join(", ")
        ));
    }
    let in_the_way: BTreeSet<&str> = replaced.values().flat_map(|machine| altered_below(plan, machine)).collect();
    for resource in in_the_way {
        reasons.push(format!(
            "{resource} changes, and the machines {names} depend on it, so each would wait until all are destroyed: apply \
             that change separately"
        ));
    }
    reasons
}

/// The changing resources that a machine refers to: those in its node's module, and those that the region passes to that
/// module.
fn altered_below<'a>(plan: &'a Plan, machine: &ResourceChange) -> Vec<&'a str> {
    let [node, region] = machine.modules();
    let module = plan.module(node);
    let resources = module["resources"].as_array().into_iter().flatten();
    let own = resources.filter(|resource| resource["type"] == machine.kind.as_str() && resource["name"] == machine.name.as_str());
    let mut own_references = BTreeSet::new();
    own.for_each(|resource| references(&resource["expressions"], 0, &mut own_references));
    let arguments = &plan.module(region)["module_calls"]["node"]["expressions"];
    let mut of_region = BTreeSet::new();
    references(arguments, 0, &mut of_region);
    let is_altered = |resource: &&ResourceChange| {
        let place = format!("{}.{}", resource.kind, resource.name);
        let [module, of_a_node] = resource.modules();
        // Terraform's configuration does not distinguish the regions of one module call, so a resource of a new region
        // affects the machines of all.
        let of_any_region = of_a_node.is_empty() && module.split('[').next() == region.split('[').next();
        resource.change.alters() && module == node && own_references.contains(&*place)
            || (resource.change.alters() || resource.change.creates()) && of_any_region && of_region.contains(&*place)
    };
    plan.resource_changes.iter().filter(is_altered).map(|resource| resource.address.as_str()).collect()
}

/// Everything that an expression of the configuration refers to.
fn references<'a>(expression: &'a Value, depth: usize, found: &mut BTreeSet<&'a str>) {
    if depth > DEPTH_MAX {
        return;
    }
    match expression {
        Value::Array(parts) => parts.iter().for_each(|part| references(part, depth + 1, found)),
        Value::Object(parts) => {
            found.extend(parts.get("references").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str));
            parts.values().for_each(|part| references(part, depth + 1, found));
        }
        _ => {}
    }
}

pub(super) fn regions(plan: &Plan) -> Vec<String> {
    let region = |node: &str| node.rsplit_once('-').map_or(node, |(code, _)| code).to_owned();
    let (mut all, mut lost) = (BTreeMap::<String, BTreeSet<&str>>::new(), BTreeMap::<String, BTreeSet<&str>>::new());
    for (node, machine) in plan.machines().filter(|(_, machine)| !machine.change.before.is_null()) {
        all.entry(region(node)).or_default().insert(node);
        if machine.change.deletes() {
            lost.entry(region(node)).or_default().insert(node);
        }
    }
    let emptied = lost.into_iter().filter(|(code, lost)| lost.len() * 2 > all[code].len());
    emptied
        .map(|(code, lost)| {
            format!("{} of the {} machines in region {code} would be removed at once", lost.len(), all[&code].len())
        })
        .collect()
}

/// Refuses a new machine during a mesh key rotation. It would have only the new key, which the fleet gets after all
/// machines exist.
pub(super) fn mesh_key(plan: &Plan) -> Vec<String> {
    let changes = plan.declared().is_some_and(|[before, after]| is_other(&before["mesh_key"], &after["mesh_key"]));
    let new = plan.created().filter(|_| changes);
    new.map(|node| format!("{node} would be created during a mesh key rotation and could not join: rotate the key separately"))
        .collect()
}

/// Refuses a new machine in the plan that adds the fleet's first policy. The machine would refuse clients until the policy is
/// applied, which happens only once all machines exist.
pub(super) fn first_policy(plan: &Plan) -> Vec<String> {
    let is_first = plan.declared().is_some_and(|[before, after]| before["has_policy"] == false && after["has_policy"] == true);
    let new = plan.created().filter(|_| is_first);
    new.map(|node| format!("{node} would refuse its clients until the fleet has its first policy: add the policy separately"))
        .collect()
}

pub(super) fn authorities(plan: &Plan) -> Vec<String> {
    let told = plan.resource_changes.iter().filter(|resource| {
        let kept = AUTHORITY_TYPES.contains(&&*resource.kind) && resource.change.alters();
        kept || changes_ca(&resource.change.before, &resource.change.after)
    });
    let mut reasons: Vec<String> = told.map(|resource| resource.address.clone()).collect();
    let outputs = plan.output_changes.iter().filter(|(name, output)| {
        let is_ca = name.ends_with(CA_FIELD) && is_other(&output.before, &output.after);
        is_ca || changes_ca(&output.before, &output.after)
    });
    reasons.extend(outputs.map(|(name, _)| format!("output {name}")));
    reasons
        .iter()
        .map(|place| {
            format!("{place}: the certificate authority would change, which locks out clients that trust only the old one")
        })
        .collect()
}

/// Whether two values have different CAs at the same path.
fn changes_ca(before: &Value, after: &Value) -> bool {
    let mut pairs = vec![(before, after, 0)];
    while let Some((before, after, depth)) = pairs.pop() {
        let (Some(was), Some(is)) = (before.as_object(), after.as_object()) else { continue };
        if is_other(&before[CA_FIELD], &after[CA_FIELD]) {
            return true;
        }
        if depth < DEPTH_MAX {
            pairs.extend(was.iter().filter_map(|(name, value)| Some((value, is.get(name)?, depth + 1))));
        }
    }
    false
}

/// Whether a value changes. One that is unknown or absent on either side does not count.
fn is_other(before: &Value, after: &Value) -> bool {
    !before.is_null() && !after.is_null() && before != after
}

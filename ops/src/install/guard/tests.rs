//! Plans as Terraform prints them, reduced to the fields that the guard reads.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

/// A `summary` with these nodes, each with its region's ID and whether it votes.
fn summary(nodes: &[(&str, u64, bool)]) -> Value {
    let nodes: Value = nodes.iter().map(|(name, id, voter)| (*name, json!({ "region_id": id, "voter": voter }))).collect();
    json!({ "nodes": nodes, "mesh_key": "a", "has_policy": false })
}

fn fleet(before: &Value, after: &Value, steps: &[&str]) -> Value {
    let change = json!({ "actions": ["update"], "before": { "summary": before }, "after": { "summary": after, "steps": steps } });
    json!({ "address": "causeway_fleet.this", "type": "causeway_fleet", "name": "this", "change": change })
}

fn on_servers(before: &Value, after: &Value, steps: &[&str]) -> String {
    json!({ "planned_values": {}, "resource_changes": [fleet(before, after, steps)] }).to_string()
}

fn four_nodes() -> Value {
    summary(&[("fra-1", 901, true), ("fra-2", 901, false), ("nyc-1", 902, true), ("nyc-2", 902, true)])
}

fn judged(plan: &str) -> Vec<(Rule, String)> {
    let reasons = Plan::read(plan).expect("a plan").reasons();
    reasons.into_iter().map(|Reason { rule, text }| (rule, text)).collect()
}

fn rules(plan: &str) -> Vec<Rule> {
    judged(plan).into_iter().map(|(rule, _)| rule).collect()
}

/// A plan of a cloud: the machines of two regions of two nodes, and whatever else is given.
fn cloud(join: &str, replaced: &[&str], hooks: bool, more: &[Value]) -> String {
    let change = |node: &str, kind: &str, name: &str, replaced: bool| {
        let region = node.split('-').next().expect("a code");
        let module = format!("module.region[\"{region}\"].module.node[\"{node}\"]");
        json!({
            "address": format!("{module}.{kind}.{name}"), "module_address": module, "type": kind, "name": name,
            "change": { "actions": if replaced { json!(["delete", "create"]) } else { json!(["no-op"]) }, "before": {}, "after": {} }
        })
    };
    let nodes = ["fra-1", "fra-2", "nyc-1", "nyc-2"];
    let machines = nodes.iter().map(|node| change(node, "hcloud_server", "this", replaced.contains(node)));
    let members = nodes.iter().map(|node| change(node, "terraform_data", "member", hooks && replaced.contains(node)));
    let changes: Vec<Value> =
        machines.chain(members).chain(more.iter().cloned()).chain([fleet(&four_nodes(), &four_nodes(), &[])]).collect();
    let node = json!({ "resources": [{ "type": "hcloud_server", "name": "this", "expressions": {
        "user_data": { "references": ["module.boot.user_data", "module.boot"] }, "ssh_keys": { "references": ["var.shared.key", "var.shared"] } } }] });
    let region = json!({
        "outputs": { "rolls": { "expression": { "constant_value": true } } },
        "module_calls": { "node": { "expressions": { "shared": { "references": ["hcloud_ssh_key.this.id", "hcloud_ssh_key.this"] } }, "module": node } }
    });
    let regions = json!({ "fra": { "voters": 1, "derp_region_id": 901 }, "nyc": { "voters": 2, "derp_region_id": 902 } });
    json!({
        "planned_values": {}, "resource_changes": changes,
        "variables": { "fleet": { "value": { "join": join } }, "regions": { "value": regions } },
        "configuration": { "root_module": { "module_calls": { "region": { "module": region } } } }
    })
    .to_string()
}

#[test]
fn one_change_after_the_other_is_acceptable() {
    for steps in
        [&[][..], &["drain and uninstall fra-1 on a", "install fra-1 on b"], &["restart nyc-1 for a", "restart nyc-2 for a"]]
    {
        assert_eq!(judged(&on_servers(&four_nodes(), &four_nodes(), steps)), []);
    }
    let rolled = cloud("fleet", &["fra-1", "nyc-1"], true, &[]);
    assert_eq!(judged(&rolled), [], "they leave one by one");
}

#[test]
fn a_majority_of_the_voters_does_not_go_at_once() {
    let reasons = judged(&cloud("fleet", &["fra-1", "nyc-1"], false, &[]));
    let [(Rule::Voters, text)] = reasons.as_slice() else { panic!("{reasons:?}") };
    assert!(
        text.starts_with("2 of the 3 voters would be removed at once (fra-1, nyc-1)") && text.contains("can lose 1"),
        "{text}"
    );
}

#[test]
fn a_region_keeps_its_number_for_ever() {
    let before = summary(&[("fra-1", 901, true)]);
    for (node, id, reason) in
        [("fra-1", 904, "the id of region fra would change from 901 to 904"), ("ams-1", 901, "id 901 belongs to region fra")]
    {
        let reasons = judged(&on_servers(&before, &summary(&[(node, id, true)]), &[]));
        assert!(matches!(&reasons[..], [(Rule::RegionId, text)] if text.starts_with(reason)), "{reasons:?}");
    }
}

#[test]
fn machines_that_cannot_wait_for_each_other_are_replaced_alone() {
    assert_eq!(rules(&cloud("operator", &["fra-1", "nyc-2"], true, &[])), [Rule::Rolling]);
    let key = json!({
        "address": "module.region[\"fra\"].hcloud_ssh_key.this", "module_address": "module.region[\"fra\"]", "type": "hcloud_ssh_key",
        "name": "this", "change": { "actions": ["update"], "before": {}, "after": {} }
    });
    let with_key = |replaced: &[&str]| judged(&cloud("fleet", replaced, true, std::slice::from_ref(&key)));
    assert_eq!(with_key(&["fra-1"]), []);
    let reasons = with_key(&["fra-1", "nyc-2"]);
    let [(Rule::Rolling, text)] = reasons.as_slice() else { panic!("{reasons:?}") };
    assert!(text.starts_with("module.region[\"fra\"].hcloud_ssh_key.this changes"), "{text}");
}

#[test]
fn a_new_region_or_mesh_key_comes_in_an_apply_of_its_own() {
    let with = |module: &str, kind: &str, name: &str, actions: Value, replaced: &[&str]| {
        let change =
            json!({ "address": name, "module_address": module, "type": kind, "name": name, "change": { "actions": actions } });
        rules(&cloud("fleet", replaced, true, &[change]))
    };
    let with_region = |replaced| with("module.region[\"sin\"]", "hcloud_ssh_key", "this", json!(["create"]), replaced);
    assert_eq!((with_region(&["fra-1"]), with_region(&["fra-1", "nyc-2"])), (vec![], vec![Rule::Rolling]));
    for (name, value) in [("mesh_key", json!("b")), ("has_policy", json!(true))] {
        let mut after = four_nodes();
        after[name] = value;
        let with_change = |replaced| rules(&cloud("fleet", replaced, true, &[fleet(&four_nodes(), &after, &[])]));
        assert_eq!((with_change(&[]), with_change(&["fra-1"])), (vec![], vec![Rule::Rolling]), "{name}");
    }
}

#[test]
fn nodes_on_servers_are_judged_by_the_steps_alone() {
    let one = summary(&[("fra-1", 901, true)]);
    for (steps, expected) in [
        (&["drain and uninstall sin-1 on a"][..], &[Rule::Region][..]),
        (&["give up sin-1 on a, where nothing is uninstalled"], &[Rule::Region]),
        (&["install fra-1 on b", "drain and uninstall fra-1 on a"], &[Rule::Region]),
        (&["unlink Headscale on a, which restarts it"], &[Rule::Unlink]),
        (&["link Headscale on b, which restarts it", "unlink Headscale on a, which restarts it"], &[]),
    ] {
        assert_eq!(rules(&on_servers(&one, &one, steps)), expected, "{steps:?}");
    }
}

#[test]
fn each_machine_that_waits_needs_a_worker() {
    let plans = [&[][..], &["fra-1", "nyc-1"]].map(|replaced| cloud("fleet", replaced, true, &[]));
    assert_eq!(plans.map(|plan| Plan::read(&plan).expect("a plan").parallelism()), [10, 12]);
}

#[test]
fn addresses_and_authorities_are_kept() {
    let change = |kind: &str, actions: Value, before: Value, after: Value| json!({ "address": format!("{kind}.x"), "type": kind, "name": "x", "change": { "actions": actions, "before": before, "after": after } });
    let plan = |change: Value| cloud("fleet", &[], false, &[change]);
    assert_eq!(rules(&plan(change("aws_eip", json!(["delete"]), json!({}), Value::Null))), [Rule::Address]);
    assert_eq!(rules(&plan(change("aws_eip", json!(["create"]), Value::Null, json!({})))), []);
    let ca = |pem: &str| json!({ "input": { "fleet": { "ca_pem": pem } } });
    assert_eq!(rules(&plan(change("terraform_data", json!(["update"]), ca("a"), ca("b")))), [Rule::Ca]);
    assert_eq!(rules(&plan(change("terraform_data", json!(["update"]), ca("a"), ca("a")))), []);
    assert_eq!(rules(&plan(change("tls_private_key", json!(["delete", "create"]), json!({}), json!({})))), [Rule::Ca]);
}

#[test]
fn what_is_no_plan_is_named() {
    let why = |text: &str| Plan::read(text).expect_err("no plan").to_string();
    assert!(why("").starts_with("invalid JSON") && why("{}\n{}").contains("terraform show -json PLAN"));
    assert!(why(r#"{"format_version":"1.0","values":{}}"#).contains("state, not a plan"));
    assert!(why(r#"{"planned_values":{},"errored":true}"#).contains("ended in an error"));
    assert!(why("[1]").starts_with("not a plan") && why("{}").contains("planned_values"), "{}", why("{}"));
    assert!(why(r#"{"planned_values":{},"resource_changes":[{"address":7}]}"#).starts_with("not a plan"));
}

/// Any JSON, made of the words that the guard looks for.
fn any_json() -> impl Strategy<Value = Value> {
    const WORDS: &[&str] = &[
        "planned_values",
        "resource_changes",
        "output_changes",
        "variables",
        "configuration",
        "root_module",
        "module_calls",
        "module",
        "region",
        "node",
        "address",
        "module_address",
        "type",
        "name",
        "change",
        "actions",
        "before",
        "after",
        "value",
        "regions",
        "voters",
        "Regions",
        "references",
        "expressions",
    ];
    let word = || prop::sample::select(WORDS).prop_map(str::to_owned);
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        word().prop_map(Value::from),
        "[a-z.\\[\\]\"-]{0,12}".prop_map(Value::from),
        Just(json!("module.region[\"fra\"].module.node[\"fra-1\"]")),
        Just(json!("delete")),
    ];
    leaf.prop_recursive(6, 64, 6, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Value::from),
            prop::collection::btree_map(word(), inner, 0..8).prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

#[test]
fn a_plan_beyond_any_fleet_is_refused() {
    let read = |count| {
        let regions: Value = (0..count).map(|code: u32| (code.to_string(), Value::Null)).collect();
        Plan::read(&serde_json::json!({ "planned_values": {}, "variables": { "regions": { "value": regions } } }).to_string())
    };
    assert!(read(1024).is_ok());
    assert!(read(1025).is_err_and(|error| error.to_string().ends_with("the limit is 1024")));
}

proptest! {
    #[test]
    fn no_json_makes_it_panic(value in any_json(), changes in prop::collection::vec(any_json(), 0..4), place: prop::sample::Index) {
        if let Ok(plan) = Plan::read(&value.to_string()) {
            drop(plan.reasons());
        }
        // A real plan with something else in one place.
        let mut real: Value = serde_json::from_str(&cloud("fleet", &["fra-1", "nyc-1"], true, &[])).expect("JSON");
        for change in changes {
            let resources = real["resource_changes"].as_array_mut().expect("a list");
            let resource = place.index(resources.len());
            let parts = ["module_address", "name", "type", "change"];
            let part = parts[place.index(parts.len())];
            resources[resource][part] = change.clone();
            real["variables"]["regions"]["value"] = change.clone();
            real["configuration"]["root_module"]["module_calls"]["region"] = change;
        }
        if let Ok(plan) = Plan::read(&real.to_string()) {
            drop(plan.reasons());
        }
    }
}

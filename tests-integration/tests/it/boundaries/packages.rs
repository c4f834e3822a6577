//! Which package may depend on which.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use causeway_tests_integration::programs::repository;
use serde_json::Value;

/// For each of our packages, those it may import (development dependencies included).
const ARROWS: [(&str, &[&str]); 13] = [
    ("base2histogram", &[]),
    ("causeway-test-entropy", &[]),
    ("causeway-test-support", &[]),
    (
        "causeway-test-features",
        &["causeway-proto", "causeway-control", "causeway-node", "causeway-tests-integration", "causeway-test-entropy"],
    ),
    ("causeway-proto", &[]),
    ("causeway-dial", &[]),
    ("causeway-secret-file", &[]),
    ("causeway-rpc", &["causeway-proto"]),
    ("causeway-client", &["causeway-proto", "causeway-dial", "causeway-secret-file"]),
    ("causeway-control", &["causeway-proto", "causeway-rpc", "causeway-dial", "causeway-secret-file"]),
    (
        "causeway-node",
        &["causeway-proto", "causeway-rpc", "causeway-control", "causeway-client", "causeway-dial", "causeway-secret-file"],
    ),
    ("causeway-ops", &["causeway-proto", "causeway-rpc", "causeway-client", "causeway-dial", "causeway-secret-file"]),
    (
        "causeway-tests-integration",
        &[
            "causeway-proto",
            "causeway-rpc",
            "causeway-client",
            "causeway-control",
            "causeway-node",
            "causeway-ops",
            "causeway-test-entropy",
            "causeway-test-support",
        ],
    ),
];

fn metadata() -> Value {
    let host = Command::new("rustc").args(["--print", "host-tuple"]).output().expect("rustc runs");
    let host = String::from_utf8(host.stdout).expect("UTF-8");
    // Only what this machine builds has been downloaded.
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--offline", "--locked", "--filter-platform", host.trim()])
        .current_dir(repository())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON")
}

fn items<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    value[key].as_array().unwrap_or_else(|| panic!("`{key}` is a list")).iter()
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_else(|| panic!("`{key}` is text"))
}

#[test]
fn packages_import_only_along_the_arrows() {
    let metadata = metadata();
    let members: BTreeSet<_> = items(&metadata, "workspace_members").map(|id| id.as_str().unwrap()).collect();
    let allowed = BTreeMap::from(ARROWS);
    let mut seen = BTreeSet::new();
    for package in items(&metadata, "packages").filter(|package| members.contains(text(package, "id"))) {
        let name = text(package, "name");
        let may = allowed.get(name).unwrap_or_else(|| panic!("{name} is not among the packages of the architecture"));
        let is_test_support = |dependency: &&Value| dependency["name"] == "causeway-test-support" && dependency["kind"] == "dev";
        let dependencies = items(package, "dependencies").filter(|dependency| !is_test_support(dependency));
        for dependency in dependencies.map(|dependency| text(dependency, "name")) {
            let ours = dependency.starts_with("causeway-");
            // Its tests may name a package itself, for what it offers to tests only.
            assert!(!ours || dependency == name || may.contains(&dependency), "{name} must not import {dependency}");
        }
        seen.insert(name.to_owned());
    }
    assert_eq!(seen.len(), ARROWS.len(), "packages found: {seen:?}");
}

#[test]
fn wire_formats_need_no_async_runtime() {
    let metadata = metadata();
    let names: BTreeMap<_, _> =
        items(&metadata, "packages").map(|package| (text(package, "id"), text(package, "name"))).collect();
    let nodes: BTreeMap<_, _> = items(&metadata["resolve"], "nodes").map(|node| (text(node, "id"), node)).collect();
    let proto = names.iter().find(|(_, name)| **name == "causeway-proto").expect("causeway-proto is a package").0;
    let mut tree = BTreeSet::new();
    let mut todo = vec![*proto];
    while let Some(id) = todo.pop() {
        if !tree.insert(names[id]) {
            continue;
        }
        let normal = items(nodes[id], "deps").filter(|dep| items(dep, "dep_kinds").any(|kind| kind["kind"].is_null()));
        todo.extend(normal.map(|dep| text(dep, "pkg")));
    }
    assert!(tree.contains("bytes"), "the walk found the tree: {tree:?}");
    for banned in ["tokio", "mio", "hyper", "async-std", "smol", "tonic", "h2"] {
        assert!(!tree.contains(banned), "causeway-proto must not need {banned}");
    }
}

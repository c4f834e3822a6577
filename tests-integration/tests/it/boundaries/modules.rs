//! Which module may import which.

use std::collections::{BTreeMap, BTreeSet};

use causeway_tests_integration::programs::repository;

use super::files;

// Lowest first.
const CONTROL_LAYERS: &[&str] = &["presence", "base", "watch", "raft", "fleet", "api"];
const NODE_LAYERS: &[&str] = &["base", "dataplane", "server", "ingress", "admin", "app", "embed", "internals"];
const OPS_LAYERS: &[&str] = &["base", "client", "tunnels", "observe", "publish", "operate", "install", "sandbox", "cli", "fuzz"];

/// The directory of a crate, and then the names of a module or an item in it.
type ItemPath<'a> = Vec<&'a str>;
/// For each module, the sibling modules that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// The path and code of each source file, without comments and tests.
fn working_code(files: &[String]) -> Vec<(&str, String)> {
    let is_working_code = |file: &&String| file.ends_with(".rs") && file.contains("/src/") && !file.contains("test");
    let sources = files.iter().filter(is_working_code).filter_map(|file| {
        // A tracked file may just have been deleted.
        let text = std::fs::read_to_string(repository().join(file)).ok()?;
        let lines = text.split("#[cfg(test)]\nmod tests {").next()?.lines().map(str::trim);
        Some((file.as_str(), lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join("\n")))
    });
    sources.collect()
}

fn module_of(file: &str) -> ItemPath<'_> {
    let (directory, path) = file.split_once("/src/").expect("a source file");
    let mut module = vec![directory];
    module.extend(path.trim_end_matches(".rs").split('/').filter(|name| !["lib", "main", "mod"].contains(name)));
    module
}

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Resolves the path or `use` tree that `text` starts with, relative to `path`. Returns the text after it.
fn read_tree<'a>(text: &'a str, mut path: ItemPath<'a>, found: &mut Vec<ItemPath<'a>>) -> &'a str {
    let mut rest = text.trim_start();
    if rest.starts_with('{') {
        while let Some(member) = rest.strip_prefix(['{', ',']) {
            // Skips `as NAME` and `*`.
            rest = read_tree(member, path.clone(), found).trim_start_matches(|c| c != ',' && c != '}');
        }
        return rest.strip_prefix('}').unwrap_or(rest);
    }
    let (name, rest) = rest.split_at(rest.find(|c| !is_name_char(c)).unwrap_or(rest.len()));
    match name {
        "crate" => path.truncate(1),
        "super" if path.len() > 1 => path.truncate(path.len() - 1),
        "super" | "self" | "" => {}
        name => path.push(name),
    }
    if let Some(below) = rest.strip_prefix("::") {
        return read_tree(below, path, found);
    }
    found.push(path);
    rest
}

/// Everything that a file names by a path that starts with `crate` or `super`.
fn imports<'a>(file: &'a str, code: &'a str) -> Vec<ItemPath<'a>> {
    let mut found = Vec::new();
    for (start, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..start].ends_with(|c| is_name_char(c) || c == ':') {
            read_tree(&code[start..], module_of(file), &mut found);
        }
    }
    found
}

/// An import counts in the folder where the two paths part, so a folder imports all that its files do.
fn sibling_imports(sources: &[(&str, String)]) -> Graph {
    let mut graph = Graph::new();
    for (file, code) in sources {
        let module = module_of(file);
        for import in imports(file, code) {
            if let Some(depth) = module.iter().zip(&import).position(|(own, other)| own != other) {
                graph.entry(module[..=depth].join("::")).or_default().insert(import[..=depth].join("::"));
            }
        }
    }
    graph
}

/// The imports that are part of a cycle.
fn cycles(graph: &Graph) -> Vec<String> {
    let mut found = Vec::new();
    for (module, imported) in graph {
        for other in imported {
            if reachable(graph, other).contains(module) {
                found.push(format!("{module} -> {other}"));
            }
        }
    }
    found
}

fn reachable<'a>(graph: &'a Graph, start: &'a String) -> BTreeSet<&'a String> {
    let mut seen = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(graph.get(module).into_iter().flatten());
        }
    }
    seen
}

#[test]
fn layers_import_only_downwards() {
    let Some(files) = files() else { return };
    let mut upward = Vec::new();
    for (file, code) in working_code(&files) {
        let module = module_of(file);
        let layers = match module[0] {
            "control" => CONTROL_LAYERS,
            "node" => NODE_LAYERS,
            "ops" => OPS_LAYERS,
            _ => continue,
        };
        let layer_of = |path: &[&str]| layers.iter().position(|layer| path.get(1) == Some(layer));
        let Some(own) = layer_of(&module) else {
            assert_eq!(module.len(), 1, "{file} is in no layer");
            continue;
        };
        // The node's configuration tools are below everything else.
        let tools = ["node", "base", "config"];
        for import in imports(file, &code) {
            let Some(layer) = layer_of(&import) else { continue };
            if layer > own || (module.starts_with(&tools) && !import.starts_with(&tools)) {
                upward.push(format!("{file}: {}", import.join("::")));
            }
        }
    }
    assert!(upward.is_empty(), "imports from a higher layer: {upward:#?}");
}

#[test]
fn the_modules_of_every_folder_import_in_no_cycle() {
    let Some(files) = files() else { return };
    let graph = sibling_imports(&working_code(&files));
    assert!(graph["control::watch"].contains("control::presence"), "the imports were found: {graph:?}");
    assert!(graph["node::app"].contains("node::dataplane"), "the imports were found: {graph:?}");
    assert!(graph["ops::cli"].contains("ops::client"), "the imports were found: {graph:?}");
    let cycles = cycles(&graph);
    assert!(cycles.is_empty(), "these imports form cycles: {cycles:#?}");
}

#[test]
fn a_cycle_is_found_however_its_imports_are_written() {
    let sources = [
        ("x/src/f/mod.rs", "use crate::f::a::A;"),
        ("x/src/f/a.rs", "use super::{Parent, e::{self, *},\nb as other,\n};"),
        ("x/src/f/b/inner.rs", "fn f() { super::super::c::run::<u8>() }"),
        ("x/src/f/c.rs", "use crate::{g, f::{a::A}};"),
        ("x/src/f/d.rs", "use super::a;"),
    ];
    let graph = sibling_imports(&sources.map(|(file, code)| (file, code.to_owned())));
    assert_eq!(cycles(&graph), ["x::f::a -> x::f::b", "x::f::b -> x::f::c", "x::f::c -> x::f::a"]);
}

/// The paths at the crate root would evade the check of the layers.
#[test]
fn control_and_ops_name_their_modules_by_layer() {
    let Some(files) = files() else { return };
    for (file, code) in working_code(&files) {
        for import in imports(file, &code) {
            let is_allowed = match import[..] {
                ["control", name, ..] => CONTROL_LAYERS.contains(&name) || ["AUDIT_TARGET", "Handles"].contains(&name),
                ["ops", name, ..] => OPS_LAYERS.contains(&name) || name == "VERSION",
                _ => true,
            };
            assert!(is_allowed, "{file} uses the path {}", import.join("::"));
        }
    }
}

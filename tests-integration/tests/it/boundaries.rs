//! The borders the style of this workspace draws: who may import whom, what lies where.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use causeway_test_support::skip;
use causeway_tests_integration::programs::repository;
use serde_json::Value;

/// For each of our packages, those it may import (development dependencies included).
const ARROWS: [(&str, &[&str]); 12] = [
    ("base2histogram", &[]),
    ("causeway-test-entropy", &[]),
    ("causeway-test-support", &[]),
    (
        "causeway-test-features",
        &["causeway-proto", "causeway-control", "causeway-node", "causeway-tests-integration", "causeway-test-entropy"],
    ),
    ("causeway-proto", &[]),
    ("causeway-secret-file", &[]),
    ("causeway-rpc", &["causeway-proto"]),
    ("causeway-client", &["causeway-proto", "causeway-secret-file"]),
    ("causeway-control", &["causeway-proto", "causeway-rpc", "causeway-secret-file"]),
    ("causeway-node", &["causeway-proto", "causeway-rpc", "causeway-control", "causeway-client", "causeway-secret-file"]),
    ("causeway-ops", &["causeway-proto", "causeway-rpc", "causeway-client", "causeway-secret-file"]),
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

/// What may stand at the root of the repository.
const TOP_LEVEL: [&str; 23] = [
    ".ci",
    ".gitignore",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "Makefile",
    "README.md",
    "clippy.toml",
    "control",
    "deny.toml",
    "docs",
    "node",
    "ops",
    "proto",
    "rust-toolchain.toml",
    "rustfmt.toml",
    "terraform",
    "tests-integration",
    ".github",
    ".gitattributes",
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

/// The layers of the node, lowest first.
const LAYERS: [&str; 7] = ["base", "dataplane", "server", "ingress", "admin", "app", "embed"];

/// The layers that are only folders: their modules must not import each other in a cycle either.
const FOLDERS: [&str; 4] = ["base", "dataplane", "server", "admin"];

/// The layer and, in one of [`FOLDERS`], the module that a path such as `dataplane::pump::reader` or `app/cli.rs` starts with.
fn module_of(path: &str) -> Option<(usize, String)> {
    let mut names = path.split(|c: char| !(c.is_alphanumeric() || c == '_')).filter(|name| !name.is_empty());
    let layer = names.next()?;
    let module = if FOLDERS.contains(&layer) { format!("{layer}::{}", names.next()?) } else { layer.to_owned() };
    Some((LAYERS.iter().position(|known| *known == layer)?, module))
}

#[test]
fn the_modules_of_the_node_import_downwards_and_in_no_cycle() {
    let Some(files) = files() else { return };
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, code) in working_code(&files) {
        let Some((layer, module)) = file.strip_prefix("node/src/").and_then(module_of) else { continue };
        let imported = imports.entry(module.clone()).or_default();
        for (its_layer, other) in code.split("crate::").skip(1).filter_map(module_of).filter(|(_, other)| *other != module) {
            assert!(its_layer <= layer, "{file} imports {other} from a higher layer");
            imported.insert(other);
        }
    }
    assert!(imports["base::config"].is_empty(), "the configuration tools import {:?}", imports["base::config"]);
    assert!(imports["app"].len() > 10, "the imports were found: {imports:?}");
    assert_no_cycle(imports);
}

/// Removes the modules that import nothing, until none is left.
fn assert_no_cycle(mut imports: BTreeMap<String, BTreeSet<String>>) {
    while !imports.is_empty() {
        let above = imports.clone();
        imports.retain(|_, named| named.iter().any(|name| above.contains_key(name)));
        assert!(imports.len() < above.len(), "these import each other in a cycle: {imports:#?}");
    }
}

/// The path and code of each source file, without comments, tests and adapters to released types.
fn working_code(files: &[String]) -> impl Iterator<Item = (&str, String)> {
    let is_working_code = |file: &&String| {
        file.ends_with(".rs") && file.contains("/src/") && !["released", "test"].iter().any(|word| file.contains(word))
    };
    files.iter().filter(is_working_code).filter_map(|file| {
        // A tracked file may just have been deleted.
        let text = std::fs::read_to_string(repository().join(file)).ok()?;
        let lines = text.split("#[cfg(test)]\nmod tests {").next()?.lines().map(str::trim);
        Some((file.as_str(), lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join("\n")))
    })
}

#[test]
fn the_top_level_modules_of_every_crate_import_in_no_cycle() {
    let Some(files) = files() else { return };
    let first_name = |path: &str| path.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, code) in working_code(&files) {
        let (root, path) = file.split_once("/src/").expect("a source file");
        let module = |path: &str| format!("{root}: {}", first_name(path));
        let imported = code.split("crate::").skip(1).flat_map(|rest| match rest.strip_prefix('{') {
            Some(group) => group.split('}').next().unwrap_or_default().split(',').collect(),
            None => vec![rest],
        });
        imports.entry(module(path)).or_default().extend(imported.map(module).filter(|other| *other != module(path)));
    }
    assert!(imports["ops: commands"].contains("ops: connection"), "the imports were found: {imports:?}");
    assert_no_cycle(imports);
}

#[test]
fn working_code_only_re_exports_released_types() {
    let Some(files) = files() else { return };
    assert!(working_code(&files).count() > 100, "the sources were found");
    for (file, code) in working_code(&files) {
        for line in code.lines().filter(|line| !line.starts_with("pub use ")) {
            let is_frozen =
                line.contains("causeway_rpc::v1") || (line.starts_with("use causeway_rpc::{") && line.contains(" v1"));
            let is_adapter = file.starts_with("ops/")
                && ["cli", "command", "connect"].iter().any(|name| line.contains(&format!("crate::{name}::")));
            assert!(!is_frozen && !is_adapter && !line.contains("released::"), "{file} uses a released type: {line}");
        }
    }
}

/// The files of the repository; `None`, with a line that says so, where git does not tell them.
fn files() -> Option<Vec<String>> {
    let Ok(output) = Command::new("git").args(["ls-files"]).current_dir(repository()).output() else {
        skip("git is not installed");
        return None;
    };
    if !output.status.success() {
        skip("this is no git checkout");
        return None;
    }
    let files = String::from_utf8(output.stdout).expect("file names are UTF-8");
    Some(files.lines().map(str::to_owned).collect())
}

#[test]
fn the_root_holds_only_what_belongs_there() {
    let Some(files) = files() else { return };
    let found: BTreeSet<_> = files.iter().filter_map(|file| file.split('/').next()).collect();
    let unknown: Vec<_> = found.iter().filter(|name| !TOP_LEVEL.contains(name)).collect();
    assert!(unknown.is_empty(), "not in the layout: {unknown:?}");
}

#[test]
fn every_protocol_with_a_front_door_has_its_four_places() {
    let root = repository();
    let doors = std::fs::read_dir(root.join("node/src/ingress")).expect("node/src/ingress");
    let doors = doors.map(|entry| entry.expect("entry").file_name().into_string().expect("UTF-8"));
    let mut checked = 0;
    // Every entry must be a protocol. `pigeon` exists only in tests.
    for door in doors.filter(|door| !["mod.rs", "pigeon"].contains(&door.as_str())) {
        let places =
            [format!("proto/src/{door}"), format!("docs/protocols/{door}.md"), format!("tests-integration/tests/it/{door}.rs")];
        for place in places {
            assert!(root.join(&place).exists(), "protocol {door} lacks {place}");
        }
        checked += 1;
    }
    assert!(checked > 0, "no protocol was found");
}

/// What links call a heading.
fn anchor_of(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

#[test]
fn markdown_links_of_the_repository_lead_somewhere() {
    let Some(files) = files() else { return };
    let documents = files.iter().filter(|file| file.ends_with(".md")).map(|file| repository().join(file));
    // A tracked file may just have been deleted.
    for document in documents.filter(|document| document.exists()) {
        let text = std::fs::read_to_string(&document).unwrap_or_else(|error| panic!("{}: {error}", document.display()));
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            if path.contains("://") {
                continue;
            }
            let folder = document.parent().unwrap_or(Path::new("."));
            let linked = if path.is_empty() { document.clone() } else { folder.join(path) };
            assert!(linked.exists(), "{} links to {target}, which does not exist", document.display());
            let has_heading = || {
                let text = std::fs::read_to_string(&linked).expect("a page");
                text.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor)
            };
            assert!(anchor.is_empty() || has_heading(), "{} links to {target}, a heading that is not there", document.display());
        }
    }
}

/// Every name of a metric in a text.
fn metrics_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("causeway_")).map(|word| word.trim_end_matches("_bucket")).collect()
}

#[test]
fn the_dashboard_shows_metrics_that_exist_and_every_door() {
    let read = |file: &str| std::fs::read_to_string(repository().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    let pages = ["operations/metrics", "protocols/tx3", "protocols/turbo", "protocols/quicpipe"]
        .map(|page| read(&format!("docs/{page}.md")));
    let known: BTreeSet<&str> = pages.iter().flat_map(|page| metrics_in(page)).collect();
    let dashboard = read("ops/grafana/causeway.json");
    serde_json::from_str::<Value>(&dashboard).expect("JSON");
    let shown = metrics_in(&dashboard);
    assert!(shown.is_subset(&known), "unknown: {:?}", shown.difference(&known));
    for door in ["derp", "tx3", "turbo", "quicpipe"] {
        let prefix = format!("causeway_{door}_");
        assert!(shown.iter().any(|name| name.starts_with(&prefix)), "nothing of {door}");
    }
}

#[test]
fn the_index_links_every_page_of_the_manual() {
    let Some(files) = files() else { return };
    let index = std::fs::read_to_string(repository().join("docs/README.md")).expect("the index");
    let pages = files.iter().filter_map(|file| file.strip_prefix("docs/")).filter(|page| page.ends_with(".md"));
    let missing: Vec<_> = pages.filter(|page| *page != "README.md" && !index.contains(&format!("]({page})"))).collect();
    assert!(missing.is_empty(), "docs/README.md does not link to {missing:?}");
}

#[test]
fn alert_rules_use_documented_metrics() {
    let read = |file: &str| std::fs::read_to_string(repository().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    let (page, rules) = (read("docs/operations/metrics.md"), read("ops/prometheus/alerts.yml"));
    let (known, used) = (metrics_in(&page), metrics_in(&rules));
    assert!(!used.is_empty() && used.is_subset(&known), "unknown: {:?}", used.difference(&known));
}

/// Documents of others whose sections may be cited, by the words before the number.
const FOREIGN: [&str; 2] = ["RFC", "PROXY"];

/// The numbers of a page's headings, such as `4` and `4.3`.
fn numbered_headings(page: &str) -> BTreeSet<&str> {
    let headings = page.lines().filter(|line| line.starts_with("##"));
    let numbers = headings.filter_map(|line| line.split_whitespace().nth(1)).map(|number| number.trim_end_matches('.'));
    numbers.filter(|number| is_number(number)).collect()
}

fn is_number(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_digit()) && word.chars().all(|c| c.is_ascii_digit() || c == '.')
}

/// What is wrong with the sections that `text` cites, each with its line. `pages` has the headings of each page by its file name. A page cites its
/// own sections without a name.
fn wrong_citations(file: &str, text: &str, pages: &BTreeMap<&str, BTreeSet<&str>>) -> Vec<String> {
    let own = pages.keys().find(|page| file.starts_with("docs/") && file.ends_with(&format!("/{page}")));
    let lines = text.lines().zip(1..).flat_map(|(line, number)| line.split_whitespace().map(move |word| (word, number)));
    // Lines of a comment break anywhere.
    let words: Vec<_> = lines.filter(|(word, _)| !["//", "///", "//!", "#"].contains(word)).collect();
    let mut wrong = Vec::new();
    for (at, &(word, line)) in words.iter().enumerate() {
        let most = match word.trim_start_matches('(').to_ascii_lowercase().as_str() {
            "section" => 1,
            "sections" => usize::MAX,
            _ => continue,
        };
        let cited = words[at + 1..].iter().map(|(word, _)| *word).filter(|word| *word != "and");
        let cited =
            cited.map(|word| word.trim_matches(|c: char| !c.is_ascii_digit())).take_while(|word| is_number(word)).take(most);
        let before = |back: usize| at.checked_sub(back).map_or("", |at| words[at].0.trim_start_matches('('));
        let named = before(1).strip_prefix('`').and_then(|word| word.strip_suffix("`")).filter(|word| word.ends_with(".md"));
        for section in cited {
            if named.is_none() && FOREIGN.contains(&before(2)) {
                continue;
            }
            match named.or(own.copied()).map(|page| (page, pages.get(page))) {
                Some((_, Some(sections))) if sections.contains(section) => {}
                Some((page, Some(_))) => wrong.push(format!("{file}:{line}: {page} has no section {section}")),
                Some((page, None)) => wrong.push(format!("{file}:{line}: no page below docs/ is called {page}")),
                None => wrong.push(format!("{file}:{line}: section {section} of what? Say `PAGE.md` section {section}")),
            }
        }
    }
    wrong
}

#[test]
fn sections_that_are_cited_exist() {
    let Some(files) = files() else { return };
    let texts: Vec<_> = files
        .iter()
        .filter(|file| !file.starts_with("ops/web/vendor/"))
        // What is no text cites nothing; what is listed and not there was just removed.
        .filter_map(|file| Some((file.as_str(), std::fs::read_to_string(repository().join(file)).ok()?)))
        .collect();
    let is_page = |file: &str| file.starts_with("docs/") && file.ends_with(".md");
    let pages = texts.iter().filter(|(file, _)| is_page(file));
    let pages: BTreeMap<_, _> =
        pages.map(|(file, text)| (file.rsplit('/').next().expect("a name"), numbered_headings(text))).collect();
    assert!(pages.values().any(|sections| !sections.is_empty()), "no page has numbered headings");
    let wrong: Vec<_> = texts.iter().flat_map(|(file, text)| wrong_citations(file, text, &pages)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_citation_that_leads_nowhere_is_named_with_its_line() {
    let page = "# Tea\n## 1. Leaves\n### 1.2 Green\n## Water\n## 3. Cups\n";
    let pages = BTreeMap::from([("tea.md", numbered_headings(page))]);
    // In other words, for this file is read as well.
    let wrong = |file: &str, text: &str| {
        let wrong = wrong_citations(file, &text.replace('§', "section"), &pages);
        wrong.into_iter().map(|wrong| wrong.replace("section", "§")).collect::<Vec<_>>()
    };
    for good in ["see `tea.md` § 1.2.", "(`tea.md` §s 1, 1.2 and 3)", "/// `tea.md`\n/// § 3", "RFC 2324 § 2.1"] {
        assert_eq!(wrong("src/pot.rs", good), [""; 0], "{good}");
    }
    assert_eq!(wrong("docs/tea.md", "as in § 3"), [""; 0]);
    assert_eq!(wrong("docs/tea.md", "as in § 2"), ["docs/tea.md:1: tea.md has no § 2"]);
    assert_eq!(wrong("src/pot.rs", "//! Pots\n//! (`tea.md` §s 1 and 4)."), ["src/pot.rs:2: tea.md has no § 4"]);
    assert_eq!(wrong("src/pot.rs", "`milk.md` § 1"), ["src/pot.rs:1: no page below docs/ is called milk.md"]);
    assert_eq!(wrong("src/pot.rs", "the tea's § 1"), ["src/pot.rs:1: § 1 of what? Say `PAGE.md` § 1"]);
}

/// The fields of the object type of a Terraform variable, line by line.
fn fields_of(module: &str, variable: &str) -> Vec<String> {
    let file = repository().join("terraform").join(module).join("variables.tf");
    let text = std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let from_variable = text.lines().skip_while(|line| *line != format!("variable \"{variable}\" {{"));
    let from_type = from_variable.skip_while(|line| !line.starts_with("  type = ")).skip(1);
    let fields: Vec<String> = from_type.take_while(|line| !line.starts_with("  })")).map(|line| line.trim().to_owned()).collect();
    assert!(!fields.is_empty(), "{}: variable {variable} has no object type", file.display());
    fields
}

#[test]
fn terraform_modules_agree_on_the_types_they_share() {
    // HCL has no names for types, so each module writes them out.
    let fleet = fields_of("modules/topology", "fleet");
    for module in ["modules/plan", "modules/region/local", "fleets/local"] {
        assert_eq!(fields_of(module, "fleet"), fleet, "{module}");
    }
    let region = fields_of("modules/topology", "regions");
    assert_eq!(fields_of("modules/plan", "regions"), region);
    assert_eq!(fields_of("modules/region/local", "region"), region);
    assert_eq!(fields_of("modules/operate", "machines"), fields_of("modules/plan", "machines"));
}

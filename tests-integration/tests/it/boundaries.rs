//! The structure of the repository: what is where, and what may refer to what.

mod documents;
mod modules;
mod packages;

use std::collections::BTreeSet;
use std::process::Command;

use causeway_test_support::skip;
use causeway_tests_integration::programs::repository;

/// What may stand at the root of the repository.
const TOP_LEVEL: [&str; 25] = [
    ".ci",
    ".dockerignore",
    ".gitignore",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "Cargo.lock",
    "Cargo.toml",
    "Dockerfile",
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
    for module in ["modules/plan", "modules/region/local"] {
        assert_eq!(fields_of(module, "fleet"), fleet, "{module}");
    }
    let region = fields_of("modules/topology", "regions");
    assert_eq!(fields_of("modules/plan", "regions"), region);
    assert_eq!(fields_of("modules/region/local", "region"), region);
    assert_eq!(fields_of("modules/operate", "machines"), fields_of("modules/plan", "machines"));
}

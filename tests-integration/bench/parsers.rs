//! Checks that each parser is linear, by the CPU time of a command at a usual size of its input, and at ten times that.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::ensure;
use causeway_tests_integration::programs::Programs;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use crate::statistics::median;

/// A name, a command that reads the file `input`, the usual count, and the input's head, repeated part and tail. `@` is the count so far.
type Case = (&'static str, &'static str, usize, [&'static str; 3]);

const CHECK: &str = "causeway derpmap check input";
const NODE: &str = "name = 'a'\nadmission.open = true\nstandalone = true\ndata_dir = 'data'\ntls.self_signed = true\nadvertise.host_name = 'a.test'\n\
    region = { id = 901, code = 'a' }\n";
const REGION: &str = r#""@":{"RegionID":@,"RegionCode":"r@","Nodes":[{"Name":"n@","RegionID":@,"HostName":"r@.example.test"}]},"#;
const RESOURCE: &str = r#"{"address":"a.b@","mode":"managed","type":"a","name":"b@","change":{"actions":["create"]}},"#;

const CASES: [Case; 12] = [
    ("JSON map", CHECK, 300, ["{\"Regions\":{", REGION, "}}"]),
    (
        "YAML map",
        CHECK,
        300,
        ["regions:\n", "  @: {regionid: @, regioncode: r@, nodes: [{name: n@, regionid: @, hostname: a.test}]}\n", ""],
    ),
    ("YAML merge", CHECK, 5_000, ["a: &a\n", "  k@: 1\n", "b: {<<: [*a]}\n"]),
    ("JSON by number", CHECK, 5_000, ["{", "\"@\":{},", "}"]),
    ("log as a map", CHECK, 5_000, ["", "10:00:00 INFO /api/* @\n", ""]),
    ("tailnet policy", CHECK, 2_000, ["{\"acls\":[", "{\"src\":[\"tag:@\"]}, // rule\n", "]}"]),
    ("configuration", "causewayd --check --config input", 25, [NODE, "[[admission.networks]]\nname = 'n@'\n", ""]),
    (
        "key list",
        "causewayd --check --config node.toml --set admission.sources=allow_file --set admission.allow_file=input",
        10_000,
        ["", "nodekey:@@@@@@@@@@abcd laptop-@\n", ""],
    ),
    ("policy", "causeway --socket none policy diff input", 25, ["", "[[admission.networks]]\nname = 'n@'\n", ""]),
    ("map settings", "causeway --socket none derpmap apply input", 1_000, ["", "[regions.r@]\nname = 'n@'\n", ""]),
    ("derper command", "causeway import derper --check -- \"$(cat input)\"", 300, ["derper\n", "V@=1\n-hostname=${V@}\n", ""]),
    (
        "Terraform plan",
        "causeway terraform guard input",
        1_000,
        ["{\"planned_values\":{},\"resource_changes\":[", RESOURCE, "]}"],
    ),
];

pub(crate) fn run(rounds: usize) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("node.toml"), NODE)?;
    println!("\nparsers: CPU ms, medians of {rounds}\n  {:20}{:>8}{:>8}{:>11}{:>8}", "", "count", "usual", "ten times", "ratio");
    for case in &CASES {
        let mut times = [Vec::new(), Vec::new()];
        for size in [0, 1, 1, 0].into_iter().cycle().take(2 * rounds) {
            times[size].push(cpu_ms(case, [1, 10][size], dir.path())?);
        }
        let [usual, large] = times.map(|mut times| median(&mut times));
        println!("  {:20}{:>8}{usual:>8.0}{large:>11.0}{:>8.1}", case.0, case.2, large / usual);
    }
    Ok(())
}

fn cpu_ms((name, command, count, [head, part, tail]): &Case, factor: usize, dir: &Path) -> anyhow::Result<f64> {
    let parts: String = (100_000..).take(count * factor).map(|number: u32| part.replace('@', &number.to_string())).collect();
    std::fs::write(dir.join("input"), [head, parts.trim_end_matches(','), tail].concat())?;
    let used = || getrusage(UsageWho::RUSAGE_CHILDREN).map(|used| (used.user_time() + used.system_time()).num_microseconds());
    let (mut shell, before) = (Command::new("sh"), used()?);
    shell.args(["-c", &format!("exec \"$0\"/{command}")]).arg(Programs::get()?.dir());
    let status = shell.current_dir(dir).stdout(Stdio::null()).stderr(Stdio::null()).status()?;
    ensure!(matches!(status.code(), Some(0..=6)), "{name}: {status}");
    Ok((used()? - before) as f64 / 1e3)
}

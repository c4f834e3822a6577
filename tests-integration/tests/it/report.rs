//! The test report and CI's check for skips, fed by real runs of nextest, and the report of a release check.

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;

use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::files::copy_files;
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs::{output_of, repository};

use crate::version;

const SAMPLE: &str = r#"
/// ```
/// assert!(true);
/// ```
pub struct Documented;
#[test] fn passes() { println!("<failure> <testcase name=\"x\">"); }
#[test] fn omits_checks() { eprintln!("\nunchecked: a fleet"); }
#[test] fn skips() { omits_checks(); support::skip("needs <go> &\nroot"); }
#[test] fn skips_then_fails() { support::skip("one part"); omits_checks(); panic!(); }
#[test] fn crashes() { std::process::exit(3); }
#[test] #[ignore = "too long"] fn ignored() {}
"#;

const FILES: [(&str, &str); 7] = [
    ("examples/echo.rs", "fn main() {}"),
    ("examples/embed.rs", "fn main() {}"),
    ("tests/light.rs", "#[test] fn aborts() { std::process::abort(); }"),
    ("tests/heavy.rs", "#[test] fn waits() {}"),
    ("tests-integration/groups/slow", "# A comment.\n\nbinary(heavy)\ntest(=crashes)\n"),
    ("tests-integration/groups/timed", "test(=skips)\n"),
    ("tests-integration/groups/idle", "test(skips)\n"),
];

/// Returns whether it succeeded, and its standard output.
fn run(command: &mut Command) -> (bool, String) {
    let output = command.output().unwrap();
    println!("{output:?}");
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

/// A package with the tests of [`SAMPLE`] and a copy of the scripts.
fn sample(dir: &Path) -> anyhow::Result<()> {
    let support = repository().join("tests-integration/support");
    let manifest = format!(
        "[package]\nname = 'sample'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]\n\
         [dependencies]\nsupport = {{ package = 'causeway-test-support', path = {support:?} }}"
    );
    std::fs::write(dir.join("Cargo.toml"), manifest)?;
    std::fs::write(dir.join("lib.rs"), SAMPLE)?;
    let scripts = "tests-integration/scripts";
    for folder in [scripts, "tests-integration/runner"] {
        copy_files(&repository().join(folder), &dir.join(folder), |_| true)?;
    }
    for (name, text) in FILES {
        let file = dir.join(name);
        std::fs::create_dir_all(file.parent().unwrap())?;
        std::fs::write(file, text)?;
    }
    // The project's settings, up to those that name its packages.
    let config = std::fs::read_to_string(repository().join("tests-integration/nextest.toml"))?;
    std::fs::write(dir.join("tests-integration/nextest.toml"), config.split_once("[[profile").unwrap().0)?;
    let (_, nextest) = run(Command::new(repository().join(scripts).join("tool")).arg("cargo-nextest"));
    std::fs::create_dir_all(dir.join("target/tools/bin"))?;
    Ok(std::os::unix::fs::symlink(nextest.trim_end(), dir.join("target/tools/bin/cargo-nextest"))?)
}

#[test]
fn skips_crashes_and_build_errors_never_count_as_passed() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    sample(dir.path())?;
    let in_suite = |suite: &str, filter: &str, succeeds: bool, totals: &str| {
        let mut command = Command::new(dir.path().join("tests-integration/scripts/test"));
        command.env("CAUSEWAY_SUITE", suite);
        let (success, output) = run(command.arg(filter).env("CAUSEWAY_FIXTURES", "none").env_remove("CARGO_TARGET_DIR"));
        assert_eq!((success, output.lines().last()), (succeeds, Some(totals)));
        output
    };
    let test = |filter, succeeds, totals| in_suite("both", filter, succeeds, totals);
    let ci_accepts = |output: &str| {
        std::fs::write(dir.path().join("log"), output).unwrap();
        run(Command::new(repository().join(".ci/skips")).arg(dir.path().join("log"))).0
    };

    in_suite("main", "", false, "1 passed, 3 failed, 1 skipped");
    let results = dir.path().join("target/test-results");
    assert!(!std::fs::read_to_string(results.join("binaries.json"))?.contains("heavy"));
    assert!(std::fs::read_to_string(results.join("parallel.xml"))?.contains("\ncpu seconds: "));
    in_suite("slow", "", false, "2 passed, 1 failed, 1 skipped");
    let all = test("", false, "3 passed, 4 failed, 2 skipped");
    for line in ["skipped: sample skips: needs <go> & root", "skipped: ignored: too long", "failed: sample skips_then_fails"] {
        assert!(all.lines().any(|reported| reported == line), "{line}");
    }
    assert!(ci_accepts(&test("test(=passes)", true, "1 passed, 0 failed, 0 skipped")));
    assert!(!ci_accepts(&test("test(=skips)", true, "0 passed, 0 failed, 1 skipped")));
    let unchecked = test("test(=omits_checks)", false, "0 passed, 1 failed, 0 skipped");
    assert!(unchecked.contains("failed: sample omits_checks: a fleet"));
    test("test(=misspelt)", false, "0 passed, 1 failed, 0 skipped");
    std::fs::write(dir.path().join("lib.rs"), "not Rust")?;
    test("", false, "0 passed, 1 failed, 0 skipped");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fleet_without_finish_is_reported_and_hides_no_error() -> anyhow::Result<()> {
    // Tells a copy of this test how to end.
    const ENDING: &str = "CAUSEWAY_TEST_ENDING";
    const OWN_ERROR: &str = "the error of the test";
    if let Ok(ending) = std::env::var(ENDING) {
        let cluster = Cluster::start(1, 1, &[]).await?;
        return match ending.as_str() {
            "finish" => cluster.finish(&["a-1"], &Expected::default()).await,
            "error" => Err(anyhow::Error::msg(OWN_ERROR)),
            _ => Ok(()),
        };
    }
    for ending in ["finish", "error", "drop"] {
        let mut copy = Command::new(std::env::current_exe()?);
        copy.args(["--nocapture", "--exact", "report::a_fleet_without_finish_is_reported_and_hides_no_error"]);
        let output = copy.env(ENDING, ending).env("NEXTEST", "1").output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(errors.contains("\nunchecked: "), ending != "finish", "{ending}: {output:?}");
        assert_eq!(errors.contains(OWN_ERROR), ending == "error", "{ending}: {output:?}");
    }
    Ok(())
}

#[test]
fn a_release_check_repeats_only_the_stages_that_failed_skipped_or_have_new_inputs() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("run"), ". ./$1")?;
    std::fs::write(dir.path().join("inputs"), "")?;
    let check = |stages: [&str; 3]| {
        for (name, script) in ["a", "b", "c"].into_iter().zip(stages) {
            std::fs::write(dir.path().join(name), format!("printf {name} >>ran; {script}")).unwrap();
        }
        let mut command = Command::new(repository().join("tests-integration/scripts/stages"));
        run(command.args(["state", "sh", "a", "b", "c"]).current_dir(&dir))
    };
    assert!(!check(["false", "", ""]).0);
    assert!(!check(["echo built", "false", "echo skipped: no root"]).0);
    let (success, output) = check(["false", "", ""]);
    assert!(success && output.contains(" built\n") && output.ends_with("3 passed, 0 failed\n"));
    assert_eq!(std::fs::read_to_string(dir.path().join("ran"))?, "aabcbc");

    std::fs::write(dir.path().join("inputs"), "[ $1 != b ] || echo changed")?;
    assert!(!check(["", "false", ""]).0);
    assert_eq!(std::fs::read_to_string(dir.path().join("ran"))?, "aabcbcb");
    Ok(())
}

#[test]
fn a_page_is_an_input_of_only_the_stages_that_read_it() -> anyhow::Result<()> {
    const STAGES: [&str; 5] = ["amd64", "install", "fleet", "soak", "api"];
    let Some(dir) = version::sample()? else { return Ok(()) };
    let root = dir.path();
    for folder in ["tests-integration/scripts", "ops/helm/tests", "docs/operations"] {
        copy_files(&repository().join(folder), &root.join(folder), |_| true)?;
    }
    let mut known = HashSet::new();
    let mut repeated_after = |edited: &str, program: &str| {
        std::fs::write(root.join(edited), "New.")?;
        let release = root.join("target").join(version::commit(root)?);
        std::fs::create_dir_all(release.join("usr/bin"))?;
        std::fs::write(release.join("usr/bin/causeway"), "")?;
        std::fs::write(release.join("usr/bin/causewayd"), program)?;
        let mut repeated = Vec::new();
        for stage in STAGES {
            let mut script = Command::new(root.join("tests-integration/scripts/release-stage"));
            let inputs = output_of(script.args(["inputs", stage]).env("RELEASE_DIR", &release))?;
            if known.insert((stage, inputs)) {
                repeated.push(stage);
            }
        }
        anyhow::Ok(repeated)
    };
    assert_eq!(repeated_after("README.md", "old")?, STAGES);
    assert_eq!(repeated_after("docs/scale.md", "old")?, ["amd64"]);
    assert_eq!(repeated_after("docs/operations/kubernetes.md", "old")?, ["amd64", "install"]);
    assert_eq!(repeated_after("README.md", "new")?, ["amd64", "install", "fleet", "soak"]);
    assert_eq!(repeated_after("Makefile", "new")?, STAGES);
    Ok(())
}

//! The test report and CI's check for skips, fed by real runs of nextest, and the report of a release check.

use std::path::Path;
use std::process::Command;

use causeway_tests_integration::files::copy_files;
use causeway_tests_integration::programs::repository;

const SAMPLE: &str = r#"
/// ```
/// assert!(true);
/// ```
pub struct Documented;
#[test] fn passes() { println!("<failure> <testcase name=\"x\">"); }
#[test] fn skips() { support::skip("needs <go> &\nroot"); }
#[test] fn skips_then_fails() { support::skip("one part"); panic!(); }
#[test] fn crashes() { std::process::exit(3); }
#[test] #[ignore = "too long"] fn ignored() {}
"#;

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
    copy_files(&repository().join(scripts), &dir.join(scripts), |_| true)?;
    // The project's settings, up to those that name its packages.
    let config = std::fs::read_to_string(repository().join("tests-integration/nextest.toml"))?;
    std::fs::write(dir.join("tests-integration/nextest.toml"), config.split_once("default-filter").unwrap().0)?;
    let (_, nextest) = run(Command::new(repository().join(scripts).join("tool")).arg("cargo-nextest"));
    std::fs::create_dir_all(dir.join("target/tools/bin"))?;
    Ok(std::os::unix::fs::symlink(nextest.trim_end(), dir.join("target/tools/bin/cargo-nextest"))?)
}

#[test]
fn skips_crashes_and_build_errors_never_count_as_passed() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    sample(dir.path())?;
    let test = |filter: &str, succeeds: bool, totals: &str| {
        let mut command = Command::new(dir.path().join("tests-integration/scripts/test"));
        let (success, output) = run(command.arg(filter).env("CAUSEWAY_FIXTURES", "none").env_remove("CARGO_TARGET_DIR"));
        assert_eq!((success, output.lines().last()), (succeeds, Some(totals)));
        output
    };
    let ci_accepts = |output: &str| {
        std::fs::write(dir.path().join("log"), output).unwrap();
        run(Command::new(repository().join(".ci/skips")).arg(dir.path().join("log"))).0
    };

    let all = test("", false, "2 passed, 2 failed, 2 skipped");
    for line in ["skipped: sample skips: needs <go> & root", "skipped: ignored: too long", "failed: sample skips_then_fails"] {
        assert!(all.lines().any(|reported| reported == line), "{line}");
    }
    assert!(ci_accepts(&test("test(=passes)", true, "1 passed, 0 failed, 0 skipped")));
    assert!(!ci_accepts(&test("test(=skips)", true, "0 passed, 0 failed, 1 skipped")));
    test("test(=misspelt)", false, "0 passed, 1 failed, 0 skipped");
    std::fs::write(dir.path().join("lib.rs"), "not Rust")?;
    test("", false, "0 passed, 1 failed, 0 skipped");
    Ok(())
}

#[test]
fn a_release_check_repeats_only_the_stages_that_failed_or_skipped() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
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
    Ok(())
}

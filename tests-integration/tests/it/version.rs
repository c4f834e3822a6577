//! Every program tells the commit it was built from, whatever it was built from: a checkout, an archive, with git or without.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use causeway_test_support::skip;
use causeway_tests_integration::files::copy_files;
use causeway_tests_integration::programs::{Programs, output_of, repository};

/// A workspace whose program only prints its version.
const SAMPLE: [(&str, &str); 7] = [
    (".gitignore", "target"),
    ("Cargo.toml", "[workspace]\nmembers = ['ops']\nresolver = '3'"),
    ("README.md", ""),
    ("node/src/lib.rs", ""),
    ("ops/Cargo.toml", "[package]\nname = 'sample'\nversion = '1.2.3'\nedition = '2024'\nbuild = '../proto/version/build.rs'"),
    ("ops/src/main.rs", r#"fn main() { print!(env!("CAUSEWAY_VERSION")) }"#),
    ("ops/src/tests.rs", ""),
];

/// Returns `None` and skips the test without git.
pub(crate) fn sample() -> anyhow::Result<Option<tempfile::TempDir>> {
    if Command::new("git").arg("--version").output().is_err() {
        skip("git is not installed");
        return Ok(None);
    }
    let dir = tempfile::tempdir()?;
    copy_files(&repository().join("proto/version"), &dir.path().join("proto/version"), |_| true)?;
    // This test may itself run in an unpacked archive.
    fs::write(dir.path().join("proto/version/archived-commit"), "$Format:%H$")?;
    for name in [".gitattributes", "rust-toolchain.toml"] {
        fs::copy(repository().join(name), dir.path().join(name))?;
    }
    for (name, text) in SAMPLE {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().context("no directory")?)?;
        fs::write(file, text)?;
    }
    output_of(Command::new(env!("CARGO")).arg("generate-lockfile").current_dir(&dir))?;
    Ok(Some(dir))
}

fn git(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let identity = ["-c", "user.name=test", "-c", "user.email=test@invalid", "-c", "commit.gpgsign=false"];
    output_of(Command::new("git").args(identity).args(arguments).current_dir(root))
}

/// Commits all files, in a new repository if there is none, and returns the hash.
pub(crate) fn commit(root: &Path) -> anyhow::Result<String> {
    git(root, &["init"])?;
    git(root, &["add", "--all"])?;
    git(root, &["commit", "--allow-empty", "--message", "A change"])?;
    Ok(git(root, &["rev-parse", "HEAD"])?.trim().to_owned())
}

#[derive(Debug, PartialEq)]
enum Build {
    Compiled(String),
    Unchanged,
}

impl Build {
    fn of(commit: &str) -> Self {
        Self::Compiled(format!("1.2.3+{commit:.7}"))
    }
}

fn build(root: &Path, profile: &str, variables: &[(&str, &str)]) -> anyhow::Result<Build> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["run", "--target-dir=target", "--profile", profile]).envs(variables.iter().copied());
    let output = cargo.current_dir(root).output()?;
    let progress = String::from_utf8(output.stderr)?;
    ensure!(output.status.success(), "{progress}");
    Ok(if progress.contains("Compiling") { Build::Compiled(String::from_utf8(output.stdout)?) } else { Build::Unchanged })
}

#[test]
fn only_a_change_of_the_inputs_compiles_a_new_version() -> anyhow::Result<()> {
    let Some(dir) = sample()? else { return Ok(()) };
    let root = dir.path();
    let first = commit(root)?;
    assert_eq!(build(root, "release", &[])?, Build::of(&first));
    assert_eq!(build(root, "dev", &[])?, Build::Compiled("1.2.3+dev".into()));

    fs::write(root.join("README.md"), "New.")?;
    fs::write(root.join("ops/src/tests.rs"), "// New.")?;
    commit(root)?;
    assert_eq!(build(root, "release", &[])?, Build::Unchanged);

    fs::write(root.join("node/src/lib.rs"), "// New.")?;
    assert_eq!(build(root, "release", &[])?, Build::Compiled(format!("1.2.3+{first:.7}-dirty")));
    let second = commit(root)?;
    assert_eq!(build(root, "release", &[])?, Build::of(&second));
    assert_eq!(build(root, "dev", &[])?, Build::Unchanged);

    git(root, &["commit", "--amend", "--message", "Reworded"])?;
    let reworded = git(root, &["rev-parse", "HEAD"])?;
    fs::write(root.join("README.md"), "Uncommitted.")?;
    assert_eq!(build(root, "release", &[("CAUSEWAY_INPUTS_COMMIT", &reworded)])?, Build::of(&reworded));
    Ok(())
}

#[test]
fn without_the_history_a_build_names_the_commit_that_it_knows() -> anyhow::Result<()> {
    let Some(dir) = sample()? else { return Ok(()) };
    let root = dir.path();
    assert_eq!(build(root, "release", &[])?, Build::Compiled("1.2.3".into()));
    commit(root)?;
    let head = commit(root)?;

    // The compiler needs `PATH`, so the script runs alone.
    let outputs = fs::read_dir(root.join("target/release/build"))?.flatten();
    let script = outputs.map(|dir| dir.path().join("build-script-build")).find(|file| file.exists()).context("no script")?;
    let variables = [("PATH", "/none"), ("PROFILE", "release"), ("CARGO_PKG_VERSION", "1.2.3")];
    let without_git = output_of(Command::new(script).envs(variables).env("CARGO_MANIFEST_DIR", root.join("ops")))?;
    ensure!(without_git.ends_with(&format!("=1.2.3+{head:.7}\n")) && without_git.contains("logs/HEAD"), "{without_git}");

    git(root, &["clone", "--no-local", "--depth=1", ".", "target/shallow"])?;
    assert_eq!(build(&root.join("target/shallow"), "release", &[])?, Build::of(&head));

    // An archive knows its commit, also when it is unpacked in another repository.
    git(root, &["archive", "--output", "archive.tar", "--prefix", "vendor/", "HEAD"])?;
    output_of(Command::new("tar").args(["-xf", "archive.tar"]).current_dir(root))?;
    commit(root)?;
    assert_eq!(build(&root.join("vendor"), "release", &[])?, Build::of(&head));
    Ok(())
}

#[test]
fn every_file_that_the_compiler_reads_is_an_input() -> anyhow::Result<()> {
    let Ok(tracked) = git(repository(), &["ls-files"]) else {
        skip("this is no git checkout");
        return Ok(());
    };
    let pathspecs = fs::read_to_string(repository().join("proto/version/inputs"))?;
    let mut arguments = vec!["ls-files"];
    arguments.extend(pathspecs.lines().filter(|line| !line.starts_with('#')));
    let inputs = git(repository(), &arguments)?;
    let root = repository().canonicalize()?;
    let programs = Programs::get()?;
    for program in [programs.causeway(), programs.causewayd()] {
        let Ok(rule) = fs::read_to_string(program.with_extension("d")) else {
            skip("cargo's dependency files are not beside the programs");
            return Ok(());
        };
        for file in rule.split_whitespace().flat_map(fs::canonicalize) {
            let Ok(file) = file.strip_prefix(&root) else { continue };
            let is_in = |list: &str| list.lines().any(|line| file.as_os_str() == line);
            ensure!(is_in(&inputs) || !is_in(&tracked), "proto/version/inputs lacks {}", file.display());
        }
    }
    Ok(())
}

#[test]
fn both_programs_tell_one_version() -> anyhow::Result<()> {
    let programs = Programs::get()?;
    let node = output_of(Command::new(programs.causewayd()).arg("--version"))?;
    let version = node.strip_prefix("causewayd ").context("the name comes first")?;
    ensure!(version.starts_with(env!("CARGO_PKG_VERSION")), "{node}");
    ensure!(output_of(Command::new(programs.causeway()).arg("--version"))? == format!("causeway {version}"), "{node}");
    ensure!(output_of(Command::new(programs.causeway()).arg("version"))? == format!("causeway {version}"), "{node}");
    Ok(())
}

//! The script that builds earlier releases from git's history, run on a small workspace.

use std::fs;
use std::path::Path;
use std::process::Command;

use causeway_tests_integration::files::copy_files;
use causeway_tests_integration::programs::{output_of, repository};

use crate::version;

/// Commits two programs that print `text`, and returns the hash. Every such release has the same version, as 96b31bc and 1405f52 do.
fn release(root: &Path, text: &str) -> anyhow::Result<String> {
    fs::write(root.join("Cargo.toml"), "[workspace]\nmembers = ['node', 'ops']\nresolver = '3'")?;
    for (package, program) in [("node", "causewayd"), ("ops", "causeway")] {
        let manifest = format!(
            "[package]\nname = 'causeway-{package}'\nedition = '2024'\n[[bin]]\nname = '{program}'\npath = 'src/main.rs'"
        );
        fs::write(root.join(package).join("Cargo.toml"), manifest)?;
        fs::write(root.join(package).join("src/main.rs"), format!("fn main() {{ print!({text:?}) }}"))?;
    }
    output_of(Command::new(env!("CARGO")).arg("generate-lockfile").current_dir(root))?;
    version::commit(root)
}

#[test]
fn overlapping_builds_each_get_the_programs_of_their_own_release() -> anyhow::Result<()> {
    let Some(dir) = version::sample()? else { return Ok(()) };
    let root = dir.path();
    let scripts = "tests-integration/scripts";
    copy_files(&repository().join(scripts), &root.join(scripts), |_| true)?;
    let (first, second) = (release(root, "first")?, release(root, "second")?);

    let build_and_run = |commit: &str| {
        let mut script = Command::new(root.join(scripts).join("released"));
        let programs = output_of(script.args(["programs", commit]).env("CARGO_TARGET_DIR", root.join("target")))?;
        output_of(&mut Command::new(Path::new(programs.trim_end()).join("causewayd")))
    };
    let printed = std::thread::scope(|scope| {
        let builds = [&first, &second, &first, &second].map(|commit| scope.spawn(|| build_and_run(commit)));
        builds.into_iter().map(|build| build.join().unwrap()).collect::<anyhow::Result<Vec<_>>>()
    })?;
    assert_eq!(printed, ["first", "second", "first", "second"]);
    Ok(())
}

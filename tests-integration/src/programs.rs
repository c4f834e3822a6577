//! The binaries under test, built once per test process.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context as _, bail, ensure};
pub use causeway_test_support::repository;
use causeway_test_support::skip;

/// Names a directory with prebuilt `causeway` and `causewayd`. If it is set, nothing is built.
pub const BIN_DIR_VARIABLE: &str = "CAUSEWAY_BIN_DIR";

/// Names a folder with `causeway` and `causewayd` of an earlier release, which `make upgrade-test` builds.
pub const RELEASED_DIR_VARIABLE: &str = "CAUSEWAY_RELEASED_BIN_DIR";

/// The directory that contains `causeway` and `causewayd`.
#[derive(Debug, Clone)]
pub struct Programs {
    dir: PathBuf,
}

impl Programs {
    /// Builds both programs on first use, unless they are up to date, and returns their location.
    ///
    /// # Errors
    /// The build failed.
    pub fn get() -> anyhow::Result<Self> {
        static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
        let dir = BUILT.get_or_init(|| build().map_err(|error| format!("{error:#}")));
        dir.clone().map(|dir| Self { dir }).map_err(anyhow::Error::msg)
    }

    /// The programs of the earlier release, or `None` if their directory is not set.
    #[must_use]
    pub fn released() -> Option<Self> {
        std::env::var_os(RELEASED_DIR_VARIABLE).map(|dir| Self { dir: dir.into() })
    }

    /// The directory of both programs.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The operator's command line.
    #[must_use]
    pub fn causeway(&self) -> PathBuf {
        self.dir.join("causeway")
    }

    /// The node.
    #[must_use]
    pub fn causewayd(&self) -> PathBuf {
        self.dir.join("causewayd")
    }
}

fn build() -> anyhow::Result<PathBuf> {
    if let Some(dir) = std::env::var_os(BIN_DIR_VARIABLE) {
        return Ok(PathBuf::from(dir));
    }
    // With an example, cargo selects the features that the tests were built with.
    cargo_build(&["--bins", "--example", "echo"])
}

/// An example of the workspace, built unless `scripts/test` has done so. That script names the ones that tests run.
///
/// # Errors
/// The build failed.
pub fn example(name: &str) -> anyhow::Result<PathBuf> {
    let built = profile_dir()?.join("examples").join(name);
    if std::env::var_os(BIN_DIR_VARIABLE).is_none() || !built.exists() {
        cargo_build(&["--example", name])?;
    }
    Ok(built)
}

/// Builds with the cargo, the profile and the target folder of this test, and returns the folder of the programs.
fn cargo_build(arguments: &[&str]) -> anyhow::Result<PathBuf> {
    let profile_dir = profile_dir()?;
    let target_dir = profile_dir.parent().context("a profile's folder lies in the target folder")?;
    // `cargo test` sets `CARGO`. A different cargo would rebuild everything.
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| env!("CARGO").into());
    let mut command = Command::new(&cargo);
    command
        .args(["build", "--quiet", "--workspace"])
        .args(arguments)
        .arg("--target-dir")
        .arg(target_dir)
        .current_dir(repository());
    if profile_dir.ends_with("release") {
        command.arg("--release");
    }
    let output = command.output().with_context(|| format!("run {}", cargo.display()))?;
    if !output.status.success() {
        bail!("{arguments:?} does not build:\n{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(profile_dir)
}

/// Where cargo puts the programs that it builds as it built this test.
fn profile_dir() -> anyhow::Result<PathBuf> {
    // A test binary is in TARGET/PROFILE/deps, a program in TARGET/PROFILE.
    let executable = std::env::current_exe().context("own path")?;
    let folder = executable.parent().context("a program lies in a folder")?;
    let profile_dir = if folder.ends_with("deps") { folder.parent().context("TARGET/PROFILE/deps")? } else { folder };
    Ok(profile_dir.to_owned())
}

/// Runs `command`, and returns its output.
///
/// # Errors
/// It fails.
pub fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Whether `program` is on the `PATH`. If not, the test is reported as skipped.
#[must_use]
pub fn is_installed(program: &str) -> bool {
    let is_installed = Command::new(program).arg("--help").output().is_ok();
    if !is_installed {
        skip(format!("{program} is not installed"));
    }
    is_installed
}

/// Copies the program `of` to `at`, and patches the copy to report a different version.
///
/// # Errors
/// If the program, `strip` or `sed` fails.
pub fn other_build(of: &Path, at: &Path) -> anyhow::Result<()> {
    let said = String::from_utf8(Command::new(of).arg("--version").output()?.stdout)?;
    let version = said.trim().strip_prefix("causewayd ").context("a version")?;
    // Most of the file is debug information, which takes long to search.
    output_of(Command::new("strip").arg("-o").args([at, of]))?;
    // Use `sed`, because unoptimised Rust takes seconds for this.
    let replace = format!("s/{}/{}x/g", version.replace('.', "\\."), &version[..version.len() - 1]);
    output_of(Command::new("sed").env("LC_ALL", "C").args(["-i", &replace]).arg(at))?;
    Ok(std::fs::set_permissions(at, std::fs::Permissions::from_mode(0o755))?)
}

//! Build script of `causeway-node` and `causeway-ops`: makes `CAUSEWAY_VERSION`, such as `0.1.0+96b31bc-dirty`, for their `VERSION`.
//!
//! A release build names the last commit that changes a file listed in `proto/version/inputs`. Debug builds have the fixed suffix
//! `+dev`, so an edit of one program never rebuilds the other. Each run of this script recompiles the package, so it watches as
//! little as possible.

#![allow(clippy::disallowed_methods, reason = "a build reads its own files")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const INPUTS: &str = include_str!("inputs");

/// `git archive` writes the commit into this file, and so do the source archives of GitHub and GitLab.
const ARCHIVED_COMMIT: &str = "proto/version/archived-commit";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let release = env::var("CARGO_PKG_VERSION")?;
    if env::var("PROFILE")? != "release" {
        println!("cargo::rerun-if-env-changed=PROFILE");
        println!("cargo::rustc-env=CAUSEWAY_VERSION={release}+dev");
        return Ok(());
    }
    let root = Path::new(&env::var("CARGO_MANIFEST_DIR")?).parent().ok_or("the package lies in the repository")?.to_owned();
    // Rewriting history changes the commit but no file. `ops/package/compile` signals that through this variable.
    println!("cargo::rerun-if-env-changed=CAUSEWAY_INPUTS_COMMIT");

    // Use only the project's own repository: an unpacked archive may lie inside another one.
    let commit = match git_dir(&root) {
        Some(git_dir) => last_change(&root, &git_dir).or_else(|| recorded(&git_dir)),
        None => archived(&root),
    };
    let version = commit.map_or(release.clone(), |commit| format!("{release}+{commit}"));
    println!("cargo::rustc-env=CAUSEWAY_VERSION={version}");
    Ok(())
}

/// Reruns this script when the file changes. A missing file is skipped, because it would force a rerun in every build.
fn watch(file: &Path) {
    if file.exists() {
        println!("cargo::rerun-if-changed={}", file.display());
    }
}

fn watch_head(git_dir: &Path) {
    watch(&git_dir.join("HEAD"));
    watch(&git_dir.join("logs/HEAD"));
}

/// Where git keeps HEAD of this checkout: `.git`, or what that file names in a worktree.
fn git_dir(root: &Path) -> Option<PathBuf> {
    let git = root.join(".git");
    if git.is_dir() {
        return Some(git);
    }
    Some(root.join(fs::read_to_string(git).ok()?.strip_prefix("gitdir:")?.trim()))
}

/// The last commit that changes an input, with `-dirty` if one differs from it. A shallow clone may only know a later commit.
fn last_change(root: &Path, git_dir: &Path) -> Option<String> {
    let commit = short(&git_on_inputs(root, &["rev-list", "--max-count=1", "HEAD"])?)?;
    for file in git_on_inputs(root, &["ls-files", "-z"])?.split_terminator('\0') {
        // Watch deleted files too, because restoring one makes the tree clean.
        println!("cargo::rerun-if-changed={}", root.join(file).display());
    }
    if git_on_inputs(root, &["status", "--porcelain", "--untracked-files=no"])?.is_empty() {
        return Some(commit);
    }
    // Committing the changes would modify no input file, so watch HEAD as well.
    watch_head(git_dir);
    Some(format!("{commit}-dirty"))
}

/// The output of a git command that is limited to the inputs; `None` if it fails.
fn git_on_inputs(root: &Path, arguments: &[&str]) -> Option<String> {
    let inputs = INPUTS.lines().filter(|line| !line.starts_with('#'));
    let mut git = Command::new("git");
    git.args(arguments).arg("--").args(inputs).current_dir(root).env("GIT_OPTIONAL_LOCKS", "0");
    // Git sets these for hooks, and they may point to another repository.
    for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        git.env_remove(variable);
    }
    let output = git.output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}

/// Reads the commit that HEAD last moved to, for when git is missing or refuses a checkout of another user.
fn recorded(git_dir: &Path) -> Option<String> {
    watch_head(git_dir);
    let moves = fs::read_to_string(git_dir.join("logs/HEAD")).unwrap_or_default();
    let moved_to = moves.lines().last().and_then(|line| line.split(' ').nth(1)).map(str::to_owned);
    short(&moved_to.or_else(|| fs::read_to_string(git_dir.join("HEAD")).ok())?)
}

fn archived(root: &Path) -> Option<String> {
    let file = root.join(ARCHIVED_COMMIT);
    watch(&file);
    short(&fs::read_to_string(file).ok()?)
}

/// The first seven digits of a commit hash, or `None` if the text is not one.
fn short(commit: &str) -> Option<String> {
    let commit = commit.trim();
    (commit.len() >= 7 && commit.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| commit[..7].to_owned())
}

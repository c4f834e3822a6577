//! Build script of `causeway-node` and `causeway-ops`: makes `CAUSEWAY_VERSION`, such as `0.1.0+96b31bc-dirty`, for their `VERSION`.
//!
//! Each run recompiles the package. Debug builds have the fixed suffix `+dev`, so an edit of one program never rebuilds the
//! other. In a release build it runs when a source changes or HEAD moves.

#![allow(clippy::disallowed_methods, reason = "a build reads its own files")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The folders that the two programs are compiled from.
const SOURCES: [&str; 10] = [
    "control/src",
    "node/client/src",
    "node/src",
    "ops/src",
    "ops/web/src",
    "ops/web/vendor",
    "proto/rpc/schema",
    "proto/rpc/src",
    "proto/secret-file/src",
    "proto/src",
];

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
    for folder in SOURCES {
        watch_sources(&root.join(folder))?;
    }
    watch(&root.join("Cargo.lock"));

    // Only a repository of our own: an unpacked archive may lie in somebody else's.
    let commit = match git_dir(&root) {
        Some(git_dir) => {
            watch(&git_dir.join("HEAD"));
            watch(&git_dir.join("logs/HEAD"));
            described(&root).or_else(|| recorded(&git_dir))
        }
        None => archived(&root),
    };
    let version = commit.map_or(release.clone(), |commit| format!("{release}+{commit}"));
    println!("cargo::rustc-env=CAUSEWAY_VERSION={version}");
    Ok(())
}

/// Runs this script again when the file changes. One that is not there would run it each time.
fn watch(file: &Path) {
    if file.exists() {
        println!("cargo::rerun-if-changed={}", file.display());
    }
}

/// Watches all sources but unit tests in files of their own: changing those compiles no program.
fn watch_sources(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            watch_sources(&path)?;
        } else {
            watch(&path);
        }
    }
    Ok(())
}

/// Where git keeps HEAD of this checkout: `.git`, or what that file names in a worktree.
fn git_dir(root: &Path) -> Option<PathBuf> {
    let git = root.join(".git");
    if git.is_dir() {
        return Some(git);
    }
    Some(root.join(fs::read_to_string(git).ok()?.strip_prefix("gitdir:")?.trim()))
}

/// What git says: the short hash, and whether a file of the repository was changed since.
fn described(root: &Path) -> Option<String> {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--exclude=*", "--dirty"]).current_dir(root).env("GIT_OPTIONAL_LOCKS", "0");
    // Set by git where a hook builds, for a repository that may be another.
    for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        git.env_remove(variable);
    }
    let output = git.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned()).filter(|commit| !commit.is_empty())
}

/// Without git, or where it refuses (a checkout of another user): the commit that HEAD last moved to.
fn recorded(git_dir: &Path) -> Option<String> {
    let moves = fs::read_to_string(git_dir.join("logs/HEAD")).unwrap_or_default();
    let moved_to = moves.lines().last().and_then(|line| line.split(' ').nth(1)).map(str::to_owned);
    short(&moved_to.or_else(|| fs::read_to_string(git_dir.join("HEAD")).ok())?)
}

fn archived(root: &Path) -> Option<String> {
    short(&fs::read_to_string(root.join(ARCHIVED_COMMIT)).ok()?)
}

/// The first seven digits of a commit; `None` if it is none.
fn short(commit: &str) -> Option<String> {
    let commit = commit.trim();
    (commit.len() >= 7 && commit.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| commit[..7].to_owned())
}

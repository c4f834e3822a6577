//! Helpers for the tests of every package: skips, peer programs, documents, and addresses that parallel tests do not share.

use std::fmt::Display;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Marks the calling test as skipped: `make test` reports it with `reason` and does not count it as passed.
pub fn skip(reason: impl Display) {
    // Unlike `eprintln!`, this is not captured by libtest, so a plain `cargo test` shows it too.
    let line = format!("\nskipped: {}\n", reason.to_string().trim().replace('\n', " "));
    std::io::stderr().write_all(line.as_bytes()).expect("failed to report a skipped test");
}

/// The path of a peer program that `tests-integration/scripts/fixtures` builds. Skips the test and returns `None` if it is unavailable.
///
/// `make test` builds those of its tests first and sets `CAUSEWAY_FIXTURES`. Without that variable, this call builds the program.
/// A program of that name in the directory `CAUSEWAY_PEER_DIR` takes precedence, for example a newer release.
///
/// # Panics
/// The script fails or does not know `name`.
#[must_use]
pub fn fixture(name: &str) -> Option<PathBuf> {
    if let Some(program) = supplied_peer(name) {
        return Some(program);
    }
    let dir = std::env::var_os("CAUSEWAY_FIXTURES").map_or_else(|| build_fixture(name), PathBuf::from);
    if let Ok(reason) = std::fs::read_to_string(dir.join(format!("{name}.skip"))) {
        skip(reason);
        return None;
    }
    let program = dir.join(name);
    assert!(program.exists(), "{} does not exist: run `make fixtures`, and see tests-integration/groups/slow", program.display());
    Some(program)
}

/// The program `name` in the directory `CAUSEWAY_PEER_DIR`, if it is there.
///
/// # Panics
/// The variable does not name a directory.
#[must_use]
pub fn supplied_peer(name: &str) -> Option<PathBuf> {
    let dir = PathBuf::from(std::env::var_os("CAUSEWAY_PEER_DIR")?);
    assert!(dir.is_dir(), "CAUSEWAY_PEER_DIR must be a directory of programs such as derper, but is {}", dir.display());
    dir.join(name).canonicalize().ok()
}

/// Returns the directory of the fixtures.
fn build_fixture(name: &str) -> PathBuf {
    let script = repository().join("tests-integration/scripts/fixtures");
    let output = Command::new(script).arg(name).output().expect("failed to run the fixtures script");
    assert!(output.status.success(), "failed to build {name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim_end().into()
}

/// The root of the repository.
///
/// It tries the path that cargo or nextest sets at run time, then the current directory. The path of the build comes last, because a
/// shared target directory may hold another checkout's build.
///
/// # Panics
/// None of these paths is in a checkout.
#[must_use]
pub fn repository() -> &'static Path {
    static ROOT: OnceLock<PathBuf> = OnceLock::new();
    ROOT.get_or_init(|| {
        let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
        let built = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
        let starts = [package, std::env::current_dir().ok(), Some(built)];
        let root = starts
            .iter()
            .flatten()
            .flat_map(|start| start.ancestors())
            .find(|dir| dir.join("tests-integration/support").is_dir());
        root.expect("failed to find the repository: run this program in a checkout").to_path_buf()
    })
    .as_path()
}

/// Reads a document by its path in the repository. With `include_str!`, each edit of it would recompile the tests.
///
/// # Panics
/// The file cannot be read.
#[must_use]
pub fn document(path: &str) -> String {
    let file = repository().join(path);
    std::fs::read_to_string(file).unwrap_or_else(|error| panic!("failed to read {path}: {error}"))
}

/// A loopback address that no other test process uses, so that a stopped server finds its port still free.
#[must_use]
pub fn own_loopback() -> Ipv4Addr {
    // A process id has at most 22 bits.
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 0).to_bits() + std::process::id())
}

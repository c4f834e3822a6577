//! The directory layout of a fleet that runs on this machine.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, bail};
use causeway_secret_file::input;

/// Longest path a Unix socket may have (`sun_path` without its final zero).
const SOCKET_PATH_LEN_MAX: usize = 107;

/// The directory of a fleet: its own files, and a directory per node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetDir(PathBuf);

impl FleetDir {
    /// The fleet in `path`, made absolute so that processes started elsewhere find it.
    ///
    /// # Errors
    /// If the current directory is unknown.
    pub fn new(path: &Path) -> anyhow::Result<Self> {
        Ok(Self(std::path::absolute(path).with_context(|| format!("{}: invalid path", path.display()))?))
    }

    /// The directory itself.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The mesh key.
    #[must_use]
    pub fn mesh_key(&self) -> PathBuf {
        self.0.join("mesh.key")
    }

    /// The next mesh key, during a rotation.
    #[must_use]
    pub(crate) fn next_mesh_key(&self) -> PathBuf {
        self.0.join("mesh.key.next")
    }

    /// Exists while the whole fleet is being taken down.
    #[must_use]
    pub fn teardown(&self) -> PathBuf {
        self.0.join("teardown")
    }

    /// Certificate of the CA that signed the nodes' TLS certificates; clients trust it.
    #[must_use]
    pub fn ca(&self) -> PathBuf {
        self.0.join("ca.pem")
    }

    /// Private key of that CA.
    #[must_use]
    pub(crate) fn ca_key(&self) -> PathBuf {
        self.0.join("ca-key.pem")
    }

    /// Certificate of the fleet CA, derived from the mesh key by the nodes; operators pin it.
    #[must_use]
    pub(crate) fn fleet_ca(&self) -> PathBuf {
        self.0.join("fleet-ca.pem")
    }

    /// JSON list of mesh addresses, from which nodes find each other.
    #[must_use]
    pub fn seeds(&self) -> PathBuf {
        self.0.join("seeds.json")
    }

    /// The IDs of the nodes that were created here.
    pub(crate) fn roster(&self) -> PathBuf {
        self.0.join("roster.json")
    }

    /// The names of the nodes that were removed since the last `init`.
    pub(crate) fn removed(&self) -> PathBuf {
        self.0.join("removed.txt")
    }

    /// Locked while one of the fleet's own files changes.
    #[must_use]
    pub fn lock(&self) -> PathBuf {
        self.0.join("lock")
    }

    /// The lock file that ties the nodes to the process that runs the fleet. That process holds an exclusive lock on it, and the
    /// nodes exit when the lock is released.
    #[must_use]
    pub fn leash(&self) -> PathBuf {
        self.0.join("leash")
    }

    /// The options with which `causeway dev` was started.
    #[must_use]
    pub(crate) fn dev_state(&self) -> PathBuf {
        self.0.join("dev.json")
    }

    /// The files of the fleet that are not in a node's directory.
    #[must_use]
    pub(crate) fn own_files(&self) -> Vec<PathBuf> {
        vec![
            self.mesh_key(),
            self.next_mesh_key(),
            self.teardown(),
            self.ca(),
            self.ca_key(),
            self.fleet_ca(),
            self.seeds(),
            self.roster(),
            self.removed(),
            self.leash(),
            self.dev_state(),
            self.lock(),
        ]
    }

    /// The node called `name`.
    ///
    /// # Errors
    /// If `name` is not a valid node name, and so not a safe file name.
    pub fn node(&self, name: &str) -> anyhow::Result<NodeDir> {
        check_node_name(name)?;
        Ok(NodeDir { name: name.to_owned(), path: self.0.join(name) })
    }

    /// All nodes that have a specification here, in natural order of their names.
    ///
    /// # Errors
    /// If the directory cannot be read. A missing one has no nodes.
    pub fn nodes(&self) -> anyhow::Result<Vec<NodeDir>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other.with_context(|| format!("failed to list {}", self.0.display()))?,
        };
        let mut nodes = Vec::new();
        for entry in entries {
            let entry = entry.with_context(|| format!("failed to list {}", self.0.display()))?;
            let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
            if let Ok(node) = self.node(&name)
                && node.spec().exists()
            {
                nodes.push(node);
            }
        }
        nodes.sort_by(|a, b| natural_order(&a.name).cmp(&natural_order(&b.name)));
        Ok(nodes)
    }
}

/// A sort key that puts `a-10` after `a-9`.
fn natural_order(name: &str) -> (&str, u64, &str) {
    let (stem, ordinal) = name.rsplit_once('-').unwrap_or((name, ""));
    (stem, ordinal.parse().unwrap_or(0), name)
}

/// Checks a node's name: a DNS label that starts with a letter.
///
/// # Errors
/// If the name is invalid. The error describes the expected form.
pub(crate) fn check_node_name(name: &str) -> anyhow::Result<()> {
    let legal = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let good = (1..=63).contains(&name.len())
        && name.as_bytes()[0].is_ascii_lowercase()
        && !name.ends_with('-')
        && name.bytes().all(legal);
    if !good {
        bail!(
            "invalid node name {name:?}: use 1 to 63 lower-case letters, digits and hyphens, starting with a letter, such as \
             a-1"
        );
    }
    Ok(())
}

/// The directory of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeDir {
    name: String,
    path: PathBuf,
}

impl NodeDir {
    /// The node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The directory itself.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The node's specification, from which its configuration is generated.
    #[must_use]
    pub fn spec(&self) -> PathBuf {
        self.path.join("node.json")
    }

    /// The node's configuration file for `causewayd`.
    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.path.join("node.toml")
    }

    /// The node's TLS certificate.
    #[must_use]
    pub fn cert(&self) -> PathBuf {
        self.path.join("cert.pem")
    }

    /// The private key of the node's TLS certificate.
    #[must_use]
    pub fn key(&self) -> PathBuf {
        self.path.join("key.pem")
    }

    /// The ready file, which `causewayd` writes once it serves.
    #[must_use]
    pub fn ready(&self) -> PathBuf {
        self.path.join("ready.json")
    }

    /// The identity of the node's process.
    #[must_use]
    pub fn process(&self) -> PathBuf {
        self.path.join("process.json")
    }

    /// The identity of the supervisor that restarts the node after a crash (`causeway local` only).
    #[must_use]
    pub fn supervisor(&self) -> PathBuf {
        self.path.join("supervisor.json")
    }

    /// A marker that exists while the node is stopped on purpose.
    #[must_use]
    pub fn stopped(&self) -> PathBuf {
        self.path.join("stopped")
    }

    /// The directory with the node's own binaries, if it was told to run a particular release.
    #[must_use]
    pub fn programs(&self) -> PathBuf {
        self.path.join("bin")
    }

    /// The node's generation number (`--rebirth`). The first generation has no such file.
    #[must_use]
    pub(crate) fn rebirth(&self) -> PathBuf {
        self.path.join("rebirth")
    }

    /// The operator socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.path.join("operator.sock")
    }

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.path.join("data")
    }

    /// Standard output and error.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Refuses directories too deep for a Unix socket.
    ///
    /// # Errors
    /// If the path is too long. The error names the directory and the limit.
    pub(crate) fn check_socket_len(&self) -> anyhow::Result<()> {
        let len = self.socket().as_os_str().len();
        if len > SOCKET_PATH_LEN_MAX {
            bail!(
                "{}: a path of {len} bytes is too long for a Unix socket (at most {SOCKET_PATH_LEN_MAX}); choose a shorter directory",
                self.socket().display()
            );
        }
        Ok(())
    }

    /// The last `lines` lines of the log, for error messages; empty if there is none.
    #[must_use]
    pub(crate) fn log_tail(&self, lines: usize) -> String {
        use std::io::{Seek, SeekFrom};
        /// Enough for a screen of log lines.
        const TAIL_LEN_MAX: u64 = 32 * 1024;
        let read = || -> io::Result<Vec<u8>> {
            let mut log = fs::File::open(self.log())?;
            let len = log.metadata()?.len();
            log.seek(SeekFrom::Start(len.saturating_sub(TAIL_LEN_MAX)))?;
            let mut tail = Vec::new();
            input::read_part(log, TAIL_LEN_MAX, &mut tail)?;
            Ok(tail)
        };
        let tail = read().unwrap_or_default();
        let text = String::from_utf8_lossy(&tail);
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::files::{make_private_dir, write_atomically};

    #[test]
    fn nodes_are_listed_in_natural_order_and_only_with_a_specification() {
        let dir = tempfile::tempdir().expect("dir");
        let fleet = FleetDir::new(dir.path()).expect("fleet");
        for name in ["a-10", "a-9", "b-1"] {
            let node = fleet.node(name).expect("name");
            make_private_dir(node.path()).expect("dir");
            write_atomically(&node.spec(), "{}", 0o600).expect("spec");
        }
        make_private_dir(&dir.path().join("other")).expect("dir");
        let names: Vec<String> = fleet.nodes().expect("nodes").iter().map(|node| node.name().to_owned()).collect();
        assert_eq!(names, ["a-9", "a-10", "b-1"]);
        assert!(FleetDir::new(&dir.path().join("absent")).expect("fleet").nodes().expect("none").is_empty());
    }

    #[test]
    fn names_that_are_no_safe_file_name_are_refused() {
        for wrong in ["", "..", "a/b", "A-1", "-a", "a-", "1a", &"a".repeat(64)] {
            let refused = check_node_name(wrong).expect_err(wrong).to_string();
            assert!(refused.contains("such as a-1"), "{refused}");
        }
        check_node_name("a-1").expect("fine");
    }

    #[test]
    fn a_directory_too_deep_for_a_socket_is_named() {
        let node = FleetDir::new(&PathBuf::from(format!("/{}", "d".repeat(100)))).expect("fleet").node("a-1").expect("name");
        let refused = node.check_socket_len().expect_err("too long").to_string();
        assert!(refused.contains("operator.sock") && refused.contains("shorter"), "{refused}");
    }

    #[test]
    fn the_log_tail_is_the_end() {
        let dir = tempfile::tempdir().expect("dir");
        let node = FleetDir::new(dir.path()).expect("fleet").node("a-1").expect("name");
        assert_eq!(node.log_tail(3), "");
        make_private_dir(node.path()).expect("dir");
        let text: String = (0..10_000).map(|line| format!("line {line}\n")).collect();
        fs::write(node.log(), text).expect("log");
        assert_eq!(node.log_tail(2), "line 9998\nline 9999");
    }
}

//! Every program tells the commit it was built from, whatever it was built from: a checkout, an archive, with git or without.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use causeway_test_support::skip;
use causeway_tests_integration::files::copy_files;
use causeway_tests_integration::programs::{Programs, repository};

/// The build script, and a repository with the little that it looks at.
struct Sources {
    dir: tempfile::TempDir,
    script: PathBuf,
}

impl Sources {
    fn new() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let script = dir.path().join("script");
        let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
        run(Command::new(rustc).args(["--edition", "2024", "-o"]).arg(&script).arg(repository().join("proto/version/build.rs")))?;
        let sources = Self { dir, script };
        copy_files(&repository().join("proto/version"), &sources.root().join("proto/version"), |_| true)?;
        std::fs::copy(repository().join(".gitattributes"), sources.root().join(".gitattributes"))?;
        let cli = ["ops/src", "ops/web/src", "ops/web/vendor"];
        let shared = ["node/client/src", "proto/src", "proto/rpc/src", "proto/rpc/schema", "proto/secret-file/src"];
        for folder in cli.into_iter().chain(shared).chain(["control/src", "node/src"]) {
            std::fs::create_dir_all(sources.root().join(folder))?;
            std::fs::write(sources.root().join(folder).join("lib.rs"), "//! Old.\n")?;
        }
        std::fs::write(sources.root().join("ops/src/tests.rs"), "")?;
        Ok(sources)
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("causeway")
    }

    fn git(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let identity = ["-c", "user.name=test", "-c", "user.email=test@invalid", "-c", "commit.gpgsign=false"];
        run(Command::new("git").args(identity).args(arguments).current_dir(self.root()))
    }

    fn commit(&self) -> anyhow::Result<String> {
        self.git(&["add", "--all"])?;
        self.git(&["commit", "--quiet", "--allow-empty", "--message", "A change"])?;
        Ok(self.git(&["rev-parse", "--short=7", "HEAD"])?.trim().to_owned())
    }

    /// What the script tells cargo when it builds `causeway` from the sources in `root`, with programs from `path`.
    fn told(&self, root: &Path, path: Option<&Path>) -> anyhow::Result<Told> {
        self.told_in("release", root, path)
    }

    fn told_in(&self, profile: &str, root: &Path, path: Option<&Path>) -> anyhow::Result<Told> {
        let mut command = Command::new(&self.script);
        command.envs(path.map(|path| ("PATH", path))).env("CARGO_MANIFEST_DIR", root.join("ops"));
        let said = run(command.env("PROFILE", profile).env("CARGO_PKG_VERSION", "1.2.3"))?;
        let values = |key: &str| said.lines().filter_map(|line| line.strip_prefix(key)).map(str::to_owned).collect::<Vec<_>>();
        let version = values("cargo::rustc-env=CAUSEWAY_VERSION=").pop().context("a version")?;
        Ok(Told { version, watched: values("cargo::rerun-if-changed=").into_iter().map(PathBuf::from).collect() })
    }
}

struct Told {
    version: String,
    watched: Vec<PathBuf>,
}

fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn the_version_tells_the_commit_of_checkouts_and_archives_with_and_without_git() -> anyhow::Result<()> {
    if Command::new("git").arg("--version").output().is_err() {
        skip("git is not installed");
        return Ok(());
    }
    let sources = Sources::new()?;
    let root = sources.root();
    ensure!(sources.told(&root, None)?.version == "1.2.3", "sources alone know only their release");

    sources.git(&["init", "--quiet"])?;
    let first = sources.commit()?;
    let clean = sources.told(&root, None)?;
    ensure!(clean.version == format!("1.2.3+{first}"), "{}", clean.version);
    // Cargo asks again when HEAD moves or a source of the program changes, not for a unit test, nor each time.
    for (file, is_watched) in [(".git/logs/HEAD", true), ("proto/src/lib.rs", true), ("ops/src/tests.rs", false)] {
        ensure!(clean.watched.contains(&root.join(file)) == is_watched, "{file}: {:?}", clean.watched);
    }
    ensure!(clean.watched.iter().all(|file| file.exists()), "{:?}", clean.watched);
    // Neither a commit nor an edit of the other program rebuilds a debug program.
    let debug = sources.told_in("debug", &root, None)?;
    ensure!(debug.version == "1.2.3+dev", "{}", debug.version);
    ensure!(debug.watched.is_empty(), "{:?}", debug.watched);

    std::fs::write(root.join("ops/src/lib.rs"), "//! New.\n")?;
    ensure!(sources.told(&root, None)?.version == format!("1.2.3+{first}-dirty"), "a change is marked");
    let second = sources.commit()?;
    ensure!(sources.told(&root, None)?.version == format!("1.2.3+{second}"), "HEAD has moved");
    let without_git = sources.told(&root, Some(Path::new("/none")))?;
    ensure!(without_git.version == format!("1.2.3+{second}"), "without git: {}", without_git.version);

    // An archive knows its commit, also when it is unpacked in somebody else's repository.
    sources.git(&["archive", "--output", "archive.tar", "--prefix", "vendor/", "HEAD"])?;
    run(Command::new("tar").args(["-xf", "archive.tar"]).current_dir(&root))?;
    sources.commit()?;
    let archived = sources.told(&root.join("vendor"), None)?;
    ensure!(archived.version == format!("1.2.3+{second}"), "archive: {}", archived.version);
    Ok(())
}

#[test]
fn both_programs_tell_one_version() -> anyhow::Result<()> {
    let programs = Programs::get()?;
    let node = run(Command::new(programs.causewayd()).arg("--version"))?;
    let version = node.strip_prefix("causewayd ").context("the name comes first")?;
    ensure!(version.starts_with(env!("CARGO_PKG_VERSION")), "{node}");
    ensure!(run(Command::new(programs.causeway()).arg("--version"))? == format!("causeway {version}"), "{node}");
    ensure!(run(Command::new(programs.causeway()).arg("version"))? == format!("causeway {version}"), "{node}");
    Ok(())
}

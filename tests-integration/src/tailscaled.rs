//! Tailscale's own client as a process.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use causeway_proto::key::NodePrivate;
use causeway_test_support::fixture;
use data_encoding::BASE64;
use tempfile::TempDir;

use crate::cluster::{DEADLINE, wait_for};
use crate::netns::Host;
use crate::programs::output_of;

/// Confines the client, which must change neither the machine's DNS settings nor its services. Version 1.106 also needs the
/// `/sys` of its own network namespace, which not every container lets it mount.
const CONFINED: &str = "mount -t sysfs none /sys; mount --bind -o ro /etc /etc && mount -t tmpfs none /run && exec \"$@\"";

/// A `tailscaled` that is logged in. It is killed on drop.
#[derive(Debug)]
pub struct Tailscaled {
    cli: PathBuf,
    daemon: tokio::process::Child,
    dir: TempDir,
}

impl Tailscaled {
    /// Starts it on `host` with `--tun=TUN`, and runs `tailscale up` with these further arguments. It trusts the roots in `ca_file`.
    ///
    /// # Errors
    /// It is not built, or does not log in.
    pub async fn start(host: &Host, tun: &str, ca_file: Option<&Path>, up: &[&str]) -> anyhow::Result<Self> {
        let (program, cli) = fixture("tailscaled").zip(fixture("tailscale")).context("tailscaled is not built")?;
        let (dir, mut daemon) = (tempfile::tempdir()?, tokio::process::Command::from(host.command("unshare")));
        daemon.args(["--mount", "sh", "-c", CONFINED, "sh"]).arg(program).current_dir(dir.path());
        daemon.args(["--tun", tun, "--socket=socket", "--statedir=.", "--no-logs-no-support"]);
        daemon.env_clear().env("PATH", "/usr/bin:/usr/sbin:/bin:/sbin").env("TS_LOGS_DIR", dir.path());
        // Otherwise it lists the machine's listening ports every second, which takes most of its CPU time.
        daemon.env("TS_PORTLIST", "false");
        daemon.envs(ca_file.map(|file| ("SSL_CERT_FILE", file)));
        let daemon = daemon.stderr(fs::File::create(dir.path().join("log"))?).kill_on_drop(true).spawn()?;
        let client = Self { cli, daemon, dir };
        client.until(&[&["up", "--timeout=20s", "--accept-dns=false", "--netfilter-mode=off"], up].concat(), "").await?;
        Ok(client)
    }

    /// Waits until the CLI succeeds and prints `expected`. Returns its output.
    ///
    /// # Errors
    /// The deadline passes.
    pub async fn until(&self, arguments: &[&str], expected: &str) -> anyhow::Result<String> {
        let what = format!("`tailscale {}` to print {expected:?}", arguments.join(" "));
        let printed = wait_for(&what, DEADLINE, async || {
            let printed = output_of(&mut self.command(arguments));
            Ok(printed.ok().filter(|printed| printed.contains(expected)))
        });
        printed.await.with_context(|| fs::read_to_string(self.log_file()).unwrap_or_default())
    }

    /// Its CLI with these arguments.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.cli);
        command.arg("--socket=socket").args(arguments).current_dir(self.dir.path());
        command
    }

    /// Its node key, from its state file.
    ///
    /// # Errors
    /// The file has none.
    pub fn node_key(&self) -> anyhow::Result<NodePrivate> {
        let state: BTreeMap<String, String> = serde_json::from_slice(&fs::read(self.dir.path().join("tailscaled.state"))?)?;
        let (_, profile) = state.iter().find(|(name, _)| name.starts_with("profile-")).context("no profile")?;
        let profile: serde_json::Value = serde_json::from_slice(&BASE64.decode(profile.as_bytes())?)?;
        Ok(profile["Config"]["PrivateNodeKey"].as_str().context("no node key")?.parse()?)
    }

    /// Its log, which is deleted on drop.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// Its process ID, while it runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.daemon.id()
    }
}

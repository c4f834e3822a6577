//! Test machines that are reached over SSH. Each is a host of a private network, with its own processes, root directory and SSH
//! server.
//!
//! A machine sees this system's files through an overlay, so its changes stay private and in memory. Everything is removed with
//! the machine, however the test ends.

use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_test_support::skip;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::netns::{Host, Network, UPLINK, ipv6_of};

const SSHD: &str = "/usr/sbin/sshd";

/// The first process of a machine. When its standard input closes, all processes of the machine exit.
const BOOT: &str = r#"
mount -t tmpfs tmpfs "$1" && cd "$1" && mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
mount -t proc proc root/proc && mount --rbind /dev root/dev
for own in tmp run var/tmp; do mount -t tmpfs -o mode=1777 tmpfs "root/$own"; done
mkdir root/run/sshd
printf '%s\n' "$2" >root/etc/ssh/test_host_key && chmod 600 root/etc/ssh/test_host_key
printf '%s\n' "$3" >root/etc/ssh/test_authorized_keys
chroot root /usr/sbin/sshd -f /dev/null -o HostKey=/etc/ssh/test_host_key -o AuthorizedKeysFile=/etc/ssh/test_authorized_keys \
    -o PidFile=none -o StrictModes=no -o PasswordAuthentication=no -o PermitRootLogin=yes && echo up
# The shell stays, for it collects the dead.
cat >/dev/null
:
"#;

/// Whether this system has an SSH server to run; prints a notice if not.
#[must_use]
pub fn is_available() -> bool {
    let there = Path::new(SSHD).exists();
    if !there {
        skip(format!("there is no {SSHD} (Debian's package openssh-server)"));
    }
    there && crate::netns::is_available()
}

/// A network of machines, which an operator reaches from where the test runs.
#[derive(Debug)]
pub struct Site {
    dir: TempDir,
    network: Network,
}

/// A running machine.
#[derive(Debug)]
pub struct Machine {
    /// The address at which other machines reach it.
    pub address: Ipv4Addr,
    /// Where [`Self::run`] connects.
    ssh_address: IpAddr,
    host_key: String,
    key_file: PathBuf,
    system: System,
    /// Its network namespace.
    pub host: Host,
}

/// The processes and files of a machine, with its SSH server. They end on drop.
#[derive(Debug)]
pub struct System {
    first: Child,
}

fn new_key(file: &Path) -> anyhow::Result<String> {
    let made = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-C", "test", "-f"]).arg(file).output()?;
    ensure!(made.status.success(), "ssh-keygen: {}", String::from_utf8_lossy(&made.stderr));
    Ok(std::fs::read_to_string(format!("{}.pub", file.display()))?.trim().to_owned())
}

impl Site {
    /// Runs `test` on the operator's machine, in a network that has no other machines yet. Skips the test if a prerequisite is
    /// missing.
    ///
    /// # Errors
    /// `test` fails, or takes longer than `limit`.
    pub fn run(limit: Duration, test: impl AsyncFnOnce(Self) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
        Self::run_on(false, limit, test)
    }

    /// As [`Self::run`], with IPv6 addresses too.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub fn run_dual_stack(limit: Duration, test: impl AsyncFnOnce(Self) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
        Self::run_on(true, limit, test)
    }

    fn run_on(has_ipv6: bool, limit: Duration, test: impl AsyncFnOnce(Self) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
        if !is_available() {
            return Ok(());
        }
        let mut site = Self::new()?;
        site.network.has_ipv6 = has_ipv6;
        let (laptop, _) = site.network.neighbour()?;
        laptop.run_within(limit, async || test(site).await)
    }

    /// A site without machines. Check [`is_available`] first.
    ///
    /// # Errors
    /// A privilege or a program is missing.
    pub fn new() -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("cwssh").tempdir()?;
        new_key(&dir.path().join("operator"))?;
        Ok(Self { dir, network: Network::new(1)? })
    }

    /// A directory that is removed with the site.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The operator's private key.
    #[must_use]
    pub fn key_file(&self) -> PathBuf {
        self.dir.path().join("operator")
    }

    /// Boots one more machine.
    ///
    /// # Errors
    /// Its SSH server does not start.
    pub fn boot(&mut self) -> anyhow::Result<Machine> {
        let (host, address) = self.network.neighbour()?;
        let (system, host_key) = self.boot_on(&host, &address.to_string())?;
        Ok(Machine { address, ssh_address: address.into(), host_key, key_file: self.key_file(), system, host })
    }

    /// Boots a system on any host, and returns it with its host key.
    ///
    /// # Errors
    /// Its SSH server does not start.
    pub fn boot_on(&self, host: &Host, name: &str) -> anyhow::Result<(System, String)> {
        let root = self.dir.path().join(name);
        std::fs::create_dir(&root)?;
        let key = self.dir.path().join(format!("{name}.key"));
        let host_key = new_key(&key)?;
        let authorized = std::fs::read_to_string(self.key_file().with_extension("pub"))?;
        let mut command = host.command("unshare");
        command.args(["--mount", "--pid", "--fork", "--kill-child", "sh", "-c", BOOT, "boot"]).arg(&root);
        command.arg(std::fs::read_to_string(&key)?.trim()).arg(authorized.trim());
        let mut first = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut said = [0; 2];
        if first.stdout.as_mut().context("piped")?.read_exact(&mut said).is_err() || &said != b"up" {
            first.kill()?;
            let mut why = String::new();
            first.stderr.as_mut().context("piped")?.read_to_string(&mut why)?;
            anyhow::bail!("the machine does not boot: {}", why.trim());
        }
        Ok((System { first }, host_key))
    }
}

impl Machine {
    /// Runs `command` on the machine over SSH.
    ///
    /// # Errors
    /// It failed, or the machine does not answer.
    pub fn run(&self, command: &str) -> anyhow::Result<String> {
        let mut ssh = Command::new("ssh");
        ssh.args(["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR", "-i"]);
        ssh.arg(&self.key_file).arg(format!("root@{}", self.ssh_address)).arg(command).stdin(Stdio::null());
        let output = ssh.output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}# {command}: {}", self.address, said.trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Takes its IPv4 address away, and returns its IPv6 address. The site must be [`Site::run_dual_stack`].
    ///
    /// # Errors
    /// `ip` failed.
    pub fn keep_only_ipv6(&mut self) -> anyhow::Result<Ipv6Addr> {
        self.host.ip(&format!("-4 addr flush dev {UPLINK}"))?;
        self.ssh_address = ipv6_of(self.address).into();
        Ok(ipv6_of(self.address))
    }

    /// The machine's entry for the variable `hosts` of `fleets/ssh`.
    #[must_use]
    pub fn for_terraform(&self) -> Value {
        json!({ "host": self.address.to_string(), "host_key": self.host_key })
    }

    /// Kills the machine and all its processes.
    ///
    /// # Errors
    /// It does not exit.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.system.kill()
    }
}

impl System {
    fn kill(&mut self) -> anyhow::Result<()> {
        self.first.kill()?;
        self.first.wait()?;
        Ok(())
    }
}

impl Drop for System {
    fn drop(&mut self) {
        // It may have exited already.
        self.kill().ok();
    }
}

//! Servers with their own /etc, /var, /run and processes, on which commands run with their default paths.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use causeway_test_support::fixture;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::network::{CITIES, HEADSCALE, ipv6_of};
use crate::cluster::{DEADLINE, wait_for};
use crate::netns::Host;
use crate::programs::{Programs, other_build, output_of};
use crate::talking::Talking;

/// The system's only root, and a certificate and key from it for every server.
pub(super) const ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";
pub(super) const CERTIFICATE: &str = "/etc/ssl/server.crt";
pub(super) const KEY: &str = "/etc/ssl/server.key";

/// Headscale does not start without the map of this host. A stand-in on the machine's loopback serves it.
pub(super) const PUBLIC_MAP_HOST: &str = "controlplane.tailscale.com";

/// Runs as process 1, in the machine's directory, with the programs as arguments.
const BOOT: &str = r#"
    mkdir -p bin var/lib var/log
    ln -sfn /run var/run
    for program; do
        touch "bin/${program##*/}"
        mount --bind -o ro "$program" "bin/${program##*/}"
    done
    mount -t tmpfs -o mode=755 none /run
    mount --rbind bin /usr/local/bin
    mount --bind etc /etc
    mount --bind var /var
    echo up
    read -r never
"#;

/// The programs and files of every machine. Sites can share one.
#[derive(Debug)]
pub struct Image {
    programs: Vec<PathBuf>,
    files: Vec<(&'static str, String)>,
    next_release: tempfile::TempDir,
}

impl Image {
    /// With the programs under test, and the derper for sites that need one.
    ///
    /// # Errors
    /// A program is missing.
    pub fn new(derper: Option<&Path>) -> anyhow::Result<Self> {
        fixture("tailscaled").and(fixture("tailscale")).context("needs Go")?;
        let headscale = fixture("headscale").context("needs Go")?;
        let ours = Programs::get()?;
        let mut programs = vec![ours.causeway(), ours.causewayd(), headscale];
        programs.extend(derper.map(Path::to_owned));

        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "Test CA");
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
        let mut names = vec![HEADSCALE.to_string(), PUBLIC_MAP_HOST.to_owned()];
        names.extend(CITIES.map(|city| city.server().to_string()));
        let key = KeyPair::generate()?;
        let servers =
            CITIES.map(|city| format!("{} {city}.test\n{} {city}.test\n", ipv6_of(city.server()), city.server())).concat();
        let files = vec![
            (ROOTS, authority.pem()),
            (CERTIFICATE, CertificateParams::new(names)?.signed_by(&key, &authority)?.pem()),
            (KEY, key.serialize_pem()),
            ("/etc/hosts", format!("127.0.0.1 localhost {PUBLIC_MAP_HOST}\n{servers}")),
            ("/etc/host.conf", "multi on\n".to_owned()),
            ("/etc/passwd", "root:x:0:0::/var/lib:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n".to_owned()),
            ("/etc/group", "root:x:0:\nnogroup:x:65534:\n".to_owned()),
        ];
        let programs = programs.iter().map(std::path::absolute).collect::<Result<_, _>>()?;
        Ok(Self { programs, files, next_release: tempfile::tempdir()? })
    }

    /// Creates the program that [`Event::Upgrade`](super::Event::Upgrade) installs.
    ///
    /// # Errors
    /// As [`other_build`].
    pub fn build_next_release(&self) -> anyhow::Result<()> {
        other_build(&Programs::get()?.causewayd(), &self.next_release())
    }

    /// A `causewayd` with another version. The path is the same on every machine.
    pub(super) fn next_release(&self) -> PathBuf {
        self.next_release.path().join("causewayd")
    }
}

/// Dropping it kills its processes, and keeps its files.
#[derive(Debug)]
pub(super) struct Machine {
    holder: Talking,
    dir: PathBuf,
}

impl Machine {
    pub(super) fn boot(image: &Image, host: &Host, dir: PathBuf) -> anyhow::Result<Self> {
        let is_new = !dir.exists();
        fs::create_dir_all(dir.join("etc"))?;
        let mut command = host.command("unshare");
        // Unlike dash, bash reaps orphans while it reads.
        command
            .args(["--pid", "--kill-child", "--mount-proc", "bash", "-ec", BOOT, "boot"])
            .args(&image.programs)
            .current_dir(&dir);
        let machine = Self { holder: Talking::start(command, "up")?, dir };
        if is_new {
            image.files.iter().try_for_each(|(path, text)| machine.write(path, text))?;
        }
        Ok(machine)
    }

    /// The path at which this process sees one of the machine's files below /etc or /var.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.dir.join(path.trim_start_matches('/'))
    }

    pub(super) fn write(&self, path: &str, text: &str) -> anyhow::Result<()> {
        let file = self.path(path);
        fs::create_dir_all(file.parent().context("a file needs a directory")?)?;
        Ok(fs::write(file, text)?)
    }

    /// Runs a shell command, and returns its output.
    pub(super) fn run(&self, script: &str) -> anyhow::Result<String> {
        let holder = self.holder.pid();
        let mut command = Command::new("nsenter");
        command.args([format!("--target={holder}"), format!("--pid=/proc/{holder}/ns/pid_for_children")]);
        command.args(["--net", "--mount", "sh", "-ec", script]);
        output_of(command.env_clear().env("TMPDIR", "/run").env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"))
    }

    /// Starts a shell command in the background, with its output in the log called `name`.
    pub(super) fn start(&self, name: &str, script: &str) -> anyhow::Result<()> {
        File::options().create(true).append(true).open(self.path(&log(name)))?;
        self.run(&format!("({script}) >>{} 2>&1 &", log(name))).map(drop)
    }

    /// Waits until the log called `name` contains `expected`, and returns it.
    pub(super) async fn until_logged(&self, name: &str, expected: &str) -> anyhow::Result<String> {
        let file = self.path(&log(name));
        wait_for(&format!("{expected:?} in {}", file.display()), 2 * DEADLINE, async || {
            let text = fs::read_to_string(&file)?;
            Ok(text.contains(expected).then_some(text))
        })
        .await
    }

    /// How often the log called `name` contains `text`.
    pub(super) fn times_logged(&self, name: &str, text: &str) -> anyhow::Result<usize> {
        Ok(fs::read_to_string(self.path(&log(name)))?.matches(text).count())
    }
}

/// A shell command that runs `command` again if it fails before the log called `name` contains `expected`. It forwards SIGTERM.
///
/// On a busy machine, the first connection of `join` or `link` can time out.
pub(super) fn retried(command: &str, name: &str, expected: &str) -> String {
    let has_started = format!("grep -q {expected} {}", log(name));
    format!("(trap 'kill $!; wait; exit' TERM; until {command} & wait $! || {has_started}; do sleep 2; done)")
}

fn log(name: &str) -> String {
    format!("/var/log/{name}.log")
}

//! Headscale's process, as `/proc` shows it.
//!
//! Headscale controls its own arguments, variables and files. They are therefore used only with its own privileges.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use causeway_secret_file::input;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{self, CapabilitySet, CapabilitySets, UnshareFlags};
use tokio::net::unix::UCred;
use tokio::process::Command;

use crate::publish::headscale::local::CONFIG_DIR;

/// Size limit for a file in `/proc`. It is more than the kernel allows for arguments and variables by default.
const PROC_FILE_LEN_MAX: usize = 8 << 20;
/// `/proc` counts time in hundredths of a second.
const TICK: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub(super) struct Process {
    dir: PathBuf,
    arguments: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    /// The process's account. `None` in a container.
    account: Option<Account>,
    /// It has inherited the user, mounts and privileges of this process.
    is_like_this: bool,
}

#[derive(Clone)]
struct Account {
    uid: u32,
    gid: u32,
    groups: Vec<Gid>,
    capabilities: CapabilitySet,
}

impl Process {
    /// The process that listens on Headscale's socket.
    pub(super) fn of_socket(peer: &UCred, is_child: bool) -> anyhow::Result<Self> {
        let pid = peer.pid().filter(|pid| *pid > 0).context("its process is in another PID namespace")?;
        let mut process = Self::read(&Path::new("/proc").join(pid.to_string()))?;
        if process.shares_namespace("pid") {
            process.account = Some(process.read_account(peer)?);
        }
        process.is_like_this = is_child && peer.uid() == geteuid().as_raw();
        Ok(process)
    }

    /// The server that has started at `started`, in a container on this machine.
    ///
    /// Several containers can start at once, as after a reboot. The one that has mounted the file `config` is then preferred.
    pub(super) fn started_at(started: SystemTime, config: &Path) -> Option<Self> {
        let stat = read_text(Path::new("/proc/stat")).ok()?;
        let boot = SystemTime::UNIX_EPOCH + Duration::from_secs(field(&stat, "btime ")?.parse().ok()?);
        let ticks = (started.duration_since(boot).ok()? + TICK / 2).as_millis() / TICK.as_millis();
        let start_ticks = |dir: &Path| {
            let stat = read_text(&dir.join("stat")).ok()?;
            stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse::<u128>().ok()
        };
        let mounted = Path::new(CONFIG_DIR).join(config.file_name()?);
        let candidates = servers().filter(|dir| start_ticks(dir) == Some(ticks)).filter_map(|dir| Self::read(&dir).ok());
        // On a tie, the highest process ID wins. The container's init process can have the same start tick and arguments, but has
        // a lower ID.
        candidates.max_by_key(|process| process.sees(&mounted, config))
    }

    fn read(dir: &Path) -> anyhow::Result<Self> {
        let read = |name| words(&dir.join(name)).with_context(|| format!("failed to read {}", dir.join(name).display()));
        let split = |variable: &OsString| {
            let (name, value) = variable.as_bytes().split_at(variable.as_bytes().iter().position(|byte| *byte == b'=')?);
            Some((OsStr::from_bytes(name).to_owned(), OsStr::from_bytes(&value[1..]).to_owned()))
        };
        let variables = read("environ")?.iter().filter_map(split).collect();
        Ok(Self { dir: dir.to_owned(), arguments: read("cmdline")?, variables, account: None, is_like_this: false })
    }

    /// Reads the process's account. The user and group come from the socket's credentials, in case another process has reused the
    /// process ID.
    fn read_account(&self, peer: &UCred) -> anyhow::Result<Account> {
        let (uid, gid) = (peer.uid(), peer.gid());
        let status = read_text(&self.dir.join("status"))?;
        let ids = |name| field(&status, name).unwrap_or_default().split_whitespace().filter_map(|id| id.parse::<u32>().ok());
        ensure!(ids("Uid:").eq([uid; 4]) && ids("Gid:").eq([gid; 4]), "its process and its socket have different users");
        // Capabilities from the program's file belong to that program alone.
        let inherited = field(&status, if uid == 0 { "CapEff:" } else { "CapAmb:" });
        let bits = inherited.filter(|_| self.shares_namespace("user")).and_then(|hex| u64::from_str_radix(hex, 16).ok());
        let capabilities = CapabilitySet::from_bits_retain(bits.unwrap_or(0));
        Ok(Account { uid, gid, groups: ids("Groups:").map(Gid::from_raw).collect(), capabilities })
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.iter().find(|(known, _)| known == name)?.1.to_str()
    }

    /// The process's user ID. `None` in a container.
    pub(super) fn uid(&self) -> Option<u32> {
        self.account.as_ref().map(|account| account.uid)
    }

    /// A descriptor that refers to this process even if its ID is reused.
    pub(super) fn pidfd(&self) -> Option<OwnedFd> {
        let pid = rustix::process::Pid::from_raw(self.dir.file_name()?.to_str()?.parse().ok()?)?;
        rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).ok()
    }

    /// An entry of its directory in `/proc`, such as `exe`.
    pub(super) fn entry(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Whether the absolute path `theirs`, as Headscale's process sees it, is the same file as the local path `ours`.
    pub(super) fn sees(&self, theirs: &Path, ours: &Path) -> bool {
        let inside = self.entry("root").join(theirs.strip_prefix("/").unwrap_or(theirs));
        inode(ours).is_some_and(|ours| inode(&inside) == Some(ours))
    }

    fn shares_namespace(&self, kind: &str) -> bool {
        inode(&self.entry("ns").join(kind)) == inode(&Path::new("/proc/self/ns").join(kind))
    }

    /// Runs `work` on a thread that has Headscale's user, groups, capabilities, mounts, network and working directory.
    /// A program that it starts inherits them.
    pub(super) async fn enter<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> anyhow::Result<T> {
        let account = self.account.clone().context("it runs in a container")?;
        let (process, runtime) = (self.clone(), tokio::runtime::Handle::current());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // The thread cannot regain its privileges, so it must not be one of the runtime's pool.
        std::thread::Builder::new().spawn(move || {
            let _runtime = runtime.enter();
            let entered = process.confine_thread(&account).context("failed to switch to its user");
            drop(sender.send(entered.map(|()| work(&process))));
        })?;
        receiver.await?
    }

    fn confine_thread(&self, account: &Account) -> io::Result<()> {
        if self.is_like_this {
            // A container does not permit the calls below.
            return Ok(());
        }
        #[expect(deprecated, reason = "only unsharing file descriptors is unsound")]
        thread::unshare(UnshareFlags::FS)?;
        let working_dir = open_dir(&self.entry("cwd"))?;
        if geteuid().is_root() {
            if !self.shares_namespace("net") {
                thread::move_into_link_name_space(File::open(self.entry("ns/net"))?.as_fd(), None)?;
            }
            rustix::process::chroot(self.entry("root"))?;
        }
        rustix::process::fchdir(working_dir)?;
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
        thread::set_no_new_privs(true)?;
        if !geteuid().is_root() {
            return if geteuid().as_raw() == account.uid { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) };
        }
        let (uid, gid) = (Uid::from_raw(account.uid), Gid::from_raw(account.gid));
        thread::set_keep_capabilities(true)?;
        thread::set_thread_groups(&account.groups)?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;
        let kept = account.capabilities & thread::capabilities(None)?.permitted;
        thread::set_capabilities(None, CapabilitySets { effective: kept, permitted: kept, inheritable: kept })?;
        for (_, capability) in kept.iter_names() {
            thread::configure_capability_in_ambient_set(capability, true)?;
        }
        Ok(())
    }

    /// The file of the running program, and its identity. For [`Self::command`].
    pub(super) fn program(&self) -> anyhow::Result<Program> {
        let link = self.entry("exe");
        let path = fs::read_link(&link).with_context(|| format!("failed to read {}", link.display()))?;
        let path = path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map_or(path.clone(), PathBuf::from);
        Ok(Program { path, inode: inode(&link) })
    }

    /// The server's arguments, with `subcommand` in place of `serve`.
    pub(super) fn arguments_for(&self, subcommand: &str) -> Vec<OsString> {
        let replace = |word: &OsString| {
            if word == "serve" { subcommand.split(' ').map(OsString::from).collect() } else { vec![word.clone()] }
        };
        self.arguments.iter().skip(1).flat_map(replace).collect()
    }

    /// The server's program and variables, with other `arguments`. Call it within [`Self::enter`].
    ///
    /// `None` if the next start would run another program.
    pub(super) fn command(&self, program: &Program, arguments: &[OsString]) -> Option<Command> {
        let name = self.arguments.first()?;
        // The name can be a symbolic link to one of several versions, or a script that starts the program.
        let named = self.resolve(name).filter(|named| !is_script(named));
        if [Some(&program.path), named.as_ref()].into_iter().flatten().any(|path| inode(path) != program.inode) {
            return None;
        }
        let mut command = Command::new(&program.path);
        command.arg0(name).args(arguments).env_clear().envs(self.variables.iter().cloned());
        Some(command)
    }

    pub(super) fn is_server(&self) -> bool {
        has_serve(&self.arguments)
    }

    fn resolve(&self, name: &OsStr) -> Option<PathBuf> {
        if name.as_bytes().contains(&b'/') {
            return Some(name.into());
        }
        std::env::split_paths(self.variable("PATH")?).map(|dir| dir.join(name)).find(|path| path.is_file())
    }

    /// The description by which this process's successor is recognised.
    pub(super) fn kind(&self) -> Option<Kind> {
        let name = read_text(&self.entry("comm")).ok()?;
        Some(Kind { others: servers_named(&name).filter(|dir| *dir != self.dir).collect(), name })
    }
}

pub(super) struct Program {
    pub(super) path: PathBuf,
    inode: Option<(u64, u64)>,
}

/// Recognises a new Headscale process: any server with the same process name, except those that already ran beside the old one.
pub(super) struct Kind {
    name: String,
    others: Vec<PathBuf>,
}

impl Kind {
    pub(super) fn is_running(&self) -> bool {
        servers_named(&self.name).any(|dir| !self.others.contains(&dir))
    }
}

/// The directories of the processes with the argument `serve`, in the order of their IDs.
fn servers() -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter(|entry| entry.file_name().as_bytes().iter().all(u8::is_ascii_digit));
    processes.map(|entry| entry.path()).filter(|dir| words(&dir.join("cmdline")).is_ok_and(|arguments| has_serve(&arguments)))
}

fn servers_named(name: &str) -> impl Iterator<Item = PathBuf> {
    servers().filter(move |dir| read_text(&dir.join("comm")).is_ok_and(|theirs| theirs == name))
}

fn has_serve(arguments: &[OsString]) -> bool {
    arguments.iter().skip(1).any(|word| word == "serve")
}

fn words(file: &Path) -> io::Result<Vec<OsString>> {
    let bytes = input::read(file, PROC_FILE_LEN_MAX)?;
    Ok(bytes
        .strip_suffix(&[0])
        .unwrap_or(&bytes)
        .split(|byte| *byte == 0)
        .map(|word| OsStr::from_bytes(word).to_owned())
        .collect())
}

fn read_text(file: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&input::read(file, PROC_FILE_LEN_MAX)?).into_owned())
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

fn inode(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

fn open_dir(dir: &Path) -> io::Result<OwnedFd> {
    use rustix::fs::{Mode, OFlags};
    Ok(rustix::fs::open(dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

fn is_script(file: &Path) -> bool {
    let mut start = [0; 2];
    input::open(file, usize::MAX).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == *b"#!"
}

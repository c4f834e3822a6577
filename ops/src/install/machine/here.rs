//! The steps that `causeway machine` runs on the remote machine itself. Every step is safe to interrupt and rerun.

use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use causeway_secret_file::input;

use super::remote::birth_owner;
use super::spec::Wanted;
use super::voucher::Voucher;
use crate::base::files::{FileLock, make_private_dir, remove_dir, remove_file};
use crate::install::config::{Config, key};
use crate::install::host::service::{Service, succeed};
use crate::install::host::{Host, StartError};
use crate::install::link::files::has_link;
use crate::install::paths::{BIRTH, ENROLLED_MESH_KEY};
pub(crate) use crate::install::paths::{CONFIG, DATA, MESH_KEY, NONCE, PROGRAM, SEEDS};
use crate::install::plan::{Plan, Writing};
use crate::operate::mesh_key;

const FILES: &str = "/etc/causeway";
const HOST_KEY: &str = "/etc/ssh/ssh_host_ed25519_key.pub";
const LOCK: &str = "/run/causeway-machine.lock";

fn is_enrolled() -> bool {
    Path::new(ENROLLED_MESH_KEY).exists()
}

/// Returns this machine's SSH host key, with a proof that it belongs to the node `name`.
///
/// # Errors
/// If the first boot has not finished.
pub(crate) fn vouch(name: &str) -> anyhow::Result<Voucher> {
    ensure!(Path::new(CONFIG).exists(), "the machine has not finished its first boot");
    let born = input::read_string(BIRTH).context(BIRTH)?;
    ensure!(birth_owner(&born) == Some(name), "this machine is {}", born.trim());
    // A nonce file has the same format as a mesh key file.
    let secret = mesh_key::read(Path::new(if is_enrolled() { ENROLLED_MESH_KEY } else { NONCE }))?;
    Ok(Voucher::new(secret.expose_bytes(), name, &input::read_string(HOST_KEY).context(HOST_KEY)?))
}

/// Applies the desired state to this machine, and returns once its node serves or waits to be enrolled. The result says whether
/// the machine has a next mesh key, which means that a rotation is in progress.
///
/// # Errors
/// If the configuration is invalid, or the node does not start. The error then has the end of its log.
pub(crate) async fn settle(wanted: &Wanted) -> anyhow::Result<bool> {
    let _lock = FileLock::wait(Path::new(LOCK))?;
    let service = Service::here();
    let key_file = if is_enrolled() { ENROLLED_MESH_KEY } else { MESH_KEY };
    let next_key_file = format!("{key_file}.next");
    let mut plan = Plan::new(Writing::UpdateAsOwner);
    let born = input::read_string(BIRTH).unwrap_or_default();
    if let Some(birth) = &wanted.birth
        && *birth != born
    {
        if born.is_empty() && Path::new(CONFIG).exists() {
            bail!("{CONFIG}: this machine already has a node that `causeway machine` did not install: remove it first");
        }
        service.stop().await?;
        remove_contents(Path::new(DATA))?;
        make_private_dir(Path::new(FILES))?;
        plan.remove(&next_key_file);
        plan.write(BIRTH, birth, 0o600);
    } else {
        ensure!(Path::new(BIRTH).exists(), "there is no node on this machine");
    }
    if is_enrolled() {
        // Delete the nonce here, because the node cannot write to its directory.
        plan.remove(NONCE);
    }
    let mut current_key = input::read_string(key_file).ok();
    if let Some(key) = &wanted.mesh_key {
        plan.write_mesh_key(key_file, key);
        plan.remove(&next_key_file);
        current_key = Some(format!("{key}\n"));
    }
    if let Some(key) = &wanted.next_mesh_key
        && current_key.is_some_and(|current| current != format!("{key}\n"))
    {
        plan.write_mesh_key(&next_key_file, key);
    }
    let has_moved = wanted.config.as_deref().is_some_and(has_moved);
    if let Some(config) = &wanted.config {
        plan.write(SEEDS, serde_json::to_string(&wanted.seeds)?, 0o600);
        plan.write_checked(CONFIG, config, 0o600, PROGRAM.into());
    }
    let wait = Duration::from_millis(wanted.wait_ms);
    if Path::new(NONCE).exists() && !is_enrolled() {
        plan.apply()?;
        // Do not wait for the node, which does not serve until it has the mesh key.
        service.restart().await?;
    } else if has_moved {
        // Restart without the maintenance lease. The node is out of service anyway, and may be unable to reach the leader.
        plan.apply()?;
        explain(Host::system(service).restart(wait).await, service, wait).await?;
    } else {
        explain(Host::system(service).install(&plan, wait, || {}).await, service, wait).await?;
    }
    Ok(Path::new(&next_key_file).exists())
}

/// Whether this machine has lost an address that its node advertises, and has the one that `config` puts in its place.
fn has_moved(config: &str) -> bool {
    let (Ok(old), Ok(new)) = (input::read_string(CONFIG).unwrap_or_default().parse::<Config>(), config.parse::<Config>()) else {
        return false;
    };
    [key::ADVERTISE_IPV4, key::ADVERTISE_IPV6].into_iter().any(|key| {
        let is_here = |config: &Config| Some(UdpSocket::bind((config.address(key)?, 0)).is_ok());
        is_here(&old) == Some(false) && is_here(&new) == Some(true)
    })
}

/// Restarts the node with the installed programs.
///
/// # Errors
/// If the node does not serve within `wait`. The error has the end of its log.
pub(crate) async fn restart(wait: Duration) -> anyhow::Result<()> {
    let _lock = FileLock::wait(Path::new(LOCK))?;
    let service = Service::here();
    explain(Host::system(service).restart(wait).await, service, wait).await
}

async fn explain(started: Result<(), StartError>, service: Service, wait: Duration) -> anyhow::Result<()> {
    let why = match started {
        Ok(()) => return Ok(()),
        Err(StartError::Service(error) | StartError::Other(error)) => return Err(error),
        Err(StartError::Exited | StartError::Displaced) => "has exited".to_owned(),
        Err(StartError::TimedOut) => format!("is not ready after {} s", wait.as_secs()),
    };
    bail!("the node {why}; last lines of its log:\n{}", service.last_words().await)
}

/// Stops the node and removes all its files. Also removes the programs, unless a link needs them.
///
/// # Errors
/// If a file cannot be removed. The error names it.
pub(crate) async fn remove() -> anyhow::Result<()> {
    let _lock = FileLock::wait(Path::new(LOCK))?;
    let service = Service::here();
    service.stop().await?;
    service.remove().await?;
    remove_dir(Path::new(DATA))?;
    if has_link() {
        return remove_dir(Path::new(FILES));
    }
    if Path::new("/var/lib/dpkg/info/causeway.list").exists() {
        succeed("dpkg", &["--purge", "causeway"]).await?;
    }
    remove_dir(Path::new(FILES))?;
    for file in [PROGRAM, "/usr/bin/causeway", LOCK] {
        remove_file(Path::new(file))?;
    }
    Ok(())
}

/// Empties a directory without removing it, because it may belong to another user.
fn remove_contents(dir: &Path) -> anyhow::Result<()> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Ok(()) };
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() && !path.is_symlink() { remove_dir(&path)? } else { remove_file(&path)? }
    }
    Ok(())
}

//! This machine, as `causeway machine` wants it from elsewhere. Every step may be killed and repeated.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use causeway_rpc::reason::Reason;
use causeway_rpc::wire::v1;
use causeway_secret_file::input;
use tokio::time::{Instant, sleep};

use super::spec::Wanted;
use super::voucher::Voucher;
use crate::base::failure::Failure;
use crate::base::files::{FileLock, make_private_dir, remove_dir, remove_file, write_atomically};
use crate::client::api::Operator;
use crate::client::connection::{DEFAULT_SOCKET, DEFAULT_TIMEOUT, Target, open};
use crate::install::host::service::Service;
pub use crate::install::paths::{CONFIG, DATA, MESH_KEY, NONCE, PROGRAM, SEEDS};
use crate::operate::drain::{self, begin};
use crate::operate::mesh_key;

const FILES: &str = "/etc/causeway";
/// Where a node keeps the mesh key that it was enrolled with.
const ENROLLED_MESH_KEY: &str = "/var/lib/causeway/mesh.key";
const HOST_KEY: &str = "/etc/ssh/ssh_host_ed25519_key.pub";
/// Which node lives here: made before its data, so that half of another one is known for that.
const BIRTH: &str = "/etc/causeway/birth";
const LOCK: &str = "/run/causeway-machine.lock";

/// What other operators are told while the node restarts.
const WHY: &str = "its configuration has changed";
/// Between questions whether the node serves.
const ASK_INTERVAL: Duration = Duration::from_millis(50);

/// Writes a file that belongs to whom its folder belongs: the node may run as a user of its own.
fn place(path: &str, text: &str) -> anyhow::Result<()> {
    let path = Path::new(path);
    if input::read_string(path).is_ok_and(|present| present == text) {
        return Ok(());
    }
    write_atomically(path, text, 0o600)?;
    let folder = std::fs::metadata(path.parent().unwrap_or(path))?;
    chown(path, Some(folder.uid()), Some(folder.gid())).with_context(|| path.display().to_string())
}

fn is_enrolled() -> bool {
    Path::new(ENROLLED_MESH_KEY).exists()
}

/// Says which SSH key this machine has.
///
/// # Errors
/// While its first boot is not over.
pub fn vouch(name: &str) -> anyhow::Result<Voucher> {
    ensure!(Path::new(CONFIG).exists(), "the machine has not finished its first boot");
    let born = input::read_string(BIRTH).context(BIRTH)?;
    ensure!(born.split(' ').next() == Some(name), "this machine is {}", born.trim());
    // A nonce is written as a mesh key is.
    let secret = mesh_key::read(Path::new(if is_enrolled() { ENROLLED_MESH_KEY } else { NONCE }))?;
    Ok(Voucher::new(secret.expose_bytes(), name, &input::read_string(HOST_KEY).context(HOST_KEY)?))
}

/// Makes this machine what is wanted, and returns when its node serves or waits to be enrolled: whether it has a mesh key that waits to take the place of its present one.
///
/// # Errors
/// What is wrong with the configuration, or the end of the node's log.
pub async fn settle(wanted: &Wanted) -> anyhow::Result<bool> {
    let _lock = FileLock::wait(Path::new(LOCK))?;
    let (service, wait) = (Service::here(), Duration::from_millis(wanted.wait_ms));
    let key_file = if is_enrolled() { ENROLLED_MESH_KEY } else { MESH_KEY };
    let next_key_file = &format!("{key_file}.next");
    let born = input::read_string(BIRTH).unwrap_or_default();
    if let Some(birth) = wanted.birth.as_ref().filter(|birth| **birth != born) {
        if born.is_empty() && Path::new(CONFIG).exists() {
            bail!("{CONFIG}: this machine already has a node that `causeway machine` did not install: remove it first");
        }
        service.stop().await?;
        remove_contents(Path::new(DATA))?;
        remove_file(Path::new(next_key_file))?;
        if !Path::new(FILES).exists() {
            make_private_dir(Path::new(FILES))?;
        }
        place(BIRTH, birth)?;
    }
    ensure!(Path::new(BIRTH).exists(), "there is no node on this machine");
    if let Some(key) = &wanted.mesh_key {
        place(key_file, &format!("{key}\n"))?;
        remove_file(Path::new(next_key_file))?;
    }
    if let Some(key) = wanted.next_mesh_key.as_ref().map(|key| format!("{key}\n"))
        && input::read_string(key_file).is_ok_and(|present| present != key)
    {
        place(next_key_file, &key)?;
    }
    if let Some(config) = &wanted.config {
        place(SEEDS, &serde_json::to_string(&wanted.seeds)?)?;
        check(config).await?;
        place(CONFIG, config)?;
    }
    if Path::new(NONCE).exists() && !is_enrolled() {
        service.restart().await?;
    } else if service.runs().await {
        take_up(service, wait).await?;
    } else {
        service.restart().await?;
        wait_serving(service, wait).await?;
    }
    Ok(Path::new(next_key_file).exists())
}

/// Lets the node's own program read a configuration before it takes the place of a good one.
async fn check(config: &str) -> anyhow::Result<()> {
    if input::read_string(CONFIG).is_ok_and(|present| present == config) {
        return Ok(());
    }
    let candidate = format!("{CONFIG}.new");
    place(&candidate, config)?;
    let checked =
        tokio::process::Command::new(PROGRAM).args(["--config", &candidate, "--check"]).stdin(Stdio::null()).output().await;
    remove_file(Path::new(&candidate))?;
    let checked = checked.with_context(|| format!("failed to run {PROGRAM}"))?;
    ensure!(checked.status.success(), "causewayd rejects the configuration: {}", String::from_utf8_lossy(&checked.stderr).trim());
    Ok(())
}

/// Lets a node that runs read its files again. What it cannot take up so, it takes up by a restart when its turn has come.
async fn take_up(service: Service, wait: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + wait;
    let mut operator = wait_serving(service, wait).await?;
    let reloaded = operator.reload_configuration(v1::ReloadConfigurationRequest::default()).await.map_err(Failure::from)?;
    if reloaded.into_inner().problems.is_empty() {
        return Ok(());
    }
    let status = operator.get_node_status(v1::GetNodeStatusRequest {}).await.map_err(Failure::from)?.into_inner();
    if !status.fleet_id.is_empty() {
        let name = status.node.map(|record| record.name).unwrap_or_default();
        drain::end_abandoned(&mut operator).await;
        let begun = begin(&mut operator, &name, "", Reason::Maintenance(WHY).into(), deadline).await;
        drain::follow(&mut operator, &name, begun.map_err(Failure::from)?).await?;
    }
    service.restart().await?;
    wait_serving(service, wait).await.map(drop)
}

/// Starts the node anew, with the programs there are.
///
/// # Errors
/// The end of its log, if it does not serve within `wait`.
pub async fn restart(wait: Duration) -> anyhow::Result<()> {
    let _lock = FileLock::wait(Path::new(LOCK))?;
    let service = Service::here();
    service.restart().await?;
    wait_serving(service, wait).await.map(drop)
}

/// Waits until clients are served.
async fn wait_serving(service: Service, wait: Duration) -> anyhow::Result<Operator> {
    let deadline = Instant::now() + wait;
    let why = loop {
        let runs = service.runs().await;
        // The socket is there before the doors are open; only then does the node tell this.
        if let Ok(mut operator) = open(&Target::Socket(DEFAULT_SOCKET.into()), DEFAULT_TIMEOUT).await
            && operator.drain_status("").await.is_ok()
        {
            return Ok(operator);
        }
        if !runs {
            break "has exited".to_owned();
        }
        if Instant::now() >= deadline {
            break format!("is not ready after {} s", wait.as_secs());
        }
        sleep(ASK_INTERVAL).await;
    };
    bail!("the node {why}; last lines of its log:\n{}", service.last_words().await)
}

/// Ends the node and removes all that belongs to it, the programs too.
///
/// # Errors
/// Naming what cannot be removed.
pub async fn remove() -> anyhow::Result<()> {
    let _lock = FileLock::wait(Path::new(LOCK))?;
    let service = Service::here();
    service.stop().await?;
    service.remove().await?;
    remove_dir(Path::new(DATA))?;
    if Path::new("/var/lib/dpkg/info/causeway.list").exists() {
        let purged = tokio::process::Command::new("dpkg").args(["--purge", "causeway"]).stdin(Stdio::null()).output().await?;
        ensure!(purged.status.success(), "dpkg --purge causeway: {}", String::from_utf8_lossy(&purged.stderr).trim());
    }
    remove_dir(Path::new(FILES))?;
    for file in [PROGRAM, "/usr/bin/causeway", LOCK] {
        remove_file(Path::new(file))?;
    }
    Ok(())
}

/// Empties a directory, which may belong to somebody else and stay.
fn remove_contents(dir: &Path) -> anyhow::Result<()> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Ok(()) };
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() && !path.is_symlink() { remove_dir(&path)? } else { remove_file(&path)? }
    }
    Ok(())
}

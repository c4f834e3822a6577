//! Removes the node of one machine over SSH, or establishes that the machine is gone.

use std::time::Duration;

use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::remote::birth_owner;
use super::spec::{HostKey, Machine};
use super::ssh::Ssh;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::reported::SshFailure;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::install::paths::{BIRTH, CONFIG};
use crate::operate::leave::{self, GoArgs};
use crate::operate::members::SILENCE_WAIT;

const RETRY_PAUSE: Duration = Duration::from_secs(2);
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Names the machines, separated by commas, that the operator knows to be gone. A destroy provisioner takes no new arguments.
const GONE_VARIABLE: &str = "CAUSEWAY_GONE";
/// The node's DERP and mesh ports, separated by commas, if they are not [`DEFAULT_PORTS`].
const PORTS_VARIABLE: &str = "CAUSEWAY_NODE_PORTS";
const DEFAULT_PORTS: &str = "443,7443";

pub(crate) enum Removal {
    Uninstalled,
    /// The machine was not reached.
    Skipped,
    /// Its node is not the one of that name that Terraform has installed or adopted.
    Foreign,
}

/// Lets the node leave its fleet, and cleans the machine. Skips a machine that is gone.
pub(crate) async fn remove(machine: &Machine, GoArgs { successor, wait, after }: GoArgs) -> Result<Removal, Failure> {
    let name = &machine.name;
    let teardown = leave::is_teardown();
    let is_declared_gone = is_declared_gone(machine);
    let (wait, patience) = (format!("{}ms", wait.as_millis()), format!("{}ms", after.as_millis()));
    let mut leave = vec!["machine", "here", "leave", name, "--wait", &wait, "--after", &patience];
    leave.extend(successor.then_some("--successor"));
    let mut failing_since = None;
    loop {
        let attempt = async {
            let ssh = match Ssh::to(machine).await {
                // An operator who has lost the mesh key cannot verify a cloud machine, but must be able to delete it.
                Err(unproven) if teardown || is_declared_gone => return Err(Failure::Unreachable(unproven.to_string())),
                ssh => ssh?,
            };
            let born = ssh.read(BIRTH).await?;
            let is_foreign = match birth_owner(&born) {
                Some(owner) => owner != name,
                None => !ssh.read(CONFIG).await?.is_empty(),
            };
            if is_foreign {
                return Ok(Removal::Foreign);
            }
            if !teardown {
                ssh.causeway(&leave).await?;
            }
            ssh.causeway(&["machine", "here", "remove"]).await.map(|_| Removal::Uninstalled)
        };
        let why = match attempt.await {
            Err(Failure::Unreachable(why)) => why,
            done => return done,
        };
        let cause = SshFailure::of(&why);
        let reason = if is_declared_gone {
            format!("{GONE_VARIABLE} declares the machine gone")
        } else if teardown && is_in_cloud(machine) {
            "the node ends when its cloud deletes the machine".to_owned()
        } else if matches!(cause, SshFailure::LoginRefused | SshFailure::OtherHostKey) {
            // Retrying cannot help, and could get this address banned.
            return Err(refusal(machine, &why, cause));
        } else if !teardown && failing_since.get_or_insert_with(Instant::now).elapsed() < after {
            // Counted from the first failure, because a connection may break after a long wait for the lease.
            sleep(RETRY_PAUSE).await;
            continue;
        } else {
            check_gone(machine, &why, cause).await?;
            "assuming that the machine no longer exists".to_owned()
        };
        note(&format!("{why}; {reason}"));
        return Ok(Removal::Skipped);
    }
}

/// Fails if [`remove`] would leave a node of `machines` running. Changes nothing.
///
/// In a teardown all nodes go at once, so afterwards none is left to ask.
pub(crate) async fn check_removable(machines: &[Machine]) -> Result<(), Failure> {
    let mut reached = Vec::new();
    let mut skipped = Vec::new();
    let log_in = async |machine| {
        let ssh = Ssh::to(machine).await?;
        ssh.script("true", &[]).await.map(|_| ssh)
    };
    for (machine, login) in machines.iter().zip(join_all(machines.iter().map(log_in)).await) {
        match login {
            Ok(ssh) => reached.push((machine, ssh)),
            Err(Failure::Unreachable(why)) => {
                if !is_declared_gone(machine) {
                    check_ssh_is_silent(machine, &why, SshFailure::of(&why)).await?;
                }
                skipped.push((&machine.name, why));
            }
            Err(failure) => return Err(failure),
        }
    }
    if skipped.is_empty() {
        return Ok(());
    }
    let deadline = Instant::now() + SILENCE_WAIT;
    for (witness, ssh) in reached {
        // A machine whose own node is down knows nothing.
        let Ok(tunnel) = ssh.operator().await else { continue };
        let node = Asked { name: witness.name.clone(), socket: tunnel.socket.clone() };
        loop {
            let heard = heard_by(&node).await;
            let Some((name, why)) = skipped.iter().find(|(name, _)| heard.contains(name)) else { break };
            if Instant::now() >= deadline {
                return Err(Failure::Unreachable(format!(
                    "{why}\nNothing was removed, because {} still reaches {name}. Make SSH to {name} work, or run `causeway node \
                     leave {name}` on {0} and uninstall it yourself, and try again. If the last apply refused a new `host`, apply the \
                     previous one first.",
                    witness.name
                )));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
    Ok(())
}

/// The names of the nodes that `node` reaches. Empty if it does not answer.
async fn heard_by(node: &Asked) -> Vec<String> {
    let status = async { node.open(DEFAULT_TIMEOUT).await.ok()?.cluster_status().await.ok() };
    let nodes = status.await.map(|cluster| cluster.nodes).unwrap_or_default();
    nodes.into_iter().filter(|summary| summary.heard).filter_map(|summary| Some(summary.node?.name)).collect()
}

fn is_declared_gone(machine: &Machine) -> bool {
    list(GONE_VARIABLE, "").contains(&machine.name)
}

/// Terraform deletes such a machine after this command.
const fn is_in_cloud(machine: &Machine) -> bool {
    matches!(machine.ssh.host_key, HostKey::Vouched { .. })
}

/// For a server without a node, whose SSH connection has failed with `why`: fails unless the server is gone.
pub(super) async fn skip_if_silent(machine: &Machine, why: &str) -> Result<(), Failure> {
    if !is_declared_gone(machine) {
        check_ssh_is_silent(machine, why, SshFailure::of(why)).await?;
    }
    note(&format!("{why}; assuming that the machine no longer exists"));
    Ok(())
}

async fn check_ssh_is_silent(machine: &Machine, why: &str, cause: SshFailure) -> Result<(), Failure> {
    let is_silent = match cause {
        SshFailure::Unanswered => true,
        SshFailure::NoGreeting if Ssh::has_working_jump_host(machine).await => true,
        // One whose first boot has failed accepts the login, but cannot vouch for its key.
        _ => is_in_cloud(machine),
    };
    if is_silent { Ok(()) } else { Err(refusal(machine, why, cause)) }
}

/// Fails unless both the machine's SSH port and its node's ports are silent.
async fn check_gone(machine: &Machine, why: &str, cause: SshFailure) -> Result<(), Failure> {
    check_ssh_is_silent(machine, why, cause).await?;
    let host = machine.ssh.host.as_str();
    let dial = async |port: String| {
        let port: u16 = port.parse().ok()?;
        timeout(DIAL_TIMEOUT, TcpStream::connect((host, port))).await.ok()?.ok().map(|_| port)
    };
    match join_all(list(PORTS_VARIABLE, DEFAULT_PORTS).into_iter().map(dial)).await.into_iter().flatten().next() {
        Some(port) => Err(refusal(machine, &format!("{why}\n{host} still answers on port {port}."), cause)),
        None => Ok(()),
    }
}

fn refusal(machine: &Machine, why: &str, cause: SshFailure) -> Failure {
    let Machine { name, ssh } = machine;
    let remedy = match (cause, ssh.key_path()) {
        (SshFailure::LoginRefused, Some(file)) if !file.exists() => {
            format!("The key file {} does not exist: load the key with `ssh-add`, or link it to that path", file.display())
        }
        (SshFailure::LoginRefused, Some(file)) => {
            format!("Authorise the key in {} for {}, and load it with `ssh-add` if it has a passphrase", file.display(), ssh.user)
        }
        (SshFailure::LoginRefused, None) => format!("Load a key of {} with `ssh-add`", ssh.user),
        (SshFailure::OtherHostKey, _) => "If the machine has a new host key, set it as `host_key`".to_owned(),
        _ => format!("Make `ssh -p {} {}@{}` work from here", ssh.port, ssh.user, ssh.host),
    };
    Failure::Unreachable(format!(
        "{why}\n{name} was not removed, and its node may still run. {remedy}, and try again. Terraform removes a machine with the \
         SSH settings of the last apply, so apply new ones first, with {name} still listed.\nIf the machine is gone or was \
         reinstalled, set {GONE_VARIABLE}={name} in the environment."
    ))
}

fn list(variable: &str, default: &str) -> Vec<String> {
    let value = std::env::var(variable).ok().filter(|value| !value.is_empty());
    value.as_deref().unwrap_or(default).split(',').map(|item| item.trim().to_owned()).collect()
}

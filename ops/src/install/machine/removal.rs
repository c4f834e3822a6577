//! Removes the node of one machine over SSH, or establishes that the machine is gone.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::remote::birth_owner;
use super::spec::{Access, Machine};
use super::ssh::Ssh;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll};
use crate::base::reported::SshFailure;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::install::paths::{BIRTH, CONFIG, INVENTORY};
use crate::operate::leave::{self, GoArgs};
use crate::operate::members::SILENCE_WAIT;

const RETRY_PAUSE: Duration = Duration::from_secs(2);
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The environment variable that lists, separated by commas, the machines that the operator knows to be gone. It is not a flag,
/// because a Terraform destroy provisioner cannot be given new arguments.
pub(in crate::install) const GONE_VARIABLE: &str = "CAUSEWAY_GONE";
/// The environment variable that lists the node's DERP and mesh ports, separated by commas. Defaults to [`DEFAULT_PORTS`].
const PORTS_VARIABLE: &str = "CAUSEWAY_NODE_PORTS";
const DEFAULT_PORTS: &str = "443,7443";

pub(crate) enum Removal {
    Uninstalled,
    /// The machine was not reached.
    Skipped,
    /// The machine has another node than the one that Terraform installed or adopted under this name.
    Foreign,
}

/// The ports that a destroy provisioner has named.
pub(crate) fn ports_of_environment() -> Vec<u16> {
    list(PORTS_VARIABLE, DEFAULT_PORTS).iter().filter_map(|port| port.parse().ok()).collect()
}

/// Makes the node leave its fleet, and uninstalls it. Skips a machine that is gone, meaning that it answers neither SSH nor on
/// the node's `ports`.
pub(crate) async fn remove(machine: &Machine, ports: &[u16], how: GoArgs) -> Result<Removal, Failure> {
    let teardown = leave::is_teardown();
    let is_declared_gone = is_declared_gone(machine);
    let mut failing_since = None;
    poll(RETRY_PAUSE, async || {
        let attempt = async {
            let ssh = match Ssh::to(machine).await {
                // An operator who has lost the mesh key cannot verify a cloud machine, but must be able to delete it.
                Err(unproven) if teardown || is_declared_gone => return Err(Failure::Unreachable(unproven.to_string())),
                ssh => ssh?,
            };
            remove_from(&ssh, &machine.name, &how).await
        };
        let why = match attempt.await {
            Err(Failure::Unreachable(why)) => why,
            done => return done.map(Polled::Done),
        };
        let cause = SshFailure::of(&why);
        let reason = if is_declared_gone {
            format!("{GONE_VARIABLE} declares the machine gone")
        } else if teardown && machine.is_in_cloud() {
            "the node ends when its cloud deletes the machine".to_owned()
        } else if matches!(cause, SshFailure::LoginRefused | SshFailure::OtherHostKey) {
            // Retrying cannot help, and could get this address banned.
            return Err(refusal(machine, &why, cause));
        } else if !teardown && failing_since.get_or_insert_with(Instant::now).elapsed() < how.after {
            // Counted from the first failure, because a connection may break after a long wait for the lease.
            return Ok(Polled::pending());
        } else {
            check_gone(machine, &why, ports).await?;
            "assuming that the machine no longer exists".to_owned()
        };
        note(&format!("{why}; {reason}"));
        Ok(Polled::Done(Removal::Skipped))
    })
    .await
}

/// Makes the node `name` leave its fleet and uninstalls it, unless the server has another one.
pub(in crate::install) async fn remove_from(ssh: &Ssh<'_>, name: &str, how: &GoArgs) -> Result<Removal, Failure> {
    let is_foreign = match birth_owner(&ssh.read(BIRTH).await?) {
        Some(owner) => owner != name,
        None => !ssh.read(CONFIG).await?.is_empty(),
    };
    if is_foreign {
        return Ok(Removal::Foreign);
    }
    if !leave::is_teardown() {
        let [wait, patience] = [how.wait, how.after].map(|time| format!("{}ms", time.as_millis()));
        let mut leave = vec!["machine", "here", "leave", name, "--wait", &wait, "--after", &patience];
        leave.extend(how.successor.then_some("--successor"));
        ssh.causeway(&leave).await?;
    }
    uninstall(ssh).await.map(|()| Removal::Uninstalled)
}

/// Stops the node at once, and removes it with its programs. On a server that never got the programs, removes only the inventory
/// file.
pub(in crate::install) async fn uninstall(ssh: &Ssh<'_>) -> Result<(), Failure> {
    if ssh.causeway(&["machine", "here", "remove"]).await?.is_none() {
        ssh.script(r#"rm -f "$1"; rmdir "${1%/*}" 2>/dev/null || true"#, &[INVENTORY]).await?;
    }
    Ok(())
}

/// Fails if [`remove`] would leave a node of `machines` running. Changes nothing.
///
/// This must be checked beforehand: a teardown removes all nodes at once, which leaves none to report a survivor.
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
        // Skip a machine whose own node is down, because it cannot report which nodes are reachable.
        let Ok(tunnel) = ssh.operator().await else { continue };
        let node = Asked { name: witness.name.clone(), socket: tunnel.socket.clone() };
        poll(RETRY_PAUSE, async || {
            let heard = heard_by(&node).await;
            let Some((name, why)) = skipped.iter().find(|(name, _)| heard.contains(name)) else { return Ok(Polled::Done(())) };
            Ok(Polled::pending_until(deadline, Err(still_reached(name, why, &witness.name))))
        })
        .await?;
    }
    Ok(())
}

/// The failure for the node `name`, whose SSH connection has failed with `why`, but which `witness` still reaches.
pub(in crate::install) fn still_reached(name: &str, why: &str, witness: &str) -> Failure {
    Failure::Unreachable(format!(
        "{why}\n{name} was not removed, because {witness} still reaches {name}. Make SSH to it work, or run `causeway node leave \
         {name}` on {witness} and uninstall it yourself, and try again."
    ))
}

/// The names of the nodes that `node` reaches. Empty if it does not answer.
async fn heard_by(node: &Asked) -> Vec<String> {
    let status = async { node.open(DEFAULT_TIMEOUT).await.ok()?.cluster_status().await.ok() };
    let nodes = status.await.map(|cluster| cluster.nodes).unwrap_or_default();
    nodes.into_iter().filter(|summary| summary.heard).filter_map(|summary| Some(summary.node?.name)).collect()
}

fn is_declared_gone(machine: &Machine) -> bool {
    declared_gone().contains(&machine.name)
}

/// The names of the machines that the operator knows to be gone.
pub(in crate::install) fn declared_gone() -> Vec<String> {
    list(GONE_VARIABLE, "")
}

async fn check_ssh_is_silent(machine: &Machine, why: &str, cause: SshFailure) -> Result<(), Failure> {
    let is_silent = match cause {
        SshFailure::Unanswered => true,
        SshFailure::NoGreeting if Ssh::has_working_jump_host(machine).await => true,
        // A cloud machine counts as silent after any failure. If its first boot has failed, it accepts the login but cannot prove
        // its host key.
        _ => machine.is_in_cloud(),
    };
    if is_silent { Ok(()) } else { Err(refusal(machine, why, cause)) }
}

/// Fails unless a machine whose SSH connection has failed with `why` is gone.
async fn check_gone(machine: &Machine, why: &str, ports: &[u16]) -> Result<(), Failure> {
    let cause = SshFailure::of(why);
    check_ssh_is_silent(machine, why, cause).await?;
    let host = machine.ssh.host.as_str();
    let dial = async |port: &u16| timeout(DIAL_TIMEOUT, causeway_dial::connect_to(host, *port)).await.ok()?.ok().map(|_| *port);
    match join_all(ports.iter().map(dial)).await.into_iter().flatten().next() {
        Some(port) => Err(refusal(machine, &format!("{why}\n{host} still answers on port {port}."), cause)),
        None => Ok(()),
    }
}

/// Formats a failure to read a declared machine, and adds the Terraform variable that the operator should check.
pub(in crate::install) fn with_remedy(machine: &Machine, failure: &Failure) -> String {
    match failure {
        _ if machine.is_in_cloud() => failure.to_string(),
        Failure::Unreachable(why) => format!("{why}\n{}.", remedy(machine, SshFailure::of(why))),
        _ => format!("{failure}\nThat is {}@{}, from {}.", machine.ssh.user, machine.ssh.host, machine.variable()),
    }
}

fn remedy(machine: &Machine, cause: SshFailure) -> String {
    let (Access { host, port, user, .. }, variable) = (&machine.ssh, machine.variable());
    match (cause, machine.ssh.key_path()) {
        (SshFailure::LoginRefused, Some(file)) if !file.exists() => {
            format!("The `ssh_key_file` {} does not exist: load the key with `ssh-add`, or link it to that path", file.display())
        }
        (SshFailure::LoginRefused, Some(file)) => format!(
            "Check `user` in {variable}, authorise the `ssh_key_file` {} for {user}, and load it with `ssh-add` if it has a passphrase",
            file.display()
        ),
        (SshFailure::LoginRefused, None) => {
            format!("Check `user` in {variable}, and load a key of {user} with `ssh-add` or set `ssh_key_file`")
        }
        (SshFailure::OtherHostKey, _) => format!(
            "`ssh-keyscan -p {port} -t ed25519 {host}` prints the server's key. If that is the right server, set it as `host_key` in \
             {variable}"
        ),
        _ if machine.is_in_cloud() => format!("Make `ssh -p {port} {user}@{host}` work from here"),
        _ => format!("Check `host` and `port` in {variable}, and make `ssh -p {port} {user}@{host}` work from here"),
    }
}

fn refusal(machine: &Machine, why: &str, cause: SshFailure) -> Failure {
    let (name, remedy) = (&machine.name, remedy(machine, cause));
    Failure::Unreachable(format!(
        "{why}\n{name} was not removed, and its node may still run. {remedy}, and try again. A machine is removed with the SSH \
         settings of an earlier apply, so apply new ones first, with {name} still listed.\nIf the machine is gone or was \
         reinstalled, set {GONE_VARIABLE}={name} in the environment."
    ))
}

fn list(variable: &str, default: &str) -> Vec<String> {
    let value = std::env::var(variable).ok().filter(|value| !value.is_empty());
    value.as_deref().unwrap_or(default).split(',').map(|item| item.trim().to_owned()).collect()
}

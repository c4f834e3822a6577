//! Installs and configures the node of one machine over SSH.

use std::time::Duration;

use anyhow::Context;
use causeway_proto::enrolment::Nonce;
use causeway_proto::time::whole_ms;
use tokio::time::{Instant, timeout_at};

use super::spec::{Machine, NodeWanted, Wanted};
use super::ssh::Ssh;
use super::staging;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll};
use crate::operate::enrol::{Secrets, enrol};
use crate::operate::release::Release;
use crate::operate::{mesh_key, rollout};

/// Interval between attempts to reach a new machine.
const REACH_INTERVAL: Duration = Duration::from_secs(2);
/// How long the last attempt to reach a new machine may overrun `--wait`, so that it can report its own error.
const ATTEMPT_GRACE: Duration = Duration::from_secs(30);
/// The variable that holds the nonce of a new machine. An argument would be visible to all local users.
const NONCE_VARIABLE: &str = "CAUSEWAY_NONCE";

/// The contents of the file `birth`, which identifies the node that Terraform has installed on a machine.
pub(in crate::install) fn birth(name: &str, generation: u64) -> String {
    format!("{name} {generation}\n")
}

/// The node's name in the text of the file `birth`.
pub(in crate::install) fn birth_owner(birth: &str) -> Option<&str> {
    birth.split_whitespace().next()
}

/// The desired state of a machine, without the mesh key, which is rotated on all nodes together.
fn wanted(machine: &Machine, node: &NodeWanted, wait: Duration) -> anyhow::Result<Wanted> {
    Ok(Wanted {
        birth: Some(birth(&machine.name, node.generation)),
        config: Some(node.config_toml()?),
        seeds: node.seeds.clone(),
        wait_ms: whole_ms(wait),
        ..Wanted::default()
    })
}

pub(crate) async fn configure(
    machine: &Machine,
    mut node: NodeWanted,
    before_policy: bool,
    wait: Duration,
) -> Result<(), Failure> {
    let ssh = Ssh::to(machine).await?;
    if before_policy {
        node.keep_own_rules(&ssh.config().await?).with_context(|| machine.name.clone())?;
    }
    ssh.settle(&wanted(machine, &node, wait)?).await?;
    Ok(())
}

pub(crate) async fn install(machine: &Machine, node: &NodeWanted, wait: Duration) -> Result<(), Failure> {
    let wanted = wanted(machine, node, wait)?;
    let key = mesh_key::read(&node.mesh_key_file).context("mesh_key_file")?;
    let equip = async |ssh: &Ssh<'_>, wanted: &Wanted| {
        ensure_release(ssh, &machine.name, node.release.as_ref()).await?;
        ssh.settle(wanted).await.map(drop)
    };
    let Some(mesh_port) = &node.enrol_at else {
        return equip(&Ssh::to(machine).await?, &Wanted { mesh_key: Some(key.expose_hex()), ..wanted }).await;
    };
    let nonce = Nonce::from_typed(&std::env::var(NONCE_VARIABLE).unwrap_or_default());
    let nonce = nonce.map_err(|error| Failure::Usage(format!("{NONCE_VARIABLE}: expected the machine's nonce: {error}")))?;
    let ssh = booted(machine, &nonce, node.release.as_ref(), wait).await?;
    // Enrol last, so that the node already has its final configuration when it joins.
    equip(&ssh, &wanted).await?;
    enrol(&machine.name, mesh_port, &Secrets { nonce, key, next: None }, wait).await?;
    ssh.settle(&wanted).await.map(drop)
}

/// Installs `release` unless the machine has it. Do not use this while the node serves clients, because installing a package
/// restarts it at once.
async fn ensure_release(ssh: &Ssh<'_>, name: &str, release: Option<&Release>) -> Result<(), Failure> {
    if let Some(release) = release
        && !rollout::runs(&ssh.installed().await?, &release.version)
    {
        note(&format!("{name}: installing release {}", release.version));
        return staging::install(ssh, release).await;
    }
    staging::discard(ssh).await;
    Ok(())
}

/// Copies and checks a release on the machines that lack it, before its rollout touches any node.
pub(crate) async fn stage(machines: &[Machine], release: &Release) -> Result<(), Failure> {
    for machine in machines {
        let staged = async {
            let ssh = Ssh::to(machine).await?;
            if rollout::runs(&ssh.installed().await?, &release.version) {
                return Ok(());
            }
            note(&format!("{}: copying and checking release {}", machine.name, release.version));
            staging::check(&ssh, release).await
        };
        match staged.await {
            // Only warn: the rollout decides whether it can proceed without this node.
            Err(Failure::Unreachable(why)) => note(&format!("warning: {why}")),
            staged => staged?,
        }
    }
    Ok(())
}

/// Connects to a new cloud machine, once its first boot has finished.
async fn booted<'a>(machine: &'a Machine, nonce: &Nonce, release: Option<&Release>, wait: Duration) -> Result<Ssh<'a>, Failure> {
    let deadline = Instant::now() + wait;
    poll(REACH_INTERVAL, async || {
        let attempt = async {
            Ssh::complete_first_boot(machine, release).await?;
            Ssh::to_newborn(machine, nonce).await
        };
        let late = || {
            Failure::Unreachable(format!(
                "{}: the first boot did not finish in time; see /var/log/cloud-init-output.log there",
                machine.name
            ))
        };
        match timeout_at(deadline + ATTEMPT_GRACE, attempt).await.unwrap_or_else(|_| Err(late())) {
            Err(Failure::Unreachable(why)) => {
                let notice = format!("waiting for {why}");
                Ok(Polled::pending_until(deadline, Err(Failure::Unreachable(why))).noting(notice))
            }
            done => done.map(Polled::Done),
        }
    })
    .await
}

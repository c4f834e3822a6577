//! `causeway upgrade`: a rollout that copies the release to each node over SSH.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_rpc::wire::v1;
use causeway_secret_file::input;
use clap::Args;
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::machine::ssh::Ssh;
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::values::parse_duration;
use crate::client::connection::Settings;
use crate::client::names::node_id_text;
use crate::operate::release::Release;
use crate::operate::rollout::{self, RolloutArgs};

/// Prints the machine's architecture, and then its node's status, or its name if it is down.
const IDENTIFY: &str = r#"
systemctl --quiet is-enabled causeway 2>/dev/null || [ -d /run/causeway ] ||
    { echo "no service runs a node there: upgrade containers and foreground nodes with causeway rollout" >&2; exit 1; }
uname -m
/usr/bin/causeway node get -o json 2>/dev/null || cat /var/lib/causeway/identity/name
"#;
/// A node whose configuration has become invalid would not come back. After a failed installation, a rollback may be the fix.
const CHECK: &str = r#"[ "$(dpkg-query -W -f '${db:Status-Status}' causeway 2>/dev/null)" != installed ] ||
    /usr/bin/causewayd --config /etc/causeway/causewayd.toml --check"#;
const IS_PACKAGED: &str = "if dpkg-query -S /usr/bin/causewayd >/dev/null 2>&1; then echo yes; fi";
/// The package restarts the service by itself.
const RESTART: &str =
    r#"case $1 in *.deb) systemctl --quiet is-active causeway && exit ;; esac; /usr/bin/causeway machine here restart"#;

/// Install a release on every node, over SSH.
///
/// Needs --ssh. Checks that it can log in to every node, and then upgrades one at a time, as `causeway rollout` does. Safe to
/// interrupt and rerun. To roll back, run it with the earlier release.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// A Debian package or a static archive of Causeway.
    pub(crate) file: PathBuf,
    /// Where ssh reaches a node; repeatable [default: a host in ~/.ssh/config with its name or region code, or else the user
    /// of --ssh at its address].
    #[arg(long, value_name = "NODE=DESTINATION", value_parser = parse_destination)]
    pub(crate) host: Vec<(String, String)>,
    /// Check the file and the logins, and list the nodes in upgrade order.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Time limit for each step of a node.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m")]
    pub(crate) wait: Duration,
    /// Time that the fleet must stay healthy before the next node is upgraded.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10s")]
    pub(crate) watch: Duration,
    /// Drain a node even if the others lack the capacity for all its clients.
    #[arg(long)]
    pub(crate) even_if_crowded: bool,
    /// Continue while the fleet is unhealthy. A new failure still stops the upgrade.
    #[arg(long)]
    pub(crate) even_if_unhealthy: bool,
}

fn parse_destination(text: &str) -> Result<(String, String), &'static str> {
    let (node, destination) = text.split_once('=').ok_or("expected NODE=DESTINATION, such as nyc-1=root@192.0.2.7")?;
    Ok((node.to_owned(), destination.to_owned()))
}

pub(crate) async fn run(args: UpgradeArgs, first: &str, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let release = release_in(&args.file).map_err(|error| Failure::Usage(format!("{}: {error}", args.file.display())))?;
    let ssh = Ssh::as_user(first)?;
    let (fleet, health) =
        ssh.connected(None, settings, async |settings| Ok(settings.open().await?.cluster_health().await?)).await?;
    let nodes: Vec<(&v1::NodeRecord, bool)> =
        fleet.nodes.iter().filter_map(|node| Some((node.node.as_ref()?, node.heard))).collect();
    if let Some((name, _)) = args.host.iter().find(|(name, _)| nodes.iter().all(|(node, _)| node.name != *name)) {
        return Err(Failure::NotFound(format!("--host: the fleet has no node {name:?}")));
    }
    let version = version_of(&release, &ssh).await?;

    let (mut destinations, mut architectures) = (BTreeMap::new(), BTreeMap::new());
    for (node, is_running) in &nodes {
        let candidates = match args.host.iter().find(|(name, _)| *name == node.name) {
            Some((_, destination)) => vec![destination.clone()],
            None if node.name == health.view_of => vec![first.to_owned()],
            None => candidates(node, first).await,
        };
        match locate(node, candidates).await {
            Ok((destination, architecture)) => {
                note(&format!("{} is at {destination}", node.name));
                check_installation(&destination, *is_running, &release).await?;
                destinations.insert(node.name.as_str(), destination);
                architectures.insert(architecture, node.name.as_str());
            }
            // The rollout decides whether it can do without the node.
            Err(failure) if !is_running => note(&format!("warning: {failure}")),
            Err(failure) => return Err(failure),
        }
    }
    if architectures.len() > 1 {
        return Err(
            anyhow!("one file cannot serve nodes of several architectures ({architectures:?}): use `causeway rollout`").into()
        );
    }

    let install = async |node: &str| {
        let ssh = Ssh::as_user(destinations.get(node).context("it could not be reached over SSH")?)?;
        ssh.install(&release).await?;
        ssh.script(RESTART, &[&release.source]).await.map(drop)
    };
    let UpgradeArgs { dry_run, wait, watch, even_if_crowded, even_if_unhealthy, .. } = args;
    let args =
        RolloutArgs { to: Some(version), dry_run, wait, watch, even_if_crowded, even_if_unhealthy, ..RolloutArgs::default() };
    // Only a voter may drain other nodes.
    let voter = nodes.iter().find(|(node, is_running)| *is_running && fleet.voters.contains(&node.node_id));
    let voter = voter.and_then(|(node, _)| destinations.get(node.name.as_str())).map_or(first, String::as_str);
    let roll = async |settings| rollout::run_with(args, install, "the earlier release", &settings, output).await;
    Ssh::as_user(voter)?.connected(None, settings, roll).await
}

async fn check_installation(destination: &str, is_running: bool, release: &Release) -> Result<(), Failure> {
    let ssh = Ssh::as_user(destination)?;
    if is_running {
        ssh.script(CHECK, &[]).await?;
    }
    // Only warnings, because one file has to serve a fleet with both kinds.
    match (ssh.script(IS_PACKAGED, &[]).await?.contains("yes"), release.source.ends_with(".deb")) {
        (true, false) => note(&format!("warning: {destination} has the package, so dpkg will keep reporting the old version")),
        (false, true) => note(&format!("warning: {destination} was installed from an archive, and will get the package")),
        _ => {}
    }
    Ok(())
}

fn release_in(file: &Path) -> io::Result<Release> {
    let (source, mut digest) = (file.display().to_string(), Sha256::new());
    if !file.metadata()?.is_file() || ![".deb", ".tar.gz", ".tgz", ".tar"].iter().any(|end| source.ends_with(end)) {
        return Err(io::Error::other("expected a .deb or .tar.gz file of Causeway"));
    }
    io::copy(&mut input::open(file, crate::operate::release::LEN_MAX)?, &mut digest)?;
    Ok(Release { version: String::new(), source, sha256: HEXLOWER.encode(&digest.finalize()) })
}

/// Runs the release's program from a temporary directory on the server, which also shows that it works there.
async fn version_of(release: &Release, ssh: &Ssh<'_>) -> Result<String, Failure> {
    // /tmp may forbid execution.
    let dir = format!("/var/lib/causeway-release-{:016x}", rand::random::<u64>());
    let unpacked = ssh.install_into(release, &dir).await;
    let version = ssh.script(r#"trap 'rm -rf "$1"' EXIT; "$1/causewayd" --version"#, &[&dir]).await;
    let version =
        unpacked.and(version).map_err(|why| anyhow!("{} is not a release that runs on the server: {why}", release.source))?;
    Ok(version.trim().trim_start_matches("causewayd ").to_owned())
}

/// The user's SSH aliases for the node, and then its addresses with the user of `first`.
async fn candidates(node: &v1::NodeRecord, first: &str) -> Vec<String> {
    let user = first.trim_start_matches("ssh://").rsplit_once('@').map(|(user, _)| format!("{user}@")).unwrap_or_default();
    let mut found = Vec::new();
    for alias in [&node.name].into_iter().chain(node.region.iter().map(|region| &region.code)) {
        if configured(alias, "hostname").await.is_some_and(|host| !host.eq_ignore_ascii_case(alias)) {
            found.push(format!("{user}{alias}"));
        }
    }
    let user = configured(first, "user").await.map_or(user, |user| format!("{user}@"));
    let mesh_host = node.mesh_addr.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
    found.extend(node.relay.iter().map(|relay| relay.host_name.as_str()).chain(mesh_host).map(|host| format!("{user}{host}")));
    found.dedup();
    // ssh may pass a destination to a shell, in a ProxyCommand.
    found.retain(|destination| destination.chars().all(|c| c.is_ascii_alphanumeric() || "@.:-_".contains(c)));
    found
}

/// The value that ssh would use for `option`. Makes no connection.
async fn configured(destination: &str, option: &str) -> Option<String> {
    let output = tokio::process::Command::new("ssh").args(["-G", "--", destination]).output().await.ok()?;
    let value = |line: &str| Some(line.strip_prefix(option)?.strip_prefix(' ')?.to_owned());
    String::from_utf8_lossy(&output.stdout).lines().find_map(value)
}

/// The first of `candidates` that has this node, and its architecture.
async fn locate(node: &v1::NodeRecord, candidates: Vec<String>) -> Result<(String, String), Failure> {
    let mut failures = Vec::new();
    for destination in candidates {
        let identified = Ssh::as_user(&destination)?.script(IDENTIFY, &[]).await;
        let is_it = |identity: &str| match serde_json::from_str::<serde_json::Value>(identity) {
            Ok(status) => status["node_id"] == node_id_text(node.node_id),
            Err(_) => identity.trim() == node.name,
        };
        match identified.as_ref().map(|output| output.split_once('\n')) {
            Ok(Some((architecture, identity))) if is_it(identity) => return Ok((destination, architecture.to_owned())),
            Ok(_) => failures.push(format!("{destination} has another node")),
            Err(failure) => failures.push(failure.to_string()),
        }
    }
    Err(Failure::Unreachable(format!(
        "cannot upgrade {0}: {1}. To name its server, add --host {0}=USER@HOST",
        node.name,
        failures.join("; ")
    )))
}

//! `causeway upgrade`: a rollout that copies the release to each node over SSH.

mod packages;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use causeway_rpc::oldest_release;
use causeway_rpc::v1;
use clap::Args;

use self::packages::{Packages, common_version};
use super::machine::ssh::Ssh;
use super::machine::staging;
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::values::parse_duration;
use crate::client::connection::Settings;
use crate::client::names::node_id_text;
use crate::operate::release::Release;
use crate::operate::rollout::{self, RolloutArgs, Step};

/// A script that prints the machine's architecture, and then its node's status, or only the node's name if it is down.
const IDENTIFY: &str = r#"
systemctl --quiet is-enabled causeway 2>/dev/null || [ -d /run/causeway ] ||
    { echo "no service runs a node there: upgrade containers and foreground nodes with causeway rollout" >&2; exit 1; }
uname -m
/usr/bin/causeway node get -o json 2>/dev/null ||
    dd if=/var/lib/causeway/identity/name iflag=nofollow,nonblock count=1 status=none
"#;
/// A script that prints the machine's architecture if its node should be running but is not. A service that was stopped on
/// purpose is not reported, so it stays stopped.
const IS_DOWN: &str = r#"
case $(systemctl show --property=ActiveState --value causeway 2>/dev/null) in
failed | activating) echo "down $(uname -m)" ;;
'') [ ! -d /run/causeway ] || /usr/bin/causeway node get >/dev/null 2>&1 || echo "down $(uname -m)" ;;
esac
"#;
const IS_PACKAGED: &str = "if dpkg-query -S /usr/bin/causewayd >/dev/null 2>&1; then echo yes; fi";

/// Install a release on every node, over SSH.
///
/// Needs --ssh. Copies the release to every node and checks it there, and then restarts one node at a time, as `causeway
/// rollout` does. Safe to interrupt and rerun. To roll back, run it with the earlier release.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// A Debian package or a static archive of Causeway, for each architecture in the fleet.
    #[arg(value_name = "FILE", required = true)]
    pub(crate) files: Vec<PathBuf>,
    /// Where ssh reaches a node; repeatable [default: a host in ~/.ssh/config with its name or region code, or else the user
    /// of --ssh at its address].
    #[arg(long, value_name = "NODE=DESTINATION", value_parser = parse_destination)]
    pub(crate) host: Vec<(String, String)>,
    /// Check the logins and the release on every node, and list the nodes in upgrade order.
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

/// A node's server.
struct Server<'a> {
    node: &'a v1::NodeRecord,
    is_running: bool,
    destination: String,
    architecture: String,
}

pub(crate) async fn run(args: UpgradeArgs, first: &str, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let packages = Packages::read(&args.files)?;
    let ssh = Ssh::as_user(first)?;
    if !args.dry_run {
        revive(&ssh, first, &packages).await?;
    }
    let (fleet, health) =
        ssh.connected(None, settings, async |settings| Ok(settings.open().await?.cluster_health().await?)).await?;
    fleet.check_releases()?;
    let nodes: Vec<(&v1::NodeRecord, bool)> =
        fleet.nodes.iter().filter_map(|node| Some((node.node.as_ref()?, node.heard))).collect();
    if let Some((name, _)) = args.host.iter().find(|(name, _)| nodes.iter().all(|(node, _)| node.name != *name)) {
        return Err(Failure::NotFound(format!("--host: the fleet has no node {name:?}")));
    }

    let mut servers = Vec::new();
    for (node, is_running) in nodes {
        let candidates = match args.host.iter().find(|(name, _)| *name == node.name) {
            Some((_, destination)) => vec![destination.clone()],
            None if node.name == health.view_of => vec![first.to_owned()],
            None => candidates(node, first).await,
        };
        match locate(node, candidates).await {
            Ok((destination, architecture)) => {
                note(&format!("{} is at {destination}", node.name));
                servers.push(Server { node, is_running, destination, architecture });
            }
            // The rollout decides whether it can do without the node.
            Err(failure) if !is_running => note(&format!("warning: {failure}")),
            Err(failure) => return Err(failure),
        }
    }
    // Only a voter may drain other nodes.
    let voter = servers.iter().find(|server| server.is_running && fleet.voters.contains(&server.node.node_id));
    let voter = voter.map_or(first, |server| &server.destination);
    let done = roll_out(args, &packages, &servers, voter, settings, output).await;
    for server in &servers {
        staging::discard(&Ssh::as_user(&server.destination)?).await;
    }
    done
}

/// Installs the release immediately if the node at `destination`, which must answer for the fleet, has failed. That happens after
/// an upgrade to a release that does not start.
async fn revive(ssh: &Ssh<'_>, destination: &str, packages: &Packages) -> Result<(), Failure> {
    let printed = ssh.script(IS_DOWN, &[]).await?;
    // Search for the line, because a login script may also print something.
    let Some(architecture) = printed.lines().find_map(|line| line.strip_prefix("down ")) else { return Ok(()) };
    // The program may be too broken to print its version.
    oldest_release::check(destination, &ssh.installed().await.unwrap_or_default())?;
    note(&format!("the node at {destination} is down, so it gets the release first"));
    let release = packages.choose(ssh, architecture).await?;
    staging::check(ssh, &release).await?;
    staging::activate(ssh, &release).await
}

async fn roll_out(
    args: UpgradeArgs,
    packages: &Packages,
    servers: &[Server<'_>],
    voter: &str,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut releases = BTreeMap::new();
    for Server { destination, architecture, .. } in servers {
        if !releases.contains_key(architecture) {
            releases.insert(architecture, packages.choose(&Ssh::as_user(destination)?, architecture).await?);
        }
    }
    let version = common_version(releases.values())?;
    for server in servers.iter().filter(|server| server.is_running && !rollout::runs(&server.node.version, &version)) {
        prepare(server, &releases[&server.architecture]).await?;
    }

    let install = async |node: &str, step| {
        let server = servers.iter().find(|server| server.node.name == node).context("it could not be reached over SSH")?;
        let (ssh, release) = (Ssh::as_user(&server.destination)?, &releases[&server.architecture]);
        match step {
            Step::Await => staging::await_apt(&ssh, node, release).await,
            Step::Install => staging::activate(&ssh, release).await,
        }
    };
    let UpgradeArgs { dry_run, wait, watch, even_if_crowded, even_if_unhealthy, .. } = args;
    let args =
        RolloutArgs { to: Some(version), dry_run, wait, watch, even_if_crowded, even_if_unhealthy, ..RolloutArgs::default() };
    let roll = async |settings| rollout::run_with(args, install, "the earlier release", &settings, output).await;
    Ssh::as_user(voter)?.connected(None, settings, roll).await
}

async fn prepare(Server { node, destination, .. }: &Server<'_>, release: &Release) -> Result<(), Failure> {
    note(&format!("{}: copying and checking {}", node.name, release.source));
    let ssh = Ssh::as_user(destination)?;
    staging::check(&ssh, release).await?;
    // A mismatch is only a warning, because one file must serve a fleet that has both package and archive installations.
    match (ssh.script(IS_PACKAGED, &[]).await?.contains("yes"), release.source.ends_with(".deb")) {
        (true, false) => note(&format!("warning: {destination} has the package, so dpkg will keep reporting the old version")),
        (false, true) => note(&format!("warning: {destination} was installed from an archive, and will get the package")),
        _ => {}
    }
    Ok(())
}

/// The SSH destinations to try for a node: the user's SSH aliases for it, and then its addresses with the user name of `first`.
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

//! Preflight checks for `causeway machine apply`: verify on each server that its planned step will work, before anything is
//! changed.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use causeway_rpc::v1;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::desired::Desired;
use super::plan::{Plan, Task};
use super::programs::{self, Staged};
use super::server::Server;
use crate::base::failure::Failure;
use crate::client::api::Operator;
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::install::config::Config;
use crate::install::config::key::{self, Key};
use crate::install::machine::ssh::Ssh;
use crate::install::machine::staging;

const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// Prints `refused` or `dropped` if a TCP connection to `$1`, port `$2`, fails.
const DIAL: &str = r#"
said=$(LC_ALL=C timeout 4 bash -c ': <"/dev/tcp/$0/$1"' "$1" "$2" 2>&1) && exit
case $?:$said in 127:*) ;; *refused*) echo refused ;; *) echo dropped ;; esac
"#;
/// Listens at `$1`, port `$2`, for up to a minute, and prints the listener's process ID. Prints nothing without Perl.
const LISTEN: &str = r#"
perl -MIO::Socket::IP -e '
    $socket = IO::Socket::IP->new(LocalHost => $ARGV[0], LocalPort => $ARGV[1], Listen => 128, ReuseAddr => 1) or die;
    if ($child = fork // die) { print $child } else { close STDOUT; sleep 60 }
' "$1" "$2" </dev/null 2>/dev/null || true
"#;

/// What a running node needs for its declared configuration.
#[derive(Debug, Default)]
pub(super) enum Reconfiguration {
    #[default]
    None,
    Reload,
    /// A restart, because these keys change.
    Restart(Vec<String>),
    /// The node's release cannot report in advance whether it needs a restart.
    Unknown,
}

/// What the checks of a task have learned.
#[derive(Debug, Default)]
pub(super) struct Checked {
    pub(super) staged: Staged,
    pub(super) reconfiguration: Reconfiguration,
    /// An interrupted apply has drained the node in order to remove it.
    pub(super) is_leaving: bool,
    /// Whether a changed setting is part of the node's entry in the DERP map.
    pub(super) changes_entry: bool,
}

/// Checks that the declared node can start on its server: the ports are free, and the release runs there and accepts the
/// configuration.
pub(super) async fn check(desired: &Desired, plan: &Plan<'_>, task: &Task<'_>) -> Result<Checked, Failure> {
    let (name, found) = (task.name(), &task.server.found);
    let text = task.config(true).with_context(|| name.to_owned())?;
    let wanted: Config = text.parse().context("the declared configuration")?;
    let running: Option<Config> = found.config.parse().ok().filter(|_| found.is_running);

    let held = running.as_ref().map(ports).unwrap_or_default();
    if let Some(port) = ports(&wanted).iter().find(|port| found.taken_ports.contains(port) && !held.contains(port)) {
        return Err(
            anyhow!("{name}: another program on its server has the port {port}: stop that, or change `fleet.ports`").into()
        );
    }
    if let Some(running) = &running {
        check_addresses(running, &wanted).await.with_context(|| name.to_owned())?;
    }

    let ssh = Ssh::to(&task.desired.machine).await?;
    let removes_nodes = !plan.retiring.is_empty() || plan.tasks.iter().any(|task| task.outgoing().next().is_some());
    if removes_nodes
        && task.is_new()
        && !found.is_running
        && let Some(other) = plan.survey.all().find(|other| other.cluster.is_some())
    {
        check_firewalls(&ssh, &wanted, other).await.with_context(|| name.to_owned())?;
    }
    let staged = match &desired.release {
        Some(release) => programs::stage(&ssh, name, release).await?,
        None => Staged::Nothing,
    };
    let has_data = !task.is_new() && found.key.is_some();
    let restart_keys = staging::check_config(&ssh, staged != Staged::Nothing, has_data, &text).await?;
    let Some(node) = task.server.asked().filter(|_| !task.is_new()) else { return Ok(Checked { staged, ..Checked::default() }) };
    let mut operator = node.open(DEFAULT_TIMEOUT).await?;
    // An error counts as not draining.
    let drain = operator.drain_status("").await;
    let is_leaving = drain.is_ok_and(|drain| drain.stage() != v1::DrainStage::Serving && drain.reason().is_permanent());
    let changes_entry = running.as_ref().is_some_and(|running| {
        ["region", "advertise", "tls", key::DERP_LISTEN.name, key::STUN_LISTEN.name]
            .iter()
            .any(|name| !running.has_same_value(&wanted, name))
    });
    let is_written = running.is_some_and(|running| running.has_same_values(&wanted));
    let restart_keys = if is_written { Some(pending_restart(&mut operator).await?) } else { restart_keys };
    let reconfiguration = match restart_keys {
        Some(keys) if !keys.is_empty() => Reconfiguration::Restart(keys),
        Some(_) if is_written => Reconfiguration::None,
        Some(_) => Reconfiguration::Reload,
        None => Reconfiguration::Unknown,
    };
    Ok(Checked { staged, reconfiguration, is_leaving, changes_entry })
}

/// The keys for which a node has yet to restart, because an interrupted apply has only written its file. A reload reports
/// them, and changes nothing that was not declared.
async fn pending_restart(operator: &mut Operator) -> Result<Vec<String>, Failure> {
    let outcome = operator.reload_configuration(v1::ReloadConfigurationRequest::default()).await?;
    Ok(outcome.into_inner().problems.into_iter().map(|problem| problem.field).collect())
}

/// The ports that a node takes on all addresses.
fn ports(config: &Config) -> Vec<String> {
    let listeners =
        [(key::DERP_LISTEN, "tcp"), (key::DERP_PLAIN_HTTP_LISTEN, "tcp"), (key::MESH_LISTEN, "tcp"), (key::STUN_LISTEN, "udp")];
    let addresses = listeners.into_iter().filter_map(|(key, protocol)| Some((config.get(key)?, protocol)));
    addresses
        .filter(|(address, _)| address.ip().is_unspecified())
        .map(|(address, protocol)| format!("{}/{protocol}", address.port()))
        .collect()
}

/// Checks that a new server can exchange mesh connections with `other`, and that clients can reach it. This must be known before
/// an old node leaves, because that cannot be undone.
async fn check_firewalls(ssh: &Ssh<'_>, wanted: &Config, other: &Server) -> anyhow::Result<()> {
    let other_ssh = Ssh::to(&other.machine).await?;
    let mesh = |config: &Config| public_address(config, key::MESH_LISTEN).filter(|_| config.get(key::ADVERTISE_MESH).is_none());
    let no_mesh = |at: SocketAddr| {
        format!(
            "its new server and that of {} do not reach each other at {}: open {}/tcp between them",
            other.name(),
            at.ip(),
            at.port()
        )
    };
    if let Some(address) = mesh(&other.found.config.parse().unwrap_or_default()) {
        ensure!(dial(ssh, address).await? == Dialled::Connected, no_mesh(address));
    }
    if let Some(address) = mesh(wanted) {
        ensure!(is_open(ssh, address, dial(&other_ssh, address)).await?, no_mesh(address));
    }
    let is_unmapped = |at: &SocketAddr| wanted.get(key::ADVERTISE_DERP_PORT).is_none_or(|port| port == 0 || port == at.port());
    if let Some(address) = public_address(wanted, key::DERP_LISTEN).filter(is_unmapped) {
        // Try from both this machine and the other server, because a firewall may admit only some networks.
        let from_either = async { if answers(address).await { Ok(Dialled::Connected) } else { dial(&other_ssh, address).await } };
        ensure!(
            is_open(ssh, address, from_either).await?,
            "neither {} nor this machine reaches its new server at {address}: open {}/tcp for clients",
            other.name(),
            address.port()
        );
    }
    Ok(())
}

fn public_address(config: &Config, listener: Key<SocketAddr>) -> Option<SocketAddr> {
    let address = [key::ADVERTISE_IPV4, key::ADVERTISE_IPV6].into_iter().find_map(|key| config.address(key))?;
    Some(SocketAddr::new(address, config.get(listener)?.port())).filter(|address| address.port() != 0)
}

#[derive(PartialEq, Eq)]
enum Dialled {
    /// The connection succeeded. This is also assumed if the server lacks the programs to try.
    Connected,
    Refused,
    Dropped,
}

async fn dial(from: &Ssh<'_>, to: SocketAddr) -> Result<Dialled, Failure> {
    Ok(match from.script(DIAL, &[&to.ip().to_string(), &to.port().to_string()]).await?.trim() {
        "" => Dialled::Connected,
        "dropped" => Dialled::Dropped,
        _ => Dialled::Refused,
    })
}

/// Runs `dial` while `server` listens at the port of `address`. Only with a listener can an open port be distinguished from one
/// that a firewall rejects.
async fn is_open(
    server: &Ssh<'_>,
    address: SocketAddr,
    dial: impl Future<Output = Result<Dialled, Failure>>,
) -> Result<bool, Failure> {
    let any = if address.is_ipv4() { "0.0.0.0" } else { "::" };
    let listener = server.script(LISTEN, &[any, &address.port().to_string()]).await?;
    let dialled = dial.await;
    if listener.is_empty() {
        return Ok(dialled? != Dialled::Dropped);
    }
    server.script(r#"kill "$1" || true"#, &[listener.trim()]).await?;
    Ok(dialled? == Dialled::Connected)
}

async fn answers(address: SocketAddr) -> bool {
    matches!(timeout(DIAL_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Checks that a working address is not replaced by one that does not work, as `init` does.
async fn check_addresses(running: &Config, wanted: &Config) -> anyhow::Result<()> {
    let Some(listen) = running.get(key::DERP_LISTEN) else { return Ok(()) };
    let answers = |address| answers(SocketAddr::new(address, listen.port()));
    for (key, variable) in [(key::ADVERTISE_IPV4, "ipv4"), (key::ADVERTISE_IPV6, "ipv6")] {
        if let (Some(old), Some(new)) = (running.address(key), wanted.address(key)) {
            ensure!(
                old == new || answers(new).await || !answers(old).await,
                "its node answers at {old}, but not at the new address {new}: correct `{variable}` or `host`, or give the server that address first"
            );
        }
    }
    Ok(())
}

//! Checks that a node's ports and addresses will work on its machine, before anything is changed.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::base::failure::Failure;
use crate::install::apply::found::Found;
use crate::install::config::Config;
use crate::install::config::key::{self, Key};
use crate::install::machine::spec::Machine;
use crate::install::machine::ssh::Ssh;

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

/// Checks that a node with `config` finds its ports free and its addresses working, and that a new one reaches `peer`.
pub(super) async fn check_network(
    ssh: &Ssh<'_>,
    found: &Found,
    config: &str,
    peer: Option<(&Machine, &Found)>,
) -> anyhow::Result<()> {
    let wanted: Config = config.parse().context("the declared configuration")?;
    let running: Option<Config> = found.config.parse().ok().filter(|_| found.is_running);
    let held = running.as_ref().map(ports).unwrap_or_default();
    if let Some(port) = ports(&wanted).iter().find(|port| found.taken_ports.contains(port) && !held.contains(port)) {
        bail!("another program on its server has the port {port}: stop that, or change `fleet.ports`");
    }
    match (&running, peer) {
        (Some(running), _) => check_addresses(running, &wanted).await,
        (None, Some(peer)) => check_firewalls(ssh, &wanted, peer).await,
        (None, None) => Ok(()),
    }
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
async fn check_firewalls(ssh: &Ssh<'_>, wanted: &Config, (other, found): (&Machine, &Found)) -> anyhow::Result<()> {
    let other_ssh = Ssh::to(other).await?;
    let mesh = |config: &Config| public_address(config, key::MESH_LISTEN).filter(|_| config.get(key::ADVERTISE_MESH).is_none());
    let no_mesh = |at: SocketAddr| {
        format!(
            "its new server and that of {} do not reach each other at {}: open {}/tcp between them",
            other.name,
            at.ip(),
            at.port()
        )
    };
    if let Some(address) = mesh(&found.config.parse().unwrap_or_default()) {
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
            other.name,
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

//! Checks on a server that its step will work, before anything is changed.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::desired::Desired;
use super::installer::config_of;
use super::plan::Step;
use super::survey::{Server, Survey};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::config::{Config, key};
use crate::install::machine::ssh::Ssh;
use crate::install::machine::staging;
use crate::operate::rollout;

const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// Prints `dropped` if a TCP connection to `$1`, port `$2`, times out or has no route. A refusal shows that the path is open.
const DIAL: &str = r#"
said=$(LC_ALL=C timeout 4 bash -c ': <"/dev/tcp/$0/$1"' "$1" "$2" 2>&1) && exit
case $?:$said in 127:* | *refused*) ;; *) echo dropped ;; esac
"#;

/// The declared node must be able to start on the declared server: its ports are free, and its release runs there and accepts its
/// configuration.
pub(super) async fn check(desired: &Desired, survey: &Survey<'_>, server: &Server<'_>, step: Step) -> Result<(), Failure> {
    let name = server.name();
    let text = config_of(server, step, true).with_context(|| name.to_owned())?;
    let wanted: Config = text.parse().context("the declared configuration")?;
    let is_moving = server.is_moving();
    let running: Option<Config> = server.found.config.parse().ok().filter(|_| server.found.is_running && !is_moving);

    let held = running.as_ref().map(ports).unwrap_or_default();
    if let Some(port) = ports(&wanted).iter().find(|port| server.found.taken_ports.contains(port) && !held.contains(port)) {
        return Err(
            anyhow!("{name}: another program on its server has the port {port}: stop that, or change `fleet.ports`").into()
        );
    }
    if let Some(running) = &running {
        check_addresses(running, &wanted).await.with_context(|| name.to_owned())?;
    }

    let has = |version: &str| !is_moving && !server.found.release.is_empty() && rollout::runs(server.release(), version);
    let release = desired.release.as_ref().filter(|release| !has(&release.version));
    if let Some(release) = release {
        note(&format!("{name}: copying and checking release {}", release.version));
    }
    let ssh = Ssh::to(&server.desired.machine).await?;
    if is_moving && let Some(other) = survey.servers.iter().find(|other| other.name() != name && other.cluster.is_some()) {
        check_mesh(&ssh, &wanted, other).await.with_context(|| name.to_owned())?;
    }
    if let Some(release) = release {
        let version = staging::stage(&ssh, release).await?;
        if !rollout::runs(&version, &release.version) {
            return Err(anyhow!("{name}: `release.version` is {}, but its file has {version}", release.version).into());
        }
    }
    let has_data = !matches!(step, Step::Install | Step::Replace) && server.found.key.is_some();
    staging::check_config(&ssh, release.is_some(), has_data, &text).await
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

/// A node that has left cannot return, so the mesh port must be open both ways between its new server and `other`.
async fn check_mesh(ssh: &Ssh<'_>, wanted: &Config, other: &Server<'_>) -> anyhow::Result<()> {
    let of_other: Config = config_of(other, Step::Keep, true)?.parse()?;
    for (from, to) in [(ssh, &of_other), (&Ssh::to(&other.route).await?, wanted)] {
        let address = [key::ADVERTISE_IPV4, key::ADVERTISE_IPV6].into_iter().find_map(|key| to.address(key));
        let (Some(address), Some(listen), None) = (address, to.get(key::MESH_LISTEN), to.get(key::ADVERTISE_MESH)) else {
            continue;
        };
        let port = listen.port().to_string();
        let is_open = from.script(DIAL, &[&address.to_string(), &port]).await?.is_empty();
        ensure!(
            is_open,
            "its new server and that of {} do not reach each other at {address}: open {port}/tcp between them",
            other.name()
        );
    }
    Ok(())
}

/// As in `init`, an address that works is not exchanged for one that does not.
async fn check_addresses(running: &Config, wanted: &Config) -> anyhow::Result<()> {
    let Some(listen) = running.get(key::DERP_LISTEN) else { return Ok(()) };
    let answers = async |address| {
        matches!(timeout(DIAL_TIMEOUT, TcpStream::connect(SocketAddr::new(address, listen.port()))).await, Ok(Ok(_)))
    };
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

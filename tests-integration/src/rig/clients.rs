//! The clients that a site can have, and the pairs that exchange traffic.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::Context as _;
use serde_json::Value;

use super::headscale::{self, Headscale};
use super::machine::ROOTS;
use super::network::{CITIES, City, FRA, Filter, NYC, Network, SIN, ipv6_of};
use crate::cluster::{DEADLINE, wait_for};
use crate::netns::Host;
use crate::programs::output_of;
use crate::tailscaled::Tailscaled;

pub const ARCHIVE: Client = Client { number: 1, name: "archive", city: NYC };
pub const BACKUP: Client = Client { number: 2, name: "backup", city: NYC };
pub const LAPTOP: Client = Client { number: 3, name: "laptop", city: NYC };
pub const NAS: Client = Client { number: 4, name: "nas", city: NYC };
/// A client whose network drops UDP.
pub const KIOSK: Client = Client { number: 5, name: "kiosk", city: NYC };
pub const DESK: Client = Client { number: 6, name: "desk", city: FRA };
pub const PRINTER: Client = Client { number: 7, name: "printer", city: FRA };
/// A subnet router. Its peers talk to an address in its subnet.
pub const ROUTER: Client = Client { number: 8, name: "router", city: SIN };
pub(super) const CLIENTS: [Client; 8] = [ARCHIVE, BACKUP, LAPTOP, NAS, KIOSK, DESK, PRINTER, ROUTER];

const SUBNET: &str = "192.168.77.0/24";
const IN_SUBNET: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 1);

pub const BUSY: Pair = Pair::busy("busy", LAPTOP, NAS);
pub const IDLE: Pair = Pair::idle("idle", DESK, ARCHIVE);
pub const WITHOUT_UDP: Pair = Pair::busy("without UDP", KIOSK, NAS);
pub const UNINVOLVED: Pair = Pair::busy("uninvolved", DESK, PRINTER);
pub const TO_SUBNET: Pair = Pair::busy("subnet", LAPTOP, ROUTER);
/// Two idle pairs take turns, so that every event meets a receiver that has had no traffic for a minute.
pub const ALL_PAIRS: &[Pair] = &[BUSY, IDLE, Pair::idle("idle", DESK, BACKUP), WITHOUT_UDP, UNINVOLVED, TO_SUBNET];

/// A machine of the tailnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    number: u8,
    name: &'static str,
    pub(super) city: City,
}

impl Client {
    /// The client's address outside the tailnet.
    pub(super) const fn address(self) -> Ipv4Addr {
        self.city.client(self.number)
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name)
    }
}

/// A sender that pings a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub name: &'static str,
    pub(super) sender: Client,
    pub(super) receiver: Client,
    pub(super) is_idle: bool,
}

impl Pair {
    /// A pair that pings continuously.
    #[must_use]
    pub const fn busy(name: &'static str, sender: Client, receiver: Client) -> Self {
        Self { name, sender, receiver, is_idle: false }
    }

    /// A pair that is silent until [`Site::start_pings`](super::Site::start_pings).
    #[must_use]
    pub const fn idle(name: &'static str, sender: Client, receiver: Client) -> Self {
        Self { name, sender, receiver, is_idle: true }
    }
}

pub(super) fn clients_of(pairs: &[Pair]) -> BTreeSet<Client> {
    pairs.iter().flat_map(|pair| [pair.sender, pair.receiver]).collect()
}

/// An established TCP connection of a client to a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// Where the server is, whichever region the client has dialled.
    pub server: City,
    pub is_ipv6: bool,
    local_port: u16,
}

/// The connections of the client on `host`.
pub(super) fn connections(host: &Host) -> anyhow::Result<BTreeSet<Connection>> {
    let listed = output_of(host.command("ss").args(["-Htn", "state", "established", "dport", "=", ":443"]))?;
    let connection = |line: &str| {
        let mut ends = line.split_whitespace().filter_map(|word| word.parse::<SocketAddr>().ok());
        let (local, remote) = (ends.next()?, ends.next()?);
        Some(Connection {
            server: CITIES.into_iter().find(|city| remote.ip() == city.server() || remote.ip() == ipv6_of(city.server()))?,
            is_ipv6: remote.is_ipv6(),
            local_port: local.port(),
        })
    };
    Ok(listed.lines().filter_map(connection).collect())
}

/// The `tailscaled` of a client.
#[derive(Debug)]
pub(super) struct Daemon {
    tailscaled: Tailscaled,
    /// Where its peers send their pings.
    pub(super) echo_address: Ipv4Addr,
}

impl Daemon {
    /// Adds the client's host to the network, and logs in. The log is `NAME.log` in `dir`.
    pub(super) async fn start(client: Client, network: &mut Network, control: &Headscale, dir: &Path) -> anyhow::Result<Self> {
        network.attach(client.city, client.address())?;
        if client == KIOSK {
            network.block(&Filter::udp(client.city, client.address()))?;
        }
        let host = network.host(client.address());
        let routes = if client == ROUTER { format!("--advertise-routes={SUBNET}") } else { "--accept-routes".to_owned() };
        let up = ["--login-server", &headscale::url(), "--auth-key", &control.auth_key, "--hostname", client.name, &routes];
        let tailscaled = Tailscaled::start(host, "tailscale0", Some(&control.machine.path(ROOTS)), &up).await?;
        std::fs::hard_link(tailscaled.log_file(), dir.join(format!("{client}.log"))).context("failed to link a client's log")?;
        if client != ROUTER {
            let echo_address = tailscaled.until(&["ip", "-4"], "100.").await?.trim().parse()?;
            return Ok(Self { tailscaled, echo_address });
        }
        host.ip(&format!("addr add {IN_SUBNET}/32 dev lo"))?;
        // The link may be restarting Headscale.
        wait_for("Headscale to approve the route", DEADLINE, async || Ok(control.approve_route(client.name, SUBNET).ok()))
            .await?;
        Ok(Self { tailscaled, echo_address: IN_SUBNET })
    }

    /// The code of its home region, which is empty if it has none.
    pub(super) fn home(&self) -> anyhow::Result<String> {
        Ok(self.ask(&["status", "--json", "--peers=false"])?["Self"]["Relay"].as_str().unwrap_or_default().to_owned())
    }

    /// For each of the `regions`, the servers that it would dial, in that order.
    pub(super) fn servers_in_map(&self, regions: &[City]) -> anyhow::Result<Vec<Vec<City>>> {
        let map = self.ask(&["debug", "derp-map"])?;
        let servers = |region: &City| {
            let entries = map["Regions"][region.region_id().to_string()]["Nodes"].as_array().into_iter().flatten();
            let relays = entries.filter(|entry| entry["STUNOnly"] != true);
            relays.filter_map(|entry| CITIES.into_iter().find(|city| entry["HostName"] == city.server().to_string())).collect()
        };
        Ok(regions.iter().map(servers).collect())
    }

    /// Runs `tailscale debug ACTION`.
    pub(super) fn debug(&self, action: &str) -> anyhow::Result<()> {
        output_of(&mut self.tailscaled.command(&["debug", action])).map(drop)
    }

    fn ask(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&output_of(&mut self.tailscaled.command(arguments))?)?)
    }
}

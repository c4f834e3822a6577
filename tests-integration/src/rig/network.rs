//! Three cities with no route out. Each has a router, to which its hosts are attached without delay.
//!
//! ```text
//!   fra ---- 90 ms ---- nyc
//!      \               /
//!     160 ms      230 ms
//!         \       /
//!            sin
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

use crate::netns::{Host, UPLINK};
use crate::talking::Talking;
use crate::wire::Wire;

/// Frankfurt, which also has Headscale, on a host of its own.
pub const FRA: City = City { number: 1, code: "fra" };
/// New York.
pub const NYC: City = City { number: 2, code: "nyc" };
/// Singapore.
pub const SIN: City = City { number: 3, code: "sin" };
pub(super) const CITIES: [City; 3] = [FRA, NYC, SIN];
/// In milliseconds.
const ROUND_TRIPS: [(City, City, u32); 3] = [(FRA, NYC, 90), (FRA, SIN, 160), (NYC, SIN, 230)];

pub(super) const HEADSCALE: Ipv4Addr = FRA.address(3);

/// A city, and the region of its relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct City {
    number: u8,
    code: &'static str,
}

impl City {
    const fn address(self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 90, self.number, host)
    }

    const fn router(self) -> Ipv4Addr {
        self.address(1)
    }

    pub(super) const fn server(self) -> Ipv4Addr {
        self.address(2)
    }

    /// Clients have the upper half of the city's addresses.
    pub(super) const fn client(self, number: u8) -> Ipv4Addr {
        self.address(128 + number)
    }

    pub(super) fn region_id(self) -> u32 {
        900 + u32::from(self.number)
    }

    pub(super) fn round_trip_ms(self, other: Self) -> u32 {
        let line = ROUND_TRIPS.iter().find(|&&(a, b, _)| (a, b) == (self, other) || (b, a) == (self, other));
        line.map_or(0, |&(.., milliseconds)| milliseconds)
    }
}

impl fmt::Display for City {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.code)
    }
}

/// Packets that a city's router drops, without an ICMP error.
#[derive(Debug)]
pub(super) struct Filter {
    city: City,
    /// Each kind of filter has its own, or `ip rule del` could delete a narrower rule of another kind.
    priority: u8,
    /// In the syntax of `ip rule`.
    selectors: Vec<String>,
}

impl Filter {
    /// All packets from and to a host of the city.
    pub(super) fn host(city: City, host: Ipv4Addr) -> Self {
        Self { city, priority: 1, selectors: vec![format!("from {host}"), format!("to {host}")] }
    }

    /// All packets between a host of the city and `other`.
    pub(super) fn between(city: City, host: Ipv4Addr, other: Ipv4Addr) -> Self {
        Self { city, priority: 2, selectors: vec![format!("from {host} to {other}"), format!("from {other} to {host}")] }
    }

    /// The UDP packets of a host of the city.
    pub(super) fn udp(city: City, host: Ipv4Addr) -> Self {
        Self { city, priority: 3, selectors: vec![format!("from {host} ipproto udp")] }
    }

    /// The mesh connections of the city's server, whichever side has opened them.
    pub(super) fn mesh(city: City) -> Self {
        Self {
            city,
            priority: 4,
            selectors: ["sport", "dport"].map(|port| format!("to {} ipproto tcp {port} 7443", city.server())).into(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Network {
    hosts: BTreeMap<Ipv4Addr, Host>,
    wires: Vec<Talking>,
}

impl Network {
    /// With Headscale's host and a server in each city. Clients will have no direct path to each other.
    pub(super) fn new() -> anyhow::Result<Self> {
        let mut network = Self { hosts: BTreeMap::new(), wires: Vec::new() };
        for city in CITIES {
            let router = Host::new()?;
            router.run(async || Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?))?;
            network.hosts.insert(city.router(), router);
            network.attach(city, city.server())?;
            let selectors = CITIES.map(|other| format!("from {}/25 to {}/25", city.client(0), other.client(0))).into();
            network.block(&Filter { city, priority: 5, selectors })?;
        }
        for (a, b, round_trip_ms) in ROUND_TRIPS {
            let wire = Wire { round_trip_ms, ..Wire::default() };
            let wire = wire.connect((network.host(a.router()), b.code), (network.host(b.router()), a.code))?;
            network.wires.push(wire);
            for (here, there) in [(a, b), (b, a)] {
                let router = network.host(here.router());
                bring_up(router, there.code, here.router(), there.router())?;
                router.ip(&format!("route add {}/24 via {}", there.address(0), there.router()))?;
            }
        }
        network.attach(FRA, HEADSCALE)?;
        Ok(network)
    }

    /// Adds a host to the city.
    pub(super) fn attach(&mut self, city: City, address: Ipv4Addr) -> anyhow::Result<()> {
        let host = Host::new()?;
        let router = self.host(city.router());
        let device = format!("host{}", address.octets()[3]);
        router.ip(&format!("link add {device} type veth peer name {UPLINK} netns {}", host.namespace()))?;
        bring_up(router, &device, city.router(), address)?;
        bring_up(&host, UPLINK, address, city.router())?;
        host.ip(&format!("route add 10.90.0.0/16 via {}", city.router()))?;
        self.hosts.insert(address, host);
        Ok(())
    }

    pub(super) fn host(&self, address: Ipv4Addr) -> &Host {
        &self.hosts[&address]
    }

    pub(super) fn block(&self, filter: &Filter) -> anyhow::Result<()> {
        self.change_rules("add", filter)
    }

    pub(super) fn unblock(&self, filter: &Filter) -> anyhow::Result<()> {
        self.change_rules("del", filter)
    }

    fn change_rules(&self, action: &str, Filter { city, priority, selectors }: &Filter) -> anyhow::Result<()> {
        let router = self.host(city.router());
        selectors.iter().try_for_each(|selector| router.ip(&format!("rule {action} priority {priority} {selector} blackhole")))
    }
}

/// Sets up one end of a point-to-point link.
fn bring_up(host: &Host, device: &str, address: Ipv4Addr, peer: Ipv4Addr) -> anyhow::Result<()> {
    host.ip(&format!("addr add {address} peer {peer} dev {device}"))?;
    host.ip(&format!("link set {device} up"))
}

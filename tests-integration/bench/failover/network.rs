//! Three cities in a row, with no route out. Each line is a round trip of 50 ms, and each city's server is at its router.
//!
//! ```text
//!            Headscale
//!                |
//!   fra ------- nyc ------- sin
//!    |           |           |
//! client      client      client
//! ```

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use causeway_tests_integration::netns::{Host, UPLINK};
use causeway_tests_integration::talking::Talking;
use causeway_tests_integration::wire::Wire;

const LINK: Wire = Wire { round_trip_ms: 50, loss_ppm: 0, mbit: [0; 2] };

pub(super) const FRA: City = City { number: 1, code: "fra" };
pub(super) const NYC: City = City { number: 2, code: "nyc" };
pub(super) const SIN: City = City { number: 3, code: "sin" };
pub(super) const CITIES: [City; 3] = [FRA, NYC, SIN];
pub(super) const HEADSCALE: Ipv4Addr = NYC.address(4);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct City {
    number: u8,
    pub(super) code: &'static str,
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

    pub(super) const fn client(self) -> Ipv4Addr {
        self.address(3)
    }

    pub(super) fn region_id(self) -> u32 {
        900 + u32::from(self.number)
    }
}

pub(super) struct Network {
    hosts: BTreeMap<Ipv4Addr, Host>,
    wires: Vec<Talking>,
}

impl Network {
    /// With a client in each of two cities. They have no direct path to each other.
    pub(super) fn new(clients: [City; 2]) -> anyhow::Result<Self> {
        let mut network = Self { hosts: BTreeMap::new(), wires: Vec::new() };
        for city in CITIES {
            let router = Host::new()?;
            router.run(async || Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?))?;
            network.hosts.insert(city.router(), router);
            network.attach(city, city.server(), None)?;
        }
        for city in [FRA, SIN] {
            let middle = &network.hosts[&NYC.router()];
            let end = &network.hosts[&city.router()];
            network.wires.push(LINK.connect((middle, city.code), (end, UPLINK))?);
            configure((middle, city.code), NYC.router(), end, city.router())?;
            middle.ip(&format!("route add {}/24 via {}", city.address(0), city.router()))?;
        }
        network.attach(NYC, HEADSCALE, Some(LINK))?;
        for (city, other) in [(clients[0], clients[1]), (clients[1], clients[0])] {
            network.attach(city, city.client(), Some(LINK))?;
            network.drop_rule(city, "add", &format!("to {} from {}", other.client(), city.client()))?;
        }
        Ok(network)
    }

    fn attach(&mut self, city: City, address: Ipv4Addr, wire: Option<Wire>) -> anyhow::Result<()> {
        let host = Host::new()?;
        let router = &self.hosts[&city.router()];
        let device = format!("host{}", address.octets()[3]);
        match wire {
            Some(wire) => self.wires.push(wire.connect((router, &device), (&host, UPLINK))?),
            None => router.ip(&format!("link add {device} type veth peer name {UPLINK} netns {}", host.namespace()))?,
        }
        configure((router, &device), city.router(), &host, address)?;
        self.hosts.insert(address, host);
        Ok(())
    }

    pub(super) fn host(&self, address: Ipv4Addr) -> &Host {
        &self.hosts[&address]
    }

    /// Drops the packets from the city's client to the servers of other cities.
    pub(super) fn confine_client(&self, city: City) -> anyhow::Result<()> {
        let mut others = CITIES.iter().filter(|other| **other != city);
        others.try_for_each(|other| self.drop_rule(city, "add", &format!("from {} to {}", city.client(), other.server())))
    }

    /// Drops all packets from and to the city's server.
    pub(super) fn disconnect_server(&self, city: City) -> anyhow::Result<()> {
        ["from", "to"].iter().try_for_each(|direction| self.drop_rule(city, "add", &format!("{direction} {}", city.server())))
    }

    pub(super) fn reconnect_server(&self, city: City) -> anyhow::Result<()> {
        ["from", "to"].iter().try_for_each(|direction| self.drop_rule(city, "del", &format!("{direction} {}", city.server())))
    }

    /// Adds or deletes a rule by which the city's router drops packets without an ICMP error.
    fn drop_rule(&self, city: City, action: &str, selector: &str) -> anyhow::Result<()> {
        self.host(city.router()).ip(&format!("rule {action} {selector} blackhole"))
    }
}

/// Sets up both ends of a host's uplink.
fn configure((router, device): (&Host, &str), gateway: Ipv4Addr, host: &Host, address: Ipv4Addr) -> anyhow::Result<()> {
    router.ip(&format!("addr add {gateway} peer {address} dev {device}"))?;
    router.ip(&format!("link set {device} up"))?;
    host.ip(&format!("addr add {address} peer {gateway} dev {UPLINK}"))?;
    host.ip(&format!("link set {UPLINK} up"))?;
    host.ip(&format!("route add 10.90.0.0/16 via {gateway}"))
}

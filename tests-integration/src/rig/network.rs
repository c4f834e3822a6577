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
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::netns::{Host, UPLINK};
use crate::programs::output_of;
use crate::talking::Talking;
use crate::wire::Wire;

/// Frankfurt, which also has Headscale, on a host of its own.
pub const FRA: City = City { number: 1, code: "fra" };
/// New York.
pub const NYC: City = City { number: 2, code: "nyc" };
/// Singapore.
pub const SIN: City = City { number: 3, code: "sin" };
pub(super) const CITIES: [City; 3] = [FRA, NYC, SIN];
/// The RTTs between the cities, in milliseconds.
const ROUND_TRIPS: [(City, City, u32); 3] = [(FRA, NYC, 90), (FRA, SIN, 160), (NYC, SIN, 230)];

pub(super) const HEADSCALE: Ipv4Addr = FRA.address(3);

/// An MTU hole drops longer packets.
const HOLE_MTU: u32 = 1400;

/// The IPv6 address that a host has in a dual-stack site.
pub(super) const fn ipv6_of(host: Ipv4Addr) -> Ipv6Addr {
    let [.., city, number] = host.octets();
    Ipv6Addr::new(0x2001, 0xdb8, 0x90, city as u16, 0, 0, 0, number as u16)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    const fn of(self, host: Ipv4Addr) -> IpAddr {
        match self {
            Self::Ipv4 => IpAddr::V4(host),
            Self::Ipv6 => IpAddr::V6(ipv6_of(host)),
        }
    }

    /// The network of `host` that has `bits` for its hosts.
    fn network(self, host: Ipv4Addr, bits: u8) -> String {
        format!("{}/{}", self.of(host), if self == Self::Ipv4 { 32 } else { 128 } - bits)
    }

    /// The option that selects this family in `ip`.
    const fn flag(self) -> &'static str {
        match self {
            Self::Ipv4 => "-4",
            Self::Ipv6 => "-6",
        }
    }
}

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

    fn other_servers(self) -> impl Iterator<Item = Ipv4Addr> {
        CITIES.into_iter().filter(move |other| *other != self).map(Self::server)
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
    /// The rule's priority. Each kind of filter has its own, or `ip rule del` could delete a narrower rule of another
    /// kind.
    priority: u8,
    /// In the syntax of `ip rule`.
    selectors: Vec<(Family, String)>,
}

impl Filter {
    fn new(city: City, priority: u8, selectors: impl Fn(Family) -> Vec<String>) -> Self {
        let of_family = |family| selectors(family).into_iter().map(move |selector| (family, selector));
        Self { city, priority, selectors: [Family::Ipv4, Family::Ipv6].into_iter().flat_map(of_family).collect() }
    }

    /// All packets from and to a host of the city.
    pub(super) fn host(city: City, host: Ipv4Addr) -> Self {
        Self::new(city, 1, |family| vec![format!("from {}", family.of(host)), format!("to {}", family.of(host))])
    }

    /// All packets between a host of the city and `other`.
    pub(super) fn between(city: City, host: Ipv4Addr, other: Ipv4Addr) -> Self {
        Self::new(city, 2, |family| both_ways(family.of(host), family.of(other)))
    }

    /// The UDP packets of a host of the city.
    pub(super) fn udp(city: City, host: Ipv4Addr) -> Self {
        Self::new(city, 3, |family| vec![format!("from {} ipproto udp", family.of(host))])
    }

    /// The mesh connections of the city's server, whichever side has opened them.
    pub(super) fn mesh(city: City) -> Self {
        let selector = |family: Family, port| format!("to {} ipproto tcp {port} 7443", family.of(city.server()));
        Self::new(city, 4, |family| vec![selector(family, "sport"), selector(family, "dport")])
    }

    /// All packets to the DERP port of the city's server.
    pub(super) fn derp_port(city: City) -> Self {
        Self::new(city, 6, |family| vec![format!("to {} ipproto tcp dport 443", family.of(city.server()))])
    }

    /// The IPv6 packets between the city's server and the other servers.
    pub(super) fn ipv6(city: City) -> Self {
        let selectors = city.other_servers().flat_map(|other| both_ways(Family::Ipv6.of(city.server()), Family::Ipv6.of(other)));
        Self { city, priority: 7, selectors: selectors.map(|selector| (Family::Ipv6, selector)).collect() }
    }
}

fn both_ways(one: IpAddr, other: IpAddr) -> Vec<String> {
    vec![format!("from {one} to {other}"), format!("from {other} to {one}")]
}

#[derive(Debug)]
pub(super) struct Network {
    families: &'static [Family],
    hosts: BTreeMap<Ipv4Addr, Host>,
    wires: Vec<Talking>,
}

impl Network {
    /// Creates a network with a server in each city. Clients will have no direct path to each other.
    pub(super) fn new(is_dual_stack: bool) -> anyhow::Result<Self> {
        let families: &[Family] = if is_dual_stack { &[Family::Ipv4, Family::Ipv6] } else { &[Family::Ipv4] };
        let mut network = Self { families, hosts: BTreeMap::new(), wires: Vec::new() };
        for city in CITIES {
            let router = Host::new()?;
            router.run(async || {
                std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
                if is_dual_stack {
                    std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1")?;
                }
                Ok(())
            })?;
            network.hosts.insert(city.router(), router);
            network.attach(city, city.server())?;
            let clients = |family: Family, city: City| family.network(city.client(0), 7);
            let direct_paths =
                |family| CITIES.map(|other| format!("from {} to {}", clients(family, city), clients(family, other))).into();
            network.block(&Filter::new(city, 5, direct_paths))?;
        }
        for (a, b, round_trip_ms) in ROUND_TRIPS {
            let wire = Wire { round_trip_ms, ..Wire::default() };
            let wire = wire.connect((network.host(a.router()), b.code), (network.host(b.router()), a.code))?;
            network.wires.push(wire);
            for (here, there) in [(a, b), (b, a)] {
                let router = network.host(here.router());
                network.bring_up(router, there.code, here.router(), there.router())?;
                for family in families {
                    router.ip(&format!("route add {} via {}", family.network(there.address(0), 8), family.of(there.router())))?;
                }
            }
        }
        Ok(network)
    }

    /// Adds a host to the city.
    pub(super) fn attach(&mut self, city: City, address: Ipv4Addr) -> anyhow::Result<()> {
        let host = Host::new()?;
        let router = self.host(city.router());
        let device = format!("host{}", address.octets()[3]);
        router.ip(&format!("link add {device} type veth peer name {UPLINK} netns {}", host.namespace()))?;
        self.bring_up(router, &device, city.router(), address)?;
        self.bring_up(&host, UPLINK, address, city.router())?;
        host.ip(&format!("route add 10.90.0.0/16 via {}", city.router()))?;
        if self.families.contains(&Family::Ipv6) {
            // `init` takes a default route as the sign of working IPv6. The router has none.
            host.ip(&format!("route add default via {}", ipv6_of(city.router())))?;
        }
        self.hosts.insert(address, host);
        Ok(())
    }

    /// Gives the city's server a second IPv4 address.
    pub(super) fn add_to_server(&self, city: City, address: Ipv4Addr) -> anyhow::Result<()> {
        self.host(city.server()).ip(&format!("addr add {address}/32 dev lo"))?;
        self.host(city.router()).ip(&format!("route add {address} via {}", city.server()))
    }

    /// Sets up one end of a point-to-point link.
    fn bring_up(&self, host: &Host, device: &str, address: Ipv4Addr, peer: Ipv4Addr) -> anyhow::Result<()> {
        host.ip(&format!("addr add {address} peer {peer} dev {device}"))?;
        host.ip(&format!("link set {device} up"))?;
        if self.families.contains(&Family::Ipv6) {
            host.ip(&format!("addr add {}/128 dev {device} nodad", ipv6_of(address)))?;
            host.ip(&format!("route add {}/128 dev {device}", ipv6_of(peer)))?;
        }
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
        for (family, selector) in selectors.iter().filter(|(family, _)| self.families.contains(family)) {
            router.ip(&format!("{} rule {action} priority {priority} {selector} blackhole", family.flag()))?;
        }
        Ok(())
    }

    /// Drops the long packets between the city's server and the other servers. `ip rule` cannot match a length.
    pub(super) fn open_mtu_hole(&self, city: City) -> anyhow::Result<()> {
        let mut rules = String::new();
        for (family, protocol) in [(Family::Ipv4, "ip"), (Family::Ipv6, "ip6")] {
            let servers = CITIES.map(|city| family.of(city.server()).to_string()).join(", ");
            rules +=
                &format!("{protocol} saddr {{ {servers} }} {protocol} daddr {{ {servers} }} meta length > {HOLE_MTU} drop; ");
        }
        self.nft(city, &format!("table inet hole {{ chain forward {{ type filter hook forward priority 0; {rules} }}; }}"))
    }

    pub(super) fn close_mtu_hole(&self, city: City) -> anyhow::Result<()> {
        self.nft(city, "delete table inet hole")
    }

    fn nft(&self, city: City, commands: &str) -> anyhow::Result<()> {
        output_of(self.host(city.router()).command("nft").arg(commands)).map(drop)
    }
}

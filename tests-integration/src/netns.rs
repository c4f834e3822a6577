//! A private network for a test: a hub with many addresses, and clients that are each connected to it by a veth pair. Every host
//! is a Linux network namespace.
//!
//! A namespace lasts as long as its holder, a process that exits when its standard input closes. Nothing is left behind, however
//! the test ends, because the kernel removes the veth pairs with the namespaces.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_test_support::skip;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::programs::is_installed;

/// The time limit for [`Host::run`].
const RUN_MAX: Duration = Duration::from_secs(180);

/// The client's end of its veth pair.
pub const UPLINK: &str = "uplink";

/// Whether this process may create networks, and has the programs to route and filter them. Prints a notice if not.
#[must_use]
pub fn is_available() -> bool {
    let made = Network::new(1).and_then(|mut network| network.client());
    if let Err(error) = &made {
        skip(format!("no network namespaces (they need root, iproute2 and util-linux): {error:#}"));
    }
    made.is_ok() && is_installed("nft") && is_installed("sysctl")
}

/// One hub and its clients.
#[derive(Debug)]
pub struct Network {
    hub: Host,
    clients: u8,
    /// Whether each new [`Self::neighbour`] also gets the address [`ipv6_of`].
    pub(crate) has_ipv6: bool,
}

impl Network {
    /// A hub with the first `addresses` values of [`address`].
    ///
    /// # Errors
    /// A privilege or a program is missing.
    pub fn new(addresses: u8) -> anyhow::Result<Self> {
        let hub = Host::new()?;
        for number in 1..=addresses {
            hub.ip(&format!("addr add {}/32 dev lo", address(number)))?;
        }
        Ok(Self { hub, clients: 0, has_ipv6: false })
    }

    /// Where the fleet runs.
    #[must_use]
    pub const fn hub(&self) -> &Host {
        &self.hub
    }

    /// One more host, which reaches every address of the hub and no other client.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn client(&mut self) -> anyhow::Result<Host> {
        self.client_by(|hub, cable, client| {
            hub.ip(&format!("link add {cable} type veth peer name {UPLINK} netns {}", client.holder.id()))
        })
    }

    /// As [`Self::client`], over a link that the caller creates. `lay` receives the hub, the name of the hub's interface, and the
    /// client, whose interface must be called [`UPLINK`].
    ///
    /// # Errors
    /// As [`Self::new`], or `lay` fails.
    pub fn client_by(&mut self, lay: impl FnOnce(&Host, &str, &Host) -> anyhow::Result<()>) -> anyhow::Result<Host> {
        let client = Host::new()?;
        self.clients = self.clients.checked_add(1).context("too many clients")?;
        let number = self.clients;
        let cable = format!("client{number}");
        lay(&self.hub, &cable, &client)?;
        self.hub.ip(&format!("addr add 10.90.{number}.1/24 dev {cable}"))?;
        self.hub.ip(&format!("link set {cable} up"))?;
        client.ip(&format!("addr add 10.90.{number}.2/24 dev {UPLINK}"))?;
        client.ip(&format!("link set {UPLINK} up"))?;
        client.ip(&format!("route add 10.90.0.0/24 dev {UPLINK}"))?;
        Ok(client)
    }

    /// One more host, with its address: it reaches the hub and, through it, every other host made by this function.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn neighbour(&mut self) -> anyhow::Result<(Host, Ipv4Addr)> {
        let host = self.client()?;
        let here = self.clients;
        host.ip(&format!("route add 10.90.0.0/16 via 10.90.{here}.1 dev {UPLINK}"))?;
        self.hub.execute("sysctl", ["-qw", "net.ipv4.ip_forward=1"])?;
        let address = Ipv4Addr::new(10, 90, here, 2);
        if self.has_ipv6 {
            let router = ipv6_of(Ipv4Addr::new(10, 90, here, 1));
            self.hub.execute("sysctl", ["-qw", "net.ipv6.conf.all.forwarding=1"])?;
            self.hub.ip(&format!("addr add {router}/64 dev client{here} nodad"))?;
            host.ip(&format!("addr add {}/64 dev {UPLINK} nodad", ipv6_of(address)))?;
            host.ip(&format!("route add fd90::/16 via {router}"))?;
        }
        Ok((host, address))
    }
}

/// An address of the hub, counted from 1.
#[must_use]
pub const fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 90, 0, number)
}

/// The IPv6 address of the neighbour at `address`.
pub(crate) const fn ipv6_of(address: Ipv4Addr) -> Ipv6Addr {
    let [_, _, network, host] = address.octets();
    Ipv6Addr::new(0xfd90, network as u16, 0, 0, 0, 0, 0, host as u16)
}

/// A host of a network.
#[derive(Debug)]
pub struct Host {
    holder: Child,
}

impl Host {
    /// A host with only its loopback device.
    ///
    /// # Errors
    /// As [`Network::new`].
    pub fn new() -> anyhow::Result<Self> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; exec cat"]);
        let holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut host = Self { holder: holder.context("run unshare")? };
        // The holder writes a byte once it is in its own namespace.
        let mut said = [0];
        if host.holder.stdout.as_mut().context("piped")?.read_exact(&mut said).is_err() {
            let mut why = String::new();
            host.holder.stderr.as_mut().context("piped")?.read_to_string(&mut why)?;
            anyhow::bail!("{}", why.trim());
        }
        host.ip("link set lo up")?;
        Ok(host)
    }

    /// `program`, to be run on this host.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace())).arg("--").arg(program);
        command
    }

    /// Runs `test` on this host, so that its sockets and child processes are in the host's namespace.
    ///
    /// # Errors
    /// `test` fails or times out.
    pub fn run(&self, test: impl AsyncFnOnce() -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
        self.run_within(RUN_MAX, test)
    }

    /// As [`Self::run`], with the time limit `limit`.
    ///
    /// # Errors
    /// See [`Self::run`].
    pub fn run_within(&self, limit: Duration, test: impl AsyncFnOnce() -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
        let here = || {
            let namespace = File::open(self.namespace())?;
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            // Threads and processes start in the namespace of the thread that starts them.
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
            let limited = async { tokio::time::timeout(limit, test()).await };
            runtime.block_on(limited).with_context(|| format!("the test took longer than {limit:?}"))?
        };
        // Use a separate thread, because a thread stays in a namespace once it has entered it.
        let ended = std::thread::scope(|scope| scope.spawn(here).join());
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Makes this client the router of a new host, which can reach only TCP `port` of the hub, through NAT.
    ///
    /// # Errors
    /// As [`Network::new`]; it also needs nftables.
    pub fn behind_nat(&self, port: u16) -> anyhow::Result<Self> {
        let host = Self::new()?;
        self.ip(&format!("link add lan type veth peer name {UPLINK} netns {}", host.holder.id()))?;
        self.ip("addr add 192.168.1.1/24 dev lan")?;
        self.ip("link set lan up")?;
        host.ip(&format!("addr add 192.168.1.2/24 dev {UPLINK}"))?;
        host.ip(&format!("link set {UPLINK} up"))?;
        host.ip("route add default via 192.168.1.1")?;
        self.execute("sysctl", ["-qw", "net.ipv4.ip_forward=1"])?;
        let rules = format!(
            "table ip router {{
                chain leaving {{ type nat hook postrouting priority 100; oifname {UPLINK} masquerade; }}
                chain passing {{
                    type filter hook forward priority 0; policy drop;
                    ct state established accept; iifname lan tcp dport {port} accept;
                }}
            }}"
        );
        self.execute("nft", [rules.as_str()])?;
        Ok(host)
    }

    /// Moves this client from the address that [`Network::client`] gave it to another.
    ///
    /// # Errors
    /// `ip` failed, or it has moved before.
    pub fn change_address(&self) -> anyhow::Result<()> {
        let listed = self.execute("ip", ["-4", "-brief", "addr", "show", UPLINK])?;
        let network = listed.split_whitespace().find_map(|word| word.strip_suffix(".2/24")).context("its first address")?;
        self.ip(&format!("addr del {network}.2/24 dev {UPLINK}"))?;
        self.ip(&format!("addr add {network}.3/24 dev {UPLINK}"))?;
        self.ip(&format!("route replace 10.90.0.0/24 dev {UPLINK}"))
    }

    /// Blackholes `address`, so that it neither answers nor refuses. Packets to it go to a MAC address that no host has.
    ///
    /// # Errors
    /// `ip` failed.
    pub fn silence(&self, address: Ipv4Addr) -> anyhow::Result<()> {
        self.ip(&format!("neigh replace {address} lladdr 02:00:00:00:00:ff nud permanent dev {UPLINK}"))
    }

    /// Undoes [`Self::silence`] for `address`.
    ///
    /// # Errors
    /// `ip` failed.
    pub fn hear(&self, address: Ipv4Addr) -> anyhow::Result<()> {
        self.ip(&format!("neigh del {address} dev {UPLINK}"))
    }

    /// Runs `ip` with these arguments.
    ///
    /// # Errors
    /// It failed.
    pub fn ip(&self, arguments: &str) -> anyhow::Result<()> {
        self.execute("ip", arguments.split(' ')).map(drop)
    }

    /// Runs `program`, and returns what it prints.
    fn execute<'a>(&self, program: &str, arguments: impl IntoIterator<Item = &'a str>) -> anyhow::Result<String> {
        let mut command = self.command(program);
        let output = command.args(arguments).stdin(Stdio::null()).output().context("run nsenter")?;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The file of its namespace.
    #[must_use]
    pub fn namespace(&self) -> String {
        format!("/proc/{}/ns/net", self.holder.id())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // The process may have exited already.
        self.holder.kill().ok();
        self.holder.wait().ok();
    }
}

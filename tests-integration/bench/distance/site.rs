//! The hosts and what lies between them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::derper::{DERPER_NAME, Derper};
use causeway_tests_integration::netns::{Host, Network, address};
use causeway_tests_integration::programs::Programs;
use causeway_tests_integration::talking::Talking;
use causeway_tests_integration::wire::Wire;
use tempfile::TempDir;

use super::Case;
use crate::process::stolen_seconds;

/// Addresses of the two hosts inside the tunnel.
const INNER: [&str; 2] = ["10.91.0.1", "10.91.0.2"];

/// What stands between the hosts.
pub(super) enum Relay<'a> {
    /// Nobody: a TCP connection from the first host to where the relay would be. Nothing that the host sends by a relay is faster.
    Line,
    Node,
    /// Two nodes of two regions; each host is at its own.
    Link,
    /// One node of an earlier release.
    Released(Programs),
    Derper(&'a Path),
}

impl Relay<'_> {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Line => "line",
            Self::Node => "node",
            Self::Link => "link",
            Self::Released(_) => "released",
            Self::Derper(_) => "derper",
        }
    }
}

/// What one run gave.
pub(super) struct Figures {
    pub(super) mbit: f64,
    pub(super) idle_ms: f64,
    pub(super) loaded_ms: f64,
    /// Each hitch of the machine is one of the clients, and costs them packets.
    pub(super) stolen_s: f64,
}

/// The programs, built once.
pub(super) struct Site {
    carrier: PathBuf,
    bench: PathBuf,
    _dir: TempDir,
}

/// Where a host logs in, and the file of whom it trusts.
struct Door {
    server: SocketAddr,
    name: String,
    ca: PathBuf,
}

impl Site {
    pub(super) fn new() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let carrier = fixture("carrier").context("needs Go")?;
        Ok(Self { carrier, bench: std::env::current_exe()?, _dir: dir })
    }

    pub(super) fn measure(&self, case: &Case, relay: &Relay<'_>) -> anyhow::Result<Figures> {
        let mut network = Network::new(2).context("needs the right to make networks")?;
        let (mut hosts, mut wires) = (Vec::new(), Vec::new());
        for round_trip_ms in case.round_trip_ms {
            let wire = Wire { round_trip_ms, loss_ppm: case.loss_ppm, mbit: case.mbit };
            // Cubic is what most servers have; a relay may choose for itself.
            let (host, wire) = wire.lay(&mut network, "cubic", case.congestion[1])?;
            wires.push(wire);
            hosts.push(host);
        }
        let mut figures = None;
        network.hub().run(async || {
            figures = Some(match relay {
                Relay::Line => self.send(case, &hosts[0], case.congestion[1], network.hub(), &address(1).to_string())?,
                Relay::Derper(program) => {
                    let mut derper = Derper::at(program.to_path_buf(), address(1))?;
                    derper.start(None).await?;
                    let door = || Door { server: derper.addr(), name: DERPER_NAME.to_owned(), ca: derper.ca_file() };
                    self.transfer(case, &hosts, [door(), door()])?
                }
                Relay::Node | Relay::Link | Relay::Released(_) => {
                    let regions = if matches!(relay, Relay::Link) { 2 } else { 1 };
                    let mut arguments = vec![format!("--regions={regions}"), "--nodes-per-region=1".to_owned()];
                    arguments.extend((1..=regions).map(|number| format!("--bind={}", address(number))));
                    arguments.extend(["--set", "limits.key_rate_bits_per_second=0"].map(str::to_owned));
                    let programs = if let Relay::Released(programs) = relay { programs.clone() } else { Programs::get()? };
                    let cluster = Cluster::start_by(programs, None, &arguments).await?;
                    let (first, last) = (cluster.nodes().first(), cluster.nodes().last());
                    let doors = [first, last].map(|node| {
                        let node = node.context("a fleet has nodes")?;
                        let ca = cluster.ready().ca_file.clone();
                        anyhow::Ok(Door {
                            server: node.listeners.derp.parse()?,
                            name: format!("{}.causeway.test", node.name),
                            ca,
                        })
                    });
                    let [one, other] = doors;
                    self.transfer(case, &hosts, [one?, other?])?
                }
            });
            Ok(())
        })?;
        figures.context("measured")
    }

    /// Joins the hosts by a tunnel over the relay and sends through it. Blocks.
    fn transfer(&self, case: &Case, hosts: &[Host], doors: [Door; 2]) -> anyhow::Result<Figures> {
        let mut carriers = Vec::new();
        for (host, door) in hosts.iter().zip(&doors) {
            let mut command = host.command(&self.carrier);
            command.args(["-server", &door.server.to_string(), "-name", &door.name, "-ca"]).arg(&door.ca);
            carriers.push(Talking::start(command, "nodekey:")?);
        }
        let keys = [carriers[0].said().to_owned(), carriers[1].said().to_owned()];
        for (carrier, peer) in carriers.iter_mut().zip(keys.iter().rev()) {
            carrier.tell(peer)?;
        }
        for (number, (carrier, host)) in carriers.iter_mut().zip(hosts).enumerate() {
            carrier.line("up")?;
            host.ip("link set inner up")?;
            host.ip(&format!("addr add {} peer {} dev inner", INNER[number], INNER[1 - number]))?;
            carrier.tell("")?;
        }
        self.send(case, &hosts[0], case.congestion[0], &hosts[1], INNER[1])
    }

    /// Sends from one host to an address of the other. Blocks.
    fn send(&self, case: &Case, from: &Host, congestion: &str, to: &Host, address: &str) -> anyhow::Result<Figures> {
        let (flows, stolen_before) = (case.flows.to_string(), stolen_seconds()?);
        let mut receive = to.command(&self.bench);
        receive.args(["bulk", "receive", address, &flows]);
        let mut receiver = Talking::start(receive, "ready")?;
        let mut send = from.command(&self.bench);
        send.args(["bulk", "send", address, &flows, congestion]);
        let sender = Talking::start(send, "")?;
        let mbit: f64 = receiver.line("")?.parse().context("Mbit/s")?;
        let (idle, loaded) = sender.said().split_once(' ').context("two round trips")?;
        Ok(Figures { mbit, idle_ms: idle.parse()?, loaded_ms: loaded.parse()?, stolen_s: stolen_seconds()? - stolen_before })
    }
}

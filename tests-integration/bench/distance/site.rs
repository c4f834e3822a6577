//! The hosts and what lies between them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::derper::{DERPER_NAME, Derper};
use causeway_tests_integration::netns::{Host, Network, address};
use causeway_tests_integration::programs::Programs;
use causeway_tests_integration::tailscaled::Tailscaled;
use causeway_tests_integration::talking::Talking;
use causeway_tests_integration::wire::Wire;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::cases::{Case, Condition};
use super::queues::{self, Queue};
use crate::haproxy::Haproxy;
use crate::process::{machine_cores, machine_cpu_seconds, pin, stolen_seconds};

const STALL_PERIOD: Duration = Duration::from_millis(250);
const PROXY_PORT: u16 = 443;
const SENDER_DROPS: &str = "magicsock_send_derp_dropped";

/// What stands between the hosts.
pub(super) enum Relay<'a> {
    /// Nobody: a TCP connection from the first host to where the relay would be. Nothing that the host sends by a relay is faster.
    Line,
    Node,
    /// The same with `limits.sender_backlog_ms = 0`.
    Off,
    /// The same with `limits.pacing = false`.
    Unpaced,
    /// Two nodes of two regions; each host is at its own.
    Link,
    /// One node of an earlier release.
    Released(Programs),
    Derper(&'a Path),
    /// A Tailscale peer relay beside a node, which carries only the discovery.
    Peer,
}

impl Relay<'_> {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Line => "line",
            Self::Node => "node",
            Self::Off => "off",
            Self::Unpaced => "unpaced",
            Self::Link => "link",
            Self::Released(_) => "released",
            Self::Derper(_) => "derper",
            Self::Peer => "peer",
        }
    }
}

/// What one run gave.
#[derive(Default)]
pub(super) struct Figures {
    pub(super) mbit: f64,
    /// Of the flow outside the tunnel, or in the opposite direction.
    pub(super) other_mbit: Option<f64>,
    /// The longest time for which a flow delivered nothing.
    pub(super) stall_s: f64,
    pub(super) idle_ms: f64,
    pub(super) loaded_ms: f64,
    pub(super) loaded_p95_ms: f64,
    /// At the sender, and at the relay towards the receiver.
    pub(super) queues: [Queue; 2],
    /// The share of all cores that was in use.
    pub(super) cpu_share: f64,
    /// Time that the hypervisor withheld. Each such stall costs the clients packets.
    pub(super) stolen_s: f64,
    /// Packets that the sender's `tailscaled` dropped from its queue for the relay.
    pub(super) sender_drops: f64,
    /// The median of each of the [`REPLIES`](super::replies::REPLIES). Empty for a transfer.
    pub(super) replies_ms: Vec<f64>,
}

/// The programs, built once.
pub(super) struct Site {
    control: PathBuf,
    bench: PathBuf,
    haproxy: PathBuf,
}

impl Site {
    pub(super) fn new(haproxy: Option<&Path>) -> anyhow::Result<Self> {
        // Built here, where the module proxy is in reach.
        fixture("tailscaled").and(fixture("tailscale")).context("needs Go")?;
        Ok(Self {
            control: fixture("control").context("needs Go")?,
            bench: std::env::current_exe()?,
            haproxy: haproxy.unwrap_or_else(|| Path::new("haproxy")).to_owned(),
        })
    }

    pub(super) fn measure(&self, case: &Case, relay: &Relay<'_>) -> anyhow::Result<Figures> {
        // All other processes inherit the core.
        pin(std::process::id(), case.has(Condition::OwnCore).then_some(0))?;
        let mut network = Network::new(2).context("needs the right to make networks")?;
        let (mut hosts, mut wires) = (Vec::new(), Vec::new());
        for round_trip_ms in case.round_trip_ms {
            let wire = Wire { round_trip_ms, loss_ppm: case.loss_ppm, mbit: case.mbit, variation: case.variation };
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
                    self.transfer(case, relay, network.hub(), &hosts, [derper.addr(); 2]).await?
                }
                Relay::Node | Relay::Off | Relay::Unpaced | Relay::Link | Relay::Peer | Relay::Released(_) => {
                    let regions = if matches!(relay, Relay::Link) { 2 } else { 1 };
                    let mut arguments = vec![format!("--regions={regions}"), "--nodes-per-region=1".to_owned()];
                    arguments.extend((1..=regions).map(|number| format!("--bind={}", address(number))));
                    arguments.extend(["--set", "limits.key_rate_bits_per_second=0"].map(str::to_owned));
                    arguments.extend(matches!(relay, Relay::Off).then(|| "--set=limits.sender_backlog_ms=0".to_owned()));
                    arguments.extend(matches!(relay, Relay::Unpaced).then(|| "--set=limits.pacing=false".to_owned()));
                    arguments
                        .extend(case.has(Condition::SpentBudget).then(|| "--set=limits.egress_bytes_per_month=1".to_owned()));
                    arguments.extend(case.has(Condition::Proxy).then(|| format!("--set=advertise.derp_port={PROXY_PORT}")));
                    let programs = if let Relay::Released(programs) = relay { programs.clone() } else { Programs::get()? };
                    let cluster = Cluster::start_by(programs, None, &arguments).await?;
                    let (first, last) = (&cluster.nodes()[0], &cluster.nodes()[usize::from(regions) - 1]);
                    self.transfer(
                        case,
                        relay,
                        network.hub(),
                        &hosts,
                        [first.listeners.derp.parse()?, last.listeners.derp.parse()?],
                    )
                    .await?
                }
            });
            Ok(())
        })?;
        figures.context("measured")
    }

    /// Joins the hosts in a tailnet in which each has its own DERP server, and sends through it.
    async fn transfer(
        &self,
        case: &Case,
        relay: &Relay<'_>,
        hub: &Host,
        hosts: &[Host],
        mut servers: [SocketAddr; 2],
    ) -> anyhow::Result<Figures> {
        let mut proxies = Vec::new();
        if case.has(Condition::Proxy) {
            let listen = |server: SocketAddr| SocketAddr::new(server.ip(), PROXY_PORT);
            for server in BTreeSet::from(servers) {
                proxies.push(Haproxy::start(&self.haproxy, listen(server), server, "")?);
            }
            servers = servers.map(listen);
        }
        let (maps, control) = (tempfile::tempdir()?, format!("{}:9911", address(1)));
        let mut command = hub.command(&self.control);
        command.arg(&control).arg(maps.path());
        let _control = Talking::start(command, "ready")?;
        let join = async |name: &str, host: &Host, server: SocketAddr| {
            let node = json!({"Name": "1", "RegionID": 1, "HostName": DERPER_NAME, "IPv4": server.ip(), "IPv6": "none",
                "DERPPort": server.port(), "STUNPort": -1, "InsecureForTests": true});
            let map = json!({"Regions": {"1": {"RegionID": 1, "RegionCode": "one", "Nodes": [node]}}});
            std::fs::write(maps.path().join(format!("{name}.json")), map.to_string())?;
            Tailscaled::start(host, "tailscale0", None, &[&format!("--login-server=http://{control}"), "--hostname", name]).await
        };
        let (mut path, mut _peer_relay) = ("via DERP", None);
        if matches!(relay, Relay::Peer) {
            let client = join("relay", hub, servers[0]).await?;
            let endpoint = format!("--relay-server-static-endpoints={}:40000", servers[0].ip());
            client.until(&["set", "--relay-server-port=40000", &endpoint], "").await?;
            (path, _peer_relay) = ("via peer-relay", Some(client));
        }
        let (sender, receiver) = (join("sender", &hosts[0], servers[0]).await?, join("receiver", &hosts[1], servers[1]).await?);
        let (family, prefix) = if case.has(Condition::Ipv6) { ("-6", "fd7a:") } else { ("-4", "100.") };
        let (inner, senders) = (receiver.until(&["ip", family], prefix).await?, sender.until(&["ip", family], prefix).await?);
        sender.until(&["ping", "--c=1", "--until-direct=false", inner.trim()], path).await?;
        // Completes WireGuard's handshake, which takes seconds if both ends begin it at once.
        sender.until(&["ping", "--c=1", "--tsmp", inner.trim()], "pong").await?;
        if case.has(Condition::Replies) {
            return self.ask(&hosts[0], &hosts[1], inner.trim());
        }

        let pid = sender.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())).context("tailscaled has ended")?;
        pin(pid.as_raw_pid().cast_unsigned(), case.has(Condition::OwnCore).then_some(1))?;
        let figures = std::thread::scope(|scope| {
            let (_running, stopped) = mpsc::sync_channel(0);
            if case.has(Condition::Stalls) {
                scope.spawn(move || stall(pid, &stopped));
            }
            let watchers =
                [(&hosts[0], format!("dst {}", servers[0])), (hub, format!("src {}", servers[1]))].map(|(host, filter)| {
                    let (running, stopped) = mpsc::sync_channel(0);
                    (running, scope.spawn(move || queues::watch(host, &filter, &stopped)))
                });
            let send_other = || self.send(case, &hosts[0], "cubic", hub, &address(1).to_string());
            let send_back = || self.send(case, &hosts[1], case.congestion[0], &hosts[0], senders.trim());
            let other = case.has(Condition::OtherFlow).then(|| scope.spawn(send_other));
            let other = other.or_else(|| case.has(Condition::BothWays).then(|| scope.spawn(send_back)));
            let mut figures = self.send(case, &hosts[0], case.congestion[0], &hosts[1], inner.trim())?;
            if let Some(other) = other {
                figures.other_mbit = Some(other.join().ok().context("the other flow has panicked")??.mbit);
            }
            for (queue, (running, watcher)) in figures.queues.iter_mut().zip(watchers) {
                drop(running);
                *queue = watcher.join().ok().context("the sampler has panicked")??;
            }
            anyhow::Ok(figures)
        })?;
        let metrics = sender.until(&["debug", "metrics"], SENDER_DROPS).await?;
        let sender_drops =
            metrics.lines().find_map(|line| line.strip_prefix(SENDER_DROPS)).context(SENDER_DROPS)?.trim().parse()?;
        Ok(Figures { sender_drops, ..figures })
    }

    /// Times the replies from an address of one host to the other. Blocks.
    fn ask(&self, from: &Host, to: &Host, address: &str) -> anyhow::Result<Figures> {
        let (mut answer, mut ask) = (to.command(&self.bench), from.command(&self.bench));
        answer.args(["replies", "answer", address]);
        ask.args(["replies", "ask", address]);
        let _answering = Talking::start(answer, "ready")?;
        let replies_ms = Talking::start(ask, "")?.said().split(' ').map(str::parse).collect::<Result<_, _>>()?;
        Ok(Figures { replies_ms, ..Figures::default() })
    }

    /// Sends from one host to an address of the other. Blocks.
    fn send(&self, case: &Case, from: &Host, congestion: &str, to: &Host, address: &str) -> anyhow::Result<Figures> {
        let (flows, seconds, stolen_before) = (case.flows.to_string(), case.seconds.to_string(), stolen_seconds()?);
        let (began, cpu_before) = (Instant::now(), machine_cpu_seconds()?);
        let mut receive = to.command(&self.bench);
        receive.args(["bulk", "receive", address, &flows, &seconds]);
        let mut receiver = Talking::start(receive, "ready")?;
        let mut send = from.command(&self.bench);
        send.args(["bulk", "send", address, &flows, &seconds, congestion]);
        let sender = Talking::start(send, "")?;
        let words = receiver.line("")?.split(' ').chain(sender.said().split(' '));
        let numbers: Vec<f64> = words.map(str::parse).collect::<Result<_, _>>()?;
        let [mbit, stall_s, idle_ms, loaded_ms, loaded_p95_ms] = *numbers.first_chunk().context("five figures")?;
        let stolen_s = stolen_seconds()? - stolen_before;
        let cpu_share = (machine_cpu_seconds()? - cpu_before) / (began.elapsed().as_secs_f64() * machine_cores()? as f64);
        Ok(Figures { mbit, stall_s, idle_ms, loaded_ms, loaded_p95_ms, cpu_share, stolen_s, ..Figures::default() })
    }
}

/// Stops a process for 5 to 20 ms in each period, until the channel closes.
#[expect(clippy::disallowed_methods, reason = "it has a thread of its own")]
fn stall(pid: Pid, stopped: &mpsc::Receiver<()>) -> rustix::io::Result<()> {
    while stopped.recv_timeout(STALL_PERIOD) == Err(mpsc::RecvTimeoutError::Timeout) {
        kill_process(pid, Signal::STOP)?;
        std::thread::sleep(Duration::from_micros(rand::random_range(5_000..=20_000)));
        kill_process(pid, Signal::CONT)?;
    }
    Ok(())
}

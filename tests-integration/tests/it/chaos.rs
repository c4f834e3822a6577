//! `make chaos`: seeded random faults on real processes, each in a network namespace of its own, under numbered traffic.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::files::write_program;
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::netns::{self, Host, Network};
use causeway_tests_integration::programs::Programs;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::traffic::Traffic;

/// Three voters and a learner.
const NODES: [&str; 4] = ["a-1", "b-1", "c-1", "d-1"];
/// After a fault, routes and status are right within this (`docs/testing.md`).
const BOUND: Duration = Duration::from_secs(15);
/// New clients then exchange packets for this long, and must lose none.
const LOSSLESS: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill(usize),
    Freeze(usize),
    FullDisk(usize),
    CutLink(usize, usize),
    CutOneWay(usize, usize),
    ClosePort(usize),
}

impl Fault {
    fn random(rng: &mut StdRng, node: usize) -> Self {
        let other = (node + rng.random_range(1..NODES.len())) % NODES.len();
        let faults = [Self::Kill, Self::Freeze, Self::FullDisk, Self::ClosePort].map(|fault| fault(node));
        [&faults[..], &[Self::CutLink(node, other), Self::CutOneWay(node, other)]].concat()[rng.random_range(0..6)]
    }

    /// Whether the first node cannot dial the second.
    fn cuts(self, link: (usize, usize)) -> bool {
        match self {
            Self::CutLink(one, other) => [(one, other), (other, one)].contains(&link),
            Self::CutOneWay(from, to) => link == (from, to),
            Self::ClosePort(node) => link.1 == node,
            Self::Kill(_) | Self::Freeze(_) | Self::FullDisk(_) => false,
        }
    }

    fn stops(self, node: usize) -> bool {
        matches!(self, Self::Kill(stopped) | Self::Freeze(stopped) if stopped == node)
    }
}

fn links() -> impl Iterator<Item = (usize, usize)> {
    (0..NODES.len()).flat_map(|from| (0..NODES.len()).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

/// The largest group of running nodes in which each has a route to every other.
fn connected(faults: &[Fault]) -> Vec<&'static str> {
    let works = |(from, to): &(usize, usize)| {
        !faults.iter().any(|fault| fault.cuts((*from, *to)) || fault.stops(*from) || fault.stops(*to))
    };
    let mut routes: BTreeSet<(usize, usize)> = links().filter(works).collect();
    for via in 0..NODES.len() {
        routes.extend(
            links().filter(|(from, to)| routes.contains(&(*from, via)) && routes.contains(&(via, *to))).collect::<Vec<_>>(),
        );
    }
    let group = |node| {
        let mutual = |other: &usize| *other == node || (routes.contains(&(node, *other)) && routes.contains(&(*other, node)));
        (0..NODES.len()).filter(mutual).map(|other| NODES[other]).collect::<Vec<_>>()
    };
    (0..NODES.len()).map(group).max_by_key(Vec::len).unwrap_or_default()
}

struct Chaos<'a> {
    cluster: Cluster,
    hub: &'a Host,
    addresses: Vec<Ipv4Addr>,
    /// The map settings, by their `grace_seconds`, that the fleet may have: the last acknowledged, and later ones of unknown outcome.
    possible: Vec<u64>,
}

impl Chaos<'_> {
    async fn set(&self, fault: Fault, active: bool) -> anyhow::Result<()> {
        let pid = |node: usize| self.cluster.node_process(NODES[node]).map(|(pid, _)| pid.to_string());
        let run = |program: &str, arguments: &[&str]| {
            ensure!(Command::new(program).args(arguments).status()?.success(), "{program} {arguments:?} failed");
            Ok(())
        };
        match fault {
            Fault::Kill(node) if active => self.cluster.kill(NODES[node]).await,
            Fault::Kill(node) => self.cluster.start_node(NODES[node]).await,
            Fault::Freeze(node) => run("kill", &[if active { "-STOP" } else { "-CONT" }, &pid(node)?]),
            Fault::FullDisk(node) => {
                run("prlimit", &["--pid", &pid(node)?, if active { "--fsize=1:" } else { "--fsize=unlimited:" }])
            }
            _ => Ok(()),
        }
    }

    /// The hub routes between the nodes, and drops what goes to a mesh port over a cut link.
    fn set_cuts(&self, faults: &[Fault], verb: &str) -> anyhow::Result<()> {
        for (from, to) in links().filter(|link| faults.iter().any(|fault| fault.cuts(*link))) {
            let mesh: std::net::SocketAddr = self.cluster.node(NODES[to]).listeners.mesh.parse()?;
            let (source, address, port) = (self.addresses[from], mesh.ip(), mesh.port());
            self.hub.ip(&format!("rule {verb} from {source} to {address} ipproto tcp dport {port} blackhole"))?;
        }
        Ok(())
    }

    async fn write(&mut self, node: &str, value: u64) -> anyhow::Result<()> {
        let file = self.cluster.dir().join("map.toml");
        std::fs::write(&file, format!("grace_seconds = {value}\n"))?;
        let written = self.cluster.causeway(node, &["--timeout", "8s", "derpmap", "apply", &file.display().to_string()]).await?;
        if written.status.success() {
            self.possible.clear();
        }
        self.possible.push(value);
        Ok(())
    }

    async fn round(&mut self, number: u64, faults: &[Fault]) -> anyhow::Result<()> {
        let (began, group) = (tokio::time::Instant::now(), connected(faults));
        self.set_cuts(faults, "add")?;
        for fault in faults {
            self.set(*fault, true).await?;
        }
        let running: Vec<&str> =
            (0..NODES.len()).filter(|node| !faults.iter().any(|fault| fault.stops(*node))).map(|node| NODES[node]).collect();
        self.write(running[number as usize % running.len()], 1000 + number).await?;
        tokio::time::sleep_until(began + BOUND).await;

        if group.len() > 1 {
            let traffic = Traffic::start(&self.cluster, &group).await?;
            tokio::time::sleep(LOSSLESS).await;
            traffic.finish(&[]).await.with_context(|| format!("new clients of {group:?}"))?;
        }
        for node in running {
            let status = self.cluster.causeway_json(node, &["cluster", "status"]).await?;
            ensure!(status["healthy"] == false, "{node} reports a healthy fleet");
        }

        self.set_cuts(faults, "del")?;
        for fault in faults {
            self.set(*fault, false).await?;
        }
        for node in NODES {
            self.cluster.wait_healthy(node, DEADLINE).await?;
        }
        wait_for("the acknowledged settings on every node", DEADLINE, async || {
            let mut values = BTreeSet::new();
            for node in NODES {
                let settings = self
                    .cluster
                    .operator(node)
                    .await?
                    .get_derp_map_settings(causeway_rpc::wire::v1::GetDerpMapSettingsRequest {})
                    .await?;
                values.insert(u64::from(settings.get_ref().grace_s));
            }
            Ok((values.len() == 1 && values.iter().all(|value| self.possible.contains(value))).then_some(()))
        })
        .await
    }
}

#[test]
#[ignore = "takes minutes: make chaos"]
fn random_faults_break_no_promise() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let number = |variable, default| std::env::var(variable).map_or(Ok(default), |text| text.parse::<u64>().context(variable));
    let (seed, time) = (number("SEED", 1)?, Duration::from_secs(60 * number("MINUTES", 20)?));
    let mut network = Network::new(0)?;
    let (hosts, addresses): (Vec<Host>, Vec<Ipv4Addr>) = NODES.iter().map(|_| network.neighbour()).collect::<Result<_, _>>()?;

    // A write beyond the file size limit must fail, as on a full disk, instead of killing the node.
    let (scripts, causewayd) = (tempfile::tempdir()?, Programs::get()?.causewayd());
    let enter =
        |(node, host): (&&str, &Host)| format!("*/{node}/node.toml) set -- nsenter --net={} \"$@\" ;;\n", host.namespace());
    let cases: String = NODES.iter().zip(&hosts).map(enter).collect();
    let program = scripts.path().join("causewayd");
    write_program(
        &program,
        &format!("#!/bin/sh\ntrap '' XFSZ\nset -- '{}' \"$@\"\ncase \"$3\" in\n{cases}esac\nexec \"$@\"\n", causewayd.display()),
    )?;

    let bind = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let arguments = ["--regions", "4", "--nodes-per-region", "1", "--bind", &bind].map(str::to_owned);
    network.hub().run_within(time + 5 * DEADLINE, async || {
        let cluster = Cluster::start_as(Some(&program), &arguments).await?;
        let background = Traffic::start(&cluster, &NODES).await?;
        let mut chaos = Chaos { cluster, hub: network.hub(), addresses, possible: vec![0] };
        let (mut rng, began) = (StdRng::seed_from_u64(seed), Instant::now());
        for round in (1..).take_while(|_| began.elapsed() < time) {
            let victims = rand::seq::index::sample(&mut rng, NODES.len(), 2).into_vec();
            let faults: Vec<Fault> =
                victims[..rng.random_range(1..=2)].iter().map(|node| Fault::random(&mut rng, *node)).collect();
            println!("{:5} s  round {round}: {faults:?}", began.elapsed().as_secs());
            chaos.round(round, &faults).await.with_context(|| format!("seed {seed}, round {round}: {faults:?}"))?;
        }
        background.finish_with_losses().await?;
        // The faults are meant to cause warnings.
        chaos.cluster.finish(&NODES, &Expected::default().line("")).await
    })
}

//! What `make bench` runs: measures whole processes and prints medians. Only `failover` also judges them.
//!
//! `bench [forward] [flood] [latency] [presence] [scale] [console] [joined] [tunnel] [storm] [upkeep] [quicpipe] [names] [policy]
//! [parsers] [distance] [failover] [files] [--derper FILE] [--haproxy FILE] [--croc FILE] [--rounds N] [--case NAME] [--relay
//! NAME]... [--clients N] [--seeds FIRST[-LAST]] [--events LIST] [--jobs
//! N]`; without names, everything but `scale` and `console`, which need many cores, and `distance`, `failover` and `files`, which need root. With `--derper`, `--haproxy` or `--croc`,
//! the program is measured alongside ours in the same run, in the order A-B-B-A. `--case` chooses one line of `forward`, `scale`,
//! `distance`, `failover`, `files`, `storm`, `upkeep` or `quicpipe`, `--clients` how many clients reconnect in a storm, are on a
//! drained node, or are registered, named or listed, `--relay` which relays `distance` or `failover` measures. `failover` runs
//! `--seeds` or `--events` in place of its cases, on `--jobs` sites at once. Peer programs, including `tailscaled`, are also
//! taken from the directory `CAUSEWAY_PEER_DIR`.

#![expect(clippy::print_stdout, reason = "printing figures is its purpose")]

mod console;
mod distance;
mod failover;
mod files;
mod flood;
mod flow;
mod forward;
mod haproxy;
mod joined;
mod latency;
mod names;
mod parsers;
mod policy;
mod presence;
mod process;
mod quicpipe;
mod relay;
mod scale;
mod statistics;
mod storm;
mod tunnel;
mod upkeep;

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use causeway_test_support::supplied_peer;

/// What to measure, and which programs to compare with.
#[derive(Debug)]
struct Plan {
    names: Vec<String>,
    derper: Option<PathBuf>,
    haproxy: Option<PathBuf>,
    croc: Option<PathBuf>,
    rounds: usize,
    case: Option<String>,
    relays: Vec<String>,
    clients: Option<usize>,
    failover: failover::Options,
}

const NAMES: [&str; 17] = [
    "forward", "flood", "latency", "presence", "joined", "tunnel", "storm", "upkeep", "quicpipe", "names", "policy", "parsers",
    "scale", "console", "distance", "failover", "files",
];

impl Plan {
    fn read(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Self> {
        let mut plan = Self {
            names: Vec::new(),
            derper: supplied_peer("derper"),
            haproxy: supplied_peer("haproxy"),
            croc: supplied_peer("croc"),
            rounds: 3,
            case: None,
            relays: Vec::new(),
            clients: None,
            failover: failover::Options::default(),
        };
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--derper" => plan.derper = Some(arguments.next().context("--derper wants a file")?.into()),
                "--haproxy" => plan.haproxy = Some(arguments.next().context("--haproxy wants a file")?.into()),
                "--croc" => plan.croc = Some(arguments.next().context("--croc needs a file")?.into()),
                "--rounds" => plan.rounds = arguments.next().context("--rounds wants a number")?.parse().context("--rounds")?,
                "--case" => plan.case = Some(arguments.next().context("--case wants the name of a line")?),
                "--relay" => plan.relays.push(arguments.next().context("--relay wants a name")?),
                "--clients" => {
                    let clients = arguments.next().context("--clients wants a number")?;
                    plan.clients = Some(clients.parse().context("--clients")?);
                }
                "--seeds" => plan.failover.set_seeds(&arguments.next().context("--seeds needs a number or a range")?)?,
                "--events" => plan.failover.add_events(&arguments.next().context("--events needs a list")?)?,
                "--jobs" => plan.failover.jobs = arguments.next().context("--jobs needs a number")?.parse().context("--jobs")?,
                name if NAMES.contains(&name) => plan.names.push(name.to_owned()),
                other => {
                    bail!(
                        "unknown argument `{other}`: one of {NAMES:?}, --derper FILE, --haproxy FILE, --croc FILE, --rounds N, --case NAME, --relay NAME, --clients N, --seeds FIRST[-LAST], --events LIST, --jobs N"
                    )
                }
            }
        }
        if plan.names.is_empty() {
            plan.names = NAMES[..12].iter().map(|name| (*name).to_owned()).collect();
        }
        Ok(plan)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    // The subcommands that this program runs as its own child processes.
    match &arguments[..] {
        [first, rest @ ..] if first == "bulk" => return distance::bulk(rest).await,
        [first, rest @ ..] if first == "replies" => return distance::replies(rest).await,
        [first, rest @ ..] if first == "crowd" => return storm::crowd(rest).await,
        [first, ca_file] if first == "pump" => return forward::pump(ca_file.as_ref()),
        [first] if first == "plain" => return quicpipe::plain(),
        _ => {}
    }
    let plan = Plan::read(arguments.into_iter())?;
    process::describe_machine();
    for name in &plan.names {
        match name.as_str() {
            "forward" => {
                forward::run(plan.derper.as_deref(), plan.rounds, plan.case.as_deref()).await?;
                if plan.case.is_none() {
                    scale::run(Some("6 nodes")).await?;
                }
            }
            "flood" => flood::run(plan.derper.as_deref(), plan.rounds).await?,
            // This benchmark runs each host on its own thread, and blocks.
            "distance" => tokio::task::block_in_place(|| {
                distance::run(plan.derper.as_deref(), plan.haproxy.as_deref(), plan.rounds, plan.case.as_deref(), &plan.relays)
            })?,
            "failover" => tokio::task::block_in_place(|| failover::run(&plan))?,
            "files" => tokio::task::block_in_place(|| files::run(plan.croc.as_deref(), plan.rounds, plan.case.as_deref()))?,
            "latency" => latency::run(plan.derper.as_deref(), plan.rounds).await?,
            "names" => names::run(plan.clients).await?,
            "policy" => policy::run(plan.clients, plan.rounds).await?,
            "parsers" => parsers::run(plan.rounds)?,
            "console" => console::run(plan.clients).await?,
            "presence" => presence::run().await?,
            "tunnel" => tunnel::run(plan.rounds).await?,
            "storm" => storm::run(plan.clients, plan.case.as_deref()).await?,
            "upkeep" => upkeep::run(plan.clients, plan.case.as_deref()).await?,
            "quicpipe" => quicpipe::run(plan.rounds, plan.clients, plan.case.as_deref()).await?,
            "joined" => joined::run(plan.haproxy.as_deref(), plan.rounds).await?,
            _ => scale::run(plan.case.as_deref()).await?,
        }
    }
    Ok(())
}

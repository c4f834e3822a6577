//! Measures the cost of forwarding in a node, compared with a bare TLS pump and with derper. The relay has one core,
//! and the load another.

mod client;
mod loads;
mod pump;
mod relays;

use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use causeway_tests_integration::programs::Programs;
pub(crate) use pump::run as pump;
use relays::{Program, Relay};

use crate::process::{allow_many_files, pin, stolen_seconds};
use crate::statistics::median;

/// A run that lost a greater share of its time to the hypervisor is repeated.
const STEAL_MAX: f64 = 0.05;
const ATTEMPTS_MAX: usize = 3;
const RUNS_PER_ROUND: usize = 8;

struct Case {
    name: &'static str,
    nodes: u32,
    load: fn(&Relay) -> anyhow::Result<Vec<f64>>,
    rows: &'static [&'static str],
}

const CASES: [Case; 7] = [
    Case { name: "bulk", nodes: 1, load: loads::bulk, rows: &["20 pairs, CPU-s/GB"] },
    Case { name: "records", nodes: 1, load: loads::record_per_frame, rows: &["  a TLS record per frame, CPU-s/GB"] },
    Case { name: "paced", nodes: 1, load: loads::paced, rows: &["100 Mbit/s, CPU-µs/packet", "  p99 latency, µs"] },
    Case { name: "small", nodes: 1, load: loads::small, rows: &["64-byte packets, CPU-µs/packet"] },
    Case { name: "hop", nodes: 2, load: loads::bulk, rows: &["two nodes, CPU-s/GB"] },
    Case { name: "logins", nodes: 1, load: loads::logins, rows: &["logins per CPU-s"] },
    Case { name: "memory", nodes: 1, load: loads::memory, rows: &["kB per idle client", "MB without clients", "  anonymous"] },
];

impl Case {
    /// The figures of one run, and the share of both cores that was stolen during it.
    fn measure(&self, relay: &Relay) -> anyhow::Result<(Vec<f64>, f64)> {
        let (began, stolen) = (Instant::now(), stolen_seconds()?);
        let figures = tokio::task::block_in_place(|| (self.load)(relay))?;
        Ok((figures, (stolen_seconds()? - stolen) / (2.0 * began.elapsed().as_secs_f64())))
    }

    /// The runs of each program, and the highest steal of any.
    async fn compare(&self, programs: &[Program<'_>], rounds: usize) -> anyhow::Result<(Vec<Vec<Vec<f64>>>, f64)> {
        // Memory is measured once, while the process is fresh, and does not depend on steal.
        let (runs, attempts) = if self.name == "memory" { (1, 1) } else { (RUNS_PER_ROUND * rounds, ATTEMPTS_MAX) };
        let mut relays = Vec::new();
        for (index, program) in programs.iter().enumerate() {
            if self.nodes == 1 || !matches!(program, Program::Pump) {
                relays.push((index, program.start(self.nodes).await?));
            }
        }
        let (mut figures, mut steal_max) = (vec![Vec::new(); programs.len()], 0.0_f64);
        for _ in 0..runs {
            for (index, relay) in &relays {
                let mut run = self.measure(relay)?;
                for _ in 1..attempts {
                    run = if run.1 > STEAL_MAX { self.measure(relay)? } else { break };
                }
                figures[*index].push(run.0);
                steal_max = steal_max.max(run.1);
            }
            relays.reverse();
        }
        Ok((figures, steal_max))
    }
}

pub(crate) async fn run(derper: Option<&Path>, rounds: usize, only: Option<&str>) -> anyhow::Result<()> {
    let names = CASES.map(|case| case.name);
    ensure!(only.is_none_or(|only| names.contains(&only)), "--case needs one of {names:?}");
    allow_many_files()?;
    let mut programs = vec![Program::Node(Programs::get()?), Program::Pump];
    programs.extend(derper.map(Program::Derper));
    programs.extend(Programs::released().map(Program::Released));
    println!(
        "\nforward: medians of {} runs; in parentheses, of the node's figure divided by the other's in each run",
        RUNS_PER_ROUND * rounds
    );
    println!("  {:36}{}  steal", "", programs.iter().map(|program| format!("{:>18}", program.name())).collect::<String>());
    for case in CASES.iter().filter(|case| only.is_none_or(|only| case.name == only)) {
        let (figures, steal) = case.compare(&programs, rounds).await?;
        for (row, label) in case.rows.iter().enumerate() {
            let of_each = |runs: &[Vec<f64>]| runs.iter().map(|run| run[row]).collect::<Vec<_>>();
            let mut node = of_each(&figures[0]);
            let cell = |runs: &Vec<Vec<f64>>| {
                let mut other = of_each(runs);
                let mut ratios: Vec<f64> = node.iter().zip(&other).map(|(node, other)| node / other).collect();
                let text = format!("{:.3} ({:.2})", median(&mut other), median(&mut ratios));
                format!("{:>18}", if runs.is_empty() { "" } else { &text })
            };
            let others: String = figures[1..].iter().map(cell).collect();
            println!("  {label:36}{:>18.3}{others}  {:3.0} %", median(&mut node), steal * 100.0);
        }
    }
    pin(std::process::id(), None)
}

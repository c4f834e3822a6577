//! Distance: one TCP transfer between two hosts that reach each other over a relay only, as inside a VPN, with a long way between each host and
//! its relay. The relays are a node of ours, two of ours with a link between, one of an earlier release a stock derper and a Tailscale peer relay; and the way to them
//! is measured by itself.
//!
//! Every host is a network namespace, and the way to it a wire with delay, bandwidth and losses. The hosts run `tailscaled`.

mod bulk;
mod cases;
mod queues;
mod replies;
mod report;
mod site;

use std::path::Path;

use anyhow::{Context as _, ensure};
use causeway_tests_integration::programs::Programs;

pub(crate) use bulk::run as bulk;
use cases::{Case, Condition, OTHERS, REPLY_TABLE, TABLE};
pub(crate) use replies::run as replies;
use site::{Figures, Relay, Site};

/// Measures the case called `only`, or the table; with the `chosen` relays, or a node and derper.
pub(crate) fn run(
    derper: Option<&Path>,
    haproxy: Option<&Path>,
    rounds: usize,
    only: Option<&str>,
    chosen: &[String],
) -> anyhow::Result<()> {
    let mut relays = vec![Relay::Node, Relay::Off, Relay::Unpaced, Relay::Link, Relay::Peer, Relay::Line];
    relays.extend(Programs::released().map(Relay::Released));
    relays.extend(derper.map(Relay::Derper));
    let names: Vec<_> = relays.iter().map(Relay::name).collect();
    ensure!(chosen.iter().all(|name| names.contains(&name.as_str())), "--relay wants one of {names:?}");
    if chosen.is_empty() {
        relays.retain(|relay| matches!(relay, Relay::Node | Relay::Released(_) | Relay::Derper(_)));
    } else {
        relays.retain(|relay| chosen.iter().any(|name| name == relay.name()));
    }
    let all = TABLE.iter().chain(REPLY_TABLE).chain(OTHERS);
    let cases: Vec<_> = match only {
        None => TABLE.iter().collect(),
        Some("replies") => REPLY_TABLE.iter().collect(),
        Some(name) => all.clone().filter(|case| case.name == name).collect(),
    };
    ensure!(!cases.is_empty(), "--case wants `replies`, or one of {:?}", all.map(|case| case.name).collect::<Vec<_>>());

    let site = Site::new(haproxy)?;
    let (mut rows, has_replies) = (Vec::new(), cases[0].has(Condition::Replies));
    for case in cases {
        println!("\ndistance: {}", case.name);
        let measured = compare(&site, case, &relays, rounds)?;
        for (relay, runs) in relays.iter().zip(&measured) {
            report::print_runs(relay.name(), runs);
        }
        if let [first, between @ .., last] = &measured[..] {
            rows.push(if has_replies {
                report::replies_row(case.name, first, last)
            } else {
                report::table_row(case.name, first, between, last)
            });
        }
    }
    if let [first, between @ .., last] = &relays.iter().map(Relay::name).collect::<Vec<_>>()[..] {
        let header = if has_replies { report::replies_header(first, last) } else { report::table_header(first, between, last) };
        println!("\nMedians of {rounds} runs\n\n{header}\n{}", rows.join("\n"));
    }
    Ok(())
}

/// Returns the runs of each relay. They alternate A-B-B-A, so that drift affects all alike.
fn compare(site: &Site, case: &Case, relays: &[Relay<'_>], rounds: usize) -> anyhow::Result<Vec<Vec<Figures>>> {
    let order: Vec<usize> = (0..relays.len()).chain((0..relays.len()).rev()).cycle().take(rounds * relays.len()).collect();
    let mut measured: Vec<Vec<Figures>> = relays.iter().map(|_| Vec::new()).collect();
    for group in order.chunks(case.runs_at_once()) {
        std::thread::scope(|scope| {
            let runs: Vec<_> = group.iter().map(|index| (*index, scope.spawn(|| site.measure(case, &relays[*index])))).collect();
            for (index, run) in runs {
                measured[index].push(run.join().ok().context("a run has panicked")??);
            }
            anyhow::Ok(())
        })?;
    }
    Ok(measured)
}

//! Failover: what two `tailscaled` of a stock Headscale experience when a region fails, is blocked, is new or is upgraded.
//!
//! Every run has a site of its own. Runs mostly wait, so they overlap.

mod cases;
mod headscale;
mod machine;
mod network;
mod pings;
mod relays;
mod site;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::statistics::median;
use cases::{CASES, Case, Figure};
use machine::Image;
use relays::Relay;

/// Between the starts of two runs. A site takes about a tenth of a core, for up to four minutes.
const START_INTERVAL: Duration = Duration::from_secs(18);

struct Run<'a> {
    case: &'a Case,
    relay: Relay,
    figures: Vec<Figure>,
}

/// Measures the case called `only`, or all; with the `chosen` relays, or all.
#[expect(clippy::disallowed_methods, reason = "it paces the starts, outside the runtime")]
pub(crate) fn run(derper: Option<&Path>, rounds: usize, only: Option<&str>, chosen: &[String]) -> anyhow::Result<()> {
    let cases: Vec<&Case> = CASES.iter().filter(|case| only.is_none_or(|name| case.is_called(name))).collect();
    ensure!(!cases.is_empty(), "invalid --case: expected \"upgrade\" or one of {:?}", CASES.map(|case| case.name));
    let mut relays = vec![Relay::Causeway];
    if derper.is_some() {
        relays.push(Relay::Derper);
    }
    let names: Vec<&str> = relays.iter().map(|relay| relay.name()).collect();
    ensure!(chosen.iter().all(|name| names.contains(&name.as_str())), "invalid --relay: expected one of {names:?}");
    relays.retain(|relay| chosen.is_empty() || chosen.iter().any(|name| name == relay.name()));
    let image = &Image::new(derper)?;

    println!("\nfailover: seconds, median of {rounds} and each run");
    let mut planned = 0;
    let runs: Vec<Run<'_>> = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for &case in &cases {
            let mut order = relays.clone();
            order.retain(|relay| case.applies_to(*relay));
            planned += order.len() * rounds;
            for _ in 0..rounds {
                for &relay in &order {
                    threads.push(scope.spawn(move || {
                        measure(image, case, relay).inspect_err(|error| println!("  {}, {}: {error:#}", case.name, relay.name()))
                    }));
                    std::thread::sleep(START_INTERVAL);
                }
                order.reverse();
            }
        }
        threads.into_iter().filter_map(|thread| thread.join().ok()?.ok()).collect()
    });
    for case in &cases {
        for &relay in &relays {
            print_rows(&runs.iter().filter(|run| run.case.name == case.name && run.relay == relay).collect::<Vec<_>>());
        }
    }
    let failed = planned - runs.len();
    ensure!(failed == 0, "{failed} runs failed, and are missing from the table");
    Ok(())
}

fn measure<'a>(image: &Image, case: &'a Case, relay: Relay) -> anyhow::Result<Run<'a>> {
    let dir = tempfile::Builder::new().prefix("causeway-failover-").tempdir()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let measured = runtime.block_on(case.measure(image, dir.path(), relay));
    let figures = measured.with_context(|| format!("failed (the logs are in {})", dir.keep().display()))?;
    Ok(Run { case, relay, figures })
}

/// Prints a row for each figure of the runs of one case and relay.
fn print_rows(runs: &[&Run<'_>]) {
    let Some(first) = runs.first() else { return };
    for (index, Figure { name, limit, .. }) in first.figures.iter().enumerate() {
        let limit = limit.as_secs_f64();
        let text = |seconds: f64| if seconds < limit { format!("{seconds:.2}") } else { format!("over {limit}") };
        let mut sample: Vec<f64> = runs.iter().map(|run| run.figures[index].time.as_secs_f64()).collect();
        let each = sample.iter().copied().map(text).collect::<Vec<_>>().join(", ");
        println!("  {:20} {:9} {name:22} {:>8}   {each}", first.case.name, first.relay.name(), text(median(&mut sample)));
    }
}

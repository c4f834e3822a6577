//! Failover: plays the same events on a fleet and on derpers, and fails if the fleet's clients end up worse off.
//!
//! Every run has a site of its own. Runs mostly wait, so they overlap.

mod cases;
mod report;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use causeway_test_support::fixture;
use causeway_tests_integration::rig::clients::ALL_PAIRS;
use causeway_tests_integration::rig::judge::{self, Outcome, Script};
use causeway_tests_integration::rig::{self, Event, Image, Layout, Relay};
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::Plan;
use cases::CASES;

/// The interval between the starts of two sites. A site uses most of its CPU time while it starts.
const START_INTERVAL: Duration = Duration::from_secs(6);
const JOBS: NonZeroUsize = NonZeroUsize::new(8).expect("not zero");

/// The flags that only this benchmark has.
#[derive(Debug)]
pub(crate) struct Options {
    seeds: Option<RangeInclusive<u64>>,
    lists: Vec<Vec<Event>>,
    /// How many sites run at once.
    pub(crate) jobs: NonZeroUsize,
}

impl Default for Options {
    fn default() -> Self {
        Self { seeds: None, lists: Vec::new(), jobs: JOBS }
    }
}

impl Options {
    pub(crate) fn set_seeds(&mut self, text: &str) -> anyhow::Result<()> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let seeds = first.parse().ok().zip(last.parse().ok()).map(|(first, last)| first..=last).filter(|seeds| !seeds.is_empty());
        self.seeds =
            Some(seeds.with_context(|| format!("invalid --seeds {text:?}: expected a number, or a range such as 1-20"))?);
        Ok(())
    }

    pub(crate) fn add_events(&mut self, text: &str) -> anyhow::Result<()> {
        self.lists.push(text.split(',').map(Event::named).collect::<Result<_, _>>().context("invalid --events")?);
        Ok(())
    }
}

/// A script, and its runs that have ended.
struct Trial {
    name: String,
    script: Script,
    rounds: usize,
    runs: Mutex<Vec<Run>>,
}

struct Run {
    relay: Relay,
    round: usize,
    outcomes: anyhow::Result<Vec<Outcome>>,
    logs: TempDir,
}

#[derive(Default)]
struct Findings {
    exceptions: Vec<String>,
    failures: Vec<String>,
}

pub(crate) fn run(plan: &Plan) -> anyhow::Result<()> {
    let trials = trials(plan)?;
    let mut relays = vec![Relay::Causeway, Relay::Derper];
    let names: Vec<&str> = relays.iter().map(|relay| relay.name()).collect();
    ensure!(plan.relays.iter().all(|name| names.contains(&name.as_str())), "invalid --relay: expected one of {names:?}");
    relays.retain(|relay| plan.relays.is_empty() || plan.relays.iter().any(|name| name == relay.name()));
    ensure!(rig::is_available(), "failover needs root, Go and /dev/net/tun");
    let image = Image::new(plan.derper.clone().or_else(|| fixture("derper")).as_deref())?;
    if trials.iter().any(|trial| trial.script.events.contains(&Event::Upgrade)) {
        image.build_next_release()?;
    }

    let mut queue = Vec::new();
    for trial in &trials {
        let mut order = relays.clone();
        for round in 0..trial.rounds {
            queue.extend(order.iter().map(|relay| (trial, *relay, round)));
            order.reverse();
        }
    }
    let (sites, began) = (queue.len(), Instant::now());
    println!("\nfailover: {sites} sites. For each event and pair, the longest pause and the round trip a minute later");
    let findings = Mutex::new(Findings::default());
    in_parallel(queue, plan.failover.jobs, |(trial, relay, round)| {
        let run = trial.run(&image, relay, round)?;
        let mut runs = trial.runs.lock();
        runs.push(run);
        if runs.len() == trial.rounds * relays.len() {
            trial.conclude(std::mem::take(&mut runs), &relays, &mut findings.lock());
        }
        Ok(())
    })?;

    let Findings { exceptions, failures } = findings.into_inner();
    println!("\n{sites} sites in {} s", began.elapsed().as_secs());
    exceptions.iter().chain(&failures).for_each(|finding| println!("  {finding}"));
    ensure!(exceptions.is_empty() && failures.is_empty(), "exceptions: {}, failed runs: {}", exceptions.len(), failures.len());
    if relays.len() > 1 {
        println!("no pair is cut off or on a longer path a minute after an event where the derpers' pair is not");
    }
    Ok(())
}

/// The seeds and lists of the plan, or else its cases.
fn trials(plan: &Plan) -> anyhow::Result<Vec<Trial>> {
    let trial = |name: String, script, rounds| Trial { name, script, rounds, runs: Mutex::default() };
    let untimed = |name, events: Vec<Event>, is_dual_stack: bool| {
        let is_dual_stack = is_dual_stack || events.iter().any(|event| matches!(event, Event::BreakIpv6(_)));
        trial(name, Script { layout: Layout { is_dual_stack, ..Layout::with(ALL_PAIRS) }, events, is_timed: false }, 1)
    };
    let Options { seeds, lists, .. } = &plan.failover;
    let seeds = seeds.clone().into_iter().flatten();
    let mut trials: Vec<Trial> =
        seeds.map(|seed| untimed(format!("seed {seed}"), Event::generate(seed), seed % 2 == 0)).collect();
    trials.extend(lists.iter().zip(1..).map(|(events, number)| untimed(format!("list {number}"), events.clone(), false)));
    if trials.is_empty() || plan.case.is_some() {
        let chosen = CASES.iter().filter(|case| plan.case.as_deref().is_none_or(|name| name == case.name || name == case.group));
        let before = trials.len();
        trials.extend(chosen.map(|case| trial(case.name.to_owned(), case.script(), plan.rounds)));
        let names: BTreeSet<&str> = CASES.iter().flat_map(|case| [case.group, case.name]).collect();
        ensure!(trials.len() > before, "invalid --case: expected one of {names:?}");
        ensure!(plan.rounds > 0, "invalid --rounds: expected at least 1");
    }
    trials.iter().try_for_each(|trial| trial.script.check().with_context(|| format!("invalid --events, {}", trial.name)))?;
    Ok(trials)
}

/// Does the work on `jobs` threads, with [`START_INTERVAL`] between the starts of two items.
#[expect(clippy::disallowed_methods, reason = "it paces the starts, outside the runtime")]
fn in_parallel<T: Send>(items: Vec<T>, jobs: NonZeroUsize, work: impl Fn(T) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    let threads = jobs.get().min(items.len());
    let queue = Mutex::new((items.into_iter(), Instant::now()));
    let next = || {
        let (items, due) = &mut *queue.lock();
        let item = items.next()?;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        *due = Instant::now() + START_INTERVAL;
        Some(item)
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(|| std::iter::from_fn(next).try_for_each(&work))).collect();
        workers.into_iter().try_for_each(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

impl Trial {
    fn run(&self, image: &Image, relay: Relay, round: usize) -> anyhow::Result<Run> {
        let prefix = format!("causeway-failover-{}-{}-", self.name.replace([' ', ','], ""), relay.name());
        let logs = tempfile::Builder::new().prefix(&prefix).tempdir()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let outcomes = runtime.block_on(self.script.run(image, logs.path(), relay));
        Ok(Run { relay, round, outcomes, logs })
    }

    /// Prints the table and the verdict, and keeps the logs if there was a failure.
    fn conclude(&self, runs: Vec<Run>, relays: &[Relay], all: &mut Findings) {
        let outcomes = |relay: Relay, round: usize| {
            runs.iter().find(|run| run.relay == relay && run.round == round).and_then(|run| run.outcomes.as_deref().ok())
        };
        let column = |relay: &Relay| (*relay, (0..self.rounds).filter_map(|round| outcomes(*relay, round)).collect());
        let events: Vec<String> = self.script.events.iter().map(Event::to_string).collect();
        let stack = if self.script.layout.is_dual_stack { " (dual-stack)" } else { "" };
        print!("\n{}{stack}: {}\n{}", self.name, events.join(","), report::table(&relays.iter().map(column).collect::<Vec<_>>()));

        let compared = (0..self.rounds).filter_map(|round| outcomes(Relay::Causeway, round).zip(outcomes(Relay::Derper, round)));
        let exceptions = compared.flat_map(|(fleet, derpers)| judge::exceptions(fleet, derpers));
        let exceptions: Vec<String> = exceptions.map(|text| format!("EXCEPTION in {}, {text}", self.name)).collect();
        let failure =
            |run: &Run| Some(format!("FAILED {} on {}: {:#}", self.name, run.relay.name(), run.outcomes.as_ref().err()?));
        let failures: Vec<String> = runs.iter().filter_map(failure).collect();
        exceptions.iter().chain(&failures).for_each(|finding| println!("  {finding}"));
        if !exceptions.is_empty() || !failures.is_empty() {
            runs.into_iter().for_each(|run| println!("  logs: {}", run.logs.keep().display()));
        }
        all.exceptions.extend(exceptions);
        all.failures.extend(failures);
    }
}

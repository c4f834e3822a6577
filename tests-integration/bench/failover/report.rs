//! The tables of the failover benchmark.

use std::time::Duration;

use causeway_tests_integration::rig::Relay;
use causeway_tests_integration::rig::judge::{Outcome, PATIENCE};

use crate::statistics::median;

/// The table of one script, with a column for each kind of relay. A column has the outcomes of one or more rounds, and shows their median.
pub(super) fn table(columns: &[(Relay, Vec<&[Outcome]>)]) -> String {
    let Some(first) = columns.iter().find_map(|(_, rounds)| rounds.first()) else { return String::new() };
    let mut text = line("", columns.iter().map(|(relay, _)| relay.name().to_owned()));
    let mut row = |label: &str, cell: &dyn Fn(&[&[Outcome]]) -> String| {
        text +=
            &line(label, columns.iter().map(|(_, rounds)| if rounds.is_empty() { "failed".to_owned() } else { cell(rounds) }));
    };
    for (step, outcome) in first.iter().enumerate() {
        row(&outcome.event.to_string(), &|rounds| {
            let duration = summary(rounds, |run| run[step].duration.as_secs_f64(), |seconds| format!("{seconds:.0}"));
            let restarts = summary(rounds, |run| run[step].restarts as f64, |count| count.to_string());
            format!("took {duration} s, Headscale restarts {restarts}")
        });
        for (index, pair) in outcome.pairs.iter().enumerate() {
            row(&format!("  {}", pair.pair.name), &|rounds| {
                let pause = summary(rounds, |run| run[step].pairs[index].pause.as_secs_f64(), seconds);
                let round_trip = |run: &[Outcome]| run[step].pairs[index].round_trip.unwrap_or(Duration::MAX).as_secs_f64();
                format!("pause {pause} s, then {}", summary(rounds, round_trip, path))
            });
        }
        if outcome.home_after.is_some() {
            row("  until all are home", &|rounds| {
                format!("{} s", summary(rounds, |run| run[step].home_after.unwrap_or_default().as_secs_f64(), seconds))
            });
        }
    }
    text
}

fn line(label: &str, cells: impl Iterator<Item = String>) -> String {
    let padded = cells.fold(format!("  {label:30}"), |line, cell| format!("{line}{cell:46} "));
    format!("{}\n", padded.trim_end())
}

/// The median of a figure, and its range if the rounds differ.
fn summary(rounds: &[&[Outcome]], figure: impl Fn(&[Outcome]) -> f64, show: impl Fn(f64) -> String) -> String {
    let mut sample: Vec<f64> = rounds.iter().map(|run| figure(run)).collect();
    // This also sorts the sample.
    let middle = show(median(&mut sample));
    let (least, most) = (show(sample[0]), show(sample[sample.len() - 1]));
    if least == most { middle } else { format!("{middle} ({least} to {most})") }
}

fn seconds(seconds: f64) -> String {
    if seconds < PATIENCE.as_secs_f64() { format!("{seconds:.2}") } else { format!("over {}", PATIENCE.as_secs()) }
}

fn path(seconds: f64) -> String {
    if seconds < Duration::MAX.as_secs_f64() { format!("{:.0} ms", seconds * 1000.0) } else { "cut off".to_owned() }
}

//! Prints the runs of each case, and the table that compares the first relay with the last.

use super::replies::REPLIES;
use super::site::Figures;
use crate::statistics::median;

fn median_of(runs: &[Figures], field: impl Fn(&Figures) -> f64) -> f64 {
    median(&mut runs.iter().map(field).collect::<Vec<_>>())
}

pub(super) fn print_runs(relay: &str, runs: &[Figures]) {
    for run in runs {
        if !run.replies_ms.is_empty() {
            println!("  {relay:8} {:.1?} ms", run.replies_ms);
            continue;
        }
        let [sender, at_relay] = run.queues;
        let other = run.other_mbit.map(|mbit| format!(" beside {mbit:.2}")).unwrap_or_default();
        println!(
            "  {relay:8} {:6.2} Mbit/s{other}, longest stall {:.1} s; ping {:.0} ms idle, {:.0} loaded, p95 {:.0}; sender dropped {}; \
             unsent kB/TCP RTT {:.0}/{:.0} at the sender, {:.0}/{:.0} at the relay; CPU {:.0} %, stolen {:.1} s",
            run.mbit,
            run.stall_s,
            run.idle_ms,
            run.loaded_ms,
            run.loaded_p95_ms,
            run.sender_drops,
            sender.unsent_kb,
            sender.rtt_ms,
            at_relay.unsent_kb,
            at_relay.rtt_ms,
            run.cpu_share * 100.0,
            run.stolen_s,
        );
    }
}

/// `between` names the other relays, of which the table shows only the rate.
pub(super) fn table_header(first: &str, between: &[&str], last: &str) -> String {
    let mut columns = vec!["Case".to_owned(), format!("{last}, Mbit/s"), format!("{first}, Mbit/s"), "Ratio".to_owned()];
    columns.extend([format!("{last}, ping"), format!("{first}, ping")]);
    columns.extend(between.iter().map(|relay| format!("{relay}, Mbit/s")));
    columns.push("CPU".to_owned());
    format!("| {} |\n|{}", columns.join(" | "), " --- |".repeat(columns.len()))
}

pub(super) fn table_row(case: &str, first: &[Figures], between: &[Vec<Figures>], last: &[Figures]) -> String {
    let mbit = [last, first].map(|runs| median_of(runs, |run| run.mbit));
    let ping = [last, first].map(|runs| median_of(runs, |run| run.loaded_ms));
    let cpu = median_of(first, |run| run.cpu_share).max(median_of(last, |run| run.cpu_share)) * 100.0;
    let mut cells = vec![case.to_owned(), format!("{:.1}", mbit[0]), format!("{:.1}", mbit[1])];
    cells.extend([format!("{:.2}", mbit[1] / mbit[0]), format!("{:.0}", ping[0]), format!("{:.0}", ping[1])]);
    cells.extend(between.iter().map(|runs| format!("{:.1}", median_of(runs, |run| run.mbit))));
    cells.push(format!("{cpu:.0} %"));
    format!("| {} |", cells.join(" | "))
}

pub(super) fn replies_header(first: &str, last: &str) -> String {
    format!("| {first} / {last}, ms | {} |\n|{}", REPLIES.map(|(name, ..)| name).join(" | "), " --- |".repeat(1 + REPLIES.len()))
}

pub(super) fn replies_row(case: &str, first: &[Figures], last: &[Figures]) -> String {
    let cell =
        |index: usize| [first, last].map(|runs| format!("{:.1}", median_of(runs, |run| run.replies_ms[index]))).join(" / ");
    format!("| {case} | {} |", Vec::from_iter((0..REPLIES.len()).map(cell)).join(" | "))
}

//! Prints the runs of each case, and the table that compares two relays.

use super::site::Figures;
use crate::statistics::median;

fn median_of(runs: &[Figures], field: impl Fn(&Figures) -> f64) -> f64 {
    median(&mut runs.iter().map(field).collect::<Vec<_>>())
}

pub(super) fn print_runs(relay: &str, runs: &[Figures]) {
    for run in runs {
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

pub(super) fn table_header(first: &str, last: &str) -> String {
    format!("| Case | {last}, Mbit/s | {first}, Mbit/s | Ratio | {last}, ping | {first}, ping | CPU |\n|{}", " --- |".repeat(7))
}

pub(super) fn table_row(case: &str, first: &[Figures], last: &[Figures]) -> String {
    let mbit = [last, first].map(|runs| median_of(runs, |run| run.mbit));
    let ping = [last, first].map(|runs| median_of(runs, |run| run.loaded_ms));
    let cpu = median_of(first, |run| run.cpu_share).max(median_of(last, |run| run.cpu_share)) * 100.0;
    let ratio = mbit[1] / mbit[0];
    format!("| {case} | {:.1} | {:.1} | {ratio:.2} | {:.0} | {:.0} | {cpu:.0} % |", mbit[0], mbit[1], ping[0], ping[1])
}

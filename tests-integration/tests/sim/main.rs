//! Deterministic simulation of the control plane (`docs/testing.md`): the production code of 1 to 7 nodes, on turmoil's network and clock,
//! under a schedule of faults and operator commands that follows from one seed.
#![allow(clippy::unwrap_used, clippy::unwrap_in_result, clippy::print_stdout, reason = "a test, which prints its timeline")]

mod clients;
mod convergence;
mod disks;
mod facts;
mod faults;
mod hardware;
mod history;
mod kernel;
mod mirrors;
mod operator;
mod plan;
mod process;
mod schedules;
mod steadiness;
mod truth;
mod world;

use std::process::Command;

use plan::Plan;

/// Runs the seed or named schedule in `SEED`. A process holds one simulation, because randomness and the simulator are process-wide.
#[test]
fn replay() {
    let name = std::env::var("SEED").unwrap_or_else(|_| "13".to_owned());
    let (seed, plan) = match name.parse() {
        Ok(seed) => (seed, Plan::new(seed)),
        Err(_) => (0, schedules::named(&name).expect("SEED is a number, or a name in schedules.rs")),
    };
    if let Ok(filter) = std::env::var("SIM_LOG") {
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_ansi(false).init();
    }
    // A panic in a node's task would otherwise only end that task.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        println!("VIOLATION panic: {}", panic.payload_as_str().unwrap_or_default());
        std::process::exit(101);
    }));
    causeway_test_entropy::seed(seed);
    // A new thread has drawn no randomness yet.
    if std::thread::spawn(move || world::simulate(seed, &plan)).join().unwrap().is_err() {
        std::process::exit(1);
    }
}

/// Runs a seed in a process of its own, and returns its timeline.
fn timeline(seed: impl std::fmt::Display) -> String {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--exact", "replay", "--nocapture"]).env("SEED", seed.to_string()).output().unwrap();
    let (timeline, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{timeline}{errors}\nreplay with `make sim SEED={seed}`");
    // The lines of the test runner depend on real time.
    timeline.lines().filter(|line| !line.starts_with("test ")).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_seed_always_gives_the_same_run() {
    assert_eq!(timeline(11), timeline(11));
}

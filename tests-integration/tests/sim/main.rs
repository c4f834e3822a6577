//! Deterministic simulation of the control plane (`docs/testing.md`): the production code of 3 to 7 nodes, on turmoil's network and clock,
//! under a schedule of faults and operator commands that follows from one seed.
#![allow(clippy::unwrap_used, clippy::unwrap_in_result, clippy::print_stdout, reason = "a test, which prints its timeline")]
#![allow(deprecated, reason = "the simulation drives the node's internal routing decision")]

mod clients;
mod convergence;
mod faults;
mod hardware;
mod history;
mod operator;
mod plan;
mod process;
mod truth;
mod world;

use std::process::Command;

use plan::Plan;

/// Runs the seed or named scenario in `SEED`. A process holds one simulation, because randomness and the simulator are process-wide.
#[test]
fn replay() {
    let name = std::env::var("SEED").unwrap_or_else(|_| "1".to_owned());
    let (seed, plan) = match name.parse() {
        Ok(seed) => (seed, Plan::new(seed)),
        Err(_) => (0, Plan::scenario(&name).expect("SEED is a number, or the name of a scenario in plan.rs")),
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
    timeline.lines().filter(|line| !line.starts_with("test result")).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_seed_always_gives_the_same_run() {
    assert_eq!(timeline(2), timeline(2));
}

/// A test for each run that once violated an invariant.
macro_rules! regressions {
    ($($name:ident: $seed:expr,)*) => {$(
        #[test]
        fn $name() {
            timeline($seed);
        }
    )*};
}

regressions! {
    a_clone_does_not_stop_the_original: 3,
    a_link_cut_between_two_other_nodes_is_reported: 4,
    the_old_majority_does_not_return_as_a_second_fleet: 6,
    new_clients_are_reached_across_a_cut_link: 7,
    a_recovery_does_not_fire_at_a_later_restart: 10,
    a_survivor_with_a_longer_log_does_not_keep_other_state: 15,
    of_two_recoveries_one_wins: 17,
    a_leader_that_nobody_can_dial_steps_down: "leader-port-closed",
    a_node_cut_off_from_the_leader_stays_in_the_map: "leader-link-cut",
    packets_cross_a_chain_of_links: "chain",
    a_voter_with_a_full_disk_does_not_count: "full-disk",
    one_slow_clock_keeps_no_node_from_starting: "slow-clock",
    a_quick_key_rotation_loses_no_secret: "quick-rotation",
    a_forgotten_rotation_step_keeps_no_node_from_starting: "forgotten-rotation-step",
    a_node_that_restarts_alone_keeps_presenting_the_next_key: 113_017,
    a_voter_without_its_log_loses_no_write: "deleted-log",
    an_evicted_majority_stays_out_after_a_restart: "evicted-majority",
}

/// Runs that only sweeps of thousands of seeds have found.
#[test]
#[ignore = "takes minutes: make sim-test"]
fn rare_seeds_violate_no_invariant() {
    for seed in [
        1293,  // a new node does not yield to the one clock that it can compare
        1257,  // an evicted node that has discarded its log exits
        1225,  // two evicted nodes do not keep each other running
        11635, // sides that have evicted each other report it
        11550, // a restart is not taken for a clone
        10644, // a node that only a discarded log knew joins again
        10998, // a node that began to join a lost fleet says so
        21081, // votes do not move to nodes that were just cut off
        20294, // a seed that has just started does not let a clone in
        12411, // an only voter without its log does not elect an evicted node
        43152, // an evicted node whose peers were all replaced exits
        60171, // a node that joined the other side of a split is named
        61938, // an evicted node with an old mesh key keeps no member from starting
        62339, // a second recovery follows the loss of the only recovered log
    ] {
        timeline(seed);
    }
}

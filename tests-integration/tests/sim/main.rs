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
    a_new_node_does_not_yield_to_the_one_clock_that_it_can_compare: 1293,
    an_evicted_node_that_has_discarded_its_log_exits: 1257,
    two_evicted_nodes_do_not_keep_each_other_running: 1225,
    sides_that_have_evicted_each_other_report_it: 11635,
    a_restart_is_not_taken_for_a_clone: 11550,
    a_node_that_only_a_discarded_log_knew_joins_again: 10644,
    a_node_that_began_to_join_a_lost_fleet_says_so: 10998,
    votes_do_not_move_to_nodes_that_were_just_cut_off: 21081,
    a_seed_that_has_just_started_does_not_let_a_clone_in: 20294,
    an_only_voter_without_its_log_does_not_elect_an_evicted_node: 12411,
    an_evicted_node_whose_peers_were_all_replaced_exits: 43152,
    a_node_that_joined_the_other_side_of_a_split_is_named: 60171,
    an_evicted_node_with_an_old_mesh_key_keeps_no_member_from_starting: 61938,
    a_second_recovery_follows_the_loss_of_the_only_recovered_log: 62339,
    a_leader_that_nobody_can_dial_steps_down: "leader-port-closed",
    a_node_cut_off_from_the_leader_stays_in_the_map: "leader-link-cut",
    packets_cross_a_chain_of_links: "chain",
    a_voter_with_a_full_disk_does_not_count: "full-disk",
    one_slow_clock_keeps_no_node_from_starting: "slow-clock",
    a_quick_key_rotation_loses_no_secret: "quick-rotation",
    a_forgotten_rotation_step_keeps_no_node_from_starting: "forgotten-rotation-step",
    a_voter_without_its_log_loses_no_write: "deleted-log",
}

#[test]
fn fixed_seeds_violate_no_invariant() {
    (100..106).for_each(|seed| drop(timeline(seed)));
}

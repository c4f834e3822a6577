//! Explicit schedules for the faults that were found in use or by a seed. A run fails if one of its actions has no effect.

use std::time::Duration;

use causeway_control::RaftProfile;
use causeway_proto::checks::Code::{
    FleetSplit, LinkDown, NoFleet, NoQuorum, NodeClockWrong, NodeMaintenance, NodeUnreachable, RaftFault,
};

use crate::hardware::Disk::{Full, ReadOnly, Stalled};
use crate::plan::Action::*;
use crate::plan::Fact::*;
use crate::plan::Target::{self, Any, Follower, Leader};
use crate::plan::{Formation, Plan};

const N0: Target = Any(0);
const N1: Target = Any(1);
const N2: Target = Any(2);
const N3: Target = Any(3);

/// `name(nodes, formation): action => seconds to wait, ...;` defines a plan, and a test that runs it. Each node has a region of its own,
/// so the first one, three or five vote. A third argument is the round trip between them, in milliseconds.
macro_rules! schedules {
    ($($name:ident($nodes:literal, $formation:ident $(, $round_trip:literal)?): $($action:expr $(=> $seconds:literal)?),+;)*) => {
        pub(super) fn named(name: &str) -> Option<Plan> {
            let (nodes, formation, round_trip, steps) = match name {
                $(stringify!($name) => ($nodes, Formation::$formation, Duration::ZERO $(+ Duration::from_millis($round_trip))?, vec![
                    $(($action, Duration::ZERO $(+ Duration::from_secs_f64($seconds.into()))?)),+
                ]),)*
                _ => return None,
            };
            Some(Plan { regions: (1..=nodes).collect(), profile: RaftProfile::Wan, formation, round_trip, is_strict: true, steps })
        }

        tests!($($name)*);
    };
}

pub(crate) fn named(name: &str) -> Option<Plan> {
    common::named(name).or_else(|| rare::named(name))
}

/// Part of `make slow-test`.
mod common {
    use super::*;

    macro_rules! tests {
        ($($name:ident)*) => {$(
            #[test]
            fn $name() {
                crate::timeline(stringify!($name));
            }
        )*};
    }

    schedules! {
        a_clone_does_not_stop_the_original(3, Init): Clone(Follower(0)), Await(CloneRefused);
        a_link_cut_between_two_other_nodes_is_reported(3, Init):
            CutOneWay(Follower(0), Follower(1)) => 16, Await(Finds(Leader, LinkDown));
        a_dead_packet_link_is_reported_and_bypassed(3, Init): DropPackets(N0, N1) => 16, Await(Finds(N2, LinkDown));
        a_leader_that_nobody_can_dial_steps_down(3, Init): ClosePort(Leader) => 30, Await(Finds(Leader, NodeUnreachable));
        a_node_cut_off_from_the_leader_stays_in_the_map(3, Init): CutLink(Leader, Follower(0)) => 30, Await(Finds(Leader, LinkDown));
        packets_cross_a_chain_of_links(4, Init):
            CutLink(N0, N1), CutLink(N0, N2), CutLink(N2, N3) => 20, Await(Finds(N0, LinkDown));
        a_watch_keeps_no_client_of_nodes_that_restart_together(3, Init):
            Kill(N1), Kill(N2) => 7, StartAll, Await(Healthy), Restart(N1), Await(Healthy), Stop(N0) => 3;
        a_paused_leader_is_replaced_and_returns(3, Init): Pause(Leader) => 16, Await(Quorum(Leader));
        a_voter_with_a_full_disk_does_not_count(3, Init):
            SetDisk(Follower(0), Full) => 20, Await(Finds(Leader, RaftFault)), Drain(Leader), Await(CommandFailed);
        a_voter_with_a_stalled_disk_does_not_count(3, Init):
            SetDisk(Follower(0), Stalled) => 20, Await(Finds(Leader, RaftFault)), Drain(Leader), Await(CommandFailed);
        a_node_restarts_twice_on_a_read_only_disk(2, Init):
            SetDisk(N0, ReadOnly), Restart(N0) => 5, Restart(N0) => 20, Await(NewEpoch(N0)), Await(Finds(N1, RaftFault));
        a_slow_clock_keeps_no_node_from_starting(3, Init):
            Skew(N2, -30) => 3, Restart(N2) => 3, Kill(N0), Restart(N1) => 18, Await(Finds(N1, NodeClockWrong));
        a_quick_key_rotation_loses_no_secret(3, Init): RotateKey(None), Await(KeyReplaced), RestartAll => 5;
        a_forgotten_rotation_step_keeps_no_node_from_starting(3, Init):
            RotateKey(Some(1)), Await(KeyReplaced) => 4, RestartAll, Await(Healthy);
        a_voter_without_its_log_loses_no_write(3, Init):
            Kill(N2) => 6, Kill(N0), DeleteLog(N1), Start(2) => 18, Await(Finds(N2, RaftFault)), Await(Finds(N2, NoQuorum));
        a_node_that_has_moved_catches_up_from_a_snapshot(3, Init):
            Stop(N2) => 6, Compact => 2, Move(N2), Await(LogPurged(N2));
        a_mistaken_recovery_does_not_stop_the_majority(3, Init):
            Partition(0b001) => 10, Recover(N0) => 3, HealNetwork, Await(Finds(N0, FleetSplit)), Await(Finds(N1, FleetSplit));
        a_survivor_with_a_longer_log_does_not_keep_other_state(4, Init):
            Kill(N0) => 5, PowerOff(N1), PowerOff(N2), Kill(N3), Start(0) => 9, Recover(N0) => 3, Start(3), Await(Quorum(N3));
        two_fleets_with_one_mesh_key_are_reported(2, Init):
            Kill(N1), WipeDisk(N0) => 3, InitAlone(N0), Await(Quorum(N0)), Start(1), Await(Finds(N1, FleetSplit));
        a_restored_only_voter_is_reported(2, Init): BackUp(N0) => 8, Restore, Await(Finds(N1, FleetSplit));
        bootstrap_expect_does_not_count_a_dead_identity(3, Expect):
            Kill(N0), WipeDisk(N1), WipeDisk(N2) => 3, WipeDisk(N2) => 15, Await(Finds(N1, NoFleet));
        a_standalone_node_outlives_its_log(1, Standalone): DamageLog(N0), Await(Finds(N0, RaftFault));
        raft_holds_at_a_round_trip_of_600_ms(3, Init, 600): Steady, PowerOff(Leader) => 12, Steady;
    }
}

/// Part of `make sim-test`.
mod rare {
    use super::*;

    macro_rules! tests {
        ($($name:ident)*) => {
            #[test]
            #[ignore = "takes minutes: make sim-test"]
            fn rare_schedules_violate_no_invariant() {
                $(crate::timeline(stringify!($name));)*
            }
        };
    }

    schedules! {
        new_clients_are_reached_across_a_cut_link(4, Init): CutLink(N0, N1) => 2, Restart(N1) => 23, Await(Finds(N0, LinkDown));
        the_old_majority_does_not_return_as_a_second_fleet(3, Init):
            LoseMajority(0) => 8, Recover(N0) => 3, StartAll, Await(Finds(N1, FleetSplit)), Await(Finds(N2, FleetSplit)) => 1,
            Partition(0b001), RestartAll => 20, Await(Finds(N1, FleetSplit));
        a_recovery_does_not_fire_at_a_later_restart(4, Init):
            LoseMajority(1) => 8, Recover(N1) => 1, StartAll => 20, RestartRecovered, Await(Quorum(N1));
        of_two_recoveries_one_wins(4, Init):
            LoseMajority(0), CutLink(N0, N3) => 10, Recover(N0), Recover(N3) => 3, HealNetwork => 5;
        sides_that_have_given_up_each_other_report_it(3, Init):
            Partition(0b001), Kill(N2) => 10, Recover(N0), Recover(N1) => 3, HealNetwork,
            Await(Finds(N0, FleetSplit)), Await(Finds(N1, FleetSplit));
        a_node_that_joined_the_other_side_of_a_split_is_named(3, Init):
            Partition(0b001), Kill(N2) => 10, Recover(N0), Recover(N1) => 3, WipeDisk(N2), Await(Member(N2)), HealNetwork,
            Await(Finds(N2, FleetSplit));
        a_node_that_restarts_alone_keeps_presenting_the_next_key(3, Init):
            RotateKey(Some(1)), Await(KeyReplaced) => 4, Kill(N0), Kill(N2), Restart(N1) => 5, StartAll, Await(Healthy);
        a_new_node_does_not_yield_to_the_one_clock_that_it_can_compare(3, Init):
            CutLink(N0, N2), Skew(N1, -30) => 8, WipeDisk(N0), Await(NewEpoch(N0)) => 16;
        an_evicted_node_that_has_discarded_its_log_exits(4, Init):
            Kill(N0) => 5, PowerOff(N1), PowerOff(N2), Kill(N3), Start(0) => 9, Recover(N0) => 3, ClosePort(N3), Start(3),
            Await(Rebuilding(N3)), Evict(N3), Await(Evicted(N3));
        two_evicted_nodes_do_not_keep_each_other_running(5, Init):
            Partition(0b00011) => 10, Evict(N0) => 3, Evict(N1) => 3, HealNetwork, Await(Evicted(N0)), Await(Evicted(N1));
        a_restart_is_not_taken_for_a_clone(7, Init): Restart(Leader), Await(Healthy), Delay(51), Restart(Leader), Await(Healthy);
        a_node_that_only_a_discarded_log_knew_joins_again(4, Init):
            Kill(N0), WipeDisk(N3), Await(Member(N3)), PowerOff(N1), PowerOff(N2), Kill(N3), Start(0) => 9, Recover(N0) => 3,
            Start(3), Await(Quorum(N3));
        a_node_that_began_to_join_a_lost_fleet_joins_the_next(2, Init):
            Kill(N0) => 8, Recover(N1) => 3, ClosePort(N0), WipeDisk(N0) => 5, Await(Finds(N0, NoFleet)), WipeDisk(N1);
        votes_do_not_move_to_nodes_that_were_just_cut_off(5, Init):
            SetVoters(0b00111) => 5, Partition(0b11000) => 0.3, SetVoters(0b11001), Await(CommandFailed) => 26, Await(Quorum(N0));
        a_seed_that_has_just_started_does_not_let_a_clone_in(4, Init): Kill(N0) => 5, Start(0), Clone(N2), Await(CloneRefused);
        an_only_voter_without_its_log_does_not_elect_an_evicted_node(3, Init):
            Kill(N2) => 6, Evict(N2) => 3, SetVoters(0b001) => 5, Kill(N1), DeleteLog(N0), Await(Finds(N0, RaftFault)), Start(2),
            Await(Evicted(N2));
        an_evicted_node_whose_peers_were_all_replaced_is_reported(3, Init):
            Kill(N2) => 6, Evict(N2) => 3, SetVoters(0b001) => 3, WipeDisk(N1), Await(Member(N1)) => 2, Kill(N0) => 8,
            Recover(N1) => 3, Start(2), Await(Finds(N2, FleetSplit));
        a_removed_node_with_an_old_mesh_key_keeps_no_member_from_starting(2, Init):
            Kill(N0) => 8, Recover(N1) => 3, RotateKey(Some(0)), Await(KeyReplaced), Kill(N1), Start(0) => 3, Start(1),
            Await(Quorum(N1));
        a_second_recovery_follows_the_loss_of_the_only_recovered_log(4, Init):
            SetDisk(N3, Full) => 5, LoseMajority(2) => 8, Recover(N2), Await(Quorum(N2)) => 3, WipeDisk(N2);
        the_last_logs_are_not_discarded_for_a_recovery_that_has_lost_its_own(4, Init):
            Partition(0b001) => 10, Recover(N0) => 3, DamageLog(N0), Await(Finds(N0, RaftFault)), HealNetwork,
            Await(Finds(N1, FleetSplit));
        a_node_without_its_log_finds_one_that_has_moved(3, Init):
            Kill(N1), Move(N2) => 20, DeleteLog(N1) => 16, Await(Finds(N0, RaftFault));
        a_half_formed_fleet_does_not_block_the_real_one(2, Init):
            SetDisk(N0, Stalled), CutLink(N0, N1), WipeDisk(N0) => 3, InitAlone(N0), Await(CommandFailed);
        the_loss_of_every_log_has_a_remedy(2, Expect): DamageLog(N1), WipeDisk(N0), Await(Finds(N1, RaftFault));
        a_new_fleet_is_not_behind_the_log_of_a_lost_one(2, Init):
            Await(Healthy) => 40, DamageLog(N0) => 5, WipeDisk(N1), Await(Finds(N0, RaftFault));
        a_recovered_node_that_the_majority_has_evicted_is_reported_by_all(3, Init):
            Partition(0b001) => 10, Evict(N0) => 3, Recover(N0) => 3, HealNetwork => 22, Await(Finds(N1, FleetSplit)),
            Await(Finds(N2, FleetSplit));
        a_rejoin_ends_when_the_other_side_is_gone(2, Init):
            Kill(N1), WipeDisk(N0) => 3, InitAlone(N0), Await(Quorum(N0)), Start(1), Await(Finds(N0, FleetSplit)), Rejoin(N0) => 5,
            WipeDisk(N1);
        a_drained_only_voter_is_in_maintenance(2, Init): Drain(N0) => 2, Stop(N0) => 16, Await(Finds(N1, NodeMaintenance));
        five_voters_and_a_learner_hold_at_a_round_trip_of_600_ms(6, Expect, 600):
            Steady, Kill(Leader) => 12, Steady, StartAll, Await(Healthy), Stop(Leader) => 12, Steady;
    }
}

//! The fleet and the schedule of faults and commands that a seed stands for.
//!
//! A plan depends on the seed alone, so a seed keeps its meaning when the code under test changes.

use std::time::Duration;

use causeway_control::RaftProfile;
use causeway_proto::checks::Code;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::hardware::Disk;

/// A node, chosen by the role that it has when the action runs. Numbers wrap around.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    Leader,
    Follower(usize),
    Running(usize),
    Any(usize),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Action {
    /// SIGKILL: the page cache survives and peers see their connections close.
    Kill(Target),
    /// SIGTERM.
    Stop(Target),
    /// SIGSTOP, until the machine is started again.
    Pause(Target),
    PauseAll,
    /// Unsynced writes are lost, and the machine falls silent.
    PowerOff(Target),
    /// Powers off a majority of the voters, sparing this one.
    LoseMajority(usize),
    StartAll,
    Start(usize),
    Restart(Target),
    /// The machine comes back with an empty disk.
    WipeDisk(Target),
    /// The machine comes back with its identity, but without its Raft log.
    DeleteLog(Target),
    DamageLog(Target),
    SetDisk(Target, Disk),
    BackUp(Target),
    /// The machine that was backed up last comes back with that copy of its disk.
    Restore,
    /// Each running node takes a snapshot and purges its log, so that the others need a snapshot transfer.
    Compact,
    /// The machine comes back at another address.
    Move(Target),
    /// A copy of the running machine boots at another address.
    Clone(Target),
    /// Separates the machines whose bit is set from the others.
    Partition(u8),
    CutLink(Target, Target),
    /// The first cannot dial the second; connections in the other direction work.
    CutOneWay(Target, Target),
    ClosePort(Target),
    /// Cuts both directions of each link whose bit is set.
    CutLinks(u64),
    /// Control messages pass between the two, but the packet links fail, as on a path that drops large packets.
    DropPackets(Target, Target),
    HealNetwork,
    /// The longest one-way delay, in milliseconds.
    Delay(u64),
    /// Offsets one clock by this many seconds, and corrects all others.
    Skew(Target, i64),
    /// `raft recover --accept-loss`, whether it is needed or not.
    Recover(Target),
    /// Restarts the nodes that accepted a recovery.
    RestartRecovered,
    Drain(Target),
    Evict(Target),
    /// `node rejoin --accept-loss`, whether it is needed or not.
    Rejoin(Target),
    /// `cluster init --expect 1`, whether a fleet exists or not.
    InitAlone(Target),
    /// Makes voters of the machines whose bit is set.
    SetVoters(u8),
    /// Rotates the mesh key as fast as status allows. The last step may be forgotten on one machine.
    RotateKey(Option<usize>),
    RestartAll,
    /// Waits for a fact, which shows that a schedule reaches the situation that it is about.
    Await(Fact),
    /// Requires that writes and consistent reads succeed at every node for a while, without an election.
    Steady,
}

impl Action {
    /// Whether it destroys state or removes a node. After all other actions, the fleet must recover without a command.
    pub(crate) const fn may_need_repairs(self) -> bool {
        use Action::*;
        matches!(self, WipeDisk(_) | DeleteLog(_) | DamageLog(_) | Restore | Recover(_) | Rejoin(_) | Evict(_))
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Fact {
    /// The node's status has this finding.
    Finds(Target, Code),
    Quorum(Target),
    Healthy,
    Member(Target),
    /// It has discarded its log for a recovery, and has not received the new one.
    Rebuilding(Target),
    /// It has compacted its log, or installed a snapshot.
    LogPurged(Target),
    /// It runs with an epoch that none of its earlier processes had.
    NewEpoch(Target),
    /// It has exited as evicted.
    Evicted(Target),
    CloneRefused,
    /// A rotation has had its last step.
    KeyReplaced,
    CommandFailed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Formation {
    /// `cluster init`.
    Init,
    /// `enrolment.bootstrap_expect`.
    Expect,
    Standalone,
}

#[derive(Debug)]
pub(crate) struct Plan {
    /// The region of each machine.
    pub(crate) regions: Vec<u64>,
    pub(crate) profile: RaftProfile,
    pub(crate) formation: Formation,
    /// Between any two machines, from the start. Zero: a random delay of up to 20 ms each way.
    pub(crate) round_trip: Duration,
    /// An action without an effect fails the run.
    pub(crate) is_strict: bool,
    /// Each action, and the pause after it.
    pub(crate) steps: Vec<(Action, Duration)>,
}

impl Plan {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = [1_u64, 2, 2, 3, 3, 3, 4, 4, 5, 5, 6, 7][rng.random_range(0..12)];
        let region_count = rng.random_range(nodes.min(2)..=nodes);
        let regions = (0..nodes).map(|node| node % region_count + 1).collect();
        let profile = if rng.random_ratio(1, 5) { RaftProfile::Lan } else { RaftProfile::Wan };
        let formation = match rng.random_range(0..3) {
            0 => Formation::Expect,
            1 if nodes == 1 => Formation::Standalone,
            _ => Formation::Init,
        };
        let mut steps = Vec::new();
        for _ in 0..rng.random_range(1..=3) {
            // Faults overlap, and then last long enough for the time bounds to apply.
            for _ in 0..rng.random_range(1..=2) {
                steps.extend(
                    incident(&mut rng, nodes as usize, profile)
                        .into_iter()
                        .map(|(action, ms)| (action, Duration::from_millis(ms))),
                );
            }
            steps.last_mut().expect("an incident has actions").1 += Duration::from_secs(rng.random_range(17..32));
            for repair in [Action::HealNetwork, Action::StartAll] {
                if rng.random_bool(0.5) {
                    steps.push((repair, Duration::from_millis(rng.random_range(0..6000))));
                }
            }
        }
        Self { regions, profile, formation, round_trip: Duration::ZERO, is_strict: false, steps }
    }
}

fn target(rng: &mut StdRng) -> Target {
    match rng.random_range(0..3) {
        0 => Target::Leader,
        1 => Target::Follower(rng.random_range(0..8)),
        _ => Target::Any(rng.random_range(0..8)),
    }
}

/// One fault or command, or a few that tend to come together, each with the milliseconds until the next.
fn incident(rng: &mut StdRng, nodes: usize, profile: RaftProfile) -> Vec<(Action, u64)> {
    let (one, other, number) = (target(rng), target(rng), rng.random_range(0..8));
    let (short, long) = (rng.random_range(0..3000), rng.random_range(4000..9000));
    let (same, disk) = (Target::Any(number), [Disk::Full, Disk::ReadOnly, Disk::Stalled][rng.random_range(0..3)]);
    let single = match rng.random_range(0..40) {
        0 => Action::Kill(one),
        1 => Action::PowerOff(one),
        2 => Action::Restart(one),
        3 => Action::WipeDisk(one),
        4 => Action::Partition(rng.random()),
        5 | 6 => Action::CutLink(one, other),
        7 => Action::CutOneWay(one, other),
        8 => Action::ClosePort(one),
        9 => Action::CutLinks(rng.random()),
        // The `lan` profile is for round trips well below its heartbeat interval of 100 ms.
        10 if profile == RaftProfile::Lan => Action::Delay(rng.random_range(7..34)),
        10 => Action::Delay(rng.random_range(20..100)),
        11 => Action::Evict(one),
        12 => Action::SetVoters((number..number + if nodes < 3 { 1 } else { 3 }).map(|voter| 1_u8 << (voter % nodes)).sum()),
        13 => return vec![(Action::Drain(one), short / 100), (Action::Drain(other), short)],
        14 | 20 => return vec![(Action::SetDisk(one, disk), 16_000 + short), (Action::Drain(other), short)],
        15 => return vec![(Action::Clone(one), long)],
        16 => return vec![(Action::Skew(one, if rng.random() { 30 } else { -30 }), long), (Action::Restart(other), short)],
        17 => {
            let rotate = Action::RotateKey(rng.random_ratio(1, 3).then_some(number));
            return vec![(rotate, long), (Action::RestartAll, short)];
        }
        18 => {
            return vec![
                (Action::Kill(other), long),
                (Action::DeleteLog(one), 0),
                (Action::PowerOff(Target::Leader), 0),
                (Action::Start(number), short),
            ];
        }
        19 => return vec![(Action::LoseMajority(number), short), (Action::StartAll, short)],
        21 => Action::Stop(one),
        22 => Action::Pause(one),
        23 => {
            return vec![(if rng.random() { Action::PauseAll } else { Action::Pause(one) }, 2 * long), (Action::StartAll, short)];
        }
        24 => Action::Move(one),
        25 => Action::DropPackets(one, other),
        26 => Action::DamageLog(one),
        27 => Action::Rejoin(one),
        28 => return vec![(Action::SetDisk(same, disk), short), (Action::Restart(same), long), (Action::Restart(same), short)],
        29 => return vec![(Action::BackUp(one), long), (Action::Restore, short)],
        30 => return vec![(Action::Kill(one), long), (Action::Compact, short), (Action::StartAll, short)],
        31 => Action::Compact,
        32 => {
            return vec![
                (Action::Drain(same), 1000),
                (Action::Stop(same), long),
                (Action::Recover(Target::Running(number)), short),
            ];
        }
        33 => return vec![(Action::Kill(one), 0), (Action::WipeDisk(same), long), (Action::InitAlone(same), long)],
        34 => return vec![(Action::Partition(1 << (number % nodes)), 4000 + long), (Action::Recover(same), long)],
        _ => return recovery(rng),
    };
    vec![(single, short)]
}

/// Loss of quorum and a recovery, with the ways in which that goes wrong in practice.
fn recovery(rng: &mut StdRng) -> Vec<(Action, u64)> {
    let mut steps = Vec::new();
    let (spared, lagging) = (rng.random_range(0..8), rng.random_bool(0.4));
    if lagging {
        steps.push((Action::Kill(Target::Any(spared)), 5000));
    }
    steps.push((Action::LoseMajority(spared), 0));
    if lagging {
        steps.push((Action::Start(spared), 0));
    }
    steps.last_mut().expect("a step").1 = rng.random_range(4000..9000);
    for _ in 0..rng.random_range(1..=2) {
        steps.push((Action::Recover(Target::Running(rng.random_range(0..8))), rng.random_range(0..1500)));
    }
    if rng.random_ratio(1, 4) {
        // The voters return before anybody restarts the recovering node.
        steps.push((Action::StartAll, 20_000));
    }
    steps.push((Action::RestartRecovered, rng.random_range(2000..8000)));
    if rng.random() {
        steps.extend([(Action::Partition(1 << rng.random_range(0..3)), 0), (Action::StartAll, rng.random_range(0..8000))]);
        steps.push((Action::HealNetwork, 0));
    }
    steps
}

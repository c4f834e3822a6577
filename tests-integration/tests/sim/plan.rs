//! The fleet and the schedule of faults and commands that a seed stands for.
//!
//! A plan depends on the seed alone, so a seed keeps its meaning when the code under test changes. Any change to [`Plan::new`] gives the
//! seeds in `main.rs` other plans.

use std::time::Duration;

use causeway_control::RaftProfile;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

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
    FillDisk(Target),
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
    SetVoters(usize),
    /// Rotates the mesh key as fast as status allows. The last step may be forgotten on one machine.
    RotateKey(Option<usize>),
    RestartAll,
}

#[derive(Debug)]
pub(crate) struct Plan {
    /// The region of each machine.
    pub(crate) regions: Vec<u64>,
    pub(crate) profile: RaftProfile,
    /// Each action, and the pause after it.
    pub(crate) steps: Vec<(Action, Duration)>,
}

impl Plan {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = [3, 3, 3, 4, 4, 5, 5, 6, 7][rng.random_range(0..9)];
        let region_count = rng.random_range(2..=nodes);
        let regions = (0..nodes).map(|node| node % region_count + 1).collect();
        let profile = if rng.random_ratio(1, 5) { RaftProfile::Lan } else { RaftProfile::Wan };
        let mut steps = Vec::new();
        for _ in 0..rng.random_range(1..=3) {
            // Faults overlap, and then last long enough for the time bounds to apply.
            for _ in 0..rng.random_range(1..=2) {
                steps.extend(incident(&mut rng).into_iter().map(|(action, ms)| (action, Duration::from_millis(ms))));
            }
            steps.last_mut().expect("an incident has actions").1 += Duration::from_secs(rng.random_range(17..32));
            for repair in [Action::HealNetwork, Action::StartAll] {
                if rng.random_bool(0.5) {
                    steps.push((repair, Duration::from_millis(rng.random_range(0..6000))));
                }
            }
        }
        Self { regions, profile, steps }
    }

    /// The faults that were found in use, by name: three voters and a learner, each in a region of its own.
    pub(crate) fn scenario(name: &str) -> Option<Self> {
        use Action::*;
        use Target::*;
        let steps: &[(Action, u64)] = match name {
            "leader-port-closed" => &[(ClosePort(Leader), 30)],
            "leader-link-cut" => &[(CutLink(Leader, Follower(0)), 30)],
            // What is left is n0 - n3 - n1 - n2.
            "chain" => &[(CutLink(Any(0), Any(1)), 0), (CutLink(Any(0), Any(2)), 0), (CutLink(Any(2), Any(3)), 25)],
            "full-disk" => &[(FillDisk(Follower(0)), 20), (Drain(Leader), 10)],
            "slow-clock" => &[(Skew(Any(2), -30), 3), (Kill(Any(3)), 0), (Restart(Any(1)), 20)],
            "quick-rotation" => &[(RotateKey(None), 3), (RestartAll, 5)],
            "forgotten-rotation-step" => &[(RotateKey(Some(1)), 6), (RestartAll, 20)],
            "deleted-log" => &[(Kill(Any(2)), 6), (Kill(Any(0)), 0), (DeleteLog(Any(1)), 0), (Start(2), 20)],
            // The old majority has met the recovered fleet and exited. Its supervisors keep restarting it.
            "evicted-majority" => &[(LoseMajority(0), 6), (Recover(Any(0)), 3), (StartAll, 20), (Partition(0b0110), 20)],
            _ => return None,
        };
        let steps = steps.iter().map(|(action, seconds)| (*action, Duration::from_secs(*seconds))).collect();
        Some(Self { regions: vec![1, 2, 3, 4], profile: RaftProfile::Wan, steps })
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
fn incident(rng: &mut StdRng) -> Vec<(Action, u64)> {
    let (one, other, number) = (target(rng), target(rng), rng.random_range(0..8));
    let (short, long) = (rng.random_range(0..3000), rng.random_range(4000..9000));
    let single = match rng.random_range(0..24) {
        0 => Action::Kill(one),
        1 => Action::PowerOff(one),
        2 => Action::Restart(one),
        3 => Action::WipeDisk(one),
        4 => Action::Partition(rng.random()),
        5 | 6 => Action::CutLink(one, other),
        7 => Action::CutOneWay(one, other),
        8 => Action::ClosePort(one),
        9 => Action::CutLinks(rng.random()),
        10 => Action::Delay(rng.random_range(20..100)),
        11 => Action::Evict(one),
        12 => Action::SetVoters(number),
        13 => return vec![(Action::Drain(one), short / 100), (Action::Drain(other), short)],
        14 => return vec![(Action::FillDisk(one), 16_000 + short), (Action::Drain(other), short)],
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

#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;
use std::time::Instant;

use causeway_proto::id::{BootId, Epoch, RegionId};
use causeway_proto::presence::LogOp;
use proptest::prelude::*;

use super::*;
use crate::presence::{Command, OwnerLog, Table, WatchInput};

const OWN: NodeId = NodeId(1);
const OTHERS: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];
const BOOT: BootId = BootId([1; 16]);

/// The expected counts, from a scan of all claims.
fn walked(view: &PresenceView, space: KeySpace) -> PresenceCounts {
    let mut counts = PresenceCounts::default();
    view.for_each(space, |_, claims| {
        let valid: Vec<_> = claims.iter().filter(|claim| claim.validity.is_valid()).collect();
        counts.keys += usize::from(!valid.is_empty());
        counts.keys_in_region += usize::from(valid.iter().any(|claim| claim.own_region));
        counts.claims += valid.len();
        counts.home_claims += valid.iter().filter(|claim| claim.home).count();
        valid.iter().for_each(|claim| *counts.by_node.entry(claim.node).or_default() += 1);
    });
    counts
}

struct World {
    view: Arc<PresenceView>,
    log: OwnerLog,
    table: Table,
    epochs: [u64; OTHERS.len()],
    clock_us: u64,
}

/// A random step: its kind, node and key, and two flags.
type Step = (u8, usize, u8, bool, bool);

impl World {
    fn new() -> Self {
        let view = Arc::new(PresenceView::new(OWN, RegionId(1)));
        let log = OwnerLog::new(OWN, Epoch(1), BOOT, Arc::clone(&view));
        log.allow_all_spaces();
        Self { view, log, table: Table::default(), epochs: [1; OTHERS.len()], clock_us: 0 }
    }

    fn says(&self, node: usize, input: WatchInput) {
        // Rejected input changes nothing, and must not be counted.
        let _refused = self.view.ingest_watch(OTHERS[node], Epoch(self.epochs[node]), input, Instant::now());
    }

    fn applied(&mut self, command: &Command) {
        self.view.ingest_table(&self.table.apply(command).events);
    }

    fn take(&mut self, (kind, at, key, home, flag): Step) {
        self.clock_us += 1;
        let (node, epoch, clock_us) = (OTHERS[at], Epoch(self.epochs[at]), self.clock_us);
        // Few distinct keys in each space, so that claims collide.
        let key = ClaimKey::new(KeySpace::ALL[usize::from(key % 4)], [key / 4; 32]);
        let claim = LogOp::Claim { key, clock_us, home, behind_derper: flag && key.client().is_some() };
        let held = self.view.claims(&key).into_iter().find(|claim| claim.node == node);
        let op = match held {
            Some(held) if flag => LogOp::Release { key, clock_us: held.rank.clock_us, clean: home },
            _ => claim,
        };
        match kind {
            0 => drop(self.log.claim(key, home, clock_us).unwrap()),
            1 => drop(key.client().map(|client| self.log.claim_behind_derper(client, clock_us).unwrap())),
            2 => drop(self.log.rank_of(&key).map(|rank| self.log.release(key, rank, flag))),
            3..8 => self.says(at, WatchInput::Delta { first_seq: self.view.cursor(node).next_seq, ops: vec![op] }),
            8 => self.says(at, WatchInput::Snapshot { seq: self.view.cursor(node).next_seq + 1, ops: vec![claim] }),
            9 | 10 => self.says(at, WatchInput::Hello { boot_id: BOOT }),
            11 => {
                self.epochs[at] += 1;
                self.says(at, WatchInput::Hello { boot_id: BOOT });
            }
            12 => self.says(at, WatchInput::Down),
            13 => self.says(at, WatchInput::Heartbeat { hears: OTHERS.to_vec() }),
            14 => self.view.set_region(node, RegionId(1 + u64::from(flag))),
            15 | 16 => {
                let first_seq = self.table.owner(node).filter(|owner| owner.epoch == epoch).map_or(1, |owner| owner.seq + 1);
                self.applied(&Command::Apply { node, epoch, boot_id: BOOT, first_seq, ops: vec![op] });
            }
            17 => self.applied(&Command::Fence { node, epoch }),
            18 => self.applied(&Command::Unfence { node, epoch }),
            19 => self.applied(&Command::DropFenced { node, epoch }),
            20 => self.view.ingest_table_snapshot(&self.table.snapshot()),
            21 if home && flag => self.applied(&Command::Evict { node }),
            _ => self.view.sweep(),
        }
    }
}

proptest! {
    #[test]
    fn the_counts_that_are_kept_are_those_of_a_walk(
        steps in prop::collection::vec((0u8..23, 0..OTHERS.len(), 0u8..12, any::<bool>(), any::<bool>()), 0..120),
    ) {
        let mut world = World::new();
        for step in steps {
            world.take(step);
            for space in KeySpace::ALL {
                let (kept, walked) = (world.view.count(*space), walked(&world.view, *space));
                prop_assert_eq!((kept.claims, kept.home_claims, kept.by_node), (walked.claims, walked.home_claims, walked.by_node));
            }
        }
        world.view.sweep();
        for space in KeySpace::ALL {
            prop_assert_eq!(world.view.count(*space), walked(&world.view, *space));
        }
    }
}

#[test]
fn keys_are_counted_at_once_and_those_of_a_lost_owner_as_they_are_told() {
    let mut world = World::new();
    let keys = |world: &World| world.view.count(KeySpace::Derp).keys;
    world.take((0, 0, 0, true, false));
    world.take((9, 0, 0, false, false));
    world.take((3, 0, 4, false, false));
    assert_eq!((keys(&world), world.view.count(KeySpace::Session)), (2, PresenceCounts::default()));
    world.take((12, 0, 0, false, false));
    world.view.sweep();
    assert_eq!(keys(&world), 1);
}

//! Actions on the files of a data directory.

use std::fs;
use std::path::Path;
use std::time::Duration;

use causeway_control::testing::sim::{self, Side};

use crate::hardware::log_end;
use crate::world::{Checked, World, invariant};

/// A clone that has not exited by then is switched off.
const CLONE_LIFETIME: Duration = Duration::from_secs(4);
/// Stands for the data that no remedy may delete.
const USAGE_FILE: &str = "usage.redb";

/// A log that its node must not run Raft without.
pub(crate) struct LostLog {
    /// Its fleet and history. Votes in it mean nothing in any other.
    side: Option<Side>,
}

impl World {
    /// Deletes the data directory of a stopped machine.
    pub(crate) fn wipe(&mut self, machine: usize) {
        drop(fs::remove_dir_all(self.data_dir(machine)));
        let wiped = &mut self.machines[machine];
        (wiped.id, wiped.fleet, wiped.lost_log) = (None, None, None);
    }

    /// Returns whether there was a log.
    pub(crate) fn delete_log(&mut self, machine: usize) -> bool {
        let (dir, replica) = (self.data_dir(machine), self.history.last_replica(machine));
        let is_alone = replica.members.len() == 1;
        if is_alone {
            // It continues from its checkpoint, which has no claims.
            self.history.rewind(replica.side.clone());
        }
        let has_voted = dir.join("identity/voter").exists() && !is_alone;
        (self.machines[machine].fleet, self.machines[machine].lost_log) =
            (None, has_voted.then_some(LostLog { side: replica.side }));
        fs::remove_dir_all(dir.join("raft")).is_ok()
    }

    /// Overwrites part of the log's first record. Returns whether other records follow it.
    pub(crate) fn damage_log(&mut self, machine: usize) -> bool {
        let Some((file, 500..)) = log_end(&self.data_dir(machine)) else { return false };
        let mut bytes = fs::read(&file).unwrap();
        bytes[8..16].fill(0x5a);
        fs::write(file, bytes).unwrap();
        self.machines[machine].lost_log = Some(LostLog { side: self.history.last_replica(machine).side });
        true
    }

    /// A node that has lost its log takes no part in Raft, until a recovery begins another history.
    pub(crate) fn check_lost_logs(&mut self) -> Checked {
        for (machine, process) in self.running() {
            if let Some(lost) = self.machines[machine].lost_log.take_if(|_| process.raft().stopped_because.is_empty()) {
                let has_moved_on = sim::is_rebuilding(&process.handles) || process.replica().side != lost.side;
                invariant!(has_moved_on, "one history: n{machine} runs Raft although it has lost its log");
            }
        }
        Ok(())
    }

    pub(crate) fn back_up(&mut self, machine: usize) -> bool {
        let is_sound = self.process(machine).is_some() && self.machines[machine].lost_log.is_none();
        self.operator.backed_up = is_sound.then_some(machine);
        if is_sound {
            self.log(format_args!("back up the disk of n{machine}"));
            copy_dir(&self.data_dir(machine), &self.data_dir(machine).with_extension("backup"));
        }
        is_sound
    }

    pub(crate) fn restore(&mut self) -> bool {
        let Some(machine) = self.operator.backed_up.take() else { return false };
        self.log(format_args!("restore the disk of n{machine}"));
        self.stop(machine);
        let dir = self.data_dir(machine);
        if dir.join("identity/voter").exists() || self.history.last_replica(machine).members.len() == 1 {
            self.history.rewind(self.history.last_replica(machine).side);
        }
        copy_dir(&dir.with_extension("backup"), &dir);
        self.machines[machine].evicted_as = None;
        self.start(machine)
    }

    /// Only in a connected fleet: a clone that no peer can tell from a restart is a restored disk.
    pub(crate) fn boot_clone(&mut self, original: usize) -> bool {
        let is_known = (0..self.size()).any(|other| other != original && self.are_peers(other, original));
        if !is_known || self.stable_for() < Duration::from_secs(2) || self.hardware.lock().has_cuts() || self.cloned.is_some() {
            return false;
        }
        self.log(format_args!("boot a clone of n{original}"));
        let (spare, mut config) = (self.size(), self.machines[original].slot.borrow().config.clone());
        config.data_dir = self.data_dir(spare);
        copy_dir(&self.data_dir(original), &config.data_dir);
        self.machines[spare].slot.borrow_mut().config = config;
        self.cloned = Some((original, self.now()));
        self.start(spare)
    }

    pub(crate) fn end_clone(&mut self) {
        let now = self.now();
        if self.cloned.take_if(|(_, since)| *since + CLONE_LIFETIME <= now).is_some() {
            self.stop(self.size());
        }
    }

    pub(crate) fn write_usage(&self, machine: usize) {
        fs::create_dir_all(self.data_dir(machine)).unwrap();
        fs::write(self.data_dir(machine).join(USAGE_FILE), "").unwrap();
    }

    pub(crate) fn has_usage(&self, machine: usize) -> bool {
        self.data_dir(machine).join(USAGE_FILE).exists()
    }
}

/// Replaces `to`.
fn copy_dir(from: &Path, to: &Path) {
    drop(fs::remove_dir_all(to));
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy_dir(&from, &to) } else { fs::copy(from, to).map(drop).unwrap() }
    }
}

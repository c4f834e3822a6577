//! Applies the actions of a plan.

use std::path::Path;
use std::time::Duration;

use causeway_control::RaftProfile;
use rand::Rng;

use crate::plan::Action;
use crate::world::World;

/// A clone that has not exited by then is switched off.
const CLONE_LIFETIME: Duration = Duration::from_secs(4);

impl World {
    pub(crate) fn apply(&mut self, action: Action) {
        let size = self.size();
        match action {
            Action::Kill(target) => {
                let machine = self.announce("SIGKILL", self.resolve(target));
                self.stop(machine);
            }
            Action::PowerOff(target) => self.power_off(self.resolve(target)),
            Action::LoseMajority(spared) => {
                let voters = self.newest_status().voters;
                let others = voters.iter().filter_map(|id| self.machine_of(*id)).filter(|machine| *machine != spared % size);
                others.take(voters.len() / 2 + 1).collect::<Vec<_>>().into_iter().for_each(|machine| self.power_off(machine));
            }
            Action::StartAll => (0..size).for_each(|machine| self.start(machine)),
            Action::Start(machine) => self.start(machine % size),
            Action::Restart(target) => {
                let machine = self.announce("restart", self.resolve(target));
                self.restart(machine);
            }
            Action::RestartAll => {
                self.log("restart all running nodes");
                self.running().into_iter().for_each(|(machine, _)| self.restart(machine));
            }
            Action::WipeDisk(target) => self.delete(self.resolve(target), ""),
            Action::DeleteLog(target) => self.delete(self.resolve(target), "raft"),
            Action::FillDisk(target) => {
                let machine = self.announce("fill the disk of", self.resolve(target));
                self.hardware.lock().machines[machine].disk_full = true;
                self.disturb();
            }
            Action::Clone(target) => self.boot_clone(self.resolve(target)),
            Action::Partition(side) => self.cut(|from, to| (side >> from) & 1 != (side >> to) & 1),
            Action::CutLink(one, other) => {
                let (one, other) = (self.resolve(one), self.resolve(other));
                self.cut(|from, to| [(one, other), (other, one)].contains(&(from, to)));
            }
            Action::CutOneWay(one, other) => {
                let link = (self.resolve(one), self.resolve(other));
                self.cut(|from, to| (from, to) == link);
            }
            Action::ClosePort(target) => {
                let machine = self.resolve(target);
                self.cut(|_, to| to == machine);
            }
            Action::CutLinks(links) => self.cut(|from, to| (links >> (from.min(to) * 8 + from.max(to))) & 1 == 1),
            Action::HealNetwork if self.hardware.lock().has_cuts() => {
                self.log("heal the network");
                self.hardware.lock().heal();
                self.disturb();
            }
            Action::HealNetwork => {}
            Action::Delay(ms) => {
                // A heartbeat times out after its interval, so the `lan` profile needs a round trip well below 100 ms.
                let ms = if self.machines[0].slot.borrow().config.profile == RaftProfile::Lan { ms / 3 } else { ms };
                self.log(format_args!("delay messages by up to {ms} ms"));
                self.sim.set_max_message_latency(Duration::from_millis(ms));
                self.sim.set_message_latency_curve(1.0);
            }
            Action::Skew(target, seconds) => {
                let skewed = self.announce(&format!("shift by {seconds} s the clock of"), self.resolve(target));
                for (machine, hardware) in self.hardware.lock().machines.iter_mut().enumerate() {
                    hardware.clock_offset_s = if machine == skewed { seconds } else { 0 };
                }
                self.disturb();
            }
            Action::Recover(target) => drop(self.recover(self.resolve(target))),
            Action::RestartRecovered => self.restart_recovered(),
            Action::Drain(target) => self.drain(self.resolve(target)),
            Action::Evict(target) => self.evict_machine(self.resolve(target)),
            Action::SetVoters(first) => self.set_voters(first),
            Action::RotateKey(forgotten) => self.begin_rotation(forgotten.map(|machine| machine % size)),
        }
    }

    fn announce(&self, what: &str, machine: usize) -> usize {
        self.log(format_args!("{what} n{machine}"));
        machine
    }

    fn power_off(&mut self, machine: usize) {
        self.announce("power off", machine);
        self.stop(machine);
        self.hardware.lock().power_off(machine, self.rng.random());
    }

    fn cut(&mut self, is_cut: impl Fn(usize, usize) -> bool) {
        let links = (0..self.size()).flat_map(|from| (0..self.size()).map(move |to| (from, to)));
        let links: Vec<_> = links.filter(|(from, to)| from != to && is_cut(*from, *to)).collect();
        let names: Vec<String> = links.iter().map(|(from, to)| format!("n{from}>n{to}")).collect();
        self.log(format_args!("cut [{}]", names.join(" ")));
        links.into_iter().for_each(|(from, to)| self.hardware.lock().cut(from, to));
        self.disturb();
    }

    /// Restarts a machine without its data directory, or without a part of it.
    pub(crate) fn delete(&mut self, machine: usize, part: &str) {
        self.announce(&format!("delete data/{part} of"), machine);
        self.stop(machine);
        let dir = self.machines[machine].slot.borrow().config.data_dir.join(part);
        if dir.exists() {
            std::fs::remove_dir_all(dir).unwrap();
        }
        if part.is_empty() {
            self.machines[machine].id = None;
        }
        self.start(machine);
    }

    /// Only in a connected fleet: a clone that nobody can tell from a restart is a restored disk, which decision 006 rules out for voters.
    fn boot_clone(&mut self, original: usize) {
        let is_quiet = self.stable_for() >= Duration::from_secs(2) && !self.hardware.lock().has_cuts();
        if !is_quiet || self.cloned.is_some() || self.process(original).is_none_or(|process| !process.status().quorum) {
            return;
        }
        self.announce("boot a clone of", original);
        let (spare, mut config) = (self.size(), self.machines[original].slot.borrow().config.clone());
        let copy = self.machines[spare].slot.borrow().config.data_dir.clone();
        drop(std::fs::remove_dir_all(&copy));
        copy_dir(&std::mem::replace(&mut config.data_dir, copy.clone()), &copy);
        self.machines[spare].slot.borrow_mut().config = config;
        self.cloned = Some((original, self.now()));
        self.start(spare);
    }

    pub(crate) fn end_clone(&mut self) {
        let now = self.now();
        if self.cloned.take_if(|(_, since)| *since + CLONE_LIFETIME <= now).is_some() {
            self.stop(self.size());
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy_dir(&from, &to) } else { std::fs::copy(from, to).map(drop).unwrap() }
    }
}

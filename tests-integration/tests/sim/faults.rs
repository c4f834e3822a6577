//! Applies the actions of a plan.

use std::time::Duration;

use causeway_control::StartError;
use causeway_control::testing::sim;
use rand::Rng;

use crate::clients::BOUND;
use crate::hardware::{Disk, host_name};
use crate::plan::{Action, Fact, Target};
use crate::process::Exit;
use crate::world::{Checked, World, invariant};

impl World {
    /// Returns whether the action had an effect.
    pub(crate) fn apply(&mut self, action: Action) -> Checked<bool> {
        let size = self.size();
        self.operator.may_need_repairs |= action.may_need_repairs();
        Ok(match action {
            Action::Kill(target) => self.kill("SIGKILL", self.resolve(target)),
            Action::Stop(target) => self.stop_gracefully(self.resolve(target))?,
            Action::Pause(target) => self.pause(self.resolve(target)),
            Action::PauseAll => self.on_each(0..size, Self::pause),
            Action::PowerOff(target) => self.power_off(self.resolve(target)),
            Action::LoseMajority(spared) => {
                let voters = self.newest_status().voters;
                let others = voters.iter().filter_map(|id| self.machine_of(*id)).filter(|machine| *machine != spared % size);
                let lost: Vec<usize> = others.take(voters.len() / 2 + 1).collect();
                self.on_each(lost, Self::power_off)
            }
            Action::StartAll => self.on_each(0..size, Self::start),
            Action::Start(machine) => self.start(machine % size),
            Action::Restart(target) => self.while_stopped("restart", target, |_, _| true),
            Action::RestartAll => self.on_each(0..size, Self::restart_if_running),
            Action::Move(target) => self.while_stopped("change the address of", target, Self::change_address),
            Action::WipeDisk(target) => self.while_stopped("wipe the disk of", target, |world, machine| {
                world.wipe(machine);
                true
            }),
            Action::DeleteLog(target) => self.while_stopped("delete the log of", target, Self::delete_log),
            Action::DamageLog(target) => self.while_stopped("damage the log of", target, Self::damage_log),
            Action::SetDisk(target, disk) => self.set_disk(self.resolve(target), disk),
            Action::BackUp(target) => self.back_up(self.resolve(target)),
            Action::Restore => self.restore(),
            Action::Compact => self.on_each(0..size, Self::compact),
            Action::Clone(target) => self.boot_clone(self.resolve(target)),
            Action::Partition(side) => self.cut(|from, to| (side >> from) & 1 != (side >> to) & 1),
            Action::CutLink(one, other) => {
                let (one, other) = (self.resolve(one), self.resolve(other));
                self.cut(|from, to| [(one, other), (other, one)].contains(&(from, to)))
            }
            Action::CutOneWay(one, other) => {
                let link = (self.resolve(one), self.resolve(other));
                self.cut(|from, to| (from, to) == link)
            }
            Action::ClosePort(target) => {
                let machine = self.resolve(target);
                self.cut(|_, to| to == machine)
            }
            Action::CutLinks(links) => self.cut(|from, to| (links >> (from.min(to) * 8 + from.max(to))) & 1 == 1),
            Action::DropPackets(one, other) => self.drop_packets(self.resolve(one), self.resolve(other)),
            Action::HealNetwork => {
                let had_cuts = self.hardware.lock().has_cuts();
                self.hardware.lock().heal();
                had_cuts && self.changed("heal the network")
            }
            Action::Delay(ms) => {
                self.log(format_args!("delay messages by up to {ms} ms"));
                self.sim.set_max_message_latency(Duration::from_millis(ms));
                self.sim.set_message_latency_curve(1.0);
                true
            }
            Action::Skew(target, seconds) => {
                let skewed = self.resolve(target);
                for (machine, hardware) in self.hardware.lock().machines.iter_mut().enumerate() {
                    hardware.clock_offset_s = if machine == skewed { seconds } else { 0 };
                }
                self.changed(format_args!("shift the clock of n{skewed} by {seconds} s"))
            }
            Action::Recover(target) => self.recover(self.resolve(target)),
            Action::RestartRecovered => self.restart_recovered(),
            Action::Rejoin(target) => self.rejoin(self.resolve(target)),
            Action::InitAlone(target) => self.init(self.resolve(target), 1),
            Action::Drain(target) => self.drain(self.resolve(target)),
            Action::Evict(target) => self.evict_machine(self.resolve(target)),
            Action::SetVoters(voters) => self.set_voters(voters),
            Action::RotateKey(forgotten) => self.begin_rotation(forgotten.map(|machine| machine % size)),
            Action::Steady => self.check_steadiness().map(|()| true)?,
            Action::Await(fact) => self.holds(fact) || self.run_until(2 * BOUND, |world| world.holds(fact))?,
        })
    }

    fn holds(&self, fact: Fact) -> bool {
        let at = |target| self.process(self.resolve(target));
        match fact {
            Fact::Finds(observer, code) => {
                at(observer).is_some_and(|node| node.findings().iter().any(|finding| finding.code == code))
            }
            Fact::Quorum(target) => at(target).is_some_and(|node| node.status().quorum),
            Fact::Healthy => self.is_healthy(),
            Fact::Member(target) => at(target).is_some_and(|node| node.replica().members.contains(&node.id())),
            Fact::Rebuilding(target) => at(target).is_some_and(|node| sim::is_rebuilding(&node.handles)),
            Fact::LogPurged(target) => at(target).is_some_and(|node| node.raft().purged_index > 0),
            Fact::NewEpoch(target) => at(target).is_some() && !self.machines[self.resolve(target)].reuses_epoch,
            Fact::Evicted(target) => self.machines[self.resolve(target)].last_exit.as_ref().is_some_and(Exit::is_eviction),
            Fact::CloneRefused => matches!(self.machines[self.size()].last_exit, Some(Exit::AtStart(StartError::AlreadyRunning))),
            Fact::KeyReplaced => self.operator.rotation.is_none(),
            Fact::CommandFailed => self.operator.last_command_failed,
        }
    }

    /// Returns whether `action` had an effect on any of the machines.
    pub(crate) fn on_each(
        &mut self,
        machines: impl IntoIterator<Item = usize>,
        action: impl Fn(&mut Self, usize) -> bool,
    ) -> bool {
        machines.into_iter().fold(false, |any, machine| action(self, machine) | any)
    }

    /// Logs a change, from which the time bounds count again.
    fn changed(&mut self, what: impl std::fmt::Display) -> bool {
        self.log(what);
        self.disturb();
        true
    }

    fn kill(&mut self, why: &str, machine: usize) -> bool {
        let was_up = self.machines[machine].executor.is_some();
        self.log(format_args!("{why} n{machine}"));
        self.stop(machine);
        was_up
    }

    pub(crate) fn restart_if_running(&mut self, machine: usize) -> bool {
        self.process(machine).is_some() && self.kill("restart", machine) && self.start(machine)
    }

    fn while_stopped(&mut self, what: &str, target: Target, action: impl FnOnce(&mut Self, usize) -> bool) -> bool {
        let machine = self.resolve(target);
        self.kill(what, machine);
        action(self, machine) & self.start(machine)
    }

    /// As `causewayd` does on SIGTERM.
    fn stop_gracefully(&mut self, machine: usize) -> Checked<bool> {
        let Some(process) = self.process(machine) else { return Ok(false) };
        self.changed(format_args!("SIGTERM n{machine}"));
        let (admin, cancel) = (process.handles.admin.clone(), process.cancel.clone());
        let stopping = process.runtime.spawn(async move {
            admin.hand_over_leadership().await;
            cancel.cancel();
        });
        drop(process);
        let has_stopped = self.run_until(BOUND, |_| stopping.is_finished())?;
        invariant!(has_stopped, "availability: n{machine} does not finish its shutdown");
        self.stop(machine);
        Ok(true)
    }

    fn pause(&mut self, machine: usize) -> bool {
        if self.process(machine).is_none() {
            return false;
        }
        self.disconnect_clients(machine);
        self.machines[machine].executor.as_mut().unwrap().is_paused = true;
        self.changed(format_args!("pause n{machine}"))
    }

    fn power_off(&mut self, machine: usize) -> bool {
        let was_up = self.kill("power off", machine);
        self.hardware.lock().power_off(machine, self.rng.random());
        was_up
    }

    /// The other nodes find the new address among their seeds from their next start.
    fn change_address(&mut self, machine: usize) -> bool {
        self.hardware.lock().machines[machine].port += 1;
        let address = format!("{}:{}", host_name(machine), self.hardware.lock().machines[machine].port);
        self.machines.iter().for_each(|other| other.slot.borrow_mut().config.seeds.static_list[machine].clone_from(&address));
        self.machines[machine].slot.borrow_mut().config.record.mesh_addr = address;
        true
    }

    pub(crate) fn set_disk(&mut self, machine: usize, disk: Disk) -> bool {
        let before = std::mem::replace(&mut self.hardware.lock().machines[machine].disk, disk);
        self.hardware.lock().machines[machine].disk_failed_at.take_if(|_| before != disk);
        before != disk && self.changed(format_args!("the disk of n{machine} is now {disk:?}"))
    }

    fn compact(&mut self, machine: usize) -> bool {
        let Some(process) = self.process(machine) else { return false };
        self.log(format_args!("compact the log of n{machine}"));
        process.runtime.spawn(sim::compact(&process.handles));
        true
    }

    fn drop_packets(&mut self, one: usize, other: usize) -> bool {
        if one != other {
            self.hardware.lock().drop_packets(one, other);
        }
        one != other && self.changed(format_args!("drop packets between n{one} and n{other}"))
    }

    fn cut(&mut self, is_cut: impl Fn(usize, usize) -> bool) -> bool {
        let links = (0..self.size()).flat_map(|from| (0..self.size()).map(move |to| (from, to)));
        let links: Vec<_> = links.filter(|(from, to)| from != to && is_cut(*from, *to)).collect();
        let names: Vec<String> = links.iter().map(|(from, to)| format!("n{from}>n{to}")).collect();
        links.into_iter().for_each(|(from, to)| self.hardware.lock().cut(from, to));
        !names.is_empty() && self.changed(format_args!("cut [{}]", names.join(" ")))
    }
}

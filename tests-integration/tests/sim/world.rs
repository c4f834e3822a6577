//! The simulated fleet: its machines, their supervisor, and the main loop.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use causeway_control::{Config, Seeds};
use causeway_proto::id::{Epoch, NodeId};
use causeway_proto::key::MeshKey;
use causeway_rpc::v1;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tempfile::TempDir;

use crate::clients::Clients;
use crate::disks::LostLog;
use crate::hardware::{self, Hardware, MESH_PORT, host_name};
use crate::history::History;
use crate::mirrors::Mirror;
use crate::operator::Operator;
use crate::plan::{Formation, Plan, Target};
use crate::process::{Executor, Exit, Process, Slot};

const TICK: Duration = Duration::from_millis(10);
/// Between rounds of client traffic and checks.
const ROUND: Duration = Duration::from_millis(500);
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// `raft.settle_seconds`, and the map's `grace_seconds`.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(10);

/// A broken invariant.
#[derive(Debug)]
pub(crate) struct Violation(pub(crate) String);

pub(crate) type Checked<T = ()> = Result<T, Violation>;

/// Returns a [`Violation`] unless the condition holds.
macro_rules! invariant {
    ($holds:expr, $($message:tt)*) => {
        let holds: bool = $holds;
        if !holds {
            return Err($crate::world::Violation(format!($($message)*)));
        }
    };
}
pub(crate) use invariant;

pub(crate) struct Machine {
    pub(crate) slot: Rc<RefCell<Slot>>,
    pub(crate) executor: Option<Executor>,
    /// The node that last ran on this disk.
    pub(crate) id: Option<NodeId>,
    /// The node that has exited here because it was evicted, and could record that.
    pub(crate) evicted_as: Option<NodeId>,
    restart_at: Option<Duration>,
    /// Why it is down, if it exited by itself and has not started since.
    pub(crate) last_exit: Option<Exit>,
    /// The highest epoch that the node has used.
    epoch: Epoch,
    /// The running process has an epoch that an earlier one had, because the disk was read-only or restored.
    pub(crate) reuses_epoch: bool,
    /// The fleet whose state is on this disk.
    pub(crate) fleet: Option<String>,
    /// Its log was damaged, or deleted with votes in it.
    pub(crate) lost_log: Option<LostLog>,
    /// The consumers of the running process's presence watch.
    pub(crate) mirrors: Vec<Mirror>,
}

pub(crate) struct World {
    pub(crate) sim: turmoil::Sim<'static>,
    pub(crate) hardware: Hardware,
    /// The fleet's machines, then the spare one on which clones boot.
    pub(crate) machines: Vec<Machine>,
    pub(crate) rng: StdRng,
    /// When a process, link, disk or clock last changed. Time bounds count from here.
    pub(crate) disturbed_at: Duration,
    /// The voter sets in each running node's log, and since when they have been that.
    pub(crate) voters: (Vec<Vec<BTreeSet<NodeId>>>, Duration),
    /// Whether a change of voters was under way at `disturbed_at`, so that it may be stuck through no fault of the leader.
    pub(crate) was_changing_voters: bool,
    pub(crate) clients: Clients,
    pub(crate) history: History,
    pub(crate) operator: Operator,
    /// The clone's original, which must keep running.
    pub(crate) cloned: Option<(usize, Duration)>,
    /// See [`Plan::round_trip`].
    pub(crate) round_trip: Duration,
    dir: TempDir,
}

impl World {
    pub(crate) fn new(seed: u64, plan: &Plan) -> Self {
        // Syncs are simulated, so real ones would only cost time.
        let prefix = format!("causeway-sim-{}-", std::process::id());
        let dir = TempDir::with_prefix_in(&prefix, "/dev/shm").or_else(|_| TempDir::with_prefix(&prefix)).unwrap();
        let hardware = Hardware::default();
        causeway_control::testing::sim::install(hardware.clone());
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(TICK)
            .min_message_latency(plan.round_trip / 2)
            .max_message_latency(Duration::from_millis(20).max(plan.round_trip / 2))
            .tcp_capacity(1024)
            .enable_random_order()
            .build();
        let (size, mesh_key) = (plan.regions.len(), MeshKey::generate());
        let address = |machine| format!("{}:{MESH_PORT}", host_name(machine));
        let mut machines = Vec::new();
        for (machine, region) in plan.regions.iter().chain(&[1]).enumerate() {
            let name = host_name(machine);
            let record = v1::NodeRecord {
                region: Some(v1::Region { id: *region, code: format!("r{region}"), ..Default::default() }),
                mesh_addr: address(machine),
                relay: Some(v1::RelayEndpoint { host_name: format!("{name}.test"), derp_port: 443, ..Default::default() }),
                ..Default::default()
            };
            let config = Config {
                data_dir: dir.path().join(&name),
                name: name.clone(),
                mesh_key: mesh_key.clone(),
                mesh_key_next: None,
                record,
                seeds: Seeds { static_list: (0..size).map(address).collect(), ..Seeds::default() },
                profile: plan.profile,
                voter_eligible: true,
                settle_time: SETTLE_TIME,
                standalone: plan.formation == Formation::Standalone,
            };
            hardware.lock().machines.push(hardware::Machine::with_dir(config.data_dir.clone()));
            let bootstrap_expect = (plan.formation == Formation::Expect).then_some(size as u32);
            let hardware = hardware.clone();
            sim.host(name, move || crate::kernel::run(machine, hardware.clone()));
            machines.push(Machine {
                slot: Rc::new(RefCell::new(Slot { config, bootstrap_expect, process: None, exit: None })),
                executor: None,
                id: None,
                evicted_as: None,
                restart_at: None,
                last_exit: None,
                epoch: Epoch(0),
                reuses_epoch: false,
                fleet: None,
                lost_log: None,
                mirrors: Vec::new(),
            });
        }
        Self {
            sim,
            hardware,
            machines,
            rng: StdRng::seed_from_u64(!seed),
            disturbed_at: Duration::ZERO,
            voters: Default::default(),
            was_changing_voters: false,
            clients: Clients::default(),
            history: History::default(),
            operator: Operator::default(),
            cloned: None,
            round_trip: plan.round_trip,
            dir,
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Adds a line to the timeline.
    pub(crate) fn log(&self, line: impl std::fmt::Display) {
        let line = line.to_string().replace(self.dir.path().to_str().unwrap(), "");
        println!("{:7.2}  {line}", self.now().as_secs_f64());
    }

    pub(crate) const fn size(&self) -> usize {
        self.machines.len() - 1
    }

    /// The machine's node, unless it is down, starting or paused.
    pub(crate) fn process(&self, machine: usize) -> Option<Rc<Process>> {
        let machine = &self.machines[machine];
        machine.slot.borrow().process.clone().filter(|_| machine.executor.as_ref().is_some_and(|executor| !executor.is_paused))
    }

    pub(crate) fn data_dir(&self, machine: usize) -> PathBuf {
        self.machines[machine].slot.borrow().config.data_dir.clone()
    }

    /// The fleet's running nodes, with their machines.
    pub(crate) fn running(&self) -> Vec<(usize, Rc<Process>)> {
        (0..self.size()).filter_map(|machine| Some((machine, self.process(machine)?))).collect()
    }

    pub(crate) fn machine_of(&self, id: u64) -> Option<usize> {
        self.machines[..self.size()].iter().position(|machine| machine.id == Some(NodeId(id)))
    }

    /// The status at the node that has applied the most.
    pub(crate) fn newest_status(&self) -> v1::ClusterStatus {
        let newest = self.running().into_iter().max_by_key(|(_, process)| {
            (process.replica().side.map(|side| side.history), process.applied().proposer, process.applied().index)
        });
        newest.map(|(_, process)| process.status()).unwrap_or_default()
    }

    pub(crate) fn resolve(&self, target: Target) -> usize {
        let status = self.newest_status();
        let (ids, number): (Vec<u64>, usize) = match target {
            Target::Leader => (vec![status.leader], 0),
            Target::Follower(number) => (status.voters.iter().copied().filter(|id| *id != status.leader).collect(), number),
            Target::Running(number) => (self.running().iter().map(|(_, process)| process.id().0).collect(), number),
            Target::Any(number) => (Vec::new(), number),
        };
        let machines: Vec<usize> = ids.into_iter().filter_map(|id| self.machine_of(id)).collect();
        if machines.is_empty() { number % self.size() } else { machines[number % machines.len()] }
    }

    pub(crate) fn stable_for(&self) -> Duration {
        self.now() - self.disturbed_at
    }

    pub(crate) fn disturb(&mut self) {
        self.disturbed_at = self.now();
    }

    pub(crate) fn stop(&mut self, machine: usize) {
        let mut slot = self.machines[machine].slot.borrow_mut();
        let process = slot.process.take();
        slot.exit = None;
        drop(slot);
        self.machines[machine].executor = None;
        self.machines[machine].restart_at = None;
        self.machines[machine].mirrors.clear();
        self.sim.crash(host_name(machine));
        if process.is_some() {
            self.disturb();
        }
    }

    /// Starts or resumes the machine's process. Returns whether it was down or paused.
    pub(crate) fn start(&mut self, machine: usize) -> bool {
        let Machine { executor, slot, restart_at, .. } = &mut self.machines[machine];
        let Some(executor) = executor else {
            (*executor, *restart_at) = (Some(Executor::start(machine, self.hardware.clone(), Rc::clone(slot))), None);
            self.sim.bounce(host_name(machine));
            return true;
        };
        let was_paused = std::mem::take(&mut executor.is_paused);
        if was_paused {
            self.log(format_args!("resume n{machine}"));
            self.disturb();
        }
        was_paused
    }

    /// Notices starts and exits, and restarts a node that has exited, as the systemd unit does.
    fn supervise(&mut self) -> Checked {
        for machine in 0..self.machines.len() {
            let name = host_name(machine);
            if let Some(process) = self.process(machine).filter(|process| process.started_at + TICK == self.now()) {
                self.log(format_args!("{name} runs as {}, epoch {}", process.id(), process.handles.epoch));
                let is_back = self.machines[machine].evicted_as == Some(process.id());
                invariant!(!is_back, "one history: {name} runs again after it has learned that it is evicted");
                let started = &mut self.machines[machine];
                if started.id.replace(process.id()) != Some(process.id()) {
                    started.epoch = Epoch(0);
                }
                (started.reuses_epoch, started.last_exit) = (process.handles.epoch <= started.epoch, None);
                started.epoch = started.epoch.max(process.handles.epoch);
                self.operator.may_need_repairs |= started.reuses_epoch;
                self.disturb();
            }
            let exit: Option<Exit> = self.machines[machine].slot.borrow_mut().exit.take();
            if let Some(exit) = exit {
                if self.machines[machine].last_exit.as_ref().is_none_or(|last| last.to_string() != exit.to_string()) {
                    self.log(format_args!("{name} exits: {exit}"));
                }
                self.check_exit(machine, &exit)?;
                if exit.is_eviction() && !self.hardware.lock().machines[machine].refuses_writes() {
                    self.machines[machine].evicted_as = self.machines[machine].id;
                }
                self.stop(machine);
                self.machines[machine].last_exit = Some(exit);
                self.machines[machine].restart_at = (machine < self.size()).then(|| self.now() + RESTART_DELAY);
            }
            if self.machines[machine].restart_at.is_some_and(|at| at <= self.now()) {
                self.start(machine);
            }
        }
        Ok(())
    }

    /// Runs until `done` holds or `limit` has passed, checking the invariants throughout. Returns whether `done` holds.
    pub(crate) fn run_until(&mut self, limit: Duration, mut done: impl FnMut(&Self) -> bool) -> Checked<bool> {
        let deadline = self.now() + limit;
        while self.now() < deadline {
            self.hardware.lock().now = self.now();
            self.sim.step().unwrap();
            for (machine, Machine { executor, .. }) in self.machines.iter_mut().enumerate() {
                let _span = tracing::error_span!("node", machine).entered();
                executor.iter_mut().for_each(|executor| executor.run_for(TICK));
            }
            self.notice_change_of_voters();
            self.supervise()?;
            self.check_replicas()?;
            self.check_mirrors()?;
            self.collect_replies()?;
            self.continue_rotation();
            if self.now().as_millis().is_multiple_of(ROUND.as_millis()) {
                self.check_removals()?;
                self.check_lost_logs()?;
                self.report_packet_links();
                self.end_clone();
                self.move_clients();
                self.send_packets()?;
                self.read_and_write();
                self.check_acknowledged_writes()?;
                self.check_status()?;
                if done(self) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub(crate) fn run_for(&mut self, time: Duration) -> Checked {
        self.run_until(time, |_| false).map(drop)
    }
}

/// Forms the fleet, applies the plan, and checks that the fleet recovers.
pub(crate) fn simulate(seed: u64, plan: &Plan) -> Checked {
    let mut world = World::new(seed, plan);
    world.log(format_args!("seed {seed}: regions {:?}, {:?} timing, {:?}", plan.regions, plan.profile, plan.formation));
    let mut run = || {
        world.form_fleet(plan.formation)?;
        for (action, pause) in &plan.steps {
            if !world.apply(*action)? {
                invariant!(!plan.is_strict, "schedule: {action:?} has no effect, so the run does not reach its fault");
                world.log(format_args!("no effect: {action:?}"));
            }
            world.run_for(*pause)?;
        }
        world.converge()
    };
    let result = run();
    if let Err(Violation(violation)) = &result {
        for (machine, process) in world.running() {
            let (status, applied) = (process.status(), process.applied().index);
            world.log(format_args!("n{machine}: applied {applied}, quorum {}, problems {:#?}", status.quorum, status.problems));
        }
        world.log(format_args!("VIOLATION {violation}"));
    }
    (0..world.machines.len()).for_each(|machine| world.stop(machine));
    result
}

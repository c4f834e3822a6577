//! Runs the steps of an apply, in their order. It may be interrupted at any point: the next plan has the remaining steps.

use std::collections::BTreeSet;
use std::io::stderr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_proto::key::MeshKey;
use causeway_proto::time::whole_ms;
use futures::future::{join_all, try_join_all};

use super::desired::Desired;
use super::fleet::{Fleet, Status};
use super::host::Host;
use super::host::programs::Comparison;
use super::inventory::Inventory;
use super::observe::Observed;
use super::plan::{Plan, Task};
use super::scope::Place;
use super::server::Server;
use super::step::{Action, Step};
use super::steps::Steps;
use super::{key_history, link, membership, policy, verify};
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, write_atomically};
use crate::base::output::{Format, Output, note};
use crate::client::connection::{DEFAULT_TIMEOUT, Settings};
use crate::install::machine::remote::birth;
use crate::install::machine::spec::Wanted;
use crate::install::paths::{ADOPTED, BIRTH, INVENTORY, KEY_HISTORY, PENDING};
use crate::observe::health::Summary;
use crate::operate::formation;
use crate::operate::leave::GoArgs;
use crate::operate::rollout::RolloutArgs;

/// The time limit for each step of a node's upgrade.
const UPGRADE_WAIT: Duration = Duration::from_mins(10);
/// How long a node may wait for the maintenance lease before it restarts or leaves.
const TURN_WAIT: Duration = Duration::from_mins(30);
/// How long a fleet may be silent before a node leaves without it.
const SILENCE_WAIT: Duration = Duration::from_secs(30);

/// How a running node leaves its fleet.
pub(super) const fn leaving(successor: bool) -> GoArgs {
    GoArgs { successor, wait: TURN_WAIT, after: SILENCE_WAIT }
}

/// Runs `steps`, and waits until the fleet is healthy. The warnings of `causeway status` are printed as notes.
pub(crate) async fn run(desired: &Desired, observed: &Observed, steps: &Steps, settings: &Settings) -> Result<Status, Failure> {
    let mut apply = Apply::new(desired, observed, settings);
    // The policy comes before the checks, because nothing may delay a revocation.
    let (policy, rest) =
        steps.list.split_at(usize::from(steps.list.first().is_some_and(|step| step.action == Action::ApplyPolicy)));
    apply.run(policy).await?;
    let problems = if steps.refusals.is_empty() { apply.check(rest).await } else { steps.refusals.clone() };
    if !problems.is_empty() {
        // Delete the uploads now, because the next apply may no longer declare those servers.
        join_all(observed.survey.servers.iter().map(|server| server.host.tidy())).await;
        let outcome = if policy.is_empty() { "Nothing was changed." } else { "The policy is in force, but no node was changed." };
        return Err(anyhow!("{}\n{outcome}", problems.join("\n")).into());
    }
    apply.run(rest).await?;
    if !steps.problems.is_empty() {
        let outcome = if steps.list.is_empty() { "Nothing was changed." } else { "The other steps of the plan are done." };
        return Err(anyhow!("{}\n{outcome}", steps.problems.join("\n")).into());
    }
    apply.finish().await
}

pub(super) struct Apply<'a> {
    desired: &'a Desired,
    observed: &'a Observed,
    plan: Plan<'a>,
    settings: &'a Settings,
    /// The mesh key and the seeds of a new node.
    key: MeshKey,
    seeds: Vec<String>,
    history: String,
    inventory: Inventory,
    /// The nodes that are running now.
    running: Vec<Place>,
    /// Whether the fleet has the declared policy, if any.
    has_policy: bool,
    /// Whether the declared nodes were seen to serve.
    serves: bool,
}

impl<'a> Apply<'a> {
    pub(super) fn new(desired: &'a Desired, observed: &'a Observed, settings: &'a Settings) -> Self {
        let (survey, plan) = (&observed.survey, Plan::new(desired, &observed.survey, observed.key.as_ref()));
        let key = plan.keys.as_ref().and_then(|keys| keys.current.clone()).unwrap_or_else(MeshKey::generate);
        let history = plan.keys.as_ref().map(|keys| keys.history.join("\n")).filter(|history| !history.is_empty());
        // Add the mesh addresses of the reachable members to the declared seeds. An adopted node may use another mesh port, and a
        // node that has yet to move or be removed is still at an undeclared address.
        let heard = survey.all().flat_map(Server::heard).map(|member| member.mesh_addr.clone());
        let seeds: BTreeSet<String> = desired.seeds.iter().cloned().chain(heard).filter(|seed| !seed.is_empty()).collect();
        let is_running = |server: &&Server| {
            server.fleet().is_some()
                || plan.tasks.iter().any(|task| !task.is_new() && task.name() == server.name() && server.found.is_running)
        };
        Self {
            desired,
            observed,
            settings,
            history: history.unwrap_or_else(|| key_history::digest(&key)),
            key,
            seeds: seeds.into_iter().collect(),
            inventory: plan.inventory(desired, &observed.link.former),
            running: survey.all().filter(is_running).map(Server::place).collect(),
            has_policy: observed.fleet.is_some() || !desired.has_policy(),
            serves: false,
            plan,
        }
    }

    fn task(&self, step: &Step) -> Result<&Task<'a>, Failure> {
        Ok(self
            .plan
            .tasks
            .iter()
            .find(|task| task.name() == step.node)
            .with_context(|| format!("{} is not declared", step.node))?)
    }

    /// Copies the release to the servers that need it, and returns why a step would fail.
    async fn check(&self, steps: &[Step]) -> Vec<String> {
        use Action::{Drain, Install, Reload, Restart, Start, Upgrade};
        let removes = steps.iter().any(|step| matches!(step.action, Drain { .. }));
        let peer = self.observed.survey.all().find(|server| server.fleet().is_some() && removes);
        let is_affected = |task: &&Task<'_>| {
            steps
                .iter()
                .any(|step| step.node == task.name() && matches!(step.action, Install | Start | Reload | Restart | Upgrade))
        };
        let checks = self.plan.tasks.iter().filter(is_affected).map(|task| {
            let peer = peer.filter(|_| task.is_new()).map(|server| (&*server.host, &server.found));
            task.server.host.prepare(task.desired, &task.server.found, task.is_new(), peer)
        });
        let link = async {
            if steps.iter().any(|step| step.action == Action::Link) { link::prepare(self.desired).await } else { Ok(()) }
        };
        let (checked, link) = tokio::join!(join_all(checks), link);
        checked.into_iter().chain([link]).filter_map(|outcome| Some(outcome.err()?.to_string())).collect()
    }

    pub(super) async fn run(&mut self, steps: &[Step]) -> Result<(), Failure> {
        use Action::{Install, Register, Reload, Restart, Start, Upgrade};
        // Neighbours of these kinds run together. Where that matters, the fleet lets one node go at a time.
        let is_batch = |one: &Step, other: &Step| {
            one.action == other.action && matches!(one.action, Install | Start | Register | Reload | Restart | Upgrade)
        };
        for batch in steps.chunk_by(is_batch) {
            batch.iter().for_each(|step| note(&step.to_string()));
            let lines: Vec<String> = batch.iter().map(Step::to_string).collect();
            let failed = |failure: Failure| Failure::Other {
                code: failure.code(),
                text: format!("failed to {}: {failure}", lines.join(", ")),
            };
            Box::pin(self.take(batch)).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn take(&mut self, batch: &[Step]) -> Result<(), Failure> {
        let (desired, step) = (self.desired, &batch[0]);
        match step.action {
            Action::ApplyPolicy => {
                Fleet::with_reachable(&self.running, async |nodes| policy::apply(desired, nodes, self.settings).await).await?;
                self.has_policy = true;
            }
            Action::Record => {
                let installed = self.observed.survey.all().filter(|server| !server.found.is_empty());
                try_join_all(installed.map(|server| self.record(&*server.host))).await?;
            }
            Action::Forget => {
                self.inventory = desired.inventory(Some(&self.inventory));
                try_join_all(desired.nodes.iter().map(|node| self.record(&*node.host))).await?;
            }
            Action::Adopt => {
                let (task, Server { host, found, .. }) = self.task(step).map(|task| (task, task.server))?;
                host.store(ADOPTED, &found.config).await?;
                host.store(BIRTH, &birth(task.name(), task.desired.wanted.generation)).await?;
            }
            Action::Register => self.for_each(batch, async |task, _| task.server.host.register(task.desired).await).await?,
            Action::Undrain => {
                let node = self.task(step)?.server.asked().context("it does not run")?;
                node.open(DEFAULT_TIMEOUT).await?.undrain(node.id().await?).await?;
            }
            Action::Start | Action::Install => {
                self.for_each(batch, async |task, _| self.start(task).await).await?;
                for step in batch {
                    let place = (step.node.clone(), self.task(step)?.server.place().1);
                    self.running.retain(|(name, host)| *name != place.0 || host.address() != place.1.address());
                    self.running.push(place);
                }
            }
            Action::Reload | Action::Restart => self.for_each(batch, async |task, step| self.configure(task, step).await).await?,
            Action::Form | Action::Members => {
                membership::settle(desired, &self.fleet().await?, &self.plan.absent().collect::<Vec<_>>()).await?;
            }
            Action::Rotate => {
                let key = self.observed.key.as_ref().context("no mesh key is declared")?;
                self.fleet().await?.change_mesh_key(key, desired.wait).await?;
                self.key = key.clone();
            }
            Action::Upgrade => self.upgrade(batch).await?,
            Action::SetMap => {
                let settings = desired.derp_map.as_ref().context("no settings are declared")?.to_message();
                formation::set_derp_map(&self.fleet().await?.asked, settings, desired.wait).await?;
            }
            Action::Link | Action::AwaitMap => {
                self.wait_serving().await?;
                let fleet = self.fleet().await?;
                let mut voter = policy::voter(&fleet.asked, self.settings).await?;
                if step.action == Action::Link {
                    link::install(desired, &self.observed.link, &mut voter).await?;
                }
                link::wait_served(desired, &mut voter).await?;
            }
            Action::Drain { .. } | Action::Uninstall => self.remove(step).await?,
            Action::Clean => {
                for server in self.observed.survey.unused.iter().filter(|server| step.concerns(server)) {
                    server.host.remove(&step.node, None, self.settings).await?;
                    server.host.tidy().await;
                }
            }
            // The next steps evict its node, and forget its route.
            Action::GiveUp => {}
            Action::Unlink => {
                let former = self.observed.link.former.iter().find(|machine| machine.ssh.host == step.address);
                link::remove(&desired.owner(), self.observed.survey.fleet_id(), former.context("it is unknown")?, &self.running)
                    .await?;
            }
        }
        Ok(())
    }

    async fn fleet(&self) -> Result<Fleet, Failure> {
        Fleet::reach(&self.running).await
    }

    async fn for_each(&self, batch: &[Step], work: impl AsyncFn(&Task<'a>, &Step) -> Result<(), Failure>) -> Result<(), Failure> {
        // Let all finish, so that one failure leaves no other step half done.
        join_all(batch.iter().map(async |step| work(self.task(step)?, step).await)).await.into_iter().collect()
    }

    async fn record(&self, host: &dyn Host) -> Result<(), Failure> {
        host.store(INVENTORY, &serde_json::to_string(&self.inventory).context(INVENTORY)?).await?;
        host.store(KEY_HISTORY, &self.history).await
    }

    fn wanted(&self, task: &Task<'_>, wait: Duration) -> anyhow::Result<Wanted> {
        Ok(Wanted {
            birth: Some(birth(task.name(), task.desired.wanted.generation)),
            config: Some(task.config(self.has_policy)?),
            seeds: self.seeds.clone(),
            wait_ms: whole_ms(wait),
            ..Wanted::default()
        })
    }

    /// Gives a server without a running node its records and programs.
    async fn equip(&self, task: &Task<'_>) -> Result<(), Failure> {
        let host = &task.server.host;
        if task.is_new() {
            self.record(&**host).await?;
        }
        let has_release = self.observed.nodes.get(task.name()).is_some_and(|node| node.differences.programs == Comparison::Same);
        match task.desired.release.as_ref().filter(|_| !has_release) {
            Some(release) => host.install(release, false).await,
            None => Ok(()),
        }
    }

    async fn start(&self, task: &Task<'_>) -> Result<(), Failure> {
        let host = &task.server.host;
        let started = async {
            self.equip(task).await?;
            let mesh_key = task.existing().is_none_or(|found| found.key.is_none()).then(|| self.key.expose_hex());
            host.settle(&Wanted { mesh_key, ..self.wanted(task, self.desired.wait)? }).await?;
            host.store(PENDING, "").await
        };
        let outcome = started.await;
        // Uninstall a new node that has failed. If the next apply no longer declared this server, it would keep the mesh key and a
        // service that keeps restarting.
        if outcome.is_err()
            && task.is_new()
            && let Err(why) = host.remove(task.name(), None, self.settings).await
        {
            note(&format!("warning: the failed node is still installed: {why}"));
        }
        outcome
    }

    async fn configure(&self, task: &Task<'_>, step: &Step) -> Result<(), Failure> {
        let host = &task.server.host;
        // Once the file is written, only this record shows that the node has yet to read it.
        host.store(PENDING, &step.detail).await?;
        host.settle(&self.wanted(task, TURN_WAIT)?).await?;
        host.store(PENDING, "").await
    }

    /// Runs one rollout for each release.
    async fn upgrade(&self, batch: &[Step]) -> Result<(), Failure> {
        let (fleet, mut rollouts) = (self.fleet().await?, Vec::<(_, Vec<String>)>::new());
        for step in batch {
            let release = self.task(step)?.desired.release.as_ref().context("no release is declared")?;
            let node = fleet.asked.iter().find(|node| node.name == step.node).context("it does not run")?;
            let id = node.id().await?.to_string();
            match rollouts.iter_mut().find(|(other, _)| *other == release) {
                Some((_, only)) => only.push(id),
                None => rollouts.push((release, vec![id])),
            }
        }
        for (release, only) in rollouts {
            let args =
                RolloutArgs { only, reinstalls: true, wait: UPGRADE_WAIT, watch: self.desired.watch, ..RolloutArgs::default() };
            fleet
                .roll_out(release, args, "the earlier `release`", self.settings, &mut Output::new(Format::Table, &mut stderr()))
                .await?;
        }
        Ok(())
    }

    async fn remove(&mut self, step: &Step) -> Result<(), Failure> {
        let is_meant = |server: &&Server| step.concerns(server);
        let is_retiring = self.plan.retiring.iter().any(is_meant);
        if is_retiring {
            self.wait_serving().await?;
        }
        let server =
            self.observed.survey.all().filter(|server| !server.found.is_empty()).find(is_meant).context("it is unknown")?;
        // A node that moves keeps serving if its new server cannot take the programs.
        for task in self.plan.tasks.iter().filter(|task| task.name() == step.node && task.server.found.is_empty()) {
            self.equip(task).await?;
        }
        let how = if let Action::Drain { successor } = step.action { Some(leaving(successor)) } else { None };
        server.host.remove(&step.node, how, self.settings).await?;
        self.running.retain(|(name, host)| *name != step.node || host.address() != step.address);
        if !self.desired.nodes.iter().any(|node| node.host.address() == step.address) {
            server.host.tidy().await;
        }
        Ok(())
    }

    /// Waits until the declared nodes accept clients, and have their certificates.
    async fn wait_serving(&mut self) -> Result<(), Failure> {
        if std::mem::replace(&mut self.serves, true) {
            return Ok(());
        }
        let declared: Vec<Place> = self.running.iter().filter(|(name, _)| self.desired.declares(name)).cloned().collect();
        let fleet = Fleet::reach(&declared).await?;
        verify::wait_serving(&fleet.asked, self.desired.wait).await?;
        let mut operator = fleet.asked.first().context("no node runs")?.open(DEFAULT_TIMEOUT).await?;
        verify::wait_certificates(&self.plan, &mut operator, self.desired.wait).await?;
        verify::wait_probed(&self.plan, &mut operator).await
    }

    async fn finish(mut self) -> Result<Status, Failure> {
        let desired = self.desired;
        self.wait_serving().await?;
        let fleet = Fleet::reach(&desired.places()).await?;
        let health = verify::wait_healthy(&fleet.asked, desired.wait).await?;
        for member in health.members().filter(|member| !desired.declares(&member.name)) {
            note(&format!(
                "warning: {} is not declared, but stays, because Terraform is not known to have created it",
                member.name
            ));
        }
        if desired.headscale.is_some() && desired.link_machine().is_none() && health.map_links.is_empty() {
            note("warning: no link publishes the fleet's map: set `headscale.ssh`, or run `causeway token link` on a voter");
        }
        let warnings = verify::warnings(&health);
        if !warnings.is_empty() {
            note(&format!("warning: `causeway status` reports:\n\n{warnings}"));
        }
        let status = fleet.status_of(&health).await;
        if let Some(file) = &desired.status_file {
            file.parent().into_iter().try_for_each(make_private_dir)?;
            write_atomically(file, &format!("{:#}\n", status_json(desired, &health, &status).await?), 0o644)?;
        }
        Ok(status)
    }
}

/// The output of `local status` or `machine status`.
async fn status_json(desired: &Desired, health: &Summary, status: &Status) -> anyhow::Result<serde_json::Value> {
    #[cfg(target_os = "linux")]
    if let Some(dir) = &desired.state_dir {
        use crate::install::local::{background, membership};
        let fleet = crate::base::layout::FleetDir::new(dir)?;
        let status = background::status_of(&fleet, health)?;
        membership::export_fleet_ca(&fleet, status.operator_socket.clone()).await?;
        return Ok(serde_json::to_value(status)?);
    }
    Ok(serde_json::to_value(status)?)
}

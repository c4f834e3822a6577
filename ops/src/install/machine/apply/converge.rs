//! `causeway machine apply`: checks everything first, then converges the whole fleet to its declaration, and removes nodes last.
//! Safe to interrupt and rerun.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_proto::id::NodeId;
use causeway_rpc::v1::ClusterStatus;
use futures::future::{join_all, try_join_all};

use super::checks::{Checked, check};
use super::desired::Desired;
use super::enforce::{Enforcer, not_applied};
use super::installer::{self, Installer, authorize};
use super::inventory::Inventory;
use super::key_history::Keys;
use super::plan::{Plan, Step};
use super::programs::{self, Staged};
use super::server::{Server, Unreached};
use super::survey::Survey;
use super::{admission, announce, link, membership, settings, verify};
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::client::connection::{DEFAULT_TIMEOUT, Settings};
use crate::install::machine::fleet::{Fleet, Status};
use crate::install::machine::spec::Machine;
use crate::install::machine::ssh::Ssh;
use crate::install::machine::{removal, staging};
use crate::observe::health::Summary;
use crate::operate::rollout::{self, RolloutArgs};
use crate::operate::{formation, mesh_key};

/// The time limit for each step of a node's upgrade.
const UPGRADE_WAIT: Duration = Duration::from_mins(10);

/// The state of the fleet after an apply.
pub(crate) struct Converged {
    pub(crate) status: Status,
    /// The warnings of `causeway status`. Empty if there are none.
    pub(crate) warnings: String,
}

/// Runs the apply. `submit` applies a policy file through the given node, as `policy apply --yes` does.
pub(crate) async fn run(
    desired: &Desired,
    settings: &Settings,
    submit: impl AsyncFn(&Path, &Settings) -> Result<(), Failure>,
    output: &mut Output<'_>,
) -> Result<Converged, Failure> {
    settings::check(desired)?;
    let key = desired.mesh_key_file.as_deref().map(mesh_key::read).transpose().context("mesh_key_file")?;
    let survey = Survey::take_settled(&desired.scope(), false).await;
    survey.all().filter_map(|server| server.cluster.as_ref()).try_for_each(ClusterStatus::check_releases)?;
    let mut plan = Plan::new(desired, &survey, key.as_ref());
    let enforcer = Enforcer { desired, settings, submit };

    let (checked, link) = check_all(desired, &mut plan).await;
    try_join_all(plan.tasks.iter().map(authorize)).await?;
    let (Some(keys), []) = (&plan.keys, &plan.problems[..]) else {
        let outcome = enforcer.despite_problems(&plan.policy_servers()).await;
        // Delete the uploads from servers without a node now, because the next apply may no longer declare those servers.
        let unused = survey.servers.iter().filter(|server| server.found.is_empty());
        join_all(unused.map(|server| installer::discard_uploads(&server.machine))).await;
        return Err(anyhow!("{}\n{outcome}", plan.problems.join("\n")).into());
    };
    let has_policy = enforcer.try_apply(&plan.policy_servers()).await;
    let has_policy = has_policy.map_err(|why| Failure::Other { code: why.code(), text: not_applied(&why) })?;

    let announced = announce::lines(desired, &plan, &checked, &link);
    if announced.is_empty() {
        note("all checks have passed, and no node needs to change");
    } else {
        note(&format!("all checks have passed, and this apply will now do the following:\n  {}", announced.join("\n  ")));
    }
    Apply { desired, plan: &plan, checked, link, enforcer }.converge(keys, has_policy, output).await
}

/// Runs all preflight checks, and adds their failures to `plan.problems`. If there are no problems afterwards, the returned list
/// has one entry for each task.
async fn check_all(desired: &Desired, plan: &mut Plan<'_>) -> (Vec<Checked>, link::Checked) {
    let (scope, survey) = (desired.scope(), plan.survey);
    let check_gone = async |server @ Unreached { machine, failure }: &Unreached| {
        if !desired.declares(&machine.name) {
            return survey.check_gone(&scope, server).await.err();
        }
        // The node is now declared on another server, so it is enough that no other node still reaches the old one.
        Some(removal::still_reached(&machine.name, &failure.to_string(), survey.witness_of(&machine.name)?))
    };
    let not_gone = join_all(survey.former_unreached.iter().map(check_gone)).await;
    plan.problems.extend(not_gone.into_iter().flatten().map(|failure| failure.to_string()));

    plan.problems.extend(plan.tasks.iter().filter_map(|task| admission::undone_edit(desired, task, survey)));

    let (mut checked, mut link) = (Vec::new(), link::Checked::default());
    if plan.problems.is_empty() {
        match link::check(desired, survey).await {
            Ok(outcome) => link = outcome,
            Err(problem) => plan.problems.push(problem),
        }
    }
    if plan.problems.is_empty() {
        for outcome in join_all(plan.tasks.iter().map(|task| check(desired, plan, task))).await {
            match outcome {
                Ok(outcome) => checked.push(outcome),
                Err(failure) => plan.problems.push(failure.to_string()),
            }
        }
    }
    (checked, link)
}

/// An apply whose checks have passed.
struct Apply<'a, F> {
    desired: &'a Desired,
    plan: &'a Plan<'a>,
    /// The results of the checks, one for each task.
    checked: Vec<Checked>,
    link: link::Checked,
    enforcer: Enforcer<'a, F>,
}

impl<F: AsyncFn(&Path, &Settings) -> Result<(), Failure>> Apply<'_, F> {
    async fn converge(&self, keys: &Keys, mut has_policy: bool, output: &mut Output<'_>) -> Result<Converged, Failure> {
        let (desired, plan) = (self.desired, self.plan);
        let inventory = self.mark().await?;
        let installer = Installer::new(desired, plan, keys, &inventory);
        let tasks = plan.tasks.iter().zip(&self.checked);
        let lacks_policy = desired.has_policy() && !has_policy;
        // Release 0.6.0 refuses the key `admission.open`, so the nodes get it after their upgrade.
        let opens_later = tasks.clone().any(|(task, checked)| checked.staged == Staged::Different && task.adds_open());
        let keeps_own_rules = lacks_policy || opens_later;

        try_join_all(tasks.map(|(task, checked)| installer.prepare(task, checked, !keeps_own_rules))).await?;
        let mut machines = self.running(0);
        // These connections outlast a node's restart, but not its replacement.
        let mut fleet = Fleet::reach(&machines).await?;
        if keys.is_split {
            self.rotate(&fleet).await?;
        } else if plan.has_lost_member() {
            // Until a lost member is evicted, it keeps the other nodes from getting the lease that they need to restart.
            membership::settle(desired, &fleet).await?;
        }
        installer.configure(plan, &[Step::Keep, Step::Adopt], !keeps_own_rules).await?;
        membership::settle(desired, &fleet).await?;

        if lacks_policy {
            self.enforcer.apply(&fleet.asked, &machines).await?;
            has_policy = true;
        }
        for (replaced, task) in plan.tasks(&[Step::Replace]).enumerate() {
            drop(fleet);
            installer.install(task).await?;
            machines = self.running(replaced + 1);
            fleet = Fleet::reach(&machines).await?;
            membership::settle(desired, &fleet).await?;
            // Replacing the only node also discards its fleet, including the policy.
            has_policy &= fleet.asked.len() > 1;
        }
        if keys.needs_rotation && !keys.is_split {
            self.rotate(&fleet).await?;
        }
        self.upgrade(&fleet, output).await?;

        if !has_policy {
            self.enforcer.apply(&fleet.asked, &machines).await?;
        }
        if keeps_own_rules {
            installer.configure(plan, &[Step::Keep, Step::Adopt, Step::Start], true).await?;
        }
        drop(fleet);
        self.finish(&inventory).await
    }

    /// Writes the inventory to the servers: their owner, and the route to each server that has or will get a node or link. Any
    /// later apply can then finish or revert this one.
    async fn mark(&self) -> Result<Inventory, Failure> {
        let Survey { former, former_unreached, inventory: previous, .. } = self.plan.survey;
        let outgoing = former.iter().map(|server| &server.machine).chain(former_unreached.iter().map(|server| &server.machine));
        let mut inventory =
            Inventory::of(self.desired, previous.as_ref()).with_outgoing(outgoing, &self.link.former, previous.as_ref());
        if let Some(previous) = previous.as_ref().filter(|previous| previous.says_the_same_as(&inventory)) {
            inventory = previous.clone();
        }
        let is_outdated = |server: &&Server| !server.found.is_empty() && server.found.inventory.as_ref() != Some(&inventory);
        try_join_all(self.plan.survey.all().filter(is_outdated).map(|server| inventory.save(&server.machine))).await?;
        Ok(inventory)
    }

    /// The servers whose nodes are running after the first `replaced` replacements, each named after the node that it runs.
    fn running(&self, replaced: usize) -> Vec<Machine> {
        let waiting: Vec<_> = self.plan.tasks(&[Step::Replace]).skip(replaced).collect();
        let done = self.plan.tasks.iter().filter(|task| waiting.iter().all(|other| other.name() != task.name()));
        let outgoing = waiting.iter().flat_map(|task| task.outgoing()).filter(|server| server.found.is_running);
        let retiring = self.plan.retiring.iter().copied().filter(|server| self.plan.is_member(server));
        done.map(|task| task.desired.machine.clone()).chain(outgoing.chain(retiring).map(Server::route)).collect()
    }

    async fn rotate(&self, fleet: &Fleet<'_>) -> Result<(), Failure> {
        if let Some(file) = &self.desired.mesh_key_file {
            note("rotating the mesh key");
            fleet.change_mesh_key(file, self.desired.wait).await?;
        }
        Ok(())
    }

    async fn upgrade(&self, fleet: &Fleet<'_>, output: &mut Output<'_>) -> Result<(), Failure> {
        let Some(release) = &self.desired.release else { return Ok(()) };
        let is_outdated = |name: &str| {
            let mut tasks = self.plan.tasks.iter().zip(&self.checked).filter(|(_, checked)| checked.staged == Staged::Different);
            tasks.any(|(task, _)| task.name() == name && matches!(task.step, Step::Keep | Step::Adopt))
        };
        let mut only = Vec::new();
        for node in fleet.asked.iter().filter(|node| is_outdated(&node.name)) {
            let record = node.open(DEFAULT_TIMEOUT).await?.node_status().await?.node.unwrap_or_default();
            only.push(NodeId(record.node_id).to_string());
        }
        if only.is_empty() {
            return Ok(());
        }
        let install = async |name: &str| {
            let machine = fleet.machines.iter().find(|machine| machine.name == name).context("it is not among the machines")?;
            let ssh = Ssh::to(machine).await?;
            staging::activate(&ssh, release).await?;
            programs::record(&ssh, release).await
        };
        let (to, watch) = (Some(release.version.clone()), self.desired.watch);
        let args = RolloutArgs { to, only, reinstalls: true, wait: UPGRADE_WAIT, watch, ..RolloutArgs::default() };
        rollout::run_with(args, install, "the earlier `release`", &self.enforcer.through_voter(&fleet.asked).await?, output).await
    }

    /// Publishes the DERP map to Headscale, and then removes what is no longer declared. All declared nodes are running by now.
    async fn finish(&self, inventory: &Inventory) -> Result<Converged, Failure> {
        let (desired, plan, scope) = (self.desired, self.plan, self.desired.scope());
        let fleet = Fleet::reach(&scope.machines).await?;
        self.enforcer.record(&fleet.asked, &scope.machines).await?;
        self.publish(&fleet).await?;

        for server in &plan.retiring {
            installer::remove(server, false, &scope.ports).await?;
            installer::discard_uploads(&server.machine).await;
        }
        if !plan.retiring.is_empty() {
            membership::settle(desired, &fleet).await?;
        }
        for machine in &self.link.former {
            let fleet_id = plan.survey.fleet_id();
            if link::remove(&scope.owner, fleet_id, machine, &scope.machines).await? {
                note(&format!("the link on {} is undone", machine.ssh.host));
            }
        }
        let remaining = Inventory::of(desired, Some(inventory));
        if !remaining.says_the_same_as(inventory) {
            try_join_all(scope.machines.iter().map(|machine| remaining.save(machine))).await?;
        }
        let health = verify::wait_healthy(&fleet.asked, desired.wait).await?;
        for member in health.members().filter(|member| !desired.declares(&member.name)) {
            note(&format!("{} is not declared, but stays, because Terraform is not known to have created it", member.name));
        }
        Ok(Converged { status: fleet.status_of(&health).await, warnings: verify::warnings(&health) })
    }

    /// Applies the DERP map settings, waits for the declared nodes, and installs `causeway link` on Headscale's server.
    async fn publish(&self, fleet: &Fleet<'_>) -> Result<(), Failure> {
        let desired = self.desired;
        let mut operator = self.enforcer.voter(&fleet.asked).await?;
        if let Some(wanted) = &desired.derp_map
            && settings::map_differs(&mut operator, wanted).await?
        {
            formation::set_derp_map(&fleet.asked, wanted.to_message(), desired.wait).await?;
        }
        if self.plan.retiring.is_empty() {
            verify::wait_healthy(&fleet.asked, desired.wait).await?;
        } else {
            verify::wait_serving(&fleet.asked, desired.wait).await?;
        }
        verify::wait_certificates(self.plan, &operator, desired.wait).await?;
        verify::wait_probed(self.plan, &mut operator).await?;
        let Some(headscale) = &desired.headscale else { return Ok(()) };
        if let Some(machine) = &headscale.machine {
            return link::install(desired, headscale, machine, &self.link, &mut operator).await;
        }
        if Summary::of_node(&mut operator).await?.map_links.is_empty() {
            note("warning: no link publishes the fleet's map: set `headscale.ssh`, or run `causeway token link` on a voter");
        }
        Ok(())
    }
}

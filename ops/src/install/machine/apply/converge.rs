//! `causeway machine apply`: checks everything first, and then makes the whole fleet as declared. Safe to interrupt and rerun.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_proto::id::NodeId;
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::checks::check;
use super::desired::Desired;
use super::installer::{Installer, TURN_WAIT, authorize};
use super::key_history::Keys;
use super::link::{self, Installed};
use super::plan::{Plan, Step, fleet_of, runs_elsewhere};
use super::survey::{Server, Survey};
use super::{previous, settings};
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT, Settings, Target};
use crate::install::machine::fleet::Fleet;
use crate::install::machine::spec::Machine;
use crate::install::machine::ssh::Ssh;
use crate::install::machine::{removal, staging};
use crate::install::policy::{self, InstallPolicyArgs};
use crate::operate::formation::{self, Init};
use crate::operate::leave::GoArgs;
use crate::operate::members::{self, SILENCE_WAIT};
use crate::operate::mesh_key;
use crate::operate::rollout::{self, RolloutArgs};

/// The time limit for each step of a node's upgrade.
const UPGRADE_WAIT: Duration = Duration::from_mins(10);
/// How long a server that is being removed may be unreachable before it counts as gone.
const GONE_AFTER: Duration = Duration::from_secs(30);
/// How long a fleet may take to regain its quorum after a server has died.
const ELECTION_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After this time, a wait for health says what it is waiting for.
const QUIET_WAIT: Duration = Duration::from_secs(10);
/// The fleet gives votes to further nodes until it has this many voters.
const AUTOMATIC_VOTERS: usize = 3;

/// `submit` applies a policy file through the given node, as `policy apply --yes` does.
pub(crate) async fn run(
    desired: &Desired,
    settings: &Settings,
    submit: impl AsyncFn(&Path, &Settings) -> Result<(), Failure>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    settings::check(desired)?;
    let key = desired.mesh_key_file.as_deref().map(mesh_key::read).transpose().context("mesh_key_file")?;
    let mut survey = Survey::take(desired).await;
    if survey.servers.iter().any(|server| runs_elsewhere(server, &survey).is_some()) {
        // Its server may have been reinstalled a moment ago.
        sleep(SILENCE_WAIT).await;
        survey = Survey::take(desired).await;
    }
    let mut plan = Plan::new(desired, &survey, key.as_ref());
    let apply = Apply { desired, settings, submit };

    plan.problems.extend(apply.link_obstacle(&survey).await);
    if plan.problems.is_empty() {
        let checks = join_all(plan.steps.iter().map(|(server, step)| check(desired, &survey, server, *step))).await;
        plan.problems.extend(checks.into_iter().filter_map(|checked| Some(checked.err()?.to_string())));
    }
    try_join_all(plan.steps.iter().map(|(server, _)| authorize(server))).await?;
    let (Some(keys), []) = (&plan.keys, &plan.problems[..]) else { return Err(apply.stop(&plan).await) };
    let has_policy = apply.try_policy(&plan.policy_servers()).await?;
    apply.converge(&plan, keys, has_policy, output).await?;
    Ok(previous::clear()?)
}

struct Apply<'a, F> {
    desired: &'a Desired,
    settings: &'a Settings,
    submit: F,
}

impl<F: AsyncFn(&Path, &Settings) -> Result<(), Failure>> Apply<'_, F> {
    async fn link_obstacle(&self, survey: &Survey<'_>) -> Option<String> {
        let headscale = self.desired.headscale.as_ref()?;
        let machine = headscale.machine.as_ref()?;
        let fleet_id = survey.servers.iter().find_map(fleet_of).map_or("", |fleet| &fleet.fleet_id);
        match Installed::on(machine).await {
            Ok(installed) => Some(format!("{}: {}", machine.name, installed.obstacle(self.desired, headscale, fleet_id)?)),
            Err(failure) => Some(failure.to_string()),
        }
    }

    /// Applies the policy if one of these servers is a voter with a quorum. Returns whether it is in force.
    async fn try_policy(&self, servers: &[&Server<'_>]) -> Result<bool, Failure> {
        if !self.desired.has_policy() {
            return Ok(false);
        }
        let mut nodes = Vec::new();
        for node in servers.iter().filter_map(|server| server.asked()) {
            let fleet = node.open(DEFAULT_TIMEOUT).await?.cluster_status().await?;
            if fleet.quorum && policy::check_releases(&fleet).is_ok() {
                nodes.push(node);
            }
        }
        if members::voter(&nodes).await.is_err() {
            return Ok(false);
        }
        self.apply_policy(&nodes).await.map(|()| true)
    }

    /// Ends an apply that has problems. None of them may hold up a revocation, nor may an election that a dead server has caused.
    async fn stop(&self, plan: &Plan<'_>) -> Failure {
        let servers = plan.policy_servers();
        let deadline = Instant::now() + ELECTION_WAIT;
        let outcome = loop {
            if !self.desired.has_policy() || servers.iter().all(|server| fleet_of(server).is_none()) {
                break "Nothing was changed.".to_owned();
            }
            match self.try_policy(&servers).await {
                Ok(true) => break "The policy is in force, but no node was changed.".to_owned(),
                Ok(false) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Ok(false) => {
                    break "The policy was NOT applied, because no voter with a quorum was reached. No node was changed."
                        .to_owned();
                }
                Err(failure) => break format!("The policy was NOT applied: {failure}\nNo node was changed."),
            }
        };
        anyhow!("{}\n{outcome}", plan.problems.join("\n")).into()
    }

    async fn apply_policy(&self, nodes: &[Asked]) -> Result<(), Failure> {
        let Desired { policy, headscale, wait, .. } = self.desired;
        if let Some(file) = policy {
            let args = InstallPolicyArgs { file: file.clone(), if_supported: false, wait: *wait };
            policy::apply(nodes, &args, self.settings, async |voter| (self.submit)(file, voter).await).await
        } else if let Some(headscale) = headscale {
            settings::admit_only(&mut self.voter(nodes).await?, headscale).await
        } else {
            Ok(())
        }
    }

    async fn through_voter(&self, nodes: &[Asked]) -> Result<Settings, Failure> {
        Ok(Settings { target: Ok(Target::Socket(members::voter(nodes).await?.socket.clone())), ..self.settings.clone() })
    }

    async fn voter(&self, nodes: &[Asked]) -> Result<Operator, Failure> {
        self.through_voter(nodes).await?.open_for_replication().await
    }

    async fn converge(&self, plan: &Plan<'_>, keys: &Keys, has_policy: bool, output: &mut Output<'_>) -> Result<(), Failure> {
        let desired = self.desired;
        let installer = Installer::new(desired, plan, keys);
        let keeps_own_rules = desired.has_policy() && !has_policy;

        try_join_all(plan.steps.iter().map(|(server, step)| installer.prepare(server, *step, !keeps_own_rules))).await?;
        // Where each node is now.
        let mut machines: Vec<Machine> = plan.steps.iter().map(|(server, _)| server.route.clone()).collect();
        plan.servers(&[Step::Install]).for_each(|server| note_moved(&mut machines, server));
        // These connections outlast a node's restart, but not its move.
        let mut fleet = Fleet::reach(&machines).await?;
        if keys.is_split {
            self.rotate(&fleet).await?;
        } else if plan.has_lost_member() {
            // Until it is evicted, it keeps the others from taking their turn to restart.
            self.settle_members(&fleet).await?;
        }
        installer.configure(plan, &[Step::Keep, Step::Adopt], !keeps_own_rules).await?;
        self.settle_members(&fleet).await?;

        let mut has_policy = has_policy;
        if keeps_own_rules && self.supports_policy(&fleet).await? {
            self.apply_policy(&fleet.asked).await?;
            has_policy = true;
        }
        for server in plan.servers(&[Step::Replace]) {
            note(&format!("{}: replacing the node", server.name()));
            drop(fleet);
            removal::remove(&server.route, GoArgs { successor: true, wait: TURN_WAIT, after: GONE_AFTER }).await?;
            installer.install(server).await?;
            note_moved(&mut machines, server);
            fleet = Fleet::reach(&machines).await?;
            self.settle_members(&fleet).await?;
            // The only node takes its fleet with it.
            has_policy &= fleet.asked.len() > 1;
        }
        if keys.needs_rotation && !keys.is_split {
            self.rotate(&fleet).await?;
        }
        self.upgrade(&fleet, output).await?;

        if !has_policy {
            self.apply_policy(&fleet.asked).await?;
        }
        if keeps_own_rules {
            installer.configure(plan, &[Step::Keep, Step::Adopt, Step::Start], true).await?;
        }
        self.publish(&fleet).await
    }

    async fn supports_policy(&self, fleet: &Fleet<'_>) -> Result<bool, Failure> {
        Ok(policy::check_releases(&self.voter(&fleet.asked).await?.cluster_status().await?).is_ok())
    }

    async fn rotate(&self, fleet: &Fleet<'_>) -> Result<(), Failure> {
        if let Some(file) = &self.desired.mesh_key_file {
            note("rotating the mesh key");
            fleet.change_mesh_key(file, self.desired.wait).await?;
        }
        Ok(())
    }

    /// Forms the fleet; or evicts the nodes that were removed or replaced, and gives the declared voters their votes.
    async fn settle_members(&self, fleet: &Fleet<'_>) -> Result<(), Failure> {
        let Desired { voters, wait, .. } = self.desired;
        let mut present = fleet.members(voters).await?;
        let Some(cluster) = members::formed(&fleet.asked).await else {
            note("forming the fleet");
            let request = Init { voters: voters.clone(), nodes: fleet.asked.len(), operator_ca_der: Vec::new(), wait: *wait };
            return members::provision(&fleet.asked, &present, fleet, request, true).await;
        };
        let voting: BTreeSet<NodeId> = cluster.voters.iter().copied().map(NodeId).collect();
        // The fleet would only give these votes back.
        let is_automatic = voting.len() == AUTOMATIC_VOTERS && voting.is_superset(&present.voters);
        if is_automatic && voting.is_subset(&present.present) {
            present.voters = voting;
        }
        let Err(failure) = members::update(&fleet.asked, &present, fleet, *wait).await else { return Ok(()) };
        for node in fleet.asked.chunks(1) {
            if members::formed(node).await.is_none() {
                let name = &node[0].name;
                return Err(
                    anyhow!("{name} has not joined the fleet: check that the mesh port is open between the servers").into()
                );
            }
        }
        Err(failure)
    }

    async fn upgrade(&self, fleet: &Fleet<'_>, output: &mut Output<'_>) -> Result<(), Failure> {
        let Some(release) = &self.desired.release else { return Ok(()) };
        let mut outdated = Vec::new();
        for node in &fleet.asked {
            let record = node.open(DEFAULT_TIMEOUT).await?.node_status().await?.node.unwrap_or_default();
            if !rollout::runs(&record.version, &release.version) {
                outdated.push(NodeId(record.node_id).to_string());
            }
        }
        if outdated.is_empty() {
            return Ok(());
        }
        let install = async |name: &str| {
            let machine = fleet.machines.iter().find(|machine| machine.name == name).context("it is not among the machines")?;
            staging::activate(&Ssh::to(machine).await?, release).await
        };
        let to = Some(release.version.clone());
        let args = RolloutArgs { to, only: outdated, wait: UPGRADE_WAIT, watch: self.desired.watch, ..RolloutArgs::default() };
        rollout::run_with(args, install, "the earlier `release`", &self.through_voter(&fleet.asked).await?, output).await
    }

    /// Sets the map's settings, waits for health, and has Headscale serve the map.
    async fn publish(&self, fleet: &Fleet<'_>) -> Result<(), Failure> {
        let desired = self.desired;
        let mut operator = self.voter(&fleet.asked).await?;
        if let Some(wanted) = &desired.derp_map
            && settings::map_differs(&mut operator, wanted).await?
        {
            formation::set_derp_map(&fleet.asked, wanted.to_message(), desired.wait).await?;
        }
        if let Err(unhealthy) = formation::wait_healthy(&fleet.asked, QUIET_WAIT.min(desired.wait)).await {
            note(&format!("{unhealthy}\nwaiting for up to {} s", desired.wait.as_secs()));
            formation::wait_healthy(&fleet.asked, desired.wait).await?;
        }
        let Some(headscale) = &desired.headscale else { return Ok(()) };
        if let Some(machine) = &headscale.machine {
            return link::install(desired, headscale, machine, &mut operator).await;
        }
        if operator.cluster_health().await?.1.map_links.is_empty() {
            note("warning: no link publishes the fleet's map: set `headscale.ssh`, or run `causeway token link` on a voter");
        }
        Ok(())
    }
}

fn note_moved(machines: &mut [Machine], server: &Server<'_>) {
    for machine in machines.iter_mut().filter(|machine| machine.name == server.name()) {
        machine.clone_from(&server.desired.machine);
    }
}

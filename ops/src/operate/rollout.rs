//! `causeway rollout`: installs a release on every node, one at a time.
//!
//! All progress is read from the fleet: each node reports its release, and its lease says why it is out of service. An
//! interrupted rollout therefore continues where it stopped.

mod gate;
mod lock;
mod order;

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_proto::time::whole_ms;
use causeway_rpc::oldest_release;
use causeway_rpc::v1;
use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use self::gate::{Before, Turn};
use self::lock::Lock;
pub(crate) use self::order::runs;
use self::order::{Next, Rollout};
use super::restart;
use crate::VERSION;
use crate::base::failure::Failure;
use crate::base::output::{Output, Table, note};
use crate::base::poll::{Polled, poll};
use crate::base::values::parse_duration;
use crate::client::api::Operator;
use crate::client::connection::Settings;
use crate::client::names::Names;

/// The placeholder for a node's name in the operator's command.
const PLACE: &str = "{node}";
/// Interval between checks of the fleet.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the first probe of a node that has passed none yet, as in a fleet that has just formed.
const FIRST_PROBE_WAIT: Duration = Duration::from_secs(3);

/// How long to wait for the last node's maintenance lease to end, which happens once the node has served for 5 s.
const LEASE_END_WAIT: Duration = Duration::from_secs(10);

/// Findings about a node are not shown for this long after its restart, because they are expected while it starts.
const START_TIME: Duration = Duration::from_secs(10);

/// Options of `local rollout` and `machine rollout`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReleaseArgs {
    /// The release as JSON: `version`, `source` (a local file or an https URL) and `sha256`.
    #[arg(long, value_name = "JSON")]
    pub(crate) release: String,
    /// Time limit for each step of a node: getting the maintenance lease, draining, and the fleet becoming healthy.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    pub(crate) wait: Duration,
    /// Time that the fleet must stay healthy before the next node is upgraded.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub(crate) watch: Duration,
}

impl ReleaseArgs {
    pub(crate) fn rollout(&self) -> RolloutArgs {
        RolloutArgs { wait: self.wait, watch: self.watch, ..RolloutArgs::default() }
    }
}

/// Options of `causeway rollout`.
#[derive(Debug, Default, Args)]
pub(crate) struct RolloutArgs {
    /// Target version, as printed by `causewayd --version`; the part after `+` is optional [default: the version of
    /// this program].
    #[arg(long, value_name = "VERSION")]
    pub(crate) to: Option<String>,
    /// Upgrade only these nodes (comma-separated names or IDs).
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// List the nodes in upgrade order without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Time limit for each step of a node: getting the maintenance lease, draining, and the fleet becoming healthy.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m")]
    pub(crate) wait: Duration,
    /// Time that the fleet must stay healthy before the next node is upgraded.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10s")]
    pub(crate) watch: Duration,
    /// Spread the disconnections of each drain over this time [default: 200 clients per second].
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) over: Option<Duration>,
    /// Drain a node even if the others lack the capacity for all its clients.
    #[arg(long)]
    pub(crate) even_if_crowded: bool,
    /// Continue while the fleet is unhealthy, as a rollback to a lower version does. A new failure still stops the rollout.
    #[arg(long)]
    pub(crate) even_if_unhealthy: bool,
    /// The nodes in `only` are upgraded even if they report the target version.
    #[arg(skip)]
    pub(crate) reinstalls: bool,
    /// Command to run for each node, with `{node}` replaced by its name. It must install the release, restart the node
    /// and be idempotent.
    #[arg(last = true, value_name = "COMMAND", required_unless_present = "dry_run")]
    pub(crate) command: Vec<String>,
}

#[derive(Serialize)]
struct Rolled {
    to: String,
    /// The upgraded nodes, in order.
    replaced: Vec<String>,
}

/// Runs `causeway rollout`.
///
/// # Errors
/// See [`Failure`]; it names the node at which the rollout stopped.
pub(crate) async fn run(args: RolloutArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    if !args.dry_run && !args.command.iter().any(|part| part.contains(PLACE)) {
        return Err(Failure::Usage(format!("COMMAND must contain {PLACE}, which is replaced by the name of each node")));
    }
    let command = args.command.clone();
    let install = async |node: &str, step| match step {
        Step::Await => Ok(()),
        Step::Install => run_command(&command, node).await,
    };
    run_with(args, install, "--to", settings, output).await
}

/// Runs the operator's command. Its output goes to standard error, because standard output is for the rollout's result.
async fn run_command(command: &[String], node: &str) -> Result<(), Failure> {
    let mut parts = command.iter().map(|part| part.replace(PLACE, node));
    let program = parts.next().unwrap_or_default();
    let ended = tokio::process::Command::new(&program).args(parts).stdout(Stdio::from(std::io::stderr())).status().await;
    let ended = ended.with_context(|| format!("failed to run {program}"))?;
    if ended.success() { Ok(()) } else { Err(anyhow!("COMMAND failed ({ended})").into()) }
}

/// What a rollout asks of its installer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for all that the installation needs. The node still serves.
    Await,
    Install,
}

/// Runs a rollout in which `install` upgrades and restarts the named node. `way_back` completes the advice "roll back with" in
/// errors.
pub(crate) async fn run_with(
    args: RolloutArgs,
    install: impl AsyncFn(&str, Step) -> Result<(), Failure>,
    way_back: &str,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut operator = settings.open().await?;
    let names = Names::fetch(&mut operator).await?;
    let only: BTreeSet<u64> = args.only.iter().map(|node| names.id_of(node)).collect::<Result<_, _>>()?;
    let other_builds = if args.reinstalls { only.clone() } else { BTreeSet::new() };
    let rollout = Rollout { to: args.to.clone().unwrap_or_else(|| VERSION.to_owned()), only, other_builds };
    let status = operator.cluster_status().await?;
    oldest_release::check("the target", &rollout.to)?;
    status.check_releases()?;
    if args.dry_run {
        rollout.check_names(&status)?;
        return Ok(output.list(&rollout.order(&status), |nodes| {
            Table::of(["NODE", "REGION", "RAFT", "VERSION"], nodes, |node| {
                [&node.name, &node.region, &node.raft_role, &node.version].map(Clone::clone)
            })
        })?);
    }
    let mut lock = Lock::new(operator.clone(), &rollout.to);
    lock.acquire().await?;
    let mut at_work = AtWork {
        operator,
        rollout,
        args,
        install,
        lock: lock.clone(),
        replaced: Vec::new(),
        is_rollback: false,
        unrelated: gate::Unrelated::default(),
    };
    let done = tokio::select! {
        done = at_work.replace_all(way_back) => done,
        never = lock.clone().keep() => match never {},
    };
    lock.release().await;
    done?;
    let selected: Vec<String> = at_work.rollout.only.iter().map(|id| names.of(*id)).collect();
    let rolled = Rolled { to: at_work.rollout.to, replaced: at_work.replaced };
    Ok(output.one(&rolled, || match (rolled.replaced.as_slice(), selected.as_slice()) {
        ([], []) => format!("every node already runs {}", rolled.to),
        ([], [node]) => format!("{node} already runs {}", rolled.to),
        ([], nodes) => format!("{} already run {}", nodes.join(", "), rolled.to),
        ([node], _) => format!("{node} now runs {}", rolled.to),
        (nodes, _) => format!("{} now run {}", nodes.join(", "), rolled.to),
    })?)
}

struct AtWork<F> {
    install: F,
    operator: Operator,
    rollout: Rollout,
    args: RolloutArgs,
    lock: Lock,
    /// Names of the nodes that are done, in order.
    replaced: Vec<String>,
    /// Some node has been seen with a higher version than the target.
    is_rollback: bool,
    /// The unrelated faults that existed before the first node was replaced.
    unrelated: gate::Unrelated,
}

impl<F: AsyncFn(&str, Step) -> Result<(), Failure>> AtWork<F> {
    async fn replace_all(&mut self, way_back: &str) -> Result<(), Failure> {
        while let Some((next, turn)) = self.next().await? {
            self.lock.acquire().await?;
            self.replace(&next, turn).await.map_err(|failure| {
                Failure::Failed(anyhow!(
                    "the rollout stopped at {}, and the remaining nodes are unchanged: {failure}; fix the cause and run the \
                     command again to resume, or roll back with {way_back}",
                    next.name
                ))
            })?;
            self.rollout.other_builds.remove(&next.node.0);
            self.replaced.push(next.name);
        }
        self.await_end_of_lease().await;
        Ok(())
    }

    /// Waits until the last node's maintenance lease has ended. With a short `--watch` it is still held, and a failure of that
    /// node would be mistaken for maintenance.
    async fn await_end_of_lease(&mut self) {
        let deadline = Instant::now() + LEASE_END_WAIT;
        while Instant::now() < deadline
            && let Ok(status) = self.operator.cluster_status().await
            && status.leases.iter().any(|lease| lease.reason().is_rollout())
        {
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// The next node, once it may be taken out of service.
    async fn next(&mut self) -> Result<Option<(Next, Turn)>, Failure> {
        let deadline = Instant::now() + self.args.wait;
        poll(LOOK_INTERVAL, async || {
            let mut status = self.operator.cluster_status().await?;
            self.rollout.check_names(&status)?;
            self.is_rollback |= gate::is_rollback(&status, &self.rollout.to);
            let tolerates_faults = self.is_rollback || self.args.even_if_unhealthy;
            if self.replaced.is_empty() {
                self.unrelated = gate::Unrelated::new(&status, &self.rollout.to);
            }
            // Treat the fleet as healthy if it has only unrelated faults. A rollout that tolerates every fault continues without
            // leases instead.
            status.healthy |= !tolerates_faults && self.unrelated.explains(&status);
            let emptied = if status.healthy { None } else { self.emptied(&status).await };
            let obstacle = match emptied.or_else(|| self.rollout.order(&status).into_iter().next()) {
                // A node that fails after its upgrade stops the rollout, and is not upgraded over and over.
                Some(next) if status.healthy || !self.replaced.contains(&next.name) => {
                    match gate::turn(&status, &next, &self.rollout.to, tolerates_faults) {
                        Ok(turn) => return Ok(Polled::Done(Some((next, turn)))),
                        Err(obstacle) => obstacle,
                    }
                }
                None if status.healthy || tolerates_faults || !self.rollout.only.is_empty() => return Ok(Polled::Done(None)),
                _ => gate::unhealthy(&status.problems),
            };
            let late = Failure::Failed(anyhow!("the rollout cannot continue while {obstacle}"));
            Ok(Polled::pending_until(deadline, Err(late)).noting(format!("waiting while {obstacle}")))
        })
        .await
    }

    /// The node that an earlier rollout, to any version, has left drained.
    async fn emptied(&mut self, status: &v1::ClusterStatus) -> Option<Next> {
        for node in self.rollout.selected(status).into_iter().filter(|node| node.is_heard && node.may_be_drained) {
            // Treat a node that does not answer as not drained.
            let Ok(told) = self.operator.drain_status(&node.id).await else { continue };
            if told.stage() != v1::DrainStage::Serving && told.reason().is_rollout() {
                return Some(Next { is_away: true, ..node });
            }
        }
        None
    }

    async fn replace(&mut self, node: &Next, turn: Turn) -> Result<(), Failure> {
        note(&format!("{}: installing {} (last reported version: {})", node.name, self.rollout.to, node.version));
        (self.install)(&node.name, Step::Await).await?;
        let before = self.before(node).await?;
        if node.is_heard {
            self.prepare(node, turn).await?;
        }
        let process = self.process_of(node).await;
        if let Err(failure) = (self.install)(&node.name, Step::Install).await {
            // The operator's own command may have left the node in any state.
            if self.args.command.is_empty()
                && process.is_some()
                && self.process_of(node).await == process
                && self.operator.undrain(node.node).await.is_ok()
            {
                note(&format!("{} has not restarted, and serves again", node.name));
            }
            return Err(failure);
        }
        self.wait_restored(node, &before).await
    }

    /// The epoch of the node's process, if it runs.
    async fn process_of(&mut self, node: &Next) -> Option<u64> {
        let nodes = self.operator.cluster_status().await.ok()?.nodes;
        let is_it = |summary: &&v1::NodeSummary| summary.node.as_ref().is_some_and(|record| record.node_id == node.node.0);
        nodes.iter().find(is_it).filter(|summary| summary.heard).map(|summary| summary.epoch)
    }

    async fn before(&mut self, node: &Next) -> Result<Before, Failure> {
        let deadline = Instant::now() + FIRST_PROBE_WAIT;
        poll(LOOK_INTERVAL, async || {
            let before = Before::new(&self.operator.cluster_status().await?, node);
            let is_known = before.proofs.contains(&v1::Proof::Dns) || node.is_away;
            Ok(if is_known { Polled::Done(before) } else { Polled::pending_until(deadline, Ok(before)) })
        })
        .await
    }

    /// Takes the node's lease, and drains it if that is better for its clients.
    async fn prepare(&mut self, node: &Next, turn: Turn) -> Result<(), Failure> {
        let deadline = Instant::now() + self.args.wait;
        let drain = v1::Drain {
            over_ms: self.args.over.map_or(0, whole_ms),
            without_lease: !node.takes_lease || turn != Turn::Regular,
            even_if_crowded: self.args.even_if_crowded || turn == Turn::Repair,
            ..self.rollout.reason().into()
        };
        restart::prepare(&mut self.operator, &node.name, node.node, drain, deadline).await
    }

    /// Waits until the node has run the new release for `--watch`, with the fleet no less healthy than `before`.
    async fn wait_restored(&mut self, node: &Next, before: &Before) -> Result<(), Failure> {
        note(&format!("{}: checking the new process", node.name));
        let began = Instant::now();
        let deadline = began + self.args.wait + self.args.watch;
        let mut restored_since = None;
        poll(LOOK_INTERVAL, async || {
            // Retry after an error, because the connected node may be the one that is restarting.
            let status = self.operator.cluster_status().await.map_err(|status| Failure::from(status).to_string());
            match status.and_then(|status| before.compare(&status, node, &self.rollout.to)) {
                Ok(notes) if restored_since.get_or_insert_with(Instant::now).elapsed() >= self.args.watch => {
                    notes.iter().for_each(|line| note(line));
                    Ok(Polled::Done(()))
                }
                Ok(_) => Ok(Polled::pending()),
                Err(why) => {
                    restored_since = None;
                    let notice = (began.elapsed() >= START_TIME).then(|| format!("{} is waiting: {why}", node.name));
                    Ok(Polled::pending_until(deadline, Err(Failure::Failed(anyhow!("{why}")))).noting(notice))
                }
            }
        })
        .await
    }
}

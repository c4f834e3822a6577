//! `causeway rollout`: another release on every node, one after the other.
//!
//! What is done is seen in the fleet itself: each node says which release it runs, and its lease says why it is away. So a rollout that was
//! killed goes on where it stopped.

mod lock;
mod order;

use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_proto::time::whole_ms;
use causeway_rpc::wire::v1;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tonic::Code;

use self::lock::Lock;
pub(super) use self::order::runs;
use self::order::{Next, Rollout};
use super::{Names, node_id_text, note};
use crate::VERSION;
use crate::api::Operator;
use crate::args::{ReleaseArgs, RolloutArgs};
use crate::connection::{Settings, Target};
use crate::drain;
use crate::failure::Failure;
use crate::fleet::formation::Asked;
use crate::fleet::members;
use crate::fleet::release::Release;
use crate::machine::spec::parse;
use crate::output::{News, Output, Table};

/// Stands for a node's name in the command.
const PLACE: &str = "{node}";
/// Between looks at the fleet.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct Rolled {
    to: String,
    /// In the order in which they got it.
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
    let mut operator = settings.open().await?;
    let names = Names::fetch(&mut operator).await?;
    let only = args.only.iter().map(|node| names.find(node).map(|found| found.node.as_ref().map_or(0, |node| node.node_id)));
    let rollout = Rollout { to: args.to.clone().unwrap_or_else(|| VERSION.to_owned()), only: only.collect::<Result<_, _>>()? };
    if args.dry_run {
        let status = operator.cluster_status().await?;
        rollout.check_names(&status)?;
        return Ok(output.list(&rollout.order(&status), |nodes| {
            let mut table = Table::new(["NODE", "REGION", "RAFT", "VERSION"]);
            for node in nodes {
                table.row([&node.name, &node.region, &node.raft_role, &node.version].map(Clone::clone));
            }
            table
        })?);
    }
    let mut lock = Lock::new(operator.clone(), &rollout.to);
    lock.acquire().await?;
    let mut at_work = AtWork { operator, rollout, args, lock: lock.clone(), replaced: Vec::new() };
    let done = tokio::select! {
        done = at_work.replace_all() => done,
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

/// A rollout to `nodes`, by the command of this program that `upgrade` and a node's name make.
pub(super) async fn run_own(
    nodes: &[Asked],
    upgrade: &[&str],
    how: &ReleaseArgs,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let release: Release = parse("--release", &how.release)?;
    let own = std::env::current_exe().context("failed to find the path of this executable")?.display().to_string();
    let command = [&[&*own], upgrade, &[PLACE, "--release", &how.release]].concat().into_iter().map(str::to_owned).collect();
    let args = RolloutArgs { to: Some(release.version), wait: how.wait, watch: how.watch, command, ..RolloutArgs::default() };
    let voter = Target::Socket(members::voter(nodes).await?.socket.clone());
    run(args, &Settings { target: Ok(voter), ..settings.clone() }, output).await
}

struct AtWork {
    operator: Operator,
    rollout: Rollout,
    args: RolloutArgs,
    lock: Lock,
    /// Names of the nodes that are done, in order.
    replaced: Vec<String>,
}

impl AtWork {
    async fn replace_all(&mut self) -> Result<(), Failure> {
        while let Some(next) = self.next().await? {
            self.lock.acquire().await?;
            self.replace(&next).await.map_err(|failure| {
                Failure::Failed(anyhow!(
                    "the rollout stopped at {}, and the remaining nodes are unchanged: {failure}; fix the cause and run the \
                     command again to resume, or roll back with --to",
                    next.name
                ))
            })?;
            self.replaced.push(next.name);
        }
        Ok(())
    }

    /// The node whose turn it is, once nobody else is away.
    async fn next(&mut self) -> Result<Option<Next>, Failure> {
        let deadline = Instant::now() + self.args.wait;
        loop {
            let status = self.operator.cluster_status().await?;
            self.rollout.check_names(&status)?;
            let emptied = if status.healthy { None } else { self.emptied(&status).await };
            match emptied.or_else(|| self.rollout.order(&status).into_iter().next()) {
                // A node that fails after its upgrade stops the rollout, and is not upgraded over and over.
                Some(next) if status.healthy || (next.is_away && !self.replaced.contains(&next.name)) => return Ok(Some(next)),
                None if status.healthy || !self.rollout.only.is_empty() => return Ok(None),
                _ if Instant::now() < deadline => sleep(LOOK_INTERVAL).await,
                _ => {
                    return Err(Failure::Failed(anyhow!(
                        "the rollout cannot continue while the fleet is unhealthy: {}",
                        status.problems.join("; ")
                    )));
                }
            }
        }
    }

    /// The node that an earlier rollout, to any version, has left drained.
    async fn emptied(&mut self, status: &v1::ClusterStatus) -> Option<Next> {
        for node in self.rollout.selected(status).into_iter().filter(|node| node.is_heard && node.may_be_drained) {
            // Whoever does not answer, or cannot be drained, was not.
            let Ok(told) = self.operator.drain_status(&node.id).await else { continue };
            if told.stage() != v1::DrainStage::Serving && told.reason().is_rollout() {
                return Some(Next { is_away: true, ..node });
            }
        }
        None
    }

    async fn replace(&mut self, node: &Next) -> Result<(), Failure> {
        note(&format!("{}: installing {} (last reported version: {})", node.name, self.rollout.to, node.version));
        if node.is_heard {
            self.empty(node).await?;
        }
        let ended = self.install(&node.name).await?;
        if !ended.success() {
            return Err(Failure::Failed(anyhow!("COMMAND failed ({ended})")));
        }
        self.wait_whole(node).await
    }

    /// Lets the node's clients go, as far as its release can.
    async fn empty(&mut self, node: &Next) -> Result<(), Failure> {
        let deadline = Instant::now() + self.args.wait;
        let drain = v1::Drain {
            over_ms: self.args.over.map_or(0, whole_ms),
            without_lease: !node.takes_lease,
            even_if_crowded: self.args.even_if_crowded,
            ..self.rollout.reason().into()
        };
        let begun = drain::begin(&mut self.operator, &node.name, &node.id, drain, deadline).await;
        match begun {
            Ok(status) => drain::follow(&mut self.operator, &node.name, status).await.map(drop),
            Err(refused) if refused.code() == Code::Unimplemented => {
                note(&format!(
                    "{} is not drained, so its clients move when it stops: it, or the connected node, runs a release without \
                     drain support",
                    node.name
                ));
                Ok(())
            }
            Err(refused) => Err(refused.into()),
        }
    }

    /// Runs the operator's command. What it prints is no result of ours.
    async fn install(&self, node: &str) -> anyhow::Result<ExitStatus> {
        let mut parts = self.args.command.iter().map(|part| part.replace(PLACE, node));
        let program = parts.next().unwrap_or_default();
        let said = Stdio::from(std::io::stderr());
        let ended = tokio::process::Command::new(&program).args(parts).stdout(said).status().await;
        ended.with_context(|| format!("failed to run {program}"))
    }

    /// Until the node runs the release, and the fleet has been whole for long enough.
    async fn wait_whole(&mut self, node: &Next) -> Result<(), Failure> {
        let deadline = Instant::now() + self.args.wait + self.args.watch;
        let (mut whole_since, mut news) = (None, News::default());
        loop {
            // The node asked may be the one that restarts.
            let missing = match self.operator.cluster_status().await {
                Ok(status) => self.missing(&status, node),
                Err(error) => Some(Failure::from(error).to_string()),
            };
            match missing {
                None if whole_since.get_or_insert_with(Instant::now).elapsed() >= self.args.watch => {
                    note(&format!("{} runs {}, and the fleet is healthy", node.name, self.rollout.to));
                    return Ok(());
                }
                None => {}
                Some(why) if Instant::now() >= deadline => return Err(Failure::Failed(anyhow!("{why}"))),
                Some(why) => {
                    whole_since = None;
                    news.tell(format!("{} is waiting: {why}", node.name));
                }
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// What is still to come; `None` if the node runs the release and the fleet is whole.
    fn missing(&self, status: &v1::ClusterStatus, node: &Next) -> Option<String> {
        let mut records = status.nodes.iter().filter_map(|summary| summary.node.as_ref());
        let version = records.find(|record| node_id_text(record.node_id) == node.id).map_or("", |record| &record.version);
        if !status.healthy {
            Some(format!("the fleet is unhealthy: {}", status.problems.join("; ")))
        } else if !runs(version, &self.rollout.to) {
            Some(format!("the node still runs {version}: check that COMMAND installs {} and restarts causewayd", self.rollout.to))
        } else {
            None
        }
    }
}

//! Aligns an existing fleet with the declared nodes: evicts the nodes that were removed, and sets the voters.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use tokio::time::Instant;

use super::drain;
use super::formation::{self, ASK_INTERVAL, Init};
use super::roster::{Roster, Store};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::poll::{Polled, poll_send};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT, QUESTION_TIMEOUT, Settings, Target};

/// A node may count as reachable for this long after it has stopped.
pub(crate) const SILENCE_WAIT: Duration = Duration::from_secs(8);

/// The desired members and voters of a fleet.
#[derive(Debug, Clone, Default)]
pub(crate) struct Members {
    /// The IDs of the nodes that exist.
    pub present: BTreeSet<NodeId>,
    /// The IDs of the nodes that should vote.
    pub voters: BTreeSet<NodeId>,
}

/// Which absent members may be evicted.
#[derive(Clone, Copy)]
enum Evictable<'a> {
    Listed(&'a Roster),
    /// The names of the nodes that were removed from the deployment. Used if the fleet has no roster yet.
    Removed(&'a [String]),
}

impl Evictable<'_> {
    fn includes(self, node: NodeId, cluster: &v1::ClusterStatus) -> bool {
        match self {
            Self::Listed(roster) => roster.0.contains(&node),
            Self::Removed(names) => super::roster::was_removed(node, cluster, names),
        }
    }
}

/// Whether any of the nodes is in a fleet.
pub(crate) async fn is_formed(nodes: &[Asked]) -> bool {
    formed(nodes).await.is_some()
}

/// The fleet as the first node that is in one sees it.
pub(crate) async fn formed(nodes: &[Asked]) -> Option<v1::ClusterStatus> {
    statuses(nodes).await.into_iter().map(|(_, status)| status).find(|status| !status.fleet_id.is_empty())
}

/// The fleet as each node that answers sees it.
async fn statuses(nodes: &[Asked]) -> Vec<(&Asked, v1::ClusterStatus)> {
    let ask = async |node: &Asked| {
        let mut operator = node.open(QUESTION_TIMEOUT).await.ok()?;
        Some(operator.get_cluster_status(v1::GetClusterStatusRequest {}).await.ok()?.into_inner())
    };
    let answers = futures::future::join_all(nodes.iter().map(ask)).await;
    nodes.iter().zip(answers).filter_map(|(node, status)| Some((node, status?))).collect()
}

/// Whether the fleet admits a new node only with a token.
pub(crate) fn is_closed(fleet: &v1::ClusterStatus) -> bool {
    v1::JoinPolicy::told(fleet.joining, &fleet.join_policy) == v1::JoinPolicy::Closed.word()
}

/// The error for `nodes` that a closed fleet would not admit.
pub(crate) fn kept_out(nodes: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "the fleet's join policy is `closed`, so {nodes} cannot join without a token: run `causeway cluster access --join open`, \
         try again, and close it afterwards"
    )
}

/// Finds a voter, which accepts every kind of change.
///
/// # Errors
/// If a node does not answer, or none votes.
pub(crate) async fn voter(nodes: &[Asked]) -> Result<&Asked, Failure> {
    for node in nodes {
        let mut operator = node.open(DEFAULT_TIMEOUT).await?;
        let own = operator.node_status().await?.node.unwrap_or_default().node_id;
        if operator.cluster_status().await?.voters.contains(&own) {
            return Ok(node);
        }
    }
    Err(Failure::Failed(anyhow::anyhow!(
        "none of these nodes is a voter: `causeway cluster status` on any of them lists the voters"
    )))
}

/// The settings that connect to a voter among `nodes`.
pub(crate) async fn through_voter(nodes: &[Asked], settings: &Settings) -> Result<Settings, Failure> {
    Ok(Settings { target: Ok(Target::Socket(voter(nodes).await?.socket.clone())), ..settings.clone() })
}

/// Forms a fleet from these nodes, or aligns the existing fleet with them. Evicts only the nodes in the roster in `store`. Then waits
/// for health, unless `before_policy` is set, because a fleet is not healthy until it has its policy.
pub(crate) async fn provision(
    nodes: &[Asked],
    members: &Members,
    store: &impl Store,
    request: Init,
    before_policy: bool,
) -> Result<(), Failure> {
    let deadline = Instant::now() + request.wait;
    with_roster(members, store, async |evictable| reconcile(nodes, members, evictable, request).await).await?;
    if !before_policy {
        formation::wait_healthy(nodes, deadline.saturating_duration_since(Instant::now())).await?;
    }
    Ok(())
}

/// Like [`provision`], but for a fleet that is already formed. Does not wait until the fleet is healthy.
pub(crate) async fn update(nodes: &[Asked], members: &Members, store: &impl Store, wait: Duration) -> Result<(), Failure> {
    with_roster(members, store, async |evictable| update_members(nodes, members, evictable, wait).await).await
}

async fn with_roster(
    members: &Members,
    store: &impl Store,
    change: impl AsyncFnOnce(Evictable<'_>) -> anyhow::Result<()>,
) -> Result<(), Failure> {
    if let Some(mut roster) = store.load().await? {
        roster.0.extend(&members.present);
        store.save(&roster).await?;
        change(Evictable::Listed(&roster)).await?;
    } else {
        change(Evictable::Removed(&store.removals().names())).await?;
        // Save the roster last, so that a rerun after a failure still evicts the nodes that an earlier release has created.
        store.save(&Roster(members.present.clone())).await?;
    }
    Ok(store.removals().clear()?)
}

async fn reconcile(nodes: &[Asked], members: &Members, evictable: Evictable<'_>, request: Init) -> anyhow::Result<()> {
    let first = nodes.iter().find(|node| request.voters.contains(&node.name)).context("none of the nodes is among the voters")?;
    update_members(nodes, members, evictable, request.wait).await?;
    formation::init(first.socket.clone(), request).await.map(drop)
}

/// Evicts the removed nodes and sets the voters. Does nothing unless a fleet is formed.
async fn update_members(nodes: &[Asked], members: &Members, evictable: Evictable<'_>, wait: Duration) -> anyhow::Result<()> {
    let (inside, outside): (Vec<_>, Vec<_>) =
        statuses(nodes).await.into_iter().partition(|(_, status)| !status.fleet_id.is_empty());
    let Some((member, fleet)) = inside.first() else { return Ok(()) };
    // A fleet of one, such as that of a formerly standalone node, is exempt: initialising it opens it to new nodes.
    if is_closed(fleet) && inside.len() > 1 && !outside.is_empty() {
        return Err(kept_out(&outside.iter().map(|(node, _)| &*node.name).collect::<Vec<_>>().join(", ")));
    }
    drain::end_abandoned(&mut member.open(DEFAULT_TIMEOUT).await?).await;
    members.settle(nodes, evictable, wait).await
}

/// Makes exactly these nodes the voters.
///
/// # Errors
/// If one of them cannot become a voter.
pub(crate) async fn set_voters(operator: &mut Operator, voters: &BTreeSet<NodeId>) -> Result<(), Failure> {
    let names = voters.iter().map(NodeId::to_string).collect();
    let request = v1::InitClusterRequest { voters: names, change_voters: true, ..Default::default() };
    operator.init_cluster(request).await?;
    Ok(())
}

impl Members {
    /// Changes the fleet until it has these members and voters, through any node that forwards the changes to the leader.
    async fn settle(&self, nodes: &[Asked], evictable: Evictable<'_>, wait: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        poll_send(ASK_INTERVAL, || async {
            let mut problems = Vec::new();
            for node in nodes {
                match self.settle_at(node, evictable).await {
                    Ok(()) => return Ok(Polled::Done(())),
                    Err(refused) if refused.is_unauthorised() => return Err(refused.into()),
                    Err(problem) => problems.push(format!("{}: {problem}", node.name)),
                }
            }
            let late =
                anyhow!("failed to update the fleet's membership within {} s:\n  {}", wait.as_secs(), problems.join("\n  "));
            Ok(Polled::pending_for(began, wait, Err(late)))
        })
        .await
    }

    async fn settle_at(&self, node: &Asked, evictable: Evictable<'_>) -> Result<(), Failure> {
        let mut operator = node.open(QUESTION_TIMEOUT * 4).await?;
        let cluster = operator.cluster_status().await?;
        let members = cluster.nodes.iter().filter_map(|summary| Some((summary.node.as_ref()?, summary.heard)));
        let absent = members.filter(|(record, _)| !self.present.contains(&NodeId(record.node_id)));
        let (removed, foreign): (Vec<_>, Vec<_>) =
            absent.partition(|(record, _)| evictable.includes(NodeId(record.node_id), &cluster));
        for (record, is_reachable) in removed {
            let (id, name) = (NodeId(record.node_id), &record.name);
            if is_reachable {
                // The node may have only just stopped, so fail this attempt.
                return Err(Failure::Failed(anyhow::anyhow!(
                    "{name} is no longer listed, but still runs in the fleet: list it again, or run `causeway node leave {id}` on \
                     another node and uninstall it"
                )));
            }
            operator.evict_node(v1::EvictNodeRequest { node: id.to_string(), ..Default::default() }).await?;
            note(&format!("evicted {name} ({id}), which was removed or replaced"));
        }
        let voters: BTreeSet<NodeId> = cluster.voters.iter().copied().map(NodeId).collect();
        if voters != self.voters {
            set_voters(&mut operator, &self.voters).await?;
        }
        for (record, is_reachable) in foreign {
            let (id, name) = (NodeId(record.node_id), &record.name);
            if voters.contains(&id) {
                note(&format!("{name} no longer votes, because it is not among the requested voters"));
            }
            if !is_reachable {
                note(&format!(
                    "warning: {name} is unreachable, but stays in the fleet because it is not known to be created here: start it, or run \
                     `causeway node evict {id}`"
                ));
            }
        }
        Ok(())
    }
}

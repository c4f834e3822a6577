//! `join` on a server that is, or was, a member of the fleet under another identity (`membership.md`).

use std::time::Duration;

use anyhow::anyhow;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use causeway_proto::id::NodeId;
use causeway_rpc::relays::pins_conflict;
use causeway_rpc::v1::NodeRecord;
use causeway_rpc::wire::tokens::{Offer, Use, request};
use causeway_secret_file::input;
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

use super::installation::Installation;
use super::options::Options;
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::base::poll::{Polled, poll};
use crate::base::prompt;
use crate::client::api::Operator;
use crate::client::token::TokenClient;
use crate::install::config::key;

/// How long to wait until the fleet has fenced the old node (declared it down). This covers an election, and the timeout after
/// which the new leader fences a node.
const FENCE_TIMEOUT: Duration = Duration::from_secs(25);
/// How long to wait for the old node's eviction. This covers the first probe of the node that replaces it.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for asking the fleet whether this node was evicted. A member must also start while its fleet is unreachable.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Repeats `check` until the member at this server's address, if there is one, is fenced.
pub(super) async fn await_fence<F>(check: impl Fn() -> F) -> Result<Offer, Failure>
where
    F: Future<Output = Result<Offer, Failure>>,
{
    let (deadline, mut is_first) = (Instant::now() + FENCE_TIMEOUT, true);
    poll(POLL_INTERVAL, async || {
        let offer = check().await?;
        if offer.not_fenced.is_empty() {
            return Ok(Polled::Done(offer));
        }
        if std::mem::take(&mut is_first) {
            let name = offer.place.unwrap_or_default().node;
            note(&format!("node {} has this address; waiting until the fleet is sure that it is down", one_line(&name)));
        }
        Ok(Polled::pending_until(deadline, Err(anyhow!("{}", one_line(&offer.not_fenced)).into())))
    })
    .await
}

/// Fails unless the operator wants this server to take a member's `place`.
pub(super) async fn confirm(node: &Options, is_dry_run: bool, installation: &Installation, place: &Use) -> Result<(), Failure> {
    let name = one_line(&place.node);
    let found = format!("node {name} of region {} has this address and port, and is down", one_line(&place.region_code));
    if let Some(remedy) = contradiction(node, installation, place) {
        return Err(Failure::Usage(format!(
            "{found}. To replace it, {remedy}. To join as another node, first run `causeway node evict {name}` on the fleet"
        )));
    }
    let effect = "This server takes its name, its region and its limits in the policy, and the old node is evicted";
    if is_dry_run {
        note(&format!("{found}: this server would replace it, once confirmed"));
    } else if node.is_confirmed {
        note(&format!("{found}. {effect}"));
    } else if !prompt::is_interactive() || !prompt::confirm(&format!("{found}. {effect}. Replace it?")).await? {
        return Err(anyhow!("{found}. Nothing was changed. To replace it, with its name, region and limits, add --yes").into());
    }
    Ok(())
}

/// What to change, if the request asks for another name or region than those of `place`.
fn contradiction(node: &Options, installation: &Installation, place: &Use) -> Option<String> {
    let installed_name = installation.existing.as_ref().and_then(|config| config.get(key::NAME));
    if installed_name.is_some_and(|name| name != place.node) {
        return Some(format!("remove the installed node, which has another name: {}", installation.removal()));
    }
    let mut flags = Vec::new();
    if node.region.as_ref().is_some_and(|code| !code.eq_ignore_ascii_case(&place.region_code)) {
        flags.push("--region");
    }
    if node.region_id.is_some_and(|id| id != place.region_id) {
        flags.push("--region-id");
    }
    if node.name.as_ref().is_some_and(|name| *name != place.node) {
        flags.push("--name");
    }
    if flags.is_empty() { None } else { Some(format!("omit {}", flags.join(" and "))) }
}

/// Waits for the eviction of the connected node's predecessors, and warns of those that stay.
pub(super) async fn await_eviction(operator: &mut Operator) -> Result<(), Failure> {
    let deadline = Instant::now() + EVICTION_TIMEOUT;
    let left = poll::<_, Failure>(POLL_INTERVAL, async || {
        let (fleet, health) = operator.cluster_health().await?;
        let records = |heard| fleet.nodes.iter().filter(move |node| node.heard == heard).filter_map(|node| node.node.as_ref());
        let Some(own) = records(true).find(|record| record.name == health.view_of) else { return Ok(Polled::Done(Vec::new())) };
        let is_predecessor = |old: &&NodeRecord| old.name == own.name || pins_conflict(old, own);
        let left: Vec<_> = records(false).filter(is_predecessor).cloned().collect();
        // A fleet node on release 0.3.0 gives the joining server a new name and evicts no predecessor, so do not wait in that
        // case.
        let is_over = left.iter().all(|old| old.name != own.name);
        Ok(if is_over { Polled::Done(left) } else { Polled::pending_until(deadline, Ok(left)) })
    });
    for old in left.await? {
        note(&format!(
            "warning: the fleet still has an earlier node of this server, {}: run `causeway node evict {}` on a voter",
            one_line(&old.name),
            NodeId(old.node_id)
        ));
    }
    Ok(())
}

/// Whether the fleet has evicted the installed node while that was stopped.
pub(super) async fn is_evicted_unawares(fleet: &TokenClient, installation: &Installation) -> bool {
    if installation.has_left() || installation.host.operator().await.is_some() {
        return false;
    }
    let Some(id) = installed_id(installation) else { return false };
    let answer = timeout(QUESTION_TIMEOUT, fleet.call(|| request::Kind::IsEvicted(id.0))).await;
    matches!(answer, Ok(Ok(answer)) if answer.is_evicted)
}

pub(super) fn installed_id(installation: &Installation) -> Option<NodeId> {
    let seed = Zeroizing::new(input::read(installation.data_dir.join("identity/node.key"), input::SMALL).ok()?);
    let key = Ed25519KeyPair::from_seed_unchecked(&seed).ok()?;
    Some(NodeId::of_public_key(key.public_key().as_ref().try_into().ok()?))
}

//! Presence queries for operators: the claims on a key with the reason for their order, lists of keys, and a stream of
//! changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::presence::feed::{Change, Feed, FeedEnded, Scope};
use causeway_control::presence::{Candidate, PresenceCounts};
use causeway_control::{CommittedClaim, NodeSet};
use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKey, ClaimKind, KeySpace, Rank};
use causeway_rpc::v1::{self, PresenceChangeKind};
use futures::{Stream, stream};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::OperatorParts;

/// How many changes may wait for the reader of a watch. Enough for all clients of one node, which can arrive at once.
const BACKLOG_MAX: usize = 65_536;

/// How often a watch checks which nodes are unseen, apart from when one is lost.
const UNSEEN_INTERVAL: Duration = Duration::from_secs(1);

/// Replaces the node ID in the explanation of a claim by that node's name. The presence view and the router know only IDs.
pub(super) fn with_node_name(why: String, nodes: &NodeSet) -> String {
    let named = why.split([' ', ',']).find_map(|word| Some((word, nodes.get(word.parse().ok()?)?)));
    match named {
        Some((id, node)) => why.replace(id, &node.record.name),
        None => why,
    }
}

/// All claims on a key as this node sees them, preferred first.
pub(super) fn entry(key: ClaimKey, claims: &[Candidate], nodes: &NodeSet) -> v1::PresenceEntry {
    let preferred = claims.iter().position(Candidate::is_usable);
    let claims = claims.iter().enumerate().map(|(place, claim)| {
        let (node_name, region_code) = names(nodes, claim.node);
        v1::PresenceClaim {
            rank: Some(claim.rank.into()),
            home: claim.home,
            kind: kind(&key, claim.behind_derper),
            epoch: claim.epoch.0,
            valid: claim.validity.is_valid(),
            preferred: preferred == Some(place),
            why: with_node_name(claim.why(), nodes),
            node_name,
            region_code,
        }
    });
    v1::PresenceEntry {
        key: key.bytes().to_vec().into(),
        claims: claims.collect(),
        space: v1::KeySpace::from(key.space()).into(),
        unseen: Vec::new(),
    }
}

fn kind(key: &ClaimKey, behind_derper: bool) -> i32 {
    v1::ClaimKind::from(ClaimKind::of(key.space(), behind_derper)).into()
}

/// All claims on a key that Raft has committed.
pub(super) fn committed_entry(key: ClaimKey, claims: &[CommittedClaim], nodes: &NodeSet) -> v1::PresenceEntry {
    let claims = claims.iter().map(|claim| {
        let (node_name, region_code) = names(nodes, claim.rank.node);
        v1::PresenceClaim {
            rank: Some(claim.rank.into()),
            home: claim.home,
            kind: kind(&key, claim.behind_derper),
            epoch: claim.epoch.0,
            valid: !claim.fenced,
            // Which claim is preferred depends on the observing node, so a consistent read marks none.
            preferred: false,
            why: if claim.fenced { "committed by Raft, fenced" } else { "committed by Raft" }.to_owned(),
            node_name,
            region_code,
        }
    });
    v1::PresenceEntry {
        key: key.bytes().to_vec().into(),
        claims: claims.collect(),
        space: v1::KeySpace::from(key.space()).into(),
        unseen: Vec::new(),
    }
}

/// Converts presence counts to their RPC message, and adds the nodes' names.
pub(super) fn counted(space: KeySpace, counts: &PresenceCounts, nodes: &NodeSet) -> v1::PresenceCount {
    let by_node = counts.by_node.iter().map(|(node, claims)| v1::NodeClaims {
        node_id: node.0,
        name: names(nodes, *node).0,
        claims: *claims as u64,
    });
    v1::PresenceCount {
        keys: counts.keys as u64,
        claims: counts.claims as u64,
        home_claims: counts.home_claims as u64,
        by_node: by_node.collect(),
        unseen: Vec::new(),
        space: v1::KeySpace::from(space).into(),
    }
}

fn names(nodes: &NodeSet, node: NodeId) -> (String, String) {
    nodes.get(node).map(|node| (node.record.name.clone(), node.region_code().to_owned())).unwrap_or_default()
}

/// Every entry of `space` that has a claim of the node and region asked for. Under a limit, valid claims take precedence.
pub(super) fn list(
    parts: &Arc<OperatorParts>,
    space: KeySpace,
    request: &v1::ListPresenceRequest,
) -> impl Stream<Item = Result<v1::PresenceEntry, Status>> + use<> {
    let (node, region) = (request.node_id, request.region_id);
    let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
    let (parts, nodes) = (Arc::clone(parts), parts.nodes());
    let wanted = |claim: &Candidate| {
        let in_region = || nodes.region_of(claim.node).is_some_and(|of| of.0 == region);
        (node == 0 || claim.node.0 == node) && (region == 0 || in_region())
    };
    let mut keys = parts.view.find_keys(space, limit, wanted);
    if keys.len() == limit {
        let valid = parts.view.find_keys(space, limit, |claim| claim.validity.is_valid() && wanted(claim));
        let mut chosen = BTreeSet::from_iter(valid);
        while chosen.len() < limit
            && let Some(key) = keys.pop()
        {
            chosen.insert(key);
        }
        keys = Vec::from_iter(chosen);
    }
    keys.sort_unstable();
    stream::iter(keys.into_iter().filter_map(move |key| {
        let claims = parts.view.claims(&key);
        // Checked after the read: a stopping node marks its healthy peers as lost.
        if parts.cancel.is_cancelled() {
            return Some(Err(Status::unavailable(FeedEnded::Stopping.to_string())));
        }
        (!claims.is_empty()).then(|| Ok(entry(key, &claims, &nodes)))
    }))
}

/// The valid claims in `space` or on `key`, then every change. Ends only with an error.
pub(super) fn watch(
    parts: &OperatorParts,
    space: KeySpace,
    key: Option<ClaimKey>,
    changes_only: bool,
    clock_us: fn() -> u64,
) -> impl Stream<Item = Result<v1::PresenceChange, Status>> + use<> {
    let scope = key.map_or(Scope::Space(space), Scope::Key);
    let feed = Feed::new(Arc::clone(&parts.view), scope, changes_only, BACKLOG_MAX, parts.cancel.clone());
    let watch = Watch { feed, status: parts.status.clone(), unseen: Vec::new(), check_at: Instant::now(), held: None };
    stream::try_unfold(watch, move |mut watch| async move {
        let message = match watch.next().await.map_err(|why| Status::unavailable(format!("{why}: start the watch again")))? {
            Some(change) => message(change, space, clock_us()),
            None => {
                let what = PresenceChangeKind::Unseen;
                let synced = message(Change::Synced, space, clock_us());
                v1::PresenceChange { change: what.word(), what: what.into(), unseen: watch.unseen.clone(), ..synced }
            }
        };
        Ok(Some((message, watch)))
    })
}

struct Watch {
    feed: Feed,
    status: causeway_control::Status,
    unseen: Vec<v1::UnseenNode>,
    check_at: Instant,
    /// The change that follows a new set of unseen nodes, so that no consumer mistakes a lost node for departed clients.
    held: Option<Change>,
}

impl Watch {
    /// The next change, or `None` if `unseen` has changed.
    async fn next(&mut self) -> Result<Option<Change>, FeedEnded> {
        while self.held.is_none() {
            self.held = timeout_at(self.check_at, self.feed.recv()).await.ok().transpose()?;
            if Instant::now() >= self.check_at || matches!(self.held, Some(Change::OwnerLost(_))) {
                self.check_at = Instant::now() + UNSEEN_INTERVAL;
                let unseen = self.status.unseen();
                if std::mem::replace(&mut self.unseen, unseen) != self.unseen {
                    return Ok(None);
                }
            }
        }
        Ok(self.held.take())
    }
}

fn message(change: Change, space: KeySpace, at_us: u64) -> v1::PresenceChange {
    let (what, claim, owner) = match change {
        Change::Present(claim) => (PresenceChangeKind::Present, Some(claim), None),
        Change::Synced => (PresenceChangeKind::Synced, None, None),
        Change::Claimed(claim) => (PresenceChangeKind::Claimed, Some(claim), None),
        Change::Released(claim) => (PresenceChangeKind::Released, Some(claim), None),
        Change::OwnerLost(node) => (PresenceChangeKind::OwnerLost, None, Some(node)),
        Change::OwnerBack(node) => (PresenceChangeKind::OwnerBack, None, Some(node)),
    };
    let message = v1::PresenceChange {
        change: what.word(),
        what: what.into(),
        at_us,
        space: v1::KeySpace::from(space).into(),
        rank: owner.map(|node| Rank { clock_us: 0, node }.into()),
        ..v1::PresenceChange::default()
    };
    let Some(claim) = claim else { return message };
    v1::PresenceChange {
        key: claim.key.bytes().to_vec().into(),
        rank: Some(claim.rank.into()),
        home: claim.home,
        kind: kind(&claim.key, claim.behind_derper),
        ..message
    }
}

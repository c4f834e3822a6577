//! Presence for operators: entries with the reason of each claim's place, lists, and a stream of changes.

use std::sync::Arc;

use causeway_control::presence::{Candidate, EventBatch, PresenceCounts, PresenceEvent};
use causeway_control::{CommittedClaim, NodeSet};
use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKey, ClaimKind, KeySpace, Rank};
use causeway_rpc::wire::v1::{self, PresenceChangeKind};
use futures::Stream;
use tokio::runtime::Handle;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::OperatorParts;
use crate::base::lifecycle::tasks::spawn_boxed;

/// Entries that wait for a slow operator; the rest waits in the map.
const STREAM_QUEUE: usize = 64;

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
            why: claim.why(),
            node_name,
            region_code,
        }
    });
    v1::PresenceEntry {
        key: key.bytes().to_vec().into(),
        claims: claims.collect(),
        space: v1::KeySpace::from(key.space()).into(),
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
            // Preference belongs to an observer; a consistent read has none.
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
    }
}

/// Counts with the nodes' names.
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
        space: v1::KeySpace::from(space).into(),
    }
}

fn names(nodes: &NodeSet, node: NodeId) -> (String, String) {
    nodes.get(node).map(|node| (node.record.name.clone(), node.region_code().to_owned())).unwrap_or_default()
}

/// Every entry of `space` that has a claim of the node and region asked for.
pub(super) fn list(
    parts: &Arc<OperatorParts>,
    space: KeySpace,
    request: &v1::ListPresenceRequest,
) -> impl Stream<Item = Result<v1::PresenceEntry, Status>> + use<> {
    let (node, region) = (request.node_id, request.region_id);
    let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
    let (out, entries) = mpsc::channel(STREAM_QUEUE);
    let own = Arc::clone(parts);
    let produce = async move {
        let nodes = Arc::clone(&own.nodes.borrow());
        let wanted = |claim: &Candidate| {
            let in_region = || nodes.region_of(claim.node).is_some_and(|of| of.0 == region);
            (node == 0 || claim.node.0 == node) && (region == 0 || in_region())
        };
        let mut keys = own.view.find_keys(space, limit, wanted);
        keys.sort_unstable();
        for key in keys {
            let claims = own.view.claims(&key);
            // Gone since; not an entry any more.
            if claims.is_empty() {
                continue;
            }
            if out.send(Ok(entry(key, &claims, &nodes))).await.is_err() {
                return;
            }
        }
    };
    spawn_boxed(&parts.tracker, &Handle::current(), Box::pin(until_cancelled(Arc::clone(parts), produce)));
    ReceiverStream::new(entries)
}

async fn until_cancelled(parts: Arc<OperatorParts>, work: impl Future<Output = ()>) {
    tokio::select! {
        () = parts.cancel.cancelled() => {}
        () = work => {}
    }
}

/// What is present of `space`, then every change. A reader that falls behind is told everything afresh.
pub(super) fn watch(
    parts: Arc<OperatorParts>,
    space: KeySpace,
    key: Option<ClaimKey>,
    changes_only: bool,
    clock_us: fn() -> u64,
) -> impl Stream<Item = Result<v1::PresenceChange, Status>> + use<> {
    let (out, changes) = mpsc::channel(STREAM_QUEUE);
    let watcher = Watcher { parts: Arc::clone(&parts), space, key, clock_us, out };
    let work = watcher.run(changes_only);
    spawn_boxed(&parts.tracker, &Handle::current(), Box::pin(until_cancelled(Arc::clone(&parts), work)));
    ReceiverStream::new(changes)
}

struct Watcher {
    parts: Arc<OperatorParts>,
    space: KeySpace,
    key: Option<ClaimKey>,
    clock_us: fn() -> u64,
    out: mpsc::Sender<Result<v1::PresenceChange, Status>>,
}

/// The operator went away.
struct Gone;

impl Watcher {
    async fn run(self, changes_only: bool) {
        // Subscribed before anything is read, so that no change falls between.
        let mut events = self.parts.view.subscribe();
        let first =
            if changes_only { self.send(self.change(PresenceChangeKind::Synced)).await } else { self.send_present().await };
        if first.is_err() {
            return;
        }
        loop {
            let sent = tokio::select! {
                () = self.out.closed() => return,
                received = events.recv() => match received {
                    Ok(batch) => self.send_batch(&batch).await,
                    Err(RecvError::Lagged(_)) => self.send_present().await,
                    Err(RecvError::Closed) => return,
                },
            };
            if sent.is_err() {
                return;
            }
        }
    }

    async fn send(&self, change: v1::PresenceChange) -> Result<(), Gone> {
        self.out.send(Ok(change)).await.map_err(|_| Gone)
    }

    async fn send_present(&self) -> Result<(), Gone> {
        let keys = match self.key {
            Some(key) => vec![key],
            None => {
                let mut keys = self.parts.view.find_keys(self.space, usize::MAX, |_| true);
                keys.sort_unstable();
                keys
            }
        };
        for key in keys {
            for claim in self.parts.view.claims(&key).iter().filter(|claim| claim.validity.is_valid()) {
                let kind = kind(&key, claim.behind_derper);
                self.send(v1::PresenceChange {
                    home: claim.home,
                    kind,
                    ..self.about(key, PresenceChangeKind::Present, claim.rank)
                })
                .await?;
            }
        }
        self.send(self.change(PresenceChangeKind::Synced)).await
    }

    async fn send_batch(&self, batch: &EventBatch) -> Result<(), Gone> {
        for event in batch.iter() {
            if let Some(change) = self.change_of(event) {
                self.send(change).await?;
            }
            match *event {
                PresenceEvent::OwnerLost { node } => self.send_shared_claims(node, PresenceChangeKind::Released).await?,
                PresenceEvent::OwnerBack { node } => self.send_shared_claims(node, PresenceChangeKind::Claimed).await?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Reports what became of the claims of `node` on keys that another node holds too. The view has no events for those.
    async fn send_shared_claims(&self, node: NodeId, what: PresenceChangeKind) -> Result<(), Gone> {
        let view = &self.parts.view;
        let is_valid = what == PresenceChangeKind::Claimed;
        let is_concerned = |claim: &Candidate| claim.node == node && claim.validity.is_valid() == is_valid;
        let keys = self.key.map_or_else(|| view.find_keys(self.space, usize::MAX, is_concerned), |key| vec![key]);
        for key in keys {
            let claims = view.claims(&key);
            let is_shared = claims.iter().any(|claim| claim.node != node && claim.validity.is_valid());
            if let Some(claim) = claims.iter().find(|claim| is_shared && is_concerned(claim)) {
                let kind = kind(&key, claim.behind_derper);
                self.send(v1::PresenceChange { home: claim.home, kind, ..self.about(key, what, claim.rank) }).await?;
            }
        }
        Ok(())
    }

    fn change_of(&self, event: &PresenceEvent) -> Option<v1::PresenceChange> {
        let wanted = |key: &ClaimKey| key.space() == self.space && self.key.is_none_or(|wanted| wanted == *key);
        match event {
            PresenceEvent::Claimed { key, rank, home, behind_derper } if wanted(key) => {
                let kind = kind(key, *behind_derper);
                Some(v1::PresenceChange { home: *home, kind, ..self.about(*key, PresenceChangeKind::Claimed, *rank) })
            }
            PresenceEvent::Released { key, rank, .. } if wanted(key) => {
                Some(self.about(*key, PresenceChangeKind::Released, *rank))
            }
            PresenceEvent::OwnerLost { node } => Some(self.about_owner(PresenceChangeKind::OwnerLost, *node)),
            PresenceEvent::OwnerBack { node } => Some(self.about_owner(PresenceChangeKind::OwnerBack, *node)),
            _ => None,
        }
    }

    fn change(&self, what: PresenceChangeKind) -> v1::PresenceChange {
        v1::PresenceChange {
            change: what.word(),
            what: what.into(),
            at_us: (self.clock_us)(),
            space: v1::KeySpace::from(self.space).into(),
            ..v1::PresenceChange::default()
        }
    }

    fn about(&self, key: ClaimKey, what: PresenceChangeKind, rank: Rank) -> v1::PresenceChange {
        v1::PresenceChange { key: key.bytes().to_vec().into(), rank: Some(rank.into()), ..self.change(what) }
    }

    fn about_owner(&self, what: PresenceChangeKind, node: NodeId) -> v1::PresenceChange {
        v1::PresenceChange { rank: Some(Rank { clock_us: 0, node }.into()), ..self.change(what) }
    }
}

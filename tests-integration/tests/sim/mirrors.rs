//! Consumers of each node's presence watch. Invariant 6: a consumer that has caught up holds exactly the node's valid claims.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_control::presence::feed::{Change, Feed, FeedEnded, Scope};
use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKey, KeySpace, Rank};
use futures::FutureExt;

use crate::process::Process;
use crate::world::{Checked, World, invariant};

/// Small, so that the slowest reader overflows it.
const BACKLOG_MAX: usize = 16;
/// The readers of each node: the milliseconds between their turns, and how many changes they read in one.
const PACES: [(u128, usize); 3] = [(10, usize::MAX), (300, 1), (20_000, usize::MAX)];

type Claims = BTreeMap<(ClaimKey, NodeId), Rank>;

/// A consumer that follows the rule in `docs/protocols/presence.md`.
pub(crate) struct Mirror {
    feed: Feed,
    claims: Claims,
}

impl Mirror {
    fn new(process: &Process) -> Self {
        let view = Arc::clone(&process.handles.view);
        Self {
            feed: Feed::new(view, Scope::Space(KeySpace::Derp), false, BACKLOG_MAX, process.cancel.clone()),
            claims: Claims::new(),
        }
    }

    /// Applies up to `limit` changes. Returns whether it has caught up.
    fn read(&mut self, limit: usize) -> Result<bool, FeedEnded> {
        for _ in 0..limit {
            match self.feed.recv().now_or_never().transpose()? {
                None => return Ok(true),
                Some(Change::Present(claim) | Change::Claimed(claim)) => {
                    self.claims.insert((claim.key, claim.rank.node), claim.rank);
                }
                Some(Change::Released(claim)) => {
                    self.claims.remove(&(claim.key, claim.rank.node));
                }
                Some(Change::OwnerLost(lost)) => self.claims.retain(|(_, node), _| *node != lost),
                Some(Change::Synced | Change::OwnerBack(_)) => {}
            }
        }
        Ok(false)
    }
}

fn valid_claims(process: &Process) -> Claims {
    let mut valid = Claims::new();
    process.handles.view.for_each(KeySpace::Derp, |key, claims| {
        valid.extend(claims.iter().filter(|claim| claim.validity.is_valid()).map(|claim| ((key, claim.node), claim.rank)));
    });
    valid
}

impl World {
    pub(crate) fn check_mirrors(&mut self) -> Checked {
        self.running().into_iter().try_for_each(|(machine, process)| self.check_mirrors_of(machine, &process))
    }

    fn check_mirrors_of(&mut self, machine: usize, process: &Process) -> Checked {
        let (now_ms, valid) = (self.now().as_millis(), valid_claims(process));
        let mirrors = &mut self.machines[machine].mirrors;
        mirrors.resize_with(PACES.len(), || Mirror::new(process));
        for (mirror, (interval_ms, limit)) in mirrors.iter_mut().zip(PACES) {
            if !now_ms.is_multiple_of(interval_ms) {
                continue;
            }
            let read = mirror.read(limit);
            invariant!(
                (read == Err(FeedEnded::Stopping)) == process.cancel.is_cancelled(),
                "mirror: the watch of n{machine} does not end exactly when the node stops: {read:?}"
            );
            match read {
                Ok(is_caught_up) => {
                    let held = &mirror.claims;
                    invariant!(!is_caught_up || *held == valid, "mirror: a watch of n{machine} holds {held:?}, not {valid:?}");
                }
                Err(FeedEnded::Lagged) => *mirror = Mirror::new(process),
                Err(FeedEnded::Stopping) => {}
            }
        }
        Ok(())
    }
}

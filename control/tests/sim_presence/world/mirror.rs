//! A consumer of a view's feed, with a random scope and pace. Whenever it has caught up, it must hold exactly the valid claims.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_control::presence::PresenceView;
use causeway_control::presence::feed::{Change, ChangedClaim, Feed, FeedEnded, Scope};
use causeway_proto::id::NodeId;
use causeway_proto::presence::ClaimKey;
use futures::FutureExt;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio_util::sync::CancellationToken;

use super::{Coverage, KEYS, key};

/// Small, so that slow readers overflow it.
const BACKLOG_MAX: usize = 12;

/// The clock, home flag and derper flag of each claim.
pub(super) type Claims = BTreeMap<(ClaimKey, NodeId), (u64, bool, bool)>;

pub(super) struct Mirror {
    feed: Feed,
    scope: Scope,
    claims: Claims,
    is_synced: bool,
    /// The probability that it reads one more change in a step.
    pace: f64,
}

impl Mirror {
    /// `valid` are the view's valid claims, which a consumer of only the changes has to list itself.
    pub(super) fn new(view: &Arc<PresenceView>, valid: &Claims, rng: &mut StdRng) -> Self {
        let key = key(rng.random_range(0..KEYS));
        let scope = if rng.random_bool(0.3) { Scope::Key(key) } else { Scope::Space(key.space()) };
        let changes_only = rng.random_bool(0.3);
        Self {
            feed: Feed::new(Arc::clone(view), scope, changes_only, BACKLOG_MAX, CancellationToken::new()),
            scope,
            claims: if changes_only { in_scope(valid, scope) } else { Claims::new() },
            is_synced: false,
            pace: *[1.0, 0.5, 0.2, 0.03].choose(rng).expect("not empty"),
        }
    }

    pub(super) fn check(
        &mut self,
        valid: &Claims,
        rng: &mut StdRng,
        coverage: &mut Coverage,
        context: &str,
    ) -> Result<(), FeedEnded> {
        while rng.random_bool(self.pace) {
            let Some(change) = self.feed.recv().now_or_never() else {
                assert!(self.is_synced, "{context}: the snapshot has no end");
                assert_eq!(self.claims, in_scope(valid, self.scope), "{context}: the mirror of {:?}", self.scope);
                coverage.mirrors_compared += 1;
                break;
            };
            let change = change?;
            let is_snapshot = matches!(change, Change::Present(_) | Change::Synced);
            assert_eq!(is_snapshot, !self.is_synced, "{context}: {change:?} is on the wrong side of `Synced`");
            self.apply(change);
        }
        Ok(())
    }

    /// The rule in `docs/protocols/presence.md`.
    fn apply(&mut self, change: Change) {
        match change {
            Change::Present(claim) | Change::Claimed(claim) => {
                let ChangedClaim { key, rank, home, behind_derper } = claim;
                self.claims.insert((key, rank.node), (rank.clock_us, home, behind_derper));
            }
            Change::Released(claim) => {
                self.claims.remove(&(claim.key, claim.rank.node));
            }
            Change::OwnerLost(lost) => self.claims.retain(|(_, node), _| *node != lost),
            Change::Synced => self.is_synced = true,
            Change::OwnerBack(_) => {}
        }
    }
}

fn in_scope(claims: &Claims, scope: Scope) -> Claims {
    let mut claims = claims.clone();
    claims.retain(|(key, _), _| scope.contains(key));
    claims
}

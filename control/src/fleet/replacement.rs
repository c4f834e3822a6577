//! While this node is the leader, evicts members that are replaced by a node which has redeemed a join token.
//!
//! Redeeming the token only permits the eviction. A member stays until its successor is seen running at its address, so a failed
//! `join` removes no node.

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::v1::raft_command::Command;
use causeway_rpc::wire::tokens::Use;

use super::Fleet;
use super::change::Proposed;
use crate::base::reports::DialError;
use crate::fleet::verdict::Reach;

impl Fleet {
    /// Whether `node` is fenced, and no member has any contact with it.
    pub(crate) fn is_dead(&self, node: NodeId) -> bool {
        self.reach(node) == Reach::Down && self.consensus.machine().read(|state| state.is_fenced(node))
    }

    /// The lease of a node that is expected back.
    pub(crate) fn maintenance_of(&self, node: NodeId) -> Option<v1::Lease> {
        self.leases().remove(&node).filter(|lease| !lease.reason().is_permanent())
    }

    pub(super) async fn evict_replaced(&self) {
        let state = self.records.state();
        if state.derp_map.unlisted.is_empty() {
            // Admitting a successor unlists the old node of the same name. If no node is unlisted, skip decrypting the
            // tokens.
            return;
        }
        for place in self.records.token_uses() {
            for old in place.replaces.iter().copied().map(NodeId) {
                if !state.nodes.contains_key(&old) || !self.is_replaced(old, &place) {
                    continue;
                }
                let objection = || if self.is_dead(old) { self.majority_without(old) } else { Some("it is back".to_owned()) };
                let evict = Command::EvictNode(v1::EvictNode { node_id: old.0, given_up: false });
                match self.commit(&objection, evict).await {
                    Ok(Proposed::Done) => {
                        tracing::info!(node = %old, successor = place.node, "evicted a node that has been replaced")
                    }
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "failed to evict a replaced node; retrying"),
                }
            }
        }
    }

    fn is_replaced(&self, old: NodeId, place: &Use) -> bool {
        if !self.is_dead(old) || self.maintenance_of(old).is_some() {
            return false;
        }
        let members = self.observe_members();
        // The successor must be up to date with the log, so that it can take over the old node's vote at once.
        let mut successors = members.iter().filter(|new| new.name == place.node && new.steady);
        successors.any(|new| self.answers_for(new.id, old) || self.is_verified_at(new.id, &place.host))
    }

    fn answers_for(&self, new: NodeId, old: NodeId) -> bool {
        matches!(self.dial_failure(old), Some((DialError::WrongNode { found, .. }, _)) if found == new)
    }

    fn is_verified_at(&self, node: NodeId, host: &str) -> bool {
        let state = self.records.state();
        let relay = state.nodes.get(&node).and_then(|record| record.relay.as_ref());
        relay.is_some_and(|relay| relay.host_name == host)
            && self.verdicts().any(|(id, verdict)| id == node && verdict.state == v1::Verdict::Verified)
    }

    /// What to do if the server of `node` was reinstalled and runs no node, as the end of a sentence.
    pub(super) fn steps_to_replace(&self, node: NodeId) -> String {
        if self.consensus.group().voters.iter().eq([&node]) {
            return self.steps_to_replace_voters();
        }
        "run `causeway join` on it, with a new token from `causeway token join`".to_owned()
    }

    /// Like `steps_to_replace`, for when quorum was lost with that server.
    pub(crate) fn steps_to_replace_voters(&self) -> String {
        format!(
            "run `causeway raft recover --accept-loss` on {}, then `causeway token join` there, and `causeway join` with that \
             token on the new server",
            self.name_of(self.own.id())
        )
    }
}

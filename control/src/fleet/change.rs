//! Operators' changes to the fleet. The leader applies them, and other nodes forward them to it.
//!
//! Only voters may forward an unsigned change, since any voter could become the leader and apply it anyway. Other nodes must not
//! be able to change the membership or the DERP map. Any node may forward a change that an operator has signed.

use std::collections::BTreeSet;

use causeway_proto::id::NodeId;
use causeway_rpc::audit;
use causeway_rpc::not_applied::is_not_applied;
use causeway_rpc::policy::REPLICATION_TIMEOUT;
use causeway_rpc::v1;
use causeway_rpc::v1::change_request::Change;
use causeway_rpc::v1::raft_command::Command as Kind;
use causeway_rpc::wire::backup::Restoration;
use causeway_rpc::wire::policy::Draft;
use causeway_rpc::wire::tokens::TokenChange;
use futures::future::BoxFuture;
use tonic::Code;

use super::checked::Objection;
use super::orders::Order;
use super::removals::Ledger;
use super::{Fleet, PROPOSE_TIMEOUT, choose_voters, majority_without, within};
use crate::base::level::Feature;
use crate::base::peers::ChannelUse;
use crate::fleet::error::{AdminError, Fatal};
use crate::fleet::records::{record, tokens, tunnels};
use crate::raft::NotDone;
use crate::raft::types::Reply;

const UNKNOWN_OUTCOME: &str = "may still take effect; check `causeway cluster status` before you try again";

/// The outcome of a proposal that did not fail.
pub(super) enum Proposed {
    Done,
    /// This node is not the leader and has applied no part of the change. Holds the leader, if known.
    NotLeader(Option<NodeId>),
}

/// The mechanism that applies a change.
enum Mechanism {
    /// A single Raft command.
    Command(Box<Kind>),
    /// A Raft membership change to these voters.
    Members(BTreeSet<NodeId>),
    /// A series of Raft commands.
    Policy(Draft),
    Restore(Restoration),
    Tokens(TokenChange),
}

fn mechanism(change: Change) -> Mechanism {
    Mechanism::Command(Box::new(match change {
        Change::Voters(voters) => return Mechanism::Members(voters.node_ids.into_iter().map(NodeId).collect()),
        Change::Policy(draft) => return Mechanism::Policy(draft),
        Change::Restore(restoration) => return Mechanism::Restore(restoration),
        Change::Tokens(change) => return Mechanism::Tokens(change),
        Change::EvictNode(node_id) | Change::EvictAtAnyCost(node_id) => {
            Kind::EvictNode(v1::EvictNode { node_id, given_up: false })
        }
        Change::DerpMap(settings) => set_derp_map(settings),
        Change::Access(access) => Kind::GrowFleet(access),
        Change::FeatureLevel(feature_level) => Kind::RaiseLevel(v1::RaiseLevel { feature_level }),
        Change::Secret(secret) | Change::FirstSecret(secret) | Change::InvitationExpiry(secret) => record::put(secret),
        Change::DropSecret(dropped) => Kind::DropSecret(dropped),
        Change::Lease(lease) => Kind::GrantLease(v1::GrantLease { lease: Some(lease.for_raft()) }),
    }))
}

/// Whether `from` must be a voter for the leader to accept this change unsigned. Any node may supply the first secret of a kind,
/// redeem a token, or request its own lease or eviction.
pub(super) fn is_for_voters(change: &Change, from: NodeId) -> bool {
    match change {
        Change::FirstSecret(_) => false,
        Change::Tokens(change) => !tokens::is_redemption(change),
        Change::Lease(lease) => lease.node_id != from.0,
        Change::EvictNode(node) => *node != from.0,
        _ => true,
    }
}

impl Fleet {
    /// Describes a change for the log. A secret appears by name only.
    pub(super) fn describe_change(&self, change: &Change) -> String {
        let name = |id: &u64| self.name_of(NodeId(*id));
        match change {
            Change::EvictNode(node) => format!("evict {} ({})", name(node), NodeId(*node)),
            Change::EvictAtAnyCost(node) => format!("evict {} ({}), even if quorum is lost", name(node), NodeId(*node)),
            Change::DerpMap(settings) => format!("set the DERP map settings: {}", audit::derp_map_settings(settings)),
            Change::FeatureLevel(level) => format!("raise the feature level to {level}"),
            Change::Voters(voters) => {
                format!("set the voters: {}", voters.node_ids.iter().map(name).collect::<Vec<_>>().join(", "))
            }
            Change::Access(access) => format!(
                "change access: join={} operator_ca={} signed_changes={}",
                if access.join_closed { "closed" } else { "open" },
                if access.operator_ca_der.is_empty() { "unchanged" } else { "given" },
                access.signed_changes.map_or_else(|| "unchanged".to_owned(), |signed| signed.to_string()),
            ),
            Change::Secret(secret) | Change::FirstSecret(secret) => format!("store the secret {}/{}", secret.kind, secret.name),
            Change::InvitationExpiry(record) => format!("set the expiry of the invitation {}", record.name),
            Change::DropSecret(secret) => format!("remove the secret {}/{}", secret.kind, secret.name),
            Change::Lease(lease) => format!("grant a maintenance lease to {}: {}", name(&lease.node_id), lease.why),
            Change::Policy(draft) => format!("replace revision {} of the policy", draft.base),
            Change::Restore(_) => "restore a backup".to_owned(),
            Change::Tokens(_) => "create, use or revoke a token".to_owned(),
        }
    }

    /// Applies a change. A follower forwards it to the leader if the follower is a voter or an operator has `signed`
    /// the change.
    ///
    /// # Errors
    /// An [`AdminError`], which names the node to ask if this one cannot make the change.
    #[inline(never)]
    pub(crate) fn change<'a>(
        &'a self,
        change: Change,
        signed: Option<&'a v1::SignedOrder>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(self.propose_or_forward(change, signed))
    }

    async fn propose_or_forward(&self, change: Change, signed: Option<&v1::SignedOrder>) -> Result<(), AdminError> {
        // Check the feature level here too, because a leader of an older release would not understand the request.
        let level = match mechanism(change.clone()) {
            Mechanism::Command(command) => self.level_needed(&command),
            Mechanism::Policy(_) => Feature::Policy.level(),
            Mechanism::Tokens(_) => Feature::Secrets.level(),
            Mechanism::Members(_) | Mechanism::Restore(_) => self.level(),
        };
        self.check_all_support(level).map_err(|error| AdminError::Unavailable(error.to_string()))?;
        self.expect_leader().await;
        let order = self.order_for(&change, signed)?;
        if self.consensus.is_leader()
            && self.frozen_by_split().is_none()
            && let Err(no_quorum) = self.check_leader(self.own.id(), ChannelUse::Fleet).await
        {
            return Err(self.objection_to(&change).map_or(no_quorum, AdminError::Refused));
        }
        // Forward the signature even if this node treats the change as unsigned: the leader's state may be ahead of this node's.
        let (is_signed, signed) = (order.is_some(), signed.cloned());
        let leader = match self.propose_change(change.clone(), order).await? {
            Proposed::Done => return Ok(()),
            Proposed::NotLeader(leader) => leader,
        };
        if !is_signed && is_for_voters(&change, self.own.id()) && !self.is_voter(self.own.id()) {
            let voters: Vec<String> = self.voters().into_iter().map(|voter| self.name_of(NodeId(voter))).collect();
            let hint = if self.is_majority_down() {
                "; quorum is lost, so start the voters, or if they are gone permanently, run `causeway raft recover` here"
            } else if signed.is_some() && !self.may(Feature::SignedChanges) {
                "; to send signed changes through any node, run `causeway cluster raise-level` there"
            } else {
                ""
            };
            return Err(AdminError::Unavailable(format!(
                "this node does not vote, so it cannot change the fleet: run the command at {}{hint}",
                voters.join(" or ")
            )));
        }
        let leader = leader.ok_or_else(|| self.no_leader())?;
        let evicts = match change {
            Change::EvictNode(node) | Change::EvictAtAnyCost(node) => Some(NodeId(node)),
            _ => None,
        };
        let (channel, timeout) = match change {
            // Large changes use the snapshot channel, so that they do not delay heartbeats.
            Change::Policy(_) | Change::Restore(_) => (ChannelUse::RaftSnapshot, REPLICATION_TIMEOUT),
            _ => (ChannelUse::Fleet, PROPOSE_TIMEOUT),
        };
        self.check_leader(leader, channel).await?;
        let answer = match self.client_over(leader, channel) {
            Ok(mut client) => within(timeout, client.change(v1::ChangeRequest { change: Some(change), signed })).await,
            Err(status) => Err(status),
        };
        // A leader that evicts itself may exit before it has answered.
        if answer.is_err() && evicts == Some(leader) && self.learns_of_eviction(leader).await {
            return Ok(());
        }
        // The leader may close the connections of an evicted node before it has answered.
        let is_unanswered = answer.as_ref().is_err_and(|status| status.code() != Code::FailedPrecondition);
        if is_unanswered && evicts == Some(self.own.id()) && self.learns_of_own_eviction().await {
            return Ok(());
        }
        answer.map(|v1::ChangeResponse {}| ()).map_err(|status| match status.code() {
            _ if is_not_applied(&status) => AdminError::NotApplied(status.message().to_owned()),
            Code::InvalidArgument => AdminError::Invalid(status.message().to_owned()),
            Code::FailedPrecondition => AdminError::Refused(status.message().to_owned()),
            Code::DeadlineExceeded => self.not_in_time(),
            // Only a transport error has an error source. A status that the leader sent has none.
            _ if std::error::Error::source(&status).is_some() => AdminError::Unavailable(format!(
                "the connection to the leader, {}, was lost ({}), and the change {UNKNOWN_OUTCOME}",
                self.name_of(leader),
                status.message()
            )),
            _ => AdminError::Unavailable(format!(
                "the request to the leader, {}, failed: {}",
                self.name_of(leader),
                status.message()
            )),
        })
    }

    /// Waits for the eviction of `node` to arrive from the next leader. Returns whether it arrived in time.
    async fn learns_of_eviction(&self, node: NodeId) -> bool {
        let mut state = self.consensus.machine().subscribe();
        let evicted = state.wait_for(|state| state.fleet.evicted.contains_key(&node));
        tokio::time::timeout(PROPOSE_TIMEOUT, evicted).await.is_ok()
    }

    async fn learns_of_own_eviction(&self) -> bool {
        let mut fatal = self.fatal.subscribe();
        let evicted = fatal.wait_for(|reason| *reason == Some(Fatal::Evicted));
        tokio::time::timeout(PROPOSE_TIMEOUT, evicted).await.is_ok()
    }

    /// Applies a change if this node is the leader, and marks the operator's signed `order` as used.
    #[inline(never)]
    pub(super) fn propose_change(&self, change: Change, order: Option<Order>) -> BoxFuture<'_, Result<Proposed, AdminError>> {
        Box::pin(async move {
            // A split blocks changes, but an eviction remains possible, so that a node which falsely reports a split can be
            // removed.
            let is_eviction = matches!(change, Change::EvictNode(_) | Change::EvictAtAnyCost(_));
            if let Some(split) = self.frozen_by_split().filter(|_| !is_eviction || self.consensus.given_up_by().is_some()) {
                return Err(AdminError::Refused(split));
            }
            if !self.consensus.is_leader() {
                return Ok(Proposed::NotLeader(self.consensus.leader().filter(|leader| *leader != self.own.id())));
            }
            let (against, is_signed) = (|| self.objection_to(&change), order.is_some());
            if let Some(order) = order {
                // Check before the order is marked as used, so that the operator can resubmit it after a refusal.
                if let Some(reason) = against() {
                    return Err(AdminError::Refused(reason));
                }
                if let Proposed::NotLeader(leader) = self.commit(&|| self.is_spent(&order), self.note_of(&order)).await? {
                    return Ok(Proposed::NotLeader(leader));
                }
            }
            let proposed = match mechanism(change.clone()) {
                Mechanism::Command(command) => self.commit(&against, *command).await,
                Mechanism::Members(voters) => self.set_voters(&voters).await.map(|()| Proposed::Done),
                Mechanism::Policy(draft) => self.commit_policy(&draft, Ledger::default()).await,
                Mechanism::Restore(restoration) => self.commit_restoration(&restoration).await,
                Mechanism::Tokens(change) => self.commit_tokens(change).await,
            };
            match proposed? {
                // The signed order is already marked as used, so it cannot be forwarded to the next leader. The operator must
                // sign again.
                Proposed::NotLeader(_) if is_signed => Err(self.no_leader()),
                proposed => Ok(proposed),
            }
        })
    }

    /// Why the leader refuses a change in the fleet's present state, if it does.
    fn objection_to(&self, change: &Change) -> Option<String> {
        match change {
            Change::EvictNode(node) => self.majority_without(NodeId(*node)),
            Change::FirstSecret(secret) => self.has_secret_like(secret),
            Change::InvitationExpiry(record) => tunnels::objection_to_expiry(&self.records.state(), record),
            Change::Lease(lease) => self.lease_refusal(lease),
            _ => None,
        }
    }

    /// Applies a change that the fleet itself initiates, and that therefore has no signature. Returns whether this node is
    /// the leader.
    pub(crate) async fn change_as_leader(&self, change: Change) -> Result<bool, AdminError> {
        Ok(matches!(self.propose_change(change, None).await?, Proposed::Done))
    }

    /// Commits `command`, unless `against` returns an objection.
    pub(super) async fn commit(&self, against: &Objection<'_>, command: Kind) -> Result<Proposed, AdminError> {
        // `against` is evaluated under the change lock, because two evictions may each be safe and together lose quorum.
        match self.propose_unless(against, command).await {
            Ok(Reply::Refused(reason)) => Err(against().map_or(AdminError::Invalid(reason), AdminError::Refused)),
            Ok(_) => Ok(Proposed::Done),
            Err(NotDone::Forward(leader)) => Ok(Proposed::NotLeader(leader)),
            Err(NotDone::TimedOut) => Err(self.not_in_time()),
            Err(error @ (NotDone::Stopped(_) | NotDone::NotYet(_))) => Err(AdminError::Unavailable(error.to_string())),
        }
    }

    /// Commits the commands one after the other, until one fails or this node no longer leads.
    pub(super) async fn commit_all(&self, commands: impl IntoIterator<Item = Kind>) -> Result<Proposed, AdminError> {
        for (committed, command) in commands.into_iter().enumerate() {
            if let Proposed::NotLeader(leader) = self.commit(&|| None, command).await? {
                return if committed == 0 { Ok(Proposed::NotLeader(leader)) } else { Err(interrupted()) };
            }
        }
        Ok(Proposed::Done)
    }

    /// An objection if the fleet already has a secret of the same kind.
    fn has_secret_like(&self, secret: &v1::Secret) -> Option<String> {
        let known = record::of_kind(&self.records.state(), &secret.kind).next().is_some();
        known.then(|| "the fleet already has a secret of this kind".to_owned())
    }

    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.consensus.group().voters.contains(&node)
    }

    /// Explains why removing `node` would lose quorum. `None` if it would not.
    pub(crate) fn majority_without(&self, node: NodeId) -> Option<String> {
        let group = self.consensus.group();
        let numbers = majority_without(&group, node, |voter| self.liveness(voter).is_available())?;
        let nodes = self.directory.nodes();
        let others = choose_voters(nodes.iter().filter(|other| other.id() != node && self.liveness(other.id()).is_available()));
        let remedy = if group.voters.len() == 1 && !self.liveness(node).is_available() {
            "start it, or if it is gone permanently, run `causeway raft recover`".to_owned()
        } else if !group.tally(|voter| self.liveness(voter).is_available()).is_majority() {
            let lost = group.voters.iter().filter(|voter| **voter != node && !self.liveness(**voter).is_available());
            format!("start or repair the other voters first: {}", nodes.typed(lost))
        } else if others.is_empty() {
            "first add a node that is eligible to vote (`raft.voter_eligible`)".to_owned()
        } else {
            format!("first move the votes to other nodes: `causeway cluster voters {}`", nodes.typed(others.iter()))
        };
        Some(format!("removing {} ({node}) would leave the fleet without a quorum: {numbers}; {remedy}", self.name_of(node)))
    }

    pub(super) fn not_in_time(&self) -> AdminError {
        let tally = self.consensus.group().tally(|voter| self.liveness(voter).is_available());
        AdminError::TimedOut(format!(
            "the change was not committed in time ({} of {} voters are available) and {UNKNOWN_OUTCOME}",
            tally.able.len(),
            tally.total()
        ))
    }
}

/// The error for a change of several steps, of which some may be committed.
pub(super) fn interrupted() -> AdminError {
    AdminError::Unavailable(format!("the leader changed during the change, which {UNKNOWN_OUTCOME}"))
}

/// The Raft command that replaces the DERP map settings.
pub(crate) fn set_derp_map(settings: v1::DerpMapSettings) -> Kind {
    Kind::SetDerpMap(v1::SetDerpMap { settings: Some(settings) })
}

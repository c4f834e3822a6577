//! Validates and proposes changes to the fleet's state. The leader validates one change at a time, against all entries in its
//! log. Every node then applies the change as it was committed.

use std::collections::BTreeSet;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::v1::raft_command::Command as Kind;
use futures::future::BoxFuture;

use super::{Fleet, PROPOSE_TIMEOUT};
use crate::base::level::{Feature, LEVEL_KNOWN, level_of, level_told};
use crate::fleet::records::record;
use crate::raft::NotDone;
use crate::raft::fleet_state::FleetState;
use crate::raft::state_machine::Replicated;
use crate::raft::types::{Command, Reply};

/// Returns the reason to refuse a change now, if there is one.
pub(super) type Objection<'a> = dyn Fn() -> Option<String> + Sync + 'a;

/// Held while a change of the fleet is checked and proposed, so that the next one is checked against its result.
#[derive(Debug, Default)]
pub(super) struct ChangeLock(tokio::sync::Mutex<()>);

impl ChangeLock {
    pub(super) async fn lock(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.lock().await
    }
}

/// Checks a command against the current rules. They may change with every release, because committed entries are not checked
/// again.
///
/// At feature level 1 the original rules apply as well, because nodes of that level enforce them when they apply an entry. At
/// higher levels, a fleet of any size may change its access settings, and a closed one admits a node that `is_approved`.
///
/// # Errors
/// The reason for the refusal, worded for the requester.
fn check(state: &Replicated, command: &Kind, is_approved: bool) -> Result<(), String> {
    if state.fleet.level() >= Feature::RulesBeforeLog.level() {
        if matches!(command, Kind::GrowFleet(_)) {
            return Ok(());
        }
        if is_approved {
            let open = FleetState { join_closed: false, ..FleetState::clone(&state.fleet) };
            return open.check_by_first_rules(command, |node| state.is_fenced(node));
        }
    }
    if let Kind::PutSecret(put) = command {
        record::check(&state.fleet, put)?;
    }
    state.fleet.check_by_first_rules(command, |node| state.is_fenced(node))
}

impl Fleet {
    /// The fleet's feature level. No command of a higher level is proposed.
    pub(crate) fn level(&self) -> u32 {
        self.consensus.machine().read(|state| state.fleet.level())
    }

    /// Whether the fleet's level allows `feature`.
    pub(crate) fn may(&self, feature: Feature) -> bool {
        self.level() >= feature.level()
    }

    /// The highest feature level that `node` supports. `None` while this node receives no heartbeats from it.
    pub(crate) fn level_of_node(&self, node: NodeId) -> Option<u32> {
        if node == self.own.id() { Some(LEVEL_KNOWN) } else { self.levels.of(node) }
    }

    /// Proposes a change of the fleet's state if this node leads and the rules allow it. If the fleet's level is too low for it, that is
    /// raised first.
    ///
    /// # Errors
    /// [`NotDone`]; [`NotDone::NotYet`] names the nodes that do not support the command.
    pub(crate) async fn propose(&self, command: Kind) -> Result<Reply, NotDone> {
        self.propose_unless(&|| None, command).await
    }

    /// Like [`Self::propose`], but admits a node or updates its record. `told` is the highest feature level that the
    /// node advertises.
    pub(super) async fn admit(&self, record: v1::NodeRecord, told: u32) -> Result<Reply, NotDone> {
        let refusal = || self.too_old(&record, told).or_else(|| self.admission_refusal(&record));
        self.propose_unless(&refusal, Kind::PutNode(v1::PutNode { record: Some(record.clone()) })).await
    }

    /// Like [`Self::propose`], but refuses the command if `refusal` returns an objection once the change lock is held.
    #[inline(never)]
    pub(super) fn propose_unless<'a>(
        &'a self,
        refusal: &'a Objection<'_>,
        command: Kind,
    ) -> BoxFuture<'a, Result<Reply, NotDone>> {
        Box::pin(async move {
            if !self.consensus.is_leader() {
                return Err(NotDone::Forward(self.consensus.leader().filter(|leader| *leader != self.own.id())));
            }
            let _one_at_a_time =
                tokio::time::timeout(PROPOSE_TIMEOUT, self.changes.lock()).await.map_err(|_| NotDone::TimedOut)?;
            self.consensus.apply_all_appended().await?;
            if let Some(reason) = refusal() {
                return Ok(Reply::Refused(reason));
            }
            let feature_level = self.level_needed(&command);
            self.check_all_support(feature_level)?;
            if feature_level > self.level() {
                tracing::info!(
                    feature_level,
                    "raising the fleet's feature level: releases that do not support it can no longer join"
                );
                let raise = Kind::RaiseLevel(v1::RaiseLevel { feature_level });
                self.consensus.propose(Command::new(raise)).await?;
            }
            let is_approved = match &command {
                Kind::PutNode(v1::PutNode { record: Some(record) }) => self.records.is_approved(NodeId(record.node_id)),
                _ => false,
            };
            match self.consensus.machine().read(|state| check(state, &command, is_approved)) {
                Ok(()) if matches!(command, Kind::RaiseLevel(_)) => Ok(Reply::Applied { seq: 0 }),
                Ok(()) => self.consensus.propose(Command::new(command)).await,
                Err(reason) => Ok(Reply::Refused(reason)),
            }
        })
    }

    /// The feature level that the fleet needs before `command` may be appended to its log.
    pub(super) fn level_needed(&self, command: &Kind) -> u32 {
        self.consensus.machine().read(|state| match command {
            // Nodes of level 1 reject this command when they apply it, unless the fleet has a single node.
            Kind::GrowFleet(grow) if !state.fleet.can_grow(grow) => Feature::RulesBeforeLog.level().max(level_of(command)),
            _ => level_of(command),
        })
    }

    /// Checks that the fleet has `feature_level`, or can be raised to it because every member advertises it. An unreachable
    /// member blocks the raise, since it may come back with an older release.
    ///
    /// # Errors
    /// [`NotDone::NotYet`], which names the members that block the raise.
    pub(super) fn check_all_support(&self, feature_level: u32) -> Result<(), NotDone> {
        let (level, admitted, evicted) = self.consensus.machine().read(|state| {
            let ids = |nodes: &std::collections::BTreeMap<NodeId, _>| nodes.keys().copied().collect::<BTreeSet<_>>();
            (state.fleet.level(), ids(&state.fleet.nodes), ids(&state.fleet.evicted))
        });
        if feature_level <= level {
            return Ok(());
        }
        let members = admitted.into_iter().chain(self.consensus.group().members).filter(|node| !evicted.contains(node));
        let behind = members.collect::<BTreeSet<_>>().into_iter().filter_map(|node| match self.level_of_node(node) {
            Some(known) if known >= feature_level => None,
            Some(_) => Some(format!("{} must be upgraded first", self.name_of(node))),
            None => Some(format!("{} is unreachable: start it, or evict it", self.name_of(node))),
        });
        let behind: Vec<String> = behind.collect();
        if behind.is_empty() {
            return Ok(());
        }
        Err(NotDone::NotYet(format!(
            "this needs feature level {feature_level} at every node, the fleet has {level}: {}",
            behind.join("; ")
        )))
    }

    /// The refusal for a node whose release is too old, or whose highest feature level, `told`, is below the fleet's. The refused
    /// node prints this message.
    fn too_old(&self, record: &v1::NodeRecord, told: u32) -> Option<String> {
        if let Err(too_old) = record.check_release() {
            return Some(too_old.to_string());
        }
        let (level, known) = (self.level(), level_told(told));
        (known < level).then(|| {
            format!(
                "its release {} is too old, this fleet uses feature level {level} and it supports {known}: install the release that the fleet runs ({})",
                record.version, self.own.record.version
            )
        })
    }
}

//! Applies committed commands to the fleet's state and the presence table, and notifies the rest of the node of the changes.
//!
//! The state is held in memory. After a restart, openraft installs the last snapshot and replays the log after it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use causeway_rpc::wire::peer::History;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot};
use parking_lot::RwLock;
use prost::Message;
use tokio::sync::watch;

use super::fleet_state::FleetState;
use super::history::{Branch, HistoryId};
use super::snapshot::{SnapshotContent, SnapshotFile, SnapshotStore};
use super::types::{Command, Entry, LogId, Reply, SnapshotMeta, StoredMembership, TypeConfig};
use crate::base::level::TooNew;
use crate::base::platform;
use crate::presence::fence::Member;
use crate::presence::table::TableOwner;
use crate::presence::{self, Outcome, PresenceView, Refusal, Table, TableEvent, TableSnapshot};

/// The replicated state, and what openraft needs to know about it.
#[derive(Debug, Default)]
pub(crate) struct Replicated {
    pub(crate) last_applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) fleet: FleetState,
    pub(crate) table: Table,
    /// A checksum of `fleet`, and the log index since which that checksum has been valid.
    pub(crate) checksum: (u32, u64),
}

impl From<SnapshotContent> for Replicated {
    fn from(SnapshotContent { meta, fleet, table }: SnapshotContent) -> Self {
        let mut state = Self { last_applied: meta.last_log_id, membership: meta.last_membership, fleet, table, checksum: (0, 0) };
        state.update_checksum();
        state
    }
}

impl Replicated {
    fn update_checksum(&mut self) {
        // Leave out `given_up`, so that the checksum matches that of release 0.2.0, which does not have the field. Leave out
        // policies because they are large: each is represented by its key among the secrets.
        let compared = v1::FleetSnapshot {
            given_up: Vec::new(),
            policies: Vec::new(),
            policy_parts: Vec::new(),
            ..self.fleet.to_snapshot()
        };
        self.checksum = (crc32c::crc32c(&compared.encode_to_vec()), self.applied_index());
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.last_applied.map_or(0, |id| id.index)
    }

    /// Applies an entry. Sets `changed` if it may have changed more than claims.
    pub(super) fn apply(&mut self, entry: Entry, events: &mut Vec<TableEvent>, changed: &mut bool) -> Reply {
        self.last_applied = Some(entry.log_id);
        let reply = match entry.payload {
            EntryPayload::Blank => Reply::Nothing,
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                *changed = true;
                Reply::Nothing
            }
            EntryPayload::Normal(command) => apply_command(self, &command, events, changed),
        };
        if *changed {
            self.update_checksum();
        }
        reply
    }

    /// Whether Raft has fenced the node as dead.
    pub(crate) fn is_fenced(&self, node: NodeId) -> bool {
        self.table.owner(node).is_some_and(TableOwner::is_fenced)
    }
}

/// The replicated state without the claims, for subscribers. A new view is published on every change.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct FleetView {
    pub(crate) fleet: Arc<FleetState>,
    /// Nodes whose present epoch is fenced.
    pub(crate) fenced: BTreeSet<NodeId>,
    /// Each owner's epoch and fence, as input for the leader's fence monitor.
    pub(crate) owners: BTreeMap<NodeId, Member>,
    /// The index of the last entry that changed this view, or a later index.
    pub(crate) applied_index: u64,
    /// The node's history, once the recovery that began it is applied.
    pub(crate) history: Option<HistoryId>,
}

/// The replicated state that the node uses. It survives a restart of Raft within the process. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct StateMachine {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    state: RwLock<Replicated>,
    changed: watch::Sender<Arc<FleetView>>,
    view: Arc<PresenceView>,
}

impl StateMachine {
    pub(crate) fn new(view: Arc<PresenceView>) -> Self {
        let inner = Inner { state: RwLock::default(), changed: watch::Sender::default(), view };
        Self { inner: Arc::new(inner) }
    }

    /// Reads the replicated state. `read` must be quick, because it blocks the applying of entries.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Replicated) -> T) -> T {
        read(&self.inner.state.read())
    }

    /// Subscribes to the replicated state without the claims.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<FleetView>> {
        self.inner.changed.subscribe()
    }

    /// Corrupts the state, bypassing Raft.
    #[cfg(test)]
    pub(crate) fn corrupt(&self) {
        let mut state = self.inner.state.write();
        state.fleet.join_closed ^= true;
        state.update_checksum();
    }

    fn apply_entry(&self, entry: Entry, history: &History) -> Reply {
        let (mut events, mut fleet_changed) = (Vec::new(), false);
        let reply = self.inner.state.write().apply(entry, &mut events, &mut fleet_changed);
        // Entries are applied one at a time, so the view sees events in log order although the lock has been released.
        self.inner.view.ingest_table(&events);
        fleet_changed |= events.iter().any(|event| match event {
            // Ordinary operations do not affect the `FleetView`. A new epoch does, but is reported as `Replaced`.
            TableEvent::Advanced { .. } => false,
            TableEvent::Replaced { .. }
            | TableEvent::Fenced { .. }
            | TableEvent::Unfenced { .. }
            | TableEvent::Dropped { .. }
            | TableEvent::Evicted { .. } => true,
        });
        if fleet_changed {
            self.publish(history);
        }
        reply
    }

    pub(super) fn replace(&self, state: Replicated, history: &History) {
        let table = state.table.snapshot();
        *self.inner.state.write() = state;
        self.inner.view.ingest_table_snapshot(&table);
        self.publish(history);
    }

    fn publish(&self, history: &History) {
        let view = self.read(|state| {
            let owners: BTreeMap<_, _> =
                state.table.owners().map(|(node, owner)| (node, Member::of_table(node, owner))).collect();
            let fenced = owners.values().filter(|owner| owner.fenced).map(|owner| owner.node).collect();
            let history = history.is_reached(state.last_applied).then(|| history.id());
            FleetView { fleet: Arc::new(state.fleet.clone()), fenced, owners, applied_index: state.applied_index(), history }
        });
        if !view.fleet.given_up.is_empty() {
            self.inner.view.readmit(|node| view.fleet.given_up.contains(&node));
        }
        self.inner.changed.send_replace(Arc::new(view));
    }
}

fn apply_command(state: &mut Replicated, command: &Command, events: &mut Vec<TableEvent>, fleet_changed: &mut bool) -> Reply {
    use v1::raft_command::Command as Kind;
    let Ok(v1::RaftCommand { command: Some(command) }) = v1::RaftCommand::decode(command.0.as_ref()) else {
        return Reply::Refused("the command cannot be read by this release".to_owned());
    };
    if let Kind::Presence(bytes) = command {
        return match presence::Command::decode(&bytes) {
            Ok(command) => apply_presence(&mut state.table, &command, events),
            Err(error) => Reply::Refused(error.to_string()),
        };
    }
    *fleet_changed = true;
    let evicts = if let Kind::EvictNode(evict) = &command { Some(NodeId(evict.node_id)) } else { None };
    let Replicated { fleet, table, .. } = state;
    let reply = fleet.apply(command, |node| table.owner(node).is_some_and(TableOwner::is_fenced));
    if let (Some(node), false) = (evicts, matches!(reply, Reply::Refused(_))) {
        table.apply(&presence::Command::Evict { node });
        // Send the event even if the table is unchanged: the view keeps following a node that a recovery removed until that node
        // is evicted explicitly.
        events.push(TableEvent::Evicted { node });
    }
    reply
}

fn apply_presence(table: &mut Table, command: &presence::Command, events: &mut Vec<TableEvent>) -> Reply {
    let applied = table.apply(command);
    events.extend(applied.events);
    match applied.outcome {
        Outcome::Applied { seq } | Outcome::Unchanged { seq } => Reply::Applied { seq },
        Outcome::Refused(Refusal::Gap { expected_seq }) => Reply::Gap { expected_seq },
        Outcome::Refused(Refusal::NeedsReset { at_least_seq }) => Reply::NeedsReset { at_least_seq },
        Outcome::Refused(Refusal::LowerEpoch { .. } | Refusal::OtherBootId { .. }) => {
            let (epoch, boot_id) = table.owner(command.node()).map(|owner| (owner.epoch, owner.boot_id)).unwrap_or_default();
            Reply::Superseded { epoch, boot_id }
        }
        Outcome::Refused(refusal) => Reply::Refused(refusal.to_string()),
    }
}

/// The state machine of one Raft instance.
///
/// An instance starts from its snapshot and log. When Raft restarts within a process, the node keeps using the earlier state
/// until the new instance has caught up, so that peers, mesh links and the DERP map do not vanish meanwhile.
#[derive(Debug)]
pub(crate) struct Replica {
    machine: StateMachine,
    snapshots: SnapshotStore,
    history: History,
    /// The state that is being rebuilt, and the log index that it must reach before it replaces the node's current state.
    rebuilding: Option<(Replicated, u64)>,
}

impl Replica {
    pub(crate) fn new(machine: StateMachine, snapshots: SnapshotStore, history: History, rebuilt_at: Option<u64>) -> Self {
        Self { machine, snapshots, history, rebuilding: rebuilt_at.map(|index| (Replicated::default(), index)) }
    }

    fn read<T>(&self, read: impl FnOnce(&Replicated) -> T) -> T {
        match &self.rebuilding {
            Some((state, _)) => read(state),
            None => self.machine.read(read),
        }
    }

    fn finish_rebuilding(&mut self) {
        if let Some((state, _)) = self.rebuilding.take_if(|(state, index)| state.applied_index() >= *index) {
            self.machine.replace(state, &self.history);
        }
    }
}

impl RaftStateMachine<TypeConfig> for Replica {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(self.read(|state| (state.last_applied, state.membership.clone())))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let reply = match &mut self.rebuilding {
                Some((state, _)) => state.apply(entry, &mut Vec::new(), &mut false),
                None => self.machine.apply_entry(entry, &self.history),
            };
            self.finish_rebuilding();
            if let Some(responder) = responder {
                responder.send(reply);
            }
            // Stop if the fleet's level is too new. Later entries may be of unknown kinds, and must neither be skipped nor reach
            // a snapshot.
            self.read(|state| TooNew::check(state.fleet.level())).map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let (meta, fleet, table) = self.read(|state| {
            let meta = SnapshotMeta { last_log_id: state.last_applied, last_membership: state.membership.clone() };
            (meta, state.fleet.clone(), state.table.snapshot())
        });
        SnapshotBuilder { meta, fleet: Arc::new(fleet), table: Arc::new(table), snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        let (store, meta) = (self.snapshots.clone(), meta.clone());
        let content = platform::blocking(move || store.install(&meta, &snapshot)).await??;
        let state = Replicated::from(content);
        match &mut self.rebuilding {
            Some((rebuilt, _)) => *rebuilt = state,
            None => self.machine.replace(state, &self.history),
        }
        self.finish_rebuilding();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>, io::Error> {
        Ok(self.snapshots.current().map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// An immutable copy of the state, to be written as a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    meta: SnapshotMeta,
    fleet: Arc<FleetState>,
    table: Arc<TableSnapshot>,
    snapshots: SnapshotStore,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotFile>, io::Error> {
        let (store, meta) = (self.snapshots.clone(), self.meta.clone());
        let (fleet, table) = (Arc::clone(&self.fleet), Arc::clone(&self.table));
        let (meta, snapshot) = platform::blocking(move || store.write(&meta, &fleet, &table)).await??;
        Ok(Snapshot { meta, snapshot })
    }
}

//! Merges the records that nodes present with those of the admitted members into the [`NodeSet`], which the rest of the node
//! follows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_proto::id::NodeId;
use causeway_rpc::v1;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::base::discovery::{NodeEntry, NodeSet};
use crate::presence::OWNERS_MAX;
use crate::raft::fleet_state::check_record;
use crate::raft::state_machine::FleetView;

/// A node that the fleet has not admitted is forgotten after this long without contact.
const SILENT_MAX: Duration = Duration::from_secs(60);

/// The only writer of the node set.
#[derive(Debug)]
pub(crate) struct Directory {
    own: NodeId,
    state: Mutex<State>,
    nodes: watch::Sender<Arc<NodeSet>>,
}

#[derive(Debug, Default)]
struct State {
    /// This node's current record.
    own: v1::NodeRecord,
    /// Records from introductions that are newer than the node's record in Raft. The newer of the two is used.
    introduced: BTreeMap<NodeId, Introduced>,
    fleet: Arc<FleetView>,
}

#[derive(Debug)]
struct Introduced {
    record: v1::NodeRecord,
    /// The time of the last authenticated contact or, if there was none, when another node first named this one.
    heard_at: Instant,
    /// Whether the node is known only from other nodes, without an authenticated connection.
    hearsay: bool,
}

/// Whether a node must be left out of the node set. Evicted nodes always are. A voter that a recovery removed is included only
/// after direct contact, because most such voters are gone.
fn is_barred(view: &FleetView, id: NodeId, hearsay: bool) -> bool {
    view.fleet.is_evicted_by_name(id) || (hearsay && view.fleet.given_up.contains(&id))
}

impl Directory {
    pub(crate) fn new(own: v1::NodeRecord) -> Self {
        let entry = NodeEntry { record: own.clone(), admitted: false, fenced: false };
        let id = NodeId(own.node_id);
        let nodes = watch::Sender::new(Arc::new(NodeSet::new(id, [entry])));
        Self { own: id, state: Mutex::new(State { own, ..State::default() }), nodes }
    }

    /// This node's current record.
    pub(crate) fn own_record(&self) -> v1::NodeRecord {
        self.state.lock().own.clone()
    }

    /// Changes this node's record. The join task then submits it to the fleet.
    pub(crate) fn change_own_record(&self, change: impl FnOnce(&mut v1::NodeRecord)) {
        let mut state = self.state.lock();
        change(&mut state.own);
        self.publish(&state);
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<NodeSet>> {
        self.nodes.subscribe()
    }

    pub(crate) fn nodes(&self) -> Arc<NodeSet> {
        Arc::clone(&self.nodes.borrow())
    }

    /// Records a node that introduced itself, or that another node named.
    ///
    /// `by_itself` means that the record arrived over a connection that authenticated the node. Only such a record
    /// replaces a known one.
    ///
    /// # Errors
    /// A message that names the malformed field.
    pub(crate) fn introduce(&self, record: v1::NodeRecord, by_itself: bool, now: Instant) -> Result<NodeId, &'static str> {
        let id = check_record(&record)?;
        if id == self.own {
            return Ok(id);
        }
        let mut state = self.state.lock();
        if by_itself && let Some(node) = state.introduced.get_mut(&id) {
            (node.heard_at, node.hearsay) = (now, false);
        }
        let admitted = state.fleet.fleet.nodes.get(&id);
        let known = state.introduced.get(&id).map(|node| &node.record).or(admitted);
        if known == Some(&record) || (known.is_some() && !by_itself) || is_barred(&state.fleet, id, !by_itself) {
            return Ok(id);
        }
        if known.is_none() && state.introduced.len() + state.fleet.fleet.nodes.len() >= OWNERS_MAX {
            return Err("too many nodes");
        }
        state.introduced.insert(id, Introduced { record, heard_at: now, hearsay: !by_itself });
        self.publish(&state);
        Ok(id)
    }

    /// Records that a node answered over an authenticated connection.
    pub(crate) fn heard(&self, id: NodeId, now: Instant) {
        if let Some(node) = self.state.lock().introduced.get_mut(&id) {
            (node.heard_at, node.hearsay) = (now, false);
        }
    }

    /// Forgets nodes that the fleet has not admitted and that have been unreachable for [`SILENT_MAX`].
    pub(crate) fn forget_silent(&self, now: Instant) {
        let mut state = self.state.lock();
        let State { introduced, fleet, .. } = &mut *state;
        let before = introduced.len();
        introduced
            .retain(|id, node| fleet.fleet.nodes.contains_key(id) || now.saturating_duration_since(node.heard_at) < SILENT_MAX);
        if introduced.len() != before {
            self.publish(&state);
        }
    }

    /// Up to `max` other nodes to list to peers: admitted nodes, and nodes that this one has had contact with. Second-hand
    /// records are not forwarded, or nodes would keep reminding each other of a node that has gone.
    pub(crate) fn named_to_peers(&self, max: usize) -> Vec<v1::NodeRecord> {
        let state = self.state.lock();
        let nodes = self.nodes();
        let hearsay = |node: &NodeEntry| !node.admitted && state.introduced.get(&node.id()).is_some_and(|node| node.hearsay);
        nodes.others().filter(|node| !hearsay(node)).take(max).map(|node| node.record.clone()).collect()
    }

    /// Forgets a node that is gone, or belongs to another fleet.
    pub(crate) fn forget(&self, id: NodeId) {
        let mut state = self.state.lock();
        if state.introduced.remove(&id).is_some() {
            self.publish(&state);
        }
    }

    /// Updates the node set from the applied Raft state.
    pub(crate) fn update(&self, fleet: Arc<FleetView>) {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.fleet, fleet);
        let State { introduced, fleet, .. } = &mut *state;
        introduced.retain(|id, node| {
            let changed = fleet.fleet.nodes.get(id) != before.fleet.nodes.get(id);
            !changed && !is_barred(fleet, *id, node.hearsay)
        });
        self.publish(&state);
    }

    fn publish(&self, state: &State) {
        let mut records: BTreeMap<NodeId, &v1::NodeRecord> =
            state.fleet.fleet.nodes.iter().map(|(id, record)| (*id, record)).collect();
        records.extend(state.introduced.iter().map(|(id, node)| (*id, &node.record)));
        records.insert(self.own, &state.own);
        let nodes = records.into_iter().map(|(id, record)| NodeEntry {
            record: record.clone(),
            admitted: state.fleet.fleet.nodes.contains_key(&id),
            fenced: state.fleet.fenced.contains(&id),
        });
        let set = NodeSet::new(self.own, nodes);
        self.nodes.send_if_modified(|current| {
            let changed = **current != set;
            if changed {
                *current = Arc::new(set);
            }
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fleet_state::{FleetState, sample_record};

    fn view(records: &[v1::NodeRecord]) -> Arc<FleetView> {
        let nodes = records.iter().map(|record| (NodeId(record.node_id), record.clone())).collect();
        Arc::new(FleetView { fleet: Arc::new(FleetState { nodes, ..FleetState::default() }), ..FleetView::default() })
    }

    fn addr_of(directory: &Directory, record: &v1::NodeRecord) -> String {
        directory.nodes().get(NodeId(record.node_id)).map(|node| node.record.mesh_addr.clone()).unwrap_or_default()
    }

    #[test]
    fn the_fresher_record_stands_and_hearsay_replaces_nothing() {
        let directory = Directory::new(sample_record("a1", 1));
        let old = sample_record("b1", 2);
        let moved = v1::NodeRecord { mesh_addr: "127.0.0.1:2".to_owned(), ..old.clone() };
        directory.update(view(std::slice::from_ref(&old)));
        directory.introduce(moved.clone(), false, Instant::now()).expect("well formed");
        assert_eq!(addr_of(&directory, &old), "127.0.0.1:1");
        directory.introduce(moved, true, Instant::now()).expect("well formed");
        assert_eq!(addr_of(&directory, &old), "127.0.0.1:2");
        let again = v1::NodeRecord { mesh_addr: "127.0.0.1:3".to_owned(), ..old.clone() };
        directory.update(view(&[again]));
        assert_eq!(addr_of(&directory, &old), "127.0.0.1:3");
        assert_eq!(directory.nodes().len(), 2);
    }

    #[test]
    fn nobody_else_can_change_the_own_record() {
        let directory = Directory::new(sample_record("a1", 1));
        let forged = v1::NodeRecord { name: "other".to_owned(), ..sample_record("a1", 1) };
        directory.introduce(forged.clone(), true, Instant::now()).expect("well formed");
        directory.update(view(&[forged]));
        let nodes = directory.nodes();
        assert_eq!(nodes.get(nodes.own()).map(|node| node.record.name.as_str()), Some("a1"));
    }

    #[test]
    fn a_node_that_was_never_admitted_is_forgotten_when_it_is_silent_and_not_told_of_by_hearsay() {
        let directory = Directory::new(sample_record("a1", 1));
        let [admitted, heard, named] = [("b1", 2), ("c1", 3), ("d1", 4)].map(|(name, region)| sample_record(name, region));
        let start = Instant::now();
        let moved = v1::NodeRecord { mesh_addr: "127.0.0.1:2".to_owned(), ..admitted.clone() };
        directory.update(view(std::slice::from_ref(&admitted)));
        for (record, by_itself) in [(&moved, true), (&heard, true), (&named, false)] {
            directory.introduce(record.clone(), by_itself, start).expect("well formed");
        }
        assert_eq!(directory.named_to_peers(9).len(), 2, "not the one that others named");
        // Being named again does not count as contact.
        let later = start + SILENT_MAX / 2;
        directory.introduce(named.clone(), false, later).expect("well formed");
        directory.heard(NodeId(heard.node_id), later);
        directory.forget_silent(start + SILENT_MAX);
        assert!(directory.nodes().get(NodeId(named.node_id)).is_none());
        assert_eq!(directory.nodes().len(), 3);
        directory.forget_silent(later + SILENT_MAX);
        assert_eq!(directory.nodes().len(), 2);
        assert_eq!(addr_of(&directory, &admitted), "127.0.0.1:2", "what an admitted node said stands");
        // After direct contact, the node may be listed to peers.
        directory.introduce(named.clone(), false, later).expect("well formed");
        directory.introduce(named, true, later).expect("well formed");
        assert_eq!(directory.named_to_peers(9).len(), 2);
    }
}

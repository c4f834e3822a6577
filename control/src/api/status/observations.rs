//! Passes observations from the rest of the node into the health reports: its probe results, and the state of its mesh links and
//! admission sources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::derpmap::Node;
use causeway_proto::id::{NodeId, RegionId};
use causeway_rpc::wire::peer::{Admission, Admits, Probe};
use causeway_rpc::wire::tokens::{Host, RelayFacts};

use super::Status;
use crate::api::derpmap::build::{endpoint, new_node, published_entry};
use crate::base::discovery::NodeEntry;
use crate::fleet::now;
use crate::fleet::verdict::{OffMesh, Reach, is_closed};
use crate::raft::map_state::region_id;

/// What the prober needs to know about a node in order to probe it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ProbeTarget {
    pub node: NodeId,
    pub epoch: u64,
    pub region: RegionId,
    /// The DERP map entry through which clients reach the node. It is set even while the node is unlisted, so that probes notice
    /// a repair.
    pub entry: Node,
    /// DERP map entries that the node had before a configuration change, and that still work.
    pub previous_entries: Vec<Node>,
    /// Whether this node has a direct connection to the target.
    pub is_connected: bool,
    /// Whether the target's health reports arrive, by any path.
    pub is_running: bool,
    /// Whether the mesh link to the target works in both directions.
    pub is_linked: bool,
    /// Whether the target is running, and its current process reports that it accepts clients.
    pub is_open: bool,
}

impl Status {
    /// Every node that clients may be sent to, including this one.
    #[must_use]
    pub fn probe_targets(&self) -> Vec<ProbeTarget> {
        let fleet = &self.fleet;
        let state = Arc::clone(&fleet.consensus.machine().subscribe().borrow().fleet);
        let target = |known: &NodeEntry| {
            let node = known.id();
            let (record, report) = (state.nodes.get(&node).unwrap_or(&known.record), fleet.service_report(node));
            let reach = fleet.reach(node);
            let is_running = reach > Reach::Down;
            let has_reported = node == fleet.own.id() || fleet.has_current_report(node);
            let previous = if node == fleet.own.id() {
                fleet.reports.previous_entries.lock().clone()
            } else {
                fleet.report_of(node).map(|known| known.condition.previous_entries.clone()).unwrap_or_default()
            };
            Some(ProbeTarget {
                node,
                epoch: fleet.epoch_of(node),
                region: region_id(record),
                entry: published_entry(&state.derp_map, record)?,
                previous_entries: previous.iter().map(|relay| new_node(record.name.clone(), region_id(record), relay)).collect(),
                is_connected: reach == Reach::Direct,
                is_running,
                is_linked: fleet.are_linked(self.own(), node),
                is_open: is_running && has_reported && !is_closed(&report.faults, &report.warnings),
            })
        };
        fleet.directory.nodes().iter().filter_map(target).collect()
    }

    /// Waits for the next multiple of `period` on the control plane's timer, which saves an idle node a wakeup.
    pub fn tick(&self, period: Duration) -> tokio::time::Sleep {
        self.fleet.ticker.tick(period)
    }

    /// Replaces this node's probes in its health reports.
    pub fn set_probes(&self, probes: Vec<Probe>) {
        *self.fleet.reports.own_probes.lock() = probes;
    }

    /// Records whether `node` accepts logins although its reports do not arrive.
    ///
    /// That changes the suggested remedy, but the node still counts as down: the fleet can neither see its clients nor reach
    /// them.
    pub fn set_isolated(&self, node: NodeId, is_isolated: bool) {
        let mut isolated = self.fleet.reports.isolated.lock();
        if is_isolated {
            isolated.insert(node, now());
        } else {
            isolated.remove(&node);
        }
    }

    /// The nodes that are running although this node cannot reach them over the mesh: those marked as isolated, and those that
    /// only `causeway link` reaches.
    #[must_use]
    pub fn cut_off(&self) -> BTreeSet<NodeId> {
        let nodes = self.fleet.directory.nodes();
        nodes.others().filter(|node| self.fleet.off_mesh(node) == OffMesh::Runs).map(NodeEntry::id).collect()
    }

    /// Sets two fields of this node's health report: its former DERP map entries that still work, and whether its machine has the
    /// address that other nodes dial.
    pub fn set_addresses(&self, previous_entries: &[Node], has_mesh_address: bool) {
        *self.fleet.reports.previous_entries.lock() = previous_entries.iter().map(endpoint).collect();
        *self.fleet.reports.has_mesh_address.lock() = has_mesh_address;
    }

    /// Reports where this node runs.
    pub fn set_host(&self, host: Option<Host>) {
        *self.fleet.reports.host.lock() = host;
    }

    /// Where a node runs. `None` if it is down, or its release does not report that.
    #[must_use]
    pub fn host_of(&self, node: NodeId) -> Option<Host> {
        if node == self.own() { *self.fleet.reports.host.lock() } else { self.fleet.report_of(node)?.condition.host }
    }

    /// Updates the facts that this node reports about its relay for `causeway link`.
    pub fn update_relay_facts(&self, update: impl FnOnce(&mut RelayFacts)) {
        update(&mut self.fleet.reports.relay.lock());
    }

    /// The relay facts that a node last reported for `causeway link`, even if it is now down. `None` if this process has received
    /// none.
    #[must_use]
    pub fn relay_facts_of(&self, node: NodeId) -> Option<RelayFacts> {
        self.fleet.relay_facts_of(node)
    }

    /// Whether some prober cannot log in at this node, so that [`Self::record_login`] has an effect.
    #[must_use]
    pub fn has_failing_prober(&self) -> bool {
        !self.fleet.reports.failing_probers.lock().is_empty()
    }

    /// Whether a prober that used to log in at this node no longer can.
    #[must_use]
    pub fn is_doubted(&self) -> bool {
        self.fleet.reports.failing_probers.lock().has_new_failure()
    }

    /// Sets the names of the relays that answer the probes of `causeway link`, each with the age of that information.
    pub fn set_reached_by_links(&self, relays: BTreeMap<String, Duration>) {
        let reported = relays.into_iter().filter_map(|(name, age)| Some((name, now().checked_sub(age)?)));
        *self.fleet.reports.reached_by_links.lock() = reported.collect();
    }

    /// Records that a real client has logged in from outside.
    pub fn record_login(&self) {
        self.fleet.reports.failing_probers.lock().record_login(now());
    }

    /// Whether clients log in at `target` although this node's probes cannot.
    #[must_use]
    pub fn is_contradicted_at(&self, target: NodeId) -> bool {
        self.fleet.is_contradicted(self.own(), target)
    }

    /// Sets the state of this node's admission sources for its health report. The source in the worst state decides.
    pub fn set_admission(&self, admission: Admission) {
        *self.fleet.reports.admission.lock() = admission;
    }

    /// Sets whether this node admits new clients, for its health report. The network in the best state decides.
    pub fn set_admits(&self, admits: Admits) {
        *self.fleet.reports.admits.lock() = admits;
    }

    /// Publishes the sequence number of this node's admission state. Returns the epoch and the number of each connected member
    /// that has published one.
    #[must_use]
    pub fn exchange_admission_sequences(&self, own: u64) -> BTreeMap<NodeId, (u64, u64)> {
        let (fleet, nodes) = (&self.fleet, self.fleet.directory.nodes());
        *fleet.reports.admission_sequence.lock() = own;
        let members = nodes.others().filter(|node| node.admitted && fleet.reach(node.id()) == Reach::Direct);
        let reports = members.filter_map(|node| fleet.report_of(node.id())).filter(|known| known.progress.admission_sequence > 0);
        reports.map(|known| (known.node, (known.epoch, known.progress.admission_sequence))).collect()
    }

    /// Replaces the packet links that this node reports as down, each with its last error, and the nodes that get its packets
    /// on the connections that they have dialled.
    pub fn set_packet_links(&self, dead: BTreeMap<NodeId, String>, reversed: BTreeSet<NodeId>) {
        *self.fleet.reports.dead_links.lock() = dead;
        *self.fleet.reports.reverse_links.lock() = reversed;
    }
}

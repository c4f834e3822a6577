//! Collects what this node knows about each node's health, as input for the [verdict](crate::fleet::verdict).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use causeway_proto::checks::{Code, Finding, Severity};
use causeway_proto::id::NodeId;
use causeway_proto::presence::KeySpace;
use causeway_proto::time::whole_ms;
use causeway_rpc::v1::Sighting;
use causeway_rpc::wire::peer::{Admission, Admits, DialFailure};
use causeway_rpc::wire::tokens::RelayFacts;

use super::{Fleet, now};
use crate::base::discovery::{NodeEntry, NodeSet};
use crate::base::reports::{Contact, DialError};
use crate::fleet::verdict::{BrokenLink, Evidence, Observation, OffMesh, Reach, Verdict, is_closed, judge, readdress_step};
use crate::raft::Group;
use crate::raft::history::Branch;
use crate::raft::map_state::is_relay;

/// A finding's code, and its message without the leading node name.
type Fault = (Code, String);

/// The time that `causeway link` needs to notice that a relay has died.
const LINK_DETECTION_TIME: Duration = Duration::from_secs(8);

/// What the running nodes report about one node.
#[derive(Default)]
struct Testimony {
    probes: Vec<Observation>,
    /// The members that cannot send packets to it, each with its error.
    link_failures: Vec<(NodeId, DialFailure)>,
}

impl Fleet {
    pub(crate) fn verdicts(&self) -> impl Iterator<Item = (NodeId, Verdict)> + use<> {
        self.evidence().into_iter().map(|evidence| (evidence.node, judge(&evidence)))
    }

    /// The evidence about every known node.
    pub(crate) fn evidence(&self) -> Vec<Evidence> {
        let (nodes, group, leases) = (self.directory.nodes(), self.consensus.group(), self.leases());
        let owners = self.view.owners().into_iter();
        let with_clients: BTreeSet<NodeId> =
            owners.filter(|owner| owner.claims[KeySpace::Derp] > 0).map(|owner| owner.node).collect();
        let admits = |node: &NodeId| self.admits(*node) == Admits::Verified;
        let is_admission_fault_shared = 2 * nodes.iter().map(NodeEntry::id).filter(admits).count() < nodes.len();
        let is_open = |entry: &&NodeEntry| {
            let report = self.service_report(entry.id());
            is_relay(&entry.record) && self.reach(entry.id()) > Reach::Down && !is_closed(&report.faults, &report.warnings)
        };
        let open_regions: BTreeSet<_> = nodes.iter().filter(is_open).map(NodeEntry::region_id).collect();
        let mut testimonies = self.testimonies(&nodes);
        let members = || nodes.iter().filter(|member| member.admitted);
        let sees_majority = 2 * members().filter(|member| self.reach(member.id()) > Reach::Down).count() > members().count();

        let evidence = |entry: &NodeEntry| {
            let (node, name) = (entry.id(), &entry.record.name);
            let (reach, report) = (self.reach(node), self.service_report(node));
            // If this node serves clients again but lags behind the Raft log, it cannot learn that its lease has ended, so ignore
            // the lease.
            let is_back = node == self.own.id() && self.only_lags(node) && report.faults.is_empty();
            let is_leased = leases.contains_key(&node) && !is_back;
            let Testimony { probes, link_failures } = testimonies.remove(&node).unwrap_or_default();
            let finding = |(code, fault): Fault| code.of_node(node, format!("node `{name}` {fault}"));
            // A differing source address does not indicate a move if the machine still has its advertised address: with several
            // addresses, it may connect from any of them.
            let other_address = if self.report_of(node).is_some_and(|known| known.condition.has_mesh_address) {
                None
            } else {
                link_failures.iter().map(|(_, failure)| failure.connects_from.as_str()).find(|address| !address.is_empty())
            };
            let unreachable = match reach {
                Reach::Direct => self.unreachable_from(entry, &link_failures, other_address),
                _ => Some(self.unreachable(entry, reach, &group, is_leased, &link_failures, other_address)),
            };
            let is_running = reach == Reach::Direct || (reach > Reach::Down && self.still_reports(node));
            let (absence, link) = if is_running { (self.not_synced(entry, &group), unreachable) } else { (unreachable, None) };

            let mut faults = Vec::new();
            if reach > Reach::Down {
                faults.extend(self.raft_finding(entry, &link_failures));
                faults.extend(self.control_faults(entry).into_iter().map(finding));
            }
            let is_neighbour =
                |other: &NodeEntry| other.id() != node && other.region_id() == entry.region_id() && is_open(&other);
            let has_reverse_link = link_failures.iter().any(|(_, failure)| failure.has_reverse_link);
            let loses_packets = !has_reverse_link && nodes.iter().any(is_neighbour);
            // If no peer can dial this node, it counts itself as undialable too, unless that could take its whole region out of
            // the DERP map.
            let is_undialable = node == self.own.id() && loses_packets && link.is_some() && !self.is_dialled_by_any(&nodes);
            let facts = self.relay_facts_of(node).unwrap_or_default();
            let works_for_clients = facts.hears_clients && self.reports.reached_by_links.lock().contains_key(name);
            Evidence {
                node,
                name: name.clone(),
                reach: if is_undialable { Reach::Undialable } else { reach },
                off_mesh: self.off_mesh(entry),
                last_sighting: self.last_sighting(entry),
                sees_majority,
                is_leased,
                is_alone: nodes.len() == 1,
                is_stun_only: !is_relay(&entry.record),
                has_clients: with_clients.contains(&node) || works_for_clients,
                works_for_clients,
                has_lost_clients: facts.has_lost_clients,
                is_admission_verified: self.admission_of(node) == Admission::Verified,
                has_open_network: self.has_open_network(node),
                is_admission_fault_tolerable: is_admission_fault_shared || facts.refuses_only_strangers,
                is_region_closed: !open_regions.contains(&entry.region_id()),
                absence: absence.map(finding),
                link: link.map(|fault| BrokenLink {
                    finding: finding(fault),
                    has_other_address: other_address.is_some(),
                    loses_packets,
                }),
                faults,
                refusals: report.faults.clone(),
                degradations: report.warnings.clone(),
                probes,
            }
        };
        nodes.iter().map(evidence).collect()
    }

    /// The epoch of the newest known process of `node`.
    pub(crate) fn epoch_of(&self, node: NodeId) -> u64 {
        let reported = self.report_of(node).map_or(0, |known| known.epoch);
        self.incarnations.epoch_of(node).max(self.view.cursor(node).epoch).0.max(reported)
    }

    /// Whether clients log in at `target` although `prober` cannot.
    pub(crate) fn is_contradicted(&self, prober: NodeId, target: NodeId) -> bool {
        self.report_of(target).is_some_and(|known| known.condition.contradicted_probers.contains(&prober.0))
    }

    /// The relay facts that `node` last reported. They are kept when the mesh link to it breaks.
    pub(crate) fn relay_facts_of(&self, node: NodeId) -> Option<RelayFacts> {
        if node == self.own.id() { Some(self.reports.relay.lock().clone()) } else { self.reports.last_relay_facts(node) }
    }

    /// The latest login at `node` since this node began failing to dial it: its own, or that of `causeway link`.
    fn login_off_mesh(&self, node: &NodeEntry) -> Option<(&str, std::time::Instant)> {
        let by_link = self.reports.reached_by_links.lock().get(&node.record.name).copied();
        let by_link =
            by_link.filter(|at| self.dial_failure(node.id()).is_some_and(|(_, since)| *at >= since + LINK_DETECTION_TIME));
        let own = self.reports.isolated.lock().get(&node.id()).map(|at| (self.own.record.name.as_str(), *at));
        own.or(by_link.map(|at| ("causeway link", at)))
    }

    pub(crate) fn off_mesh(&self, node: &NodeEntry) -> OffMesh {
        let is_vacant = matches!(self.dial_failure(node.id()), Some((DialError::Refused | DialError::WrongNode { .. }, _)));
        match self.login_off_mesh(node) {
            Some(_) => OffMesh::Runs,
            None if is_vacant || self.usability.of(node.id()).is_stopping => OffMesh::Gone,
            None => OffMesh::Silent,
        }
    }

    fn last_sighting(&self, node: &NodeEntry) -> Option<Sighting> {
        let report = || Some((self.own.record.name.as_str(), self.reports.last_made_at(node.id())?));
        let (observer, at) = self.login_off_mesh(node).or_else(report)?;
        Some(Sighting { observer: observer.to_owned(), age_ms: whole_ms(now().saturating_duration_since(at)) })
    }

    /// Whether any running member can dial this node. A member that sends no reports is assumed to be able to.
    fn is_dialled_by_any(&self, nodes: &NodeSet) -> bool {
        let mut running = nodes.others().filter(|peer| peer.admitted && self.reach(peer.id()) > Reach::Down);
        running.any(|peer| self.report_of(peer.id()).is_none_or(|known| known.reaches(self.own.id())))
    }

    fn only_lags(&self, node: NodeId) -> bool {
        self.report_of(node).is_some_and(|known| known.condition.only_lags)
    }

    fn admission_of(&self, node: NodeId) -> Admission {
        self.report_of(node).map(|known| known.condition.admission()).unwrap_or_default()
    }

    /// Whether `node` admits new clients.
    fn admits(&self, node: NodeId) -> Admits {
        self.report_of(node).map(|known| known.condition.admits()).unwrap_or_default()
    }

    fn has_open_network(&self, node: NodeId) -> bool {
        match self.admits(node).max(self.reports.last_admits(node)) {
            // A heartbeat can arrive before the node's first report.
            Admits::Unspecified => self.admits(self.own.id()) >= Admits::Unverified,
            admits => admits >= Admits::Unverified,
        }
    }

    fn testimonies(&self, nodes: &NodeSet) -> BTreeMap<NodeId, Testimony> {
        let mut all: BTreeMap<NodeId, Testimony> = BTreeMap::new();
        let own_probes = self.reports.own_probes.lock().clone();
        for witness in nodes.iter() {
            let Some(report) = self.report_of(witness.id()).filter(|_| self.reach(witness.id()) > Reach::Down) else {
                for probe in self.reports.last_failed_probes(witness.id()) {
                    let seen = Observation::of_lost_prober(witness.id(), &witness.record.name, probe.failed);
                    all.entry(NodeId(probe.node_id)).or_default().probes.push(seen);
                }
                continue;
            };
            let (by, condition) = (report.node, &report.condition);
            // Use this node's probe results directly, because its own report lags behind them. That matters right after a start.
            let (probes, own_probe) =
                if by == self.own.id() { (&own_probes, &None) } else { (&condition.probes, &condition.own_probe) };
            for probe in probes.iter().chain(own_probe) {
                let target = NodeId(probe.node_id);
                all.entry(target).or_default().probes.extend(Observation::new(
                    by,
                    &witness.record.name,
                    probe,
                    self.epoch_of(target),
                ));
            }
            for failure in condition.failures.iter().filter(|_| witness.admitted) {
                all.entry(NodeId(failure.node_id)).or_default().link_failures.push((by, failure.clone()));
            }
        }
        for (target, testimony) in &mut all {
            for seen in &mut testimony.probes {
                seen.is_contradicted = self.is_contradicted(seen.by, *target);
                if !self.are_linked(seen.by, *target) {
                    seen.ignore_lost_packet();
                }
            }
        }
        all
    }

    fn unreachable(
        &self,
        node: &NodeEntry,
        reach: Reach,
        group: &Group,
        is_leased: bool,
        failures: &[(NodeId, DialFailure)],
        other_address: Option<&str>,
    ) -> Fault {
        let (id, address, nodes) = (node.id(), &node.record.mesh_addr, self.directory.nodes());
        let role = if group.voters.contains(&id) { "(a voter) " } else { "" };
        let failure = self.dial_failure(id);
        let cause =
            failure.as_ref().map(|(error, since)| format!(" for {} ({error})", rounded(now().saturating_duration_since(*since))));
        let has_successor =
            nodes.iter().any(|other| other.record.name == node.record.name && self.reach(other.id()) == Reach::Direct);
        let mut code = if reach == Reach::Indirect { Code::LinkDown } else { Code::NodeUnreachable };
        let remedy = match self.view.transits(id).first() {
            _ if has_successor && self.is_majority_down() => {
                "another node has its name. If it has lost its data and no other voter can be started, run `causeway raft recover \
                 --accept-loss` on a node that still has its own".to_owned()
            }
            _ if has_successor => {
                format!("another node has its name. If its machine was rebuilt, evict the old one (`causeway node evict {id}`)")
            }
            _ if matches!(failure, Some((DialError::Clock, _))) => {
                "it is running. Check time synchronisation (NTP) on both nodes".to_owned()
            }
            _ if matches!(failure, Some((DialError::MeshKey(_), _))) => {
                format!(
                    "a node runs there. If that server was reinstalled, change no key: stop its new node, and {}. After a missed key \
                     rotation, put the fleet's key into `mesh_key_file` on the node that lacks it, keeping a copy of the old one, and reload",
                    self.steps_to_replace(id)
                )
            }
            _ if reach > Reach::Down && self.report_of(id).is_some_and(|known| !known.condition.clock_fault.is_empty()) => {
                "it is running, and its clock may be the cause".to_owned()
            }
            Some(transit) => format!("packets to it go through {}. Check the network between the two", self.name_of(*transit)),
            None if reach == Reach::Undialable => match other_address {
                Some(source) => moved(node, source),
                None => {
                    let unlinked = failures.iter().filter(|(peer, failure)| !failure.has_reverse_link && *peer != self.own.id());
                    let effect = match &Vec::from_iter(unlinked.map(|(peer, _)| *peer))[..] {
                        _ if !self.has_reverse_link(id) => "but its clients get no packets from here".to_owned(),
                        [] => "and packets to it use the connections that it has dialled".to_owned(),
                        peers => format!("and gets packets from here, but has no connection with {}", self.names_of(peers)),
                    };
                    let is_own_fault = nodes.len() > 2 && nodes.others().all(|other| !self.view.hears(other.id()));
                    let suspect = if is_own_fault {
                        "This node can dial no other, so check its own outgoing firewall first, and then `causeway status` on that node"
                    } else {
                        "Check its firewall and `advertise.mesh`"
                    };
                    format!("it is running, {effect}. {suspect}")
                }
            },
            None if is_leased => "it is in maintenance".to_owned(),
            None if !node.admitted => "it is not in the fleet yet".to_owned(),
            // The node answers calls, but has no watch stream. After a start on a read-only disk, it may be reusing the epoch of
            // its previous process.
            None if matches!(self.reports.contact(id), Some(Contact::Answered { .. })) => {
                format!(
                    "its watch stream is down. If this lasts, restart it, or if it is gone permanently, evict it (`causeway node evict {id}`)"
                )
            }
            None if let Some((observer, _)) = self.login_off_mesh(node) => {
                code = Code::LinkDown;
                format!(
                    "it accepts logins from `{observer}`, so it is running, but the mesh is blocked in both directions. Check the \
                     firewalls of both servers, `advertise.mesh` and the path's MTU"
                )
            }
            None if group.voters.iter().eq([&id]) => {
                format!(
                    "if it runs, check the network between the two servers. Otherwise start it; as the only voter, it cannot be evicted. If its disk is lost, {}",
                    self.steps_to_replace_voters()
                )
            }
            None => format!(
                "if it runs, check the network between the two servers. Otherwise start it, replace it (`causeway join` on its reinstalled server), or if it is gone permanently, evict it (`causeway node evict {id}`)"
            ),
        };
        (code, format!("{role}is unreachable at {address}{}: {remedy}", cause.unwrap_or_default()))
    }

    fn unreachable_from(
        &self,
        node: &NodeEntry,
        failures: &[(NodeId, DialFailure)],
        other_address: Option<&str>,
    ) -> Option<Fault> {
        let ((_, DialFailure { error, .. }), address) = (failures.first()?, &node.record.mesh_addr);
        let peers = self.names_of(&failures.iter().map(|(peer, _)| *peer).collect::<Vec<_>>());
        let remedy = match other_address {
            Some(source) => moved(node, source),
            None => "check firewalls, `advertise.mesh` and the path's MTU".to_owned(),
        };
        Some((Code::LinkDown, format!("is unreachable from {peers} at {address} ({error}): {remedy}")))
    }

    fn not_synced(&self, node: &NodeEntry, group: &Group) -> Option<Fault> {
        let id = node.id();
        let fault = if node.fenced {
            "is running but fenced: the leader has had no heartbeat from it"
        } else if !group.voters.is_empty() && !group.voters.contains(&id) && !group.members.contains(&id) {
            "is not in the fleet yet"
        } else if !self.has_been_tried(id) {
            "has not reported its health yet"
        } else if self.admission_of(id) == Admission::Pending {
            "has had no answer from an admission source yet: check that the source, such as Headscale, runs (`causeway status` \
             names it once it counts as down)"
        } else {
            return None;
        };
        Some((Code::NodeNotSynced, fault.to_owned()))
    }

    fn raft_finding(&self, node: &NodeEntry, link_failures: &[(NodeId, DialFailure)]) -> Option<Finding> {
        let (id, name) = (node.id(), &node.record.name);
        let fault = self.raft_fault(id).filter(|_| node.admitted)?;
        let leads = |peer: NodeId| self.report_of(peer).is_some_and(|known| known.condition.leads);
        if !self.only_lags(id) || !link_failures.iter().any(|(peer, _)| leads(*peer)) {
            return Some(Code::RaftFault.of_node(id, format!("node `{name}` {fault}")));
        }
        // The broken mesh link has its own finding. The lag matters only to programs that read this node's DERP map, and they
        // look for `RaftFault`, so report it only for this node, as a warning.
        let message = format!("node `{name}` has stale settings and a stale DERP map until the leader can connect to it");
        (id == self.own.id()).then(|| Finding { severity: Severity::Warning, ..Code::RaftFault.of_node(id, message) })
    }

    fn control_faults(&self, node: &NodeEntry) -> Vec<Fault> {
        let id = node.id();
        let mut faults = Vec::new();
        if self.level_of_node(id).is_some_and(|level| (1..self.level()).contains(&level)) {
            let fault = format!("runs a release that is too old for this fleet ({}): upgrade it", node.record.version);
            faults.push((Code::ReleaseTooOld, fault));
        }
        if let Some(known) = self.report_of(id) {
            let clock_fault = &known.condition.clock_fault;
            faults.extend((!clock_fault.is_empty()).then(|| (Code::NodeClockWrong, clock_fault.clone())));
            let history = known.condition.history.as_ref().map(Branch::id);
            if node.admitted
                && id != self.own.id()
                && self.consensus.given_up_by().is_none()
                && (history != Some(self.consensus.history().id()) || !known.progress.in_history)
            {
                faults.push((Code::NodeNotSynced, "has not caught up with the latest recovery yet".to_owned()));
            }
        }
        faults
    }
}

/// The remedy for a node that connects from another address than it advertises.
fn moved(node: &NodeEntry, source: &str) -> String {
    let advertised = &node.record.mesh_addr;
    let is_mesh_host = |host: &&String| advertised.parse().is_ok_and(|mesh: SocketAddr| host.parse() == Ok(mesh.ip()));
    let step = match &node.record.relay {
        Some(relay) if [&relay.host_name, &relay.ipv4, &relay.ipv6].iter().any(is_mesh_host) => {
            readdress_step(&relay.host_name, source)
        }
        _ => "correct `advertise.mesh` in its configuration and restart it".to_owned(),
    };
    format!(
        "it advertises {advertised}, but connects from {source}. If its address has changed, {step}; behind a NAT, forward that port"
    )
}

fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

//! Health reports: this node's own, and their exchange with every peer (`docs/protocols/presence.md`).
//!
//! Reports travel in watch heartbeats. Where a stream is missing, they travel in both directions of a call, and are forwarded to nodes that
//! cannot dial their author. So a report reaches every node that is connected to its author at all.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::id::{Epoch, NodeId};
use causeway_rpc::wire::peer::{self, Condition, DialFailure};
use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use tokio_util::sync::CancellationToken;

use super::health::{RaftFault, SelfCheck};
use super::{CALL_TIMEOUT, Fleet, Presented, clocks, now, peer_client, relay, within};
use crate::base::discovery::NodeEntry;
use crate::base::peers::ChannelUse;
use crate::base::reports::routes::{Links, distant_nodes};
use crate::base::reports::{Contact, DialError, Known};
use crate::fleet::verdict::{Log, Reach};
use crate::watch::WATCH_LATE_AFTER;

/// Interval between updates of this node's report and routes.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between calls to a peer while this node's condition is unchanged.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// How many peers forward a node's report to one that cannot dial it.
const FORWARDERS: usize = 3;
/// If heartbeats suggest that a peer's clock offset has changed by this much, the offset is measured again with a call.
const CLOCK_DRIFT_MAX_US: u64 = 500_000;
/// Longest text in a report, in characters.
const TEXT_LEN_MAX: usize = 1000;

/// Keeps this node's report current, and runs one task per peer that exchanges reports and fetches its claims if they need relaying.
pub(crate) async fn exchange_reports(fleet: Arc<Fleet>, cancel: CancellationToken) {
    let work = async {
        let mut check = SelfCheck::default();
        let (mut tasks, mut peers) = (FuturesUnordered::new(), BTreeMap::<NodeId, AbortHandle>::new());
        for sequence in 1.. {
            fleet.reports.forget_old(now());
            fleet.update_report(sequence, &mut check);
            fleet.update_routes();
            let nodes = fleet.directory.nodes();
            for (gone, task) in peers.extract_if(.., |peer, _| nodes.get(*peer).is_none()) {
                task.abort();
                fleet.reports.set_contact(gone, None);
            }
            for peer in nodes.others().map(NodeEntry::id) {
                peers.entry(peer).or_insert_with(|| {
                    let exchanging = fleet.keep_exchanging(peer);
                    let (task, handle) = abortable(futures::future::join(exchanging, relay::keep_pulling(&fleet, peer)));
                    tasks.push(task);
                    handle
                });
            }
            let mut tick = pin!(fleet.ticker.tick(UPDATE_INTERVAL));
            loop {
                tokio::select! {
                    // Poll the tick first, so that calls that are due at the same tick carry the new report.
                    biased;
                    () = &mut tick => break,
                    Some(_) = tasks.next() => {}
                }
            }
        }
    };
    cancel.run_until_cancelled(work).await;
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_LEN_MAX).collect()
}

impl Fleet {
    fn update_report(&self, sequence: u64, check: &mut SelfCheck) {
        let (group, progress, keys) = (self.consensus.group(), self.consensus.progress(), self.rotation.keys().fingerprints());
        let nodes = self.directory.nodes();
        let failure = |node: &NodeEntry| {
            Some(DialFailure {
                node_id: node.id().0,
                error: shortened(&self.link_failure(node.id())?),
                connects_from: self.other_address(node).map(|address| address.to_string()).unwrap_or_default(),
                has_reverse_link: self.has_reverse_link(node.id()),
            })
        };
        let admission = *self.reports.admission.lock();
        let admits = *self.reports.admits.lock();
        let raft_fault = check.raft_fault(self, &group, &progress);
        let mut probes = self.reports.own_probes.lock().clone();
        let own_probe = probes.extract_if(.., |probe| probe.node_id == self.own.id().0).last();
        let condition = Condition {
            fleet_id: self.fleet_id(),
            history: Some(self.consensus.history()),
            ahead_of_leader: self.consensus.leader_behind().is_some(),
            given_up: self.consensus.given_up_by().is_some(),
            reaches: self.live_nodes().iter().map(|node| node.0).collect(),
            failures: nodes.others().filter_map(failure).collect(),
            leads: group.leads
                && !self.fleet_id().is_empty()
                && group.is_acknowledged()
                && group.tally(|voter| self.log_of(voter) > Log::Unusable).is_majority(),
            can_vote: group.stopped.is_none() && !self.consensus.is_disk_stalled() && progress.last_log.is_some(),
            only_lags: raft_fault == Some(RaftFault::Lag),
            raft_fault: raft_fault.map(|fault| shortened(&fault.to_string())).unwrap_or_default(),
            clock_fault: self.clock_fault().unwrap_or_default(),
            mesh_key: keys.0,
            next_mesh_key: keys.1.unwrap_or_default(),
            presented_key: self.peers.fingerprint(),
            probes,
            own_probe,
            contradicted_probers: self.update_failing_probers(),
            admission: admission.into(),
            admits: admits.into(),
            previous_entries: self.reports.previous_entries.lock().clone(),
            has_mesh_address: *self.reports.has_mesh_address.lock(),
            host: *self.reports.host.lock(),
            relay: Some(self.reports.relay.lock().clone()),
            findings: Some(self.usability.of(self.own.id()).to_findings()),
        };
        let progress = peer::Progress { admission_sequence: *self.reports.admission_sequence.lock(), ..progress };
        let (node_id, epoch) = (self.own.id().0, self.own.epoch.0);
        let report = peer::Report { node_id, epoch, sequence, age_ms: 0, condition: Some(condition), progress: Some(progress) };
        let Some(own) = self.reports.record(report, now()) else { return };
        self.usability
            .health
            .send_if_modified(|last| last.replace(Arc::clone(&own)).is_none_or(|last| last.condition != own.condition));
    }

    /// Updates the set of nodes whose probes of this node fail. Returns those that a client's successful login contradicts.
    fn update_failing_probers(&self) -> Vec<u64> {
        let reports = self.reports.all(now());
        let nodes = self.directory.nodes();
        let mut probers = self.reports.failing_probers.lock();
        for report in reports {
            probers.update(self.own.id(), report.node, &report.condition);
        }
        probers.retain(|prober| nodes.get(prober).is_some());
        probers.contradicted(now())
    }

    fn update_routes(&self) {
        // Skip the route search in a full mesh: it takes quadratic time and would find nothing.
        let is_full_mesh = self.directory.nodes().others().all(|node| self.reach(node.id()) == Reach::Direct);
        let routes = if is_full_mesh { BTreeMap::new() } else { distant_nodes(self.own.id(), &self.links()) };
        let mut reversed = self.reports.reverse_links.lock().clone();
        reversed.retain(|node| self.has_reverse_link(*node));
        self.view.set_routes(&routes, &reversed);
    }

    /// The nodes with a live watch stream. The list is cloned at once: the view publishes the list under its writer lock, so
    /// holding the guard while using the view can deadlock.
    fn live_nodes(&self) -> Arc<[NodeId]> {
        Arc::clone(&self.view.live_nodes().borrow())
    }

    /// The graph of which nodes can dial which. Watch streams take precedence: they are newer than reports, and
    /// releases without reports have them too.
    pub(super) fn links(&self) -> Links {
        let reported = |known: Arc<Known>| (known.node, known.condition.reaches.iter().copied().map(NodeId).collect());
        let mut links: Links = self.reports.all(now()).into_iter().map(reported).collect();
        let live = self.view.owners().into_iter().filter(|owner| owner.validity.is_heard());
        links.extend(live.map(|owner| (owner.node, owner.hears.iter().copied().collect())));
        links.insert(self.own.id(), self.live_nodes().iter().copied().collect());
        links
    }

    async fn keep_exchanging(&self, peer: NodeId) {
        let mut health = self.usability.health.subscribe();
        loop {
            health.mark_unchanged();
            if !self.streams_suffice(peer) {
                let contact = self.exchange_with(peer).await;
                self.reports.set_contact(peer, Some(contact));
            }
            let due = self.ticker.next(EXCHANGE_INTERVAL);
            // Wait for the next interval. A change of this node's report ends the wait early, unless watch heartbeats deliver it
            // to the peer anyway.
            while matches!(tokio::time::timeout_at(due, health.changed()).await, Ok(Ok(())))
                && self.streamed_report(peer).is_some()
            {}
        }
    }

    /// The report of `peer`, if watch heartbeats currently carry reports in both directions, and the clock offset that they show
    /// matches the one measured by the last call.
    fn streamed_report(&self, peer: NodeId) -> Option<Arc<Known>> {
        let (arrived_at, offset_us) = self.reports.streamed.lock().get(&peer).copied()?;
        let Contact::Answered { clock_offset_us } = self.reports.contact(peer)? else { return None };
        let is_current = now() < arrived_at + WATCH_LATE_AFTER && offset_us.abs_diff(clock_offset_us) < CLOCK_DRIFT_MAX_US;
        self.report_of(peer).filter(|theirs| is_current && self.view.hears(peer) && theirs.reaches(self.own.id()))
    }

    fn streams_suffice(&self, peer: NodeId) -> bool {
        self.streamed_report(peer).is_some_and(|theirs| self.to_forward(&theirs).is_empty())
    }

    /// The reports that this node forwards to the author of `theirs`: those of nodes that the author cannot dial.
    fn to_forward(&self, theirs: &Known) -> Vec<Arc<Known>> {
        let own = self.own.id();
        let mut missing = self.reports.matching(now(), |node| node != own && node != theirs.node && !theirs.reaches(node));
        if !missing.is_empty() {
            // Only the first `FORWARDERS` suitable peers forward a report. They are ranked by XOR distance to the receiver's ID,
            // which spreads the work.
            let before =
                self.reports.matching(now(), |node| node.0 ^ theirs.node.0 < own.0 ^ theirs.node.0 && theirs.reaches(node));
            missing.retain(|known| before.iter().filter(|other| other.reaches(known.node)).nth(FORWARDERS - 1).is_none());
        }
        missing
    }

    async fn exchange_with(&self, peer: NodeId) -> Contact {
        let failed = |error| Contact::Failed { error, since: now() };
        let (Ok(channel), Some(node)) = (self.peers.channel(peer, ChannelUse::Fleet), self.directory.nodes().get(peer).cloned())
        else {
            return failed(DialError::Other("its address is unknown".to_owned()));
        };
        let request = self.reports_for(peer);
        let sent_us = request.clock_us;
        match within(CALL_TIMEOUT, peer_client(channel).exchange(request)).await {
            Ok(answer) => {
                let clock_offset_us = clocks::offset_us(sent_us, answer.clock_us, self.now_us());
                self.take_reports(answer.reports);
                Contact::Answered { clock_offset_us }
            }
            Err(status) => {
                let error = self.peers.diagnose(&node.record.mesh_addr, Some(peer), &status).await;
                // The leader stops replicating to an evicted node, so such a node usually learns of its eviction from a refused
                // connection.
                self.sight_refusal(&node.record.mesh_addr, &error);
                failed(error)
            }
        }
    }

    /// This node's report, and those of the nodes that `peer` cannot dial.
    pub(super) fn reports_for(&self, peer: NodeId) -> peer::Reports {
        let forwarded = self.reports.of(peer, now()).map(|theirs| self.to_forward(&theirs)).unwrap_or_default();
        let reports = self.reports.of(self.own.id(), now()).into_iter().chain(forwarded);
        peer::Reports { clock_us: self.now_us(), reports: reports.map(|known| known.to_message(now())).collect() }
    }

    pub(crate) fn take_streamed_report(&self, report: peer::Report, clock_us: u64) {
        let now_us = self.now_us();
        self.reports.streamed.lock().insert(NodeId(report.node_id), (now(), clocks::offset_us(now_us, clock_us, now_us)));
        self.take_reports(vec![report]);
    }

    pub(super) fn take_reports(&self, reports: Vec<peer::Report>) {
        let is_ours = |report: &peer::Report| {
            report.condition.as_ref().is_some_and(|condition| self.is_compatible_fleet(&condition.fleet_id))
        };
        let of_others = reports.into_iter().filter(|report| report.node_id != self.own.id().0).filter(is_ours);
        for known in of_others.filter_map(|report| self.reports.record(report, now())) {
            // A report counts as a heartbeat, even without a direct connection to the leader. It must not raise the known epoch,
            // because any node can forge a report.
            let epoch = self.incarnations.epoch_of(known.node);
            if Epoch(known.epoch) >= epoch {
                self.fences.heartbeat(known.node, epoch, known.made_at);
            }
            if let Some(history) = known.condition.history.as_ref().filter(|history| history.id.is_some()) {
                self.encounter(known.node, Presented::History(history));
            }
        }
    }
}
